//! Reverse replication: equal remote offsets, new leaders, strays, and topics that are created after the cutover.

use crate::common::linked::{LINK, Side, eventually, on_two_clusters};
use crate::common::transactional::Transactional;
use crate::common::wire::{Wire, batch};
use kafka_protocol::messages::CreatePartitionsRequest;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use strandline_kafka::requests::topic_name;
use strandline_metadata::transactions::TransactionFlow;
use strandline_record::{BatchIter, Offset};
use strandline_wire::v1::{self, LinkTopicState};

/// Records of the tests are from 1970.
const FOR_EVER: &[(&str, &str)] = &[("retention.ms", "-1")];

/// Copies topic `t` with the record "a", and opens it.
async fn migrate(local: &Side, remote: &Side) {
    remote.create_topic("t", 1, FOR_EVER).await;
    remote.write("t", 0, &["a"]).await;
    local.start_link(remote.as_source()).await;
    local.await_records("t", 0, &[(0, "a")]).await;
    cut_over(local).await;
}

async fn cut_over(local: &Side) {
    let request = v1::CutoverRequest { link: LINK.to_owned(), quiet_ms: Some(0), ..Default::default() };
    assert_eq!(local.links().await.cutover(request).await.unwrap().into_inner().error, None);
    local.await_state("t", LinkTopicState::Open).await;
}

async fn go_back(local: &Side) {
    let request = v1::GoBackRequest { link: LINK.to_owned(), topics: Vec::new() };
    assert_eq!(local.links().await.go_back(request).await.unwrap().into_inner().error, None);
    local.await_state("t", LinkTopicState::Copying).await;
}

/// The offsets at which the batches of the next strays begin.
async fn strays(local: &Side) -> Vec<Offset> {
    let request =
        v1::ReadStraysRequest { link: LINK.to_owned(), topic: "t".to_owned(), partition: 0, offset: None };
    let response = local.links().await.read_strays(request).await.unwrap().into_inner();
    assert_eq!(response.error, None);
    BatchIter::new(&response.batches).map(|batch| batch.unwrap().0.base_offset()).collect()
}

async fn add_strays(local: &Side) -> u64 {
    let request = v1::AddStraysRequest { link: LINK.to_owned(), topic: "t".to_owned(), partition: 0 };
    let response = local.links().await.add_strays(request).await.unwrap().into_inner();
    assert_eq!(response.error, None);
    response.records
}

#[test]
fn records_go_back_at_their_offsets_across_transactions_and_a_second_cutover() {
    on_two_clusters(1, 1, async |local, remote| {
        migrate(local, remote).await;
        local.write("t", 0, &["b", "c"]).await;
        let mut producer = Transactional::new(local.node(), "id", TransactionFlow::Implicit).await;
        for (value, commits) in [("aborted", false), ("d", true)] {
            producer.write(0, value).await;
            producer.end(commits).await;
        }
        go_back(local).await;
        assert_eq!(remote.write("t", 0, &["e"]).await, 7);
        let mut records = vec![(0, "a"), (1, "b"), (2, "c"), (5, "d"), (7, "e")];
        local.await_records("t", 0, &records).await;

        cut_over(local).await;
        records.push((local.write("t", 0, &["f"]).await, "f"));
        remote.await_records("t", 0, &records).await;
        assert_eq!(local.verify("t", 0).await, (6, None));
    });
}

#[test]
fn a_new_leader_continues_the_copy() {
    on_two_clusters(1, 1, async |local, remote| {
        migrate(local, remote).await;
        let mut records = vec![(0, "a")];
        for value in ["b", "c", "d"] {
            records.push((local.write("t", 0, &[value]).await, value));
            local.nodes[0].kill();
            local.nodes[0].start();
            local.await_partitions("t", |it| it.joined && it.records_behind == Some(0)).await;
        }
        remote.await_records("t", 0, &records).await;
    });
}

#[test]
fn strays_stop_the_copy_and_are_added_once() {
    on_two_clusters(1, 1, async |local, remote| {
        migrate(local, remote).await;
        remote.write("t", 0, &["x", "y"]).await;
        local.await_partitions("t", |it| it.stopped.contains("another producer")).await;
        assert_eq!(strays(local).await, [Offset(1)]);
        assert_eq!([add_strays(local).await, add_strays(local).await], [2, 0]);
        // They have their offsets in the local log too, so the copy continues.
        local.write("t", 0, &["b"]).await;
        remote.await_records("t", 0, &[(0, "a"), (1, "x"), (2, "y"), (3, "b")]).await;
        local.await_partitions("t", |it| it.stopped.is_empty()).await;

        remote.write("t", 0, &["z"]).await;
        local.write("t", 0, &["c"]).await;
        local.await_partitions("t", |it| it.stopped.contains("another producer") && !it.joined).await;
        assert_eq!(strays(local).await, [Offset(4)]);
        assert_eq!(add_strays(local).await, 1);
        assert_eq!(strays(local).await, []);
        local.await_records("t", 0, &[(0, "a"), (1, "x"), (2, "y"), (3, "b"), (4, "c"), (5, "z")]).await;
    });
}

#[test]
fn topics_and_partitions_that_are_created_after_the_cutover_go_back_too() {
    on_two_clusters(1, 1, async |local, remote| {
        local.create_topic("own", 1, FOR_EVER).await;
        migrate(local, remote).await;
        local.create_topic("new", 1, FOR_EVER).await;
        let grown =
            CreatePartitionsTopic::default().with_name(topic_name("t")).with_count(2).with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![grown]).with_timeout_ms(10_000);
        assert_eq!(Wire::introduced(local.node()).await.ask(3, &request).await.results[0].error_code, 0);
        for (topic, partition) in [("new", 0), ("t", 1)] {
            eventually(async || local.try_produce(topic, partition, &batch(&["n"])).await).await;
            remote.await_records(topic, partition, &[(0, "n")]).await;
        }
        let status = local.await_status(|_| true).await;
        assert!(status.topics.iter().all(|topic| topic.name != "own"));
    });
}
