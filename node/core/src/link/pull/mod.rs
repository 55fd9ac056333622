//! Copying one partition from another cluster, during one local leadership.
//!
//! ```text
//!                       remote is shorter             out of range
//!   Unjoined ─ survey ─┬────────────────▶ Probing ───────────────────┐
//!      ▲               └─▶ Comparing the tails ── they differ ──▶ Searching ──▶ Diverged
//!      │                        │ equal
//!      └── any doubt ─────── Copying
//! ```
//!
//! Invariants:
//! * Records are appended and the log start is followed only after the tails were found equal, with no change of the
//!   remote leader, no broken connection and no failure since.
//! * A lower remote high watermark is no loss by itself: the remote leader must also refuse a fetch at our log end.
//! * The position is the log end. Nothing has to be remembered across a restart.
//!
//! The tail is the last eight batches, or fewer if they exceed 1 MiB. Records are compared instead of epochs, because
//! that works with every version, in both directions and after losses. The comparison skips a remote batch that was
//! damaged after it was copied. In a compacted topic, a record that only one side has is no difference, unless it lies
//! after the last local one, where the copy has the fillers of a transaction that the other side never saw. The
//! exception is a key whose tombstone is older than `delete.retention.ms`.
//!
//! Topic ids show that the remote topic was recreated. Before Kafka 2.8, a copy stops if it has no record in common
//! with the remote log.
//!
//! Retention pauses in a copy, and compaction runs. The log start follows the remote one, up to the local high
//! watermark. With a start time, the offset is looked up only while the log starts at 0, and never lies above its first
//! record.
//!
//! Appends do not wait for acknowledgements. A node asks for at most 128 MiB of one link at a time, and for nothing
//! while its journal is behind or its disk nearly full. Nodes share the link's rate by the number of partitions that
//! they lead, so uneven partitions stay below it.

mod lag;
mod search;
#[cfg(test)]
mod tests;

pub use search::ComparisonResult;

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
    /// The local log start offset.
    pub start: Offset,
    /// The local log end offset.
    pub end: Offset,
    /// First offset of the last few local batches.
    pub tail: Offset,
    /// The local log has no committed record from this offset on.
    pub records_end: Offset,
    /// The remote log start offset.
    pub remote_start: Offset,
    /// The remote high watermark.
    pub remote_end: Offset,
    /// Records below this offset are older than the link copies.
    pub since: Offset,
}

/// The offsets in a response to a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteOffsetBounds {
    pub log_start: Offset,
    /// First offset of the oldest open transaction, or the high watermark.
    pub stable_end: Offset,
    pub high_watermark: Offset,
}

/// The next step of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullAction {
    /// Nothing, until time has passed or the divergence is settled.
    Nothing,
    /// Nothing, until the followers have acknowledged more.
    Acknowledgements,
    /// The offsets of both logs: [`Pull::surveyed`].
    Survey,
    /// A fetch at our log end, whose records do not matter: [`Pull::fetched`] or [`Pull::out_of_range`].
    Probe(Offset),
    /// A fetch, and a comparison of its records with ours: [`Pull::fetched`], then [`Pull::compared`].
    /// `records_end` is that of the [`Survey`].
    Compare { from: Offset, records_end: Offset },
    /// Fillers up to the first offset that is copied: [`Pull::appended`]. `missed` of these offsets were deleted
    /// remotely while they waited to be copied.
    Fill { from: Offset, to: Offset, missed: u64 },
    /// A fetch, and an append of its records: [`Pull::fetched`], then [`Pull::appended`].
    Copy(Offset),
}

/// Local records that the other side does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The first of their offsets.
    pub at: Offset,
    /// The local log end.
    pub end: Offset,
    /// The remote log ended below `end`.
    pub is_shorter: bool,
    /// The local log is not empty, and the remote one has none of its records. The remote topic may be another of the
    /// same name.
    pub is_unrelated: bool,
}

/// Reason why a copy makes no progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullFailure {
    /// It should pass by itself.
    Waiting(String),
    /// It needs an operator. The copy is tried again from time to time.
    Stopped(String),
}

/// Identifies one attempt to join and copy. Results of an earlier attempt must be dropped.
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
    remote_start: Offset,
    since: Offset,
    /// Offsets from this one on count as missed if the remote cluster deletes them.
    expected_from: Option<Offset>,
    is_appending: bool,
}

/// The state of one partition's copy.
#[derive(Debug)]
pub struct Pull {
    stage: Stage,
    attempt: Attempt,
    /// The remote offsets in this attempt's last response.
    response: Option<RemoteOffsetBounds>,
    remote_end: Option<Offset>,
    /// A fetch at the log end has got its response.
    has_fetched: bool,
    /// End offset and size of appends above the high watermark.
    unacknowledged: VecDeque<(Offset, u64)>,
    lag: Lag,
    /// Offset of the open remote transaction that blocks the copy, and the time since when.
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
            remote_end: None,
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
    pub fn next_action(&self, now_ms: u64) -> PullAction {
        match self.stage {
            Stage::Unjoined { retry_at_ms } if retry_at_ms <= now_ms => PullAction::Survey,
            Stage::Unjoined { .. } | Stage::Diverged(_) => PullAction::Nothing,
            Stage::Probing(survey) => PullAction::Probe(survey.end),
            Stage::Comparing(Survey { records_end, .. }, search) => {
                PullAction::Compare { from: search.position(), records_end }
            }
            Stage::Copying(Copying { end, remote_start, since, expected_from, .. }) => {
                let to = remote_start.max(since);
                if end < to {
                    let missed = expected_from.map_or(0, |first| to.get() - first.max(end).min(to).get());
                    PullAction::Fill { from: end, to, missed: missed.unsigned_abs() }
                } else if self.awaits_acknowledgements() {
                    PullAction::Acknowledgements
                } else {
                    PullAction::Copy(end)
                }
            }
        }
    }

    /// Begins a new attempt, because the remote leader may have changed or the local log has.
    pub fn restart(&mut self) {
        self.retry_at(0);
    }

    /// Ends the attempt. The next one begins after a pause.
    pub fn failed(&mut self, failure: PullFailure, now_ms: u64) {
        match failure {
            PullFailure::Waiting(reason) => {
                self.retry_at(now_ms + self.retry_ms);
                self.retry_ms = (self.retry_ms * 2).min(RETRY_MAX_MS);
                self.waiting = Some(reason);
            }
            PullFailure::Stopped(reason) => {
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
            remote_start: survey.remote_start.min(survey.remote_end),
            since: survey.since.min(survey.remote_end),
            ..survey
        };
        let Survey { remote_start: log_start, remote_end: high_watermark, .. } = survey;
        // A fetch session may leave the partition out of its responses from the start.
        self.response = Some(RemoteOffsetBounds { log_start, stable_end: high_watermark, high_watermark });
        self.remote_end = Some(high_watermark);
        self.waiting = None;
        self.lag.forget();
        if survey.remote_end < survey.end {
            self.stage = Stage::Probing(survey);
        } else {
            self.search(survey, Search::of_tail(survey.floor(), survey.tail, survey.end));
        }
    }

    /// Records the offsets of a response without an error, to a fetch that was sent at `asked_at_ms`. `None`: the
    /// response says that they have not changed.
    pub fn fetched(&mut self, ends: Option<RemoteOffsetBounds>, asked_at_ms: u64, now_ms: u64) {
        if let Stage::Probing(_) = self.stage {
            let reason = "the high watermark of the other cluster is below the end of the copy";
            return self.failed(PullFailure::Waiting(reason.to_owned()), now_ms);
        }
        self.response = ends.or(self.response);
        let Some(ends) = self.response else { return };
        self.remote_end = Some(ends.high_watermark);
        let position = match &mut self.stage {
            Stage::Comparing(_, search) if ends.high_watermark < search.limit() => {
                return self
                    .failed(PullFailure::Waiting("the other log has become shorter".to_owned()), now_ms);
            }
            Stage::Comparing(_, search) => search.position(),
            Stage::Copying(copying) => {
                // The fetch was in range, whatever the response claims.
                copying.remote_start = ends.log_start.min(copying.end);
                let end = copying.end;
                self.has_fetched = true;
                self.lag.sample(ends.high_watermark, asked_at_ms);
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

    /// Handles the response OFFSET_OUT_OF_RANGE.
    pub fn out_of_range(&mut self, now_ms: u64) {
        match self.stage {
            Stage::Probing(survey) => self.search(survey, Search::below(survey.floor(), survey.remote_end)),
            _ => {
                self.failed(PullFailure::Waiting("the other log no longer has the offset".to_owned()), now_ms)
            }
        }
    }

    /// Records the result of [`PullAction::Compare`].
    pub fn compared(&mut self, compared: ComparisonResult) {
        if let Stage::Comparing(survey, mut search) = self.stage {
            search.compared(compared);
            self.search(survey, search);
        }
    }

    fn search(&mut self, survey: Survey, search: Search) {
        let Survey { start, end, remote_start, remote_end, since, .. } = survey;
        self.stage = match search.verdict() {
            None => Stage::Comparing(survey, search),
            Some(Verdict::Diverged { at, related }) => Stage::Diverged(Divergence {
                at,
                end,
                is_shorter: remote_end < end,
                is_unrelated: !related && start < end,
            }),
            Some(Verdict::Same) => {
                // A new copy has missed nothing of a log that begins above 0.
                let expected_from = (self.has_fetched || end > Offset::ZERO).then_some(since);
                Stage::Copying(Copying { end, remote_start, since, expected_from, is_appending: false })
            }
        };
    }

    /// Announces an append, so that [`Pull::observed`] does not take it for that of another writer.
    pub fn appending(&mut self) {
        if let Stage::Copying(copying) = &mut self.stage {
            copying.is_appending = true;
        }
    }

    /// Records the log end after an append of `bytes`.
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

    /// Records the current offsets of the local log. Returns the offset to which its start may be raised.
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
        (high_watermark >= copying.since).then(|| copying.remote_start.max(copying.since).min(high_watermark))
    }

    /// Records a remote high watermark that was asked for outside a join, for display only.
    pub fn note_remote_end(&mut self, remote_end: Offset) {
        self.remote_end = Some(remote_end);
    }

    /// The present attempt.
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }

    /// Whether the logs are known to be equal as far as the local one reaches.
    pub fn is_joined(&self) -> bool {
        matches!(self.stage, Stage::Copying(_)) && self.stopped.is_none()
    }

    /// Whether an attempt is under way, so that the remote leader is not in doubt.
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

    /// The remote high watermark, as last seen.
    pub fn remote_end(&self) -> Option<Offset> {
        self.remote_end
    }

    /// The time before which everything that the other side has acknowledged is acknowledged locally too.
    pub fn complete_at_ms(&self) -> Option<u64> {
        self.lag.complete_at_ms()
    }

    /// First offset of the open remote transaction that blocks the copy, and the time since which it does.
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
        self.start.max(self.remote_start).max(self.since)
    }
}
