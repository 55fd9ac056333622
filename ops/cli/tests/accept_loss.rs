//! `strandline topic accept-loss`, and what readers and the doctor say before it.

use crate::common::{Gateway, Process, SingleNode, assert_says, http, wait_for};
use serde_json::json;
use std::fs::{self, File};
use std::path::Path;

const COMMAND: &str = "`strandline topic accept-loss --yes t:0`";

/// Flips one bit of a text in the segments of a node.
fn damage(data_dir: &Path, text: &str) {
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    for path in list(&data_dir.join("logs")).flat_map(|log| list(&log)) {
        let mut content = fs::read(&path).unwrap();
        if let Some(at) = content.windows(text.len()).position(|bytes| bytes == text.as_bytes()) {
            content[at] ^= 1;
            return fs::write(path, content).unwrap();
        }
    }
    panic!("no segment has {text}");
}

#[test]
fn a_lost_batch_stops_only_its_readers_until_one_command_gives_it_up() {
    let mut node = SingleNode::start(&[]);
    node.cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    ["first\n", "second\n", "third\n"].into_iter().for_each(|line| node.cli.produce_ok(&["t"], line));
    node.stop();
    damage(&node.flags.dir, "second");
    node.start_again();

    let cli = &node.cli;
    let [records, remarks, backup] = ["records", "remarks", "backup"].map(|name| node.dir.path().join(name));
    let mut consume = cli.command(&["consume", "t", "--from", "earliest"]);
    consume.stdout(File::create(&records).unwrap()).stderr(File::create(&remarks).unwrap());
    let consumer = Process(consume.spawn().unwrap());
    wait_for("the consumer to say why it waits", || fs::read_to_string(&remarks).unwrap().contains(COMMAND));
    let doctor = String::from_utf8(cli.run(&["--json", "cluster", "doctor"]).stdout).unwrap();
    assert_says(&doctor, &["records-lost", "offsets 1 to 1 of topic t, partition 0", COMMAND]);
    cli.produce_ok(&["t"], "fourth\n");
    assert_eq!(cli.ok(&["consume", "t", "--from", "2", "--exit-at-end"]), "third\nfourth\n");
    let (_, message) = cli.fails(&["--timeout", "5s", "cluster", "backup", backup.to_str().unwrap()], "");
    assert_says(&message, &[COMMAND]);

    let lost = json!([{ "topic": "t", "partition": 0, "first_offset": 1, "last_offset": 1 }]);
    assert_eq!(cli.json(&["topic", "accept-loss", "t", "--dry-run"])["lost"], lost);
    assert_eq!(cli.run(&["topic", "accept-loss", "t"]).status.code(), Some(2));
    assert_eq!(fs::read_to_string(&records).unwrap(), "first\n");
    assert_says(&cli.ok(&["topic", "accept-loss", "--yes", "t:0"]), &["gave up 1 offset"]);
    let rest = "first\nthird\nfourth\n";
    wait_for("the consumer to pass the gap", || fs::read_to_string(&records).unwrap() == rest);
    assert_says(&cli.ok(&["topic", "accept-loss", "t", "--yes"]), &["nothing to do"]);

    drop(consumer);
    node.kill();
    node.start_again();
    assert_eq!(node.cli.read("t"), rest);
    let gateway = Gateway::start(&node.cli.bootstrap);
    let page = http::get(&gateway.address, "/v1/topics/t/records?partition=0&offset=1").expect(200);
    assert_eq!(page["events"][0]["offset"], 2, "{page}");
}
