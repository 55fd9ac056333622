//! Blocking workers on simulated time: each is a task that works in rounds, and the speed of its disk sets their
//! duration. The work of a round is fixed when it begins, so later requests gather for the next round, as they would
//! behind a real thread.

use crate::life::Life;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_storage::disk::SimDisk;
use strandline_storage::worker::{Waker, Worker, WorkerHost};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Speed of one disk, which faults change. Clones refer to the same disk.
#[derive(Clone, Debug, Default)]
pub struct DiskPace(Arc<SharedPace>);

#[derive(Debug, Default)]
struct SharedPace {
    /// Whether reads take time. Kept apart from `pace` because it is read all the time.
    reads_take_time: AtomicBool,
    pace: Mutex<Pace>,
}

#[derive(Clone, Copy, Debug)]
struct Pace {
    /// Shortest and longest duration of a worker's round.
    round: (Duration, Duration),
    /// Extra time for each single read. Zero on a healthy machine, which has what it reads in memory.
    read: Duration,
    /// Reads of this disk up to the last call of `blocked`, and reads by workers since then. Only the other
    /// reads block the runtime.
    reads_seen: u64,
    reads_of_workers: u64,
    /// See [`DiskPace::limit_bandwidth`].
    bytes_per_second: Option<u64>,
}

/// Round duration of a healthy disk: an fdatasync takes about a millisecond, which is also the finest
/// simulated step.
const HEALTHY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(3));
/// Name of the node's workers that read for requests. Their data is available at the end of a round, not at
/// its start.
const READER: &str = "disk reader";

impl Default for Pace {
    fn default() -> Self {
        Pace {
            round: HEALTHY,
            read: Duration::ZERO,
            reads_of_workers: 0,
            reads_seen: 0,
            bytes_per_second: None,
        }
    }
}

impl DiskPace {
    /// Sets the shortest and longest duration of a round.
    pub fn set(&self, shortest: Duration, longest: Duration) {
        self.0.pace.lock().round = (shortest, longest.max(shortest));
    }

    pub fn longest_round(&self) -> Duration {
        self.0.pace.lock().round.1
    }

    /// Sets the duration of each read.
    pub fn set_read(&self, read: Duration, disk: &SimDisk) {
        let mut pace = self.0.pace.lock();
        (pace.read, pace.reads_seen, pace.reads_of_workers) = (read, disk.counters().reads, 0);
        self.0.reads_take_time.store(!read.is_zero(), Ordering::Relaxed);
    }

    pub fn reads_take_time(&self) -> bool {
        self.0.reads_take_time.load(Ordering::Relaxed)
    }

    /// Lets the reads for requests share this bandwidth. They queue up, and each round of any worker waits for the queue.
    /// The writes of a run are too small to count.
    pub fn limit_bandwidth(&self, bytes_per_second: u64) {
        self.0.pace.lock().bytes_per_second = Some(bytes_per_second);
    }

    /// Restores the round duration and the bandwidth of a healthy disk.
    pub fn heal(&self) {
        let mut pace = self.0.pace.lock();
        pace.round = HEALTHY;
        pace.bytes_per_second = None;
    }

    /// The bandwidth that this worker's reads use up, if it is limited.
    fn bandwidth(&self, worker: &str) -> Option<u64> {
        self.0.pace.lock().bytes_per_second.filter(|_| worker == READER)
    }

    /// Time that reads have blocked the runtime's threads since the last call.
    pub fn blocked(&self, disk: &SimDisk) -> Duration {
        if !self.reads_take_time() {
            return Duration::ZERO;
        }
        let mut pace = self.0.pace.lock();
        let reads = disk.counters().reads;
        let new = reads - std::mem::replace(&mut pace.reads_seen, reads);
        let own = new.saturating_sub(std::mem::take(&mut pace.reads_of_workers));
        pace.read.saturating_mul(u32::try_from(own).unwrap_or(u32::MAX))
    }

    fn draw(&self, rng: &mut StdRng, worker: &str) -> Duration {
        let Pace { round: (shortest, longest), read, .. } = *self.0.pace.lock();
        let read = if worker == READER { read } else { Duration::ZERO };
        rng.random_range(shortest..=longest) + read
    }

    /// Registers reads by a worker and returns how long they keep it busy.
    fn has_read(&self, worker: &str, reads: u64) -> Duration {
        let mut pace = self.0.pace.lock();
        pace.reads_of_workers += reads;
        // The duration of a reader's first read is already part of its round.
        let reads = reads.saturating_sub(u64::from(worker == READER));
        pace.read.saturating_mul(u32::try_from(reads).unwrap_or(u32::MAX))
    }
}

/// The time until which a disk of limited bandwidth is busy with earlier reads.
#[derive(Clone, Debug, Default)]
struct ReadQueue(Arc<Mutex<Option<Instant>>>);

impl ReadQueue {
    fn wait(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    fn add(&self, bytes: u64, bytes_per_second: u64) {
        let takes = Duration::from_micros(bytes * 1_000_000 / bytes_per_second);
        let until = Instant::now() + self.wait() + takes;
        *self.0.lock() = Some(until);
    }
}

/// Callback for a failed worker: its name and the error.
pub type OnFatal = Arc<dyn Fn(&str, &std::io::Error) + Send + Sync>;

pub struct SimWorkers {
    life: Life,
    disk: SimDisk,
    pace: DiskPace,
    queue: ReadQueue,
    seeds: Mutex<StdRng>,
    on_fatal: OnFatal,
}

impl std::fmt::Debug for SimWorkers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SimWorkers")
    }
}

impl SimWorkers {
    pub fn new(seed: u64, life: Life, disk: SimDisk, pace: DiskPace, on_fatal: OnFatal) -> SimWorkers {
        SimWorkers {
            life,
            disk,
            pace,
            queue: ReadQueue::default(),
            seeds: Mutex::new(StdRng::seed_from_u64(seed)),
            on_fatal,
        }
    }
}

impl WorkerHost for SimWorkers {
    fn spawn(&self, mut worker: Box<dyn Worker>) -> Waker {
        let woken = Arc::new((AtomicBool::new(true), Notify::new()));
        let mine = woken.clone();
        let life = self.life.clone();
        let on_fatal = self.on_fatal.clone();
        let disk = self.disk.clone();
        let pace = self.pace.clone();
        let queue = self.queue.clone();
        let mut rng = StdRng::seed_from_u64(self.seeds.lock().random());
        tokio::spawn(async move {
            while !life.is_over() {
                if !mine.0.swap(false, Ordering::AcqRel) {
                    match worker.period() {
                        Some(period) => {
                            let _ = tokio::time::timeout(period, mine.1.notified()).await;
                        }
                        None => {
                            mine.1.notified().await;
                            continue;
                        }
                    }
                }
                // A wake-up after this point is for the next round.
                mine.0.store(false, Ordering::Release);
                worker.begin();
                let round = if worker.needs_disk() {
                    pace.draw(&mut rng, worker.name()) + queue.wait()
                } else {
                    // A real thread returns at once. A slow round would delay the next sync by a whole sync.
                    rng.random_range(HEALTHY.0..=HEALTHY.1)
                };
                tokio::time::sleep(round).await;
                if life.is_over() {
                    return;
                }
                let before = pace.reads_take_time().then(|| disk.counters().reads);
                let limited = pace.bandwidth(worker.name()).map(|rate| (rate, disk.counters().bytes_read));
                if let Err(error) = worker.run() {
                    on_fatal(worker.name(), &error);
                    return;
                }
                if let Some((bytes_per_second, read_before)) = limited {
                    queue.add(disk.counters().bytes_read - read_before, bytes_per_second);
                }
                if let Some(before) = before {
                    let reads = disk.counters().reads - before;
                    tokio::time::sleep(pace.has_read(worker.name(), reads)).await;
                }
            }
        });
        Waker::new(move || {
            if !woken.0.swap(true, Ordering::AcqRel) {
                woken.1.notify_one();
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use strandline_storage::disk::{Disk, OpenMode};

    #[test]
    fn only_reads_outside_of_workers_delay_the_runtime() {
        let pace = DiskPace::default();
        let disk = SimDisk::new(1);
        let each = Duration::from_millis(200);
        let path = Path::new("/file");
        disk.write_file_atomically(path, b"content").unwrap();
        let file = disk.open(path, OpenMode::ReadWrite).unwrap();
        let read = |times: u64| {
            for _ in 0..times {
                file.read_at(&mut [0; 4], 0).unwrap();
            }
        };
        read(2);
        assert_eq!(pace.blocked(&disk), Duration::ZERO, "reads from memory take no time");
        pace.set_read(each, &disk);
        assert_eq!(pace.blocked(&disk), Duration::ZERO, "what was read before is over");
        read(7);
        assert_eq!(pace.has_read("checkpoint", 3), each * 3);
        assert_eq!(pace.has_read(READER, 3), each * 2, "it has waited for the first one");
        assert_eq!(pace.blocked(&disk), each);
        assert_eq!(pace.blocked(&disk), Duration::ZERO);
    }
}
