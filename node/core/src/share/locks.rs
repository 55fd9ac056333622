//! The events that come from workers: deliveries begin, and end by an acknowledgement or by time.

use super::{Lease, Lock, Now, Outcome, Receipt, SharePartition, Stage, StaleAcknowledgement};
use std::ops::RangeInclusive;
use strandline_record::Offset;

/// Shortest interval between searches for expired locks, each of which visits every lock.
const EXPIRY_STEP_MS: u64 = 20;

impl SharePartition {
    /// Number of records that a fetch could acquire.
    pub fn available(&self) -> usize {
        if !self.order.unread.is_empty() {
            return 0;
        }
        let visible = self.readable() - self.ready.range(self.end.max(self.readable_from)..).count();
        visible.min(self.rules.locks_max.saturating_sub(self.locked.len()))
    }

    /// Chooses the records of a fetch, lowest first. A [suspect](super::Rules::is_suspect) is alone in its
    /// fetch; `is_first` says that the fetch has no record yet.
    pub fn choose(&self, most: usize, is_first: bool) -> Vec<Offset> {
        let ready = self.ready.range(self.readable_from..).copied();
        let mut offsets = ready.take(most.min(self.available())).peekable();
        match offsets.next_if(|offset| self.is_suspect(*offset)) {
            Some(suspect) => Vec::from_iter(is_first.then_some(suspect)),
            None => offsets.take_while(|offset| !self.is_suspect(*offset)).collect(),
        }
    }

    /// Whether the next delivery of a record is that of a [suspect](super::Rules::is_suspect).
    pub fn is_suspect(&self, offset: Offset) -> bool {
        self.entries
            .get(&offset)
            .is_some_and(|entry| self.rules.is_suspect(entry.deliveries.saturating_add(1)))
    }

    /// Locks a record if it is still available. Returns the number of this delivery.
    pub fn acquire(&mut self, offset: Offset, lock: &Lock, now: Now) -> Option<u16> {
        if !self.ready.contains(&offset) || !self.may_lock(offset) {
            return None;
        }
        let delivery = self.entries[&offset].deliveries.saturating_add(1);
        self.counters.delivered += 1;
        self.lock(offset, lock.clone(), delivery, now);
        Some(delivery)
    }

    fn may_lock(&self, offset: Offset) -> bool {
        offset < self.end && self.locked.len() < self.rules.locks_max && self.order.unread.is_empty()
    }

    fn lock(&mut self, offset: Offset, lock: Lock, delivery: u16, now: Now) {
        self.set_stage(offset, Stage::Locked(Lease::new(lock, delivery, now)), None);
    }

    /// Applies a member's decisions about ascending ranges.
    ///
    /// # Errors
    /// The first offset that the member does not hold, or that is out of order. Nothing has changed then.
    pub fn acknowledge_ranges(
        &mut self,
        member: &str,
        ranges: &[(RangeInclusive<Offset>, Outcome)],
        now: Now,
    ) -> Result<(), Offset> {
        let decisions = ranges.iter().flat_map(|(range, outcome)| {
            (range.start().0..=range.end().0).map(move |offset| (Offset(offset), outcome))
        });
        let mut previous = None;
        for (offset, _) in decisions.clone() {
            // A record that an operator has taken must not fail the others.
            let is_known = self.is_held_by(offset, member) || self.is_overruled(offset, member);
            if !is_known || previous.replace(offset) >= Some(offset) {
                return Err(offset);
            }
        }
        for (offset, outcome) in decisions {
            if self.is_held_by(offset, member) {
                self.settle_lock(offset, outcome, now);
            } else if *outcome != Outcome::Renew {
                self.overruled.remove(&offset);
            }
        }
        Ok(())
    }

    fn is_held_by(&self, offset: Offset, member: &str) -> bool {
        self.lease(offset).is_some_and(|lease| lease.lock.member.as_deref() == Some(member))
    }

    fn is_overruled(&self, offset: Offset, member: &str) -> bool {
        self.overruled.get(&offset).is_some_and(|holder| **holder == *member)
    }

    /// Applies a decision about an admitted record. A late one counts while nobody else holds the record; a
    /// late renewal then takes a lock of `lock_ms`.
    pub fn acknowledge(
        &mut self,
        receipt: &Receipt,
        outcome: &Outcome,
        lock_ms: u64,
        now: Now,
    ) -> Result<(), StaleAcknowledgement> {
        let Receipt { offset, serial, deliveries, .. } = *receipt;
        let Some(entry) = self.entries.get(&offset).filter(|entry| entry.stage != Stage::Finished) else {
            return if *outcome == Outcome::Accept { Ok(()) } else { Err(StaleAcknowledgement::Finished) };
        };
        let has_ended = entry.ended_serial == Some(serial);
        // Receipts come from clients, and must not skip deliveries.
        let deliveries = deliveries.min(entry.deliveries.saturating_add(1));
        // A renewal must not bring back a lock that its worker has ended, or one from before the last delivery.
        let is_overtaken = has_ended || (entry.ended_serial.is_some() && deliveries < entry.deliveries);
        match (&entry.stage, outcome) {
            (Stage::Locked(lease), _) if lease.lock.serial == serial => {
                self.settle_lock(offset, outcome, now)
            }
            (_, Outcome::Release { .. } | Outcome::Return) if has_ended => return Ok(()),
            (Stage::Locked(_), _) => return Err(StaleAcknowledgement::HeldByOther),
            (Stage::Dead(_), Outcome::Reject { .. }) => {}
            (Stage::Dead(_), _) => return Err(StaleAcknowledgement::Dead),
            (_, Outcome::Accept) => self.end_delivery(offset, deliveries, outcome, now),
            (_, Outcome::Renew)
                if !is_overtaken && self.may_lock(offset) && self.order.allows(entry.key(), offset) =>
            {
                let lock = Lock { member: None, serial, duration_ms: lock_ms, origin: None };
                self.lock(offset, lock, deliveries, now);
            }
            // The lock went with its leader, so the end of this delivery has not been counted.
            (_, Outcome::Release { .. } | Outcome::Reject { .. }) if deliveries > entry.deliveries => {
                self.end_delivery(offset, deliveries, outcome, now);
            }
            (_, Outcome::Return) => {}
            _ => return Err(StaleAcknowledgement::LockEnded),
        }
        if *outcome != Outcome::Renew {
            self.entries.entry(offset).and_modify(|entry| entry.ended_serial = Some(serial));
        }
        Ok(())
    }

    pub(super) fn expire_locks(&mut self, now: Now) {
        if self.expiry_ms.take_if(|at_ms| *at_ms <= now.monotonic_ms).is_none() {
            return;
        }
        let locks = self.leases().map(|(offset, it)| (it.until_ms, offset, it.delivery, it.is_inherited));
        let (expired, live): (Vec<_>, Vec<_>) = locks.partition(|lock| lock.0 <= now.monotonic_ms);
        self.expiry_ms = live.iter().map(|lock| lock.0.max(now.monotonic_ms + EXPIRY_STEP_MS)).min();
        for (_, offset, delivery, is_inherited) in expired {
            self.counters.expired += 1;
            if is_inherited {
                // The change of leader may have cost the acknowledgement, which is not the record's fault.
                self.end_delivery(offset, delivery, &Outcome::Return, now);
            } else {
                self.retry(offset, delivery, None, "its lock expired", now);
            }
        }
    }

    pub(super) fn settle_lock(&mut self, offset: Offset, outcome: &Outcome, now: Now) {
        let Some(lease) = self.lease_mut(offset) else { return };
        let delivery = lease.delivery;
        if *outcome == Outcome::Renew {
            lease.until_ms = now.monotonic_ms.saturating_add(lease.lock.duration_ms);
            (lease.is_inherited, lease.has_lost_session) = (false, false);
            self.save_lock_again(offset, now);
        } else {
            self.end_delivery(offset, delivery, outcome, now);
        }
    }

    pub(super) fn end_delivery(&mut self, offset: Offset, delivery: u16, outcome: &Outcome, now: Now) {
        match outcome {
            Outcome::Accept => {
                self.counters.accepted += 1;
                self.save_stage(offset, Stage::Finished, None);
            }
            Outcome::Release { delay_ms } => {
                self.counters.released += 1;
                self.retry(offset, delivery, *delay_ms, "it was released", now);
            }
            Outcome::Reject { reason } => {
                self.count_delivery(offset, delivery);
                self.kill(offset, Stage::Dead(reason.clone()));
            }
            Outcome::Return | Outcome::Renew => {
                // A late renewal may have taken it out of its backoff.
                let has_time = self.entries[&offset].not_before_ms.is_some_and(|ms| ms > now.wall_ms);
                self.set_stage(offset, if has_time { Stage::Waiting } else { Stage::Idle }, None);
            }
        }
    }

    /// Counts a delivery once, even if a late renewal makes it end twice. Returns the number of all.
    fn count_delivery(&mut self, offset: Offset, delivery: u16) -> u16 {
        let entry = self.entries.get_mut(&offset).expect("the caller has found the entry");
        entry.deliveries = entry.deliveries.max(delivery);
        entry.deliveries
    }

    fn retry(&mut self, offset: Offset, delivery: u16, delay_ms: Option<u64>, cause: &str, now: Now) {
        let deliveries = self.count_delivery(offset, delivery);
        if deliveries >= self.rules.delivery_limit {
            let reason =
                format!("the record reached share.delivery.count.limit; at its last delivery, {cause}");
            return self.kill(offset, Stage::Dead(reason.into()));
        }
        match delay_ms.unwrap_or_else(|| self.backoff_ms(deliveries, now)) {
            0 => self.save_stage(offset, Stage::Idle, None),
            delay_ms => self.back_off(offset, delay_ms, now),
        }
    }

    pub(super) fn back_off(&mut self, offset: Offset, delay_ms: u64, now: Now) {
        if now.is_confirmed {
            // The clock is rounded down to a millisecond.
            let time_ms = (now.wall_ms + 1).saturating_add_unsigned(delay_ms);
            self.save_stage(offset, Stage::Waiting, Some(time_ms));
        } else {
            self.save_stage(offset, Stage::Waiting, self.entries[&offset].not_before_ms.or(Some(0)));
            self.undated.insert(offset, now.monotonic_ms.saturating_add(delay_ms));
        }
    }

    pub(super) fn kill(&mut self, offset: Offset, dead: Stage) {
        self.counters.died += 1;
        self.save_stage(offset, if self.rules.has_letters { dead } else { Stage::Finished }, None);
    }

    /// Doubles the pause for each delivery, and adds up to a fifth. That jitter depends only on the time, so
    /// records that are released together stay one range of the progress.
    fn backoff_ms(&self, deliveries: u16, now: Now) -> u64 {
        let pause_ms = self.rules.backoff_ms.saturating_mul(1 << deliveries.saturating_sub(1).min(40));
        let random = now.wall_ms.unsigned_abs().wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 24;
        let longest_ms = self.rules.backoff_max_ms.max(self.rules.backoff_ms);
        pause_ms.saturating_add(random % (pause_ms / 5 + 1)).min(longest_ms)
    }
}
