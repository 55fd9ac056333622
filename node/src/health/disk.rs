//! Health of the disk with the data directory: measured here, decided by `core::disk`, and reported to the
//! controller with each heartbeat, to operators, and to `cluster status`.
//!
//! ```text
//!   free space ──────────────┐
//!   operations in progress ──┼─▶ core::disk ─▶ health ─▶ heartbeat ─▶ the controller moves leadership, its own too
//!   journal's progress ──────┘                   └─▶ report, log ◀─ the controller's verdict on this node's delays
//! ```
//!
//! Nothing here waits for the disk on a thread of the runtime: a request for the health returns the last one.

use crate::context::Context;
use crate::context::disk::space;
use crate::env::clock::every;
use crate::env::disk_reads::DiskReads;
use crate::env::fatal_exit;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_core::disk::{DiskHealth, DiskSample};
use strandline_metadata::slow::SlowCause;
use strandline_metrics::HistogramReading;
use strandline_storage::Store;
use strandline_storage::disk::{Disk, LENGTHY_FACTOR, ReadFailure, StallAlarm};
use strandline_wire::v1;
use tokio::time::Instant;

/// Interval between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between updates of the reported sync time.
const INTERVAL: Duration = Duration::from_secs(10);
/// Intervals that the reported sync time covers.
const INTERVALS: usize = 6;
/// Time without a sample after which the threads of the node are stuck.
const PULSE_LOST: Duration = Duration::from_secs(2);
/// Time for which a failed read counts against the disk.
const READ_FAILURE_COUNTS: Duration = Duration::from_secs(60);

/// Times of the syncs in the last intervals.
#[derive(Debug, Default)]
struct SyncTimes {
    /// Counts since the start, at the beginning of each interval.
    begins: VecDeque<HistogramReading>,
}

impl SyncTimes {
    /// Ends an interval. Returns the time within which 99 of 100 syncs of the last minute returned, in microseconds.
    fn end_interval(&mut self, now: HistogramReading) -> u64 {
        let minute = self.begins.front().map_or(0, |begin| p99(begin, &now));
        self.begins.push_back(now);
        if self.begins.len() > INTERVALS {
            self.begins.pop_front();
        }
        minute
    }
}

/// The upper bound of 99 % of the values between two readings, in microseconds.
fn p99(before: &HistogramReading, now: &HistogramReading) -> u64 {
    let count = now.count.saturating_sub(before.count);
    let mut seen = 0;
    let mut bound = 0.0;
    for ((upper, after), (_, before)) in now.buckets.iter().zip(&before.buckets) {
        // Values above the last finite bound count as if they were there.
        if upper.is_finite() {
            bound = *upper;
        }
        seen += after.saturating_sub(*before);
        if seen * 100 >= count * 99 {
            break;
        }
    }
    if count == 0 { 0 } else { (bound * 1e6) as u64 }
}

/// Observes the journal: entries that wait although none became durable. Bulk needs two syncs in a row, that of its
/// segments and that of the journal, so one sync of segments counts as progress too. More would hide a stuck journal.
#[derive(Debug)]
struct JournalProgress {
    entries: u64,
    /// Number of syncs when the journal last moved. `None`: a sync of segments was counted since.
    syncs: Option<u64>,
    moved: Instant,
}

impl JournalProgress {
    fn new() -> Self {
        JournalProgress { entries: 0, syncs: None, moved: Instant::now() }
    }

    fn stands_for(&mut self, store: &Store) -> Duration {
        let entries = store.flushed_entries();
        let syncs = store.flush_times().count;
        if entries != self.entries || store.journal_pending_bytes() == 0 {
            *self = JournalProgress { entries, syncs: Some(syncs), moved: Instant::now() };
        } else if self.syncs.is_some_and(|before| before != syncs) {
            *self = JournalProgress { entries, syncs: None, moved: Instant::now() };
        }
        self.moved.elapsed()
    }
}

/// A measurement of the free space in progress. It shares its threads with reads, so it may have to wait for
/// them. That wait does not count as a stall, because on a busy node a healthy disk causes it too; reads that
/// hang are in [`Disk::condition`].
struct SpaceMeasurement<'a> {
    begun: Arc<AtomicBool>,
    /// Latest time at which the measurement was known not to have begun.
    since: Instant,
    done: Pin<Box<dyn Future<Output = ()> + Send + 'a>>,
}

impl<'a> SpaceMeasurement<'a> {
    fn start(reads: &'a DiskReads, measure: impl FnOnce() + Send + 'static) -> Self {
        let begun = Arc::new(AtomicBool::new(false));
        let begins = begun.clone();
        let done = async move {
            let measure = move || {
                begins.store(true, Ordering::Relaxed);
                measure();
            };
            // Without a result the node stops, or the error has been logged.
            let _ = reads.run(measure).await;
        };
        SpaceMeasurement { begun, since: Instant::now(), done: Box::pin(done) }
    }

    /// Time for which the measurement has been waiting for the disk.
    fn lasted(&mut self) -> Duration {
        if !self.begun.load(Ordering::Relaxed) {
            self.since = Instant::now();
        }
        self.since.elapsed()
    }
}

/// Breaks the connections of a node whose threads wait for the disk. Its session has ended by then, and others lead;
/// but clients would wait for responses until the process ends.
fn break_connections_when_stuck(context: &Context, disk: &Arc<dyn Disk>) {
    let pulse = context.disk.pulse.clone();
    let clock = disk.clone();
    let when_stuck = move || {
        let last = Duration::from_millis(pulse.load(Ordering::Relaxed));
        let stuck = clock.clock().saturating_sub(last) > PULSE_LOST;
        if stuck {
            fatal_exit::break_connections();
        }
        stuck
    };
    StallAlarm::start(disk.clone(), context.config.disk_stall, Box::new(when_stuck), &*context.env.workers());
}

/// Observes the disk until the node stops.
pub async fn watch(context: Arc<Context>) {
    tokio::select! {
        biased;
        () = take_samples(context.clone()) => {}
        () = count_orphaned(&context) => {}
    }
}

/// Keeps the size of `orphaned/` up to date. A person may delete it at any time.
async fn count_orphaned(context: &Context) {
    loop {
        let disk = context.env.disk();
        let data_dir = context.config.data_dir.clone();
        if let Some(bytes) =
            context.reads.run(move || crate::partition::orphans::bytes(&*disk, &data_dir)).await
        {
            context.disk.orphaned_bytes.store(bytes, Ordering::Relaxed);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn take_samples(context: Arc<Context>) {
    let disk = context.env.disk();
    context.disk.pulse.store(disk.clock().as_millis() as u64, Ordering::Relaxed);
    break_connections_when_stuck(&context, &disk);
    let mut look = every(SAMPLE_INTERVAL);
    let mut journal = JournalProgress::new();
    let mut sync_times = SyncTimes::default();
    let mut interval_ends = Instant::now();
    let mut refused = context.store.space().refused;
    let measure = || {
        let store = context.store.clone();
        SpaceMeasurement::start(&context.reads, move || {
            store.disk_state();
        })
    };
    let mut measuring = None;
    loop {
        tokio::select! {
            biased;
            () = context.stopping.cancelled() => return,
            () = async {
                match &mut measuring {
                    Some(SpaceMeasurement { done, .. }) => done.await,
                    None => std::future::pending().await,
                }
            } => {
                measuring = None;
                continue;
            }
            _ = look.tick() => {}
        }
        context.disk.pulse.store(disk.clock().as_millis() as u64, Ordering::Relaxed);
        let measured = measuring.get_or_insert_with(measure).lasted();
        if interval_ends <= Instant::now() {
            interval_ends = Instant::now() + INTERVAL;
            context.disk.observed.lock().flush_p99_us = sync_times.end_interval(context.store.flush_times());
        }
        let store_space = context.store.space();
        let mut sample = space(store_space, refused);
        refused = store_space.refused;
        let journal_stands = journal.stands_for(&context.store);
        let (detail, read_failed) = add_condition(&*disk, &mut sample, measured, journal_stands);
        sample.read_failed = read_failed;
        context
            .disk
            .stalled
            .store(sample.stalled_ms >= context.config.disk_stall.as_millis() as u64, Ordering::Relaxed);
        let slow_disk =
            context.image().slowness_or_demotion(context.id).filter(|slow| slow.cause == SlowCause::Disk);
        {
            let mut observed = context.disk.observed.lock();
            observed.slow_ms = slow_disk.map(|slow| slow.delay_ms);
            let health = observed.monitor.sample(&sample, context.now_ms());
            observed.sample = sample;
            // The text of a condition that is over stays until the disk counts as healthy again.
            if !detail.is_empty() || health == DiskHealth::Healthy {
                observed.detail = detail;
            }
        }
        tell(&context);
        tell_overload(&context);
    }
}

/// Adds the stalled operations to the sample. Returns their description, and whether reads fail. `measured` and
/// `journal`: time for which a measurement of the free space and the journal have made no progress.
fn add_condition(
    disk: &dyn Disk,
    sample: &mut DiskSample,
    measured: Duration,
    journal: Duration,
) -> (String, bool) {
    let condition = disk.condition();
    // The journal may wait for a sync of the whole file system. If a shorter operation hangs, the disk reports it,
    // unless it does not know its operations.
    let journal_weight = if condition.is_some() { journal / LENGTHY_FACTOR } else { journal };
    let condition = condition.unwrap_or_default();
    let longest = condition.longest.map(|longest| {
        let operation = format!("the operation `{}` on {}", longest.operation, longest.path.display());
        (longest.weight, longest.lasted, operation)
    });
    let stalls = [
        (measured, measured, "a measurement of its free space".to_owned()),
        (journal_weight, journal, "a write of the journal".to_owned()),
    ];
    // The disk's own report is more precise than the conclusions drawn from it.
    let none = (Duration::ZERO, Duration::ZERO, String::new());
    let (weight, lasted, operation) = longest
        .into_iter()
        .chain(stalls)
        .fold(none, |worst, next| if next.0 > worst.0 + SAMPLE_INTERVAL { next } else { worst });
    sample.stalled_ms = weight.as_millis() as u64;
    if weight > SAMPLE_INTERVAL * 2 {
        return (format!("{operation} has not returned for {:.1} s", lasted.as_secs_f64()), false);
    }
    match condition.read_failure {
        Some(ReadFailure { error, ago }) if ago < READ_FAILURE_COUNTS => (error, true),
        _ => (String::new(), false),
    }
}

/// Logs the beginning and the end of each condition.
fn tell(context: &Context) {
    let report = context.disk.report(&context.config);
    for (kind, key) in [
        (v1::DiskHealth::DiskNearlyFull, "disk:nearly-full"),
        (v1::DiskHealth::DiskSlow, "disk:slow"),
        (v1::DiskHealth::DiskFull, "disk:full"),
        (v1::DiskHealth::DiskStalled, "disk:stalled"),
    ] {
        if kind == report.health() {
            context.problems.set_unlisted(key, report.reason.as_str());
        } else {
            context.problems.clear(key);
        }
    }
}

/// Lists an overload among the node's problems while it lasts.
fn tell_overload(context: &Context) {
    const KEY: &str = "overload";
    match context.image().overload(context.id) {
        Some(why) => context.problems.set(
            KEY,
            format!(
                "this node is overloaded: {why}, and another node was slow too while it did this one's work; reduce \
                 the load on the partitions that this node leads, or spread it over more partitions"
            ),
        ),
        None => context.problems.clear(KEY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::FutureExt;
    use futures::stream::{FuturesUnordered, StreamExt};
    use parking_lot::Mutex;
    use std::path::Path;
    use std::sync::mpsc;
    use strandline_metrics::{Histogram, LATENCY};
    use strandline_record::{
        BatchBuilder, BrokerId, Compression, LeaderEpoch, LogConfig, PartitionId, TopicId, TopicPartition,
    };
    use strandline_storage::disk::{DiskCondition, SimDisk};
    use strandline_storage::worker::{ManualHost, ThreadHost};
    use strandline_storage::{CommitMode, StoreConfig};
    use tokio::sync::oneshot;
    use uuid::Uuid;

    #[test]
    fn the_time_of_99_in_100_syncs_is_that_of_the_last_minute() {
        let histogram = Histogram::new(LATENCY);
        let mut sync_times = SyncTimes::default();
        (0..1000).for_each(|_| histogram.record(Duration::from_secs(1)));
        assert_eq!(sync_times.end_interval(histogram.reading()), 0);
        (0..1000).for_each(|_| histogram.record(Duration::from_micros(900)));
        histogram.record(Duration::from_secs(2));
        let minute = sync_times.end_interval(histogram.reading());
        assert!((900..10_000).contains(&minute), "{minute}");
        (0..30).for_each(|_| histogram.record(Duration::from_secs(2)));
        assert!(sync_times.end_interval(histogram.reading()) >= 2_000_000);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_sync_of_segments_counts_as_progress_of_the_journal() {
        let host = ManualHost::new();
        let mut config = StoreConfig::new(BrokerId(1), Uuid::from_u128(1));
        config.commit_mode = CommitMode::Segments;
        let (store, _) =
            Store::open(Arc::new(SimDisk::new(1)), Path::new("/data"), config, &host, 0).unwrap();
        store.allow_segment_commits();
        let partition = TopicPartition { topic: TopicId(Uuid::from_u128(2)), partition: PartitionId(0) };
        let log = store.open_log(partition, &LogConfig::default()).unwrap();
        host.run_all().unwrap();
        let mut journal = JournalProgress::new();
        assert_eq!(journal.stands_for(&store), Duration::ZERO);

        let sync = Duration::from_secs(2);
        for expected in [Duration::ZERO, sync, sync * 2] {
            let mut batch = BatchBuilder::new(Compression::None);
            batch.append(1, None, Some(&vec![7; 100_000]), &[]);
            log.check_and_append(&batch.build().to_vec().into(), LeaderEpoch(1), 0).unwrap();
            tokio::time::advance(sync).await;
            host.finish_named("journal bulk").unwrap();
            assert_eq!(journal.stands_for(&store), expected);
        }
        host.finish_named("journal").unwrap();
        assert_eq!(journal.stands_for(&store), Duration::ZERO);
    }

    #[test]
    fn a_journal_that_waits_for_a_long_sync_is_no_stall() {
        let disk = SimDisk::new(1);
        let seconds = Duration::from_secs;
        let stalled_ms = |journal| {
            let mut sample = DiskSample::default();
            let (detail, _) = add_condition(&disk, &mut sample, Duration::ZERO, journal);
            (sample.stalled_ms, detail)
        };
        assert_eq!(stalled_ms(seconds(5)).0, 5000, "this disk does not know its operations");
        disk.set_condition(Some(DiskCondition::default()));
        assert_eq!(stalled_ms(seconds(5)).0, 0);
        let (stalled_ms, detail) = stalled_ms(seconds(40));
        assert!(stalled_ms == 4000 && detail.contains("40.0 s"), "{stalled_ms} {detail}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_measurement_that_waits_behind_reads_is_no_stall_until_it_has_begun() {
        let host = ThreadHost::new(Arc::new(|_, _| {}));
        let reads = DiskReads::new(&host);
        let (disk, gate) = mpsc::channel::<()>();
        let gate = Arc::new(Mutex::new(gate));
        let waits_for_disk = || {
            let gate = gate.clone();
            move || gate.lock().recv().is_ok()
        };
        // More than there are reader threads.
        let mut cold: FuturesUnordered<_> = (0..100).map(|_| reads.run(waits_for_disk())).collect();
        assert!(cold.next().now_or_never().is_none());
        let (begins, begun) = oneshot::channel();
        let (statvfs, returned) = mpsc::channel::<()>();
        let mut measurement = SpaceMeasurement::start(&reads, move || {
            begins.send(()).unwrap();
            assert!(returned.recv().is_err());
        });
        assert!((&mut measurement.done).now_or_never().is_none());
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(measurement.lasted(), Duration::ZERO);

        drop(disk);
        while cold.next().await.is_some() {}
        tokio::select! {
            biased;
            _ = &mut measurement.done => unreachable!("the disk has not answered"),
            begun = begun => begun.unwrap(),
        }
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(measurement.lasted(), Duration::from_secs(5));
        drop(statvfs);
        measurement.done.await;
    }
}
