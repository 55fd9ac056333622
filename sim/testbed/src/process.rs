//! A group of tasks and workers that hang and die together.

use crate::life::Life;
use crate::workers::{DiskPace, SimWorkers};
use crate::{elapsed, panics, step, world};
use std::cell::Cell;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use strandline_storage::disk::SimDisk;
use strandline_storage::worker::{Waker, Worker, WorkerHost};
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Stack that a worker can count on when it runs on the test's thread.
const INLINE_STACK_BYTES: usize = 256 << 10;

/// A simulated process. Dropping it ends its tasks and workers at once, and so closes its connections.
pub struct Process {
    state: Rc<State>,
    workers: Arc<Workers>,
    pace: DiskPace,
}

pub(crate) struct State {
    /// `None` only during the drop.
    runtime: Option<Runtime>,
    hangs_until: Cell<Duration>,
}

impl Process {
    /// Starts a process without tasks. Its `Instant`s cannot be compared with those of the test.
    #[allow(clippy::new_without_default, reason = "it changes the test's world")]
    pub fn new() -> Process {
        let mut processes = world().processes.borrow_mut();
        let seed = processes.len() as u64 + 1;
        let runtime = step::paused_runtime(seed);
        let pace = DiskPace::default();
        let on_fatal =
            Arc::new(|worker: &str, error: &io::Error| eprintln!("worker '{worker}' failed: {error}"));
        // The disk only matters if reads take time.
        let host = SimWorkers::new(seed, Life::default(), SimDisk::new(0), pace.clone(), on_fatal);
        let workers = Arc::new(Workers { host, runtime: runtime.handle().clone() });
        let state = Rc::new(State { runtime: Some(runtime), hangs_until: Cell::default() });
        processes.push(Rc::downgrade(&state));
        Process { state, workers, pace }
    }

    /// Starts a process whose clock is less than a millisecond behind the test's, for tests that call its objects
    /// directly. Its timers of the same millisecond may fire in another order in each run.
    pub fn with_test_clock() -> Process {
        let process = Process::new();
        let [test, own] = [&world().runtime, process.state.runtime()].map(|runtime| {
            let _context = runtime.enter();
            Instant::now()
        });
        // With a fraction of a millisecond, tokio would round each step up to two.
        step::skip(process.state.runtime(), Duration::from_millis((test - own).as_millis() as u64));
        process
    }

    pub fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.state.runtime().spawn(future)
    }

    /// Keeps the process from doing anything for this time. Its connections stay open, and its clock goes on.
    pub fn hang(&self, time: Duration) {
        self.state.hangs_until.set(elapsed() + time);
    }

    /// The host for the workers of this process. A worker that fails ends only itself.
    pub fn workers(&self) -> Arc<dyn WorkerHost> {
        self.workers.clone()
    }

    /// The speed of the workers.
    pub fn pace(&self) -> &DiskPace {
        &self.pace
    }
}

impl State {
    pub(crate) fn step(&self, now: Duration) {
        if now < self.hangs_until.get() {
            step::skip(self.runtime(), step::LENGTH);
        } else {
            let _ = panics::forbid(|| step::run(self.runtime(), pin!(std::future::pending::<()>())));
        }
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("the process lives")
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // Drops the tasks before it returns, as a plain drop does, but is also allowed in async code.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[derive(Debug)]
struct Workers {
    host: SimWorkers,
    runtime: Handle,
}

impl WorkerHost for Workers {
    fn spawn(&self, worker: Box<dyn Worker>) -> Waker {
        let _context = self.runtime.enter();
        if worker.stack_bytes() > INLINE_STACK_BYTES {
            return self.host.spawn(Box::new(OwnStackWorker(worker)));
        }
        self.host.spawn(worker)
    }
}

/// A worker that runs on a stack of the size that it asks for, while the test's thread waits.
struct OwnStackWorker(Box<dyn Worker>);

impl Worker for OwnStackWorker {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn begin(&mut self) {
        self.0.begin();
    }

    fn needs_disk(&self) -> bool {
        self.0.needs_disk()
    }

    fn run(&mut self) -> io::Result<()> {
        let thread = std::thread::Builder::new().stack_size(self.0.stack_bytes());
        std::thread::scope(|scope| {
            thread.spawn_scoped(scope, || self.0.run())?.join().expect("the worker does not panic")
        })
    }

    fn period(&self) -> Option<Duration> {
        self.0.period()
    }
}
