//! `strandline schema import` and `export`, and schemas in backups, with real processes.

use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Cli, Process, SingleNode, free_ports, http, wait_for};
use crate::secure::certificate_flags;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

/// A cluster of one node, with its HTTP address.
struct Registry {
    node: SingleNode,
    address: String,
}

impl Registry {
    fn start() -> Registry {
        let address = format!("127.0.0.1:{}", free_ports(1));
        let node = SingleNode::start(&["--listen-http", &address]);
        wait_for("the registry to answer", || {
            http::try_request(&address, "GET", "/subjects", &[], "")
                .is_ok_and(|response| response.status == 200)
        });
        Registry { node, address }
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    fn call(&self, method: &str, path: &str, body: Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        http::request(&self.address, method, path, &[], &body).expect(200)
    }

    fn register(&self, subject: &str, body: Value) -> Value {
        self.call("POST", &format!("/subjects/{subject}/versions"), body)["id"].take()
    }

    fn get(&self, path: &str) -> Value {
        http::get(&self.address, path).json()
    }

    fn path(&self, name: &str) -> String {
        self.node.dir.path().join(name).display().to_string()
    }

    /// Returns everything that the registry holds.
    fn export(&self, name: &str) -> Value {
        self.node.cli.ok(&["schema", "export", &self.path(name)]);
        serde_json::from_slice(&std::fs::read(self.path(name) + "/schemas.json").unwrap()).unwrap()
    }
}

fn fixed(size: usize) -> Value {
    json!({"schema": format!(r#"{{"type":"fixed","name":"F","size":{size}}}"#)})
}

/// Fills a registry with 8 versions, of which 3 are deleted. The default context has given the ids up to 8.
fn fill(source: &Registry) {
    let reference = |name: &str, subject: &str| json!([{"name": name, "subject": subject, "version": 1}]);
    source.call("PUT", "/config/:.__GLOBAL:", json!({"compatibility": "NONE"}));
    source.call("PUT", "/config", json!({"normalize": true, "validateNewSchemas": false}));
    // Each referrer's name comes before that of its reference.
    source.register(
        "z-money",
        json!({"schemaType": "PROTOBUF", "schema": "syntax = 'proto3'; message Money {}"}),
    );
    let payment = "syntax = 'proto3'; import 'money.proto'; message Payment { Money paid = 1; }";
    source.register("payment", json!({"schemaType": "PROTOBUF", "schema": payment, "references": reference("money.proto", "z-money")}));
    source.register("y-old", fixed(1));
    source.register("old", json!({"schema": r#"["null","F"]"#, "references": reference("F", "y-old")}));
    source.register("a%2Fb%20%C3%BC", fixed(2));
    source.register("a%2Fb%20%C3%BC", fixed(3));
    let metadata = json!({"properties": {"owner": "shop"}});
    source.register("events", json!({"schemaType": "JSON", "schema": "{}", "metadata": metadata}));
    source.register(":.staging:events", fixed(4));
    assert_eq!(source.register("gone", fixed(5)), 8);
    for path in ["old", "y-old", "a%2Fb%20%C3%BC/versions/1", "gone", "gone?permanent=true"] {
        source.call("DELETE", &format!("/subjects/{path}"), Value::Null);
    }
    source.call("PUT", "/config/events", json!({"compatibility": "FULL", "defaultMetadata": metadata}));
    source.call("PUT", "/mode/events", json!({"mode": "READONLY"}));
    source.call("PUT", "/mode/:.staging:", json!({"mode": "READONLY"}));
}

fn import(cli: &Cli, args: &[&str]) -> Value {
    cli.json(&[&["schema", "import"], args].concat())
}

/// Versions, deletions and settings that were imported, and versions that were there.
fn counts(report: &Value) -> [u64; 4] {
    ["versions", "deletions", "settings", "unchanged"].map(|name| report[name].as_u64().unwrap())
}

/// Imports changed copies of the export of [`fill`] into a registry that has the original.
fn only_the_same_schema_may_have_an_id(target: &Registry, original: &Value) {
    let cli = &target.node.cli;
    let directory = target.path("changed");
    std::fs::create_dir(&directory).unwrap();
    let write = |subject: &str, members: Value| {
        let mut export = original.clone();
        let versions = export["versions"].as_array_mut().unwrap();
        let entry = versions.iter_mut().find(|entry| entry["subject"] == subject).unwrap();
        entry.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
        std::fs::write(format!("{directory}/schemas.json"), export.to_string()).unwrap();
    };
    let written_out = r#"["null",{"type":"fixed","name":"F","size":1}]"#;
    for (subject, members, id) in [
        ("events", json!({"metadata": null}), 7),
        ("events", json!({"metadata": {"properties": {"owner": "shop", "confluent:version": "1"}}}), 7),
        ("events", json!({"ruleSet": {"domainRules": [{"name": "r", "type": "CEL"}]}}), 7),
        ("y-old", json!({"schemaType": "JSON"}), 4),
        ("old", json!({"schema": written_out, "references": null}), 4),
        // The referrer is spelled as here, and means something else.
        ("y-old", json!({"schema": fixed(50)["schema"], "id": 50}), 4),
    ] {
        write(subject, members);
        cli.refuses(
            &["schema", "import", "--from", &directory],
            "",
            6,
            &[&format!("id {id} belongs to another")],
        );
    }
    let metadata = json!({"tags": {}, "properties": {"owner": "shop"}, "sensitive": null});
    write("events", json!({"schema": "{ }", "metadata": metadata, "ruleSet": {"domainRules": []}}));
    assert_eq!(counts(&import(cli, &["--from", &directory])), [0, 0, 0, 8]);
}

#[test]
fn an_import_keeps_everything_can_be_repeated_and_overwrites_nothing() {
    let source = Registry::start();
    let target = Registry::start();
    fill(&source);
    let cli = &target.node.cli;
    let url = source.url();
    let original = source.export("export");
    source.node.cli.refuses(&["schema", "export", &source.path("export")], "", 2, &["exists"]);
    assert_eq!(counts(&import(cli, &["--from", &url])), [8, 3, 5, 0]);
    assert_eq!(target.export("first"), original);
    for from in [&url, &source.path("export")] {
        let report = import(cli, &["--from", from]);
        assert_eq!((counts(&report), &report["modes"]), ([0, 0, 0, 8], &json!([])));
    }
    only_the_same_schema_may_have_an_id(&target, &original);
    assert_eq!(target.export("second"), original);

    // Both sides continue. The removed schema's id is not given again.
    source.register("payment-2", fixed(2));
    assert_eq!(counts(&import(cli, &["--from", &url])), [1, 0, 0, 8]);
    assert_eq!(target.register("mine", fixed(6)), 9);
    source.register("mine", fixed(2));
    target.call("DELETE", "/subjects/payment", Value::Null);
    target.call("PUT", "/config", json!({"normalize": false}));
    let diverged = target.export("diverged");
    let differences = [
        "version 1 of mine: it has the id 9 here",
        "version 1 of payment: it is deleted here",
        "normalize of the default context is true in the source and false here",
    ];
    cli.refuses(&["schema", "import", "--from", &url], "", 8, &differences);
    source.register("theirs", fixed(7));
    cli.refuses(
        &["schema", "import", "--from", &url],
        "",
        6,
        &["id 9 belongs to another schema", "--context"],
    );
    assert_eq!(target.export("unchanged"), diverged);

    assert_eq!(counts(&import(cli, &["--from", &url, "--context", ".old"]))[0], 11);
    assert_eq!(target.get("/contexts/.old/schemas/ids/9")["schema"], source.get("/schemas/ids/9")["schema"]);
    assert_eq!(target.get("/subjects/:.old.staging:events/versions"), json!([1]));
    assert_eq!(target.get("/config/:.old:")["compatibilityLevel"], "NONE");
    assert_eq!(target.register(":.old:new", fixed(8)), 10);
}

#[test]
fn an_alias_hides_no_version_from_an_import_and_puts_no_foreign_id_into_records() {
    let source = Registry::start();
    let target = Registry::start();
    source.register("orders", fixed(1));
    source.call("DELETE", "/subjects/orders", Value::Null);
    source.register("orders", fixed(2));
    source.register("orders-2", fixed(3));
    source.register(":.other:orders", json!({"schema": r#""int""#}));
    source.call("PUT", "/config/orders", json!({"alias": ":.other:orders", "compatibility": "FULL"}));
    // Two subjects inherit their levels, and one has its context's level as its own.
    source.register(":.other:pinned", json!({"schema": r#""int""#}));
    source.call("PUT", "/config/:.other:", json!({"compatibility": "FORWARD"}));
    source.call("PUT", "/config/:.other:pinned", json!({"compatibility": "FORWARD"}));
    for subject in ["orders-2", ":.other:orders"] {
        source.call(
            "PUT",
            &format!("/config/{subject}"),
            json!({"normalize": true, "validateNewSchemas": false}),
        );
    }
    let cli = &target.node.cli;
    let url = source.url();
    assert_eq!(counts(&import(cli, &["--from", &url])), [5, 1, 8, 0]);
    assert_eq!(counts(&import(cli, &["--from", &url])), [0, 0, 0, 5]);
    assert_eq!(target.export("export"), source.export("export"));
    target.call("PUT", "/config", json!({"compatibility": "NONE"}));
    assert_eq!(target.get("/config/orders-2")["compatibilityLevel"], "NONE");

    cli.refuses(&["schema", "delete", "orders"], "", 6, &["orders is an alias of :.other:orders"]);
    cli.ok(&["schema", "delete", ":.:orders-2"]);

    cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    for subject in ["orders", ":.other:orders"] {
        let produce = ["produce", "t", "--value-schema", "1", "--value-subject", subject];
        cli.refuses(&produce, "", 2, &["another context"]);
        let event = json!({"value": 0, "valueSchema": {"subject": subject}}).to_string();
        let refusal = http::post(&target.address, "/v1/topics/t/records", &event).expect(400);
        assert!(refusal["detail"].to_string().contains("another context"), "{refusal}");
    }
}

#[test]
fn subjects_that_urls_would_drop_are_imported_and_plain_http_prefers_no_proxy() {
    let source = Registry::start();
    let target = Registry::start();
    source.register("%2E", fixed(1));
    source.register("%2E%2E", fixed(2));
    source.call("PUT", "/config/%2E", json!({"compatibility": "FULL"}));
    let mut command = target.node.cli.command(&["schema", "import", "--from", &source.url()]);
    // As a proxy, the target would respond with its own empty registry.
    command.env_remove("no_proxy").env_remove("NO_PROXY").env("HTTP_PROXY", target.url());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(target.export("export"), source.export("export"));
}

#[test]
fn an_import_follows_its_source_until_the_mode_is_readwrite() {
    let source = Registry::start();
    let target = Registry::start();
    source.register("orders", fixed(1));
    source.call("PUT", "/config/orders", json!({"compatibility": "NONE"}));
    let mut command = target.node.cli.command(&["schema", "import", "--follow", "--from", &source.url()]);
    let mut follower = Process(command.stdin(Stdio::null()).spawn().unwrap());
    wait_for("the first round", || target.get("/config/orders")["compatibilityLevel"] == "NONE");
    let early = http::post(&target.address, "/subjects/other/versions", &fixed(9).to_string());
    assert_eq!(early.expect(422)["error_code"], 42205);

    source.register("orders", fixed(2));
    source.call("DELETE", "/subjects/orders/versions/1", Value::Null);
    source.call("PUT", "/config/orders", json!({"compatibility": "FULL"}));
    source.call("PUT", "/mode/orders", json!({"mode": "READONLY"}));
    source.call("PUT", "/mode", json!({"mode": "READONLY"}));
    wait_for("a later round", || target.get("/config/orders")["compatibilityLevel"] == "FULL");
    target.node.cli.ok(&["schema", "mode", "readwrite"]);
    wait_for("the import to end", || follower.0.try_wait().unwrap().is_some());
    assert!(follower.0.wait().unwrap().success());
    assert_eq!(target.get("/subjects/orders/versions"), json!([2]));
    assert_eq!(target.get("/mode/orders")["mode"], "READONLY");
    assert_eq!(target.register("other", fixed(9)), 3);
}

#[test]
fn a_topic_of_another_registry_is_replayed() {
    let target = Registry::start();
    let cli = &target.node.cli;
    let schema = |subject: &str, version: u32, id: u32, text: &str| {
        let key = json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1});
        (key, json!({"subject": subject, "version": version, "id": id, "schema": text, "deleted": false}))
    };
    let key = |kind: &str, subject: Value| json!({"keytype": kind, "subject": subject, "magic": 0});
    let records = [
        (json!({"keytype": "NOOP", "magic": 0}), Value::Null),
        schema("a", 1, 21, r#"{ "type": "string" }"#),
        schema("a", 3, 22, r#""long""#),
        schema("b", 1, 23, r#""long""#),
        schema("broken", 1, 24, ""),
        schema("unparsed", 1, 25, "{"),
        schema("c", 1, 40, r#""int""#),
        (schema("c", 1, 40, "").0, Value::Null),
        (key("DELETE_SUBJECT", json!("a")), json!({"subject": "a", "version": 1})),
        (key("CONFIG", Value::Null), json!({"compatibilityLevel": "FORWARD"})),
        (key("CONFIG", json!("b")), json!({"compatibilityLevel": "NONE"})),
        (key("CONFIG", json!("b")), Value::Null),
        (key("MODE", json!("b")), json!({"mode": "READONLY"})),
    ];
    cli.ok(&["topic", "create", "_schemas", "--partitions", "1"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = crate::common::client_builder().bootstrap(&cli.bootstrap).build().unwrap();
        let producer = client.producer().build().unwrap();
        for (key, value) in records {
            let record = strandline_client::Record::to("_schemas").key(key.to_string());
            let record = if value.is_null() { record } else { record.value(value.to_string()) };
            producer.send_and_wait(record).await.unwrap();
        }
    });
    // The second run compares texts that the registry has spelled differently.
    for note in ["only clients can use it: version 1 of unparsed", ""] {
        cli.refuses(
            &["schema", "import", "--from-topic", "_schemas"],
            "",
            8,
            &["version 1 of broken: ", "1 difference", note],
        );
    }
    let exported = target.export("export");
    let row = |entry: &Value| json!([entry["subject"], entry["version"], entry["id"], entry["deleted"]]);
    let rows: Value = exported["versions"].as_array().unwrap().iter().map(row).collect();
    assert_eq!(
        rows,
        json!([["a", 1, 21, true], ["a", 3, 22, false], ["b", 1, 23, false], ["unparsed", 1, 25, false]])
    );
    assert_eq!(
        exported["scopes"],
        json!({"": {"settings": {"compatibilityLevel": "FORWARD"}}, "b": {"mode": "READONLY"}})
    );
    assert_eq!(target.register("c", fixed(1)), 41);
    cli.produce_ok(&["_schemas"], "no registry's record\n");
    cli.refuses(&["schema", "import", "--from-topic", "_schemas"], "", 1, &["offset 13 of _schemas"]);
}

#[test]
fn a_source_with_https_and_logins_is_read_and_a_backup_restores_it_with_its_rules() {
    let directory = crate::common::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let mut flags = certificate_flags(directory.path());
    flags.extend(["--tls-listeners".to_owned(), "http".to_owned()]);
    let source = SecuredNode::start_with(|_| flags);
    std::fs::write(path("text.avsc"), r#""string""#).unwrap();
    std::fs::write(path("password"), format!("{ADMIN_PASSWORD}\r\n")).unwrap();
    source.admin(&["schema", "register", "notes", &path("text.avsc")]);
    source.admin(&["acl", "add", "--user", "alice", "--subject", "no*", "--allow", "describe"]);
    source.add_user("alice", "of alice");
    let said = source.ok_as("alice", "of alice", &["--json", "schema", "export", &path("of-alice")]);
    assert!(said.contains("only the schemas that this user may describe"), "{said}");

    let target = Registry::start();
    let cli = &target.node.cli;
    let url = format!("https://{}/", source.http());
    let ca = path("ca.pem");
    let password = path("password");
    let other = crate::common::tempdir().unwrap();
    certificate_flags(other.path());
    let other = other.path().join("ca.pem").display().to_string();
    cli.refuses(&["schema", "import", "--from", &url, "--from-ca-file", &other], "", 1, &["TLS failed"]);
    cli.refuses(&["schema", "import", "--from", &url, "--from-ca-file", &ca], "", 6, &["401", "--from-user"]);
    let login =
        ["--from", &url, "--from-ca-file", &ca, "--from-user", "admin", "--from-password-file", &password];
    assert_eq!(counts(&import(cli, &login)), [1, 0, 0, 0]);

    source.admin(&["schema", "register", ":.hidden:s", &path("text.avsc")]);
    source.ok_as("alice", "of alice", &["schema", "export", &path("seen")]);
    let seen: Value = serde_json::from_slice(&std::fs::read(path("seen/schemas.json")).unwrap()).unwrap();
    assert_eq!(seen["maxIds"], json!({"": 1}));

    source.admin(&["cluster", "backup", &path("backup")]);
    let restored = SecuredNode::start();
    restored.admin(&["cluster", "restore", &path("backup")]);
    assert!(restored.ok_as("alice", "of alice", &["schema", "list"]).contains("notes"));
}

#[test]
fn a_restore_brings_the_schemas_back_unless_their_ids_are_taken() {
    let old = Registry::start();
    let new = Registry::start();
    fill(&old);
    for subject in [":.emptied:a", ":.removed:a"] {
        old.register(subject, fixed(1));
        assert_eq!(old.register(subject, fixed(2)), 2);
        old.call("DELETE", &format!("/subjects/{subject}"), Value::Null);
        old.call("DELETE", &format!("/subjects/{subject}?permanent=true"), Value::Null);
    }
    assert_eq!(http::request(&old.address, "DELETE", "/contexts/.removed", &[], "").status, 204);
    old.node.cli.ok(&["topic", "create", "orders", "--partitions", "1"]);
    let backup = old.path("backup");
    assert_eq!(old.node.cli.json(&["cluster", "backup", &backup])["schema_versions"], 8);
    let cli = &new.node.cli;
    let restore = ["cluster", "restore", &backup];

    let file = format!("{backup}/schemas.json");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("Money", "Monet")).unwrap();
    cli.refuses(&restore, "", 1, &["schemas.json is damaged"]);
    std::fs::write(&file, text).unwrap();
    new.register("mine", fixed(9));
    cli.refuses(&restore, "", 6, &["id 1 belongs to another schema"]);
    assert!(!cli.ok(&["topic", "list"]).contains("orders"));

    new.call("DELETE", "/subjects/mine", Value::Null);
    new.call("DELETE", "/subjects/mine?permanent=true", Value::Null);
    assert_eq!(new.export("emptied")["maxIds"], json!({"": 1}));
    new.call("PUT", "/mode/payment", json!({"mode": "READONLY"}));
    cli.refuses(&restore, "", 8, &["version 1 of payment: ", "refused 1 change", "schema import --from"]);
    assert!(cli.ok(&["topic", "list"]).contains("orders"));

    new.call("DELETE", "/mode/payment", Value::Null);
    assert_eq!(cli.json(&restore)["warnings"], json!([]));
    assert_eq!(new.export("export"), old.export("export"));
    for (subject, id) in [("b", 9), (":.emptied:b", 3), (":.removed:b", 3)] {
        assert_eq!(new.register(subject, fixed(9)), id, "{subject}");
    }
    // A setting that the cluster keeps is only a warning.
    new.call("PUT", "/config", json!({"normalize": false}));
    assert!(cli.json(&restore)["warnings"][0].to_string().contains("normalize of the default context"));
}

/// Responds to each request with what `respond` returns for its head, until a connection sends nothing.
fn serve(listener: TcpListener, respond: impl Fn(&str) -> (&'static str, String)) {
    for mut stream in listener.incoming().flatten() {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let head = lines.collect::<Vec<_>>().join("\n");
        if head.is_empty() {
            return;
        }
        let (status, body) = respond(&head);
        let length = body.len();
        let _ = write!(
            stream,
            "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        );
    }
}

#[test]
fn a_minimal_source_is_read_with_a_token_and_a_broken_one_is_refused() {
    let target = Registry::start();
    let listener = TcpListener::bind(("127.0.0.1", free_ports(1))).unwrap();
    let address = listener.local_addr().unwrap();
    let server = std::thread::spawn(|| {
        serve(listener, |head| {
            let path = head.split([' ', '?']).nth(1).unwrap_or_default();
            let (status, body) = match path {
                "/html/subjects" => ("200 OK", "<html>"),
                "/moved/subjects" => ("302 Found\r\nlocation: /api/subjects", ""),
                "/busy/subjects" => ("503 Service Unavailable", "busy"),
                "/large/subjects" => return ("200 OK", " ".repeat(33 << 20)),
                _ if !head.contains("authorization: Bearer t0ken") => ("401 Unauthorized", ""),
                "/api/subjects" => ("200 OK", r#"["s",".."]"#),
                "/api/subjects/%2E%2E/versions" => ("200 OK", "[1]"),
                "/api/subjects/%2E%2E/versions/1" => {
                    ("200 OK", r#"{"subject":"..","version":1,"id":8,"schema":"\"long\""}"#)
                }
                "/api/config/%2E%2E" => ("200 OK", r#"{"compatibilityLevel":"FULL"}"#),
                "/api/subjects/s/versions" => ("200 OK", "[4]"),
                "/api/subjects/s/versions/4" => {
                    ("200 OK", r#"{"subject":"s","version":4,"id":7,"schema":"\"int\"","references":null}"#)
                }
                _ => ("404 Not Found", ""),
            };
            (status, body.to_owned())
        });
    });
    let cli = &target.node.cli;
    let token = target.path("token");
    let refuses = |url: &str, timeout: &str, code: i32, says: &str| {
        cli.refuses(&["--timeout", timeout, "schema", "import", "--from", url], "", code, &[says]);
    };
    refuses(&format!("http://{address}/html"), "60s", 1, "not that of a schema registry");
    refuses(&format!("http://{address}/moved"), "60s", 1, "redirects are not followed");
    refuses(&format!("http://{address}/large"), "60s", 1, "exceeds");
    let busy = format!("http://{address}/busy");
    cli.refuses_in_time(&["--timeout", "3s", "schema", "import", "--from", &busy], "", 4, &["503"]);
    refuses(&format!("http://me:secret@{address}"), "60s", 2, "--from-password-file");
    refuses(&format!("http://{address}x"), "60s", 2, "is not a URL");
    refuses(&format!("ftp://{address}"), "60s", 2, "is not a URL");
    refuses(&target.path("nothing"), "60s", 1, "schemas.json");
    std::fs::write(&token, "t0ken\n").unwrap();
    import(cli, &["--from", &format!("http://{address}/api/"), "--from-token-file", &token]);
    assert_eq!(target.get("/subjects/s/versions/4")["id"], 7);
    assert_eq!(target.get("/subjects/%2E%2E/versions/1")["id"], 8);
    assert_eq!(target.get("/config/%2E%2E")["compatibilityLevel"], "FULL");
    drop(TcpStream::connect(address));
    server.join().unwrap();
}
