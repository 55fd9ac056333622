//! Raft's voters: up to five brokers, and an odd number from three on (a fourth voter makes agreement slower
//! and tolerates no more failures). Every other broker is a learner. A voter is replaced when its broker is
//! removed or drained, but not when it is merely away, because its vote is still counted on then.
//!
//! One change is made at a time. It is decided on Raft's own membership, and repeated until the membership
//! shows it.

use super::sessions::Sessions;
use super::{ControllerConfig, Effect};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::{Broker, Image};
use strandline_record::BrokerId;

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

#[derive(Debug)]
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
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let members = || membership.voters.iter().chain(&membership.learners).copied();
        self.unknown.retain(|&id, _| image.broker(id).is_none() && members().any(|member| member == id));
        for id in members().filter(|&id| image.broker(id).is_none()) {
            self.unknown.entry(id).or_insert(now_ms);
        }
        self.registered.retain(|&id| members().any(|member| member == id));
        self.registered.extend(members().filter(|&id| image.broker(id).is_some()));
        self.removed_by_admin.retain(|id| self.unknown.contains_key(id));
        if membership.changing || now_ms < self.next_ms {
            return;
        }
        if let Some(effect) = self.next_change(image, membership, sessions, now_ms) {
            self.next_ms = now_ms + self.config.retry_ms;
            effects.push(effect);
        }
    }

    fn next_change(
        &self,
        image: &Image,
        membership: &Membership,
        sessions: &Sessions,
        now_ms: u64,
    ) -> Option<Effect> {
        let Membership { voters, learners, caught_up, .. } = membership;
        // Every registered broker follows the metadata, so it must be a member.
        let newcomer = image.brokers.values().find(|b| !voters.contains(&b.id) && !learners.contains(&b.id));
        if let Some(broker) = newcomer {
            return Some(Effect::AddLearner { id: broker.id, endpoint: broker.endpoints.peer.clone() });
        }
        // A node that restarted at another address registers through the leader, but no member can reach it
        // before Raft knows the new address.
        let moved = |broker: &&Arc<Broker>| {
            membership.addresses.get(&broker.id).is_some_and(|known| *known != broker.endpoints.peer)
        };
        if let Some(broker) = image.brokers.values().find(moved) {
            return Some(Effect::MoveMember { id: broker.id, endpoint: broker.endpoints.peer.clone() });
        }
        let wanted = self.desired_voters(image, membership, now_ms);
        let leaves = !wanted.contains(&self.me) || sessions.is_shutting_down(self.me);
        if leaves && voters.contains(&self.me) {
            // A leader does not remove its own vote: it transfers leadership, and the next leader removes it.
            let alive = |id: &&BrokerId| image.broker(**id).is_some_and(|b| !b.fenced);
            let fit = |id: &&BrokerId| {
                **id != self.me && caught_up.contains(*id) && !sessions.is_shutting_down(**id)
            };
            let staying = voters.iter().filter(|id| wanted.contains(id));
            if let Some(&to) = staying.filter(alive).filter(fit).min_by_key(|id| sessions.disk(**id)) {
                return Some(Effect::TransferLeadership { to });
            }
        }
        if (wanted != *voters || membership.joint) && wanted.contains(&self.me) {
            return Some(Effect::ChangeVoters(wanted));
        }
        let gone = |id: &&BrokerId| self.is_gone(**id, now_ms);
        learners.iter().find(gone).map(|&id| Effect::RemoveLearner(id))
    }

    /// Whether this member's broker was removed, or none has registered under its id for so long that none is
    /// expected.
    fn is_gone(&self, id: BrokerId, now_ms: u64) -> bool {
        let long = |&since: &u64| {
            self.registered.contains(&id)
                || self.removed_by_admin.contains(&id)
                || now_ms.saturating_sub(since) >= self.config.forget_member_after_ms
        };
        self.unknown.get(&id).is_some_and(long)
    }

    /// Returns the present voters that may stay, and the best learners up to the desired number. A voter that
    /// should leave stays until another takes its place.
    fn desired_voters(&self, image: &Image, membership: &Membership, now_ms: u64) -> BTreeSet<BrokerId> {
        let leaving = |id: &BrokerId| match image.broker(*id) {
            Some(broker) => broker.draining,
            None => self.is_gone(*id, now_ms),
        };
        let lasting = image.brokers.values().filter(|broker| !broker.draining).count();
        let unregistered = membership.voters.iter().filter(|id| image.broker(**id).is_none() && !leaving(id));
        let size = voter_count(lasting + unregistered.count());

        let (leave, mut wanted): (Vec<BrokerId>, BTreeSet<BrokerId>) = {
            let (leave, stay): (Vec<_>, Vec<_>) = membership.voters.iter().copied().partition(leaving);
            (leave, stay.into_iter().collect())
        };
        while wanted.len() < size {
            let rack = |id: BrokerId| image.broker(id).and_then(|broker| broker.rack.clone());
            let same_rack = |id: BrokerId| wanted.iter().filter(|&&v| rack(v) == rack(id)).count();
            let fit = |id: &BrokerId| {
                !wanted.contains(id)
                    && membership.caught_up.contains(id)
                    && image.broker(*id).is_some_and(|broker| !broker.fenced && !broker.draining)
            };
            let best = membership.learners.iter().copied().filter(fit).min_by_key(|&id| (same_rack(id), id));
            let Some(best) = best else { break };
            wanted.insert(best);
        }
        // Leaving voters stay while there are too few others.
        for id in leave {
            if wanted.len() < size {
                wanted.insert(id);
            }
        }
        // If there are too many, those that are down go first, and this leader last.
        while wanted.len() > size.max(1) {
            let away = |id: BrokerId| image.broker(id).is_none_or(|broker| broker.fenced);
            let Some(&least) = wanted.iter().max_by_key(|&&id| (id != self.me, away(id), id)) else { break };
            wanted.remove(&least);
        }
        // An even number on the way to an odd one would tolerate fewer failures than before, so wait for the
        // last voter too.
        if wanted.len() < size && wanted.len() % 2 == 0 && wanted.is_superset(&membership.voters) {
            let newest = wanted.iter().rev().find(|id| !membership.voters.contains(id)).copied();
            newest.iter().for_each(|id| {
                wanted.remove(id);
            });
        }
        match wanted.is_empty() {
            true => membership.voters.clone(),
            false => wanted,
        }
    }
}

/// Number of voters among `brokers` brokers.
fn voter_count(brokers: usize) -> usize {
    match brokers {
        0..=2 => brokers,
        3 | 4 => 3,
        _ => MAX_VOTERS,
    }
}
