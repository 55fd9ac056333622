//! The steps of a group member during a rebalance, and their order. Pure: causes and assignments in, steps
//! out. The order is that of Kafka's ConsumerCoordinator, with KIP-429 for cooperative assignors.
//!
//! ```text
//!  eager        prepare: Gate, Commit all, Revoked all, Open          complete: Gate, Assigned all, Open
//!  cooperative  prepare: Commit all (keeps reading)                 complete: Gate, Commit taken, Revoked taken,
//!                                                                               Assigned new, Open, Rejoin if taken
//!  lost         prepare: Gate, Lost all, Open  (no commit: the partitions may have other owners already)
//! ```
//!
//! Invariants
//! - Every Commit comes before the Revoked of the same partitions, and both come before the next join.
//! - No record is handed to the application between a Gate and its Open, so a Commit after a Gate covers
//!   every record that the application was given.
//! - A partition is Assigned once, and then either Revoked or Lost once.

use crate::types::TopicPartition;
use std::collections::BTreeSet;
use strandline_wire::assign::RebalanceProtocol;

pub(crate) type Partitions = BTreeSet<TopicPartition>;

/// The reason to join (again).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The group rebalances or the subscription changed. The consumer is still a member.
    Rebalance,
    /// The group removed this member, which no longer owns partitions.
    Lost,
}

/// One step of a rebalance. It must finish before the next one begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Stop handing out records, and wait until the application asks for one. Everything handed out counts as
    /// processed then.
    Gate,
    /// Commit the processed positions of these partitions, if commits are automatic.
    Commit(Partitions),
    /// Call the listener's `on_revoked`, then stop reading these partitions.
    Revoked(Partitions),
    /// Call the listener's `on_lost`, then stop reading these partitions.
    Lost(Partitions),
    /// Start to read these partitions, then call the listener's `on_assigned`.
    Assigned(Partitions),
    /// Hand out records again.
    Open,
    /// Join again at once, so that other members get the partitions that were released (KIP-429).
    Rejoin,
}

#[derive(Debug)]
pub(crate) struct Membership {
    protocol: RebalanceProtocol,
    owned: Partitions,
}

impl Membership {
    pub(crate) fn new(protocol: RebalanceProtocol) -> Self {
        Membership { protocol, owned: Partitions::new() }
    }

    pub(crate) fn owned(&self) -> &Partitions {
        &self.owned
    }

    /// Returns the steps before joining. `subscribed` tells whether the consumer still subscribes to a topic.
    pub(crate) fn prepare(&mut self, cause: Cause, subscribed: impl Fn(&str) -> bool) -> Vec<Step> {
        if self.owned.is_empty() {
            return Vec::new();
        }
        match (cause, self.protocol) {
            (Cause::Lost, _) => vec![Step::Gate, Step::Lost(std::mem::take(&mut self.owned)), Step::Open],
            (Cause::Rebalance, RebalanceProtocol::Eager) => {
                let all = std::mem::take(&mut self.owned);
                vec![Step::Gate, Step::Commit(all.clone()), Step::Revoked(all), Step::Open]
            }
            (Cause::Rebalance, RebalanceProtocol::Cooperative) => {
                let (kept, unwanted): (Partitions, Partitions) =
                    std::mem::take(&mut self.owned).into_iter().partition(|tp| subscribed(&tp.topic));
                let mut steps = Vec::new();
                if !kept.is_empty() {
                    steps.push(Step::Commit(kept.clone()));
                }
                if !unwanted.is_empty() {
                    steps.extend([
                        Step::Gate,
                        Step::Commit(unwanted.clone()),
                        Step::Revoked(unwanted),
                        Step::Open,
                    ]);
                }
                self.owned = kept;
                steps
            }
        }
    }

    /// Returns the steps for a new assignment.
    pub(crate) fn complete(&mut self, assignment: Partitions) -> Vec<Step> {
        let taken: Partitions = self.owned.difference(&assignment).cloned().collect();
        let new: Partitions = assignment.difference(&self.owned).cloned().collect();
        self.owned = assignment;
        let mut steps = vec![Step::Gate];
        let gave_up = !taken.is_empty();
        if gave_up {
            steps.extend([Step::Commit(taken.clone()), Step::Revoked(taken)]);
        }
        steps.extend([Step::Assigned(new), Step::Open]);
        if gave_up {
            steps.push(Step::Rejoin);
        }
        steps
    }

    /// Gives up all partitions because the group removed this member, at any point of a rebalance.
    pub(crate) fn lose(&mut self) -> Vec<Step> {
        let all = std::mem::take(&mut self.owned);
        if all.is_empty() { Vec::new() } else { vec![Step::Lost(all)] }
    }

    /// Returns the steps before the member leaves for good.
    pub(crate) fn close(&mut self) -> Vec<Step> {
        let all = std::mem::take(&mut self.owned);
        if all.is_empty() { Vec::new() } else { vec![Step::Commit(all.clone()), Step::Revoked(all)] }
    }
}

#[cfg(test)]
mod tests;
