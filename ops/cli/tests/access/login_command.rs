//! `strandline login`, `logout`, `user logout` and `whoami`, against the mock provider. The tests play the browser.

use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::provider::{Callback, Fault, Provider, person};
use crate::common::{
    Process, SingleNode, assert_says, free_ports, http, installed, program, run_with_input, tempdir, wait_for,
};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{ChildStderr, Command, Output, Stdio};

const FILES: [&str; 4] = ["env", "java.properties", "librdkafka.properties", "curl.conf"];

/// A cluster with single sign-on, and the home directory of one person.
struct Company {
    provider: Provider,
    cluster: SecuredNode,
    home: tempfile::TempDir,
}

/// A `strandline login` that has printed its URL.
struct PendingLogin {
    process: Process,
    errors: BufReader<ChildStderr>,
    url: String,
}

impl Company {
    /// Starts a cluster in which the group `/pay` may use the topic `pay.orders`, but not `hr.salaries`.
    fn start(flags: &[&str]) -> Company {
        let provider = Provider::start();
        // The tests pass each callback on to the node, as a proxy at this address would.
        let mut all = provider.flags(&format!("http://127.0.0.1:{}/login/callback", free_ports(1)));
        all.extend(flags.iter().map(ToString::to_string));
        let cluster = SecuredNode::start_with(|_| all);
        for topic in ["pay.orders", "hr.salaries"] {
            cluster.admin(&["topic", "create", topic, "--partitions", "1"]);
        }
        cluster.admin(&["role", "add", "payments", "--provider-group", "/pay"]);
        cluster.admin(&["acl", "add", "--role", "payments", "--topic", "pay.*", "--allow", "read,write"]);
        provider.log_in_as("alice", &["/pay", "/chess"]);
        Company { provider, cluster, home: tempdir().unwrap() }
    }

    /// A command of the person, without any address or credentials.
    fn command(&self, args: &[&str]) -> Command {
        let mut command = program();
        command.args(args).env("HOME", self.home.path()).env("BROWSER", "true").stdin(Stdio::null());
        command.env_remove("XDG_CONFIG_HOME");
        command
    }

    /// Runs a command of the person, expects an exit code, and returns all output.
    #[track_caller]
    fn run(&self, args: &[&str], code: i32) -> String {
        printed(self.command(args).output().unwrap(), code)
    }

    fn login_command(&self, flags: &[&str]) -> Command {
        let mut command = self.command(&["login", "--bootstrap", &self.cluster.bootstrap()]);
        command.args(flags);
        command
    }

    fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(".config/strandline/client").join(name)
    }

    fn token(&self) -> String {
        let settings = strandline_client::Settings::from_file(self.file("env")).unwrap();
        settings.get("STRANDLINE_TOKEN").expect("a token").to_owned()
    }

    fn accepts(&self, token: &str) -> bool {
        let header = format!("authorization: Bearer {token}");
        http::request(&self.cluster.http(), "GET", "/v1/topics", &[&header], "").status == 200
    }

    /// Opens the dashboard's callback, and sends its form to the command.
    fn follow(&self, callback: &Callback) -> http::Response {
        let query = callback.url.split_once('?').unwrap().1;
        let page = http::get(&self.cluster.http(), &format!("/login/callback?{query}")).body;
        let address = command_address(callback);
        assert!(page.contains(&format!("<form method=post action=\"http://{address}/\">")), "{page}");
        // No value of the mock provider needs an escape.
        let inputs = page.split("<input type=hidden name=").skip(1);
        let fields: Vec<String> =
            inputs.map(|input| input.split_once("\">").unwrap().0.replace(" value=\"", "=")).collect();
        http::post(&address, "/", &fields.join("&"))
    }

    #[track_caller]
    fn log_in(&self, command: Command, code: i32) -> String {
        let pending = PendingLogin::start(command);
        self.follow(&self.provider.authorize(&pending.url));
        pending.finish(code)
    }
}

impl PendingLogin {
    fn start(mut command: Command) -> PendingLogin {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = Process(command.spawn().unwrap());
        let mut errors = BufReader::new(process.0.stderr.take().unwrap());
        let mut said = String::new();
        loop {
            let mut line = String::new();
            assert_ne!(errors.read_line(&mut line).unwrap(), 0, "the command has printed no URL: {said}");
            let document: Value = serde_json::from_str(&line).unwrap_or_default();
            let url = document["url"].as_str().unwrap_or(line.trim_end());
            if url.starts_with("http://") {
                return PendingLogin { process, errors, url: url.to_owned() };
            }
            said += &line;
        }
    }

    /// Expects an exit code, and returns the remaining output.
    #[track_caller]
    fn finish(mut self, code: i32) -> String {
        let mut text = String::new();
        self.process.0.stdout.take().unwrap().read_to_string(&mut text).unwrap();
        self.errors.read_to_string(&mut text).unwrap();
        assert_eq!(self.process.0.wait().unwrap().code(), Some(code), "{text}");
        text
    }
}

#[track_caller]
fn printed(output: Output, code: i32) -> String {
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

fn command_address(callback: &Callback) -> String {
    format!("127.0.0.1:{}", callback.state.split('.').nth(1).unwrap())
}

#[test]
fn after_a_login_the_command_line_kcat_and_curl_act_as_that_person_until_the_logout() {
    let company = Company::start(&[]);
    let said = company.log_in(company.login_command(&["-vvv"]), 0);
    assert_says(&said, &["alice has the role payments until"]);
    let token = company.token();
    for secret in company.provider.secrets().iter().chain([&token]) {
        assert!(!said.contains(secret) && !company.cluster.log().contains(secret), "{secret}");
    }
    let mode = |name: &str| std::fs::metadata(company.file(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("."), FILES.map(mode)), (0o700, [0o600; 4]));

    assert_says(&company.run(&["whoami"], 0), &["alice@corp.example", "payments"]);
    let me: Value = serde_json::from_str(&company.run(&["--json", "whoami"], 0)).unwrap();
    assert_eq!((&me["user"], &me["roles"]), (&json!("alice"), &json!(["payments"])), "{me}");
    printed(run_with_input(company.command(&["produce", "pay.orders"]), "one\n"), 0);
    // Here --user is not the login.
    assert_says(&company.run(&["acl", "list", "--user", "bob"], 6), &["user alice may not"]);

    let mut lists = vec![company.run(&["topic", "list"], 0)];
    if installed(&["kcat", "curl"]) {
        let mut kcat = Command::new("kcat");
        kcat.arg("-F").arg(company.file("librdkafka.properties")).args(["-L", "-m", "60"]);
        lists.push(printed(kcat.output().unwrap(), 0));
        let mut curl = Command::new("curl");
        curl.args(["--noproxy", "*", "--config"]).arg(company.file("curl.conf"));
        curl.arg(format!("http://{}/v1/topics", company.cluster.http()));
        lists.push(printed(curl.output().unwrap(), 0));
    }
    for list in lists {
        assert!(list.contains("pay.orders") && !list.contains("hr.salaries"), "{list}");
    }

    assert_says(&company.run(&["logout"], 0), &["logged out"]);
    wait_for("the gateway to refuse the token", || !company.accepts(&token));
    for name in FILES {
        assert!(!std::fs::read_to_string(company.file(name)).unwrap().contains(&token), "{name}");
    }
    assert_says(&company.run(&["logout"], 0), &["has no session"]);
    // The next login needs no address.
    company.log_in(company.command(&["login"]), 0);
    company.run(&["topic", "describe", "pay.orders"], 0);
}

#[test]
fn the_browser_gets_one_argument_and_stray_requests_do_not_end_the_login() {
    let company = Company::start(&[]);
    let script = company.home.path().join("browser");
    std::fs::write(&script, "printf '%s\\n' \"$@\" > \"$0.new\"; mv \"$0.new\" \"$0.arguments\"\n").unwrap();
    let mut command = company.login_command(&["--json"]);
    command.env("BROWSER", format!("sh {}", script.display()));
    let pending = PendingLogin::start(command);
    let arguments = script.with_extension("arguments");
    wait_for("the browser", || arguments.exists());
    assert_eq!(std::fs::read_to_string(arguments).unwrap(), format!("{}\n", pending.url));

    let callback = company.provider.authorize(&pending.url);
    let address = &command_address(&callback);
    let _unused = TcpStream::connect(address).unwrap();
    TcpStream::connect(address).unwrap().write_all(b"\x16\x03\x01 no HTTP\r\n\r\n").unwrap();
    assert_eq!(http::get(address, "/favicon.ico").status, 404);
    let other_state = format!("code={}&state={}x", callback.code, callback.state);
    for form in ["error=access_denied&state=other", &other_state] {
        assert_eq!(http::post(address, "/", form).status, 404, "{form}");
    }
    let last_page = company.follow(&callback);
    assert_eq!((last_page.status, last_page.header("referrer-policy")), (200, Some("no-referrer")));
    let document: Value = serde_json::from_str(&pending.finish(0)).unwrap();
    assert_eq!((&document["user"], &document["roles"]), (&json!("alice"), &json!(["payments"])));
    assert!(!document.to_string().contains(&company.token()));
}

#[test]
fn a_login_without_a_browser_reads_the_code_and_ends_the_session_that_it_replaces() {
    let company = Company::start(&[]);
    let mut tokens = Vec::new();
    for _ in 0..2 {
        let mut pending = PendingLogin::start(company.login_command(&["--no-browser"]));
        let callback = company.provider.authorize(&pending.url);
        assert_eq!(command_address(&callback), "127.0.0.1:0");
        write!(pending.process.0.stdin.as_ref().unwrap(), " {}\r\n", callback.code).unwrap();
        drop(pending.process.0.stdin.take());
        pending.finish(0);
        tokens.push(company.token());
    }
    assert_eq!([company.accepts(&tokens[0]), company.accepts(&tokens[1])], [false, true]);

    // A login that fails leaves the session alone.
    let no_browser = || company.login_command(&["--no-browser"]);
    assert_says(&printed(run_with_input(no_browser(), ""), 2), &["has no code"]);
    assert_says(&printed(run_with_input(no_browser(), "wrong\n"), 6), &["refused"]);
    for flags in [&["--wait", "100ms"][..], &["--wait", "100ms", "--no-browser"]] {
        let said = PendingLogin::start(company.login_command(flags)).finish(1);
        assert_says(&said, &["not completed within"]);
    }
    assert_says(&company.run(&["whoami"], 0), &["alice"]);
}

#[test]
fn a_refused_person_learns_why_and_whoami_names_the_problem_with_groups() {
    let company = Company::start(&[]);
    company.provider.log_in_as("bob", &["/chess"]);
    assert_says(&company.log_in(company.login_command(&[]), 6), &["refused", "bob", "/chess"]);
    assert!(!company.file("env").exists());

    let pending = PendingLogin::start(company.login_command(&[]));
    let callback = company.provider.authorize(&pending.url);
    http::post(&command_address(&callback), "/", &format!("error=access_denied&state={}", callback.state));
    assert_says(&pending.finish(6), &["access_denied"]);

    // Entra ID replaces a long list of groups by a reference.
    company.cluster.admin(&["role", "add", "payments", "--user", "carol"]);
    let mut carol = person("carol", &[]);
    carol["_claim_names"] = json!({"groups": "src1"});
    company.provider.log_in_with(carol.clone(), carol);
    company.log_in(company.login_command(&[]), 0);
    assert_says(&company.run(&["whoami"], 0), &["carol", "problem with groups"]);

    company.provider.log_in_as("alice", &["/pay", "/chess"]);
    company.log_in(company.login_command(&[]), 0);
    assert_says(&company.run(&["whoami"], 0), &["groups without a role", "/chess"]);
}

#[test]
fn an_ended_or_expired_session_says_to_log_in_again() {
    let company = Company::start(&[]);
    company.log_in(company.login_command(&[]), 0);
    assert_says(&company.run(&["user", "logout", "bob"], 6), &["may not alter"]);
    assert_says(&company.cluster.admin(&["user", "logout", "alice"]), &["ended 1 session of user alice"]);
    assert_says(&company.cluster.admin(&["user", "logout", "alice"]), &["has no session"]);
    for args in [&["topic", "list"][..], &["consume", "pay.orders", "--exit-at-end"], &["whoami"]] {
        assert_says(&company.run(args, 6), &["hint: run `strandline login`"]);
    }
    company.run(&["logout"], 0);

    let company = Company::start(&["--oidc-session-max-ms", "5000"]);
    company.log_in(company.login_command(&[]), 0);
    wait_for("the session to expire", || !company.command(&["whoami"]).output().unwrap().status.success());
    assert_says(&company.run(&["whoami"], 6), &["hint: run `strandline login`"]);
}

#[test]
fn a_session_goes_to_no_other_cluster_and_yields_to_other_credentials() {
    let company = Company::start(&[]);
    company.log_in(company.login_command(&[]), 0);
    let mut as_admin = company.command(&["whoami"]);
    as_admin.env("STRANDLINE_USER", "admin").env("STRANDLINE_PASSWORD", ADMIN_PASSWORD);
    assert_says(&printed(as_admin.output().unwrap(), 0), &["admin"]);

    let other = SecuredNode::start();
    let said = company.run(&["topic", "list", "--bootstrap", &other.bootstrap()], 6);
    assert!(said.contains("must authenticate") && !said.contains("session"), "{said}");
    let token = company.token();
    company.run(&["logout", "--bootstrap", &other.bootstrap()], 0);
    assert!(!company.accepts(&token));
}

#[test]
fn a_benchmark_sends_the_session_to_no_brokers_that_the_user_names() {
    let company = Company::start(&[]);
    let mut pending = PendingLogin::start(company.login_command(&["--no-browser"]));
    let callback = company.provider.authorize(&pending.url);
    writeln!(pending.process.0.stdin.take().unwrap(), "{}", callback.code).unwrap();
    pending.finish(0);

    let other = SecuredNode::start();
    let brokers = format!("--brokers=127.0.0.1:{}", other.kafka);
    let output =
        company.command(&["bench", "load", "--via=kafka", "--timeout=2s", &brokers]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(matches!(output.status.code(), Some(4 | 6)), "{said}");
    assert!(!said.contains("session") && !other.log().contains("session"), "{said}");
}

#[test]
fn a_login_replaces_no_file_of_others_and_a_failed_logout_keeps_the_token() {
    let company = Company::start(&[]);
    let directory = company.home.path().join("client files");
    let dir = directory.to_str().unwrap();
    std::fs::create_dir(&directory).unwrap();
    let kept = directory.join("librdkafka.properties");
    std::fs::write(&kept, "sasl.password=precious\n").unwrap();
    let said = printed(company.login_command(&["--dir", dir]).output().unwrap(), 2);
    assert_says(&said, &["librdkafka.properties", "may hold a password"]);
    assert_eq!(std::fs::read_to_string(&kept).unwrap(), "sasl.password=precious\n");

    std::fs::remove_file(&kept).unwrap();
    assert_says(&company.log_in(company.login_command(&["--dir", dir]), 0), &["--client-config"]);
    let settings = format!("{dir}/env");
    assert_says(&company.run(&["whoami", "--client-config", &settings], 0), &["alice"]);
    assert!(!company.file("env").exists());

    let mut logout = company.command(&["logout", "--client-config", &settings, "--timeout", "500ms"]);
    drop(company.cluster);
    assert_says(&printed(logout.output().unwrap(), 4), &["may still be valid"]);
    assert!(std::fs::read_to_string(&settings).unwrap().contains("STRANDLINE_TOKEN"));
}

#[test]
fn a_login_fails_without_single_sign_on_or_without_a_web_page() {
    let company = Company::start(&[]);
    let plain = SingleNode::start(&[]);
    assert_says(&company.run(&["login", "--bootstrap", &plain.cli.bootstrap], 6), &["oidc.issuer"]);

    let provider = Provider::start();
    provider.set_fault(Fault::Discovery(json!({"authorization_endpoint": "file:///nowhere"})));
    let flags = provider.flags(&format!("http://127.0.0.1:{}/login/callback", free_ports(1)));
    let cluster = SecuredNode::start_with(|_| flags);
    let output =
        company.command(&["login", "--wait", "1s", "--bootstrap", &cluster.bootstrap()]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && !said.contains("Log in on this page"), "{said}");
}
