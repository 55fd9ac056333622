//! Reads that may wait for the disk, on threads of their own. The runtime's threads also send heartbeats, and
//! a node that misses those is fenced, however healthy it is.
//!
//! Data in memory is read directly by the caller; everything else comes here. The threads are workers of the
//! [`WorkerHost`], so a simulation runs them without threads and decides how long each read takes.
//!
//! Invariants: at most [`READERS`] reads are handed over at a time, and the others wait as futures, in order;
//! a read keeps nothing of the node alive but the log or store that it reads, because the last owner of the
//! environment joins these threads.

use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use strandline_storage::worker::{Waker, Worker, WorkerHost};
use tokio::sync::{Semaphore, oneshot};

/// Number of reader threads. They mostly wait: a disk handles several reads at a time better than one.
const READERS: usize = 8;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Debug)]
pub struct DiskReads {
    turns: Arc<Semaphore>,
    queue: Arc<Mutex<Queue>>,
    wakers: Vec<Waker>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// Readers that found no work and must be woken.
    idle: BTreeSet<usize>,
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Queue({} reads)", self.jobs.len())
    }
}

struct Reader {
    number: usize,
    queue: Arc<Mutex<Queue>>,
}

impl Worker for Reader {
    fn name(&self) -> &'static str {
        "disk reader"
    }

    fn run(&mut self) -> io::Result<()> {
        loop {
            let job = {
                let mut queue = self.queue.lock();
                match queue.jobs.pop_front() {
                    Some(job) => job,
                    None => {
                        queue.idle.insert(self.number);
                        return Ok(());
                    }
                }
            };
            job();
        }
    }
}

impl DiskReads {
    pub fn new(host: &dyn WorkerHost) -> Self {
        let queue = Arc::new(Mutex::new(Queue::default()));
        let reader = |number| host.spawn(Box::new(Reader { number, queue: queue.clone() }));
        let wakers = (0..READERS).map(reader).collect();
        DiskReads { turns: Arc::new(Semaphore::new(READERS)), queue, wakers }
    }

    /// Runs `read` on a reader thread. Returns `None` if it panicked or the node has stopped. If the caller
    /// is cancelled before the read has begun, the read is dropped.
    pub async fn run<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = self.turns.clone().acquire_owned().await.ok()?;
        let (answer, answered) = oneshot::channel();
        self.push(Box::new(move || {
            let _turn = turn;
            if answer.is_closed() {
                return;
            }
            match catch_unwind(AssertUnwindSafe(read)) {
                Ok(read) => drop(answer.send(read)),
                Err(_) => tracing::error!("a read from disk panicked; its request fails"),
            }
        }));
        answered.await.ok()
    }

    fn push(&self, job: Job) {
        let idle = {
            let mut queue = self.queue.lock();
            queue.jobs.push_back(job);
            queue.idle.pop_first()
        };
        // Without an idle reader, a busy one takes the job when it next looks at the queue.
        if let Some(reader) = idle {
            self.wakers[reader].wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;
    use strandline_storage::worker::ThreadHost;

    #[tokio::test]
    async fn reads_that_wait_for_the_disk_block_neither_the_runtime_nor_each_other() {
        let host = ThreadHost::new(Arc::new(|_, _| {}));
        let reads = Arc::new(DiskReads::new(&host));
        let (disk, answers) = mpsc::channel::<()>();
        let answers = Arc::new(Mutex::new(answers));
        let stuck: Vec<_> = (0..READERS - 1)
            .map(|_| {
                let (reads, answers) = (reads.clone(), answers.clone());
                tokio::spawn(async move { reads.run(move || answers.lock().recv().is_ok()).await })
            })
            .collect();
        // This runtime has one thread: a read on it would stop the clock.
        tokio::time::sleep(Duration::from_millis(5)).await;
        for number in 0..100 {
            assert_eq!(reads.run(move || number).await, Some(number));
        }
        assert_eq!(reads.run(|| panic!("hostile bytes")).await, None::<()>);
        assert!(stuck.iter().all(|read| !read.is_finished()));
        (1..READERS).for_each(|_| disk.send(()).unwrap());
        for read in stuck {
            assert_eq!(read.await.unwrap(), Some(true));
        }
    }
}
