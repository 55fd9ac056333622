//! A partition has lost all its replicas, and begins again, empty, once a person has accepted that.

use crate::common::linked::on_two_clusters;
use crate::common::tiered::{LAST_UPLOADED, LOG_END, Side, TIERED, eventually, on_tiered_cluster};
use crate::common::transactional::{FLOWS, Transactional};
use crate::common::wire::Wire;
use crate::link_pull::FOR_EVER;
use std::time::Duration;
use strandline_client::queue::{Outcome, ReceiveOptions};
use strandline_client::{
    AutoOffsetReset, Consumer, ErrorCode, ErrorKind, NewTopic, OffsetAndMetadata, PartitionDescription,
    Record, TopicPartition,
};
use strandline_storage::disk::Disk;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

fn t0() -> TopicPartition {
    TopicPartition::new("t", 0)
}

/// Creates topic `t` with one partition on these nodes.
async fn create_on(side: &Side, nodes: &[u64], configs: &[(&str, &str)]) {
    let mut topic = NewTopic::new("t").partitions(1).replication_factor(nodes.len() as i32);
    for (key, value) in configs {
        topic = topic.config(*key, *value);
    }
    side.sdk().admin().create_topic(topic).await.unwrap();
    move_to(side, nodes).await;
}

async fn move_to(side: &Side, nodes: &[u64]) {
    side.sdk().admin().reassign(&t0(), nodes.to_vec()).await.unwrap();
    await_partition(side, |now| now.replicas == nodes && now.isr.len() == nodes.len()).await;
}

async fn await_partition(side: &Side, holds: impl Fn(&PartitionDescription) -> bool) {
    // The first node is never lost. A client may wait long for a frozen one.
    let admin = crate::common::sdk(&side.nodes[0].grpc()).admin();
    eventually(async || {
        let mut topic = admin.describe_topic("t").await.map_err(|error| error.to_string())?;
        let now = topic.partitions.remove(0);
        if holds(&now) { Ok(()) } else { Err(format!("{now:?}")) }
    })
    .await;
}

/// Kills the nodes, one after the other so that a majority of the voters remains.
async fn lose(side: &mut Side, nodes: &[u64]) {
    for id in nodes {
        side.nodes[*id as usize - 1].kill();
        await_partition(side, |now| !now.isr.contains(id)).await;
    }
}

async fn accept(side: &Side) {
    side.sdk().admin().elect_empty(&t0(), None).await.unwrap();
}

async fn commit(side: &Side, group: &str, offset: i64) {
    let offsets = [(t0(), OffsetAndMetadata::new(offset))].into();
    side.sdk().admin().set_group_offsets(group, offsets).await.unwrap();
}

async fn committed(side: &Side, group: &str) -> i64 {
    side.sdk().admin().group_offsets(group).await.unwrap()[&t0()].position.offset
}

async fn next_value(consumer: &mut Consumer) -> String {
    loop {
        let next =
            tokio::time::timeout(60 * SECOND, consumer.recv()).await.expect("a record within a minute");
        match next.unwrap() {
            Ok(record) => return record.value_str().unwrap().unwrap().to_owned(),
            Err(error) => assert!(
                matches!(error.kind(), ErrorKind::Truncated { .. }) || error.is_retriable(),
                "{error:?}"
            ),
        }
    }
}

#[test]
fn only_the_explicit_acceptance_gives_records_up() {
    on_tiered_cluster(3, async |side, _| {
        create_on(side, &[3], &[("unclean.leader.election.enable", "true"), FOR_EVER[0]]).await;
        side.write("t", 0, &["kept"]).await;
        let admin = side.sdk().admin();
        assert_eq!(admin.elect_empty(&t0(), None).await.unwrap_err().code(), Some(ErrorCode::Rejected));
        lose(side, &[3]).await;
        admin.elect_unclean(&t0(), None).await.unwrap_err();
        // Kafka's ElectLeaders calls the same function.
        admin.elect_leader(&t0(), true).await.unwrap_err();
        for with in [None, Some(1)] {
            let refusal = admin.replace_node(3, with, false).await.unwrap_err();
            assert!(refusal.to_string().contains("no replica of t-0 is running"), "{refusal}");
        }
        assert!(admin.cluster_status().await.unwrap().brokers.iter().all(|broker| !broker.draining));
        side.nodes[2].start();
        side.await_records("t", 0, &[(0, "kept")]).await;
    });
}

#[test]
fn groups_and_producers_continue_with_the_first_new_record() {
    on_tiered_cluster(3, async |side, _| {
        create_on(side, &[3], &[]).await;
        let client = side.sdk();
        let producer = client.producer().idempotent(true).build().unwrap();
        let mut member =
            client.consumer().group("running").auto_offset_reset(AutoOffsetReset::Earliest).build().unwrap();
        member.subscribe(["t"]).unwrap();
        for _ in 0..2 {
            producer.send_and_wait(Record::to("t").value("lost")).await.unwrap();
            assert_eq!(next_value(&mut member).await, "lost");
        }
        member.commit().await.unwrap();
        // Without a leader epoch, a consumer cannot notice that the offset belongs to other records.
        commit(side, "stopped", 2).await;
        lose(side, &[3]).await;
        accept(side).await;
        assert_eq!([committed(side, "stopped").await, committed(side, "running").await], [0, 0]);

        for offset in 0..3 {
            producer.send_and_wait(Record::to("t").value(format!("new {offset}"))).await.unwrap();
        }
        let mut resumed = client.consumer().group("stopped").build().unwrap();
        resumed.subscribe(["t"]).unwrap();
        for consumer in [&mut member, &mut resumed] {
            for offset in 0..3 {
                assert_eq!(next_value(consumer).await, format!("new {offset}"));
            }
        }
    });
}

#[test]
fn a_queue_delivers_the_new_records_at_offsets_that_it_had_finished() {
    on_tiered_cluster(3, async |side, _| {
        create_on(side, &[3], FOR_EVER).await;
        let client = side.sdk();
        let options = || ReceiveOptions::default().max_records(10).max_wait(20 * SECOND);
        side.write("t", 0, &["lost", "lost"]).await;
        let jobs = client.receive("t", "g", options()).await.unwrap();
        assert_eq!(jobs.len(), 2);
        let outcomes = jobs.into_iter().map(|job| (job.receipt, Outcome::Accept)).collect();
        client.acknowledge("t", "g", outcomes).await.into_iter().for_each(Result::unwrap);
        lose(side, &[3]).await;
        accept(side).await;
        side.write("t", 0, &["a", "b", "c"]).await;
        let jobs = client.receive("t", "g", options()).await.unwrap();
        assert_eq!(jobs.iter().map(|job| job.record.offset).collect::<Vec<_>>(), [0, 1, 2]);
    });
}

#[test]
fn an_open_transaction_is_aborted() {
    on_tiered_cluster(3, async |side, _| {
        create_on(side, &[3], FOR_EVER).await;
        let mut open = Vec::new();
        for (name, flow) in ["explicit", "implicit"].into_iter().zip(FLOWS) {
            let mut producer = Transactional::new(&side.nodes[0], name, flow).await;
            producer.write_at(Some(&mut Wire::introduced(&side.nodes[2]).await), 0, "lost").await;
            open.push(producer);
        }
        lose(side, &[3]).await;
        accept(side).await;
        for producer in &mut open {
            assert_ne!(producer.try_end(true).await, 0, "a commit would lack the lost record");
        }
        let offset = side.write("t", 0, &["new"]).await;
        side.await_records("t", 0, &[(offset, "new")]).await;
    });
}

#[test]
fn an_offset_that_an_open_transaction_holds_does_not_skip_new_records() {
    on_tiered_cluster(3, async |side, _| {
        create_on(side, &[3], FOR_EVER).await;
        side.write("t", 0, &["lost", "lost"]).await;
        lose(side, &[3]).await;
        let mut holders = Vec::new();
        for node in &side.nodes[..2] {
            let mut producer = Transactional::new(node, &node.kafka(), FLOWS[1]).await;
            // Only the group's coordinator accepts it.
            if producer.commit_offsets(&producer.offset_request(2)).await == 0 {
                holders.push(producer);
            }
        }
        accept(side).await;
        assert!(!holders.is_empty());
        for holder in &mut holders {
            holder.end(true).await;
        }
        assert_eq!(committed(side, "g").await, 0);
    });
}

#[test]
fn a_tiered_partition_continues_after_the_records_in_the_bucket() {
    on_tiered_cluster(3, async |side, _| {
        create_on(side, &[3], TIERED).await;
        let mut records = side.fill("t", 0, 12).await;
        side.await_offset("t", 0, LAST_UPLOADED, 4).await;
        side.write("t", 0, &["lost"]).await;
        commit(side, "ahead", 13).await;
        commit(side, "behind", 2).await;
        lose(side, &[3]).await;
        accept(side).await;
        let end = side.offset("t", 0, LOG_END).await;
        assert!((5..=12).contains(&end), "{end}");
        assert_eq!([committed(side, "ahead").await, committed(side, "behind").await], [end, 2]);
        records.truncate(end as usize);
        records.push((side.write("t", 0, &["new"]).await, "new".to_owned()));
        assert_eq!(side.records("t", 0).await, records);
    });
}

#[test]
fn a_partition_that_has_lost_several_replicas_gets_as_many_again() {
    on_tiered_cluster(5, async |side, _| {
        create_on(side, &[4, 5], &[("min.insync.replicas", "2"), FOR_EVER[0]]).await;
        side.write("t", 0, &["lost"]).await;
        lose(side, &[4, 5]).await;
        let admin = side.sdk().admin();
        admin.elect_empty(&t0(), Some(5)).await.unwrap_err();
        admin.elect_empty(&t0(), Some(2)).await.unwrap();
        assert_eq!(admin.replication(&["t"]).await.unwrap()["t"].minimums, [2]);
        await_partition(side, |now| now.leader == Some(2) && now.isr.len() == 2 && now.replicas.len() == 2)
            .await;
        assert_eq!(side.write("t", 0, &["new"]).await, 0);
        admin.replace_lost_nodes(&[4, 5], false).await.unwrap();
    });
}

#[test]
fn a_node_that_returns_with_its_data_sets_the_records_aside() {
    on_tiered_cluster(3, async |side, _| {
        create_on(side, &[3], FOR_EVER).await;
        for (old, was_frozen) in [("killed with this", false), ("frozen with this", true)] {
            side.write("t", 0, &[old, old]).await;
            if was_frozen {
                side.nodes[2].hang(40 * SECOND);
                await_partition(side, |now| now.leader.is_none()).await;
            } else {
                lose(side, &[3]).await;
            }
            crate::common::sdk(&side.nodes[0].grpc()).admin().elect_empty(&t0(), None).await.unwrap();
            if was_frozen {
                sleep(40 * SECOND).await;
            } else {
                side.nodes[2].start();
            }
            let disk = &side.nodes[2].disk;
            eventually(async || {
                let files = disk.files().into_iter().map(|(path, _)| path);
                let mut orphaned = files.filter(|path| path.to_string_lossy().contains("orphaned"));
                let has_records = orphaned.any(|path| {
                    let bytes = disk.read_file(&path, u64::MAX).unwrap_or_default();
                    bytes.windows(old.len()).any(|window| window == old.as_bytes())
                });
                if has_records { Ok(()) } else { Err((old, disk.files())) }
            })
            .await;
            assert_eq!(side.write("t", 0, &["new"]).await, 0);
            move_to(side, &[3]).await;
            side.await_records("t", 0, &[(0, "new")]).await;
        }
    });
}

#[test]
fn a_lost_copy_is_copied_again_and_a_copy_follows_the_loss_of_its_source() {
    on_two_clusters(3, 3, async |local, remote| {
        create_on(remote, &[3], FOR_EVER).await;
        remote.write("t", 0, &["a", "b"]).await;
        commit(remote, "g", 2).await;
        local.start_link(remote.as_source()).await;
        local.await_records("t", 0, &[(0, "a"), (1, "b")]).await;
        move_to(local, &[3]).await;
        let admin = local.sdk().admin();
        eventually(async || admin.group_offsets("g").await.ok().filter(|it| !it.is_empty()).ok_or(())).await;
        lose(local, &[3]).await;
        accept(local).await;
        assert_eq!(committed(local, "g").await, 2);
        local.await_records("t", 0, &[(0, "a"), (1, "b")]).await;

        lose(remote, &[3]).await;
        accept(remote).await;
        remote.write("t", 0, &["c", "d", "e"]).await;
        local.await_records("t", 0, &[(0, "c"), (1, "d"), (2, "e")]).await;
        assert_eq!(local.await_status(|_| true).await.counters.unwrap_or_default().cut_records, 2);
    });
}
