//! Copying one partition from another cluster, during one leadership here.
//!
//! ```text
//!                       there is shorter              out of range
//!   Unjoined ─ survey ─┬────────────────▶ Probing ───────────────────┐
//!      ▲               └─▶ Comparing the tails ── they differ ──▶ Searching ──▶ Diverged
//!      │                        │ equal
//!      └── any doubt ─────── Copying
//! ```
//!
//! Invariants:
//! * Records are appended and the log start is followed only after the tails were found equal, with no change of the
//!   leader there, no broken connection and no failure since.
//! * A lower high watermark there is no loss by itself: the leader there must also refuse a fetch at our log end.
//! * The position is the log end. Nothing has to be remembered across a restart.
//!
//! The tail is the last eight batches, or fewer if they exceed 1 MiB. Records are compared instead of epochs, because
//! that works with every version, in both directions and after losses. The comparison skips a batch there that was
//! damaged after it was copied. In a compacted topic, a record that only one side has is no difference, unless it lies
//! after the last one here, where the copy has the fillers of a transaction that the other side never saw. The
//! exception is a key whose tombstone is older than `delete.retention.ms`.
//!
//! Topic ids show that the topic there was recreated. Before Kafka 2.8, a copy stops if it has no record in common with
//! the log there.
//!
//! Retention pauses in a copy, and compaction runs. The log start follows the one there, up to the high watermark here.
//! With a start time, the offset is looked up only while the log starts at 0, and never lies above its first record.
//!
//! Appends do not wait for acknowledgements. A node asks for at most 128 MiB of one link at a time, and for nothing
//! while its journal is behind or its disk nearly full. Nodes share the link's rate by the number of partitions that
//! they lead, so uneven partitions stay below it.

mod lag;
mod search;
#[cfg(test)]
mod tests;

pub use search::Compared;

pub use lag::Lag;
use search::{Search, Verdict};
use std::collections::VecDeque;
use strandline_record::Offset;

/// Most bytes of a partition that may be appended and not acknowledged. Beyond that, followers would fall out of sync.
pub const MAX_UNACKNOWLEDGED_BYTES: u64 = 32 << 20;
/// Most entries in the list of unacknowledged appends. Further appends share the last one.
const MAX_UNACKNOWLEDGED_APPENDS: usize = 64;
/// Shortest and longest pause after a failure that passes by itself.
const RETRY_MS: u64 = 50;
const RETRY_MAX_MS: u64 = 1_000;
/// Pause after a failure that needs an operator.
const STOPPED_RETRY_MS: u64 = 5_000;

/// The offsets of both logs with which a join begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survey {
    /// The log start offset here.
    pub start: Offset,
    /// The log end offset here.
    pub end: Offset,
    /// First offset of the last few batches here.
    pub tail: Offset,
    /// The log here has no committed record from this offset on.
    pub records_end: Offset,
    /// The log start offset there.
    pub start_there: Offset,
    /// The high watermark there.
    pub end_there: Offset,
    /// Records below this offset are older than the link copies.
    pub since: Offset,
}

/// The offsets in a response to a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndsThere {
    pub log_start: Offset,
    /// First offset of the oldest open transaction, or the high watermark.
    pub stable_end: Offset,
    pub high_watermark: Offset,
}

/// The next step of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// Nothing, until time has passed or the divergence is settled.
    Nothing,
    /// Nothing, until the followers have acknowledged more.
    Acknowledgements,
    /// The offsets of both logs: [`Pull::surveyed`].
    Survey,
    /// A fetch at our log end, whose records do not matter: [`Pull::answered`] or [`Pull::out_of_range`].
    Probe(Offset),
    /// A fetch, and a comparison of its records with ours: [`Pull::answered`], then [`Pull::compared`].
    /// `records_end` is that of the [`Survey`].
    Compare { from: Offset, records_end: Offset },
    /// Fillers up to the first offset that is copied: [`Pull::appended`]. `missed` of these offsets were deleted there
    /// while they waited to be copied.
    Fill { from: Offset, to: Offset, missed: u64 },
    /// A fetch, and an append of its records: [`Pull::answered`], then [`Pull::appended`].
    Copy(Offset),
}

/// Records here that the other side does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The first of their offsets.
    pub at: Offset,
    /// The log end here.
    pub end: Offset,
    /// The log there ended below `end`.
    pub is_shorter: bool,
    /// The log here is not empty, and no record of it was found there. The topic there may be another of the same name.
    pub is_unrelated: bool,
}

/// Reason why a copy makes no progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hindrance {
    /// It should pass by itself.
    Waiting(String),
    /// It needs an operator. The copy is tried again from time to time.
    Stopped(String),
}

/// Names one attempt to join and copy. Results of an earlier attempt must be dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempt(u64);

#[derive(Clone, Copy, Debug)]
enum Stage {
    Unjoined { retry_at_ms: u64 },
    Probing(Survey),
    Comparing(Survey, Search),
    Diverged(Divergence),
    Copying(Copying),
}

#[derive(Clone, Copy, Debug)]
struct Copying {
    end: Offset,
    start_there: Offset,
    since: Offset,
    /// Offsets from here on count as missed if they are deleted there.
    expected_from: Option<Offset>,
    is_appending: bool,
}

/// The state of one partition's copy.
#[derive(Debug)]
pub struct Pull {
    stage: Stage,
    attempt: Attempt,
    /// The offsets there that this attempt has heard last.
    response: Option<EndsThere>,
    end_there: Option<Offset>,
    /// A fetch at the log end has been answered.
    has_fetched: bool,
    /// End offset and size of appends above the high watermark.
    unacknowledged: VecDeque<(Offset, u64)>,
    lag: Lag,
    /// Offset of the open transaction there before which the copy stands, and the time since when.
    blocked: Option<(Offset, u64)>,
    retry_ms: u64,
    waiting: Option<String>,
    stopped: Option<String>,
}

impl Default for Pull {
    fn default() -> Self {
        Pull {
            stage: Stage::Unjoined { retry_at_ms: 0 },
            attempt: Attempt::default(),
            response: None,
            end_there: None,
            has_fetched: false,
            unacknowledged: VecDeque::new(),
            lag: Lag::default(),
            blocked: None,
            retry_ms: RETRY_MS,
            waiting: None,
            stopped: None,
        }
    }
}

impl Pull {
    /// Returns the next step.
    pub fn want(&self, now_ms: u64) -> Want {
        match self.stage {
            Stage::Unjoined { retry_at_ms } if retry_at_ms <= now_ms => Want::Survey,
            Stage::Unjoined { .. } | Stage::Diverged(_) => Want::Nothing,
            Stage::Probing(survey) => Want::Probe(survey.end),
            Stage::Comparing(Survey { records_end, .. }, search) => {
                Want::Compare { from: search.position(), records_end }
            }
            Stage::Copying(Copying { end, start_there, since, expected_from, .. }) => {
                let to = start_there.max(since);
                if end < to {
                    let missed = expected_from.map_or(0, |first| to.get() - first.max(end).min(to).get());
                    Want::Fill { from: end, to, missed: missed.unsigned_abs() }
                } else if self.awaits_acknowledgements() {
                    Want::Acknowledgements
                } else {
                    Want::Copy(end)
                }
            }
        }
    }

    /// Begins a new attempt, because the leader there may have changed or the log here has.
    pub fn restart(&mut self) {
        self.retry_at(0);
    }

    /// Ends the attempt. The next one begins after a pause.
    pub fn failed(&mut self, hindrance: Hindrance, now_ms: u64) {
        match hindrance {
            Hindrance::Waiting(reason) => {
                self.retry_at(now_ms + self.retry_ms);
                self.retry_ms = (self.retry_ms * 2).min(RETRY_MAX_MS);
                self.waiting = Some(reason);
            }
            Hindrance::Stopped(reason) => {
                self.retry_at(now_ms + STOPPED_RETRY_MS);
                (self.waiting, self.stopped) = (None, Some(reason));
            }
        }
    }

    fn retry_at(&mut self, retry_at_ms: u64) {
        self.stage = Stage::Unjoined { retry_at_ms };
        self.attempt.0 += 1;
        (self.response, self.blocked) = (None, None);
    }

    /// Begins the join.
    pub fn surveyed(&mut self, survey: Survey) {
        let survey = Survey {
            start_there: survey.start_there.min(survey.end_there),
            since: survey.since.min(survey.end_there),
            ..survey
        };
        let Survey { start_there: log_start, end_there: high_watermark, .. } = survey;
        // A fetch session may leave the partition out of its responses from the start.
        self.response = Some(EndsThere { log_start, stable_end: high_watermark, high_watermark });
        self.end_there = Some(high_watermark);
        self.waiting = None;
        self.lag.forget();
        if survey.end_there < survey.end {
            self.stage = Stage::Probing(survey);
        } else {
            self.search(survey, Search::of_tail(survey.floor(), survey.tail, survey.end));
        }
    }

    /// Takes the offsets of a response without an error, to a fetch that was sent at `asked_at_ms`. `None`: the response says
    /// that they have not changed.
    pub fn answered(&mut self, ends: Option<EndsThere>, asked_at_ms: u64, now_ms: u64) {
        if let Stage::Probing(_) = self.stage {
            let reason = "the high watermark of the other cluster is below the end of the copy";
            return self.failed(Hindrance::Waiting(reason.to_owned()), now_ms);
        }
        self.response = ends.or(self.response);
        let Some(ends) = self.response else { return };
        self.end_there = Some(ends.high_watermark);
        let position = match &mut self.stage {
            Stage::Comparing(_, search) if ends.high_watermark < search.limit() => {
                return self
                    .failed(Hindrance::Waiting("the other log has become shorter".to_owned()), now_ms);
            }
            Stage::Comparing(_, search) => search.position(),
            Stage::Copying(copying) => {
                // The fetch was in range, whatever the response claims.
                copying.start_there = ends.log_start.min(copying.end);
                let end = copying.end;
                self.has_fetched = true;
                self.lag.sighted(ends.high_watermark, asked_at_ms);
                if ends.stable_end <= end {
                    self.succeeded();
                }
                end
            }
            _ => return,
        };
        let is_blocked = ends.stable_end <= position && position < ends.high_watermark;
        let known = self.blocked.filter(|(offset, _)| *offset == ends.stable_end);
        self.blocked = is_blocked.then(|| known.unwrap_or((ends.stable_end, now_ms)));
    }

    /// Takes the response OFFSET_OUT_OF_RANGE.
    pub fn out_of_range(&mut self, now_ms: u64) {
        match self.stage {
            Stage::Probing(survey) => self.search(survey, Search::below(survey.floor(), survey.end_there)),
            _ => self.failed(Hindrance::Waiting("the other log no longer has the offset".to_owned()), now_ms),
        }
    }

    /// Takes the result of [`Want::Compare`].
    pub fn compared(&mut self, compared: Compared) {
        if let Stage::Comparing(survey, mut search) = self.stage {
            search.compared(compared);
            self.search(survey, search);
        }
    }

    fn search(&mut self, survey: Survey, search: Search) {
        let Survey { start, end, start_there, end_there, since, .. } = survey;
        self.stage = match search.verdict() {
            None => Stage::Comparing(survey, search),
            Some(Verdict::Diverged { at, related }) => Stage::Diverged(Divergence {
                at,
                end,
                is_shorter: end_there < end,
                is_unrelated: !related && start < end,
            }),
            Some(Verdict::Same) => {
                // A new copy has missed nothing of a log that begins above 0.
                let expected_from = (self.has_fetched || end > Offset::ZERO).then_some(since);
                Stage::Copying(Copying { end, start_there, since, expected_from, is_appending: false })
            }
        };
    }

    /// Announces an append, so that [`Pull::observed`] does not take it for that of another writer.
    pub fn appending(&mut self) {
        if let Stage::Copying(copying) = &mut self.stage {
            copying.is_appending = true;
        }
    }

    /// Takes the log end after an append of `bytes`.
    pub fn appended(&mut self, end: Offset, bytes: u64) {
        let Stage::Copying(copying) = &mut self.stage else { return };
        (copying.end, copying.is_appending) = (end, false);
        let is_full = self.unacknowledged.len() >= MAX_UNACKNOWLEDGED_APPENDS;
        match self.unacknowledged.back_mut().filter(|_| is_full) {
            Some(last) => *last = (end, last.1 + bytes),
            None => self.unacknowledged.push_back((end, bytes)),
        }
        self.blocked = None;
        self.succeeded();
    }

    fn succeeded(&mut self) {
        (self.waiting, self.stopped, self.retry_ms) = (None, None, RETRY_MS);
    }

    /// Takes the present offsets of the log here. Returns the offset to which its start may be raised.
    pub fn observed(&mut self, high_watermark: Offset, end: Offset) -> Option<Offset> {
        let acknowledged = self.unacknowledged.partition_point(|(end, _)| *end <= high_watermark);
        self.unacknowledged.drain(..acknowledged);
        self.lag.acknowledged(high_watermark);
        let Stage::Copying(copying) = self.stage else { return None };
        if copying.end != end && !copying.is_appending {
            self.restart();
            return None;
        }
        // The start passes `since` in one step: a later leader looks that offset up only while the log starts at 0.
        (high_watermark >= copying.since).then(|| copying.start_there.max(copying.since).min(high_watermark))
    }

    /// Takes a high watermark there that was asked for outside a join, for display only.
    pub fn glimpsed(&mut self, end_there: Offset) {
        self.end_there = Some(end_there);
    }

    /// The present attempt.
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }

    /// Whether the logs are known to be equal as far as the one here reaches.
    pub fn is_joined(&self) -> bool {
        matches!(self.stage, Stage::Copying(_)) && self.stopped.is_none()
    }

    /// Whether an attempt is under way, so that the leader there is not in doubt.
    pub fn is_in_contact(&self) -> bool {
        !matches!(self.stage, Stage::Unjoined { .. })
    }

    /// Whether the copy waits for its followers.
    pub fn awaits_acknowledgements(&self) -> bool {
        self.unacknowledged.iter().map(|(_, bytes)| bytes).sum::<u64>() >= MAX_UNACKNOWLEDGED_BYTES
    }

    /// The records to cut, once the other side has confirmed that it is the truth.
    pub fn divergence(&self) -> Option<Divergence> {
        if let Stage::Diverged(divergence) = self.stage { Some(divergence) } else { None }
    }

    /// The high watermark there, as last seen.
    pub fn end_there(&self) -> Option<Offset> {
        self.end_there
    }

    /// The time before which everything that the other side has acknowledged is acknowledged here too.
    pub fn complete_at_ms(&self) -> Option<u64> {
        self.lag.complete_at_ms()
    }

    /// First offset of the open transaction there that holds the copy up, and the time since which it does.
    pub fn blocked(&self) -> Option<(Offset, u64)> {
        self.blocked
    }

    /// The last failure that should pass by itself, until the next join.
    pub fn waiting(&self) -> Option<&str> {
        self.waiting.as_deref()
    }

    /// The last failure that needs an operator, until the copy has made progress or caught up.
    pub fn stopped(&self) -> Option<&str> {
        self.stopped.as_deref()
    }
}

impl Survey {
    /// The first offset at which both logs must agree.
    fn floor(&self) -> Offset {
        self.start.max(self.start_there).max(self.since)
    }
}
