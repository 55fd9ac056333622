//! Elections that may lose records.

use super::{Led, led};
use crate::common::{self, Cluster, id, tp};
use std::collections::BTreeMap;
use strandline_core::controller::unclean_election_command;
use strandline_metadata::{Command, Election, MetadataVersion, Response};

#[test]
fn an_unclean_election_needs_permission_a_delay_and_no_better_candidate() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3]], &[]);
    [3, 2, 1].into_iter().for_each(|broker| cluster.fence(broker));
    cluster.unfence(3);
    assert_eq!(cluster.partition(0).leader, None, "3 left an ISR that sufficed");
    let mut led = led(cluster);
    assert_eq!(led.pass(10_000), [], "the topic does not allow it");
    led.cluster.configure("unclean.leader.election.enable", "true");
    let unclean = Command::ElectLeader { tp: tp(0), kind: Election::Unclean };
    assert_eq!(led.pass(900), [unclean], "nodes of the first version know no other");
    led.cluster.apply(upgrade());
    led.logs = BTreeMap::from([(3, (Some(1), 5))]);
    assert_eq!(led.carry_on(2_000), [recovery(&led, 3)]);
    assert_eq!(led.cluster.partition(0).leader, Some(id(3)));
    assert_eq!(led.pass(1_000), []);
}

#[test]
fn an_operator_may_order_an_unclean_election_whatever_the_topic_allows() {
    for before in [None, Some("false")] {
        let mut cluster = Cluster::of(3);
        cluster.topic(&[&[1, 2, 3]], &[]);
        before.iter().for_each(|value| cluster.configure("unclean.leader.election.enable", value));
        let configs = |cluster: &Cluster| cluster.image.topics.get(&common::TOPIC).unwrap().configs.clone();
        let allowed = configs(&cluster);
        [3, 2, 1].into_iter().for_each(|broker| cluster.fence(broker));
        cluster.unfence(3);
        let order = unclean_election_command(&cluster.image, tp(0)).unwrap();
        let (Response::Batch(responses), _) = cluster.apply(order) else {
            panic!("a batch has a batch of answers")
        };
        assert!(matches!(responses[1], Response::Partition(_)), "{responses:?}");
        assert_eq!(cluster.partition(0).leader, Some(id(3)));
        assert_eq!(configs(&cluster), allowed, "it was for this once");
    }
}

fn upgrade() -> Command {
    Command::SetMetadataVersion { version: MetadataVersion::V2 }
}

/// All replicas were killed at once, and records were acknowledged before they were flushed.
fn all_killed() -> Led {
    let mut cluster = Cluster::of(3);
    cluster.apply(upgrade());
    cluster.topic(&[&[1, 2, 3]], &[("flush", "os")]);
    for broker in 1..=3 {
        cluster.register(broker, None);
    }
    assert_eq!((cluster.partition(0).isr.len(), cluster.partition(0).elr.len()), (0, 0));
    led(cluster)
}

#[test]
fn when_all_nodes_were_killed_the_most_complete_log_leads_once_every_member_is_back() {
    let mut led = all_killed();
    led.cluster.unfence(1);
    led.cluster.unfence(2);
    // The epoch counts before the length: the additional records of 1 were never agreed on.
    led.logs = BTreeMap::from([(1, (Some(1), 90)), (2, (Some(2), 70)), (3, (Some(2), 71))]);
    assert_eq!(led.pass(60_000), [], "3 may have more");
    led.cluster.unfence(3);
    assert_eq!(led.carry_on(1_000), [recovery(&led, 3)]);
    assert_eq!(led.cluster.partition(0).leader, Some(id(3)));
}

#[test]
fn a_replica_that_left_the_isr_before_all_were_killed_is_not_waited_for() {
    let mut led = all_killed();
    led.cluster.unfence(2);
    led.cluster.unfence(3);
    led.logs = BTreeMap::from([(2, (Some(2), 70)), (3, (Some(2), 70))]);
    assert_eq!(led.carry_on(1_000), [recovery(&led, 2)], "of equal logs the first in the list");
}

#[test]
fn a_replica_that_does_not_report_its_log_end_delays_an_election_only_for_a_while() {
    let mut cluster = Cluster::of(3);
    cluster.apply(upgrade());
    cluster.topic(&[&[1, 2, 3]], &[("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")]);
    [3, 2, 1].into_iter().for_each(|broker| cluster.fence(broker));
    cluster.unfence(2);
    cluster.unfence(3);
    let mut led = led(cluster);
    led.logs = BTreeMap::from([(3, (None, 0))]);
    assert_eq!(led.carry_on(7_900), []);
    assert_eq!(led.carry_on(1_000), [recovery(&led, 3)]);
}

/// The RecoverPartition command that makes `leader` the leader of the partition as it is now.
fn recovery(led: &Led, leader: u64) -> Command {
    let partition_epoch = led.cluster.partition(0).partition_epoch;
    Command::RecoverPartition {
        tp: tp(0),
        partition_epoch: strandline_record::PartitionEpoch(partition_epoch.0 - 1),
        leader: id(leader),
        broker_epoch: led.cluster.epoch(leader),
        ordered: false,
    }
}
