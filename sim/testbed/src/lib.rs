//! Simulated time, workers and connections for the tests of `node` and `raft`. Unlike `strandline-sim`, this crate
//! does not depend on them, so a change there does not rebuild it.
//!
//! Each thread, and so each test, has its own clock and network. The test and each [`Process`] have a runtime with
//! a paused clock. They take turns on the test's thread in steps of a millisecond, and only while the test is in
//! [`block_on`] or [`run_for`]. Computing takes no simulated time, so no result depends on the machine's speed.
//!
//! From the first call on, the thread stays in the context of the test's runtime: `tokio::time::Instant` shows
//! simulated time in synchronous code too.

pub mod bucket;
pub mod life;
pub mod net;
mod panics;
mod process;
mod step;
#[cfg(test)]
mod tests;
pub mod workers;

pub use process::Process;

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Weak;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Simulated time after which [`block_on`] gives up.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// Wall time at the start of each test, in milliseconds since 1970.
const EPOCH_MS: i64 = 1_700_000_000_000;
/// Lead of the test's clock. The clock of a new runtime starts at the real time, and can only be set forward.
const CLOCK_LEAD: Duration = Duration::from_secs(86_400);

/// Runs the future, the test's tasks and all processes until the future is ready.
///
/// # Panics
/// After ten simulated minutes, if a task keeps time from passing, or if a task of a process panics.
#[track_caller]
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let future = Box::pin(future);
    let mut output = None;
    world().run(std::pin::pin!(async { output = Some(future.await) }));
    output.expect("the future is ready")
}

/// Lets simulated time pass.
#[track_caller]
pub fn run_for(time: Duration) {
    block_on(async { tokio::time::sleep(time).await });
}

/// Spawns a task of the test, which runs during all later calls of [`block_on`].
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    world().runtime.spawn(future)
}

/// Simulated time since the start of the test.
pub fn elapsed() -> Duration {
    world().elapsed.get()
}

/// Simulated wall time, in milliseconds since 1970.
pub fn wall_clock_ms() -> i64 {
    EPOCH_MS + elapsed().as_millis() as i64
}

struct World {
    runtime: Runtime,
    elapsed: Cell<Duration>,
    /// All processes in the order of their start, dead ones too.
    processes: RefCell<Vec<Weak<process::State>>>,
    listeners: net::Listeners,
    redirects: net::Redirects,
}

fn world() -> &'static World {
    thread_local! {
        // Never dropped: tasks need tokio's thread-local state for that, which may be destroyed first.
        static WORLD: &'static World = Box::leak(Box::new(World::new()));
    }
    WORLD.with(|world| *world)
}

impl World {
    fn new() -> World {
        let runtime = step::paused_runtime(0);
        step::skip(&runtime, CLOCK_LEAD);
        std::mem::forget(runtime.enter());
        World {
            runtime,
            elapsed: Cell::default(),
            processes: RefCell::default(),
            listeners: Default::default(),
            redirects: Default::default(),
        }
    }

    #[track_caller]
    fn run(&self, mut future: Pin<&mut dyn Future<Output = ()>>) {
        let deadline = self.elapsed.get() + WAIT_MAX;
        while step::run(&self.runtime, future.as_mut()).is_pending() {
            let now = self.elapsed.get();
            for process in self.processes.borrow().iter().filter_map(Weak::upgrade) {
                process.step(now);
            }
            self.elapsed.set(now + step::LENGTH);
            assert!(now < deadline, "the test hangs: it has waited for {WAIT_MAX:?} of simulated time");
        }
    }
}
