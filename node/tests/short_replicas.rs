//! All nodes crash, and one returns without the end of its log, with or without a sign of that.

use crate::common::linked::{Side, eventually};
use crate::common::{Node, client, steady_cluster};
use std::io::IoSlice;
use std::path::PathBuf;
use std::time::Duration;
use strandline_metadata::MetadataVersion;
use strandline_record::{BatchBuilder, Compression};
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
fn an_undamaged_replica_leads_although_one_node_is_late_and_one_has_a_bad_sector() {
    for (good, damaged) in [(0, 1), (1, 0), (2, 0)] {
        on_three_nodes(async |side| {
            side.write("t", 0, &["second"]).await;
            side.nodes.iter_mut().for_each(Node::kill);
            zero_journal_sector(&side.nodes[damaged], "second");
            side.nodes[good].start();
            side.nodes[damaged].start();
            // The good node registers first.
            side.nodes[damaged].pace().set(Duration::from_millis(40), Duration::from_millis(40));
            side.await_records("t", 0, &ALL).await;
        });
    }
}

#[test]
fn a_lost_end_that_is_reported_before_the_other_crashes_are_known_delays_no_election_from_version_15_on() {
    for (version, waits) in [(MetadataVersion::V14, true), (MetadataVersion::V15, false)] {
        on_three_nodes_of(version, async |side| {
            side.write("t", 0, &["second"]).await;
            let late = side.leader("t", 0).await;
            let good = (late + 1) % 3;
            let damaged = (late + 2) % 3;
            // A machine without power refuses no connection, so it is fenced only after its session.
            side.nodes[late].hang(Duration::from_secs(60));
            side.nodes[damaged].kill();
            zero_journal_sector(&side.nodes[damaged], "second");
            let view = side.nodes[damaged].start_observed();
            let partition = || view.get()?.image().partitions.values().next().cloned();
            let began = Instant::now();
            while partition().is_none_or(|it| it.damage_reports.is_empty()) {
                assert!(began.elapsed() < Duration::from_secs(30), "no lost end is reported");
                sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(partition().unwrap().isr.len(), 2, "no other crash is known");

            side.nodes[late].kill();
            side.nodes[good].kill();
            side.nodes[good].start();
            sleep(side.nodes[0].config.crash_election_wait / 2).await;
            assert_eq!(partition().unwrap().leader.is_none(), waits, "version {version}");
            sleep(side.nodes[0].config.crash_election_wait).await;
            side.await_records("t", 0, &ALL).await;
        });
    }
}

/// Zeroes the sectors of a node's journal that hold this value.
fn zero_journal_sector(node: &Node, value: &str) {
    let mut found = 0;
    for (path, _) in
        node.disk.files().into_iter().filter(|(it, _)| it.extension() == Some("journal".as_ref()))
    {
        let content = node.disk.read_file(&path, u64::MAX).unwrap();
        if let Some(at) = content.windows(value.len()).position(|bytes| bytes == value.as_bytes()) {
            let file = node.disk.open(&path, OpenMode::ReadWriteCreate).unwrap();
            file.write_all_at(&[IoSlice::new(&[0; 512])], at as u64 / 512 * 512).unwrap();
            found += 1;
        }
    }
    assert!(found > 0, "the journal does not have {value}");
}

/// Creates the compacted topic `state`, and kills the third node with a bad sector in a write to another topic.
async fn lose_journal_end(side: &mut Side) {
    side.create_topic("state", 1, &[("cleanup.policy", "compact")]).await;
    write_state(side, "before").await;
    sleep(Duration::from_secs(6)).await;
    side.write("t", 0, &["second"]).await;
    side.nodes[2].kill();
    zero_journal_sector(&side.nodes[2], "second");
    sleep(Duration::from_secs(5)).await;
}

async fn write_state(side: &Side, key: &str) {
    write_value(side, key, Some(b"value")).await;
}

async fn write_value(side: &Side, key: &str, value: Option<&[u8]>) {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.append(1_700_000_000_000, Some(key.as_bytes()), value, &[]);
    let batch = builder.build();
    eventually(async || side.try_produce("state", 0, &batch).await).await;
}

/// The files below a directory of a node that have this value.
fn files_with(node: &Node, dir: &str, value: &str) -> Vec<PathBuf> {
    let paths = node.disk.files().into_iter().map(|(path, _)| path);
    let logs = paths.filter(|path| path.starts_with(dir) && path.extension() == Some("log".as_ref()));
    logs.filter(|path| {
        let content = node.disk.read_file(path, u64::MAX).unwrap();
        content.windows(value.len()).any(|bytes| bytes == value.as_bytes())
    })
    .collect()
}

async fn await_in_sync(side: &Side, topic: &str, id: u64) {
    eventually(async || {
        let partition = side.sdk().admin().describe_topic(topic).await.unwrap().partitions.remove(0);
        if partition.isr.contains(&id) { Ok(()) } else { Err(partition) }
    })
    .await;
}

#[test]
fn a_compacted_log_with_a_lost_end_is_kept_if_no_replica_has_purged_beyond_it() {
    for is_busy in [false, true] {
        on_three_nodes(async |side| {
            lose_journal_end(side).await;
            if is_busy {
                write_state(side, "meanwhile").await;
            }
            let segments = files_with(&side.nodes[2], "/data/logs", "before");
            side.nodes[2].start();
            await_in_sync(side, "state", 3).await;
            assert_eq!(files_with(&side.nodes[2], "/data/logs", "before"), segments);
            assert!(files_with(&side.nodes[2], "/data/orphaned", "before").is_empty());
        });
    }
}

#[test]
fn a_compacted_log_begins_again_if_a_replica_cannot_be_asked_and_leaves_no_copy() {
    on_three_nodes(async |side| {
        lose_journal_end(side).await;
        write_state(side, "meanwhile").await;
        let follower = 1 - side.leader("state", 0).await;
        side.nodes[follower].kill();
        let segments = files_with(&side.nodes[2], "/data/logs", "before");
        side.nodes[2].start();
        sleep(Duration::from_secs(20)).await;
        await_in_sync(side, "state", 3).await;
        sleep(Duration::from_secs(2)).await;
        assert!(files_with(&side.nodes[2], "/data/logs", "before").iter().any(|new| !segments.contains(new)));
        assert!(files_with(&side.nodes[2], "/data/orphaned", "before").is_empty());
    });
}

#[test]
fn a_compacted_log_that_has_lost_a_purged_tombstone_does_not_keep_its_key() {
    on_three_nodes(async |side| {
        let eager = [
            ("cleanup.policy", "compact"),
            ("delete.retention.ms", "1000"),
            ("min.cleanable.dirty.ratio", "0.01"),
            ("segment.ms", "1000"),
        ];
        side.create_topic("state", 1, &eager).await;
        write_state(side, "deleted").await;
        let leader = side.leader("state", 0).await;
        let short = (leader + 1) % 3;
        let older = side.nodes[short].disk.fork(1);
        write_value(side, "deleted", None).await;
        side.nodes[short].kill();
        for round in 0.. {
            if files_with(&side.nodes[leader], "/data/logs", "deleted").is_empty() {
                break;
            }
            assert!(round < 60, "the leader keeps the tombstone");
            write_state(side, "other").await;
            sleep(Duration::from_secs(5)).await;
        }
        lose_tail(&side.nodes[short], &older, true);
        zero_journal_sector(&side.nodes[short], "deleted");
        side.nodes[short].start();
        await_in_sync(side, "state", short as u64 + 1).await;
        let tp = strandline_client::TopicPartition::new("state", 0);
        side.sdk().admin().move_leadership(&tp, Some(short as u64 + 1)).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        assert!(side.records("state", 0).await.iter().all(|(offset, _)| *offset > 1));
    });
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
