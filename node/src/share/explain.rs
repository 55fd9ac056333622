//! The reasons why a queue holds records back, in words for an operator.

use super::queue::Queue;
use strandline_core::share::{Hold, HoldCause, JobState, JobStatus, Now, SharePartition};
use strandline_record::Offset;
use strandline_wire::v1::{QueueHold, QueueJob};

/// Returns all holds of a queue that has so many `available` records.
pub(super) fn holds(queue: &Queue, available: u64) -> Vec<QueueHold> {
    let now = queue.common.now();
    let (mut holds, next) = queue.inspect(|core| {
        let own: Vec<_> = core.holds(now).into_iter().map(|hold| own_hold(core, hold, now)).collect();
        (own, core.next_offset())
    });
    let (offsets, stable_end) = queue.partition.offsets_with_stable_end();
    if queue.rules().is_ok_and(|(_, is_committed)| is_committed) {
        let records = (offsets.high_watermark.0 - stable_end.max(next).0).max(0).unsigned_abs();
        let why = format!(
            "a transaction is open from offset {stable_end} on; `strandline txn list` shows its producer"
        );
        holds.push(wait("transaction", records, stable_end, why));
    }
    if let Some((offset, error)) = queue.read_error() {
        let records = queue.inspect(|core| unreadable(core, offset, available, now));
        holds.push(fault("unreadable", records, offset, format!("offset {offset} cannot be read: {error}")));
    }
    if queue.common.saves.is_stalled() {
        let why = "the leader cannot save the progress; a majority of the nodes must be reachable from it";
        holds.push(fault("saves", available, next, why.to_owned()));
    }
    if let Some(age_ms) = queue.partition.record_lifetime_ms()
        && let late = queue.inspect(|core| core.waiting_beyond(age_ms))
        && let Some(&first) = late.first()
    {
        let why = format!(
            "retention may delete offset {first} before its backoff ends; run it now, or raise retention.ms"
        );
        holds.push(fault("retention", late.len() as u64, first, why));
    }
    holds.retain(|hold| hold.records > 0);
    holds
}

/// Counts the records that wait for the read at an offset.
fn unreadable(core: &SharePartition, offset: Offset, available: u64, now: Now) -> u64 {
    if core.unread() == Some(offset) || core.unadmitted() == Some(offset) {
        return available.saturating_sub(core.available() as u64);
    }
    match core.set_aside().count() {
        0 if core.job(offset, now).is_some_and(|job| job.state == JobState::Available) => available,
        aside => aside as u64,
    }
}

fn own_hold(core: &SharePartition, Hold { cause, records, offset }: Hold, now: Now) -> QueueHold {
    let rules = core.rules();
    let state = core.job(offset, now).map_or_else(|| "is finished".to_owned(), phrase);
    match cause {
        HoldCause::Key => {
            let why = format!("an earlier job of the same key is unfinished; offset {offset} {state}");
            wait("key", records, offset, why)
        }
        HoldCause::OpenLimit => {
            let most = rules.open_max;
            let why =
                format!("the partition has reached its limit of {most} open jobs; offset {offset} {state}");
            fault("open-limit", records, offset, why)
        }
        HoldCause::LockLimit => {
            let most = rules.locks_max;
            let why = format!(
                "workers hold {most} locks (share.partition.max.record.locks); offset {offset} {state}"
            );
            wait("lock-limit", records, offset, why)
        }
        HoldCause::Suspect => {
            let why = format!(
                "offset {offset} has failed often, so its Kafka client gets no other job; it {state}"
            );
            wait("suspect", records, offset, why)
        }
        HoldCause::Clock => {
            let why = format!(
                "offset {offset} is due by a clock that may be ahead; delays and backoffs pause for a minute after a \
                 long outage, and for an hour after a jump of the time"
            );
            fault("clock", records, offset, why)
        }
        HoldCause::LostSession => {
            let why = format!(
                "offset {offset} {state}. Its Kafka client has lost its leader or connection since, and may drop the \
                 acknowledgement; accept the job if it is done"
            );
            wait("lost-session", records, offset, why)
        }
    }
}

fn phrase(job: JobStatus) -> String {
    let seconds = job.remaining_ms.unwrap_or(0).div_ceil(1000);
    match job.state {
        JobState::Available => "waits for a worker".to_owned(),
        JobState::BehindKey(first) => format!("waits for offset {first}"),
        JobState::Locked => format!("is locked for another {seconds} s"),
        JobState::Backoff => format!("is in backoff for another {seconds} s"),
        JobState::Delayed => format!("is due in {seconds} s"),
        JobState::Dead => "waits for its dead letter".to_owned(),
    }
}

fn wait(cause: &str, records: u64, offset: Offset, explanation: String) -> QueueHold {
    QueueHold { cause: cause.to_owned(), records, offset: offset.0, explanation, is_fault: false }
}

fn fault(cause: &str, records: u64, offset: Offset, explanation: String) -> QueueHold {
    QueueHold { is_fault: true, ..wait(cause, records, offset, explanation) }
}

pub(super) fn wire_job(job: JobStatus) -> QueueJob {
    let (state, behind_offset) = match job.state {
        JobState::Available => ("available", None),
        JobState::BehindKey(first) => ("available", Some(first.0)),
        JobState::Locked => ("locked", None),
        JobState::Backoff => ("backoff", None),
        JobState::Delayed => ("delayed", None),
        JobState::Dead => ("dead", None),
    };
    QueueJob {
        offset: job.offset.0,
        state: state.to_owned(),
        deliveries: job.deliveries.into(),
        remaining_ms: job.remaining_ms,
        member: job.member.as_deref().map(str::to_owned),
        behind_offset,
    }
}
