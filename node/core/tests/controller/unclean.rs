//! Elections that may lose records.

use super::{Fixture, fixture};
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
    let mut fixture = fixture(cluster);
    assert_eq!(fixture.pass(10_000), [], "the topic does not allow it");
    fixture.cluster.configure("unclean.leader.election.enable", "true");
    let unclean = Command::ElectLeader { tp: tp(0), kind: Election::Unclean };
    assert_eq!(fixture.pass(900), [unclean], "nodes of the first version know no other");
    fixture.cluster.apply(upgrade());
    fixture.logs = BTreeMap::from([(3, (Some(1), 5))]);
    assert_eq!(fixture.carry_on(2_000), [recovery(&fixture, 3)]);
    assert_eq!(fixture.cluster.partition(0).leader, Some(id(3)));
    assert_eq!(fixture.pass(1_000), []);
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
fn all_killed() -> Fixture {
    let mut cluster = Cluster::of(3);
    cluster.apply(upgrade());
    cluster.topic(&[&[1, 2, 3]], &[("flush", "os")]);
    for broker in 1..=3 {
        cluster.register(broker, None);
    }
    assert_eq!((cluster.partition(0).isr.len(), cluster.partition(0).elr.len()), (0, 0));
    fixture(cluster)
}

#[test]
fn when_all_nodes_were_killed_the_most_complete_log_leads_once_every_member_is_back() {
    let mut fixture = all_killed();
    fixture.cluster.unfence(1);
    fixture.cluster.unfence(2);
    // The epoch counts before the length: the additional records of 1 were never agreed on.
    fixture.logs = BTreeMap::from([(1, (Some(1), 90)), (2, (Some(2), 70)), (3, (Some(2), 71))]);
    assert_eq!(fixture.pass(60_000), [], "3 may have more");
    fixture.cluster.unfence(3);
    assert_eq!(fixture.carry_on(1_000), [recovery(&fixture, 3)]);
    assert_eq!(fixture.cluster.partition(0).leader, Some(id(3)));
}

#[test]
fn a_replica_that_left_the_isr_before_all_were_killed_is_not_waited_for() {
    let mut fixture = all_killed();
    fixture.cluster.unfence(2);
    fixture.cluster.unfence(3);
    fixture.logs = BTreeMap::from([(2, (Some(2), 70)), (3, (Some(2), 70))]);
    assert_eq!(fixture.carry_on(1_000), [recovery(&fixture, 2)], "of equal logs the first in the list");
}

#[test]
fn a_replica_that_does_not_report_its_log_end_delays_an_election_only_for_a_while() {
    let mut cluster = Cluster::of(3);
    cluster.apply(upgrade());
    cluster.topic(&[&[1, 2, 3]], &[("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")]);
    [3, 2, 1].into_iter().for_each(|broker| cluster.fence(broker));
    cluster.unfence(2);
    cluster.unfence(3);
    let mut fixture = fixture(cluster);
    fixture.logs = BTreeMap::from([(3, (None, 0))]);
    assert_eq!(fixture.carry_on(7_900), []);
    assert_eq!(fixture.carry_on(1_000), [recovery(&fixture, 3)]);
}

/// The RecoverPartition command that makes `leader` the leader of the partition as it is now.
fn recovery(fixture: &Fixture, leader: u64) -> Command {
    let partition_epoch = fixture.cluster.partition(0).partition_epoch;
    Command::RecoverPartition {
        tp: tp(0),
        partition_epoch: strandline_record::PartitionEpoch(partition_epoch.0 - 1),
        leader: id(leader),
        broker_epoch: fixture.cluster.epoch(leader),
        ordered: false,
    }
}
