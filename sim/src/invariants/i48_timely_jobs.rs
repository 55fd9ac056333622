//! I48: no record is delivered before its scheduled time or the end of its backoff. Open records and locks stay within
//! their bounds. After the faults, the groups finish all records, and a waiting worker gets an available one within
//! [`PROMPT`]; `conditions/queues.rs` waits for both. Source: hazard 65 in hazards.md.
//!
//! Exceptions that correct clusters need:
//! * A leader follows its own clock while that is within a minute of the cluster's time.
//! * A backoff may be short by the errors of the clocks, and a late renewal at a new leader may end it.

use super::queue_ledger::{DeliveryState, QueueLedger, SLACK_US};
use super::{Check, named};
use crate::clock::{EPOCH_MS, WallClock};
use crate::observe::ImageView;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

named!("I48-timely-jobs");

pub const PROMPT: Duration = Duration::from_secs(2);
const OPEN_MAX: i64 = 10_000;
/// A clock that is further ahead differs by more than a minute from all others, despite their drift.
const BELIEVED_MS: i64 = 70_000;

/// The wall clocks of the nodes, of which at most one jumps, or all together.
#[derive(Debug)]
pub struct Clocks {
    clocks: Vec<WallClock>,
    /// The largest lead so far that a node may have believed.
    ahead_ms: i64,
    /// The largest error so far.
    pub error_ms: u64,
    /// The times that a jump of all clocks has skipped.
    skipped_ms: Range<i64>,
}

impl Clocks {
    pub fn new(clocks: Vec<WallClock>) -> Clocks {
        Clocks { clocks, ahead_ms: 0, error_ms: 0, skipped_ms: 0..0 }
    }

    pub fn all_jumped(&mut self, now_us: u64, by_ms: i64) {
        self.skipped_ms = true_ms(now_us)..true_ms(now_us) + by_ms;
    }

    /// Converts the time of a job, which its producer may have computed after the jump, into true time.
    fn without_jump(&self, due_ms: i64) -> i64 {
        let Range { start, end } = self.skipped_ms;
        if due_ms >= end { due_ms - (end - start) } else { due_ms }
    }

    pub fn read(&mut self, now_us: u64) {
        for ahead_ms in self.clocks.iter().map(|clock| clock.read_ms(now_us) - true_ms(now_us)) {
            self.error_ms = self.error_ms.max(ahead_ms.unsigned_abs());
            if ahead_ms <= BELIEVED_MS {
                self.ahead_ms = self.ahead_ms.max(ahead_ms);
            }
        }
    }
}

fn true_ms(now_us: u64) -> i64 {
    EPOCH_MS + (now_us / 1000) as i64
}

pub fn check_due(one: &DeliveryState, clocks: &Clocks) -> Check {
    let latest_ms = true_ms(one.during_us.end + SLACK_US) + clocks.ahead_ms;
    let due_ms = one.job.deliver_at_ms.map(|due_ms| clocks.without_jump(due_ms));
    if let Some(due_ms) = due_ms.filter(|due_ms| *due_ms > latest_ms) {
        return violated(format!("{one} was delivered at least {} ms before its time", due_ms - latest_ms));
    }
    Ok(())
}

pub fn check_times(ledger: &QueueLedger, one: &DeliveryState, clocks: &Clocks) -> Check {
    check_due(one, clocks)?;
    let all = ledger.of_job(one.group.name, one.job.attempt);
    if all.clone().any(|other| other.epochs != one.epochs || other.delivery.offset != one.delivery.offset) {
        return Ok(());
    }
    for (count, (at_us, delay_ms)) in all.clone().filter_map(|it| Some((it.delivery.count, it.released?))) {
        let pause_ms = delay_ms.unwrap_or(one.group.backoff_ms << (count - 1));
        let end_us = (at_us + pause_ms * 1000).saturating_sub(2 * clocks.error_ms * 1000 + SLACK_US);
        if let Some(early) = all.clone().find(|it| it.delivery.count > count && it.during_us.end < end_us) {
            return violated(format!("{early} was delivered within its backoff of {pause_ms} ms"));
        }
    }
    Ok(())
}

pub fn check_locks(ledger: &QueueLedger, one: &DeliveryState) -> Check {
    let is_live = |it: &&DeliveryState| it.locks_us.last().is_some_and(|lock| lock.end > one.during_us.end);
    let live = ledger.beside(one).chain([one]).filter(is_live);
    let locks = live.map(|it| it.delivery.offset).collect::<BTreeSet<_>>().len();
    let most = one.group.locks_max;
    if locks > most {
        return violated(format!("with {one}, {locks} records are locked, and the limit is {most}"));
    }
    Ok(())
}

pub fn check_lists(image: &ImageView) -> Check {
    for ((group, tp), progress) in &image.queues {
        let open: i64 = progress.open.iter().map(|(range, _)| range.end - range.start).sum();
        if open > OPEN_MAX {
            return violated(format!("group {group} has {open} open records in {tp}, above {OPEN_MAX}"));
        }
    }
    Ok(())
}
