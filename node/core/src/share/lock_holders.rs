//! A lock ends with its holder or its time. It outlasts connections, share sessions and, once it is saved,
//! its leader.

use super::{Lease, Lock, Now, Outcome, SharePartition, Stage};
use std::ops::Range;
use std::sync::Arc;
use strandline_metadata::share::{OpenState, SavedLock};
use strandline_record::Offset;

/// Age at which a lock is saved. A shorter job costs only the save of its outcome.
const SAVE_AGE_MS: u64 = 100;
/// Shortest interval between searches for locks to save.
const SAVE_STEP_MS: u64 = 50;
/// Time for a request that is on its way: a renewal that found no leader, or a member's last decisions.
const GRACE_MS: u64 = 3_000;

impl Lease {
    pub(super) fn new(lock: Lock, delivery: u16, now: Now) -> Self {
        Lease {
            until_ms: now.monotonic_ms.saturating_add(lock.duration_ms),
            lock,
            delivery,
            saved: None,
            save_at_ms: Some(now.monotonic_ms + SAVE_AGE_MS),
            fetches_ahead: false,
            is_inherited: false,
            has_lost_session: false,
        }
    }
}

impl SharePartition {
    /// Continues the locks of agreed progress. Whatever the clocks say, none lasts longer than its duration.
    pub fn inherit_locks(&mut self, open: &mut dyn Iterator<Item = (Range<Offset>, &OpenState)>, now: Now) {
        for (range, state) in open {
            let Some(saved) = &state.lock else { continue };
            let SavedLock { serial, delivery, duration_ms, until_ms, fetches_ahead, .. } = **saved;
            let left_ms = until_ms.saturating_sub(now.wall_ms).max(0).unsigned_abs();
            let lease = Lease {
                lock: Lock { member: saved.member.clone(), serial, duration_ms, origin: saved.origin },
                delivery,
                until_ms: now.monotonic_ms.saturating_add(left_ms.max(GRACE_MS).min(duration_ms)),
                saved: Some(saved.clone()),
                save_at_ms: None,
                fetches_ahead,
                is_inherited: true,
                has_lost_session: true,
            };
            for offset in self.entries.range(range).map(|(offset, _)| *offset).collect::<Vec<_>>() {
                self.set_stage(offset, Stage::Locked(lease.clone()), None);
            }
        }
    }

    /// Saves the locks that are old enough, or `all`. Returns the milliseconds until the next call.
    pub fn save_locks(&mut self, all: bool, now: Now) -> Option<u64> {
        let is_due = |at_ms: u64| all || at_ms <= now.monotonic_ms;
        if self.lock_save_ms.is_some_and(is_due) {
            let unsaved = self.leases().filter_map(|(offset, lease)| Some((lease.save_at_ms?, offset)));
            let (due, young): (Vec<_>, Vec<_>) = unsaved.partition(|lock| is_due(lock.0));
            self.lock_save_ms = young.iter().map(|lock| lock.0.max(now.monotonic_ms + SAVE_STEP_MS)).min();
            due.into_iter().for_each(|(_, offset)| self.save_lock(offset, now));
        }
        Some(self.lock_save_ms?.saturating_sub(now.monotonic_ms))
    }

    fn save_lock(&mut self, offset: Offset, now: Now) {
        let Some(lease) = self.lease_mut(offset) else { return };
        let Lock { member, serial, duration_ms, origin } = lease.lock.clone();
        let until_ms = now.wall_ms.saturating_add_unsigned(lease.until_ms.saturating_sub(now.monotonic_ms));
        let delivery = lease.delivery;
        let fetches_ahead = lease.fetches_ahead;
        let saved = SavedLock { member, serial, delivery, duration_ms, until_ms, fetches_ahead, origin };
        (lease.saved, lease.save_at_ms) = (Some(Arc::new(saved)), None);
        self.save_soon(offset);
    }

    /// Saves a change of a lock that is saved already.
    pub(super) fn save_lock_again(&mut self, offset: Offset, now: Now) {
        if self.lease(offset).is_some_and(|lease| lease.saved.is_some()) {
            self.save_lock(offset, now);
        }
    }

    /// Handles a member's request for more records, after the acknowledgements in it. Returns whether it
    /// holds any.
    ///
    /// Kafka's clients drop acknowledgements when they see another leader or lose their session. A member that
    /// asks for the first time since it got such a record has finished it, or never received it, and will not
    /// acknowledge it. One that asked before works on several polls at once, so its request shows nothing.
    pub fn member_fetches(&mut self, member: &str, is_new_session: bool, now: Now) -> bool {
        let held = self.held_by(&|holder| holder == member);
        for &offset in &held {
            let Some(lease) = self.lease_mut(offset) else { continue };
            lease.has_lost_session |= is_new_session;
            match (lease.fetches_ahead, lease.has_lost_session) {
                (true, _) => {}
                (false, true) => self.end_soon(offset, now),
                (false, false) => {
                    lease.fetches_ahead = true;
                    self.save_lock_again(offset, now);
                }
            }
        }
        !held.is_empty()
    }

    /// Ends the locks of members that have left the group or timed out.
    pub fn members_left(&mut self, has_left: &dyn Fn(&str) -> bool, now: Now) {
        self.held_by(has_left).into_iter().for_each(|offset| self.end_soon(offset, now));
    }

    /// Releases all records of a member.
    pub fn release_member(&mut self, member: &str, now: Now) {
        for offset in self.held_by(&|holder| holder == member) {
            self.settle_lock(offset, &Outcome::Release { delay_ms: None }, now);
        }
    }

    /// Whether a member holds a [suspect](super::Rules::is_suspect).
    pub fn holds_suspect(&self, member: &str) -> bool {
        self.held_suspects().any(|(_, holder)| holder == member)
    }

    /// The suspects that members hold and can still acknowledge.
    pub(super) fn held_suspects(&self) -> impl Iterator<Item = (Offset, &str)> {
        let held = self.leases().filter(|(_, it)| self.rules.is_suspect(it.delivery) && !it.has_lost_session);
        held.filter_map(|(offset, it)| Some((offset, it.lock.member.as_deref()?)))
    }

    /// Whether any member holds a record.
    pub fn has_busy_members(&self) -> bool {
        self.leases().any(|(_, lease)| lease.lock.member.is_some())
    }

    fn end_soon(&mut self, offset: Offset, now: Now) {
        let until_ms = now.monotonic_ms + GRACE_MS;
        if let Some(lease) = self.lease_mut(offset).filter(|lease| lease.until_ms > until_ms) {
            lease.until_ms = until_ms;
            self.expiry_ms = self.expiry_ms.map(|known| known.min(until_ms));
        }
    }

    fn held_by(&self, is_wanted: &dyn Fn(&str) -> bool) -> Vec<Offset> {
        let held = self.leases().filter(|(_, lease)| lease.lock.member.as_deref().is_some_and(is_wanted));
        held.map(|(offset, _)| offset).collect()
    }

    pub(super) fn leases(&self) -> impl Iterator<Item = (Offset, &Lease)> {
        self.locked.iter().filter_map(|offset| Some((*offset, self.lease(*offset)?)))
    }

    pub(super) fn lease(&self, offset: Offset) -> Option<&Lease> {
        let Stage::Locked(lease) = &self.entries.get(&offset)?.stage else { return None };
        Some(lease)
    }

    pub(super) fn lease_mut(&mut self, offset: Offset) -> Option<&mut Lease> {
        let Stage::Locked(lease) = &mut self.entries.get_mut(&offset)?.stage else { return None };
        Some(lease)
    }
}
