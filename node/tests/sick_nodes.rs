//! One node of three is slow or cut off, with the default settings.

use crate::common::transactional::Transactional;
use crate::common::wire::{Wire, batch};
use crate::common::{Node, client, cluster, fetch_from, sdk};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::{self, MetadataRequest};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_client::{OffsetSpec, ReadOptions, TopicPartition};
use strandline_kafka::requests::{create_topic, produce, produced};
use strandline_metadata::Partition;
use strandline_metadata::slow::SlowCause;
use strandline_metadata::transactions::TransactionFlow;
use strandline_node::inspect::Inspect;
use strandline_record::BrokerId;
use strandline_storage::disk::sim::{SimFault, SimOp};
use strandline_testbed::{block_on, elapsed, run_for};
use strandline_wire::v1;

const SECOND: Duration = Duration::from_secs(1);
const SLOW: Duration = Duration::from_millis(300);
const QUICK: Duration = Duration::from_millis(50);

/// Three nodes with one partition. The node that leads the metadata at first leads the partition too.
struct ThreeNodes {
    nodes: Vec<Node>,
    views: Vec<Arc<OnceLock<Inspect>>>,
    /// Indices of the replicas' nodes.
    order: [usize; 3],
}

impl ThreeNodes {
    fn start() -> ThreeNodes {
        let mut nodes = cluster(3, 77);
        let views: Vec<_> = nodes.iter_mut().map(Node::start_observed).collect();
        block_on(client(&nodes[0], 3));
        let first = views[0].get().unwrap().raft().leader.unwrap() as usize - 1;
        let order = [0, 1, 2].map(|step| (first + step) % 3);
        let mut request = create_topic("t", -1, -1, &[]);
        let ids = order.map(|at| messages::BrokerId(at as i32 + 1));
        request.topics[0].assignments =
            vec![CreatableReplicaAssignment::default().with_broker_ids(ids.into())];
        block_on(async { Wire::introduced(&nodes[0]).await.ask(7, &request).await });
        run_for(SECOND);
        ThreeNodes { nodes, views, order }
    }

    fn first(&self) -> &Node {
        &self.nodes[self.order[0]]
    }

    fn first_id(&self) -> BrokerId {
        self.first().config.node_id
    }

    fn view(&self) -> &Inspect {
        self.views[self.order[2]].get().unwrap()
    }

    fn partition(&self) -> Arc<Partition> {
        self.view().image().partitions.values().next().unwrap().clone()
    }

    fn cause(&self) -> Option<SlowCause> {
        self.view().image().slowness(self.first_id()).map(|slowness| slowness.cause)
    }

    /// Writes one record at the leader and returns the error code.
    fn write(&self, acks: i16) -> i16 {
        let leader = &self.nodes[self.partition().leader.unwrap().0 as usize - 1];
        let request = produce("t", 0, acks, batch(&["value"]));
        let response = block_on(async { Wire::introduced(leader).await.ask(9, &request).await });
        produced(&response).unwrap().error_code
    }

    /// Writes for some seconds. Returns the longest wait, which is endless for a write that failed.
    fn write_for(&self, seconds: u32) -> Duration {
        let until = elapsed() + seconds * SECOND;
        let mut longest = Duration::ZERO;
        while elapsed() < until {
            let began = elapsed();
            longest = if self.write(-1) == 0 { longest.max(elapsed() - began) } else { Duration::MAX };
            run_for(2 * QUICK);
        }
        longest
    }

    /// The brokers, and the partition's leader, that the first node names to Kafka clients.
    fn named(&self) -> (usize, usize) {
        let request = MetadataRequest::default().with_topics(None);
        let response = block_on(async { Wire::introduced(self.first()).await.ask(9, &request).await });
        (response.brokers.len(), response.topics[0].partitions[0].leader_id.0 as usize - 1)
    }
}

#[test]
fn a_node_with_a_slow_disk_leaves_the_path_and_is_back_at_once_when_another_dies() {
    let mut three_nodes = ThreeNodes::start();
    three_nodes.first().pace().set(SLOW, SLOW);
    three_nodes.write_for(10);
    assert_eq!((three_nodes.cause(), three_nodes.partition().isr.len()), (Some(SlowCause::Disk), 2));
    assert_ne!(three_nodes.view().raft().leader, Some(three_nodes.first_id().0));
    assert!(three_nodes.write_for(2) < QUICK);

    three_nodes.nodes[three_nodes.order[1]].kill();
    run_for(8 * SECOND);
    assert!(three_nodes.partition().isr.contains(&three_nodes.first_id()));
    assert_eq!(three_nodes.write(-1), 0);
}

#[test]
fn writes_continue_within_six_seconds_when_the_disk_of_the_metadata_leader_hangs() {
    let three_nodes = ThreeNodes::start();
    three_nodes.first().pace().set(20 * SECOND, 20 * SECOND);
    let began = elapsed();
    while three_nodes.write(-1) != 0 && elapsed() - began < 10 * SECOND {
        run_for(QUICK);
    }
    assert!(elapsed() - began < 6 * SECOND, "{:?}", elapsed() - began);
}

#[test]
fn a_node_that_pauses_leaves_the_path_and_returns_by_itself() {
    let three_nodes = ThreeNodes::start();
    for _ in 0..8 {
        three_nodes.first().hang(SLOW);
        run_for(SECOND);
    }
    assert_eq!((three_nodes.cause(), three_nodes.partition().isr.len()), (Some(SlowCause::Pauses), 2));
    run_for(20 * SECOND);
    assert_eq!((three_nodes.cause(), three_nodes.partition().isr.len()), (None, 3));
}

#[test]
fn a_node_that_is_cut_off_refuses_writes_names_its_successor_and_can_still_be_read() {
    let three_nodes = ThreeNodes::start();
    assert_eq!(three_nodes.write(-1), 0);
    let mut grpc = block_on(client(three_nodes.first(), 3));
    three_nodes.order[1..].iter().for_each(|at| three_nodes.nodes[*at].hang(8 * SECOND));
    let began = elapsed();
    let not_leader = ResponseError::NotLeaderOrFollower.code();
    assert_eq!([three_nodes.write(-1), three_nodes.write(1)], [not_leader; 2]);
    assert!(elapsed() - began < 4 * SECOND);
    assert_eq!(three_nodes.named(), (2, three_nodes.order[1]));

    let topic =
        bytes::Bytes::copy_from_slice(three_nodes.view().image().topic_by_name("t").unwrap().id.0.as_bytes());
    let is_sent_away = [0, 1].map(|offset| {
        let partitions = vec![fetch_from(&topic, 0, offset)];
        let request = v1::FetchRequest { partitions, max_wait_ms: 10, ..Default::default() };
        let mut responses = block_on(grpc.fetch(futures::stream::iter([request]))).unwrap().into_inner();
        block_on(responses.message()).unwrap().unwrap().partitions[0].error.is_some()
    });
    assert_eq!(is_sent_away, [false, true]);

    run_for(10 * SECOND);
    assert_eq!((three_nodes.named().0, three_nodes.write(-1)), (3, 0));
}

#[test]
fn a_node_that_is_cut_off_sends_a_transactional_producer_away_at_once() {
    let three_nodes = ThreeNodes::start();
    let mut producer = block_on(Transactional::new(three_nodes.first(), "p", TransactionFlow::Explicit));
    three_nodes.order[1..].iter().for_each(|at| three_nodes.nodes[*at].hang(20 * SECOND));
    run_for(5 * SECOND);
    let began = elapsed();

    producer.wire = block_on(Wire::introduced(three_nodes.first()));
    let added = block_on(producer.add(3, &[("t", 0)]));
    let request = producer.produce_request(0, "value");
    let response = block_on(producer.wire.ask(9, &request));

    assert_eq!(added, [ResponseError::NotCoordinator.code()]);
    assert_eq!(produced(&response).unwrap().error_code, ResponseError::NotLeaderOrFollower.code());
    assert!(elapsed() - began < SECOND, "{:?}", elapsed() - began);
}

#[test]
fn the_sdk_uses_the_topics_of_a_node_that_is_cut_off_only_without_another_node_and_says_so() {
    let three_nodes = ThreeNodes::start();
    assert_eq!(three_nodes.write(-1), 0);
    three_nodes.order[1..].iter().for_each(|at| three_nodes.nodes[*at].hang(20 * SECOND));
    let others_return = elapsed() + 20 * SECOND;
    run_for(5 * SECOND);
    let client = sdk(&three_nodes.first().grpc());
    let admin = client.admin();
    assert_eq!(block_on(admin.describe_topic("t")).unwrap().partitions.len(), 1);
    assert!(client.unconfirmed_metadata().unwrap().contains(&three_nodes.first().grpc()));

    // Further lookups do not wait for the other nodes again.
    let began = elapsed();
    block_on(admin.list_topics()).unwrap();
    let page =
        block_on(client.read(&TopicPartition::new("t", 0), OffsetSpec::Earliest, ReadOptions::default()));
    assert_eq!(page.unwrap().records.len(), 1);
    assert!(elapsed() - began < SECOND, "{:?}", elapsed() - began);

    // The first node responds at once, and the others while the client waits for them.
    run_for(others_return - elapsed() - SLOW);
    let later = sdk(&three_nodes.first().grpc());
    block_on(later.admin().describe_topic("t")).unwrap();
    assert!(elapsed() + QUICK >= others_return, "it has taken the first response");
    assert_eq!(later.unconfirmed_metadata(), None);

    run_for(30 * SECOND);
    block_on(admin.describe_topic("t")).unwrap();
    assert_eq!(client.unconfirmed_metadata(), None);
}

#[test]
fn a_node_marks_its_metadata_as_unconfirmed_before_the_others_can_fence_it() {
    let three_nodes = ThreeNodes::start();
    let mut grpc = block_on(client(three_nodes.first(), 3));
    let request = v1::MetadataRequest { all_topics: true, ..Default::default() };
    let mut is_marked = || block_on(grpc.metadata(request.clone())).unwrap().into_inner().unconfirmed;
    three_nodes.order[1..].iter().for_each(|at| three_nodes.nodes[*at].hang(20 * SECOND));
    run_for(SECOND);
    assert!(!is_marked(), "a short silence is no reason for doubt");

    // The others count from the last heartbeat, which may have come a whole interval before the silence.
    let config = &three_nodes.first().config;
    let earliest_fence = config.broker_session_timeout - config.broker_heartbeat_interval;
    run_for(earliest_fence - SECOND - QUICK);
    assert!(is_marked());
    assert_eq!(
        three_nodes.named(),
        (3, three_nodes.order[0]),
        "the node does not consider itself cut off yet"
    );
}

#[test]
fn a_follower_that_cannot_truncate_its_log_wakes_its_readers_and_tries_again() {
    let three_nodes = ThreeNodes::start();
    assert_eq!(three_nodes.write(-1), 0);
    // The first node gets records that its successor lacks.
    three_nodes.order[1..].iter().for_each(|at| three_nodes.nodes[*at].hang(SECOND));
    assert_eq!([three_nodes.write(1), three_nodes.write(1), three_nodes.write(1)], [0; 3]);
    three_nodes.first().hang(10 * SECOND);
    run_for(8 * SECOND);
    assert_eq!(three_nodes.write(-1), 0);

    // A truncation reads the log to find the batch at which it cuts.
    let fault = SimFault::enomem(SimOp::Read).on("logs/").always();
    let failures = fault.hits();
    three_nodes.first().disk.inject(fault);
    let began = elapsed();
    while failures.count() == 0 {
        assert!(elapsed() - began < 30 * SECOND, "the node has not tried to truncate its log");
        run_for(QUICK);
    }
    let view = three_nodes.views[three_nodes.order[0]].get().unwrap();
    let tp = *view.image().partitions.keys().next().unwrap();
    for _ in 0..2 {
        let before = failures.count();
        let wake_up = view.next_wake_up(tp).unwrap();
        block_on(async { tokio::time::timeout(5 * SECOND, wake_up).await }).expect("the reader is woken");
        assert!(failures.count() > before, "a failed truncation has woken it");
    }

    three_nodes.first().disk.clear_faults();
    run_for(20 * SECOND);
    assert!(three_nodes.partition().isr.contains(&three_nodes.first_id()));
}

#[test]
fn the_survivor_of_dead_processes_still_names_itself() {
    let mut three_nodes = ThreeNodes::start();
    for at in [three_nodes.order[1], three_nodes.order[2]] {
        three_nodes.nodes[at].kill();
    }
    run_for(5 * SECOND);
    assert_eq!(three_nodes.named(), (3, three_nodes.order[0]));
}

#[test]
fn a_slow_node_sends_a_transactional_producer_to_another_one() {
    let three_nodes = ThreeNodes::start();
    let mut producer = block_on(Transactional::new(three_nodes.first(), "p", TransactionFlow::Explicit));
    assert_eq!(block_on(producer.add_group(3)), 0);
    for _ in 0..8 {
        three_nodes.first().hang(SLOW);
        run_for(SECOND);
    }
    assert_eq!(three_nodes.cause(), Some(SlowCause::Pauses));
    block_on(async {
        let codes = [producer.add_group(3).await, producer.try_end(true).await];
        assert_eq!(codes, [ResponseError::NotCoordinator.code(); 2]);
        producer.wire = Wire::introduced(&three_nodes.nodes[three_nodes.order[1]]).await;
        producer.end(true).await;
    });
}

#[test]
fn a_coordinator_that_is_cut_off_ends_the_joins_that_wait() {
    let three_nodes = ThreeNodes::start();
    let mut any = block_on(client(three_nodes.first(), 3));
    let find = v1::FindCoordinatorRequest { group: "g".into() };
    let at = block_on(any.find_coordinator(find)).unwrap().into_inner().broker_id as usize - 1;
    let mut coordinator = block_on(client(&three_nodes.nodes[at], 3));
    for step in [1, 2] {
        three_nodes.nodes[(at + step) % 3].hang(20 * SECOND);
    }
    let join = v1::JoinGroupRequest {
        group: "g".into(),
        instance_id: "static".into(),
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer".into(),
        protocols: vec![v1::GroupProtocol { name: "range".into(), ..Default::default() }],
        ..Default::default()
    };
    let began = elapsed();
    let error = block_on(coordinator.join_group(join)).unwrap().into_inner().error.unwrap();
    assert_eq!(error.code(), v1::ErrorCode::NotCoordinator);
    assert!(elapsed() - began < 5 * SECOND, "{:?}", elapsed() - began);
}

#[test]
fn a_slightly_slower_follower_returns_to_the_isr_while_writes_continue() {
    let three_nodes = ThreeNodes::start();
    let follower = &three_nodes.nodes[three_nodes.order[1]];
    follower.pace().set(QUICK, QUICK);
    follower.hang(5 * SECOND);
    run_for(4 * SECOND + 10 * QUICK);
    assert_eq!(three_nodes.partition().isr.len(), 2);
    let request = produce("t", 0, 1, batch(&["value"]));
    block_on(async {
        let mut wire = Wire::introduced(three_nodes.first()).await;
        let until = elapsed() + 5 * SECOND;
        while three_nodes.partition().isr.len() < 3 {
            assert!(elapsed() < until, "the follower stays out");
            wire.ask(9, &request).await;
        }
    });
}
