//! `strandline schema`, records with schemas, and rules for subjects, with real processes.

use crate::access::SecuredNode;
use crate::common::{Cli, SingleNode, assert_says};
use serde_json::{Value, json};

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}"#;
/// Reads data of [`ORDER`].
const WITH_DEFAULT: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},
    {"name":"note","type":"string","default":"Größe"}]}"#;
/// Does not read data of [`ORDER`] or [`WITH_DEFAULT`].
const WITHOUT_DEFAULT: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},
    {"name":"total","type":"long"}]}"#;
const MONEY: &str = "syntax = \"proto3\";\r\npackage shop;\r\nmessage Money { int32 cents = 1; }\r\n";
const INVOICE: &str = "syntax = \"proto3\"; package shop; import \"money.proto\";
    message Invoice { Money total = 1; } message Refund { string reason = 1; }";

/// A directory for files with schemas.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Files {
        Files(crate::common::tempdir().expect("a directory"))
    }

    /// Writes a file and returns its path.
    fn add(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.0.path().join(name);
        std::fs::write(&path, content).expect("it is written");
        path.display().to_string()
    }
}

#[track_caller]
#[test]
fn files_are_checked_without_a_cluster() {
    // No command here may connect: it would refuse this address.
    let cli = Cli { bootstrap: "no cluster".to_owned() };
    let files = Files::new();
    let old = files.add("old.avsc", ORDER);
    let good = files.add("good.avsc", WITH_DEFAULT);
    let bad = files.add("bad.avsc", WITHOUT_DEFAULT);
    assert_says(&cli.ok(&["schema", "check", &old]), &["is a valid AVRO schema"]);
    assert_eq!(cli.json(&["schema", "check", &good, "--against", &old])["compatible"], true);
    let output = cli.run(&["--json", "schema", "check", &bad, "--against", &old]);
    let verdict: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((output.status.code(), &verdict["compatible"]), (Some(8), &json!(false)));
    assert_says(&verdict["problems"].to_string(), &["bad.avsc cannot read data of", "total"]);
    cli.ok(&["schema", "check", &bad, "--against", &old, "--compatibility", "forward"]);
    cli.refuses(
        &["schema", "check", &bad, "--against", "-"],
        ORDER,
        8,
        &["not compatible with standard input"],
    );

    let invoice = files.add("invoice.proto", INVOICE);
    cli.refuses(&["schema", "check", &invoice], "", 2, &["not a valid PROTOBUF schema", "money.proto"]);
    cli.ok(&[
        "schema",
        "check",
        &invoice,
        "--import",
        &format!("money.proto={}", files.add("m.proto", MONEY)),
    ]);

    let open = files.add("open.json", r#"{"type":"object","properties":{"a":{"type":"string"}}}"#);
    let more = r#"{"type":"object","properties":{"a":{"type":"string"},"b":{"type":"string"}}}"#;
    let more = files.add("more.json", more);
    cli.refuses(&["schema", "check", &more, "--against", &open], "", 8, &["not compatible"]);
    cli.ok(&["schema", "check", &more, "--against", &open, "--policy", "lenient"]);

    cli.refuses(&["schema", "check", &files.add("order.txt", ORDER)], "", 2, &["--type avro"]);
    cli.refuses(&["schema", "check", &format!("{old}.avsc")], "", 2, &["cannot read", "old.avsc.avsc"]);
}

#[test]
fn schemas_are_registered_used_for_records_and_deleted() {
    let cluster = SingleNode::start(&[]);
    let files = Files::new();
    let cli = &cluster.cli;
    register_and_evolve(cli, &files);
    write_and_read(cli, &files);
    change_settings_and_modes(cli, &files);
    delete_in_two_steps(cli, &files);
}

/// Leaves `orders-value` with the ids 1 and 2, `money` with 3, and `invoices-value` with 4.
fn register_and_evolve(cli: &Cli, files: &Files) {
    let first = files.add("first.avsc", ORDER);
    let bad = files.add("bad.avsc", WITHOUT_DEFAULT);
    let register = |subject: &str, file: &str| {
        let done = cli.json(&["schema", "register", subject, file]);
        json!([done["version"], done["id"], done["created"]])
    };
    assert_eq!(register("orders-value", &first), json!([1, 1, true]));
    cli.refuses(
        &["schema", "check", "orders-value", &bad],
        "",
        8,
        &["not compatible with orders-value (BACKWARD)"],
    );
    cli.refuses(&["schema", "register", "orders-value", &bad], "", 6, &["total", "schema config"]);
    cli.refuses(
        &["schema", "register", "orders-value", "-", "--type", "avro"],
        "{",
        2,
        &["register a schema"],
    );
    cli.refuses(&["schema", "check", &first, &bad], "", 2, &["is a file", "--against"]);
    assert_eq!(cli.json(&["schema", "check", "new-value", &bad])["compatibility"], Value::Null);

    let second = files.add("second.avsc", WITH_DEFAULT);
    assert_says(&cli.ok(&["schema", "check", "orders-value", &second]), &["is compatible"]);
    assert_eq!(register("orders-value", &second), json!([2, 2, true]));
    let windows = format!("\u{feff}{}", WITH_DEFAULT.replace('\n', "\r\n"));
    let utf_16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [files.add("notepad.json", &windows), files.add("powershell.avsc", utf_16)] {
        assert_eq!(register("orders-value", &file), json!([2, 2, false]), "{file}");
    }

    assert_eq!(register("money", &files.add("money.proto", MONEY)), json!([1, 3, true]));
    let invoice = files.add("invoice.proto", INVOICE);
    cli.ok(&["schema", "register", "invoices-value", &invoice, "--reference", "money.proto=money"]);
    let described = cli.json(&["schema", "describe", "--id", "4"]);
    assert_eq!(described["references"], json!([{ "name": "money.proto", "subject": "money", "version": 1 }]));
    assert_says(
        &cli.ok(&["schema", "describe", "money"]),
        &["referenced by  invoices-value@1", "message Money"],
    );
    assert_eq!(cli.ok(&["schema", "describe", "orders-value", "--version", "1", "--text"]).trim(), ORDER);
    cli.refuses(&["schema", "describe", "order-value"], "", 3, &["strandline schema list"]);

    assert_eq!(register(":.staging:orders-value", &bad), json!([1, 1, true]));
    assert_eq!(subjects(cli, &[]), ["invoices-value", "money", "orders-value", ":.staging:orders-value"]);
    assert_eq!(cli.json(&["schema", "list", "ord"])[0]["versions"], json!([1, 2]));
    assert_says(&cli.ok(&["schema", "describe", ":.staging:", "--id", "1"]), &["total"]);
}

fn subjects(cli: &Cli, flags: &[&str]) -> Vec<String> {
    let listed = cli.json(&[&["schema", "list"], flags].concat());
    listed
        .as_array()
        .expect("a list")
        .iter()
        .map(|row| row["subject"].as_str().expect("a name").to_owned())
        .collect()
}

fn decoded(cli: &Cli, topic: &str) -> Vec<Value> {
    let lines = cli.ok(&["--json", "consume", topic, "--exit-at-end", "--decode"]);
    lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn write_and_read(cli: &Cli, files: &Files) {
    for topic in ["orders", "invoices"] {
        cli.ok(&["topic", "create", topic, "--partitions", "1"]);
    }
    cli.produce_ok(&["orders", "--value-schema", "1"], "{\"id\":9007199254740993}\r\n\r\n");
    cli.ok(&["schema", "register", "orders-key", &files.add("key.avsc", "\"long\"")]);
    let keyed = ["orders", "--value-schema", "latest", "--key-schema", "latest", "--key-separator", "|"];
    cli.produce_ok(&keyed, "7|{\"id\":2,\"note\":\"é\"}\n");
    // A plain value, an unknown id, and data that ends too early.
    cli.produce_ok(&["orders", "--key-separator", "|"], "k|plain\n\0\0\0\0\x63x\n\0\0\0\0\x02\x02\n");
    let unfit = "{\"id\":3}\n\n{\"id\":\"four\"}\n{\"id\":5}\n";
    cli.refuses(&["produce", "orders", "--value-schema", "1"], unfit, 1, &["line 3", "schema 1"]);
    cli.refuses(&["produce", "orders", "--value-schema", "1", "--keep-going"], unfit, 1, &["line 3"]);
    cli.refuses(&["produce", "orders", "--value-schema", "3"], "", 3, &["orders-value"]);

    let output = cli.run(&["consume", "orders", "--exit-at-end", "--decode", "--format", "%k|%v"]);
    let expected = "|{\"id\":9007199254740993}\n7|{\"id\":2,\"note\":\"é\"}\nk|plain\n|\0\0\0\0\x63x\n|\0\0\0\0\x02\x02\n\
                    |{\"id\":3}\n|{\"id\":3}\n|{\"id\":5}\n";
    assert_eq!((output.status.code(), &*String::from_utf8_lossy(&output.stdout)), (Some(0), expected));
    let reasons = String::from_utf8_lossy(&output.stderr);
    assert_eq!(reasons.lines().count(), 3, "{reasons}");
    assert_says(
        &reasons,
        &["offset 2 of orders-0 is not decoded: no schema id", "schema 99", "match schema 2"],
    );
    let records = decoded(cli, "orders");
    assert_eq!((&records[1]["key"], &records[1]["value"]), (&json!(7), &json!({ "id": 2, "note": "é" })));
    assert_eq!(records[1]["value_schema"], json!({ "id": 2, "type": "AVRO" }));
    assert_eq!((&records[2]["value"], &records[2]["key_error"]), (&json!("plain"), &Value::Null));
    assert_says(&records[3]["value_error"].to_string(), &["99"]);
    // Byte 0, the id, and the number as Avro writes it.
    assert!(cli.run(&["consume", "orders", "--exit-at-end"]).stdout.ends_with(b"\0\0\0\0\x01\x0a\n"));

    cli.produce_ok(
        &["invoices", "--value-schema", "1", "--input", "events"],
        "[{\"total\":\n{\"cents\":5}}]",
    );
    cli.produce_ok(
        &["invoices", "--value-schema", "1", "--value-message", "shop.Refund"],
        "{\"reason\":\"late\"}",
    );
    let records = decoded(cli, "invoices");
    assert_eq!(records[0]["value"], json!({ "total": { "cents": 5 } }));
    assert_eq!(records[1]["value_schema"], json!({ "id": 4, "type": "PROTOBUF", "message": "shop.Refund" }));
}

fn change_settings_and_modes(cli: &Cli, files: &Files) {
    let bad = files.add("bad.avsc", WITHOUT_DEFAULT);
    let config =
        |flags: &[&str]| cli.json(&[&["schema", "config", "--subject", "orders-value"], flags].concat());
    let changed = config(&["--compatibility", "none", "--set", "normalize=true"]);
    assert_eq!(changed["own"], json!({ "compatibility": "NONE", "normalize": true }));
    assert_eq!(config(&["--unset", "normalize"])["own"], json!({ "compatibility": "NONE" }));
    cli.ok(&["schema", "check", "orders-value", &bad]);
    cli.ok(&["schema", "config", "--compatibility", "full-transitive"]);
    for _ in 0..2 {
        let reset = config(&["--reset"]);
        assert_eq!(
            (&reset["own"], &reset["in_force"]["compatibility"]),
            (&json!({}), &json!("FULL_TRANSITIVE"))
        );
    }
    cli.refuses(&["schema", "config", "--set", "level=full"], "", 2, &["compatibilityPolicy"]);

    cli.ok(&["schema", "mode", "readonly", "--context", "staging"]);
    assert_says(&cli.ok(&["schema", "mode", "--subject", ":.staging:new"]), &["READONLY (inherited)"]);
    cli.refuses(&["schema", "register", ":.staging:new", &bad], "", 6, &["register a schema"]);
    assert_eq!(cli.json(&["schema", "mode", "--context", ".staging", "--reset"])["in_force"], "READWRITE");
    cli.refuses(&["schema", "mode", "import"], "", 6, &["force"]);
}

fn delete_in_two_steps(cli: &Cli, files: &Files) {
    cli.refuses(&["schema", "delete", "money"], "", 6, &["refer to version 1", "schema describe"]);
    cli.ok(&["schema", "register", "copy", &files.add("first.avsc", ORDER)]);
    let permanently = ["schema", "delete", "orders-value", "--permanent", "--yes"];
    cli.refuses(&permanently, "", 6, &["without --permanent first"]);
    assert_says(&cli.ok(&["schema", "delete", "orders-value", "--dry-run"]), &["would mark"]);
    let marked = cli.json(&["schema", "delete", "orders-value", "--version", "latest"]);
    assert_eq!(marked["versions"], json!([{ "version": 2, "id": 2 }]));
    assert_eq!(
        cli.json(&["schema", "delete", "orders-value"])["versions"],
        json!([{ "version": 1, "id": 1 }])
    );
    cli.refuses(&["schema", "delete", "orders-value"], "", 3, &["already marked"]);
    assert_eq!(subjects(cli, &["orders-v"]), [""; 0]);

    let output = cli.run(&permanently[..4]);
    assert_eq!(output.status.code(), Some(2));
    assert_says(
        &String::from_utf8_lossy(&output.stdout),
        &["1  can still be decoded", "2  can no longer be"],
    );
    assert_eq!(subjects(cli, &["orders-v", "--deleted"]), ["orders-value"]);
    assert_eq!(decoded(cli, "orders")[1]["value"]["id"], 2);

    assert_eq!(cli.json(&permanently)["lost_ids"], json!([2]));
    let records = decoded(cli, "orders");
    assert!(records[0]["value"].is_object() && records[1]["value_error"].is_string(), "{records:?}");
}

#[test]
fn rules_for_subjects_are_added_listed_and_removed_with_the_others() {
    let cluster = SecuredNode::start();
    let files = Files::new();
    let order = files.add("order.avsc", ORDER);
    cluster.add_user("ci", "a secret");
    let register = |subject| ["schema", "register", subject, order.as_str()];
    cluster.refuses("ci", "a secret", &register("orders-value"), 6, &["may not write subject orders-value"]);

    cluster.admin(&[
        "acl",
        "add",
        "--user",
        "ci",
        "--subject",
        "orders-*",
        "--group",
        "g",
        "--allow",
        "write",
    ]);
    cluster.ok_as("ci", "a secret", &register("orders-value"));
    cluster.refuses("ci", "a secret", &register("other"), 6, &["may not"]);
    // The user may not read the settings, which are left out.
    let described = cluster.ok_as("ci", "a secret", &["schema", "describe", "orders-value"]);
    assert_says(&described, &["compatibility  -", "Order"]);

    let resources = |args: &[&str]| -> Vec<Value> {
        let rules: Vec<Value> =
            serde_json::from_str(&cluster.admin(&[&["--json", "acl"], args].concat())).unwrap();
        rules.iter().map(|rule| rule["resource"].clone()).collect()
    };
    assert_eq!(resources(&["list", "--user", "ci"]), ["group", "subject"]);
    assert_eq!(resources(&["list", "--subject", "orders-key"]), ["subject"]);
    assert_eq!(resources(&["list", "--topic", "orders-key"]), [""; 0]);
    assert_eq!(resources(&["remove", "--subject", "orders-*", "--dry-run"]), ["subject"]);
    assert_eq!(resources(&["remove", "--user", "ci"]), ["group", "subject"]);
    cluster.refuses("ci", "a secret", &register("orders-key"), 6, &["may not"]);
}
