//! Runs short rounds of a worker as a task, on the thread that asked for them. A node with little to do then reads,
//! appends, syncs and acknowledges a record on one thread. The worker's own thread runs all other rounds.
//!
//! An inline round blocks a thread of the runtime, and any round may be the one in which the disk hangs. Therefore:
//! * The runtime has a second thread, and one inline round runs at a time.
//! * A round is a whole poll of its own task. So it holds no lock of its caller, and the thread's LIFO slot, from which
//!   tokio cannot steal, is empty.
//! * The other threads may all sleep without polling sockets and timers. The worker's thread looks every [`WATCH`],
//!   and wakes one of them if a round is late. It also takes over a round whose task has not begun.
//! * Rounds are inline only while they are quick, see [`Pace`].
//!
//! The worker sees [`Worker::begin`] and [`Worker::run`], as in the simulation.

#[cfg(test)]
mod tests;

use futures::task::AtomicWaker;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;
use strandline_storage::lock::Mutex;
use strandline_storage::worker::{ThreadHost, Waker, Worker, WorkerHost};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// Longest average time of inline rounds. Beyond it, the saved wake-up is not worth the delay of other requests.
const QUICK: Duration = Duration::from_millis(1);
/// Interval at which the worker's thread looks for a late round, while rounds may be inline.
const WATCH: Duration = Duration::from_millis(10);

/// Gives each worker a thread, and also a task if it [has short rounds](Worker::has_short_rounds).
#[derive(Debug)]
pub struct InlineHost {
    threads: ThreadHost,
    permit: Arc<Semaphore>,
}

impl InlineHost {
    pub fn new(threads: ThreadHost) -> Self {
        InlineHost { threads, permit: Arc::new(Semaphore::new(1)) }
    }

    fn share(&self, worker: Box<dyn Worker>, runtime: Handle) -> Arc<SharedWorker> {
        let (name, stack_bytes) = (worker.name(), worker.stack_bytes());
        let pace = Pace { round: QUICK, pause: WATCH, last_end: Instant::now() };
        let state =
            State { phase: Phase::Idle, is_due: true, is_watched: false, period: None, failure: None, pace };
        let shared = Arc::new(SharedWorker {
            worker: Mutex::new(worker),
            state: Mutex::new(state),
            runtime,
            permit: self.permit.clone(),
            task: AtomicWaker::new(),
            thread: OnceLock::new(),
        });
        let thread = OwnThread { shared: shared.clone(), name, stack_bytes };
        shared.thread.get_or_init(|| self.threads.spawn(Box::new(thread)));
        let weak = Arc::downgrade(&shared);
        super::spawn(std::future::poll_fn(move |context| {
            let Some(shared) = weak.upgrade() else { return Poll::Ready(()) };
            shared.task.register(context.waker());
            shared.run_inline();
            Poll::Pending
        }));
        shared
    }
}

impl WorkerHost for InlineHost {
    fn spawn(&self, worker: Box<dyn Worker>) -> Waker {
        match Handle::try_current() {
            Ok(_) if std::env::var_os("TRIAL_NO_INLINE").is_some() => self.threads.spawn(worker),
            Ok(runtime)
                if worker.has_short_rounds()
                    && (runtime.metrics().num_workers() > 1 || std::env::var_os("TRIAL_ONE").is_some()) =>
            {
                // The worker may own its waker.
                let weak = Arc::downgrade(&self.share(worker, runtime));
                Waker::new(move || {
                    if let Some(shared) = weak.upgrade() {
                        shared.wake();
                    }
                })
            }
            _ => self.threads.spawn(worker),
        }
    }
}

/// Moving averages of a worker's rounds, wherever they ran, and of the pauses between them.
#[derive(Debug)]
struct Pace {
    round: Duration,
    pause: Duration,
    last_end: Instant,
}

impl Pace {
    fn record(&mut self, began: Instant, ended: Instant) {
        self.round = (self.round * 7 + (ended - began)) / 8;
        self.pause = (self.pause * 7 + (began - self.last_end).min(4 * WATCH)) / 8;
        self.last_end = ended;
    }

    /// Whether rounds are quick, fill at most half of the time, and save more wake-ups than watching them costs.
    fn suits_inline(&self) -> bool {
        self.round <= QUICK.min(self.pause) && self.pause < WATCH
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    /// The task was woken at this time.
    Offered(Instant),
    /// The task runs the round that was offered at this time.
    Inline(Instant),
    /// The worker's thread runs a round, or the worker has ended.
    OnThread,
}

#[derive(Debug)]
struct State {
    phase: Phase,
    /// The worker was woken since its last round began.
    is_due: bool,
    /// The worker's thread sleeps for at most [`WATCH`].
    is_watched: bool,
    /// [`Worker::period`] after the last round. Only the thread keeps it.
    period: Option<Duration>,
    /// Error of an inline round, until the thread reports it.
    failure: Option<io::Error>,
    pace: Pace,
}

/// A worker that a thread and a task run in turns.
struct SharedWorker {
    worker: Mutex<Box<dyn Worker>>,
    /// Never held during a round.
    state: Mutex<State>,
    runtime: Handle,
    permit: Arc<Semaphore>,
    task: AtomicWaker,
    thread: OnceLock<Waker>,
}

impl SharedWorker {
    fn wake(&self) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_due, true) || matches!(state.phase, Phase::Inline(_)) {
            return;
        }
        let is_ready = state.phase == Phase::Idle && state.is_watched && state.period.is_none();
        if is_ready && state.pace.suits_inline() && tokio::task::try_id().is_some() {
            self.task.wake();
            // A task from the global queue may run before the one in the LIFO slot.
            if self.runtime.metrics().global_queue_depth() == 0 {
                state.phase = Phase::Offered(Instant::now());
                return;
            }
        }
        drop(state);
        self.wake_thread();
    }

    fn wake_thread(&self) {
        if let Some(thread) = self.thread.get() {
            thread.wake();
        }
    }

    /// Runs the offered round, if there is one. Leaves everything after it to the thread.
    fn run_inline(&self) {
        let mut state = self.state.lock();
        let Phase::Offered(offered) = state.phase else { return };
        let Ok(_permit) = self.permit.try_acquire() else {
            drop(state);
            return self.wake_thread();
        };
        (state.phase, state.is_due) = (Phase::Inline(offered), false);
        drop(state);

        let mut worker = self.worker.lock();
        let ran = catch_unwind(AssertUnwindSafe(|| {
            worker.begin();
            if worker.is_round_short() { worker.run().map(|()| true) } else { Ok(false) }
        }));
        let mut state = self.state.lock();
        (state.phase, state.period) = (Phase::Idle, worker.period());
        drop(worker);
        match ran.unwrap_or_else(|_| Err(io::Error::other("the worker panicked"))) {
            // The wait for the task counts, so a busy runtime gets no rounds.
            Ok(true) => state.pace.record(offered, Instant::now()),
            // The next rounds are probably long too, and should not wait for the task.
            Ok(false) => (state.is_due, state.pace.round) = (true, 4 * QUICK),
            Err(error) => (state.is_due, state.failure) = (true, Some(error)),
        }
        if state.is_due || state.period.is_some() {
            drop(state);
            self.wake_thread();
        }
    }
}

impl Drop for SharedWorker {
    fn drop(&mut self) {
        self.task.wake();
    }
}

/// The part of a [`SharedWorker`] that runs on its thread.
struct OwnThread {
    shared: Arc<SharedWorker>,
    name: &'static str,
    stack_bytes: usize,
}

impl Worker for OwnThread {
    fn name(&self) -> &'static str {
        self.name
    }

    fn run(&mut self) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        if let Some(error) = state.failure.take() {
            return Err(error);
        }
        if let Phase::Inline(offered) = state.phase {
            drop(state);
            if offered.elapsed() > QUICK {
                // The thread that wakes for this task polls the sockets and timers afterwards.
                let _runtime = self.shared.runtime.enter();
                super::spawn(async {});
            }
            return Ok(());
        }
        if state.is_due || state.period.is_some() {
            let began = if let Phase::Offered(offered) = state.phase { offered } else { Instant::now() };
            (state.phase, state.is_due) = (Phase::OnThread, false);
            drop(state);
            let mut worker = self.shared.worker.lock();
            worker.run()?;
            state = self.shared.state.lock();
            (state.phase, state.period) = (Phase::Idle, worker.period());
            state.pace.record(began, Instant::now());
        }
        state.is_watched = state.pace.suits_inline() && state.pace.last_end.elapsed() < WATCH;
        Ok(())
    }

    fn stop(&mut self) {
        // The host's final run does nothing if it meets an inline round.
        let mut state = self.shared.state.lock();
        while matches!(state.phase, Phase::Inline(_)) {
            drop(state);
            std::thread::sleep(QUICK);
            state = self.shared.state.lock();
        }
        state.phase = Phase::OnThread;
        let failure = state.failure.take();
        drop(state);
        let mut worker = self.shared.worker.lock();
        match failure.map_or_else(|| worker.run(), Err) {
            Ok(()) => worker.stop(),
            Err(error) => super::end_process(self.name, &error),
        }
    }

    fn period(&self) -> Option<Duration> {
        let state = self.shared.state.lock();
        state.period.or(state.is_watched.then_some(WATCH))
    }

    fn stack_bytes(&self) -> usize {
        self.stack_bytes
    }
}
