//! The check whether a node or a rack can be stopped safely: [`Admin::can_stop`].

use super::Admin;
use crate::doctor::{count, some};
use crate::error::{Error, ErrorCode, Result};
use crate::types::TopicPartition;
use crate::verdict::{Verdict, survey};

/// The consequences of stopping a node or a rack. Returned by [`Admin::can_stop`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StopCheck {
    /// Partitions that would have no leader, because no other replica is in sync.
    pub lose_leader: Vec<TopicPartition>,
    /// Partitions that would refuse writes with `acks=all`, because too few replicas would be in sync.
    pub refuse_writes: Vec<TopicPartition>,
    /// Partitions whose only replica is on the node. They have no leader while it is down, whenever it stops.
    pub only_replica: Vec<TopicPartition>,
    /// Partitions that would have fewer replicas with all records than `min.insync.replicas`, because another one is
    /// still copying damaged offsets.
    pub too_few_whole: Vec<TopicPartition>,
    /// Whether the metadata would have no majority: no failed leader would be replaced.
    pub loses_majority: bool,
    /// The faults of other nodes that make clients fail, in words, such as a wrong advertised address. The stop would
    /// move more work to those nodes, and a rolling restart may spread the mistake. Empty for a node that has such a fault
    /// itself, because the cure may need its restart.
    pub other_faults: Vec<String>,
}

impl StopCheck {
    /// Whether the stop interrupts nothing.
    pub fn is_harmless(&self) -> bool {
        *self == StopCheck::default()
    }

    /// Says in words what the stop would interrupt; empty if it is harmless.
    pub fn reasons(&self) -> Vec<String> {
        let lists = [
            (&self.lose_leader, "would have no leader, because no other replica is in sync"),
            (
                &self.refuse_writes,
                "would refuse writes with acks=all, because too few replicas would be in sync",
            ),
            (&self.too_few_whole, "would have too few whole copies, because another replica lacks records"),
            (&self.only_replica, "would have no leader, because there is no other replica"),
        ];
        let mut reasons = Vec::new();
        for (partitions, why) in lists {
            if !partitions.is_empty() {
                reasons.push(format!("{} {why}: {}", count(partitions.len(), "partition"), some(partitions)));
            }
        }
        if self.loses_majority {
            reasons.push(
                "the metadata would have no majority: no failed leader would be replaced, and nothing could be changed"
                    .to_owned(),
            );
        }
        for fault in &self.other_faults {
            reasons.push(format!("another fault must be cured first: {fault}"));
        }
        reasons
    }
}

impl Admin {
    /// Returns what the stop of a node would interrupt now. Other nodes count only if they respond, because the
    /// cluster takes seconds to give up one that hangs. A node that is down already interrupts nothing more.
    ///
    /// The response reserves nothing: two callers may each be told that another node can stop.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`; `CLUSTER_NOT_READY` if no majority confirms the state; `ACCESS_DENIED` if the user may not
    /// describe all topics.
    pub async fn can_stop(&self, node: u64) -> Result<StopCheck> {
        let check = self.complete_verdict().await?.node_losses.remove(&node);
        check.ok_or_else(|| refusal(ErrorCode::NodeNotFound, format!("node {node} is not in the cluster")))
    }

    /// Like [`can_stop`](Self::can_stop), for all nodes with this `broker.rack` together. Nodes without a rack count as
    /// members, because they may be in it.
    ///
    /// # Errors
    /// Those of [`can_stop`](Self::can_stop); `NODE_NOT_FOUND` if no node is in this rack.
    pub async fn can_stop_rack(&self, rack: &str) -> Result<StopCheck> {
        let mut losses = self.complete_verdict().await?.rack_losses;
        if let Some(check) = losses.remove(rack) {
            return Ok(check);
        }
        let racks: Vec<String> = losses.into_keys().collect();
        let known = if racks.is_empty() {
            "no node sets broker.rack".to_owned()
        } else {
            format!("the racks are {}", some(&racks))
        };
        Err(refusal(ErrorCode::NodeNotFound, format!("no node is in rack {rack}; {known}")))
    }

    /// Returns a verdict that rests on confirmed metadata, all reports and all topics.
    async fn complete_verdict(&self) -> Result<Verdict> {
        let status = self.cluster_status().await?;
        let mut survey = survey(self, status, None).await;
        if let Some((_, error)) = survey.failures.pop() {
            return Err(error);
        }
        if !survey.status.confirmed {
            let message = "no majority of the voters confirms the state of the cluster".to_owned();
            return Err(refusal(ErrorCode::ClusterNotReady, message));
        }
        let hidden = survey.hidden_partitions();
        if hidden > 0 {
            let all = survey.status.partitions as usize;
            let message = format!("this user may describe only {} of {all} partitions", all - hidden);
            return Err(refusal(ErrorCode::AccessDenied, message));
        }
        Ok(Verdict::of(survey, self.client.now_ms()))
    }
}

fn refusal(code: ErrorCode, message: String) -> Error {
    let wire = strandline_wire::v1::Error { code: code as i32, message, ..Default::default() };
    Error::from_wire(Some(&wire)).expect("not success")
}
