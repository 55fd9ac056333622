//! The progress of one share group in one partition: a cursor, and the unfinished records behind it.
//!
//! A record has been admitted if its offset is below `next`, and it has no due time or its [`Due`] is at most
//! the cursor's. An admitted record is finished unless it is open.
//!
//! The command line decodes exported progress, as a backup does, so its dry runs count exactly without a call of their
//! own.

use super::{MAX_OPEN_RECORDS, MAX_REASON_BYTES, OpenState, SavedLock};
use rpds::RedBlackTreeMapSync as Map;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use strandline_record::{LeaderEpoch, Offset, TopicPartition};

/// Bytes of a progress, an open range and a lock, besides their texts.
const PROGRESS_BYTES: u64 = 512;
const RANGE_BYTES: u64 = 160;
const LOCK_BYTES: usize = 112;

/// The agreed progress. Cloning is cheap, and a save costs time only for the ranges that it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareProgress {
    /// Raft index of the creation, or of the last change by a reset, a rewind or a link.
    pub reset: u64,
    /// 1 at `reset`, and one more with each save.
    pub revision: u64,
    pub cursor: ShareCursor,
    /// Raft index of the last change of any kind.
    pub changed: u64,
    /// The proposer's time of the last save or reset, in milliseconds since 1970. After revision 1, a
    /// proposer whose clock is not proven names an earlier time.
    pub saved_at_ms: i64,
    /// The proposer's time of the creation, or of the last reset by an operator. A mirror's copy has the
    /// primary's, so another value there shows a reset. Only equality counts.
    pub began_at_ms: i64,
    /// Whether a link has set the progress, and no save has changed a record or advanced a cursor since.
    pub is_copied: bool,
    open: OpenRanges,
}

/// The boundary between the records that have been admitted and the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareCursor {
    /// The offset at which the group began.
    pub first: Offset,
    /// The lowest offset that has not been read.
    pub next: Offset,
    /// Leader epoch of the record before `next`; `None` if unknown, as after a reset or a restore.
    pub next_epoch: Option<LeaderEpoch>,
    pub due: Due,
    /// At or below the lowest delayed record that `next` has passed and `due` has not, if there is one.
    pub delayed_from: Option<Offset>,
}

/// The place of a delayed record in the order of admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Due {
    /// Milliseconds since 1970.
    pub time_ms: i64,
    pub offset: Offset,
}

/// One part of `Command::SaveShareProgress`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareSave {
    pub group: Arc<str>,
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    /// [`ShareProgress::version`] before the save; `None` creates the progress.
    pub expected: Option<(u64, u64)>,
    /// `next` may go back. Everything at or above it is forgotten.
    pub cursor: ShareCursor,
    /// New states, applied in this order; `None` if no record of the range is open.
    pub changes: Vec<(Range<Offset>, Option<OpenState>)>,
}

/// A whole progress without the indexes and epochs of its cluster, as resets, backups and mirrors carry it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharePosition {
    pub cursor: ShareCursor,
    /// Ascending and disjoint.
    pub open: Vec<(Range<Offset>, OpenState)>,
}

/// A position from the other cluster of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareCopy {
    pub position: SharePosition,
    /// [`ShareProgress::began_at_ms`] there. Kafka has none.
    pub began_at_ms: Option<i64>,
}

impl ShareSave {
    pub(crate) fn has_locks(&self) -> bool {
        self.changes.iter().filter_map(|(_, state)| state.as_ref()).any(|state| state.lock.is_some())
    }
}

impl ShareCopy {
    /// Whether a reset on either side, or a beginning of its own, separates `local` from this position.
    pub fn is_unrelated_to(&self, local: &ShareProgress) -> bool {
        self.began_at_ms.is_some_and(|began_at_ms| began_at_ms != local.began_at_ms)
    }

    /// Returns the copy for a log that ends at `end`.
    pub fn cut(self, end: Offset) -> Self {
        Self { position: self.position.cut(end), ..self }
    }
}

impl From<SharePosition> for ShareCopy {
    fn from(position: SharePosition) -> Self {
        Self { position, began_at_ms: None }
    }
}

impl Due {
    /// Before every record.
    pub const MIN: Self = Self { time_ms: i64::MIN, offset: Offset(i64::MIN) };
}

impl ShareCursor {
    /// The cursor of a group that begins at `offset`.
    pub fn at(offset: Offset) -> Self {
        Self { first: offset, next: offset, next_epoch: None, due: Due::MIN, delayed_from: None }
    }

    /// Returns the cursor for a log that ends at `end`.
    pub fn cut(self, end: Offset) -> Self {
        let next = self.next.min(end);
        Self {
            first: self.first.min(next),
            next,
            next_epoch: self.next_epoch.filter(|_| next == self.next),
            due: self.due,
            delayed_from: self.delayed_from.filter(|from| *from < next),
        }
    }

    fn start_offset(&self, first_open: Option<Offset>) -> Offset {
        first_open.into_iter().chain(self.delayed_from).fold(self.next, Ord::min)
    }
}

impl ShareProgress {
    /// The progress that a reset to `position` at Raft index `index` leaves.
    pub fn new(position: &SharePosition, index: u64, wall_ms: i64) -> Self {
        let mut open = OpenRanges::default();
        position.open.iter().for_each(|(range, state)| open.set(range.clone(), Some(state)));
        let cursor = ShareCursor { next_epoch: None, ..position.cursor };
        Self {
            reset: index,
            revision: 1,
            cursor,
            changed: index,
            saved_at_ms: wall_ms,
            began_at_ms: wall_ms,
            is_copied: false,
            open,
        }
    }

    /// The progress after `save` at Raft index `index`. The caller has compared epoch and version.
    pub fn saved(before: Option<&Self>, save: &ShareSave, index: u64, wall_ms: i64) -> Self {
        let cursor = save.cursor.cut(save.cursor.next);
        let mut open = before.map(|before| before.open.clone()).unwrap_or_default();
        save.changes.iter().for_each(|(range, state)| open.set(range.clone(), state.as_ref()));
        open.set(cursor.next..Offset(i64::MAX), None);
        let is_copied = before.is_some_and(|before| {
            let has_advanced = cursor.next > before.cursor.next || cursor.due > before.cursor.due;
            before.is_copied && !has_advanced && save.changes.iter().all(|(at, _)| at.start >= cursor.next)
        });
        let (reset, revision) = before.map_or((index, 1), |old| (old.reset, old.revision.wrapping_add(1)));
        let began_at_ms = before.map_or(wall_ms, |before| before.began_at_ms);
        Self { reset, revision, cursor, changed: index, saved_at_ms: wall_ms, began_at_ms, is_copied, open }
    }

    /// `reset` and `revision`, which the next save must name.
    pub fn version(&self) -> (u64, u64) {
        (self.reset, self.revision)
    }

    /// The open records in ascending order. Neighbours with equal states form one range.
    pub fn open(&self) -> impl DoubleEndedIterator<Item = (Range<Offset>, &OpenState)> {
        self.open.by_start.iter().map(|(start, (end, state))| (*start..*end, state))
    }

    /// The saved locks of a member, one for each range.
    pub fn locks_of<'a>(&'a self, member: &'a str) -> impl Iterator<Item = &'a SavedLock> {
        let locks = self.open().filter_map(|(_, state)| state.lock.as_deref());
        locks.filter(move |lock| lock.member.as_deref() == Some(member))
    }

    /// The number of open records.
    pub fn open_count(&self) -> u64 {
        self.open().map(|(range, _)| range.end.0.abs_diff(range.start.0)).sum()
    }

    /// The state of a record, if it is open.
    pub fn state(&self, offset: Offset) -> Option<&OpenState> {
        let (_, (end, state)) = self.open.by_start.range(..=offset).next_back()?;
        (offset < *end).then_some(state)
    }

    /// Kafka's start offset: all records below it are finished.
    pub fn start_offset(&self) -> Offset {
        self.cursor.start_offset(self.open.by_start.first().map(|(start, _)| *start))
    }

    /// The progress without its locks, which count only in this cluster and until a reset.
    pub fn position(&self) -> SharePosition {
        let mut open: Vec<(Range<Offset>, OpenState)> = Vec::new();
        for (range, state) in self.open() {
            let state = OpenState { lock: None, ..state.clone() };
            match open.last_mut() {
                Some((last, same)) if last.end == range.start && *same == state => last.end = range.end,
                _ => open.push((range, state)),
            }
        }
        SharePosition { cursor: ShareCursor { next_epoch: None, ..self.cursor }, open }
    }

    /// Approximate memory in bytes.
    pub(crate) fn cost(&self) -> u64 {
        PROGRESS_BYTES + self.open.bytes
    }

    pub(crate) fn check(&self, index: u64) -> Result<(), String> {
        if self.reset > self.changed || self.changed > index {
            return Err("its indexes are above the image's".to_owned());
        }
        check_ranges(Offset(i64::MIN)..self.cursor.next, self.open().map(|(range, _)| range))
    }
}

impl SharePosition {
    /// The position of a group that begins at `offset`.
    pub fn at(offset: Offset) -> Self {
        Self { cursor: ShareCursor::at(offset), open: Vec::new() }
    }

    /// Returns the position for a log that ends at `end`.
    pub fn cut(mut self, end: Offset) -> Self {
        self.open.retain_mut(|(range, _)| {
            range.end = range.end.min(end);
            range.start < range.end
        });
        Self { cursor: self.cursor.cut(end), open: self.open }
    }

    /// See [`ShareProgress::start_offset`].
    pub fn start_offset(&self) -> Offset {
        self.cursor.start_offset(self.open.first().map(|(range, _)| range.start))
    }

    /// Checks the order and the limits of a position from outside. The error names the fault.
    pub fn check(&self) -> Result<(), String> {
        let ShareCursor { first, next, delayed_from, .. } = self.cursor;
        let offsets = [next, first, delayed_from.unwrap_or(first)];
        if let Some(offset) = offsets.iter().find(|offset| !(Offset::ZERO..=next).contains(offset)) {
            return Err(format!("offset {offset} is negative, or above the next one to read"));
        }
        check_ranges(Offset::ZERO..next, self.open.iter().map(|(range, _)| range.clone()))?;
        let count: i64 = self.open.iter().map(|(range, _)| range.end.0 - range.start.0).sum();
        if count > MAX_OPEN_RECORDS as i64 {
            return Err(format!("{count} records are open, and the limit is {MAX_OPEN_RECORDS}"));
        }
        if self.open.iter().any(|(_, state)| state.lock.is_some()) {
            return Err("a record is locked".to_owned());
        }
        if self.open.iter().any(|(_, state)| reason_bytes(state) > MAX_REASON_BYTES) {
            return Err(format!("the reason of a dead record has more than {MAX_REASON_BYTES} bytes"));
        }
        Ok(())
    }

    /// The bytes that the position has in a command, which never change.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a position can be encoded")
    }

    /// Reads the result of [`SharePosition::encode`], and checks it.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        match postcard::take_from_bytes::<Self>(bytes) {
            Ok((position, [])) => position.check().map(|()| position),
            _ => Err("the bytes are not the progress of a share group".to_owned()),
        }
    }
}

fn check_ranges(mut rest: Range<Offset>, ranges: impl Iterator<Item = Range<Offset>>) -> Result<(), String> {
    for range in ranges {
        if range.is_empty() || range.start < rest.start || range.end > rest.end {
            return Err(format!("the open range {range:?} is empty or not within {rest:?}"));
        }
        rest.start = range.end;
    }
    Ok(())
}

fn reason_bytes(state: &OpenState) -> usize {
    state.dead.as_ref().map_or(0, |reason| reason.len())
}

/// The end and the state of each range, by its start.
type ByStart = Map<Offset, (Offset, OpenState)>;

/// Disjoint ranges, of which no two neighbours have equal states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "ByStart")]
struct OpenRanges {
    by_start: ByStart,
    #[serde(skip)]
    bytes: u64,
}

impl From<ByStart> for OpenRanges {
    fn from(by_start: ByStart) -> Self {
        Self { bytes: by_start.values().map(|(_, state)| Self::cost(state)).sum(), by_start }
    }
}

impl OpenRanges {
    fn set(&mut self, range: Range<Offset>, state: Option<&OpenState>) {
        if range.is_empty() {
            return;
        }
        let near = self.by_start.range(..=range.end).rev().take_while(|(_, (end, _))| *end >= range.start);
        let affected: Vec<_> = near
            .filter(|(start, (end, old))| Some(old) == state || (**start < range.end && *end > range.start))
            .map(|(start, (end, old))| (*start, *end, old.clone()))
            .collect();
        let mut merged = range.clone();
        for (start, end, old) in affected {
            self.by_start.remove_mut(&start);
            self.bytes -= Self::cost(&old);
            if Some(&old) == state {
                merged = merged.start.min(start)..merged.end.max(end);
            } else {
                self.insert(start..range.start, &old);
                self.insert(range.end..end, &old);
            }
        }
        if let Some(state) = state {
            self.insert(merged, state);
        }
    }

    fn insert(&mut self, range: Range<Offset>, state: &OpenState) {
        if !range.is_empty() {
            self.bytes += Self::cost(state);
            self.by_start.insert_mut(range.start, (range.end, state.clone()));
        }
    }

    fn cost(state: &OpenState) -> u64 {
        let lock = state.lock.as_ref().map(|lock| LOCK_BYTES + lock.member.as_deref().map_or(0, str::len));
        RANGE_BYTES + (reason_bytes(state) + lock.unwrap_or(0)) as u64
    }
}
