//! State that survives a restart.

use crate::common::{Node, wait_for};
use crate::disks::trio;

#[test]
fn the_last_replica_in_sync_shows_its_records_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let (nodes, cli) = trio(dir.path(), &["--crash-election-wait-ms", "2000"]);
    let mut running: Vec<Option<Node>> = nodes.iter().map(|node| Some(Node::start(node))).collect();
    let create = ["topic", "create", "t", "--partitions", "1", "--replication", "2"];
    let create = [&create[..], &["--config", "min.insync.replicas=2"]].concat();
    wait_for("the cluster to take a topic", || {
        cli.run(&create);
        cli.run(&["topic", "describe", "t"]).status.success()
    });
    let lines: String = (0..300).map(|line| format!("{line}\n")).collect();
    cli.produce_ok(&["t"], &lines);
    let partition = cli.json(&["topic", "describe", "t"])["partitions"][0].clone();
    let replicas = [0, 1].map(|at| partition["replicas"][at].as_u64().expect("two replicas") as usize - 1);
    for at in replicas {
        wait_for("the high watermark to be saved", || {
            let saved = std::fs::read(nodes[at].dir.join("high-watermarks")).unwrap_or_default();
            saved.windows(8).any(|bytes| bytes == 300i64.to_le_bytes())
        });
    }
    replicas.into_iter().for_each(|at| running[at].take().expect("it runs").kill());
    // Alone it has too few replicas in sync to learn the high watermark again.
    let _again = Node::start(&nodes[replicas[0]]);
    wait_for("the records to be readable", || {
        let read = cli.run(&["--timeout", "5s", "consume", "t", "--from", "earliest", "--exit-at-end"]);
        read.stdout == lines.as_bytes()
    });
}
