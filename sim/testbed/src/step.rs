//! One step of a runtime with a paused clock. tokio advances such a clock when all tasks wait.

use futures::FutureExt;
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The resolution of tokio's timers.
pub const LENGTH: Duration = Duration::from_millis(1);
/// Polls in one step that count as an endless loop.
const POLLS_MAX: u32 = 1_000_000;

thread_local! {
    static POLLS: Cell<u32> = const { Cell::new(0) };
}

#[cfg_attr(not(tokio_unstable), allow(unused_variables))]
pub fn paused_runtime(seed: u64) -> Runtime {
    let mut builder = Builder::new_current_thread();
    // Without the flag this crate still compiles, so that the build script of `strandline-sim` can ask for it.
    #[cfg(tokio_unstable)]
    builder
        .rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()))
        .on_before_task_poll(|_| count_poll());
    builder
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without I/O needs nothing of the system")
}

/// Runs the future and the runtime's tasks for one step. If the future becomes ready, no time has passed.
pub fn run(runtime: &Runtime, mut future: Pin<&mut dyn Future<Output = ()>>) -> Poll<()> {
    POLLS.set(0);
    runtime.block_on(async {
        let mut end = pin!(tokio::time::sleep(LENGTH));
        poll_fn(|context| {
            count_poll();
            if end.as_mut().poll(context).is_ready() {
                return Poll::Ready(Poll::Pending);
            }
            future.as_mut().poll(context).map(Poll::Ready)
        })
        .await
    })
}

/// Sets the runtime's clock forward without running a task.
pub fn skip(runtime: &Runtime, time: Duration) {
    let _context = runtime.enter();
    // The first poll moves the clock; the rest of the future only yields.
    tokio::time::advance(time).now_or_never();
}

fn count_poll() {
    POLLS.set(POLLS.get() + 1);
    assert!(POLLS.get() < POLLS_MAX, "a task spins, so simulated time cannot pass; let it sleep");
}
