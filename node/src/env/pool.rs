//! Threads for blocking work of requests. They are workers of the [`WorkerHost`], so a simulation runs them without
//! threads and decides how long each job takes.
//!
//! Invariants: a pool is handed at most one job for each thread at a time, and the others wait as futures, in order;
//! a job must not own the node's context, because the last owner of the environment joins these threads.

use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use strandline_storage::worker::{Waker, Worker, WorkerHost};
use tokio::sync::{Semaphore, oneshot};

/// The threads of a [`Pool`].
#[derive(Clone, Copy, Debug)]
pub struct Threads {
    pub name: &'static str,
    pub count: usize,
    pub stack_bytes: usize,
}

type Job = Box<dyn FnOnce() + Send>;

/// Threads that take jobs in order.
#[derive(Debug)]
pub struct Pool {
    name: &'static str,
    turns: Arc<Semaphore>,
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

impl Pool {
    pub fn new(host: &dyn WorkerHost, kind: Threads) -> Self {
        let queue = Arc::new(Mutex::new(Queue::default()));
        let thread = |number| host.spawn(Box::new(Thread { kind, number, queue: queue.clone() }));
        let wakers = (0..kind.count).map(thread).collect();
        Pool { name: kind.name, turns: Arc::new(Semaphore::new(kind.count)), queue, wakers }
    }

    /// Runs `job` on one of the threads. Returns `None` if it panicked or the node has stopped. If the caller
    /// is cancelled before the job has begun, the job is dropped.
    pub async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = self.turns.clone().acquire_owned().await.ok()?;
        let (answer, answered) = oneshot::channel();
        let name = self.name;
        self.push(Box::new(move || {
            let _turn = turn;
            if answer.is_closed() {
                return;
            }
            match catch_unwind(AssertUnwindSafe(job)) {
                Ok(done) => drop(answer.send(done)),
                Err(_) => tracing::error!(thread = name, "a job panicked; its request fails"),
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
        // Without an idle thread, a busy one takes the job when it next looks at the queue.
        if let Some(thread) = idle {
            self.wakers[thread].wake();
        }
    }
}
