//! `strandline config import`, with the files in `properties`.

use crate::common::{BIN, Cli, Process, assert_says, free_ports, wait_for};
use serde_json::Value;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};

const ZOOKEEPER: &str = include_str!("properties/zookeeper.properties");
const KRAFT: &str = include_str!("properties/kraft.properties");
const SECURED: &str = include_str!("properties/secured.properties");

fn run(directory: &Path, args: &[&str]) -> Output {
    Command::new(BIN).current_dir(directory).args(args).stdin(Stdio::null()).output().unwrap()
}

/// The result of an import in a directory of its own.
struct Import {
    directory: tempfile::TempDir,
    code: i32,
    report: Value,
    errors: String,
}

impl Import {
    fn of(file: impl AsRef<[u8]>, more: &[&str]) -> Import {
        let directory = crate::common::tempdir().unwrap();
        std::fs::write(directory.path().join("server.properties"), file).unwrap();
        let output =
            run(directory.path(), &[&["--json", "config", "import", "server.properties"], more].concat());
        let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        Import { directory, code: output.status.code().unwrap(), report, errors }
    }

    fn toml(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("node.toml"))
            .unwrap_or_else(|_| panic!("{}", self.errors))
    }

    /// The lines of the result that are not comments.
    fn settings(&self) -> Vec<String> {
        self.toml().lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    #[track_caller]
    fn assert_sets(&self, lines: &[&str]) {
        for line in lines {
            assert!(self.settings().iter().any(|set| set == line), "{line} is missing in:\n{}", self.toml());
        }
    }

    #[track_caller]
    fn assert_outcome(&self, outcome: &str, keys: &[&str]) {
        for key in keys {
            let line = self.report["lines"].as_array().unwrap().iter().rfind(|line| line["key"] == *key);
            assert_eq!(line.unwrap_or_else(|| panic!("no line has {key}"))["outcome"], outcome, "{key}");
        }
    }

    fn serve(&self) -> Process {
        let mut serve = Command::new(BIN);
        serve
            .current_dir(self.directory.path())
            .args(["serve", "--config", "node.toml"])
            .stderr(Stdio::null());
        Process(serve.spawn().unwrap())
    }
}

#[test]
fn every_line_of_a_single_broker_is_accounted_for() {
    let import = Import::of(ZOOKEEPER, &[]);
    assert_eq!(import.code, 0, "{}", import.errors);
    let numbers: Vec<_> =
        import.report["lines"].as_array().unwrap().iter().map(|line| line["line"].clone()).collect();
    assert_eq!(numbers, (2..=13).map(Value::from).collect::<Vec<_>>());
    import.assert_outcome("taken", &["num.partitions", "broker.rack"]);
    import.assert_outcome("converted", &["broker.id", "log.dirs", "log.retention.hours"]);
    import.assert_outcome("not needed", &["zookeeper.connect", "num.io.threads"]);
    import.assert_sets(&[
        "node.id = 1000",
        r#"form.cluster = "1000=127.0.0.1:7170""#,
        r#"listeners = "PLAINTEXT://:9092""#,
        r#"log.retention.ms = "48h""#,
        "auto.create.topics.enable = true",
    ]);
}

#[test]
fn a_member_of_a_quorum_keeps_its_addresses_and_is_told_what_differs() {
    let import = Import::of(KRAFT, &[]);
    assert_eq!(import.code, 8, "{}", import.errors);
    import.assert_sets(&[
        r#"form.cluster = "1000=kafka-0:9093,1=kafka-1:9093,2=kafka-2:9093""#,
        r#"listeners = "INSIDE://:9092,OUTSIDE://0.0.0.0:9094""#,
        r#"listen.peer = "0.0.0.0:9093""#,
        "log.retention.ms = -1",
        "message.max.bytes = 62914560",
    ]);
    import.assert_outcome("not supported", &["log.dirs", "log.cleanup.policy", "message.max.bytes"]);
    import.assert_outcome("not needed", &["log.retention.hours", "unclean.leader.election.enable"]);
    assert_says(&import.toml(), &["# To do: log.cleanup.policy (line 13)"]);
    assert!(run(import.directory.path(), &["config", "check", "--config", "node.toml"]).status.success());
}

#[test]
fn the_way_in_which_a_file_was_saved_changes_nothing() {
    let expected = Import::of(ZOOKEEPER, &[]).settings();
    let utf_16 =
        |bytes: fn(u16) -> [u8; 2]| format!("\u{feff}{ZOOKEEPER}").encode_utf16().flat_map(bytes).collect();
    let variables = ZOOKEEPER.lines().filter_map(|line| line.split_once('='));
    let variables = variables
        .map(|(key, value)| format!("KAFKA_CFG_{}: '{value}'\n", key.to_uppercase().replace('.', "_")));
    let variants: [Vec<u8>; 11] = [
        ZOOKEEPER.chars().map(|letter| letter as u8).collect(),
        utf_16(u16::to_le_bytes),
        utf_16(u16::to_be_bytes),
        format!("\u{feff}{}", ZOOKEEPER.replace('\n', " \t\r\n")).into(),
        ZOOKEEPER.replace('\n', "\r").into(),
        ZOOKEEPER.replace('=', " : ").into(),
        ZOOKEEPER.replace('=', " ").into(),
        ZOOKEEPER.replace("=/srv/kafka", "=\"/srv/kafka\"").into(),
        ZOOKEEPER.replace("=48", "=4\\\n    8").replace('ü', "\\u00fc").replace(':', "\\:").into(),
        format!("log.retention.hours=1\n{ZOOKEEPER}").into(),
        variables.collect::<String>().into(),
    ];
    for (number, variant) in variants.into_iter().enumerate() {
        assert_eq!(Import::of(variant, &[]).settings(), expected, "variant {number}");
    }
}

#[test]
fn a_node_deletes_no_records_that_the_policy_of_the_broker_keeps() {
    for (lines, more, retention) in [
        ("log.cleanup.policy=compact", &[][..], "-1"),
        ("log.cleanup.policy=\nlog.retention.hours=1", &[][..], "-1"),
        ("log.cleanup.policy=compact, delete\nlog.retention.hours=1\nlog.retention.ms=5000", &[][..], "5000"),
        ("log.cleanup.policy=compact\nlog.retention.hours=1", &["--override", "log.retention.ms=9"][..], "9"),
    ] {
        let expected = format!("log.retention.ms = {retention}");
        Import::of(format!("broker.id=1\n{lines}\n"), more).assert_sets(&[expected.as_str()]);
    }
}

#[test]
fn variables_are_read_from_scripts_and_lists() {
    let file = "KAFKA_NODE_ID=1\nexport KAFKA_LISTENERS=\"SASL_PLAINTEXT://:9092\"\n  \
                - 'KAFKA_LOG_RETENTION_HOURS=-1'\nENV KAFKA_NUM_PARTITIONS=3\n";
    Import::of(file, &[]).assert_sets(&[
        r#"listeners = "SASL_PLAINTEXT://:9092""#,
        "log.retention.ms = -1",
        "num.partitions = 3",
    ]);
}

#[test]
fn a_secured_broker_becomes_a_node_that_does_not_start_without_its_certificates() {
    let import = Import::of(SECURED, &[]);
    assert_eq!(import.code, 8, "{}", import.errors);
    import.assert_sets(&[
        r#"client.authentication = "required""#,
        r#"listener.name.metrics.client.authentication = "none""#,
        r#"listener.name.mutual.tls.client.auth = "required""#,
        r#"listener.security.protocol.map = "CLIENT:SASL_SSL,MUTUAL:SSL,METRICS:PLAINTEXT""#,
        r#"sasl.enabled.mechanisms = "PLAIN,SCRAM-SHA-512""#,
        r#"tls.listeners = "peer""#,
        "authorizer.enable = true",
    ]);
    let unsupported =
        ["ssl.keystore.location", "listener.name.client.plain.sasl.jaas.config", "authorizer.class.name"];
    import.assert_outcome("not supported", &unsupported);
    assert!(!import.settings().concat().contains("allow.everyone"));
    let text = run(import.directory.path(), &["config", "import", "server.properties", "--dry-run"]);
    let served = run(import.directory.path(), &["serve", "--config", "server.properties"]);
    let [text, served] = [text.stdout, served.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert_says(&served, &["strandline config import server.properties"]);
    for shown in [import.report.to_string(), import.errors.clone(), import.toml(), text, served] {
        assert!(!shown.contains("s3cret"), "{shown}");
    }
    let refused = run(import.directory.path(), &["config", "check", "--config", "node.toml"]);
    assert_says(&String::from_utf8_lossy(&refused.stderr), &["/etc/strandline/"]);
}

#[test]
fn security_settings_without_listeners_open_no_port_to_others() {
    let import = Import::of(format!("{ZOOKEEPER}ssl.keystore.location=/etc/kafka/broker.jks"), &[]);
    assert_eq!(import.code, 8);
    import.assert_sets(&[r#"listeners = "PLAINTEXT://127.0.0.1:9092""#]);
}

#[test]
fn nothing_is_written_for_a_file_that_would_mean_something_else() {
    for (line, says) in [
        ("log.retention.hours=168 # a week", "line 14: log.retention.hours"),
        ("log.retention.hours=", "line 14: log.retention.hours"),
        ("log.dirs=${DATA}", "placeholder"),
        ("node.id=5", "the same key"),
        ("listeners=SECURE://:9092", "listener.security.protocol.map needs"),
        ("broker.rack=a\\\nssl.key.password=s3cret", "backslash"),
        ("broker.heartbeat.interval.ms=60000", "broker.session.timeout.ms"),
    ] {
        let import = Import::of(format!("{ZOOKEEPER}{line}"), &[]);
        assert_eq!(import.code, 2, "{line}");
        assert_says(&import.errors, &[says]);
        assert!(!import.directory.path().join("node.toml").exists());
        assert!(!format!("{}{}", import.report, import.errors).contains("s3cret"));
    }
    assert_says(&Import::of("<html>", &[]).errors, &["no key of a Kafka broker"]);
}

#[test]
fn an_existing_file_is_replaced_only_on_request() {
    let import = Import::of(ZOOKEEPER, &[]);
    let again = |more: &[&str]| {
        let words = ["config", "import", "server.properties", "--override", "num.partitions=9"];
        run(import.directory.path(), &[&words, more].concat()).status.code()
    };
    assert_eq!(again(&[]), Some(2));
    assert_eq!(again(&["--force", "--output", "./server.properties"]), Some(2));
    import.assert_sets(&["num.partitions = 3"]);
    assert_eq!(again(&["--force"]), Some(0));
    import.assert_sets(&["num.partitions = 9"]);
}

#[test]
fn an_imported_node_serves_and_demands_the_logins_that_the_broker_did() {
    for protocol in ["PLAINTEXT", "SASL_PLAINTEXT"] {
        let grpc = free_ports(3);
        let kafka = grpc + 1;
        let peer = grpc + 2;
        let file = format!(
            "process.roles=broker,controller\nnode.id=0\nlog.dirs=data\ncontroller.quorum.voters=0@127.0.0.1:{peer}\n\
             listeners=CLIENT://127.0.0.1:{kafka},CONTROLLER://127.0.0.1:{peer}\n\
             listener.security.protocol.map=CLIENT:{protocol},CONTROLLER:{protocol}\n"
        );
        let import = Import::of(file, &["--override", &format!("listen.grpc=127.0.0.1:{grpc}")]);
        let _node = import.serve();
        let cli = Cli { bootstrap: format!("127.0.0.1:{grpc}") };
        if protocol == "PLAINTEXT" {
            wait_for("the node to serve", || cli.run(&["topic", "create", "t"]).status.success());
            wait_for("the Kafka listener", || TcpStream::connect(("127.0.0.1", kafka)).is_ok());
        } else {
            wait_for("a refusal", || cli.fails(&["topic", "list"], "").1.contains("must authenticate"));
        }
    }
}
