//! When this broker hands Raft's leadership, and the controller with it, to another voter because it cannot do the
//! work itself:
//!
//! * **It is deaf.** Raft replicates over connections that the leader opens; sessions are opened towards it. If a
//!   firewall drops what comes in, Raft is content and every broker looks silent. Fencing them would stop the cluster,
//!   so a controller that would fence half of the live brokers or more, although Raft reaches them, doubts itself.
//!   So does one that hears nothing of them for longer although they are fenced already, as after a restart of all nodes.
//! * **Its disk is stalled or its reads fail**, and another voter has a good disk.
//! * **It is marked or demoted as slow** (`slow_brokers`), and another voter is not. That takes a faster majority. Without
//!   one, every commit waits for a slow broker whichever leads, and so does every vote.
//!
//! A broker pauses between two hand-overs. Otherwise two brokers that are equally unfit would pass
//! the leadership to each other, and nobody would do the controller's work. The pause of a deaf broker is short,
//! because the cluster stands still meanwhile. So is that of a marked one, to which no broker hands over.
//!
//! A controller's decisions are never forwarded to a later one.

use super::{Controller, Effect, Membership};
use crate::disk::DiskHealth;
use std::cmp::Reverse;
use strandline_metadata::Image;
use strandline_record::BrokerId;

/// Session timeouts between two hand-overs of a deaf broker.
const DEAF_PAUSE_SESSIONS: u64 = 10;
/// Session timeouts within which a broker that Raft reaches has registered and sends heartbeats.
const START_SESSIONS: u64 = 3;

/// Reason why a controller hands its work over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandOverReason {
    /// Raft reaches the other brokers, but their heartbeats do not arrive.
    Deaf,
    /// The disk is stalled, or its reads fail.
    Disk,
    /// The broker is marked or demoted as slow.
    Slow,
}

impl Controller {
    /// Tells a new controller when this broker last handed the leadership over, by the same clock as `now_ms`.
    pub fn remember_hand_over(&mut self, at_ms: u64) {
        self.handed_over_ms = Some(at_ms);
    }

    /// Returns the voter that should lead Raft next: one that has nearly the whole log and responds, best a live broker
    /// with a good disk.
    pub fn successor(&self, image: &Image, membership: &Membership) -> Option<BrokerId> {
        let others = membership.voters.iter().copied().filter(|id| *id != self.me);
        // Over a slow network, Raft's acknowledgements are too old to count when they arrive.
        let is_slow = image.is_slow(self.me);
        let mut reached: Vec<BrokerId> = others
            .filter(|id| membership.reached.contains(id) || is_slow && self.slow.has_report(*id))
            .collect();
        // The election must succeed without this broker: votes may not reach it.
        if reached.len() <= membership.voters.len() / 2 {
            return None;
        }
        reached.retain(|id| membership.caught_up.contains(id) && !self.sessions.is_shutting_down(*id));
        reached.into_iter().min_by_key(|id| {
            let lives = image.is_alive(*id) && !image.is_draining(*id);
            // A new controller has not heard of every disk yet.
            let has_good_disk = self.sessions.has_good_disk(*id);
            (Reverse((lives, !image.is_slow_or_demoted(*id), has_good_disk)), self.sessions.disk(*id), *id)
        })
    }

    /// Hands Raft's leadership over if this broker is unfit. Returns whether the controller doubts its own hearing: until
    /// another broker leads, it must not fence for silence.
    pub(super) fn hand_over_metadata(
        &mut self,
        image: &Image,
        membership: &Membership,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let timeout_ms = self.config.session_timeout_ms;
        if self.misses_half(image, membership, now_ms) {
            self.sessions.half_missed_since_ms.get_or_insert(now_ms);
        } else {
            self.sessions.half_missed_since_ms = None;
        }
        let missed_since_ms = self.sessions.half_missed_since_ms;
        let has_lasted = missed_since_ms.is_some_and(|since| now_ms >= since + START_SESSIONS * timeout_ms);
        let deaf = has_lasted || self.is_deaf(image, membership, now_ms);
        let is_broken = matches!(self.sessions.disk(self.me), DiskHealth::Failing | DiskHealth::Stalled);
        let (reason, pause_ms) = if deaf {
            (HandOverReason::Deaf, DEAF_PAUSE_SESSIONS * timeout_ms)
        } else if image.is_slow_or_demoted(self.me) {
            (HandOverReason::Slow, timeout_ms)
        } else if is_broken {
            (HandOverReason::Disk, self.config.hand_over_pause_ms)
        } else {
            return now_ms < self.doubts_until_ms;
        };
        let pauses = self.handed_over_ms.is_some_and(|at| now_ms < at.saturating_add(pause_ms));
        if !pauses
            && let Some(to) = self.successor(image, membership)
            && (deaf || self.sessions.has_good_disk(to) && !image.is_slow_or_demoted(to))
        {
            assert_ne!(to, self.me, "the controller hands over to another voter");
            self.handed_over_ms = Some(now_ms);
            if deaf {
                self.doubts_until_ms = now_ms + timeout_ms;
            }
            effects.push(Effect::HandOver { to, reason });
        }
        now_ms < self.doubts_until_ms
    }

    /// Whether half of the brokers that run, fenced or not, send no heartbeats although Raft reaches them.
    fn misses_half(&self, image: &Image, membership: &Membership, now_ms: u64) -> bool {
        let mut running = 0;
        let mut missed = 0;
        for broker in image.brokers.values() {
            let is_reached = membership.reached.contains(&broker.id);
            let silent_ms = self.sessions.silent_ms(broker.id, now_ms);
            let is_silent = silent_ms.is_none_or(|ms| ms >= self.config.session_timeout_ms);
            running += usize::from(is_reached || !broker.fenced);
            missed += usize::from(is_reached && is_silent);
        }
        missed > 0 && missed * 2 >= running
    }

    /// Whether the silence is probably this broker's own fault.
    fn is_deaf(&self, image: &Image, membership: &Membership, now_ms: u64) -> bool {
        let timeout_ms = self.config.session_timeout_ms;
        let mut live = 0;
        let mut overdue = 0;
        let mut has_any_expired = false;
        for broker in image.brokers.values() {
            if broker.fenced {
                continue;
            }
            live += 1;
            let Some(silent_ms) = self.sessions.silent_ms(broker.id, now_ms) else { continue };
            has_any_expired |= silent_ms >= timeout_ms;
            // Heartbeats do not end at the same moment: when the first broker is due to be fenced, the next ones are
            // only overdue.
            if silent_ms >= timeout_ms / 2 && membership.reached.contains(&broker.id) {
                overdue += 1;
            }
        }
        has_any_expired && overdue * 2 >= live
    }
}
