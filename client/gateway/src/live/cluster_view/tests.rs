use super::*;
use crate::live::meters::Reading;
use crate::live::traffic::MAX_POINTS;
use serde_json::Value;
use strandline_client::{LogExtent, PartitionDescription, TopicId};
use tokio::time::Instant;

fn broker(id: u64) -> Broker {
    Broker {
        id,
        grpc: format!("node-{id}:7070"),
        peer: String::new(),
        kafka: String::new(),
        http: String::new(),
        rack: String::new(),
        fenced: false,
        draining: false,
        epoch: 1,
    }
}

fn partition(number: i32, leader: u64) -> PartitionDescription {
    PartitionDescription {
        partition: number,
        leader: Some(leader),
        leader_epoch: 1,
        partition_epoch: 1,
        replicas: vec![1, 2, 3],
        isr: vec![1, 2, 3],
        elr: Vec::new(),
        reassignment: Vec::new(),
    }
}

fn topic(name: &str, partitions: i32) -> TopicDescription {
    TopicDescription {
        name: name.into(),
        id: TopicId::default(),
        partitions: (0..partitions).map(|number| partition(number, number as u64 % 3 + 1)).collect(),
        configs: BTreeMap::new(),
    }
}

fn at(index: u64, topics: Vec<TopicDescription>) -> NodeView {
    NodeView {
        cluster_id: "c".into(),
        metadata_index: index,
        controller: Some(1),
        brokers: vec![broker(1), broker(2), broker(3)],
        topics,
    }
}

/// Responses of all three nodes, with the same metadata index.
fn all(index: u64) -> BTreeMap<u64, Result<NodeView, NodeError>> {
    (1..=3).map(|id| (id, Ok(at(index, Vec::new())))).collect()
}

fn refused() -> Result<NodeView, NodeError> {
    Err(NodeError { error: "connection refused".into(), timed_out: false })
}

fn slow() -> Result<NodeView, NodeError> {
    Err(NodeError { error: "did not respond".into(), timed_out: true })
}

fn started(partitions: i32) -> ClusterView {
    let mut cluster = ClusterView::default();
    cluster.apply_node_views(0, BTreeMap::new(), vec![at(1, Vec::new())]).expect("the cluster was found");
    cluster.apply_topics(0, at(1, vec![topic("t", partitions)]), BTreeMap::new()).expect("it has a topic");
    cluster
}

fn value(message: Option<Vec<u8>>) -> Value {
    serde_json::from_slice(&message.expect("a message")).unwrap()
}

fn kinds(message: &Value) -> Vec<String> {
    let event = |event: &Value| {
        let more = event.get("state").or(event.get("partition")).or(event.get("more")).or(event.get("to"));
        format!("{} {}", event["kind"].as_str().unwrap(), more.unwrap())
    };
    message["events"].as_array().unwrap().iter().map(event).collect()
}

fn tp(partition: i32) -> TopicPartition {
    TopicPartition::new("t", partition)
}

#[test]
fn a_node_that_refuses_connections_is_silent_before_it_is_fenced() {
    let mut cluster = started(3);
    assert_eq!(cluster.apply_node_views(100, all(1), Vec::new()), None, "no message without a change");
    let mut responses = all(1);
    responses.insert(3, refused());
    let change = value(cluster.apply_node_views(300, responses.clone(), Vec::new()));
    let node = &change["cluster"]["nodes"][2];
    assert_eq!((&node["state"], &node["answers"]), (&"serving".into(), &false.into()), "{node}");
    assert_eq!((&node["silentSince"], &node["error"]), (&300.into(), &"connection refused".into()));
    assert_eq!(kinds(&change), ["node \"silent\""]);
    assert_eq!(cluster.apply_node_views(500, responses.clone(), Vec::new()), None, "it is still silent");

    let mut fenced = at(2, Vec::new());
    fenced.brokers[2].fenced = true;
    responses.insert(1, Ok(fenced));
    let change = value(cluster.apply_node_views(700, responses, Vec::new()));
    assert_eq!(change["cluster"]["nodes"][2]["state"], "fenced");
    assert_eq!(kinds(&change), ["node \"fenced\""]);
    assert!(cluster.topics_are_stale());

    let change = value(cluster.apply_node_views(900, all(3), Vec::new()));
    assert_eq!(kinds(&change), ["node \"answering\"", "node \"serving\""]);
}

#[test]
fn a_slow_node_is_silent_only_after_two_timeouts() {
    let mut cluster = started(1);
    let mut responses = all(1);
    responses.insert(2, slow());
    assert_eq!(cluster.apply_node_views(100, responses.clone(), Vec::new()), None);
    assert_eq!(cluster.apply_node_views(200, all(1), Vec::new()), None, "it was only slow");
    assert_eq!(cluster.apply_node_views(300, responses.clone(), Vec::new()), None);
    assert_eq!(kinds(&value(cluster.apply_node_views(400, responses, Vec::new()))), ["node \"silent\""]);
}

#[test]
fn an_unreachable_cluster_is_reported_and_its_data_is_kept() {
    let mut cluster = started(3);
    let nobody: BTreeMap<_, _> = (1..=3).map(|id| (id, refused())).collect();
    let change = value(cluster.apply_node_views(100, nobody, Vec::new()));
    assert_eq!(change["cluster"]["reachable"], false);
    assert_eq!(change["cluster"]["partitions"], 3);
    assert_eq!(change["cluster"]["nodes"].as_array().unwrap().len(), 3);
    assert!(!cluster.topics_are_stale(), "no node can be queried");
}

#[test]
fn elections_and_isr_changes_are_derived_from_two_states() {
    let mut cluster = started(3);
    let mut moved = topic("t", 3);
    moved.partitions[0].leader = Some(2);
    moved.partitions[0].leader_epoch = 2;
    moved.partitions[0].isr = vec![2, 3];
    moved.partitions[1].isr = vec![1, 2];
    let version = cluster.version;
    let change = value(cluster.apply_topics(50, at(2, vec![moved.clone()]), BTreeMap::new()));
    assert_eq!(kinds(&change), ["election 0", "isr 0", "isr 1"]);
    let election = &change["events"][0];
    assert_eq!((&election["from"], &election["to"], &election["epoch"]), (&1.into(), &2.into(), &2.into()));
    assert_eq!(change["events"][1]["left"], serde_json::json!([1]));
    assert_eq!(change["cluster"]["underReplicated"], 2);
    assert_eq!(change["cluster"]["version"], version + 1);
    assert_eq!(change["cluster"]["nodes"][1]["leads"], 2);

    assert_eq!(
        cluster.apply_topics(60, at(1, vec![topic("t", 3)]), BTreeMap::new()),
        None,
        "an older view changes nothing"
    );
    assert_eq!(cluster.under_replicated, 2);
    let (rows, total) =
        cluster.partitions(&PartitionFilter { under_replicated: true, ..Default::default() }, 0, 1);
    assert_eq!((rows.len(), rows[0].partition, total), (1, 0, 2));
}

#[test]
fn the_failure_of_a_node_with_a_thousand_partitions_is_a_small_message() {
    let mut cluster = started(1000);
    let mut moved = topic("t", 1000);
    for partition in &mut moved.partitions {
        (partition.leader, partition.leader_epoch, partition.isr) = (None, 2, vec![2, 3]);
    }
    let message = cluster.apply_topics(50, at(2, vec![moved]), BTreeMap::new()).unwrap();
    assert!(message.len() < 6_000, "{} bytes", message.len());
    let change = value(Some(message));
    assert_eq!(kinds(&change).iter().filter(|kind| kind.starts_with("elections")).count(), 1);
    assert_eq!(change["cluster"]["leaderless"], 1000);
    let snapshot = cluster.snapshot();
    assert!(snapshot.len() < 10_000, "{} bytes", snapshot.len());
}

#[test]
fn history_and_events_are_bounded() {
    let mut cluster = started(1);
    for second in 0..2_000 {
        cluster.traffic.tick(Instant::now(), second * 1000, Reading::default());
        let mut responses = all(1);
        if second % 2 == 0 {
            responses.insert(2, refused());
        }
        cluster.apply_node_views(second * 1000, responses, Vec::new());
    }
    assert_eq!((cluster.traffic.history().len(), cluster.events.len()), (MAX_POINTS, MAX_EVENTS));
    assert!(cluster.snapshot().len() < 64 << 10, "{} bytes", cluster.snapshot().len());
}

#[test]
fn a_recreated_topic_starts_with_new_figures() {
    let mut cluster = started(1);
    cluster.traffic.update_extents(Instant::now(), [(tp(0), LogExtent::new(0, 100))].into());
    assert_eq!(cluster.topics("", 0, 1).0[0].end, 100);
    let mut again = topic("t", 1);
    again.id = TopicId(uuid(7));
    let change = value(cluster.apply_topics(5, at(2, vec![again]), BTreeMap::new()));
    assert_eq!(kinds(&change), ["topic \"replaced\""]);
    assert_eq!(cluster.topics("", 0, 1).0[0].end, 0);
}

fn uuid(byte: u8) -> uuid::Uuid {
    uuid::Uuid::from_bytes([byte; 16])
}

#[test]
fn missing_replicas_are_counted_from_the_intended_number() {
    let mut cluster = started(2);
    let intended = BTreeMap::from([("t".to_owned(), vec![3, 4])]);
    let change = value(cluster.apply_topics(5, at(2, vec![topic("t", 2)]), intended));
    assert_eq!(change["cluster"]["underReplicated"], 1);
    let filter = PartitionFilter { under_replicated: true, ..Default::default() };
    assert_eq!(cluster.partitions(&filter, 0, 9).0[0].partition, 1);
}

#[test]
fn slow_responses_do_not_make_the_cluster_unreachable() {
    let mut cluster = started(3);
    for round in 1..50 {
        assert_eq!(cluster.apply_node_views(round * 300, BTreeMap::new(), Vec::new()), None, "all still run");
    }
    let timeouts: BTreeMap<_, _> = (1..=3).map(|id| (id, slow())).collect();
    assert_eq!(cluster.apply_node_views(20_000, timeouts.clone(), Vec::new()), None);
    let change = value(cluster.apply_node_views(22_000, timeouts, Vec::new()));
    assert_eq!(change["cluster"]["reachable"], false, "each node is silent");
    assert_eq!(cluster.apply_node_views(22_300, BTreeMap::new(), Vec::new()), None, "until one responds");
}

#[test]
fn a_diagnosis_is_current_only_while_nothing_has_changed_since_it_began() {
    let diagnosed = || {
        let mut cluster = started(3);
        cluster.diagnosed = Some((cluster.health_state(), 0));
        cluster.apply_node_views(100, all(1), Vec::new());
        assert!(cluster.is_diagnosis_current());
        cluster
    };
    let mut late = all(1);
    late.remove(&3);
    let mut killed = all(1);
    killed.insert(3, refused());
    for (wall_ms, responses) in [(200, late), (200, killed), (31_000, all(1))] {
        let mut cluster = diagnosed();
        cluster.apply_node_views(wall_ms, responses, Vec::new());
        assert!(!cluster.is_diagnosis_current());
    }

    let mut cluster = diagnosed();
    let mut shrunk = topic("t", 3);
    shrunk.partitions[0].isr = vec![1, 2];
    cluster.apply_topics(200, at(2, vec![shrunk]), BTreeMap::new());
    assert!(!cluster.is_diagnosis_current());
}
