//! Reports work that the group will repeat, because partitions or commits were lost, and records that were skipped.
//!
//! Every partition that the consumer gives up, and every background commit that fails for good, passes through
//! [`State::note_losses`]. From there a loss reaches the application in up to three ways:
//!
//! - [`ConsumerHandle::take_lost_progress`] returns each.
//! - `close` fails if the group still lacks a commit that the consumer was to make.
//! - The stream returns an error if the same records are lost again and again, which could go on for ever. One outage
//!   or one slow batch needs no decision, so it does not end a loop that returns at the first error.

use super::handle::ConsumerHandle;
use super::options::Options;
use super::progress::UncommittedRecords;
use super::shared::{SharedState, State};
use crate::deadline;
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::types::TopicPartition;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// Number of times that a consumer loses the same records before its stream reports that, whatever the cause.
const REPEATS_BEFORE_ERROR: u32 = 3;
/// Time that `close` spends to learn whether another member has made a missed commit.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which a record behind a seek holds back commits without a report, if it may still be in progress.
const OBSTACLE_PATIENCE: Duration = Duration::from_secs(10);

/// A partition that a consumer has lost, records that it has handed out and could not commit, or records that it has
/// skipped. Returned by [`ConsumerHandle::take_lost_progress`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LostProgress {
    /// The partition.
    pub partition: TopicPartition,
    /// The offsets that the group may read again, or that were skipped. Empty if the partition was lost with everything
    /// committed.
    pub offsets: Range<i64>,
    /// The reason why they were not committed, or why the partition was lost. It is [`ErrorKind::OffsetOutOfRange`] if,
    /// and only if, they were skipped.
    pub cause: Error,
}

impl LostProgress {
    fn summary(&self) -> String {
        let partition = &self.partition;
        if self.offsets.is_empty() {
            return format!("{partition} was lost");
        }
        let first = self.offsets.start;
        let last = self.offsets.end - 1;
        if matches!(self.cause.kind(), ErrorKind::OffsetOutOfRange { .. }) {
            return format!("offsets {first} to {last} of {partition} were skipped");
        }
        format!("offsets {first} to {last} of {partition} were not committed, and may be read again")
    }

    fn to_error(&self) -> Error {
        self.cause.clone().context(self.summary())
    }
}

impl fmt::Display for LostProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.summary(), self.cause)
    }
}

/// The situation in which the consumer looks for records that the group lacks.
pub(super) enum LossContext {
    /// The consumer is no longer a member.
    Removed(Error),
    /// A commit has failed, and no caller gets its error.
    CommitFailed(Error),
    /// No commit has failed.
    Orderly,
}

/// Each map has at most one entry for a partition.
#[derive(Default)]
pub(super) struct Losses {
    /// The losses that the application has not taken yet.
    untaken: BTreeMap<TopicPartition, LostProgress>,
    /// The offsets that the consumer was to commit, and has not.
    missed: BTreeMap<TopicPartition, LostProgress>,
    /// The offset to which a partition last fell back, and the number of times in a row.
    repeats: BTreeMap<TopicPartition, (i64, u32)>,
    /// Whether the application has exceeded `max_poll_interval`, and the partitions are not given up yet.
    pub(super) is_too_slow: bool,
    /// Whether a failed commit has told the application of the loss that is being handled.
    pub(super) is_reported: bool,
    skipped: Option<SkippedRecord>,
}

/// The record that a seek had left behind at the last commit.
struct SkippedRecord {
    record: (TopicPartition, i64),
    since: Instant,
    is_reported: bool,
}

impl Losses {
    fn add(&mut self, mut loss: LostProgress) {
        if let Some(earlier) = self.untaken.get(&loss.partition).filter(|earlier| !earlier.offsets.is_empty())
        {
            if loss.offsets.is_empty() {
                return;
            }
            loss.offsets.start = loss.offsets.start.min(earlier.offsets.start);
            loss.offsets.end = loss.offsets.end.max(earlier.offsets.end);
        }
        self.untaken.insert(loss.partition.clone(), loss);
    }

    fn add_missed(&mut self, missed: LostProgress) {
        if self.missed.get(&missed.partition).is_none_or(|earlier| earlier.offsets.end <= missed.offsets.end)
        {
            self.missed.insert(missed.partition.clone(), missed);
        }
    }

    /// Returns how often in a row the partition has fallen back to this offset.
    fn count_repeat(&mut self, partition: &TopicPartition, offset: i64) -> u32 {
        let times = match self.repeats.get(partition) {
            Some((earlier, times)) if *earlier == offset => times.saturating_add(1),
            _ => 1,
        };
        self.repeats.insert(partition.clone(), (offset, times));
        times
    }
}

impl State {
    /// Notes what the group lacks in the partitions that match `of`.
    pub(super) fn note_losses(
        &mut self,
        options: &Options,
        loss_context: &LossContext,
        of: &dyn Fn(&TopicPartition) -> bool,
    ) {
        if options.group.is_none() {
            return;
        }
        let losses = &mut self.losses;
        for (partition, records) in self.positions.uncommitted_records().filter(|(tp, _)| of(tp)) {
            let stored = records.offsets.start;
            if losses.missed.get(partition).is_some_and(|missed| missed.offsets.end <= stored) {
                losses.missed.remove(partition);
            }
            if records.offsets.is_empty() && !matches!(loss_context, LossContext::Removed(_)) {
                continue;
            }
            let cause = cause(loss_context, partition, &records);
            let due = due(options, loss_context, &records);
            if due > stored {
                let offsets = stored..due;
                losses.add_missed(LostProgress {
                    partition: partition.clone(),
                    offsets,
                    cause: cause.clone(),
                });
            }
            losses.add(LostProgress { partition: partition.clone(), offsets: records.offsets, cause });
        }
    }

    /// Returns why the consumer is no longer a member, and puts an error into the stream if the application must act.
    pub(super) fn report_removal(&mut self, options: &Options) -> Error {
        let is_too_slow = std::mem::take(&mut self.losses.is_too_slow);
        let is_reported = std::mem::take(&mut self.losses.is_reported);
        let why = if is_too_slow {
            format!(
                "the application asked for no record within max_poll_interval ({:?}); take fewer records at a time, or \
                 raise that limit",
                options.max_poll_interval
            )
        } else {
            let what = if self.session_expired {
                "no heartbeat was answered"
            } else {
                "the group removed this member"
            };
            format!(
                "{what}; the coordinator was unreachable, or the runtime was blocked, for session_timeout ({:?})",
                options.session_timeout
            )
        };
        let cause = Error::new(ErrorKind::Rebalanced, why);
        let mut repeated = None;
        for (partition, records) in self.positions.uncommitted_records() {
            let offsets = records.offsets;
            // An application that commits by itself learns of the loss from that call.
            let end = if options.auto_commit.is_some() { offsets.end } else { records.requested };
            if end > offsets.start
                && self.losses.count_repeat(partition, offsets.start) >= REPEATS_BEFORE_ERROR
            {
                repeated = Some(LostProgress { partition: partition.clone(), offsets, cause: cause.clone() });
            }
        }
        if let Some(loss) = repeated.filter(|_| !is_reported) {
            self.positions.push_error(loss.to_error().into_retriable());
        }
        cause
    }

    /// Reports a record that a seek has left behind, once. Called after each commit of all positions.
    pub(super) fn note_obstacle(&mut self, options: &Options) {
        let abandoned = self.positions.abandoned();
        let patience = if abandoned.is_some() { Duration::ZERO } else { OBSTACLE_PATIENCE };
        let earlier = self.losses.skipped.take();
        let Some(record) = abandoned.or_else(|| self.positions.left_behind()) else { return };
        let mut skipped = match earlier {
            Some(earlier) if earlier.record == record => earlier,
            _ => SkippedRecord { record, since: Instant::now(), is_reported: false },
        };
        if !skipped.is_reported && skipped.since.elapsed() >= patience {
            skipped.is_reported = true;
            let (partition, offset) = &skipped.record;
            tracing::warn!("{}", left_behind(partition, *offset));
            self.note_losses(options, &LossContext::Orderly, &|tp| tp == partition);
        }
        self.losses.skipped = Some(skipped);
    }

    /// Takes the commits that `close` has to check. If an error has ended the stream, that was their report.
    pub(super) fn take_missed(&mut self) -> Vec<LostProgress> {
        let missed = std::mem::take(&mut self.losses.missed);
        if self.end_reported { Vec::new() } else { missed.into_values().collect() }
    }
}

fn cause(loss_context: &LossContext, partition: &TopicPartition, records: &UncommittedRecords) -> Error {
    match (loss_context, records.abandoned.or(records.left_behind)) {
        (LossContext::Removed(error) | LossContext::CommitFailed(error), _) => error.clone(),
        (LossContext::Orderly, Some(offset)) => left_behind(partition, offset),
        (LossContext::Orderly, None) => {
            Error::new(ErrorKind::Rebalanced, "the consumer gave up the partition before they were committed")
        }
    }
}

/// Returns the offset that the application expects the group to have without a further call; -1 for none.
fn due(options: &Options, loss_context: &LossContext, records: &UncommittedRecords) -> i64 {
    let failed = match loss_context {
        LossContext::Removed(_) | LossContext::CommitFailed(_) if options.auto_commit.is_some() => {
            records.processed
        }
        _ => records.requested,
    };
    records.left_behind.map_or(failed, |offset| failed.max(offset + 1))
}

/// Returns the error for an unacknowledged record that a seek has moved past.
pub(super) fn left_behind(partition: &TopicPartition, offset: i64) -> Error {
    let message = format!(
        "no commit can pass offset {offset} of {partition}: the record is not acknowledged, and a seek has moved past \
         it; seek to {offset} to read it again if the log still has it, or skip it with acknowledge(&record) or \
         acknowledge_offset(&partition, {offset})"
    );
    Error::new(ErrorKind::Unacknowledged { partition: partition.clone(), offset }, message)
}

/// Returns an error if the group still lacks a commit that this consumer has missed.
pub(super) async fn check_missed(shared: &SharedState, missed: Vec<LostProgress>) -> Result<()> {
    let Some(group) = shared.options.group.as_deref().filter(|_| !missed.is_empty()) else { return Ok(()) };
    let partitions: Vec<_> = missed.iter().map(|missed| missed.partition.clone()).collect();
    let lookup = shared.client.inner.fetch_offsets(group, &partitions);
    let committed = match deadline::until(Instant::now() + CHECK_TIMEOUT, lookup).await {
        Ok(committed) => committed,
        Err(error)
            if error.code() == Some(ErrorCode::UnknownTopicOrPartition) && is_one_topic(&partitions) =>
        {
            return Ok(());
        }
        Err(_) => BTreeMap::new(),
    };
    for mut missed in missed {
        if let Some(committed) = committed.get(&missed.partition) {
            missed.offsets.start = committed.offset;
        }
        if !missed.offsets.is_empty() {
            return Err(missed.to_error());
        }
    }
    Ok(())
}

fn is_one_topic(partitions: &[TopicPartition]) -> bool {
    partitions.windows(2).all(|pair| pair[0].topic == pair[1].topic)
}

impl ConsumerHandle {
    /// Returns the partitions that were lost since the last call, and the records that were handed out and that the
    /// group may read again. These have at most one entry for each partition. The causes are:
    ///
    /// * The consumer was removed from its group, after an outage or because the application was too slow.
    /// * A commit in the background has failed, and is not retried or cannot succeed.
    /// * A partition was revoked while records were not committed or not acknowledged.
    /// * An unacknowledged record that a seek has left behind keeps holding back commits.
    ///
    /// Further entries, whose cause is [`ErrorKind::OffsetOutOfRange`], have the offsets that
    /// [`auto_offset_reset`](super::ConsumerBuilder::auto_offset_reset) has **skipped**, because records were deleted
    /// before they were read. A consumer without a group gets these, too. If a partition has more than 16 such gaps
    /// between two calls, the last entry spans the rest.
    ///
    /// The consumer continues in all these cases. Call this to count or to log repeated and skipped work.
    ///
    /// A record that may still be in progress is returned once it has held back commits for 10 seconds.
    ///
    /// If automatic commits or `commit_async` lose the same records three times in a row, `recv` and `poll` also
    /// return a retriable `ErrorKind::Rebalanced`, unless a failed `commit` has reported the loss. `close` and
    /// `unsubscribe` fail after even one such commit was lost, unless a member has committed the records since.
    pub fn take_lost_progress(&self) -> Vec<LostProgress> {
        let mut state = self.shared.state.lock();
        let repeated = std::mem::take(&mut state.losses.untaken);
        repeated.into_values().chain(state.positions.take_skipped()).collect()
    }
}
