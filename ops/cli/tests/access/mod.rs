//! Logins and access rules with real processes, through every listener.

use crate::common::{Cli, Gateway, Node, NodeFlags, free_ports, wait_for};
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;
use strandline_client::{ClientBuilder, Credentials, ErrorCode, ErrorKind, Record};

mod backups;
mod bottlenecks;
mod decoding;
mod exports;
mod gateways;
mod ingest_rules;
mod judge;
mod link_tokens;
mod login_command;
mod plans;
mod protocols;
mod quotas;
mod role_commands;
mod sign_on;
mod table;
mod tokens;
mod web;

const LIMIT: Duration = Duration::from_secs(60);
/// Time after which a removed permission must have no effect. Gateways remember permissions for a second.
const REVOKED_WITHIN: Duration = Duration::from_secs(30);
pub const ADMIN_PASSWORD: &str = "correct horse";

/// One node whose clients must log in, and which enforces access rules.
pub struct SecuredNode {
    node: Node,
    directory: tempfile::TempDir,
    grpc: u16,
    kafka: u16,
    http: u16,
}

impl SecuredNode {
    pub fn start() -> SecuredNode {
        SecuredNode::start_with(|_| Vec::new())
    }

    /// Starts the node with more flags. They may name files in the directory that `more` gets.
    pub fn start_with(more: impl FnOnce(&Path) -> Vec<String>) -> SecuredNode {
        let directory = crate::common::tempdir().expect("a directory");
        let password = directory.path().join("admin.password");
        std::fs::write(&password, ADMIN_PASSWORD).expect("it is written");
        let mut flags = NodeFlags::new(1, directory.path().join("node"), &[]);
        flags.more = more(directory.path());
        let kafka = free_ports(1);
        let http = free_ports(1);
        let flags = flags.with(&[
            "--form-cluster",
            &format!("1=127.0.0.1:{}", flags.peer),
            "--listen-kafka",
            &format!("127.0.0.1:{kafka}"),
            "--listen-http",
            &format!("127.0.0.1:{http}"),
            "--client-authentication",
            "required",
            "--authorizer-enable",
            "true",
            "--super-users",
            "User:admin",
            "--super-user-password-file",
            &password.display().to_string(),
        ]);
        let grpc = flags.grpc;
        let secured = SecuredNode { node: Node::start(&flags), directory, grpc, kafka, http };
        flags.wait_listening();
        wait_for("the administrator to log in", || {
            secured.run_as("admin", ADMIN_PASSWORD, &["topic", "list"]).status.success()
        });
        secured
    }

    pub fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.grpc)
    }

    pub fn log(&self) -> String {
        self.node.log()
    }

    /// Address of the gateway in the node.
    pub fn http(&self) -> String {
        format!("127.0.0.1:{}", self.http)
    }

    /// Starts a standalone gateway, with the administrator's login and no flags about its callers.
    pub fn gateway(&self) -> Gateway {
        let password = self.directory.path().join("admin.password").display().to_string();
        Gateway::start_with(&self.bootstrap(), &["--user", "admin", "--password-file", &password])
    }

    fn cli(&self) -> Cli {
        Cli { bootstrap: self.bootstrap() }
    }

    /// Runs a command as a user whose password is in the environment.
    fn run_as(&self, user: &str, password: &str, args: &[&str]) -> Output {
        let mut command = self.cli().command(args);
        command.env("STRANDLINE_USER", user).env("STRANDLINE_PASSWORD", password);
        command.stdin(Stdio::null()).output().expect("strandline runs")
    }

    /// Runs a command that must succeed.
    pub fn ok_as(&self, user: &str, password: &str, args: &[&str]) -> String {
        let output = self.run_as(user, password, args);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{user}: strandline {}: {error}", args.join(" "));
        String::from_utf8(output.stdout).expect("text")
    }

    pub fn admin(&self, args: &[&str]) -> String {
        self.ok_as("admin", ADMIN_PASSWORD, args)
    }

    /// Runs a command that must fail with this exit code and a message that contains all of `says`.
    #[track_caller]
    pub fn refuses(&self, user: &str, password: &str, args: &[&str], code: i32, says: &[&str]) {
        let output = self.run_as(user, password, args);
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{user}: strandline {}: {error}", args.join(" "));
        for part in says {
            assert!(
                error.contains(part),
                "{user}: strandline {} should say {part:?}:\n{error}",
                args.join(" ")
            );
        }
    }

    /// Adds a user with this password.
    pub fn add_user(&self, name: &str, password: &str) {
        let path = self.directory.path().join("new.password");
        std::fs::write(&path, password).expect("it is written");
        self.admin(&["user", "add", name, "--new-password-file", &path.display().to_string()]);
    }

    pub fn client(&self, user: &str, password: &str) -> ClientBuilder {
        crate::common::client_builder()
            .bootstrap(self.bootstrap())
            .credentials(Credentials::password(user, password))
            .operation_timeout(LIMIT)
    }
}

#[test]
fn a_user_may_do_what_a_rule_allows_and_learns_what_it_may_not() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", "orders"]);
    cluster.admin(&["topic", "create", "secret"]);
    cluster.add_user("alice", "a secret");

    // Nobody gets in without a login, with a wrong password or under an unknown name.
    let nobody = cluster.cli().run(&["topic", "list"]);
    assert_eq!(nobody.status.code(), Some(6), "{}", String::from_utf8_lossy(&nobody.stderr));
    assert!(String::from_utf8_lossy(&nobody.stderr).contains("must authenticate"));
    cluster.refuses("alice", "wrong", &["topic", "list"], 6, &["refused the credentials", "wrong password"]);
    cluster.refuses("mallory", "wrong", &["topic", "list"], 6, &["wrong password"]);

    // A new user may do nothing, and sees nothing.
    assert!(!cluster.ok_as("alice", "a secret", &["topic", "list"]).contains("orders"));
    let write = ["topic", "alter", "orders", "--config", "retention.ms=1000"];
    let says = ["user alice may not alter-configs topic orders", "strandline acl add --user alice"];
    cluster.refuses("alice", "a secret", &write, 6, &says);
    cluster.refuses("alice", "a secret", &["cluster", "status"], 6, &["may not describe the cluster"]);

    // A rule has an effect at once, for the topics that it names.
    cluster.admin(&["acl", "add", "--user", "alice", "--topic", "ord*", "--allow", "read,write"]);
    // The audit log names the rule and the user that was changed.
    let log = cluster.log();
    for says in ["request=\"AddAcls\"", "added the rule: allow User:alice Read on Topic ord* from *"] {
        assert!(log.contains(says), "{says}: {log}");
    }
    assert!(
        log.contains("set the password of user alice") && log.contains("change=\"topic orders\""),
        "{log}"
    );
    let listed = cluster.ok_as("alice", "a secret", &["topic", "list"]);
    assert!(listed.contains("orders") && !listed.contains("secret"), "{listed}");
    assert!(!cluster.log().contains("DescribeReplication"), "a list is refused nothing: {}", cluster.log());
    let mut produce = cluster.cli().command(&["produce", "orders"]);
    produce.env("STRANDLINE_USER", "alice").env("STRANDLINE_PASSWORD", "a secret").stdin(Stdio::piped());
    let mut produce = produce.spawn().expect("it starts");
    std::io::Write::write_all(&mut produce.stdin.take().expect("piped"), b"one\ntwo\n").expect("it is read");
    assert!(produce.wait().expect("it ends").success());
    let read = ["consume", "orders", "--from", "earliest", "--exit-at-end"];
    assert_eq!(cluster.ok_as("alice", "a secret", &read), "one\ntwo\n");
    let read = ["consume", "secret", "--from", "earliest", "--exit-at-end"];
    cluster.refuses("alice", "a secret", &read, 6, &["may not"]);

    // The rules are those that Kafka's tools see, and a user takes along those that allow it something.
    let rules: serde_json::Value =
        serde_json::from_str(&cluster.admin(&["--json", "acl", "list", "--topic", "orders"])).expect("JSON");
    assert_eq!(rules.as_array().map(Vec::len), Some(2), "{rules}");
    cluster.refuses("admin", ADMIN_PASSWORD, &["acl", "remove"], 2, &["would remove all ACLs"]);
    let lock_out = ["--user", "alice", "--topic", "*", "--group", "*", "--cluster", "--deny", "all"];
    cluster.admin(&[&["acl", "add"], &lock_out[..]].concat());
    let removed = cluster.admin(&["user", "remove", "alice"]);
    assert!(removed.contains("removed user alice and 2 ACLs"), "{removed}");
    let left: serde_json::Value =
        serde_json::from_str(&cluster.admin(&["--json", "acl", "list", "--user", "alice"])).expect("JSON");
    let denies = |rule: &serde_json::Value| rule["permission"] == "deny";
    assert!(left.as_array().is_some_and(|left| left.len() == 3 && left.iter().all(denies)), "{left}");
    cluster.refuses("alice", "a secret", &["topic", "list"], 6, &["refused the credentials"]);
    cluster.refuses("admin", ADMIN_PASSWORD, &["user", "remove", "alice"], 6, &["there is no user alice"]);
}

#[test]
fn commands_say_what_hidden_topics_keep_from_them_and_refuse_rules_without_an_effect() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", "orders", "--partitions", "3"]);
    for (user, permission) in [("bob", "describe"), ("carol", "alter")] {
        cluster.add_user(user, "x");
        cluster.admin(&["acl", "add", "--user", user, "--cluster", "--allow", permission]);
    }
    let page = cluster.ok_as("bob", "x", &["cluster", "doctor", "--ignore", "topics-with-one-replica"]);
    assert!(page.contains("Not examined: topics: this user may not describe 3 of 3 partitions"), "{page}");
    let alter = ["topic", "alter", "orders", "--replication", "1"];
    cluster.refuses("carol", "x", &alter, 5, &["topic orders cannot be followed"]);
    for (user, topic, says) in [
        ("bob", "*secret", "no topic matches"),
        ("bob ", "orders", "ends with a blank"),
        ("admin", "orders", "in super.users"),
    ] {
        let rule = ["acl", "add", "--user", user, "--topic", topic, "--deny", "all"];
        cluster.refuses("admin", ADMIN_PASSWORD, &rule, 6, &[says]);
    }
    let range = ["acl", "add", "--user", "bob", "--topic", "t", "--allow", "read", "--host", "10.0.0.0/8"];
    cluster.refuses("admin", ADMIN_PASSWORD, &range, 2, &["is not an IP address", "ranges"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_rules_change_under_load_and_every_acknowledged_record_stays() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", "load", "--partitions", "3"]);
    for user in ["alice", "bob"] {
        cluster.add_user(user, "x");
        cluster.admin(&["acl", "add", "--user", user, "--producer", "--topic", "load"]);
    }
    let wrong = cluster.client("alice", "wrong").connect().await.expect_err("the password is wrong");
    assert_eq!(wrong.kind(), &ErrorKind::Authentication, "{wrong}");

    // Each user writes until it is refused.
    let writer = |user: &'static str| {
        let builder = cluster.client(user, "x");
        tokio::spawn(async move {
            let client = builder.connect().await.expect("the login is right");
            let producer = client.producer().build().expect("the options are right");
            let mut written = 0;
            let mut unknown = 0;
            loop {
                match producer.send_and_wait(Record::to("load").value(format!("{user} {written}"))).await {
                    Ok(_) => written += 1,
                    Err(error) if error.may_have_happened() => unknown += 1,
                    Err(error) => return (written, unknown, error),
                }
            }
        })
    };
    let alice = writer("alice");
    let bob = writer("bob");
    let count = || cluster.admin(&["consume", "load", "--from", "earliest", "--exit-at-end"]);
    let both = |text: &str| ["alice 20\n", "bob 20\n"].iter().all(|line| text.contains(line));
    tokio::task::block_in_place(|| {
        wait_for("both to write", || both(&count()));
        // Changes that do not concern them stop nobody.
        cluster.add_user("carol", "x");
        cluster.admin(&["acl", "add", "--user", "carol", "--topic", "other", "--allow", "read"]);
        let written = count().lines().count();
        wait_for("both to continue", || count().lines().count() > written + 40);
        cluster.admin(&["acl", "remove", "--user", "alice", "--topic", "load"]);
        cluster.admin(&["user", "remove", "bob"]);
    });
    let limit = |task| tokio::time::timeout(LIMIT, task);
    let alice = limit(alice).await;
    let bob = limit(bob).await;
    let (from_alice, unsure_alice, error) = alice.expect("alice ends").expect("no panic");
    assert_eq!(error.code(), Some(ErrorCode::AccessDenied), "{error}");
    let (from_bob, unsure_bob, error) = bob.expect("bob ends").expect("no panic");
    assert_eq!(error.kind(), &ErrorKind::Authentication, "{error}");

    let text = tokio::task::block_in_place(count);
    for (user, written, unsure) in [("alice", from_alice, unsure_alice), ("bob", from_bob, unsure_bob)] {
        let found = text.lines().filter(|line| line.starts_with(user)).count();
        assert!((written..=written + unsure).contains(&found), "{user}: {found}, acknowledged {written}");
        assert!(
            text.contains(&format!("{user} {}\n", written - 1)),
            "the last acknowledged record of {user}"
        );
    }
}

#[test]
fn the_load_generator_logs_in_at_the_kafka_listener() {
    let cluster = SecuredNode::start();
    let brokers = format!("127.0.0.1:{}", cluster.kafka);
    let load =
        ["bench", "load", "--via", "kafka", "--brokers", &brokers, "--rate", "50", "--duration", "500ms"];
    cluster.add_user("alice", "secret");
    cluster.admin(&load);
    cluster.refuses("alice", "wrong", &load, 6, &["authentication failed"]);
}

#[test]
fn removing_a_user_opens_no_topic_to_everybody() {
    let cluster = SecuredNode::start_with(|_| vec!["--allow-everyone-if-no-acl-found=true".to_owned()]);
    for user in ["alice", "bob"] {
        cluster.add_user(user, "x");
        cluster.admin(&["acl", "add", "--user", user, "--topic", "shared", "--allow", "read"]);
    }
    cluster.admin(&["acl", "add", "--user", "alice", "--topic", "secret", "--allow", "read"]);
    cluster.admin(&["topic", "create", "secret"]);
    let says = ["removed user alice and 1 ACL", "ACLs that still allow alice something: 1"];
    let output = cluster.run_as("admin", ADMIN_PASSWORD, &["user", "remove", "alice"]);
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(says.iter().all(|part| said.contains(part)), "{said}");
    assert!(!cluster.ok_as("bob", "x", &["topic", "list"]).contains("secret"));
    // Only that rule is left of her, as of a user who logs in with a certificate.
    let again = cluster.run_as("admin", ADMIN_PASSWORD, &["user", "remove", "alice"]);
    let said = String::from_utf8_lossy(&[again.stdout, again.stderr].concat()).into_owned();
    assert!(said.contains(says[1]), "{said}");

    // Pruning removes that rule only when another one protects the topic.
    let file = cluster.directory.path().join("secret.yaml").display().to_string();
    for (acls, outcome) in [("", "no changes"), ("{user: ann, topic: 'sec*', allow: read}", "delete acl")] {
        let text = format!("prefixes: [sec]\ntopics: [secret]\nacls: [{acls}]");
        std::fs::write(&file, text).expect("it is written");
        let printed = cluster.admin(&["apply", &file, "--prune"]);
        assert!(printed.contains(outcome), "{printed}");
        assert!(!cluster.ok_as("bob", "x", &["topic", "list"]).contains("secret"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_learns_the_intended_replicas_of_the_topics_that_it_may_describe() {
    let cluster = SecuredNode::start();
    for topic in ["orders", "secret"] {
        cluster.admin(&["topic", "create", topic]);
    }
    cluster.add_user("alice", "x");
    cluster.admin(&["acl", "add", "--user", "alice", "--topic", "orders", "--allow", "describe"]);
    let admin = cluster.client("alice", "x").connect().await.expect("the password is right").admin();
    for asked in [&[][..], &["orders", "secret"]] {
        let known = admin.intended_replicas(asked).await.expect("it is a list");
        assert_eq!(known.into_keys().collect::<Vec<_>>(), ["orders"]);
    }
}

#[test]
fn a_team_gets_what_it_may_see_of_a_topic_and_learns_that_there_may_be_more() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", "orders", "--partitions", "1"]);
    cluster.add_user("team", "x");
    cluster.admin(&["acl", "add", "--user", "team", "--topic", "orders", "--allow", "read,delete"]);
    let described = cluster.ok_as("team", "x", &["topic", "describe", "orders"]);
    assert!(described.contains("HIGH WATERMARK") && !described.contains("retention.ms"), "{described}");
    let dry_run = ["topic", "delete", "orders", "--dry-run"];
    assert!(cluster.ok_as("team", "x", &dry_run).contains("Groups that are not shown"));
    assert!(!cluster.admin(&dry_run).contains("Groups that are not shown"));
}

#[test]
fn a_generated_password_works_from_a_file_or_a_variable_beside_the_client_file_of_another_user() {
    let cluster = SecuredNode::start();
    let printed = cluster.admin(&["user", "add", "billing", "--generate"]);
    let password_file = cluster.directory.path().join("billing.password");
    std::fs::write(&password_file, &printed).expect("it is written");
    let client_file = cluster.directory.path().join("admin.env");
    std::fs::write(&client_file, "STRANDLINE_USER=admin\nSTRANDLINE_PASSWORD=other\n")
        .expect("it is written");
    for (variable, value) in [
        ("STRANDLINE_PASSWORD", printed.trim_end()),
        ("STRANDLINE_PASSWORD_FILE", password_file.to_str().expect("it is text")),
    ] {
        let mut command = cluster.cli().command(&["--user", "billing", "user", "whoami"]);
        command.env("STRANDLINE_CLIENT_CONFIG", &client_file).env(variable, value);
        let output = command.stdin(Stdio::null()).output().expect("strandline runs");
        assert!(String::from_utf8_lossy(&output.stdout).contains("billing"), "{output:?}");
    }
}
