//! `strandline config import`: converts the properties file of a Kafka broker into a node's configuration.
//!
//! ```text
//!  file ─▶ lines ─▶ listeners ─▶ cluster ─▶ security ─▶ keys (all other lines) ─▶ TOML ─▶ validation ─▶ file
//! ```
//!
//! Each step decides about the lines that it knows. The report never has the value of a line, only the settings that
//! were written, because the file holds passwords.

mod cluster;
mod conversion;
mod keys;
mod listeners;
mod security;

use crate::cli::parse_pair;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::table::table;
use conversion::{Conversion, Line, Outcome};
use serde_json::{Value, json};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_node::NodeTls;
use strandline_node::config::{self, ConfigFile, NodeConfig, Sources};
use strandline_node::env::{Env, RealEnv};

/// Largest file that is read. One with inline certificates has some kilobytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Convert the server.properties of a Kafka broker into a node's configuration
///
/// The report says for each line whether it was taken, converted, not needed, not supported or invalid. Passwords are
/// neither printed nor written. A listener that needs TLS or authentication in Kafka needs them in the result too.
///
/// If any listener requires authentication, gRPC and HTTP require it too. If the brokers authenticated each
/// other, the nodes need certificates. JKS and PKCS#12 stores become names of PEM files, without which the
/// node does not start; the report shows how to create them. Users and ACLs are copied by `strandline
/// migrate`.
///
/// If the broker is a voter, `controller.quorum.voters` becomes `form.cluster`, and the controller's listener
/// becomes `listen.peer`. With ZooKeeper or separate controllers, set `form.cluster` yourself. Broker 0
/// becomes node 1000. If the broker keeps running on the same machine, override `log.dirs` and the listeners.
/// Add `listen.http` for the dashboard, the metrics and the schema registry.
///
/// A missing setting gets Strandline's default, except for `listeners` and `auto.create.topics.enable`. If
/// `log.cleanup.policy` lacks `delete`, the node gets no retention limit.
///
/// The exit code is 8 if the file was written and something is left to do, and 2 if nothing was written.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline config import server.properties
    strandline config import server.properties --output node-2.toml --override log.dirs=/var/lib/strandline
    strandline config import server.properties --dry-run --json | jq '.lines[] | select(.outcome == \"not supported\")'")]
pub struct ImportArgs {
    /// The broker's properties file, or a file of KAFKA_ variables
    file: PathBuf,
    /// File to write
    #[arg(long, short, value_name = "FILE", default_value = "node.toml")]
    output: PathBuf,
    /// Replace that file if it exists
    #[arg(long)]
    force: bool,
    /// Print the configuration after the report, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// A key of Kafka or of Strandline that replaces the file's; an empty value removes the key
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = parse_pair)]
    overrides: Vec<(String, String)>,
}

pub fn run(args: &ImportArgs, out: Output) -> Result<(), Failure> {
    let mut conversion = Conversion::new(&read(&args.file)?, &args.overrides);
    if !conversion.lines.iter().any(|line| line.number.is_some() && line.is_known()) {
        let message = format!("{} has no key of a Kafka broker; nothing was written", args.file.display());
        return Err(Failure::usage(message).hint("name the broker's server.properties"));
    }
    let listeners = listeners::convert(&mut conversion);
    cluster::convert(&mut conversion, &listeners);
    security::convert(&mut conversion, &listeners);
    keys::convert(&mut conversion);

    let toml = conversion.toml();
    let problems = match validate(&conversion, &toml) {
        Ok(config) => {
            check_files(&config, &mut conversion);
            Vec::new()
        }
        Err(problems) => problems,
    };
    let is_written = problems.is_empty() && !args.dry_run;
    if is_written {
        write(args, &toml)?;
    }
    let document = json!({
        "output": is_written.then_some(&args.output),
        "lines": conversion.lines.iter().map(line_document).collect::<Vec<_>>(),
        "added": conversion.added.iter().map(line_document).collect::<Vec<_>>(),
        "to_do": conversion.to_do,
        "problems": problems,
        "toml": problems.is_empty().then_some(&toml),
    });
    out.show(&document, || {
        let end = match (is_written, problems.is_empty()) {
            (true, _) => format!("\nwrote {}", args.output.display()),
            (false, true) => format!("\n{toml}"),
            (false, false) => String::new(),
        };
        report(&conversion) + &end
    })?;
    outcome(&conversion, &problems)
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| Failure::file("read", path, &error).with_exit(Exit::Usage))? as u64
        > FILE_BYTES_MAX
    {
        return Err(Failure::usage(format_args!(
            "{} is larger than 1 MiB, so it is no properties file",
            path.display()
        )));
    }
    Ok(bytes)
}

/// Loads the result as a node would.
fn validate(conversion: &Conversion, toml: &str) -> Result<NodeConfig, Vec<String>> {
    let invalid = conversion.lines.iter().filter(|line| line.outcome == Some(Outcome::Invalid));
    let invalid: Vec<_> =
        invalid.map(|line| format!("{}: {}: {}", line.place(), line.shown_key(), line.note)).collect();
    if !invalid.is_empty() {
        return Err(invalid);
    }
    let sources = Sources { file: Some(ConfigFile { name: "node.toml", text: toml }), ..Sources::default() };
    let loaded = config::load(&sources)
        .map_err(|error| error.0.into_iter().map(|it| it.message).collect::<Vec<_>>())?;
    Ok(loaded.config)
}

/// Notes what keeps a node from starting on this machine.
fn check_files(config: &NodeConfig, conversion: &mut Conversion) {
    let env: Arc<dyn Env> = Arc::new(RealEnv::new());
    if let Err(error) = NodeTls::open(config, &env) {
        conversion.to_do.push(format!("the node does not start without its TLS files: {error}"));
    }
    if config.data_dir.join("meta.properties").exists() {
        conversion.to_do.push(
            "data.dir has Kafka's data, which a node cannot read; choose an empty directory".to_owned(),
        );
    }
}

/// Writes the file, and reads it back.
fn write(args: &ImportArgs, toml: &str) -> Result<(), Failure> {
    let path = &args.output;
    let identity = |path: &Path| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    if identity(path).is_some_and(|output| Some(output) == identity(&args.file)) {
        return Err(Failure::usage("--output names the file to import; nothing was written"));
    }
    let opened =
        std::fs::File::options().write(true).create(true).truncate(true).create_new(!args.force).open(path);
    match opened.and_then(|mut file| file.write_all(toml.as_bytes())) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let message = format!("{} exists; nothing was written", path.display());
            return Err(
                Failure::usage(message).hint("name another file with --output, or replace it with --force")
            );
        }
        written => written.map_err(|error| Failure::file("write", path, &error))?,
    }
    if path.is_file() && read(path)? != toml.as_bytes() {
        return Err(Failure::new(
            Exit::Failure,
            format_args!("{} differs from what was written", path.display()),
        ));
    }
    Ok(())
}

fn line_document(line: &Line) -> Value {
    let settings: serde_json::Map<_, _> =
        line.settings.iter().map(|(key, value)| (key.clone(), json!(value))).collect();
    json!({
        "line": line.number, "key": line.shown_key(), "outcome": line.outcome.map(Outcome::name),
        "settings": settings, "note": line.note,
    })
}

fn report(conversion: &Conversion) -> String {
    let rows = conversion.lines.iter().chain(&conversion.added).map(|line| {
        let note = Some(line.note.clone()).filter(|note| !note.is_empty());
        let details: Vec<String> = line.toml_lines().chain(note).collect();
        let number = line.number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        [
            number,
            line.shown_key().to_owned(),
            line.outcome.map_or("", Outcome::name).to_owned(),
            details.join("; "),
        ]
    });
    let mut text = table(["line", "key", "outcome", "details"], rows) + "\n";
    for task in &conversion.to_do {
        text += &format!("\nto do: {task}");
    }
    if conversion.to_do.is_empty() { text } else { text + "\n" }
}

fn outcome(conversion: &Conversion, problems: &[String]) -> Result<(), Failure> {
    if !problems.is_empty() {
        let hint = "nothing was written; correct the file, or add --override KEY=VALUE";
        return Err(Failure::usage(problems.join("\n")).hint(hint));
    }
    match conversion.open_points().count() {
        0 => Ok(()),
        count => {
            let message = format!("the node will differ from the broker; open points: {count}");
            let hint = "see `not supported` and `to do`; the configuration has them as comments";
            Err(Failure::new(Exit::Warning, message).hint(hint))
        }
    }
}
