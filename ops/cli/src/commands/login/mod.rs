//! `strandline login` and `logout`: single sign-on for the command line and for Kafka clients.
//!
//! ```text
//! BeginLogin ─▶ browser ─▶ provider ─▶ the dashboard's callback ─▶ code ─▶ FinishLogin ─▶ client files
//! ```
//!
//! The code arrives at a loopback port or on standard input. It is useless without the verifier, which stays in this
//! process.

mod browser;
mod callback;
mod files;

use super::name_bootstrap;
use crate::cli::{Global, parse_time};
use crate::client_settings::saved_login::{self, SETTINGS_FILE, SavedLogin};
use crate::exit::{Exit, Failure};
use crate::output::{Output, human_age, time_of_ms};
use crate::table::printable;
use callback::{Authorization, Listener};
use files::ClientFiles;
use serde_json::json;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_client::{Admin, Client, LoginOutcome, LoginRefusal, Session, Settings, SignOnAttempt, shell};

/// Log in with your company's account, for this program, kcat, Java and curl
///
/// Opens the identity provider's page, and saves the session in client files that only you can read. Later commands
/// use the session and its cluster, unless you name other credentials or addresses. A new login ends the session that
/// it replaces. The nodes need single sign-on (oidc.issuer), and you need a role.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline login --bootstrap node-1.example:7070 --ca-file ca.pem
    strandline login                       the same cluster again
    strandline login --no-browser          on a machine that you reach with SSH
    kcat -F ~/.config/strandline/client/librdkafka.properties -L

The variable BROWSER names the program that opens the page. The files for Kafka clients and curl use TLS if this \
command does.")]
pub struct SignOnArgs {
    /// Open no browser and no port; read the code that the page shows from standard input
    #[arg(long)]
    no_browser: bool,
    /// Time limit for logging in at the provider
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_time)]
    wait: Duration,
    #[command(flatten)]
    directory: DirectoryArgs,
}

/// End the session of `strandline login` on every node, and remove its token from the client files
///
/// You stay logged in at the identity provider.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n    strandline logout")]
pub struct LogoutArgs {
    #[command(flatten)]
    directory: DirectoryArgs,
}

#[derive(Debug, clap::Args)]
struct DirectoryArgs {
    /// Directory of the client files; other commands then need --client-config DIRECTORY/env [default:
    /// strandline/client in XDG_CONFIG_HOME or ~/.config]
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
}

impl DirectoryArgs {
    /// Returns the directory of `--dir`, that of a `--client-config` which a login has written, or the default.
    fn choose(&self, global: &Global) -> Result<PathBuf, Failure> {
        if let Some(directory) = &self.dir {
            return saved_login::absolute(directory);
        }
        let variable = std::env::var_os("STRANDLINE_CLIENT_CONFIG").map(PathBuf::from);
        if let Some(mut path) = global.login.client_config.clone().or(variable)
            && saved_login::is_written_by_login(&path).unwrap_or(false)
        {
            path = saved_login::absolute(&path)?;
            path.pop();
            return Ok(path);
        }
        saved_login::default_directory().ok_or_else(|| {
            Failure::usage("there is no directory for the client files, because HOME is not set")
                .hint("name one with --dir")
        })
    }
}

pub async fn run(args: SignOnArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let directory = &args.directory.choose(global)?;
    let files = ClientFiles::in_directory(directory);
    files.prepare()?;
    // This login replaces damaged files.
    let previous = SavedLogin::read(directory).unwrap_or(None);
    let global = &match previous.clone() {
        Some(previous) => global.clone().with_default_cluster(previous)?,
        None => global.clone(),
    };
    let connection = saved_login::connection(&global.known_settings()?, &global.bootstrap)?;
    let admin = &admin_of(&connection, global)?;

    let attempt = SignOnAttempt::new()?;
    let Authorization { code, issuer } = authorize(admin, &attempt, &args, out).await?;
    let session = match admin.finish_login(&attempt, &code, issuer.as_deref()).await? {
        LoginOutcome::Accepted(session) => session,
        LoginOutcome::Refused(refusal) => return Err(refused(&refusal)),
    };
    if let Err(failure) = save(&files, &connection, &session, global).await {
        // Nobody has this token. If the call fails, the session expires unused.
        let _ = admin.end_login(&session.token).await;
        return Err(failure.context("the session was not saved"));
    }
    if let Some(previous) = &previous
        && let Err(failure) = end_session(previous, global).await
    {
        out.remark(&format!("warning: the replaced session lasts until it expires: {}", failure.message));
    }
    show_session(&session, directory, global, out)
}

/// Sends the person to the provider, and waits for the code.
async fn authorize(
    admin: &Admin,
    attempt: &SignOnAttempt,
    args: &SignOnArgs,
    out: Output,
) -> Result<Authorization, Failure> {
    let listener = if args.no_browser { None } else { Some(Listener::open().await?) };
    let state = format!("cli.{}.{}", listener.as_ref().map_or(0, Listener::port), attempt.id());
    let url = admin.begin_login(attempt, &state).await?.provider_url;
    browser::check_url(&url)?;
    show_url(&url, out);
    let authorization = async {
        match listener {
            Some(listener) => {
                if let Err(reason) = browser::open(&url) {
                    out.remark(&format!("note: {reason}; open the page yourself"));
                }
                out.remark("Waiting for the browser. If it runs on another machine, use --no-browser.");
                listener.receive(&state).await
            }
            None => {
                out.remark("Then enter the code that the page shows:");
                callback::read_from_input(&state).await
            }
        }
    };
    tokio::time::timeout(args.wait, authorization).await.unwrap_or_else(|_| {
        let limit = human_age(u64::try_from(args.wait.as_millis()).unwrap_or(u64::MAX));
        Err(Failure::new(Exit::Failure, format_args!("the login was not completed within {limit}"))
            .hint("run `strandline login` again; --wait allows more time"))
    })
}

/// Prints the URL to standard error. The login cannot go on without it, so that also happens with `--json`.
fn show_url(url: &str, out: Output) {
    let text =
        if out.json { json!({ "url": url }).to_string() } else { format!("Log in on this page:\n{url}") };
    // The browser may still open the page.
    let _ = writeln!(std::io::stderr(), "{text}");
}

fn refused(refusal: &LoginRefusal) -> Failure {
    let mut lines = vec![format!("the login was refused: {}", printable(&refusal.reason))];
    if let Some(user) = &refusal.user {
        lines.push(format!("user: {}", printable(user)));
    }
    if !refusal.unmatched_groups.is_empty() {
        lines.push(format!("groups without a role: {}", printable(&refusal.unmatched_groups.join(", "))));
    }
    Failure::new(Exit::Refused, lines.join("\n"))
}

/// Tries the session, and writes the client files with the addresses that the cluster advertises.
async fn save(
    files: &ClientFiles<'_>,
    connection: &Settings,
    session: &Session,
    global: &Global,
) -> Result<(), Failure> {
    let mut settings = connection.clone();
    settings.set("STRANDLINE_TOKEN", session.token.as_str())?;
    let brokers = admin_of(&settings, global)?.brokers().await?;
    let kafka: Vec<&str> =
        brokers.iter().map(|broker| broker.kafka.as_str()).filter(|it| !it.is_empty()).collect();
    files.write(connection, &kafka.join(","), &session.user, &session.token)
}

fn show_session(session: &Session, directory: &Path, global: &Global, out: Output) -> Result<(), Failure> {
    let document = json!({
        "user": session.user, "roles": session.roles, "expires_at_ms": session.expires_at_ms,
        "bootstrap": global.bootstrap, "directory": directory.display().to_string(),
    });
    out.show(&document, || {
        let noun = if session.roles.len() == 1 { "role" } else { "roles" };
        let until = time_of_ms(session.expires_at_ms);
        printable(&format!("{} has the {noun} {} until {until}", session.user, session.roles.join(", ")))
    })?;
    out.remark(&format!("The files for kcat, Java and curl are in {}.", directory.display()));

    let given = global.login.settings()?;
    let credentials = ["STRANDLINE_USER", "STRANDLINE_TOKEN", "STRANDLINE_TOKEN_FILE"];
    let is_overridden =
        credentials.iter().any(|name| given.get(name).is_some_and(|value| value != session.token));
    if is_overridden {
        out.remark(
            "note: your options or environment name other credentials, which take the place of this session",
        );
    }
    if is_overridden || saved_login::default_directory().as_deref() != Some(directory) {
        let path = directory.join(SETTINGS_FILE);
        out.remark(&format!(
            "Commands use it with {}.",
            shell::option("--client-config", &path.to_string_lossy())
        ));
    } else {
        out.remark(&format!(
            "Commands without --bootstrap go to {} until `strandline logout`.",
            global.bootstrap
        ));
    }
    Ok(())
}

/// Runs `strandline logout`.
pub async fn log_out(args: LogoutArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let directory = &args.directory.choose(global)?;
    let saved = SavedLogin::read(directory)?;
    let token = saved.as_ref().and_then(SavedLogin::token);
    let document = json!({ "logged_out": token.is_some(), "directory": directory.display().to_string() });
    let (Some(saved), Some(token)) = (&saved, token) else {
        return out.show(&document, || format!("{} has no session; nothing was ended", directory.display()));
    };
    // The files keep the token until the session has ended, so that the command can be repeated.
    end_session(saved, global).await.map_err(|failure| {
        failure.context("the session may still be valid").hint(format_args!(
            "repeat the command when the cluster responds; if it is gone, delete the client files in {}",
            directory.display()
        ))
    })?;
    ClientFiles::in_directory(directory).remove_token(token)?;
    out.show(&document, || format!("logged out of {}", saved.bootstrap()))
}

/// Ends a saved session at the cluster that began it, whichever one the options name.
async fn end_session(saved: &SavedLogin, global: &Global) -> Result<(), Failure> {
    let Some(token) = saved.token() else { return Ok(()) };
    Ok(admin_of(&saved.connection()?, global)?.end_login(token).await?)
}

/// Returns a client with exactly these settings.
fn admin_of(settings: &Settings, global: &Global) -> Result<Admin, Failure> {
    let builder = Client::builder().settings(settings)?.client_id("strandline-cli");
    let client = builder.request_timeout(global.timeout).operation_timeout(global.timeout).build();
    Ok(client.map_err(name_bootstrap)?.admin())
}

/// Warns the user of `strandline dev` if commands without an address would go to another cluster.
pub fn remark_on_default_cluster(out: Output) {
    if let Some(saved) = SavedLogin::read_default(out) {
        out.remark(&format!(
            "warning: commands without --bootstrap go to {}, where you are logged in; `strandline logout` ends that",
            saved.bootstrap()
        ));
    }
}
