//! Whole records on the command line: headers, tombstones, the last ones, export and import.

use crate::common::{Gateway, SingleNode, assert_says, http, sorted};

/// As `consume --json` prints them.
const EXPORT: &str = r#"{"topic":"t","partition":0,"offset":0,"timestamp_ms":1,"key":"a","value":"two\nlines"}
{"topic":"t","partition":0,"offset":1,"timestamp_ms":4,"key":"a","value":null}
{"topic":"t","partition":1,"offset":0,"timestamp_ms":2,"key":null,"key_hex":"ff","value":null,"value_hex":"00fe"}
{"topic":"t","partition":1,"offset":1,"timestamp_ms":3,"key":"","value":"null","headers":[{"key":"z","value":null},{"key":"a","value":null,"value_hex":"80"}]}
"#;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn records_are_written_whole_and_read_from_the_end() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    let gateway = Gateway::start(&cli.bootstrap);
    for (topic, partitions) in [("t", "2"), ("web", "2"), ("one", "1")] {
        cli.ok(&["topic", "create", topic, "--partitions", partitions, "--config", "retention.ms=-1"]);
    }
    let read = |options: &str| cli.ok(&words(&format!("consume --exit-at-end {options}")));
    cli.produce_ok(&words("t --input records"), EXPORT);
    http::post(&gateway.address, "/produce?topic=web", EXPORT).expect(200);
    assert_eq!(sorted(&read("t --json")), sorted(EXPORT));
    assert_eq!(sorted(&read("web --json").replace("web", "t")), sorted(EXPORT));

    assert_eq!(sorted(&read("t --from -3 --format %T")), ["2", "3", "4"]);
    assert_eq!(read("t --from -10 --partition 0 --format %T"), "1\n4\n");

    let import = words("produce one --input records");
    cli.refuses(&import, EXPORT, 1, &["record 3", "--repartition"]);
    cli.refuses(&import, r#"{"value":null,"value_hex":"f"}"#, 1, &["hexadecimal"]);
    cli.refuses(&import, "a\n", 1, &["not JSON"]);
    assert_eq!(read("one --from -1"), "", "nothing was written");

    let download = r#"{"partition":5,"offset":9,"timestamp":7,"key":"d","value":"x","headers":{"h":"1"}}"#;
    cli.produce_ok(&words("one --input records --repartition"), download);
    cli.produce_ok(&words("one --key-separator : --tombstones --header h=a=b"), "k:v\nk:\n");
    assert_eq!(read("one --format %k,%V,%h"), "d,3,h=1\nk,1,h=a=b\nk,-1,h=a=b\n");
    assert_eq!(read("one --from 1h --format %o"), "1\n2\n");
    assert_says(&String::from_utf8_lossy(&cli.produce(&["one"], download).stderr), &["--input records"]);
    let packed = cli.produce(&["one"], "PK\x03\x04\n");
    assert_says(&String::from_utf8_lossy(&packed.stderr), &["warning", "workbook", "--input events"]);
    assert_eq!(read("one --from -1 --format %V"), "4\n");

    for (topic, config, warnings) in [
        ("week", "retention.ms=7d", 1),
        ("forever", "retention.ms=-1", 0),
        ("compacted", "cleanup.policy=compact", 0),
        ("stamped", "message.timestamp.type=LogAppendTime", 0),
    ] {
        cli.ok(&["topic", "create", topic, "--partitions", "2", "--config", config]);
        let imported = cli.produce(&[topic, "--input", "records"], EXPORT);
        let remarks = String::from_utf8_lossy(&imported.stderr);
        assert!(imported.status.success(), "{topic}: {remarks}");
        assert_eq!(remarks.matches("retention check").count(), warnings, "{topic}: {remarks}");
    }

    assert_says(&cli.ok(&words("topic describe t")), &["segment.bytes"]);
    assert_says(&cli.ok(&words("topic describe t --defaults")), &["segment.bytes"]);
}
