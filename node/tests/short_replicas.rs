//! All nodes crash, and one returns without the end of its log and without any sign of that.

use crate::common::linked::{Side, eventually};
use crate::common::{Node, client, steady_cluster};
use std::io::IoSlice;
use std::time::Duration;
use strandline_metadata::MetadataVersion;
use strandline_storage::disk::{Disk, OpenMode, SimDisk};
use strandline_testbed::block_on;
use tokio::time::{Instant, sleep};

const ALL: [(i64, &str); 2] = [(0, "first"), (1, "second")];

fn on_three_nodes(test: impl AsyncFnOnce(&mut Side)) {
    on_three_nodes_of(MetadataVersion::LATEST, test);
}

fn on_three_nodes_of(version: MetadataVersion, test: impl AsyncFnOnce(&mut Side)) {
    let mut side = Side { nodes: steady_cluster(3, 5) };
    side.nodes.iter_mut().for_each(|node| node.metadata_version_max = version);
    side.nodes.iter_mut().for_each(Node::start);
    block_on(async {
        client(&side.nodes[0], 3).await;
        side.create_topic("t", 1, &[]).await;
        side.write("t", 0, &["first"]).await;
        test(&mut side).await;
    });
}

/// Gives a node that is down the journal and the segments of `older`, and with `knows_less` its high watermarks.
fn lose_tail(node: &Node, older: &SimDisk, knows_less: bool) {
    for (path, _) in node.disk.files() {
        let name = path.to_string_lossy();
        if name.contains("/journal/") || name.contains("/logs/") || knows_less && name.ends_with("watermarks")
        {
            node.disk.remove_file(&path).unwrap();
            if let Ok(bytes) = older.read_file(&path, u64::MAX) {
                let file = node.disk.open(&path, OpenMode::CreateNew).unwrap();
                file.write_all_at(&[IoSlice::new(&bytes)], 0).unwrap();
            }
        }
    }
}

/// Only the first two nodes get the second record. All crash, and the first returns without it, next to the third.
async fn return_short(side: &mut Side, knows_less: bool) {
    side.nodes[2].kill();
    sleep(Duration::from_secs(8)).await;
    let older = side.nodes[0].disk.fork(1);
    side.write("t", 0, &["second"]).await;
    sleep(Duration::from_secs(8)).await;
    side.nodes[..2].iter_mut().for_each(Node::kill);
    lose_tail(&side.nodes[0], &older, knows_less);
    side.nodes[0].start();
    side.nodes[2].start();
}

#[test]
fn the_complete_logs_win_whichever_node_is_short() {
    for short in 0..3 {
        on_three_nodes(async |side| {
            let older = side.nodes[short].disk.fork(1);
            side.write("t", 0, &["second"]).await;
            side.nodes.iter_mut().for_each(Node::kill);
            lose_tail(&side.nodes[short], &older, true);
            side.nodes.iter_mut().for_each(Node::start);
            assert_eq!(side.write("t", 0, &["third"]).await, 2);
        });
    }
}

#[test]
fn two_nodes_that_were_in_sync_do_not_wait_for_the_third() {
    for short in 0..2 {
        on_three_nodes(async |side| {
            let older = side.nodes[short].disk.fork(1);
            side.write("t", 0, &["second"]).await;
            side.nodes.iter_mut().for_each(Node::kill);
            lose_tail(&side.nodes[short], &older, true);
            side.nodes[..2].iter_mut().for_each(Node::start);
            let began = Instant::now();
            side.await_records("t", 0, &ALL).await;
            assert!(began.elapsed() < side.nodes[0].config.crash_election_wait / 2);
        });
    }
}

#[test]
fn a_replica_that_ends_below_its_saved_high_watermark_waits_also_after_another_restart() {
    on_three_nodes(async |side| {
        return_short(side, false).await;
        sleep(Duration::from_secs(50)).await;
        side.nodes[0].kill();
        side.nodes[0].start();
        sleep(Duration::from_secs(50)).await;
        side.nodes[1].start();
        side.await_records("t", 0, &ALL).await;
    });
}

#[test]
fn a_replica_that_returns_after_the_wait_keeps_what_the_leader_lacks() {
    on_three_nodes(async |side| {
        return_short(side, true).await;
        sleep(Duration::from_secs(50)).await;
        assert_eq!(side.write("t", 0, &["other", "more"]).await, 1);
        let late = side.nodes[1].start_observed();
        let has_caught_up = || late.get()?.partitions().iter().any(|it| it.log_end.get() == 3).then_some(());
        eventually(async || has_caught_up().ok_or("the late replica does not follow")).await;
        let disk = &side.nodes[1].disk;
        let kept = disk.files().into_iter().find(|(path, _)| path.to_string_lossy().contains("/orphaned/"));
        let bytes = disk.read_durable(&kept.expect("the cut record is kept").0).unwrap();
        assert!(bytes.windows(6).any(|text| text == b"second"));
    });
}

#[test]
fn an_older_copy_registers_only_where_logs_are_compared() {
    for (version, registers) in [(MetadataVersion::V11, false), (MetadataVersion::V12, true)] {
        on_three_nodes_of(version, async |side| {
            sleep(Duration::from_secs(3)).await;
            let older = side.nodes[2].disk.fork(1);
            side.create_topic("later", 1, &[]).await;
            sleep(Duration::from_secs(3)).await;
            side.nodes[2].kill();
            older.crash();
            side.nodes[2].disk = older;
            let node = side.nodes[2].start_observed();
            sleep(Duration::from_secs(10)).await;
            assert_eq!(node.get().and_then(|node| node.broker_epoch()).is_some(), registers);
        });
    }
}
