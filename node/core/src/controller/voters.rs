//! Raft's voters: up to five brokers, and an odd number from three on (a fourth voter makes agreement slower
//! and tolerates no more failures). Every other broker is a learner.
//!
//! One ranking ([`choose`]) fills vacancies, drops a surplus and spreads the voters over the racks. Of the best three and
//! the best five, the set that survives more failures votes. The ranking prefers the
//! present voters, also those that are down, so a restart of a node or of a whole rack changes nothing. A voter is
//! exchanged only for a learner that responds, so an exchange never leaves fewer live voters.
//!
//! One change is made at a time. It is decided on Raft's own membership, and repeated until the membership
//! shows it.
//!
//! When the set shrinks, it matters more that its members respond than that its racks are even, because a joint
//! configuration needs a majority of the new set too.

use super::ranking::rack_risk;
use super::sessions::Sessions;
use super::{ControllerConfig, Effect};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_record::BrokerId;

/// The fewest voters that survive the loss of one.
const FEW_VOTERS: usize = 3;
const MAX_VOTERS: usize = 5;

/// Raft's membership and the state of its members, as Raft's leader knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub voters: BTreeSet<BrokerId>,
    pub learners: BTreeSet<BrokerId>,
    /// Members (voters or learners) that hold nearly all of the log and can become voters.
    pub caught_up: BTreeSet<BrokerId>,
    /// Members that have acknowledged something to this leader within the last second or so, and this leader.
    pub reached: BTreeSet<BrokerId>,
    /// A change is in progress (the newest configuration is not committed yet), so no other is proposed.
    pub changing: bool,
    /// The configuration is a joint one: the first of a change's two steps was taken and the second was not,
    /// perhaps because the leader died in between.
    pub joint: bool,
    /// Addresses of the members in Raft's configuration.
    pub addresses: BTreeMap<BrokerId, Arc<str>>,
}

impl Membership {
    fn contains(&self, id: BrokerId) -> bool {
        self.learners.contains(&id) || self.voters.contains(&id)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Voters {
    me: BrokerId,
    config: ControllerConfig,
    next_ms: u64,
    /// Members without a registered broker, and since when.
    unknown: BTreeMap<BrokerId, u64>,
    /// Members for which this controller has seen a registered broker. If the broker is gone, it was removed
    /// on purpose.
    registered: BTreeSet<BrokerId>,
    /// Members without a broker that an administrator has removed; their broker is not waited for.
    removed_by_admin: BTreeSet<BrokerId>,
}

impl Voters {
    pub fn new(me: BrokerId, config: ControllerConfig) -> Self {
        Voters {
            me,
            config,
            next_ms: 0,
            unknown: BTreeMap::new(),
            registered: BTreeSet::new(),
            removed_by_admin: BTreeSet::new(),
        }
    }

    /// An administrator removes this member. That holds until it has left, or until a broker registers under
    /// its id.
    pub fn remove_member(&mut self, id: BrokerId) {
        self.removed_by_admin.insert(id);
    }

    /// A new node joins under this id. Everything known about the id is forgotten, because it concerns the
    /// previous node, even if both were members and no tick came in between.
    pub fn admit_member(&mut self, id: BrokerId) {
        self.removed_by_admin.remove(&id);
        self.registered.remove(&id);
        self.unknown.remove(&id);
    }

    pub fn tick(
        &mut self,
        image: &Image,
        membership: &Membership,
        sessions: &Sessions,
        lost: &BTreeSet<BrokerId>,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        self.unknown.retain(|&id, _| image.broker(id).is_none() && membership.contains(id));
        self.registered.retain(|&id| membership.contains(id));
        for &id in membership.voters.iter().chain(&membership.learners) {
            if image.broker(id).is_some() {
                self.registered.insert(id);
            } else {
                self.unknown.entry(id).or_insert(now_ms);
            }
        }
        self.removed_by_admin.retain(|id| self.unknown.contains_key(id));
        if membership.changing || now_ms < self.next_ms {
            return;
        }
        if let Some(effect) = self.next_change(image, membership, sessions, lost, now_ms) {
            self.next_ms = now_ms + self.config.retry_ms;
            effects.push(effect);
        }
    }

    fn next_change(
        &self,
        image: &Image,
        membership: &Membership,
        sessions: &Sessions,
        lost: &BTreeSet<BrokerId>,
        now_ms: u64,
    ) -> Option<Effect> {
        let Membership { voters, learners, caught_up, .. } = membership;
        // Every registered broker follows the metadata, so it must be a member.
        let newcomer = image.brokers.values().find(|broker| !membership.contains(broker.id));
        if let Some(broker) = newcomer {
            return Some(Effect::AddLearner { id: broker.id, endpoint: broker.endpoints.peer.clone() });
        }
        // A node that restarted at another address registers through the leader, but no member can reach it
        // before Raft knows the new address.
        for broker in image.brokers.values() {
            if membership.addresses.get(&broker.id).is_some_and(|known| *known != broker.endpoints.peer) {
                return Some(Effect::MoveMember { id: broker.id, endpoint: broker.endpoints.peer.clone() });
            }
        }
        let mut wanted = self.desired_voters(image, membership, sessions, lost, now_ms);
        if wanted.is_disjoint(voters) && wanted.is_subset(&membership.reached) {
            // Only a voter can take over from this leader, so it keeps its vote until the new ones have theirs.
            wanted.insert(self.me);
        }
        let leaves = !wanted.contains(&self.me) || sessions.is_shutting_down(self.me);
        if leaves && voters.contains(&self.me) {
            // A leader does not remove its own vote: it transfers leadership, and the next leader removes it.
            let staying = voters.intersection(&wanted).copied().filter(|id| *id != self.me);
            let fit = staying.filter(|id| {
                image.is_alive(*id) && caught_up.contains(id) && !sessions.is_shutting_down(*id)
            });
            if let Some(to) = fit.min_by_key(|id| sessions.disk(*id)) {
                return Some(Effect::TransferLeadership { to });
            }
        }
        if (wanted != *voters || membership.joint) && wanted.contains(&self.me) {
            return Some(Effect::ChangeVoters(wanted));
        }
        let gone = learners.iter().copied().find(|id| self.is_gone(*id, now_ms))?;
        Some(Effect::RemoveLearner(gone))
    }

    /// Whether this member's broker was removed, or none has registered under its id for so long that none is
    /// expected.
    fn is_gone(&self, id: BrokerId, now_ms: u64) -> bool {
        let Some(&since_ms) = self.unknown.get(&id) else { return false };
        self.registered.contains(&id)
            || self.removed_by_admin.contains(&id)
            || now_ms.saturating_sub(since_ms) >= self.config.forget_member_after_ms
    }

    /// Returns the voters that the cluster should have. `lost` are the brokers whose replicas are replaced.
    fn desired_voters(
        &self,
        image: &Image,
        membership: &Membership,
        sessions: &Sessions,
        lost: &BTreeSet<BrokerId>,
        now_ms: u64,
    ) -> BTreeSet<BrokerId> {
        // A lost voter counts where no other broker is left, because it may return.
        let staying = image.brokers.values().filter(|broker| !broker.draining).map(|broker| broker.id);
        let mut lasting = staying.filter(|id| !lost.contains(id) || membership.voters.contains(id)).count();
        let mut candidates = Vec::new();
        for &id in membership.voters.union(&membership.learners) {
            let broker = image.broker(id);
            let is_voter = membership.voters.contains(&id);
            let is_up = broker.is_some_and(|broker| !broker.fenced);
            let is_reached = membership.reached.contains(&id);
            let is_leaving = match broker {
                Some(broker) => broker.draining,
                None => self.is_gone(id, now_ms),
            };
            let may_vote = is_voter || is_up && !is_leaving && membership.caught_up.contains(&id);
            if !may_vote {
                continue;
            }
            if broker.is_none() && !is_leaving {
                lasting += 1;
            }
            let suitability = if is_leaving {
                Suitability::Leaving
            } else if lost.contains(&id) {
                Suitability::Lost
            } else if is_voter
                || is_reached && !image.is_slow_or_demoted(id) && !sessions.is_shutting_down(id)
            {
                Suitability::Fit
            } else {
                Suitability::Doubtful
            };
            let rack = broker.and_then(|broker| broker.rack.as_deref());
            let is_leader = id == self.me;
            candidates.push(Candidate { id, rack, suitability, is_voter, is_leader, is_up, is_reached });
        }
        let chosen = best_voters(&candidates, lasting);
        assert!(matches!(chosen.len(), 0..=FEW_VOTERS | MAX_VOTERS), "{} voters were chosen", chosen.len());
        // With a drained voter and a dead one, the smaller set would stop the cluster.
        let has_majority = chosen.iter().filter(|voter| voter.is_reached).count() * 2 > chosen.len();
        if chosen.len() < membership.voters.len() && !has_majority {
            return membership.voters.clone();
        }
        chosen.iter().map(|candidate| candidate.id).collect()
    }
}

/// How well a member is suited to vote, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Suitability {
    Fit,
    /// It may fill a vacancy, but displaces no fit voter.
    Doubtful,
    /// It has been down for `replica.replace.after.ms`.
    Lost,
    /// It is being drained, or was removed.
    Leaving,
}

/// A voter, or a learner that could become one.
#[derive(Clone, Copy, Debug)]
struct Candidate<'a> {
    id: BrokerId,
    rack: Option<&'a str>,
    suitability: Suitability,
    is_voter: bool,
    is_leader: bool,
    is_up: bool,
    is_reached: bool,
}

impl Candidate<'_> {
    /// Number of `members` in this candidate's rack; `None` if it has none.
    fn rack_members(&self, members: &[Candidate<'_>]) -> Option<usize> {
        let rack = self.rack?;
        Some(members.iter().filter(|member| member.rack == Some(rack)).count())
    }
}

/// The failures that a set of voters survives. The greater one is the better one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Tolerance {
    /// Whether a majority is left without any one rack, even if all voters without a rack are in it.
    survives_any_rack: bool,
    /// Number of voters that may fail.
    spare_voters: usize,
}

impl Tolerance {
    fn of(voters: &[Candidate<'_>]) -> Self {
        let mut lasting = voters.to_vec();
        lasting.retain(|voter| voter.suitability < Suitability::Lost);
        let largest_rack = lasting.iter().filter_map(|voter| voter.rack_members(&lasting)).max().unwrap_or(0);
        let without_rack = lasting.iter().filter(|voter| voter.rack.is_none()).count();
        let spare_voters = lasting.len().saturating_sub(voters.len() / 2 + 1);
        Tolerance { survives_any_rack: spare_voters >= (largest_rack + without_rack).max(1), spare_voters }
    }
}

/// Returns the best three or five candidates, or fewer if the cluster has fewer `lasting` members.
fn best_voters<'a>(candidates: &[Candidate<'a>], lasting: usize) -> Vec<Candidate<'a>> {
    let few = choose(candidates, lasting.min(FEW_VOTERS));
    let many = choose(candidates, MAX_VOTERS);
    if many.len() == MAX_VOTERS && Tolerance::of(&many) > Tolerance::of(&few) { many } else { few }
}

/// Returns the drained brokers with whose votes the cluster would survive more failures.
pub(super) fn missed_for_drains(image: &Image, voters: &BTreeSet<BrokerId>) -> Vec<BrokerId> {
    let mut candidates = Vec::new();
    for broker in image.brokers.values() {
        let is_voter = voters.contains(&broker.id);
        if is_voter || !broker.fenced {
            let is_lost = image.broker_state(broker.id).is_given_up();
            candidates.push(Candidate {
                id: broker.id,
                rack: broker.rack.as_deref(),
                suitability: if is_lost { Suitability::Lost } else { Suitability::Fit },
                is_voter,
                is_leader: false,
                is_up: !broker.fenced,
                is_reached: true,
            });
        }
    }
    let mut best = best_voters(&candidates, candidates.len());
    let possible = Tolerance::of(&best);
    candidates.retain(|candidate| candidate.is_voter);
    if possible <= Tolerance::of(&candidates) {
        return Vec::new();
    }
    best.retain(|candidate| image.is_draining(candidate.id));
    best.iter().map(|candidate| candidate.id).collect()
}

/// Returns the best `size` candidates: the most suitable, then those in the racks with the fewest voters, then the present
/// voters.
fn choose<'a>(candidates: &[Candidate<'a>], size: usize) -> Vec<Candidate<'a>> {
    let shrinks = candidates.iter().filter(|candidate| candidate.is_voter).count() > size;
    let mut left = candidates.to_vec();
    if shrinks {
        // A smaller set could otherwise keep silent voters for the sake of their racks, and have no majority.
        for candidate in left.iter_mut().filter(|candidate| !candidate.is_reached) {
            candidate.suitability = candidate.suitability.max(Suitability::Doubtful);
        }
    }
    let mut chosen = Vec::new();
    while chosen.len() < size {
        let best = left.iter().copied().min_by_key(|it| {
            let preference = (!it.is_voter, !it.is_leader, !it.is_up, !it.is_reached, it.id);
            (it.suitability, rack_risk(it.rack_members(&chosen), size), preference)
        });
        let Some(best) = best else { break };
        left.retain(|candidate| candidate.id != best.id);
        chosen.push(best);
    }
    // An even number on the way to an odd one would tolerate fewer failures than before, so wait for the last voter too.
    let is_incomplete = chosen.len() < size && chosen.len() % 2 == 0;
    if is_incomplete && let Some(newest) = chosen.iter().rposition(|candidate| !candidate.is_voter) {
        chosen.remove(newest);
    }
    chosen
}
