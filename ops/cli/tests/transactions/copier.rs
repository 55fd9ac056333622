//! The SDK's example `exactly_once`, while its processes and the nodes are killed.

#[allow(dead_code, reason = "the example has its own main")]
#[path = "../../../../client/examples/exactly_once.rs"]
mod example;

use super::SOON;
use crate::common::{Dev, Process, wait_for};
use std::process::{Command, Stdio};
use std::time::Duration;
use strandline_client::Client;
use strandline_effort::quick_or_whole;

/// The variable that makes [`copier`] run, with the name of its instance.
const NAME: &str = "STRANDLINE_TEST_COPIER";
const RECORDS_PER_ROUND: usize = 5000;

#[tokio::test]
#[ignore = "a process of the test below"]
async fn copier() {
    let Ok(name) = std::env::var(NAME) else { return };
    let client = Client::builder().from_env().unwrap().connect().await.unwrap();
    example::copy(&client, &name, "from", "to", 5 * SOON).await.unwrap();
}

fn start_copier(dev: &Dev, name: &str) -> Process {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--ignored", "--exact", "--nocapture", "transactions::copier::copier"]);
    command.env(NAME, name).env("STRANDLINE_BOOTSTRAP", dev.bootstrap());
    Process(command.stdout(Stdio::null()).spawn().unwrap())
}

/// The number of records that the group has copied.
fn copied(dev: &Dev) -> usize {
    let output = dev.run(&["--json", "group", "describe", "from-to-to"]);
    let group: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let partitions = group["partitions"].as_array().into_iter().flatten();
    partitions.filter_map(|partition| partition["committed"].as_u64()).sum::<u64>() as usize
}

#[test]
fn a_topic_is_copied_exactly_once_while_copiers_and_nodes_are_killed() {
    let dev = Dev::start(3);
    let cli = dev.cli();
    for topic in ["from", "to"] {
        cli.ok(&["topic", "create", topic, "--partitions", "4", "--replication", "3"]);
    }
    let rounds: usize = quick_or_whole(2, 4);
    let mut copiers = vec![start_copier(&dev, "copier-0")];
    for round in 0..rounds {
        let numbers = round * RECORDS_PER_ROUND..(round + 1) * RECORDS_PER_ROUND;
        let lines: Vec<String> = numbers.map(|n| format!("key-{}:{n}\n", n % 97)).collect();
        std::thread::scope(|scope| {
            // Records keep arriving, so that the kills hit open transactions.
            scope.spawn(|| {
                for some in lines.chunks(RECORDS_PER_ROUND / 10) {
                    cli.produce_ok(&["from", "--key-separator", ":"], &some.concat());
                    std::thread::sleep(Duration::from_millis(50));
                }
            });
            wait_for("the copiers to work", || copied(&dev) > round * RECORDS_PER_ROUND);
            if round == 1 {
                // A second member rebalances the group.
                copiers.push(start_copier(&dev, "copier-1"));
            }
            let node = (round % 3 + 1) as u16;
            let pid = dev.kill(node);
            let victim = round % copiers.len();
            assert_eq!(copiers[victim].0.try_wait().unwrap(), None, "a copier has given up");
            copiers[victim].0.kill().unwrap();
            copiers[victim] = start_copier(&dev, &format!("copier-{victim}"));
            dev.wait_fenced(node);
            dev.wait_restarted(node, pid);
        });
        dev.wait_in_sync();
    }

    wait_for("the whole topic to be copied", || copied(&dev) >= rounds * RECORDS_PER_ROUND);
    wait_for("the last markers", || {
        let unfinished =
            ["txn", "list", "--state", "Ongoing", "--state", "PrepareCommit", "--state", "PrepareAbort"];
        cli.json(&unfinished) == serde_json::json!([])
    });
    // A key is in the same partition of both topics, so each partition of the copy has the same order too.
    for partition in ["0", "1", "2", "3"] {
        let read = |topic| {
            cli.ok(&["consume", topic, "--partition", partition, "--from", "earliest", "--exit-at-end"])
        };
        let original = read("from");
        let copy = read("to");
        assert_eq!(copy.lines().count(), original.lines().count(), "partition {partition}");
        assert!(copy == original, "partition {partition} differs");
    }
}
