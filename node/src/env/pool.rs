//! Threads for blocking work of requests. They are workers of the [`WorkerHost`], so a simulation runs them without
//! threads and decides how long each job takes.
//!
//! Invariants: a pool is handed at most one job for each thread at a time, and the others wait as futures, which
//! take turns by owner; a job must not own the node's context, because the last owner of the environment joins these
//! threads.

use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use strandline_limits::{Bottleneck, Bottlenecks, FairPermit, FairSemaphore};
use strandline_storage::worker::{Waker, Worker, WorkerHost};
use tokio::sync::oneshot;

/// The threads of a [`Pool`].
#[derive(Clone, Copy, Debug)]
pub struct Threads {
    pub name: &'static str,
    pub count: usize,
    pub stack_bytes: usize,
}

type Job = Box<dyn FnOnce() + Send>;

/// Threads whose waiting jobs take turns by owner. `K` identifies an owner, such as a client or a topic.
#[derive(Debug)]
pub struct Pool<K> {
    name: &'static str,
    turns: FairSemaphore<K>,
    queue: Arc<Mutex<Queue>>,
    wakers: Vec<Waker>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// Threads that found no work and must be woken.
    idle: BTreeSet<usize>,
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Queue({} jobs)", self.jobs.len())
    }
}

struct Thread {
    kind: Threads,
    number: usize,
    queue: Arc<Mutex<Queue>>,
}

impl Worker for Thread {
    fn name(&self) -> &'static str {
        self.kind.name
    }

    fn stack_bytes(&self) -> usize {
        self.kind.stack_bytes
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

impl<K: Ord + Clone + Send + 'static> Pool<K> {
    /// Starts the threads.
    pub fn new(host: &dyn WorkerHost, kind: Threads) -> Self {
        let queue = Arc::new(Mutex::new(Queue::default()));
        let thread = |number| host.spawn(Box::new(Thread { kind, number, queue: queue.clone() }));
        let wakers = (0..kind.count).map(thread).collect();
        Pool { name: kind.name, turns: FairSemaphore::new(kind.count), queue, wakers }
    }

    /// Runs `job` on one of the threads. Returns `None` if it panicked or the node has stopped. If the caller
    /// is cancelled before the job has begun, the job is dropped.
    pub async fn run<T: Send + 'static>(
        &self,
        owner: &K,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let turn = self.turns.acquire(owner).await;
        self.start(turn, job).await.ok()
    }

    /// Like [`Pool::run`], and records a long wait for a thread. `describe` gets the owner with most jobs.
    pub async fn run_recorded<T: Send + 'static>(
        &self,
        owner: &K,
        bottlenecks: &Bottlenecks,
        describe: impl Fn(Option<K>) -> Bottleneck,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let turn = match self.turns.try_acquire(owner) {
            Some(turn) => turn,
            // Boxed, so that a job that does not wait needs no memory for it.
            None => {
                let wait = self.turns.acquire(owner);
                Box::pin(bottlenecks.during(|| describe(self.turns.largest_owner()), wait)).await
            }
        };
        self.start(turn, job).await.ok()
    }

    /// Hands a job to a thread, and returns the receiver of its result.
    fn start<T: Send + 'static>(
        &self,
        turn: FairPermit<K>,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (result_tx, result_rx) = oneshot::channel();
        let name = self.name;
        self.push(Box::new(move || {
            let _turn = turn;
            if result_tx.is_closed() {
                return;
            }
            match catch_unwind(AssertUnwindSafe(job)) {
                Ok(done) => drop(result_tx.send(done)),
                Err(_) => log_panic(name),
            }
        }));
        result_rx
    }

    fn push(&self, job: Job) {
        let idle = {
            let mut queue = self.queue.lock();
            queue.jobs.push_back(job);
            queue.idle.pop_first()
        };
        // Without an idle thread, a busy one takes the job when it next looks at the queue.
        if let Some(thread) = idle {
            self.wakers[thread].wake();
        }
    }
}

fn log_panic(thread: &str) {
    tracing::error!(thread, "a job panicked; its request fails");
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::time::Duration;
    use strandline_limits::{AffectedClients, Limit, Owner};
    use strandline_storage::worker::ManualHost;

    #[tokio::test(start_paused = true)]
    async fn an_owner_with_many_jobs_delays_another_by_one_and_is_named() {
        let host = ManualHost::new();
        let pool = Pool::new(&host, Threads { name: "test", count: 1, stack_bytes: 0 });
        let bottlenecks = Bottlenecks::default();
        let [greedy, modest] = [1, 2].map(Owner::Node);
        let mut flood: Vec<_> = (0..1000).map(|_| Box::pin(pool.run(&greedy, || ()))).collect();
        for job in &mut flood {
            assert!(job.as_mut().now_or_never().is_none());
        }
        let describe = |largest: Option<Owner>| Bottleneck {
            limit: Limit::Compression,
            owner: largest.unwrap(),
            affected: AffectedClients::Node,
        };
        let mut job = Box::pin(pool.run_recorded(&modest, &bottlenecks, describe, || 7));
        assert!(tokio::time::timeout(Duration::from_secs(2), &mut job).await.is_err());
        assert_eq!(bottlenecks.recent()[0].bottleneck.owner, greedy);

        // The job that had the thread ends, and then one that has waited.
        for earlier in &mut flood[..2] {
            assert!(earlier.as_mut().now_or_never().is_none());
            host.run_all().unwrap();
        }
        assert!(job.as_mut().now_or_never().is_none());
        host.run_all().unwrap();
        assert_eq!(job.now_or_never(), Some(Some(7)));
    }
}
