//! `strandline migrate` and `strandline mirror` between two real clusters. A second Strandline cluster stands in for
//! Kafka; `ops/tests/migrate` moves from real brokers, and `ops/docs/check` runs the pages of the manual.

use crate::common::{Cli, Dev, assert_says, http, run_with_input, signal, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::process::Stdio;
use std::time::Duration;

/// The Kafka listener of a cluster with one node.
fn kafka(dev: &Dev) -> String {
    format!("127.0.0.1:{}", dev.grpc_port + 2)
}

fn lines(numbers: Range<u32>) -> String {
    numbers.map(|number| format!("{number}\n")).collect()
}

/// A cluster whose topic `orders` has the records 0 to 99.
fn with_orders() -> Dev {
    let dev = Dev::start(1);
    dev.ok(&["topic", "create", "orders", "--partitions", "1"]);
    dev.cli().produce_ok(&["orders"], &lines(0..100));
    dev
}

/// The exit code and the JSON document of a command that may fail after it has printed one.
fn outcome(cli: &Cli, args: &[&str]) -> (Option<i32>, Value) {
    let output = cli.run(&[&["--json"], args].concat());
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

#[test]
fn a_move_keeps_offsets_and_can_go_back() {
    let old = with_orders();
    let new = Dev::start(3);
    let remote = old.cli();
    let local = new.cli();
    let from = kafka(&old);
    remote.ok(&["group", "reset", "billing", "--topic", "orders", "--to", "60", "--create"]);
    local.refuses(&["migrate", "status"], "", 3, &["no link", "migrate start"]);
    let check = local.json(&["migrate", "check", "--from", &from]);
    assert_eq!((&check["passes"], &check["topics"][0]["records"]), (&json!(true), &json!(100)), "{check}");
    assert_eq!(check["nodes"].as_array().map(Vec::len), Some(3));

    let started = local.json(&["migrate", "start", "--from", &from]);
    assert_eq!(started["topics"][0]["partitions"][0]["safe_offset"], 100, "{started}");
    local.refuses(&["produce", "orders"], "refused\n", 6, &["read-only copy"]);
    local.refuses(&["migrate", "finish"], "", 6, &["is copying"]);
    local.refuses(&["migrate", "cutover", "other"], "", 3, &["has no topic other"]);
    let verified = local.json(&["migrate", "verify", "--all"]);
    assert_eq!((&verified["records"], &verified["difference"]), (&json!(100), &Value::Null));
    assert_eq!(local.ok(&["consume", "orders", "--group", "billing", "--max-messages", "1"]), "60\n");
    assert_eq!(local.json(&["migrate", "group", "billing"])["runs"], "here");

    let link = &http::get(&new.http(2), "/v1/links?topic=orders").expect(200)["links"][0];
    assert_eq!(
        (&link["name"], &link["topics"][0]["verifiedShare"]),
        (&json!("kafka"), &json!(1.0)),
        "{link}"
    );
    assert_eq!(link["topics"][0]["partitions"][0]["safeOffset"], 100);
    let metrics: String = (1..=3).map(|node| http::get(&new.http(node), "/metrics").body).collect();
    assert_says(&metrics, &["strandline_link_partitions{link=\"kafka\",state=\"copying\"} 1\n"]);

    assert_eq!(local.json(&["migrate", "cutover", "--quiet", "200ms"])["state"], "open");
    local.produce_ok(&["orders"], &lines(100..150));
    assert_eq!(local.json(&["migrate", "back"])["topics"], json!(["orders"]));
    remote.produce_ok(&["orders"], &lines(150..160));
    assert_eq!(local.json(&["migrate", "status", "--wait"])["records_behind"], 0);
    assert_eq!((local.read("orders"), remote.read("orders")), (lines(0..160), lines(0..160)));

    local.ok(&["migrate", "cutover"]);
    local.ok(&["migrate", "finish"]);
    wait_for("the link to end", || {
        http::get(&new.http(1), "/v1/links").expect(200) == json!({ "links": [] })
    });
    local.produce_ok(&["orders"], "ordinary\n");
}

#[test]
fn check_names_obstacles_and_a_cluster_that_does_not_respond() {
    let old = with_orders();
    let new = with_orders();
    let local = new.cli();
    let from = kafka(&old);
    let (code, check) = outcome(&local, &["migrate", "check", "--from", &from]);
    assert_eq!((code, &check["findings"][0]["kind"]), (Some(8), &json!("name-exists")), "{check}");
    local.ok(&["migrate", "check", "--from", &from, "--exclude-topic", "ord*"]);
    local.refuses(&["migrate", "start", "--from", &from], "", 8, &["'orders' is not copied"]);
    local.refuses(&["migrate", "verify"], "", 1, &["'orders' is not copied"]);
    assert_eq!(local.json(&["migrate", "finish", "--force"])["lacks"][0]["topic"], "orders");
    drop(old);
    local.refuses(&["migrate", "check", "--from", &from], "", 4, &["cannot ask the old cluster"]);
    local.refuses(&["migrate", "start", "--from", &from], "", 6, &[]);
    local.refuses(
        &["migrate", "check", "--from", &from, "--from-config", "missing"],
        "",
        2,
        &["cannot read"],
    );
}

#[test]
fn a_paused_link_copies_nothing_and_a_recreated_topic_is_copied_again() {
    let old = with_orders();
    let new = Dev::start(1);
    let remote = old.cli();
    let local = new.cli();
    local.ok(&["migrate", "start", "--from", &kafka(&old), "--link", "old"]);
    local.refuses(&["mirror", "finish", "--force"], "", 6, &["a migration from Kafka"]);
    local.ok(&["migrate", "pause"]);
    local.refuses_in_time(&["migrate", "status", "--wait=2s"], "", 4, &["paused"]);
    remote.ok(&["topic", "delete", "orders"]);
    remote.produce_ok(&["orders", "--partition", "0"], "anew\n");
    assert_eq!(local.json(&["migrate", "resume", "--rate", "1MB"])["bytes_per_second"], 1_000_000);
    wait_for("the topic to stop", || outcome(&local, &["migrate", "status"]).0 == Some(8));
    assert_eq!(local.read("orders"), lines(0..100));
    local.refuses(&["migrate", "status"], "", 8, &["strandline migrate start --again orders"]);
    local.ok(&["migrate", "start", "--again", "orders"]);
    assert_eq!(local.read("orders"), "anew\n");

    let mut watch = local.command(&["migrate", "status", "--watch", "--json"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().expect("it starts");
    let mut printed = BufReader::new(watch.stdout.take().expect("piped")).lines();
    for line in printed.by_ref().take(2) {
        assert_eq!(serde_json::from_str::<Value>(&line.expect("text")).expect("JSON")["link"], "old");
    }
    signal(watch.id() as i32, libc::SIGINT);
    assert_eq!(watch.wait().expect("it ends").code(), Some(0));
}

#[test]
fn a_group_that_moves_while_the_link_is_paused_keeps_its_offsets() {
    let old = with_orders();
    let new = Dev::start(1);
    let remote = old.cli();
    let local = new.cli();
    local.ok(&["migrate", "start", "--from", &kafka(&old)]);
    local.ok(&["migrate", "pause"]);
    remote.ok(&["group", "reset", "billing", "--topic", "orders", "--to", "60", "--create"]);
    let consume = ["consume", "orders", "--group", "billing", "--from", "earliest", "--max-messages", "1"];
    assert_eq!(local.ok(&consume), "60\n");
}

#[test]
fn a_move_obeys_its_start_time_filter_rate_and_pause_and_verify_finds_a_difference() {
    let old = with_orders();
    let new = Dev::start(1);
    let remote = old.cli();
    let local = new.cli();
    let from = kafka(&old);
    // Timestamps have whole milliseconds.
    std::thread::sleep(Duration::from_millis(5));
    let since = jiff::Timestamp::now().to_string();
    remote.produce_ok(&["orders"], &lines(100..110));
    let start = ["migrate", "start", "--from", &from, "--since", &since, "--rate", "1MB", "--no-wait"];
    let started = local.json(&[&start[..], &["--topic", "orders"]].concat());
    assert!(started["topics"] != json!([]) || started["behind_ms"].is_null(), "{started}");
    let status = local.json(&["migrate", "status", "--wait"]);
    assert_eq!(status["topics"][0]["partitions"][0]["safe_offset"], 110, "{status}");
    assert_eq!(local.read("orders"), lines(100..110));

    assert_eq!(local.json(&["migrate", "finish", "--force", "--dry-run"])["records_behind"], 0);
    assert_says(&local.ok(&["migrate", "skip", "orders:0", "110", "--dry-run"]), &["has not stopped"]);
    let again = local.json(&["migrate", "start", "--again", "orders", "--dry-run"]);
    assert!(again["deleted_records"].as_i64() >= Some(10), "{again}");

    // A skip spares a batch that can be read.
    local.refuses(&["migrate", "skip", "orders:1", "0"], "", 3, &["has no partition 1"]);
    assert_eq!(local.json(&["migrate", "skip", "orders:0", "110"])["skipped_offset"], 110);
    remote.produce_ok(&["orders"], &lines(110..120));
    local.ok(&["migrate", "status", "--wait"]);
    assert_eq!(local.read("orders"), lines(100..120));

    // A paused link lists no topics, so it cannot know what a new filter selects.
    local.ok(&["migrate", "pause"]);
    remote.ok(&["topic", "create", "bulk", "--partitions", "1"]);
    let bulk: String = (0..3000).map(|number| format!("{number:02000}\n")).collect();
    remote.produce_ok(&["bulk"], &bulk);
    let widened = local.json(&[&start[..7], &["100kB", "--no-wait"]].concat());
    assert_eq!((&widened["listing"], &widened["behind_ms"]), (&json!(true), &Value::Null), "{widened}");
    local.refuses(&["migrate", "cutover"], "", 6, &["has not listed"]);
    local.ok(&["migrate", "resume"]);
    local.refuses(&["migrate", "status", "--wait=3s"], "", 4, &["has not caught up"]);
    assert_eq!(local.json(&["migrate", "resume", "--rate", "0"])["bytes_per_second"], Value::Null);
    local.ok(&["migrate", "status", "--wait"]);
    assert!(local.read("bulk") == bulk);

    local.ok(&["migrate", "pause"]);
    remote.ok(&["topic", "delete", "orders"]);
    remote.ok(&["topic", "create", "orders", "--partitions", "1"]);
    remote.produce_ok(&["orders"], &lines(1000..1120));
    local.refuses(&["migrate", "verify", "orders"], "", 1, &["orders-0 differs at offset 100"]);
}

#[test]
fn strays_stop_the_way_back_and_can_be_added() {
    let old = with_orders();
    let new = Dev::start(1);
    let remote = old.cli();
    let local = new.cli();
    local.ok(&["migrate", "start", "--from", &kafka(&old)]);
    local.ok(&["migrate", "cutover", "--quiet", "200ms"]);
    assert_eq!(local.ok(&["migrate", "strays"]), "");
    remote.produce_ok(&["orders"], "forgotten\n");
    local.produce_ok(&["orders"], "100\n");
    wait_for("the partition to stop", || outcome(&local, &["migrate", "status"]).0 == Some(8));
    assert_eq!(local.ok(&["migrate", "strays", "--format", "%v"]), "forgotten\n");
    assert_eq!(local.json(&["migrate", "strays", "--add"])["added"], 1);
    assert_eq!(local.json(&["migrate", "strays", "--add"])["added"], 0);
    assert_eq!(local.read("orders"), lines(0..101) + "forgotten\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_of_a_dump_keep_their_credentials() {
    let dev = Dev::start(1);
    let admin = crate::common::client_builder().bootstrap(dev.bootstrap().as_str()).connect().await;
    let admin = admin.expect("it answers").admin();
    admin.add_user("ann", "secret").await.expect("she is new");
    let credentials = admin.export_users().await.expect("it is allowed").remove(0).credentials;
    let configs = credentials.iter().map(|stored| {
        let [salt, key, server] =
            [&stored.salt, &stored.stored_key, &stored.server_key].map(|x| STANDARD.encode(x));
        format!(
            "{}=salt={salt},stored_key={key},server_key={server},iterations={}",
            stored.mechanism, stored.iterations
        )
    });
    let configs = configs.collect::<Vec<_>>().join(",");
    let dump = ["ann", "bob"].map(|user| format!("Configs for user-principal '{user}' are {configs}\n"));
    let file = dev.dir.path().join("users.txt");
    std::fs::write(&file, dump.concat()).expect("it can be written");
    let results = |flags: &[&str]| {
        let users = dev.cli().json(&[&["migrate", "users", file.to_str().expect("text")], flags].concat());
        [users[0]["result"].clone(), users[1]["result"].clone()]
    };
    assert_eq!(results(&["--dry-run"]), ["exists", "new"]);
    assert_eq!(results(&[]), ["exists", "added"]);
    assert_eq!(admin.export_users().await.expect("it is allowed")[1].credentials, credentials);
}

#[test]
fn a_promotion_loses_what_status_has_said_and_the_old_primary_keeps_it() {
    let east_dev = with_orders();
    let west_dev = Dev::start(1);
    let east = east_dev.cli();
    let west = west_dev.cli();
    west.refuses(&["mirror", "start", "--from", &west.bootstrap], "", 6, &["its own mirror"]);
    west.ok(&["mirror", "start", "--from", &east.bootstrap]);
    west.ok(&["mirror", "pause"]);
    // A fetch that was under way at the pause may still bring records.
    east.produce_ok(&["orders"], &lines(100..110));
    std::thread::sleep(Duration::from_secs(1));
    east.produce_ok(&["orders"], &lines(110..120));
    let (code, shown) = outcome(&west, &["mirror", "promote"]);
    assert_eq!((code, &shown["promoted"]), (Some(2), &json!(false)), "{shown}");
    assert_eq!(west.json(&["mirror", "promote", "--dry-run"])["promoted"], false);
    let promoted = west.json(&["mirror", "promote", "--yes"]);
    let safe = promoted["topics"][0]["partitions"][0]["safe_offset"].as_u64().expect("it is known") as u32;
    assert!(safe <= 110 && promoted["behind_ms"].as_u64() >= Some(500), "{promoted}");
    west.ok(&["mirror", "resume"]);
    west.produce_ok(&["orders"], "west\n");

    west.refuses(&["mirror", "rejoin", "--from", &east.bootstrap], "", 6, &["was promoted on this cluster"]);
    let warns = |cli: &Cli| outcome(cli, &["mirror", "status"]).1["problems"].to_string().contains("on both");
    wait_for("the warning", || warns(&west));
    let cut = east.json(&["mirror", "rejoin", "--from", &west.bootstrap, "--dry-run"]);
    assert_eq!((&cut["deleted_records"], east.read("orders")), (&json!(120 - safe), lines(0..120)), "{cut}");
    east.ok(&["mirror", "rejoin", "--from", &west.bootstrap]);
    // Less than the interval of the catalog's thorough rounds.
    crate::common::wait_within("the warning to end", Duration::from_secs(9), || {
        !warns(&west) && !warns(&east)
    });
    assert_eq!(east.json(&["mirror", "lost"])["ranges"][0]["first_offset"], safe);
    assert_eq!(east.ok(&["mirror", "lost", "--records", "--format", "%v"]), lines(safe..120));
    let planned = east.json(&["mirror", "switch", "--from", &west.bootstrap, "--yes", "--dry-run"]);
    assert_eq!((&planned["topics"], &planned["open_transactions"]), (&json!(["orders"]), &json!([])));
    east.refuses(&["produce", "orders"], "refused\n", 6, &["read-only copy"]);
    assert_eq!(east.json(&["mirror", "switch", "--from", &west.bootstrap])["topics"], json!(["orders"]));
    east.produce_ok(&["orders"], "east\n");
    assert_says(&east.ok(&["mirror", "status", "--wait"]), &["primary, 1 topic open", "would cost at most"]);
    assert_eq!(west.read("orders"), lines(0..safe) + "west\neast\n");
}

#[test]
fn a_rejoin_takes_the_cut_events_out_of_the_sums() {
    let east = Dev::start(1);
    let west = Dev::start(1);
    let gateway = |dev: &Dev| format!("127.0.0.1:{}", dev.grpc_port + 3);
    let send = |dev: &Dev, amount: u32| {
        let event = json!({ "client": "c", "amount": amount, "date": "2024-01-01" }).to_string();
        wait_for("the event to count", || http::post(&gateway(dev), "/api/events", &event).status == 200);
    };
    let sum =
        |dev: &Dev| http::get(&gateway(dev), "/api/aggregations").json()["aggregations"][0]["sum"].clone();
    send(&east, 10);
    west.ok(&["mirror", "start", "--from", &east.cli().bootstrap]);
    wait_for("the copy", || sum(&west) == 10);
    west.ok(&["mirror", "promote", "--yes"]);
    send(&west, 100);
    send(&east, 5_000);
    assert_eq!(sum(&east), 5_010);
    east.ok(&["mirror", "rejoin", "--from", &west.cli().bootstrap]);
    wait_for("the sum of the new primary", || sum(&east) == 110);
    send(&west, 5_000);
    wait_for("the cut event to count again", || sum(&east) == 5_110);
}

#[test]
fn a_secured_mirror_gets_users_and_rules_and_shows_no_password() {
    let [east, west] = [(); 2].map(|()| Dev::start_with(1, &["--secure"]));
    let file =
        |dev: &Dev, name: &str| dev.data_dir().join("client").join(name).to_string_lossy().into_owned();
    let run = |dev: &Dev, args: &[&str], input: &str| {
        let mut command = crate::common::program();
        command.args(["--client-config", &file(dev, "env")]).args(args);
        let output = run_with_input(command, input);
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    run(&east, &["produce", "orders"], "first\n");
    run(&east, &["user", "add", "ann"], "her password\n");
    run(&east, &["acl", "add", "--user", "ann", "--topic", "orders", "--allow", "read"], "");
    let from = east.bootstrap();
    let settings = file(&east, "env");
    let forth = file(&east, "java.properties");
    let back = file(&west, "librdkafka.properties");
    let command = ["--from", &from, "--from-client-config", &settings];
    let nodes = ["--from-config", &forth, "--back-login-file", &back];
    let mut shown = run(&west, &[&["mirror", "start"], &command[..], &nodes].concat(), "");
    wait_for("the user and her rule", || {
        [["user", "list"], ["acl", "list"]].iter().all(|list| run(&west, list, "").contains("ann"))
    });
    run(&west, &[&["mirror", "switch"], &command[..]].concat(), "");
    run(&west, &["produce", "orders"], "second\n");
    shown += &run(&east, &["mirror", "status", "--wait", "--json"], "");
    assert_eq!(
        run(&east, &["consume", "orders", "--from", "earliest", "--exit-at-end"], "").lines().count(),
        2
    );

    let backup = west.dir.path().join("backup");
    run(&west, &["cluster", "backup", backup.to_str().expect("text")], "");
    let files = std::fs::read_dir(&backup).expect("it exists").flatten().map(|entry| entry.path());
    for path in files.chain([west.data_dir().join("node-1/log.txt")]) {
        shown += &String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default());
    }
    let login = strandline_client::Settings::from_file(&settings).expect("dev has written it");
    assert!(!shown.contains(login.get("STRANDLINE_PASSWORD").expect("it has one")));
}

#[test]
fn check_names_missing_permissions_and_rules_and_a_fence_that_locks_the_link_out_is_lifted() {
    let old = Dev::start_with(1, &["--secure", "--", "--allow-everyone-if-no-acl-found", "true"]);
    let new = Dev::start_with(1, &["--secure"]);
    let run = |dev: &Dev, line: &str, code: i32| {
        let mut command = crate::common::program();
        command.current_dir(old.data_dir()).arg("--client-config").arg(dev.data_dir().join("client/env"));
        command.args(line.split(' '));
        let output = run_with_input(command, "");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(code), "{line}: {text}");
        text
    };
    run(&old, "topic create orders --partitions 1 --config message.timestamp.after.max.ms=1000", 0);
    run(&old, "group reset billing --topic orders --to 0 --create", 0);
    run(&old, "acl add --user ann --group billing --allow read", 0);
    run(&old, "acl add --user demo --cluster --allow alter", 0);
    let source = format!("--from {} --from-config client/demo/java.properties", kafka(&old));
    assert_says(
        &run(&new, &format!("migrate check {source}"), 8),
        &[
            "use of topic orders",
            "lacks Describe on group billing",
            "lacks ClusterAction",
            "limits timestamps",
        ],
    );

    run(&old, "acl add --user demo --topic * --group * --cluster --allow all", 0);
    run(&new, &format!("migrate start {source}"), 0);
    assert_says(&run(&new, "migrate cutover --fence --quiet 1ms", 6), &["super user"]);
    wait_for("the rule to go", || !run(&old, "acl list", 0).to_lowercase().contains("deny"));
    run(&new, "migrate cutover", 0);
    run(&new, "migrate back", 0);
}

#[test]
fn a_switch_takes_along_a_topic_that_is_created_while_it_runs() {
    let east = with_orders();
    let west = Dev::start(1);
    let remote = east.cli();
    let local = west.cli();
    let from = east.bootstrap();
    for _ in 0..4 {
        remote.produce_ok(&["orders"], &lines(0..10_000));
    }
    // The switch waits for this slow copy.
    local.ok(&["mirror", "start", "--from", &from, "--rate", "1kB", "--no-wait"]);
    let switched = std::thread::scope(|scope| {
        let switch = scope.spawn(|| local.json(&["mirror", "switch", "--from", &from]));
        std::thread::sleep(Duration::from_secs(2));
        remote.produce_ok(&["late"], "first\n");
        local.ok(&["mirror", "resume", "--rate", "100MB"]);
        switch.join().expect("the switch succeeds")
    });
    assert_eq!(switched["topics"], json!(["late", "orders"]));
    assert_eq!(local.read("late"), "first\n");
    remote.refuses(&["produce", "late"], "refused\n", 6, &["read-only copy"]);
}

#[test]
fn a_taken_name_stops_a_switch_until_it_is_excluded() {
    let east = with_orders();
    let west = Dev::start(1);
    let remote = east.cli();
    let local = west.cli();
    let from = east.bootstrap();
    remote.produce_ok(&["local"], "east\n");
    local.produce_ok(&["local"], "west\n");
    local.ok(&["mirror", "start", "--from", &from, "--no-wait"]);
    local.refuses(&["mirror", "switch", "--from", &from], "", 6, &["'local'", "exclude the name"]);
    local.ok(&["mirror", "start", "--from", &from, "--exclude-topic", "local"]);
    assert_eq!(local.json(&["mirror", "switch", "--from", &from])["topics"], json!(["orders"]));
    remote.ok(&["mirror", "verify", "--all"]);
    assert_eq!([remote.read("local"), local.read("local")], ["east\n", "west\n"]);
}
