//! Preferred leader election: moves leadership back to preferred replicas once they have been able to lead for a
//! while, and away from draining brokers. The number of moves at a time is bounded, so that clients are not
//! all redirected at once.

use super::index::{better_leader, successors};
use super::{Controller, Effect, ProposalKey, propose_all};
use crate::disk::DiskHealth;
use strandline_metadata::{Command, Election, Image};
use strandline_record::{BrokerId, TopicPartition};

impl Controller {
    pub(super) fn elect_preferred_leaders(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        let mut commands = vec![];
        let is_any_urgent = image.brokers.keys().any(|id| image.gives_up_leadership(*id));
        for (&tp, &since_ms) in &self.index.misplaced_leaders {
            if commands.len() == self.config.balance_batch {
                break;
            }
            let stable = now_ms.saturating_sub(since_ms) >= self.config.balance_after_ms;
            if !stable && !is_any_urgent {
                continue;
            }
            let Some(partition) = image.partition(tp) else { continue };
            let Some(leader) = partition.leader else { continue };
            // A leader that a person has chosen stays, even if it lacks a listener.
            if image.is_pinned(tp) && partition.replicas[0] == leader && !image.refuses_leadership(leader) {
                continue;
            }
            // Leadership on a broker that gives it up is moved at once: waiting would not make anything more stable.
            let leader_drains = image.gives_up_leadership(leader);
            let to = if leader_drains {
                // Any other replica in sync will do, so one that may not lead does not hold the drain up.
                self.best_successor(leader, tp, image)
            } else {
                better_leader(image, partition).filter(|&to| self.may_lead(to, image))
            };
            let Some(to) = to else { continue };
            if self.slow_leader_is_better(leader, to, tp, image) {
                continue;
            }
            let worse = self.sessions.disk(to) > self.sessions.disk(leader) || self.is_unready(to, tp, image);
            if !leader_drains && worse {
                continue; // It would be moved away again.
            }
            if (stable || leader_drains) && self.proposals.is_due(ProposalKey::Leader(tp), now_ms) {
                commands.push(Command::ElectLeader { tp, kind: Election::To(to) });
            }
        }
        assert!(commands.len() <= self.config.balance_batch, "too many leaders move at a time");
        propose_all(commands, effects);
    }

    /// The replica that takes over from a `leader` that gives up leadership; of equal ones, the first in assignment order.
    fn best_successor(&self, leader: BrokerId, tp: TopicPartition, image: &Image) -> Option<BrokerId> {
        let successors = successors(image, image.partition(tp)?, leader);
        let able = successors.filter(|to| *to != leader && self.is_able_to_lead(*to, image));
        able.min_by_key(|to| self.rank_as_successor(*to, tp, image))
    }

    /// Orders the replicas that could take a partition over. The least is the best.
    pub(super) fn rank_as_successor(
        &self,
        id: BrokerId,
        tp: TopicPartition,
        image: &Image,
    ) -> (bool, bool, DiskHealth) {
        (self.is_unready(id, tp, image), image.lacking_listener.contains(&id), self.sessions.disk(id))
    }
}
