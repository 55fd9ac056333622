//! Workers for blocking file operations, which must not run on async tasks. Code that needs one implements
//! [`Worker`], and a [`WorkerHost`] runs it. The real host gives each worker an OS thread that parks while
//! nothing is pending; a wake-up costs about 55 µs, so one wake-up serves everything that has gathered. The
//! simulated host runs workers from a task on simulated time, so that no thread exists there.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Does blocking work in batches.
pub trait Worker: Send + 'static {
    /// Short name for threads and logs.
    fn name(&self) -> &'static str;

    /// Fixes the work of the next `run` to what is pending now; later requests wait for the run after that.
    /// Called by hosts without threads, which let simulated time pass between the beginning and the end of a
    /// piece of work.
    fn begin(&mut self) {}

    /// Whether the work that `begin` has fixed needs the disk. If not, a slow simulated disk does not delay it.
    fn needs_disk(&self) -> bool {
        true
    }

    /// Does everything that is pending and returns. An error is fatal: the host reports it and ends the
    /// process, because an fsync error must never be retried.
    fn run(&mut self) -> io::Result<()>;

    /// Called once when the host stops, after a final `run`.
    fn stop(&mut self) {}

    /// Longest time between two runs, in addition to wake-ups (`None`: runs only when woken).
    fn period(&self) -> Option<Duration> {
        None
    }

    /// Size of the stack that `run` needs, in bytes.
    fn stack_bytes(&self) -> usize {
        256 * 1024
    }
}

/// Wakes one worker. Cheap, safe to call under locks; several wake-ups may result in one run.
#[derive(Clone)]
pub struct Waker(Arc<dyn Fn() + Send + Sync>);

impl Waker {
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Waker(Arc::new(wake))
    }

    pub fn wake(&self) {
        (self.0)()
    }
}

impl std::fmt::Debug for Waker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Waker")
    }
}

/// Runs workers until it is dropped or stopped.
pub trait WorkerHost: Send + Sync + std::fmt::Debug {
    fn spawn(&self, worker: Box<dyn Worker>) -> Waker;
}

/// Called with a worker's name and its error when it fails.
pub type OnFatal = Arc<dyn Fn(&str, &io::Error) + Send + Sync>;

/// Runs each worker on its own OS thread.
pub struct ThreadHost {
    on_fatal: OnFatal,
    stopping: Arc<AtomicBool>,
    threads: parking_lot::Mutex<Vec<std::thread::JoinHandle<()>>>,
}

impl std::fmt::Debug for ThreadHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ThreadHost")
    }
}

impl ThreadHost {
    /// `on_fatal` is called with a failed worker's name and error; a node ends the process there.
    pub fn new(on_fatal: OnFatal) -> Self {
        ThreadHost { on_fatal, stopping: Arc::new(AtomicBool::new(false)), threads: Default::default() }
    }

    /// Runs every worker once more, then joins its thread.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        for thread in self.threads.lock().drain(..) {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

impl Drop for ThreadHost {
    fn drop(&mut self) {
        self.stop();
    }
}

impl WorkerHost for ThreadHost {
    fn spawn(&self, mut worker: Box<dyn Worker>) -> Waker {
        let pending = Arc::new(AtomicBool::new(true));
        let stopping = self.stopping.clone();
        let on_fatal = self.on_fatal.clone();
        let seen = pending.clone();
        let thread = std::thread::Builder::new()
            .name(worker.name().to_owned())
            .stack_size(worker.stack_bytes())
            .spawn(move || {
                loop {
                    let stop = stopping.load(Ordering::SeqCst);
                    let woken = seen.swap(false, Ordering::AcqRel);
                    if !woken && !stop {
                        match worker.period() {
                            Some(period) => std::thread::park_timeout(period),
                            None => {
                                std::thread::park();
                                continue;
                            }
                        }
                    }
                    // A panic must not leave a node that seems alive but flushes nothing.
                    let run = std::panic::AssertUnwindSafe(|| worker.run());
                    let done = std::panic::catch_unwind(run);
                    if let Err(error) = done.unwrap_or_else(|_| Err(io::Error::other("the worker panicked")))
                    {
                        on_fatal(worker.name(), &error);
                        return;
                    }
                    if stop {
                        worker.stop();
                        return;
                    }
                }
            })
            .expect("a thread can be started");
        let handle = thread.thread().clone();
        self.threads.lock().push(thread);
        Waker::new(move || {
            // Only the first wake-up since the last run pays for the system call.
            if !pending.swap(true, Ordering::AcqRel) {
                handle.unpark();
            }
        })
    }
}

/// Runs workers on the calling thread and only on request, so that tests control the order of events.
#[derive(Default)]
pub struct ManualHost {
    workers: parking_lot::Mutex<Vec<ManualWorker>>,
}

/// A worker, and whether it was woken.
type ManualWorker = (Arc<AtomicBool>, Box<dyn Worker>);

impl std::fmt::Debug for ManualHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ManualHost")
    }
}

impl ManualHost {
    pub fn new() -> Self {
        ManualHost::default()
    }

    /// Runs the workers that were woken, in the order of their creation, until none is left. Stops at the
    /// first error, as a real host ends the process.
    pub fn run_all(&self) -> io::Result<()> {
        while self.run_one()? {}
        Ok(())
    }

    /// Runs the first worker that was woken. `false`: none was.
    pub fn run_one(&self) -> io::Result<bool> {
        let mut workers = self.workers.lock();
        match workers.iter_mut().find(|(pending, _)| pending.swap(false, Ordering::AcqRel)) {
            Some((_, worker)) => worker.run().map(|()| true),
            None => Ok(false),
        }
    }

    /// Like [`run_all`](Self::run_all), but only for the workers whose names begin with `name`.
    pub fn run_named(&self, name: &str) -> io::Result<()> {
        let mut workers = self.workers.lock();
        loop {
            let mut named = workers.iter_mut().filter(|(_, worker)| worker.name().starts_with(name));
            match named.find(|(pending, _)| pending.swap(false, Ordering::AcqRel)) {
                Some((_, worker)) => worker.run()?,
                None => return Ok(()),
            }
        }
    }

    /// Fixes the work of the next round of the worker with this name, like a host on which a round takes time.
    pub fn begin_named(&self, name: &str) {
        for (pending, worker) in self.workers.lock().iter_mut().filter(|(_, worker)| worker.name() == name) {
            pending.store(false, Ordering::Release);
            worker.begin();
        }
    }

    /// Runs one round of the worker with this name, whether or not it was woken.
    pub fn finish_named(&self, name: &str) -> io::Result<()> {
        let mut workers = self.workers.lock();
        workers
            .iter_mut()
            .filter(|(_, worker)| worker.name() == name)
            .try_for_each(|(_, worker)| worker.run())
    }

    /// Runs every worker that has a period, as if it had elapsed, and then all that were woken.
    pub fn pass_period(&self) -> io::Result<()> {
        for (pending, worker) in self.workers.lock().iter_mut() {
            if worker.period().is_some() {
                pending.store(true, Ordering::Release);
            }
        }
        self.run_all()
    }
}

impl WorkerHost for ManualHost {
    fn spawn(&self, worker: Box<dyn Worker>) -> Waker {
        let pending = Arc::new(AtomicBool::new(true));
        self.workers.lock().push((pending.clone(), worker));
        Waker::new(move || pending.store(true, Ordering::Release))
    }
}
