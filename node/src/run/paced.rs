//! Background work with a limit in bytes per second: the scrub and compaction.
//!
//! Both work in small steps with a pause after each. The work of a whole second at once would keep the disk busy for tens of
//! milliseconds, and every acknowledgement in that time would wait for it.

use super::background::read_until_stopped;
use crate::context::Context;
use crate::partition::broker::Broker;
use std::sync::Arc;
use std::time::Duration;
use strandline_storage::{JournalCursor, ScrubCursor, ScrubProgress};
use tokio::time::{Instant, sleep, sleep_until};

/// Usual size of a step. A sync of the journal may have to wait for it.
const STEP_BYTES: u64 = 256 << 10;
/// Limit on the number of steps, above which they grow: timers tick only every millisecond.
const STEPS_PER_SECOND_MAX: u64 = 128;
/// Lateness of a timer that the next pause makes up for.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// Pause while there is nothing to do.
const IDLE: Duration = Duration::from_secs(1);
/// Further pause after a round of the scrub, for each log: a round visits them all, even if they are empty.
const IDLE_PER_LOG: Duration = Duration::from_millis(10);
/// Journal entries within [`IDLE`] from which a node counts as busy.
const BUSY_ENTRIES: u64 = 100;
/// Interval between the starts of two rounds on a busy node: as a multiple of a round's cost, and at most.
const BUSY_ROUND_FACTOR: u32 = 20;
const BUSY_ROUND_EVERY_MAX: Duration = Duration::from_secs(60);
/// Interval between checks of the store's small files. They do not wait for the end of a round, which may take days.
const SMALL_FILES_EVERY: Duration = Duration::from_secs(10);
/// Interval between two saves of the scrub's progress. A crash repeats at most this much.
const SAVE_EVERY: Duration = Duration::from_secs(60);
/// Shortest interval between passes over the journal, which precede a round over the segments.
const JOURNAL_EVERY: Duration = Duration::from_secs(60);
/// Interval between checks of Raft's files, which are read at once.
const RAFT_EVERY: Duration = Duration::from_secs(600);

/// Spaces steps of work evenly. Time that was not used is not saved up.
#[derive(Debug)]
struct Pace {
    bytes_per_second: u64,
    /// Time of the next step.
    due: Instant,
}

impl Pace {
    /// `None`: the rate is 0, which disables the work.
    fn new(bytes_per_second: u64) -> Option<Self> {
        (bytes_per_second > 0).then(|| Pace { bytes_per_second, due: Instant::now() + IDLE })
    }

    fn step_bytes(&self) -> u64 {
        STEP_BYTES.clamp(self.bytes_per_second / STEPS_PER_SECOND_MAX, self.bytes_per_second)
    }

    /// Records a step. It may exceed its size by one batch, and then the pause is longer.
    fn spent(&mut self, bytes: u64) {
        let seconds = bytes.max(self.step_bytes()) as f64 / self.bytes_per_second as f64;
        self.due += Duration::from_secs_f64(seconds);
    }

    fn rest(&mut self) {
        self.due = self.due.max(Instant::now() + IDLE);
    }

    /// Rests while the count of `entries` grows quickly, but not beyond `until`.
    async fn rest_while_busy(&self, until: Instant, entries: impl Fn() -> u64) {
        while Instant::now().max(self.due) + IDLE <= until {
            let before = entries();
            sleep(IDLE).await;
            if entries() < before + BUSY_ENTRIES {
                return;
            }
        }
    }

    async fn wait(&mut self) {
        sleep_until(self.due).await;
        self.due += self.due.elapsed().saturating_sub(TIMER_SLACK);
    }
}

/// Whether it is time for periodic work. If so, sets the next time.
fn is_due(at: &mut Instant, every: Duration) -> bool {
    let is_due = *at <= Instant::now();
    if is_due {
        *at = Instant::now() + every;
    }
    is_due
}

/// Reads the node's files again and again to find damage, until the node stops.
pub async fn scrub(context: Arc<Context>, broker: Arc<Broker>) {
    let Some(pace) = Pace::new(context.config.scrub_bytes_per_second) else {
        return context.stopping.cancelled().await;
    };
    tokio::join!(scrub_rounds(&context, &broker, pace), scrub_small_files(&context));
}

async fn scrub_small_files(context: &Arc<Context>) {
    let mut save_at = Instant::now();
    let mut raft_at = Instant::now();
    while context.unless_stopping(sleep(SMALL_FILES_EVERY)).await.is_some() {
        let store = context.store.clone();
        let saves = is_due(&mut save_at, SAVE_EVERY);
        let check = move || {
            store.scrub_small_files();
            if saves {
                store.save_scrub_progress();
            }
        };
        read_until_stopped(context, check).await;
        if is_due(&mut raft_at, RAFT_EVERY) {
            context.unless_stopping(crate::membership::scrub::check(context)).await;
        }
    }
}

/// Makes one pass over the journal.
async fn scrub_journal(context: &Context, pace: &mut Pace) {
    let mut cursor = JournalCursor::default();
    while context.unless_stopping(pace.wait()).await.is_some() {
        let store = context.store.clone();
        let step_bytes = pace.step_bytes();
        let mut next = cursor;
        let step = read_until_stopped(context, move || (store.scrub_journal(&mut next, step_bytes), next));
        let Some((Some(bytes), next)) = step.await else { return };
        cursor = next;
        pace.spent(bytes);
    }
}

async fn scrub_rounds(context: &Context, broker: &Broker, mut pace: Pace) {
    let ScrubProgress { position, mut completed_ms } = context.store.scrub_progress();
    let mut cursor = position.map_or_else(ScrubCursor::default, |(tp, offset)| ScrubCursor::at(tp, offset));
    // The start has just read the journal.
    let mut journal_at = Instant::now() + SMALL_FILES_EVERY;
    let mut began = pace.due;
    while context.unless_stopping(pace.wait()).await.is_some() {
        if cursor.is_at_start() {
            if is_due(&mut journal_at, JOURNAL_EVERY) {
                scrub_journal(context, &mut pace).await;
            }
            began = Instant::now();
        }
        let store = context.store.clone();
        let step_bytes = pace.step_bytes();
        let mut next = cursor;
        let step = read_until_stopped(context, move || (store.scrub(&mut next, step_bytes), next));
        let Some((damaged, next)) = step.await else {
            pace.rest();
            continue;
        };
        cursor = next;
        pace.spent(cursor.last_bytes());
        if cursor.is_at_start() || completed_ms.is_none() {
            completed_ms = Some(context.clock.wall_ms());
        }
        context.store.set_scrub_progress(ScrubProgress { position: cursor.position(), completed_ms });
        for partition in damaged.into_iter().filter_map(|damage| broker.partition(damage.tp)) {
            partition.check_for_damage();
        }
        if cursor.is_at_start() {
            let visits = IDLE_PER_LOG * broker.partition_count() as u32;
            pace.rest();
            pace.due += visits;
            // A small store would otherwise be read every few seconds, at the expense of its clients.
            let until = began + ((began.elapsed() + visits) * BUSY_ROUND_FACTOR).min(BUSY_ROUND_EVERY_MAX);
            context.unless_stopping(pace.rest_while_busy(until, || context.store.flushed_entries())).await;
        }
    }
}

/// Hands the compaction worker its steps, until the node stops.
pub async fn compact(context: Arc<Context>) {
    let Some(mut pace) = Pace::new(context.config.log_cleaner_io_max_bytes_per_second) else {
        return context.stopping.cancelled().await;
    };
    let mut looked_at = Instant::now();
    let mut counted = 0;
    while context.unless_stopping(pace.wait()).await.is_some() {
        let look = looked_at.elapsed() >= context.config.log_cleaner_backoff.max(IDLE);
        if !look && !context.store.is_compacting() {
            pace.rest();
            continue;
        }
        if look {
            looked_at = Instant::now();
        }
        // The worker has a thread of its own, so these are the bytes of the step before.
        let stats = context.store.compaction_stats();
        let total = stats.bytes_read + stats.bytes_written;
        pace.spent(total - std::mem::replace(&mut counted, total));
        context.store.compact(context.clock.wall_ms(), pace.step_bytes(), look);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the steps of ten seconds, each of which takes `bytes`.
    async fn steps(pace: &mut Pace, bytes: u64) -> u64 {
        pace.wait().await;
        let began = Instant::now();
        let mut steps = 0;
        while began.elapsed() < Duration::from_secs(10) {
            pace.spent(bytes);
            pace.wait().await;
            steps += 1;
        }
        steps
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_holds_with_small_steps_and_with_batches_that_exceed_them() {
        for (rate, batch) in [(1000, 0), (4 * MIB, 0), (4 * MIB, MIB), (32 * MIB, 0), (1024 * MIB, 0)] {
            let mut pace = Pace::new(rate).unwrap();
            let bytes = pace.step_bytes().max(batch);
            let total = steps(&mut pace, bytes).await * bytes;
            assert!(total.abs_diff(10 * rate) <= bytes, "{total} bytes in ten seconds at {rate}");
        }
        assert!(Pace::new(0).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_rest_ends_with_the_writes_or_at_its_limit() {
        for (busy_seconds, rest_seconds) in [(0, 1), (5, 6), (100, 60)] {
            let pace = Pace::new(MIB).unwrap();
            let began = Instant::now();
            let entries = || began.elapsed().as_secs().min(busy_seconds) * BUSY_ENTRIES;
            pace.rest_while_busy(began + Duration::from_millis(60_500), entries).await;
            assert_eq!(began.elapsed().as_secs(), rest_seconds);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_step_is_not_followed_by_a_burst() {
        let mut pace = Pace::new(4 * MIB).unwrap();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!((160..=161).contains(&steps(&mut pace, STEP_BYTES).await));
    }
}
