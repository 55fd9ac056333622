//! The check whether a node can be stopped safely: [`Admin::can_stop`].

use super::Admin;
use super::cluster::ClusterStatus;
use super::nodes::{DiskHealth, NodeStatus};
use super::replicas::TopicReplication;
use crate::error::{Error, Result};
use crate::metadata::{PartitionDescription, TopicDescription};
use crate::types::TopicPartition;
use std::collections::BTreeMap;

/// How often the partitions are counted before a difference counts as a missing right.
const COUNTS: usize = 3;
/// `min.insync.replicas` of a topic without its own value. Another default of the nodes becomes the topic's own.
const DEFAULT_MINIMUM: usize = 2;

/// The consequences of stopping a node. Returned by [`Admin::can_stop`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StopCheck {
    /// Partitions that would have no leader, because no other replica is in sync.
    pub lose_leader: Vec<TopicPartition>,
    /// Partitions that would refuse writes with `acks=all`, because too few replicas would be in sync.
    pub refuse_writes: Vec<TopicPartition>,
    /// Partitions whose only replica is on the node. They have no leader while it is down, whenever it stops.
    pub only_replica: Vec<TopicPartition>,
    /// Whether the metadata would have no majority: no failed leader would be replaced.
    pub loses_majority: bool,
}

impl StopCheck {
    /// Whether the stop interrupts nothing.
    pub fn is_harmless(&self) -> bool {
        *self == StopCheck::default()
    }
}

impl Admin {
    /// Returns what the stop of a node would interrupt now. Other nodes count only if they answer, because the
    /// cluster takes seconds to give up one that hangs. A node that is down already interrupts nothing more.
    ///
    /// The answer reserves nothing: two callers may each be told that another node can stop.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`; `CLUSTER_NOT_READY` if no majority confirms the state; `ACCESS_DENIED` if the user may not
    /// describe all topics.
    pub async fn can_stop(&self, node: u64) -> Result<StopCheck> {
        // The slowest question first, so that the in-sync replicas are the newest part of the answer.
        let nodes = self.describe_nodes().await?;
        let replication = self.replication(&[]).await?;
        let mut counts = 0;
        let (topics, status, described) = loop {
            let topics = self.list_confirmed_topics().await?;
            let status = self.cluster_status().await?;
            let described: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
            counts += 1;
            // A topic may be created between the two answers.
            if described >= status.partitions as usize || counts == COUNTS {
                break (topics, status, described);
            }
        };
        let refuse = |code: crate::ErrorCode, message: String| {
            let wire = strandline_wire::v1::Error { code: code as i32, message, ..Default::default() };
            Err(Error::from_wire(Some(&wire)).expect("not success"))
        };
        if !status.brokers.iter().any(|broker| broker.id == node) {
            return refuse(crate::ErrorCode::NodeNotFound, format!("node {node} is not in the cluster"));
        }
        if !status.confirmed {
            return refuse(
                crate::ErrorCode::ClusterNotReady,
                "no majority of the voters confirms the state of the cluster".to_owned(),
            );
        }
        if described < status.partitions as usize {
            let message =
                format!("this user may describe only {described} of {} partitions", status.partitions);
            return refuse(crate::ErrorCode::AccessDenied, message);
        }
        Ok(check(node, &status, &disks(&nodes), &topics, &replication))
    }
}

/// The disk of each node that has answered.
fn disks(nodes: &[NodeStatus]) -> BTreeMap<u64, DiskHealth> {
    nodes.iter().filter_map(|node| Some((node.id, node.report.as_ref()?.disk.health))).collect()
}

fn check(
    node: u64,
    status: &ClusterStatus,
    disks: &BTreeMap<u64, DiskHealth>,
    topics: &[TopicDescription],
    replication: &BTreeMap<String, TopicReplication>,
) -> StopCheck {
    let mut found = StopCheck::default();
    let in_service = |id: u64| status.brokers.iter().any(|broker| broker.id == id && !broker.fenced);
    let works = |id: u64| id != node && disks.get(&id).is_some_and(|disk| *disk != DiskHealth::Stalled);
    let serves = |id: u64| works(id) && in_service(id);
    let takes_records = |id: u64| serves(id) && disks.get(&id) != Some(&DiskHealth::Full);
    // A node that is out of service, such as one that starts, may be the one whose vote makes the majority.
    let runs = in_service(node) || disks.contains_key(&node);
    let votes = status.voters.iter().filter(|id| if runs { serves(**id) } else { works(**id) }).count();
    found.loses_majority = status.voters.contains(&node) && votes <= status.voters.len() / 2;
    for topic in topics {
        for (at, partition) in topic.partitions.iter().enumerate() {
            let is_about_to_lead = runs && partition.leader.is_none() && partition.elr.contains(&node);
            if !partition.isr.contains(&node) && !is_about_to_lead {
                continue;
            }
            let needed = match replication.get(&*topic.name).and_then(|known| known.minimums.get(at)) {
                Some(minimum) => *minimum as usize,
                None => presumed_minimum(topic, partition),
            };
            let list = if partition.replicas.len() == 1 {
                &mut found.only_replica
            } else if !partition.isr.iter().any(|id| serves(*id)) {
                &mut found.lose_leader
            } else if partition.isr.iter().filter(|id| takes_records(**id)).count() < needed {
                &mut found.refuse_writes
            } else {
                continue;
            };
            list.push(TopicPartition::new(topic.name.clone(), partition.partition));
        }
    }
    found
}

/// The minimum of a partition if the cluster has not named it: the node that answered runs an older release, as it
/// may during an upgrade, or the topic is new.
fn presumed_minimum(topic: &TopicDescription, partition: &PartitionDescription) -> usize {
    let own = topic.configs.get("min.insync.replicas").and_then(|value| value.parse().ok());
    own.unwrap_or(DEFAULT_MINIMUM).min(partition.replicas.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::fixtures::{self, topic};

    const ALL: [u64; 3] = [1, 2, 3];

    fn answering(nodes: &[u64]) -> BTreeMap<u64, DiskHealth> {
        nodes.iter().map(|id| (*id, DiskHealth::Healthy)).collect()
    }

    fn status(running: &[u64]) -> ClusterStatus {
        let mut status = fixtures::status();
        status.brokers.iter_mut().for_each(|broker| broker.fenced = !running.contains(&broker.id));
        status
    }

    #[test]
    fn a_stop_is_harmless_while_enough_others_are_in_sync() {
        let partition = || vec![TopicPartition::new("t", 0)];
        let nothing = StopCheck::default();
        let refuses = StopCheck { refuse_writes: partition(), ..StopCheck::default() };
        let leaderless = StopCheck { lose_leader: partition(), ..StopCheck::default() };
        let single = StopCheck { only_replica: partition(), ..StopCheck::default() };
        for (replicas, isr, minimum, expected) in [
            (&[1, 2, 3][..], &[1, 2, 3][..], 2, &nothing),
            (&[1, 2, 3], &[1, 3], 2, &refuses),
            (&[1, 2, 3], &[1, 2], 2, &nothing),
            (&[1, 3], &[1, 3], 1, &nothing),
            (&[1, 3], &[3], 1, &leaderless),
            (&[3], &[3], 1, &single),
        ] {
            let known = TopicReplication { minimums: vec![minimum], ..TopicReplication::default() };
            let replication = [("t".to_owned(), known)].into();
            let found = check(3, &status(&ALL), &answering(&ALL), &[topic(replicas, isr)], &replication);
            assert_eq!(&found, expected, "{replicas:?} {isr:?}");
        }
    }

    #[test]
    fn the_last_spare_voter_must_not_stop_and_a_node_that_is_down_may() {
        let check = |in_service: &[u64], answer: &[u64]| {
            check(3, &status(in_service), &answering(answer), &[], &BTreeMap::new())
        };
        assert!(check(&ALL, &ALL).is_harmless() && check(&[1, 2], &[1, 2]).is_harmless());
        assert!(check(&[1], &[1, 2]).is_harmless(), "node 3 is down, and node 2 starts");
        assert!(check(&[1, 3], &[1, 3]).loses_majority);
        assert!(check(&[1], &[1, 3]).loses_majority, "node 3 starts, and its vote is needed");
    }

    #[test]
    fn a_replica_that_hangs_or_has_no_room_does_not_count() {
        let check = |disks: BTreeMap<u64, DiskHealth>| {
            let found = check(3, &status(&ALL), &disks, &[topic(&ALL, &ALL)], &BTreeMap::new());
            (found.refuse_writes.len(), found.loses_majority)
        };
        let with = |disk| answering(&ALL).into_iter().chain([(2, disk)]).collect();
        assert_eq!(check(with(DiskHealth::Slow)), (0, false));
        assert_eq!(check(with(DiskHealth::Full)), (1, false));
        assert_eq!(check(with(DiskHealth::Stalled)), (1, true));
        assert_eq!(check(answering(&[1, 3])), (1, true));
    }

    #[test]
    fn the_minimum_holds_although_an_older_node_does_not_name_it() {
        let refuses = |isr: &[u64], own: Option<&str>| {
            let mut topic = topic(&ALL, isr);
            topic.configs.extend(own.map(|value| ("min.insync.replicas".to_owned(), value.to_owned())));
            let replication = [("t".to_owned(), TopicReplication::default())].into();
            !check(3, &status(&ALL), &answering(&ALL), &[topic], &replication).refuse_writes.is_empty()
        };
        assert!(refuses(&[1, 3], None) && refuses(&ALL, Some("3")));
        assert!(!refuses(&ALL, None) && !refuses(&[1, 3], Some("1")));
    }

    #[test]
    fn a_node_that_starts_must_not_stop_if_a_partition_waits_for_it() {
        let mut waits = topic(&[1, 3], &[]);
        waits.partitions[0].elr = vec![3];
        let check = |answer: &[u64]| {
            check(3, &status(&[1, 2]), &answering(answer), std::slice::from_ref(&waits), &BTreeMap::new())
        };
        assert_eq!(check(&ALL).lose_leader.len(), 1);
        assert!(check(&[1, 2]).is_harmless());
    }
}
