//! A follower in one leader epoch of a partition. Each epoch, and so each leader, gets a new value.
//!
//! ```text
//!            request()                  handle_response()
//!   ready ────────────────▶ waiting ─────────────────────▶ ready   (refused: retry; offsets only: keeps waiting)
//!     ▲                                       │ Append / Truncate / Reset
//!     └──────── appended() / truncated() ── busy
//! ```
//!
//! Invariants (asserted):
//! * log start ≤ high watermark ≤ log end, flushed end ≤ log end;
//! * at most one request is outstanding; only its own response is used, and only while the log is still as
//!   the request described it (a late second response must not truncate what has been fetched again and
//!   acknowledged since);
//! * the log is truncated only at the end of an epoch, never because of a high watermark, and never below the
//!   replica's own high watermark unless an unclean election happened after that was learnt. If nothing would
//!   be left after such a truncation, the log restarts at 0, because its log start may belong to another
//!   history; a member of the ISR or the ELR does not restart;
//! * an acknowledgement covers only what is flushed.
//!
//! A request gets one final response: with data, with the point where the logs diverge, or with a refusal. Before
//! that, the leader may send any number of responses that carry only offsets (high watermark, log start); the
//! request stays outstanding, so a request for which there is no data simply waits at the leader. One request
//! at a time costs a round trip per response and keeps every response exactly as the model has it. Appending
//! and the next request need not wait for the local flush, whose end then follows in a separate acknowledgement
//! ([`Follower::flushed`]).

use super::FlushToken;
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};

/// Upper bound for offsets in a response. No log ever grows this far, and higher values could overflow.
const OFFSET_MAX: Offset = Offset(1 << 62);

/// State of the replica when it starts to follow a leader.
#[derive(Clone, Copy, Debug)]
pub struct FollowerStart {
    pub tp: TopicPartition,
    pub leader: BrokerId,
    pub epoch: LeaderEpoch,
    /// Broker epoch of this process's registration.
    pub broker_epoch: BrokerEpoch,
    /// Leader epoch of the partition's last unclean election in the same image, 0 if there was none.
    pub unclean_epoch: LeaderEpoch,
    /// Whether the same image has this replica in the ISR or the ELR, so that its log shares the leader's
    /// history.
    pub is_member: bool,
    pub log_start: Offset,
    pub log_end: Offset,
    /// Leader epoch of the last record, from the epoch cache; `None` if the log is empty.
    pub last_epoch: Option<LeaderEpoch>,
    pub flushed: Offset,
    /// The high watermark from this replica's earlier roles in this process; the log start after a restart.
    pub high_watermark: Offset,
    /// Leader epoch in which the high watermark was learnt; 0 after a restart.
    pub high_watermark_epoch: LeaderEpoch,
    pub truncations: u64,
    /// The last request number that this process used for this partition. Numbers grow across epochs, leaders
    /// and streams, so that the leader can tell an old acknowledgement from a new one.
    pub last_number: u64,
}

impl FollowerStart {
    /// Whether an unclean election may have lost records below a high watermark learnt in epoch `learnt_in`.
    fn is_after_unclean_election(&self, learnt_in: LeaderEpoch) -> bool {
        self.unclean_epoch > learnt_in
    }

    /// Whether the records deleted below the log start may belong to another history than the one that an
    /// unclean election chose. Never true for a member of the ISR or the ELR: if it restarted its log, it
    /// could be elected with an empty one.
    fn may_be_of_another_history(&self, learnt_in: LeaderEpoch) -> bool {
        !self.is_member && self.is_after_unclean_election(learnt_in)
    }

    /// Whether the log must restart at offset 0 before this replica follows: it is empty, so nothing in it
    /// can be compared with the leader's log.
    pub fn must_restart_at_zero(&self) -> bool {
        self.last_epoch.is_none()
            && self.log_start > Offset::ZERO
            && self.may_be_of_another_history(self.high_watermark_epoch)
    }

    /// The same start after the log has been restarted at offset 0.
    pub fn restarted_at_zero(self) -> Self {
        let zero = Offset::ZERO;
        FollowerStart {
            log_start: zero,
            log_end: zero,
            flushed: zero,
            high_watermark: zero,
            truncations: self.truncations + 1,
            ..self
        }
    }
}

/// A follower in one leader epoch. See the module's documentation.
#[derive(Debug)]
pub struct Follower {
    start: FollowerStart,
    log_start: Offset,
    log_end: Offset,
    last_epoch: Option<LeaderEpoch>,
    /// ≤ `log_end`.
    flushed: Offset,
    /// ≤ `log_end`.
    high_watermark: Offset,
    high_watermark_epoch: LeaderEpoch,
    truncations: u64,
    number: u64,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Ready,
    Waiting(PendingRequest),
    Appending(LeaderOffsets),
    Truncating { to: Offset },
    Resetting { start: Offset },
}

/// The outstanding request, with the log as it described it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PendingRequest {
    number: u64,
    next: Offset,
    last_epoch: Option<LeaderEpoch>,
}

/// The leader's offsets when it sent its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LeaderOffsets {
    high_watermark: Offset,
    log_start: Offset,
}

/// A request to be sent to the leader, which receives it as [`super::FollowerFetch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerRequest {
    pub number: u64,
    pub broker_epoch: BrokerEpoch,
    pub leader_epoch: LeaderEpoch,
    pub next_offset: Offset,
    pub last_epoch: Option<LeaderEpoch>,
    pub flushed_end: Offset,
}

/// The leader's response to a [`FollowerRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchResponse {
    /// Number of the request that this responds to.
    pub number: u64,
    pub leader_epoch: LeaderEpoch,
    pub outcome: FetchOutcome,
}

/// Content of a [`FetchResponse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchOutcome {
    /// Batches that begin at `base`, the requested `next_offset`.
    Data {
        base: Offset,
        high_watermark: Offset,
        log_start: Offset,
    },
    /// New offsets without batches; the request stays outstanding.
    OffsetsOnly {
        high_watermark: Offset,
        log_start: Offset,
    },
    Diverging {
        epoch: Option<LeaderEpoch>,
        end: Offset,
    },
    BelowLogStart {
        log_start: Offset,
    },
    /// Not leader, another epoch, stale broker or an error: the follower retries later in each case.
    Refused,
}

impl FetchOutcome {
    /// Whether this is no refusal, and a log can have its offsets.
    fn is_usable(self) -> bool {
        let possible = Offset::ZERO..=OFFSET_MAX;
        match self {
            FetchOutcome::Data { high_watermark, log_start, .. }
            | FetchOutcome::OffsetsOnly { high_watermark, log_start } => {
                possible.contains(&high_watermark) && possible.contains(&log_start)
            }
            FetchOutcome::Diverging { end, .. } => possible.contains(&end),
            FetchOutcome::BelowLogStart { log_start } => possible.contains(&log_start),
            FetchOutcome::Refused => false,
        }
    }
}

/// Work for the caller after a response.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing: the response does not belong to the outstanding request.
    Ignore,
    /// Apply the new offsets; there is nothing to write.
    OffsetsChanged(OffsetChanges),
    /// Append the batches unchanged after checking that they begin at `base`, then call
    /// [`Follower::appended`] (also if only some could be appended) and send the next request.
    Append { base: Offset },
    /// Truncate the log, call [`Follower::truncated`], then send the next request.
    Truncate(Truncation),
    /// Delete the log, begin an empty one at `start`, call [`Follower::truncated`], then send the next
    /// request.
    Reset { start: Offset },
    /// Send the next request after a pause or when the image changes: the leader refused, or its response is
    /// inconsistent.
    Retry,
}

/// A truncation of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Truncation {
    /// The new log end: records at this offset and above are removed.
    pub to: Offset,
}

/// Offsets of this replica that changed with the leader's.
#[must_use]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OffsetChanges {
    pub high_watermark: Option<Offset>,
    /// New log start: records below it may be deleted.
    pub log_start: Option<Offset>,
}

impl Follower {
    pub fn new(start: FollowerStart) -> Self {
        let follower = Follower {
            start,
            log_start: start.log_start,
            log_end: start.log_end,
            last_epoch: start.last_epoch,
            flushed: start.flushed,
            high_watermark: start.high_watermark.max(start.log_start),
            high_watermark_epoch: start.high_watermark_epoch,
            truncations: start.truncations,
            number: start.last_number,
            step: Step::Ready,
        };
        assert!(start.last_epoch <= Some(start.epoch), "{}: records of a later epoch", start.tp);
        assert!(
            !start.must_restart_at_zero(),
            "{}: the log is empty and must be restarted at 0 first",
            start.tp
        );
        follower.check();
        follower
    }

    fn check(&self) {
        let tp = self.start.tp;
        assert!(self.log_start <= self.high_watermark, "{tp}: log start above the high watermark");
        assert!(self.high_watermark <= self.log_end, "{tp}: high watermark above the log end");
        assert!(self.flushed <= self.log_end, "{tp}: flushed end above the log end");
    }

    /// The next request, or `None` while one is outstanding or an action is unfinished.
    pub fn request(&mut self) -> Option<FollowerRequest> {
        if self.step != Step::Ready {
            return None;
        }
        self.number += 1;
        let pending = PendingRequest { number: self.number, next: self.log_end, last_epoch: self.last_epoch };
        self.step = Step::Waiting(pending);
        Some(FollowerRequest {
            number: pending.number,
            broker_epoch: self.start.broker_epoch,
            leader_epoch: self.start.epoch,
            next_offset: pending.next,
            last_epoch: pending.last_epoch,
            flushed_end: self.flushed,
        })
    }

    /// The stream to the leader has ended, and the outstanding request with it.
    pub fn disconnected(&mut self) {
        if matches!(self.step, Step::Waiting(_)) {
            self.step = Step::Ready;
        }
    }

    /// The offset from which [`Follower::handle_response`] would remove records because the logs diverge.
    pub fn diverges_at(
        &self,
        response: &FetchResponse,
        own_end: impl Fn(LeaderEpoch) -> Offset,
    ) -> Option<Offset> {
        let FetchOutcome::Diverging { epoch, end } = response.outcome else { return None };
        let is_awaited =
            self.outstanding() == Some(response.number) && response.leader_epoch == self.start.epoch;
        if !is_awaited || !response.outcome.is_usable() {
            return None;
        }
        Some(epoch.map_or(end, |epoch| end.min(own_end(epoch))))
    }

    /// Decides what to do with a response. `log_start` is the log's own log start, which retention raises
    /// without an event here. `own_end` returns where the log's largest epoch at or below the given one ends,
    /// or the current log start if there is no such epoch.
    pub fn handle_response(
        &mut self,
        response: &FetchResponse,
        log_start: Offset,
        own_end: impl Fn(LeaderEpoch) -> Offset,
    ) -> Action {
        let Step::Waiting(pending) = self.step else {
            return Action::Ignore;
        };
        if response.number != pending.number {
            return Action::Ignore;
        }
        if !response.outcome.is_usable() {
            self.step = Step::Ready;
            return Action::Retry;
        }
        if response.leader_epoch != self.start.epoch {
            return Action::Ignore;
        }
        assert!(
            pending.next == self.log_end && pending.last_epoch == self.last_epoch,
            "{}: the log moved under an outstanding request",
            self.start.tp
        );
        self.step = Step::Ready;
        self.log_start = self.log_start.max(log_start.min(self.high_watermark));
        match response.outcome {
            FetchOutcome::OffsetsOnly { high_watermark, log_start } => {
                self.step = Step::Waiting(pending);
                Action::OffsetsChanged(self.adopt_offsets(LeaderOffsets { high_watermark, log_start }))
            }
            FetchOutcome::Data { base, high_watermark, log_start } if base == pending.next => {
                self.step = Step::Appending(LeaderOffsets { high_watermark, log_start });
                Action::Append { base }
            }
            FetchOutcome::Data { .. } | FetchOutcome::Refused => Action::Retry,
            FetchOutcome::Diverging { epoch: Some(epoch), end } => {
                // If this log has no epoch that small, none of its records match the leader's.
                let to = end.min(own_end(epoch));
                self.begin_truncation(to)
            }
            FetchOutcome::Diverging { epoch: None, end: start } => {
                // An empty log has nothing to lose. (Its high watermark may be just its log start, left after
                // a power loss that took the records after it.)
                if self.log_start < self.log_end {
                    self.check_truncation(start);
                }
                self.begin_reset(start)
            }
            FetchOutcome::BelowLogStart { log_start: start } => {
                if start <= self.log_end {
                    return Action::Retry; // Not below it: a correct leader never says this.
                }
                self.begin_reset(start)
            }
        }
    }

    /// Decides how to remove the records from `to` on, which differ from the leader's.
    fn begin_truncation(&mut self, to: Offset) -> Action {
        if to <= self.log_start && self.start.may_be_of_another_history(self.high_watermark_epoch) {
            return self.begin_reset(Offset::ZERO);
        }
        let to = to.max(self.log_start);
        if to >= self.log_end {
            return Action::Retry; // Nothing to truncate: a correct leader never says this.
        }
        self.check_truncation(to);
        self.step = Step::Truncating { to };
        Action::Truncate(Truncation { to })
    }

    /// Decides to empty the log, and to begin it again at `start`.
    fn begin_reset(&mut self, start: Offset) -> Action {
        self.step = Step::Resetting { start };
        Action::Reset { start }
    }

    fn check_truncation(&self, to: Offset) {
        assert!(
            to >= self.high_watermark || self.start.is_after_unclean_election(self.high_watermark_epoch),
            "{}: asked to truncate to {to}, below the high watermark {} learnt in epoch {}",
            self.start.tp,
            self.high_watermark,
            self.high_watermark_epoch,
        );
    }

    /// The batches of the response have been appended; `log_end` and `last_epoch` are the log's new values.
    /// If not all batches could be appended (a bad batch, a full disk), `log_end` shows how far it got, and
    /// the caller pauses before the next request.
    pub fn appended(&mut self, log_end: Offset, last_epoch: Option<LeaderEpoch>) -> OffsetChanges {
        let Step::Appending(marks) = self.step else {
            panic!("{}: appended without a request to append", self.start.tp);
        };
        assert!(log_end >= self.log_end, "{}: an append lowered the log end", self.start.tp);
        self.step = Step::Ready;
        self.log_end = log_end;
        self.last_epoch = last_epoch;
        self.adopt_offsets(marks)
    }

    /// The log has been truncated or reset as requested. `log_end` is the new end: at most the requested one,
    /// and lower where only whole batches can be removed.
    pub fn truncated(&mut self, log_end: Offset, last_epoch: Option<LeaderEpoch>) {
        match self.step {
            Step::Truncating { to } => {
                assert!(log_end <= to, "{}: truncated too little", self.start.tp);
                self.check_truncation(log_end);
                self.flushed = self.flushed.min(log_end);
                self.high_watermark = self.high_watermark.min(log_end);
            }
            Step::Resetting { start } => {
                assert_eq!(log_end, start, "{}: reset to another offset", self.start.tp);
                assert_eq!(last_epoch, None, "{}: a log just emptied has no epoch", self.start.tp);
                self.log_start = start;
                // The new log start counts as flushed only after a flush: a power loss may bring the old log
                // back, and that may have other records below `start` than the leader has.
                self.flushed = Offset::ZERO;
                // Everything below `start` was deleted on the leader, and so was below its high watermark.
                self.high_watermark = start;
                self.high_watermark_epoch = self.start.epoch;
            }
            step => panic!("{}: truncated without a request to truncate ({step:?})", self.start.tp),
        }
        self.step = Step::Ready;
        self.log_end = log_end;
        self.last_epoch = last_epoch;
        self.truncations += 1;
        self.check();
    }

    /// Sets the high watermark to min(leader's high watermark, own log end). The log must be a prefix of the
    /// leader's.
    fn adopt_offsets(&mut self, marks: LeaderOffsets) -> OffsetChanges {
        let high_watermark = marks.high_watermark.min(self.log_end).max(self.log_start);
        let log_start = marks.log_start.min(high_watermark).max(self.log_start);
        let learned = OffsetChanges {
            high_watermark: (high_watermark != self.high_watermark).then_some(high_watermark),
            log_start: (log_start > self.log_start).then_some(log_start),
        };
        self.high_watermark = high_watermark;
        self.high_watermark_epoch = self.start.epoch;
        self.log_start = log_start;
        self.check();
        learned
    }

    /// The token to pass to [`Follower::flushed`] when a flush requested now completes.
    pub fn flush_token(&self) -> FlushToken {
        FlushToken { leader_epoch: self.start.epoch, truncations: self.truncations }
    }

    /// A flush requested under `token`, after [`Follower::appended`], has made everything below `end`
    /// durable. Returns the flushed end if it must be sent in a separate acknowledgement; otherwise the
    /// next request carries it.
    pub fn flushed(&mut self, token: FlushToken, end: Offset) -> Option<Offset> {
        if token != self.flush_token() || end <= self.flushed {
            return None;
        }
        assert!(end <= self.log_end, "{}: flushed beyond the log end", self.start.tp);
        self.flushed = end;
        matches!(self.step, Step::Waiting(_)).then_some(self.flushed)
    }

    /// Number of the outstanding request.
    pub fn outstanding(&self) -> Option<u64> {
        match self.step {
            Step::Waiting(pending) => Some(pending.number),
            _ => None,
        }
    }

    // ---- views ----

    pub fn leader(&self) -> BrokerId {
        self.start.leader
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.start.epoch
    }

    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    pub fn flushed_end(&self) -> Offset {
        self.flushed
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Leader epoch in which the high watermark was learnt. The next role starts with both.
    pub fn high_watermark_epoch(&self) -> LeaderEpoch {
        self.high_watermark_epoch
    }

    pub fn truncations(&self) -> u64 {
        self.truncations
    }

    pub fn last_number(&self) -> u64 {
        self.number
    }
}
