//! The state of each record, and the reasons why due records are held back.

use super::{Entry, KeyIndex, Now, QueueStatus, SharePartition, Stage};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::share::Due;
use strandline_record::Offset;

/// The state of an unfinished record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    Available,
    /// It waits for the record at this offset, which has the same key.
    BehindKey(Offset),
    Locked,
    Backoff,
    Delayed,
    Dead,
}

/// An unfinished record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobStatus {
    pub offset: Offset,
    pub state: JobState,
    /// Including one that is running.
    pub deliveries: u16,
    /// Time until its lock, backoff or delay ends.
    pub remaining_ms: Option<u64>,
    /// The member that holds it.
    pub member: Option<Arc<str>>,
}

/// Records that a waiting worker does not get, for one cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    pub cause: HoldCause,
    pub records: u64,
    /// The record for which they wait, or else the first of them.
    pub offset: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HoldCause {
    /// Another record of their key is locked, dead or in backoff.
    Key,
    /// The open list is full.
    OpenLimit,
    /// Workers hold as many locks as the group allows.
    LockLimit,
    /// A member gets none of them while it holds a [suspect](super::Rules::is_suspect).
    Suspect,
    /// Their time has come by a clock that is not confirmed.
    Clock,
    /// They are locked by members that have lost their session, and may have dropped the acknowledgement.
    LostSession,
}

impl JobStatus {
    pub(super) fn delayed(due: Due, now: Now) -> Self {
        let remaining_ms = Some(until(due.time_ms, now));
        JobStatus { offset: due.offset, state: JobState::Delayed, deliveries: 0, remaining_ms, member: None }
    }
}

fn until(time_ms: i64, now: Now) -> u64 {
    time_ms.saturating_sub(now.wall_ms).max(0).unsigned_abs()
}

impl SharePartition {
    /// Counts the records below `end`. Visits every entry.
    pub fn status(&self, end: Offset, now: Now) -> QueueStatus {
        let delayed = self.delayed.count().saturating_sub(self.early.len() as u64);
        let overdue = now.passed_ms().map_or(0, |passed_ms| self.delayed.due_by(passed_ms).min(delayed));
        let mut status = QueueStatus {
            available: self.unread_count(end) + overdue,
            delayed: delayed - overdue,
            blocking_offset: self.blocking_offset(),
            counters: self.counters,
            ..QueueStatus::default()
        };
        for entry in self.entries.values() {
            *match entry.stage {
                Stage::Waiting if entry.deliveries == 0 => &mut status.delayed,
                Stage::Waiting => &mut status.backoff,
                Stage::Idle => &mut status.available,
                Stage::Locked(_) => &mut status.locked,
                Stage::Dead(_) => &mut status.dead,
                Stage::Finished => continue,
            } += 1;
            let since_ms = entry.facts.map(|facts| facts.timestamp_ms.max(facts.deliver_at_ms.unwrap_or(-1)));
            let age_ms = since_ms.filter(|ms| *ms >= 0).map(|ms| (now.wall_ms - ms).max(0).unsigned_abs());
            status.oldest_age_ms = status.oldest_age_ms.or(age_ms);
        }
        status.lag = status.available + status.locked + status.backoff + status.delayed + status.dead;
        status
    }

    fn unread_count(&self, end: Offset) -> u64 {
        (end.0 - self.cursor.next.0).max(0).unsigned_abs()
    }

    /// Returns the state of an open record.
    pub fn job(&self, offset: Offset, now: Now) -> Option<JobStatus> {
        let entry = self.entries.get(&offset)?;
        let mut deliveries = entry.deliveries;
        let mut remaining_ms = None;
        let mut member = None;
        let state = match &entry.stage {
            Stage::Finished => return None,
            Stage::Dead(_) => JobState::Dead,
            Stage::Idle => self.in_front(offset, entry).map_or(JobState::Available, JobState::BehindKey),
            Stage::Locked(lease) => {
                (deliveries, member) = (lease.delivery, lease.lock.member.clone());
                remaining_ms = Some(lease.until_ms.saturating_sub(now.monotonic_ms));
                JobState::Locked
            }
            Stage::Waiting => {
                let undated = self.undated.get(&offset).map(|end_ms| end_ms.saturating_sub(now.monotonic_ms));
                remaining_ms = undated.or(entry.not_before_ms.map(|time_ms| until(time_ms, now)));
                if deliveries == 0 { JobState::Delayed } else { JobState::Backoff }
            }
        };
        Some(JobStatus { offset, state, deliveries, remaining_ms, member })
    }

    /// The record of the same key for which an entry waits.
    fn in_front(&self, offset: Offset, entry: &Entry) -> Option<Offset> {
        let key = entry.key()?;
        let mut first =
            KeyIndex::of_key(&self.order.locked, key).chain(KeyIndex::of_key(&self.order.open, key));
        first.next().filter(|first| *first != offset)
    }

    /// Lists at most `most` records: those that are locked, dead or in backoff, then the next delayed ones.
    pub fn jobs(&self, most: usize, now: Now) -> Vec<JobStatus> {
        let open = self.entries.iter().filter(|(_, entry)| entry.stage != Stage::Idle);
        let delayed = self.delayed.upcoming().filter(|due| !self.early.contains(&due.offset));
        let delayed = delayed.filter(|due| due.time_ms > now.wall_ms).map(|due| JobStatus::delayed(due, now));
        open.filter_map(|(offset, _)| self.job(*offset, now)).chain(delayed).take(most).collect()
    }

    /// The records whose backoff ends when they are older than `age_ms`.
    pub fn waiting_beyond(&self, age_ms: i64) -> Vec<Offset> {
        let is_late = |time_ms: i64, offset: &Offset| {
            let written_ms = self.entries[offset].facts.map(|facts| facts.timestamp_ms).filter(|ms| *ms >= 0);
            written_ms.is_some_and(|ms| time_ms.saturating_sub(ms) > age_ms)
        };
        self.waiting.iter().filter(|(time_ms, offset)| is_late(*time_ms, offset)).map(|it| it.1).collect()
    }

    /// Returns the holds that the queue itself causes. Visits every entry.
    pub fn holds(&self, now: Now) -> Vec<Hold> {
        let mut holds = BTreeMap::new();
        let mut add = |cause: HoldCause, records: u64, offset: Option<Offset>| {
            if let Some(offset) = offset.filter(|_| records > 0) {
                holds.entry(cause).or_insert(Hold { cause, records: 0, offset }).records += records;
            }
        };
        let is_slow = |first: &Offset| !matches!(self.entries[first].stage, Stage::Idle | Stage::Finished);
        for (&offset, entry) in &self.entries {
            match &entry.stage {
                Stage::Idle => add(HoldCause::Key, 1, self.in_front(offset, entry).filter(is_slow)),
                Stage::Locked(lease) if lease.has_lost_session && lease.lock.member.is_some() => {
                    add(HoldCause::LostSession, 1, Some(offset));
                }
                Stage::Waiting if !now.is_confirmed && !self.undated.contains_key(&offset) => {
                    add(HoldCause::Clock, u64::from(entry.not_before_ms <= Some(now.wall_ms)), Some(offset));
                }
                _ => {}
            }
        }
        let overdue = self.delayed.due_by(now.wall_ms);
        if !now.is_confirmed {
            for due in self.delayed.upcoming().take_while(|due| due.time_ms <= now.wall_ms) {
                let goes_ahead = self.early.contains(&due.offset) || self.may_go_ahead(due);
                if !goes_ahead && !now.has_passed(due.time_ms) {
                    add(HoldCause::Clock, 1, Some(due.offset));
                }
            }
        }
        let outside = self.unread_count(self.end) + overdue;
        add(HoldCause::OpenLimit, outside, self.blocking_offset());
        add(
            HoldCause::Suspect,
            self.ready.len() as u64 + outside,
            self.held_suspects().next().map(|it| it.0),
        );
        if self.locked.len() >= self.rules.locks_max {
            add(HoldCause::LockLimit, self.ready.len() as u64 + outside, self.locked.first().copied());
        }
        holds.into_values().collect()
    }
}
