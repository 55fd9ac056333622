//! The locks and fetches of a member across connections, leaders and nodes.

use crate::common::wire::{Wire, batch};
use crate::common::{Node, client, on_one_node, steady_cluster};
use crate::kafka_share::{ACCEPT, EARLIEST, RELEASE, Worker, queue};
use crate::kafka_share_groups::{beat, configure, coordinator, group};
use futures::future::join_all;
use kafka_protocol::messages::ShareGroupHeartbeatRequest;
use std::time::Duration;
use strandline_kafka::requests::{create_topic, metadata_of, produce, text};
use strandline_testbed::block_on;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const LONG_LOCKS: (&str, &str) = ("share.record.lock.duration.ms", "3600000");

/// Starts three nodes that lead one partition each. Returns member `a`'s sessions, in the order of the nodes.
fn member_of_three() -> (Vec<Node>, Vec<Worker>) {
    let mut nodes = steady_cluster(3, 62);
    nodes.iter_mut().for_each(Node::start);
    let sessions = block_on(async {
        client(&nodes[0], 3).await;
        let mut wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.ask(7, &create_topic("t", 3, 3, &[])).await.topics[0].error_code, 0);
        assert_eq!(
            configure(&mut wire, &[EARLIEST, LONG_LOCKS, ("share.delivery.count.limit", "2")]).await,
            0
        );
        sleep(SECOND).await;
        let mut wire = Wire::introduced(&nodes[coordinator(&mut wire).await]).await;
        assert_eq!(beat(&mut wire, "a", 0, Some(&["t"])).await.error_code, 0);
        let topic = wire.ask(12, &metadata_of("t")).await.topics.remove(0);
        let mut sessions = Vec::new();
        for (id, node) in (1..).zip(&nodes) {
            let mut session = Worker::new(Wire::introduced(node).await, "a", topic.topic_id);
            session.partition =
                topic.partitions.iter().find(|it| it.leader_id.0 == id).unwrap().partition_index;
            sessions.push(session);
        }
        sessions
    });
    (nodes, sessions)
}

async fn send(session: &mut Worker, values: &[&str]) {
    let request = produce("t", session.partition, -1, batch(values));
    assert_eq!(session.wire.produce_until_taken(9, &request).await.error_code, 0);
}

#[test]
fn a_lock_outlasts_its_connection_and_ends_when_its_member_forgets_it_or_leaves() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let topic = queue(&mut wire, &["0", "1"]).await;
        assert_eq!(configure(&mut wire, &[LONG_LOCKS]).await, 0);
        let worker = async |member| Worker::new(Wire::introduced(node).await, member, topic);
        let mut a = worker("a").await;
        let mut b = worker("b").await;
        assert_eq!(a.take(2).await.len(), 2);
        a.wire = Wire::introduced(node).await;
        sleep(5 * SECOND).await;
        assert_eq!(b.take(2).await, []);
        assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT])]).await, 0);

        let mut a = worker("a").await;
        assert_eq!(a.take(2).await, []);
        sleep(3 * SECOND).await;
        assert_eq!(a.take(2).await, [(1, 2)]);
        assert_eq!(beat(&mut wire, "a", -1, None).await.error_code, 0);
        sleep(3 * SECOND).await;
        assert_eq!(b.take(2).await, [(1, 3)]);
    });
}

#[test]
fn a_restarted_node_passes_acknowledgements_on_to_the_new_leader() {
    let (mut nodes, mut sessions) = member_of_three();
    block_on(async {
        send(&mut sessions[0], &["0"]).await;
        assert_eq!(sessions[0].take(1).await, [(0, 1)]);
    });
    nodes[0].stop();
    nodes[0].start();
    block_on(async {
        sleep(2 * SECOND).await;
        sessions[0].wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(sessions[0].acknowledge(&[(0, 0, &[ACCEPT])]).await, 0);
        assert_ne!(sessions[0].acknowledge(&[(0, 0, &[ACCEPT])]).await, 0, "the lock has ended");
    });
}

#[test]
fn a_restarted_node_continues_the_session_of_a_busy_member_before_it_leads_again() {
    let (mut nodes, mut sessions) = member_of_three();
    block_on(async {
        send(&mut sessions[0], &["0"]).await;
        assert_eq!(sessions[0].take(1).await, [(0, 1)]);
    });
    nodes[0].stop();
    nodes[0].start();
    block_on(async {
        sleep(2 * SECOND).await;
        sessions[0].wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(sessions[0].add_partition().await, 0);
        assert_eq!(sessions[0].acknowledge(&[(0, 0, &[ACCEPT])]).await, 0);
    });
}

#[test]
fn a_busy_member_keeps_its_broker_and_its_session_through_a_restart_and_is_sent_for_metadata() {
    let (mut nodes, mut sessions) = member_of_three();
    block_on(async {
        send(&mut sessions[0], &["0"]).await;
        assert_eq!((sessions[0].take(1).await, sessions[0].take(1).await), (vec![(0, 1)], vec![]));
    });
    nodes[0].stop();
    assert_eq!(block_on(sessions[1].wire.ask(12, &metadata_of("t"))).brokers.len(), 3);
    nodes[0].start();
    block_on(async {
        sleep(15 * SECOND).await;
        let request = ShareGroupHeartbeatRequest::default().with_group_id(group());
        let request = request.with_member_id(text("a")).with_member_epoch(1);
        for responds in [true, false, true] {
            let mut wire = Wire::introduced(&nodes[coordinator(&mut sessions[1].wire).await]).await;
            assert_eq!(wire.try_ask(1, &request).await.is_some(), responds);
        }
        sessions[0].wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(sessions[0].take(1).await, []);
        sleep(4 * SECOND).await;
        assert_eq!(sessions[0].acknowledge(&[(0, 0, &[ACCEPT])]).await, 0);
    });
}

#[test]
fn empty_nodes_do_not_hold_a_member_while_another_has_a_backlog() {
    let (_nodes, mut sessions) = member_of_three();
    block_on(async {
        send(&mut sessions[0], &["job"; 11]).await;
        for offset in 0..11 {
            assert_eq!(sessions[0].take(1).await, [(offset, 1)]);
            assert_eq!(sessions[0].acknowledge(&[(offset, offset, &[ACCEPT])]).await, 0);
            let began = Instant::now();
            assert_eq!((sessions[1].take(1).await, sessions[2].take(1).await), (vec![], vec![]));
            // The first save shows the backlog, and the last one its end.
            assert!(began.elapsed() < SECOND / 50 || offset % 10 == 0, "{offset}: {:?}", began.elapsed());
            sleep(SECOND / 5 * (offset as u32 % 2)).await;
        }
        sleep(SECOND).await;
        let began = Instant::now();
        assert_eq!(sessions[1].take(1).await, []);
        assert!(began.elapsed() >= SECOND / 2);
    });
}

#[test]
fn a_member_that_asks_all_nodes_at_once_gets_one_last_delivery_at_a_time() {
    let (_nodes, mut sessions) = member_of_three();
    block_on(async {
        for session in &mut sessions {
            send(session, &["0", "1"]).await;
            assert_eq!(session.take(9).await.len(), 2);
            assert_eq!(session.acknowledge(&[(0, 1, &[RELEASE])]).await, 0);
        }
        for _ in 0..6 {
            // The other nodes see the end of the last lock only with the next heartbeat.
            sleep(SECOND / 5).await;
            let taken = join_all(sessions.iter_mut().map(|session| session.take(9))).await;
            let [(offset, 2)] = taken.concat()[..] else { panic!("{taken:?}") };
            let holder = &mut sessions[taken.iter().position(|records| !records.is_empty()).unwrap()];
            assert_eq!(holder.take(9).await, []);
            assert_eq!(holder.acknowledge(&[(offset, offset, &[ACCEPT])]).await, 0);
        }
    });
}
