//! The records of one share group in one partition (KIP-932), at the partition's leader.
//!
//! ```text
//!   log ──admit──▶ waiting ──time──▶ idle ──acquire──▶ locked ──accept──▶ finished ──saved──▶ forgotten
//!                     ▲                                  │ │                 ▲
//!                     └──────── release, expiry ─────────┘ └─reject─▶ dead ──┘ letter
//! ```
//!
//! Invariants
//! - A record has been admitted if its offset is below `next`, and it has no time or its time and offset are
//!   at most `due`, or it was opened early. An admitted record without an entry is finished.
//! - Nothing is rolled back. The end of a delivery takes effect for other workers only when its save is
//!   agreed.
//! - With ordering, only the first entry of a key is available, and only while no entry of that key is
//!   locked.
//!
//! Reasons
//! * Backoff, order, delay and death are only reasons why an open record is not available. So one list, one save and
//!   one limit cover all four.
//! * A lock is saved with its holder after 0.1 s, and a delivery is counted when it ends. So a fetch needs no
//!   agreement, and a short job costs one save. A change of leader may add one delivery.
//! * A save is repeated until it is agreed or refused. In Kafka, rollbacks raced with expiring locks (KAFKA-18084,
//!   KAFKA-19476).
//! * Keys are not tied to members, so a change of members stalls no key. Their hashes are not saved, so a new leader
//!   first reads its open records.
//! * From metadata version 13 on, progress does not expire, because the metadata does not know the records that wait
//!   above the cursor.
//! * A receipt has the leader epoch of its record. So a late accept is safe after a failover, and is refused if an
//!   unclean election has replaced the record.
//! * A new leader cuts all progress where its epoch ends in the log. Otherwise new records at lost offsets would count
//!   as finished.
//!
//! If an unclean leader lacks the whole epoch of a group's last record, the cut is at the end of the epoch before, as
//! for a consumer (KIP-320). Records that only this replica kept below that end are then skipped. The safe cut would be
//! the log start, which would run every job again.

mod admission;
mod clock_jump;
mod delayed;
mod lock_holders;
mod locks;
mod operator;
mod status;
mod types;

pub use delayed::UPCOMING_MAX;
pub use operator::{JobAction, JobRefusal};
pub use status::{Hold, HoldCause, JobState, JobStatus};
pub use types::*;

use delayed::DelayedRecords;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use strandline_metadata::share::{Due, OpenState, SavedLock, ShareCursor};
use strandline_record::Offset;

/// Longest sleep before the wall clock is read again, because it may jump or become confirmed.
const CLOCK_CHECK_MS: u64 = 250;

/// The leader's view of one group's progress in one partition.
#[derive(Clone, Debug)]
pub struct SharePartition {
    rules: Rules,
    cursor: ShareCursor,
    /// End of the records that the group may see.
    end: Offset,
    entries: BTreeMap<Offset, Entry>,
    /// The entries that a fetch may acquire. Only [`SharePartition::place`] adds to it.
    ready: BTreeSet<Offset>,
    /// The waiting entries, by their time.
    waiting: BTreeSet<(i64, Offset)>,
    /// The monotonic ends of backoffs that began while the wall clock was not confirmed. A time from such a
    /// clock is not saved, because it may be years ahead.
    undated: BTreeMap<Offset, u64>,
    /// The entries that are saved as dead.
    dead: BTreeSet<Offset>,
    order: KeyIndex,
    delayed: DelayedRecords,
    /// The delayed records that were opened by an operator or after a jump, until the cursor `due` reaches them.
    early: BTreeSet<Offset>,
    /// The delayed records that may have been sent after a jump of the clocks, with their timestamps.
    after_jump: BTreeMap<Due, i64>,
    /// The members from which an operator has taken a record, until they acknowledge it.
    overruled: BTreeMap<Offset, Arc<str>>,
    /// Records below this offset cannot be read now, and do not hold back the others.
    readable_from: Offset,
    locked: BTreeSet<Offset>,
    /// The time of the next search for locks to save.
    lock_save_ms: Option<u64>,
    /// No lock expires before this time.
    expiry_ms: Option<u64>,
    /// The agreed revision.
    revision: u64,
    /// The entries that have changed since the last save began.
    changed: Vec<Offset>,
    /// The entries of the save that is under way.
    saving: Option<Vec<Offset>>,
    wants_save: bool,
    counters: QueueCounters,
}

#[derive(Clone, Debug)]
struct Entry {
    stage: Stage,
    /// Deliveries that have ended.
    deliveries: u16,
    not_before_ms: Option<i64>,
    /// `None` until this leader has read the record.
    facts: Option<RecordFacts>,
    /// The revision from which `stage` takes effect.
    revision: u64,
    /// The last lock that its worker has ended, to recognize repeated and overtaken requests.
    ended_serial: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Idle,
    Locked(Lease),
    Dead(Arc<str>),
    Finished,
}

/// A lock on one record. Its times are monotonic.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Lease {
    lock: Lock,
    delivery: u16,
    until_ms: u64,
    /// The lock as the next leader gets it.
    saved: Option<Arc<SavedLock>>,
    /// The time at which `saved` is brought up to date, unless it is.
    save_at_ms: Option<u64>,
    /// See [`SavedLock::fetches_ahead`].
    fetches_ahead: bool,
    /// Whether an earlier leader has granted or last renewed it.
    is_inherited: bool,
    /// Whether the member has lost the share session in which it got the record.
    has_lost_session: bool,
}

/// The entries by the hash of their key. Empty without ordering.
#[derive(Clone, Debug, Default)]
struct KeyIndex {
    open: BTreeSet<(u64, Offset)>,
    locked: BTreeSet<(u64, Offset)>,
    /// Entries with an unknown key. Any other entry may have to wait for them.
    unread: BTreeSet<Offset>,
}

impl KeyIndex {
    fn of_key(set: &BTreeSet<(u64, Offset)>, key: u64) -> impl Iterator<Item = Offset> {
        set.range((key, Offset(i64::MIN))..=(key, Offset(i64::MAX))).map(|(_, offset)| *offset)
    }

    fn allows(&self, key: Option<u64>, offset: Offset) -> bool {
        key.is_none_or(|key| {
            Self::of_key(&self.open, key).next() == Some(offset)
                && Self::of_key(&self.locked, key).next().is_none()
        })
    }
}

impl Entry {
    fn key(&self) -> Option<u64> {
        self.facts?.key
    }

    fn to_save(&self) -> Option<OpenState> {
        let (dead, lock) = match &self.stage {
            Stage::Finished => return None,
            Stage::Dead(reason) => (Some(reason.clone()), None),
            Stage::Locked(lease) => (None, lease.saved.clone()),
            Stage::Waiting | Stage::Idle => (None, None),
        };
        Some(OpenState { deliveries: self.deliveries, not_before_ms: self.not_before_ms, dead, lock })
    }
}

impl SharePartition {
    /// Continues agreed progress. From `cut` on, this log does not have the records that the progress
    /// describes. [`SharePartition::inherit_locks`] comes next.
    pub fn new(
        rules: Rules,
        revision: u64,
        cursor: ShareCursor,
        open: &mut dyn Iterator<Item = (Range<Offset>, &OpenState)>,
        cut: Offset,
    ) -> Self {
        let mut this = SharePartition {
            rules,
            delayed: DelayedRecords::new(&cursor),
            cursor,
            end: Offset::ZERO,
            entries: BTreeMap::new(),
            ready: BTreeSet::new(),
            waiting: BTreeSet::new(),
            undated: BTreeMap::new(),
            dead: BTreeSet::new(),
            order: KeyIndex::default(),
            early: BTreeSet::new(),
            after_jump: BTreeMap::new(),
            overruled: BTreeMap::new(),
            readable_from: Offset::ZERO,
            locked: BTreeSet::new(),
            lock_save_ms: None,
            expiry_ms: None,
            revision,
            changed: Vec::new(),
            saving: None,
            wants_save: false,
            counters: QueueCounters::default(),
        };
        for (range, state) in open {
            for offset in (range.start.0..range.end.0).map(Offset) {
                if offset < cut {
                    this.insert(offset, state, None);
                } else {
                    this.changed.push(offset);
                }
            }
        }
        if cut < this.cursor.next {
            (this.cursor.first, this.cursor.next) = (this.cursor.first.min(cut), cut);
            this.cursor.delayed_from.take_if(|from| *from >= cut);
            this.wants_save = true;
        }
        this
    }

    /// Returns the state for the next epoch of the same leader, whose log is unchanged below `cut`. The save
    /// that was under way has either led to the agreed `revision`, or is repeated.
    pub fn continued(&self, revision: u64, cut: Offset) -> Option<Self> {
        let mut next = self.clone();
        if next.saving.is_some() && revision == next.revision + 1 {
            next.saved();
        }
        if let Some(refused) = next.saving.take() {
            refused.into_iter().for_each(|offset| next.save_soon(offset));
            next.request_save();
            next.entries.values_mut().for_each(|entry| entry.revision = entry.revision.min(revision + 1));
        }
        (next.revision == revision && cut >= next.cursor.next).then_some(next)
    }

    pub fn rules(&self) -> Rules {
        self.rules
    }

    /// Applies changed settings. Present locks and backoffs keep their times.
    pub fn set_rules(&mut self, rules: Rules) {
        if std::mem::replace(&mut self.rules, rules).is_ordered != rules.is_ordered {
            self.order = KeyIndex::default();
            self.entries.values_mut().for_each(|entry| entry.facts = None);
            let offsets: Vec<Offset> = self.entries.keys().copied().collect();
            self.order.unread.extend(offsets.iter().filter(|_| rules.is_ordered));
            offsets.into_iter().for_each(|offset| self.place(offset));
        }
    }

    fn insert(&mut self, offset: Offset, state: &OpenState, facts: Option<RecordFacts>) {
        if state.deliveries & OpenState::EARLY != 0 {
            self.early.insert(offset);
            if *state == OpenState::FINISHED_EARLY {
                return;
            }
        }
        let stage = match (&state.dead, state.not_before_ms) {
            (Some(reason), _) => Stage::Dead(reason.clone()),
            (None, Some(time_ms)) => {
                self.waiting.insert((time_ms, offset));
                Stage::Waiting
            }
            (None, None) => Stage::Idle,
        };
        let deliveries = state.count();
        let not_before_ms = state.not_before_ms;
        let facts =
            facts.map(|facts| RecordFacts { key: facts.key.filter(|_| self.rules.is_ordered), ..facts });
        self.entries.insert(
            offset,
            Entry { stage, deliveries, not_before_ms, facts, revision: 0, ended_serial: None },
        );
        if let Some(key) = facts.and_then(|facts| facts.key) {
            self.order.open.insert((key, offset));
            self.place_key(key);
        } else if facts.is_none() && self.rules.is_ordered {
            self.order.unread.insert(offset);
        }
        self.place(offset);
    }

    /// Decides whether an entry is available, or ready for its letter.
    fn place(&mut self, offset: Offset) {
        let entry = &self.entries[&offset];
        let is_saved = entry.revision <= self.revision;
        if is_saved && entry.stage == Stage::Idle && self.order.allows(entry.key(), offset) {
            self.ready.insert(offset);
        } else {
            self.ready.remove(&offset);
        }
        if is_saved && matches!(entry.stage, Stage::Dead(_)) {
            self.dead.insert(offset);
        }
    }

    /// Places the first entry of a key, and the second, which may have been the first.
    fn place_key(&mut self, key: u64) {
        let first_two = {
            let mut offsets = KeyIndex::of_key(&self.order.open, key);
            [offsets.next(), offsets.next()]
        };
        first_two.into_iter().flatten().for_each(|offset| self.place(offset));
    }

    /// Moves an entry to another stage, and keeps the indexes in step.
    fn set_stage(&mut self, offset: Offset, stage: Stage, not_before_ms: Option<i64>) {
        let entry = self.entries.get_mut(&offset).expect("the caller has found the entry");
        let key = entry.key();
        match std::mem::replace(&mut entry.stage, stage) {
            Stage::Waiting => {
                self.undated.remove(&offset);
                _ = entry.not_before_ms.map(|time_ms| self.waiting.remove(&(time_ms, offset)));
            }
            Stage::Locked(lease) => {
                self.locked.remove(&offset);
                if lease.saved.is_some() {
                    self.changed.push(offset);
                    self.wants_save = true;
                }
                _ = key.map(|key| self.order.locked.remove(&(key, offset)));
            }
            Stage::Dead(_) => _ = self.dead.remove(&offset),
            Stage::Idle | Stage::Finished => {}
        }
        entry.not_before_ms = not_before_ms.or(entry.not_before_ms);
        match entry.stage {
            Stage::Waiting => self.waiting.extend(entry.not_before_ms.map(|time_ms| (time_ms, offset))),
            Stage::Locked(Lease { until_ms, save_at_ms, .. }) => {
                self.locked.insert(offset);
                self.lock_save_ms = self.lock_save_ms.or(save_at_ms);
                self.order.locked.extend(key.map(|key| (key, offset)));
                self.expiry_ms = Some(self.expiry_ms.map_or(until_ms, |known| known.min(until_ms)));
            }
            _ => {}
        }
        self.place(offset);
        if let Some(key) = key {
            self.place_key(key);
        }
    }

    /// Like [`SharePartition::set_stage`], for a change that takes effect when it is saved.
    fn save_stage(&mut self, offset: Offset, stage: Stage, not_before_ms: Option<i64>) {
        self.save_soon(offset);
        let revision = self.awaited_revision();
        self.entries.get_mut(&offset).expect("the caller has found the entry").revision = revision;
        self.set_stage(offset, stage, not_before_ms);
    }

    /// Asks for a save with the state of a record.
    fn save_soon(&mut self, offset: Offset) {
        self.wants_save = true;
        self.changed.push(offset);
    }

    /// The revision that will have every acknowledgement so far.
    pub fn awaited_revision(&self) -> u64 {
        self.revision + u64::from(self.saving.is_some()) + u64::from(self.wants_save)
    }

    /// Whether [`SharePartition::begin_save`] has something to save. Admissions alone wait for another
    /// reason.
    pub fn wants_save(&self) -> bool {
        self.wants_save && self.saving.is_none()
    }

    /// Asks for a save, even an empty one.
    pub fn request_save(&mut self) {
        self.wants_save = true;
    }

    /// Returns the next save. The caller sets its `next_epoch`, and repeats it until it is agreed or refused.
    pub fn begin_save(&mut self) -> Option<Changes> {
        if !self.wants_save() {
            return None;
        }
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        let mut ranges: Vec<(Range<Offset>, Option<OpenState>)> = Vec::new();
        for &offset in &changed {
            let mut state = self.entries.get(&offset).and_then(Entry::to_save);
            if self.early.contains(&offset) {
                state.get_or_insert(OpenState::FINISHED_EARLY).deliveries |= OpenState::EARLY;
            }
            match ranges.last_mut() {
                Some((range, last)) if range.end == offset && *last == state => range.end = offset.plus(1),
                // Scattered records, such as delayed ones, share a range if none between them is open.
                Some((range, None))
                    if state.is_none()
                        && self.entries.range(range.end..offset).next().is_none()
                        && self.early.range(range.end..offset).next().is_none() =>
                {
                    range.end = offset.plus(1);
                }
                _ => ranges.push((offset..offset.plus(1), state)),
            }
        }
        (self.saving, self.wants_save) = (Some(changed), false);
        Some(Changes { revision: self.revision, cursor: self.cursor, ranges })
    }

    /// Handles the agreement on the save that is under way. Returns its revision.
    pub fn saved(&mut self) -> u64 {
        self.revision += 1;
        for offset in self.saving.take().expect("a save has begun") {
            let Some(entry) = self.entries.get(&offset) else { continue };
            if entry.stage != Stage::Finished || entry.revision > self.revision {
                self.place(offset);
                continue;
            }
            self.order.unread.remove(&offset);
            if let Some(key) = self.entries.remove(&offset).and_then(|entry| entry.key()) {
                self.order.open.remove(&(key, offset));
                self.place_key(key);
            }
        }
        self.revision
    }

    /// Ends the locks and waits whose time has come.
    pub fn tick(&mut self, now: Now) {
        self.expire_locks(now);
        while now.is_confirmed
            && let Some((offset, end_ms)) = self.undated.pop_first()
        {
            self.back_off(offset, end_ms.saturating_sub(now.monotonic_ms), now);
        }
        let ended = self.undated.iter().filter(|(_, end_ms)| **end_ms < now.monotonic_ms);
        for offset in ended.map(|(offset, _)| *offset).collect::<Vec<_>>() {
            self.set_stage(offset, Stage::Idle, None);
        }
        let passed = self.waiting.iter().take_while(|(time_ms, _)| now.has_passed(*time_ms));
        let dated = passed.map(|(_, offset)| *offset).filter(|offset| !self.undated.contains_key(offset));
        for offset in dated.collect::<Vec<_>>() {
            self.set_stage(offset, Stage::Idle, None);
        }
    }

    /// Whether a record waits for a time.
    pub fn has_timers(&self) -> bool {
        !self.waiting.is_empty() || self.cursor.delayed_from.is_some()
    }

    /// Milliseconds until a tick or [`SharePartition::admit_due`] may change something.
    pub fn sleep_ms(&self, now: Now) -> Option<u64> {
        // Due records wait in the log while others are available.
        let due = self.delayed.first().filter(|_| self.lacking(1) > 0);
        let times = [self.waiting.first().map(|(time_ms, _)| *time_ms), due.map(|due| due.time_ms)];
        let by_wall = times.into_iter().flatten().min().map(|time_ms| {
            let left = time_ms.saturating_sub(now.wall_ms).max(1).unsigned_abs();
            if now.is_confirmed { left.min(CLOCK_CHECK_MS) } else { CLOCK_CHECK_MS }
        });
        let expiry =
            self.expiry_ms.filter(|_| !self.locked.is_empty()).map(|at| at.saturating_sub(now.monotonic_ms));
        by_wall.into_iter().chain(expiry).min()
    }

    /// The dead records that need a letter, each with its deliveries and its reason.
    pub fn dead(&self) -> impl Iterator<Item = (Offset, u16, Arc<str>)> {
        self.dead.range(..self.end).filter_map(|offset| match &self.entries[offset] {
            Entry { stage: Stage::Dead(reason), deliveries, .. } => {
                Some((*offset, *deliveries, reason.clone()))
            }
            _ => None,
        })
    }

    /// Finishes a dead record.
    pub fn letter_written(&mut self, offset: Offset) {
        if self.dead.contains(&offset) {
            self.save_stage(offset, Stage::Finished, None);
        }
    }

    /// The first open record, if the open list is full and no worker has or can get any of it.
    pub fn stuck_at(&self) -> Option<Offset> {
        self.blocking_offset().filter(|_| self.locked.is_empty() && self.awaited_revision() == self.revision)
    }

    fn blocking_offset(&self) -> Option<Offset> {
        self.entries.keys().next().copied().filter(|_| self.room() == 0 && self.ready.is_empty())
    }

    pub fn counters(&self) -> QueueCounters {
        self.counters
    }
}
