//! The time-outs of a partition, and the schedule that keeps partitions without any from being visited.
//!
//! ```text
//!   resting ────event────► due ──tick──► nothing is open: resting
//!                           ▲     │
//!                           └─────┘ something is open
//! ```
//!
//! Invariant: a tick would change nothing in a resting partition. An event makes its partition due after it has
//! changed the state, unless it sets [`DeferredActions::skips_tick`]. A tick clears that mark before it reads the state.
//! Damage that only the log knows of, and a disk that stalls, are no events: [`Broker::tick`] watches for those.
//!
//! A follower that has acknowledged the whole log is caught up for any length of time, so an idle partition needs no
//! timer. High watermarks are saved only if a partition was ticked since the last save.

use super::broker::Broker;
use super::repair::RepairPermits;
use super::tier::TierLimits;
use super::{DeferredActions, Partition, RoleState, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use strandline_core::partition::Effects;
use strandline_record::{Offset, TopicPartition};
use strandline_storage::lock::Mutex;
use tokio::sync::Notify;

/// The partitions of a node for which its background tasks have work.
#[derive(Debug, Default)]
pub struct Schedule {
    /// Partitions for the next tick, each at most once.
    due: Mutex<Vec<Weak<Partition>>>,
    /// Resting partitions by the time of their next sweep for transactions, in ms.
    sweeps: Mutex<BTreeMap<(u64, TopicPartition), Weak<Partition>>>,
    /// Partitions whose next append would wait for the disk.
    unloaded: Mutex<BTreeSet<TopicPartition>>,
    has_unloaded: Notify,
    /// Whether the disk was stalled at the last tick.
    was_stalled: AtomicBool,
    /// Whether a high watermark may have moved since the last save.
    is_unsaved: AtomicBool,
    /// The limits that tiered partitions share for their requests to the bucket.
    pub(super) tiers: TierLimits,
    pub(super) repairs: RepairPermits,
}

impl Schedule {
    /// Number of partitions that the next tick visits.
    pub fn due(&self) -> usize {
        self.due.lock().len()
    }

    /// Waits for partitions that need [`Partition::prepare_append`]. Those for which that fails are returned again after
    /// the next tick.
    pub async fn unloaded(&self) -> BTreeSet<TopicPartition> {
        self.has_unloaded.notified().await;
        std::mem::take(&mut *self.unloaded.lock())
    }

    /// Returns whether a high watermark may have moved since the last call.
    pub fn take_unsaved(&self) -> bool {
        self.is_unsaved.swap(false, Ordering::AcqRel)
    }

    pub(super) fn mark_unsaved(&self) {
        self.is_unsaved.store(true, Ordering::Release);
    }

    fn take_due_sweeps(&self, now_ms: u64) -> Vec<Weak<Partition>> {
        let mut sweeps = self.sweeps.lock();
        let next = || sweeps.first_entry().filter(|first| first.key().0 <= now_ms).map(|due| due.remove());
        std::iter::from_fn(next).collect()
    }
}

impl Broker {
    /// Handles the time-outs of all partitions that may have one. Call it about every 100 ms.
    pub fn tick(&self, now_ms: u64) {
        let context = self.context();
        let schedule = self.schedule();
        let is_stalled = context.disk.is_stalled();
        if schedule.was_stalled.swap(is_stalled, Ordering::Relaxed) != is_stalled {
            self.partitions().iter().for_each(|partition| partition.schedule_tick());
        }
        let suspects = context.store.suspect_logs().into_iter().filter_map(|tp| self.partition(tp));
        for partition in suspects.chain(schedule.take_due_sweeps(now_ms).iter().filter_map(Weak::upgrade)) {
            partition.schedule_tick();
        }
        let due = std::mem::take(&mut *schedule.due.lock());
        for partition in due.iter().filter_map(Weak::upgrade) {
            partition.is_due.store(false, Ordering::SeqCst);
            partition.tick(now_ms);
        }
        if !due.is_empty() {
            schedule.mark_unsaved();
        }
    }
}

impl Partition {
    /// Lets the next tick visit this partition.
    pub(super) fn schedule_tick(&self) {
        if !self.is_due.swap(true, Ordering::SeqCst) {
            self.schedule.due.lock().push(self.this.clone());
        }
    }

    pub(super) fn retry_role_if_due(&self, now_ms: u64) {
        let is_due = self.event(|state, deferred| {
            deferred.skips_tick = true;
            state.retry_role_at_ms.take_if(|at| *at <= now_ms).is_some()
        });
        if is_due {
            let image = self.context.image();
            if let Some(agreed) = image.partition(self.tp) {
                self.apply(&image, agreed);
            }
        }
    }

    fn tick(&self, now_ms: u64) {
        if self.log.lost_end_mark().is_some() {
            self.check_for_damage();
        }
        self.retry_role_if_due(now_ms);
        let next_ms = self.event(|state, deferred| {
            deferred.skips_tick = true;
            self.repair_new_ranges(state);
            self.end_due_transactions(state, now_ms, deferred);
            // Logs whose appends are durable at once send no flush notification.
            self.note_flushed(state, deferred);
            let effects = self.tick_role(state, now_ms, deferred);
            self.follow_up(state, effects, deferred);
            self.end_rewind_if_due(state, now_ms, deferred);
            if state.replica.is_damaged()
                && let Some(agreed) = self.context.image().partition(self.tp)
            {
                self.report_damage(state, agreed, now_ms, deferred);
            }
            self.next_tick_ms(state, now_ms)
        });
        if !self.log.is_ready_to_append() {
            self.schedule.unloaded.lock().insert(self.tp);
            self.schedule.has_unloaded.notify_one();
            self.schedule_tick();
        }
        match next_ms {
            Some(at_ms) if at_ms <= now_ms => self.schedule_tick(),
            Some(at_ms) => drop(self.schedule.sweeps.lock().insert((at_ms, self.tp), self.this.clone())),
            None => {}
        }
    }

    fn tick_role(&self, state: &mut State, now_ms: u64, deferred: &mut DeferredActions) -> Effects {
        match &mut state.role {
            RoleState::Leader(leading) => {
                self.report_late_writes(leading, now_ms);
                leading.take_expired(now_ms, &mut deferred.done);
                if self.is_cut_off() {
                    leading.take_all(&mut deferred.done);
                }
                self.context.contacts.awaited(leading.core.waits(now_ms), now_ms);
                let high_watermark = leading.core.high_watermark();
                let log_start = leading.core.log_start();
                self.log.set_retention_bound(high_watermark);
                if state.settings.log.compaction.is_some() {
                    self.log.set_tombstone_bound(leading.core.min_flushed_end().unwrap_or(Offset::ZERO));
                }
                for feed in leading.feeds.values() {
                    if feed.has_unsent_offsets(high_watermark, log_start) {
                        feed.session.mark_ready(self.tp);
                    }
                }
                leading.core.tick(now_ms)
            }
            RoleState::Follower(following) => {
                following.pause(self.tp, self.context.disk.is_stalled());
                following.release_request(self.tp);
                self.log.set_retention_bound(following.core.high_watermark());
                Effects::default()
            }
            RoleState::Idle => Effects::default(),
        }
    }

    /// The time from which a tick may change something although no event has happened; `None` if it never does.
    fn next_tick_ms(&self, state: &State, now_ms: u64) -> Option<u64> {
        if state.stopped {
            return None;
        }
        if state.retry_role_at_ms.is_some() || state.replica.is_damaged() {
            return Some(now_ms);
        }
        match &state.role {
            RoleState::Leader(leading) => {
                let is_waiting = !(leading.waiting_all.is_empty() && leading.waiting_leader.is_empty());
                if is_waiting || leading.core.needs_ticks() || state.rewind.agreed().is_some() {
                    return Some(now_ms);
                }
                leading.transactions.due_ms(self.log.has_transactions())
            }
            RoleState::Follower(following) => following.is_paused().then_some(now_ms),
            RoleState::Idle => None,
        }
    }
}
