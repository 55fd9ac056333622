//! Switches the key index of a log when its deduplication settings change.
//!
//! ```text
//!   start                        the keys of the window are read first; until then the leader refuses records
//!   another `dedup.window.ms`    holds at once, for the keys that are still remembered
//!   another `dedup.key`          the old one stays in force until the new keys have been read
//! ```
//!
//! If a new `dedup.key` applied at once, all replicas would refuse records at the same time.

use super::{Dedup, KeyBudget};
use crate::log::LogState;
use crate::time::TIME_UNKNOWN;
use bytes::Bytes;
use std::sync::Arc;
use strandline_record::{BatchHeader, DedupConfig, Offset};
use uuid::Uuid;

/// The key index in force for one log, and its successor while `dedup.key` changes.
#[derive(Debug, Default)]
pub(crate) struct DedupIndexes {
    /// The index that appends are compared with, created when it is first needed.
    pub current: Option<Dedup>,
    /// The index that replaces `current` once it covers the log.
    pub next: Option<Dedup>,
    /// The topic's settings are known, so that new settings count as a change.
    configured: bool,
}

impl DedupIndexes {
    /// `configured`: the log is new, and its settings are those of its topic.
    pub fn new(configured: bool) -> DedupIndexes {
        DedupIndexes { configured, ..DedupIndexes::default() }
    }

    fn all(&mut self) -> impl Iterator<Item = &mut Dedup> {
        self.current.iter_mut().chain(&mut self.next)
    }

    pub fn cut(&mut self, end: Offset) {
        self.all().for_each(|dedup| dedup.cut(end));
    }

    /// Whether the index in force lacks the keys of a damaged range.
    pub fn has_skipped(&self) -> bool {
        self.current.as_ref().is_some_and(|dedup| dedup.skipped_from.is_some())
    }

    /// Makes the indexes read the log again from the first damaged range that they have skipped.
    pub fn read_skipped_again(&mut self) {
        for dedup in self.all() {
            if let Some(from) = dedup.skipped_from {
                dedup.cut(from);
                (dedup.reading, dedup.without_file) = Default::default();
            }
        }
    }

    pub fn date_from_future(&mut self, wall_ms: i64) {
        self.all().for_each(|dedup| dedup.index.date_from_future(wall_ms));
    }

    pub fn move_times(&mut self, by_ms: i64) {
        self.all().for_each(|dedup| dedup.index.move_times(by_ms));
    }

    pub fn appended(
        &mut self,
        secret: Uuid,
        batches: &Bytes,
        headers: &[BatchHeader],
        wall_ms: i64,
        key_ages: &[(i64, i64)],
    ) {
        self.all().for_each(|dedup| dedup.appended(secret, batches, headers, wall_ms, key_ages));
    }

    /// Forgets all keys, because the log is empty.
    pub fn clear(&mut self) {
        (self.current, self.next) = (None, None);
    }

    /// The index to be read next, which is behind `end`.
    pub fn behind(&mut self, end: Offset) -> Option<&mut Dedup> {
        match &mut self.current {
            Some(current) if current.next < end => Some(current),
            _ => self.next.as_mut(),
        }
    }

    /// The offset at which the index from [`behind`](Self::behind) continues; `None` if nothing is missing.
    pub fn behind_at(&self, end: Offset) -> Option<Offset> {
        let current = self.current.as_ref().map(|current| current.next).filter(|next| *next < end);
        current.or_else(|| self.next.as_ref().map(|next| next.next))
    }

    pub fn memory_bytes(&self) -> usize {
        self.current.iter().chain(&self.next).map(|dedup| dedup.index.memory_bytes()).sum()
    }

    /// Puts the next index in force if it covers the log.
    pub fn advance(&mut self, end: Offset) {
        if self.next.as_ref().is_some_and(|next| next.next >= end) {
            self.current = self.next.take();
        }
    }
}

impl LogState {
    /// The setting that appends follow now.
    pub fn dedup_in_force(&self) -> Option<DedupConfig> {
        match &self.dedup.next {
            Some(_) => self.dedup.current.as_ref().map(|current| current.config.clone()),
            None => self.config.dedup.clone(),
        }
    }

    /// Whether appends must wait until more keys have been read.
    pub fn lacks_keys(&self) -> bool {
        let behind = self.dedup.current.as_ref().is_none_or(|dedup| dedup.next < self.end);
        self.dedup_in_force().is_some() && behind
    }

    /// Begins the index of an empty log, which has nothing to read.
    pub fn begin_keys_of_empty(&mut self, budget: &Arc<KeyBudget>) {
        if self.start == self.end
            && self.dedup.current.is_none()
            && let (None, Some(config)) = (&self.dedup.next, &self.config.dedup)
        {
            self.dedup.current = Some(Dedup::new(config.clone(), self.end, budget.clone()));
        }
    }

    /// Adapts the indexes to a new setting, before that replaces `self.config`.
    pub fn change_dedup(&mut self, new: Option<&DedupConfig>, budget: &Arc<KeyBudget>) {
        let is_change = std::mem::replace(&mut self.dedup.configured, true);
        // Before the first keys are read, nothing is known that could stay in force.
        let has_unread =
            self.config.dedup.is_some() && self.dedup.current.is_none() && self.dedup.next.is_none();
        match (new, &mut self.dedup.current) {
            (Some(new), Some(current)) if current.config.key == new.key => {
                current.set_window(new.window_ms);
                self.dedup.next = None;
            }
            (Some(new), _) if self.dedup.next.as_ref().is_some_and(|next| next.config.key == new.key) => {
                self.dedup.next.iter_mut().for_each(|next| next.set_window(new.window_ms));
            }
            (Some(new), _) if is_change && !has_unread && self.start < self.end => {
                let from = self.window_start(TIME_UNKNOWN, new.window_ms);
                self.dedup.next = Some(Dedup::new(new.clone(), from, budget.clone()));
            }
            _ => self.dedup.clear(),
        }
    }

    /// Returns the start of the first segment with an append within the window.
    pub fn window_start(&self, wall_ms: i64, window_ms: i64) -> Offset {
        // The present is later than the last append, so this is no less than the window. An earlier one may have been
        // dated by a clock that was ahead.
        let mut times = self.segments.iter().rev().map(|segment| segment.newest_append_ms);
        let last_ms = times.find(|at_ms| *at_ms != TIME_UNKNOWN).unwrap_or(0);
        let wall_ms = if wall_ms == TIME_UNKNOWN { last_ms } else { wall_ms };
        let since_ms = wall_ms.saturating_sub(window_ms);
        let first = self.segments.iter().find(|segment| segment.newest_append_ms >= since_ms);
        first.map_or(self.end, |segment| segment.base.max(self.start))
    }
}
