//! Keeps costly work, such as large requests and the parsing of schemas, off the runtime's workers, which serve all
//! other clients, Raft and replication.
//!
//! Invariants: only a few threads of the process do such work at once, and the other requests wait as futures, in
//! order; work that waits for the cluster holds no permit; a runtime without workers, such as the simulation's, gets no
//! thread.
//!
//! The work runs under `block_in_place`, on half as many threads as there are workers, and at least two. A thread pool
//! would copy each record and cross threads twice, and the SDK's `Codec` would need to know about the pool. Neither the
//! JSON Schema validator nor the Protobuf parser can be interrupted, so their steps are counted before they run.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::OnceLock;
use std::task::Poll;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Minimum number of permits. With one, a single slow request would hold up all others.
const MIN_PERMITS: usize = 2;

/// Whether the future that a thread is polling is offloaded, or may be.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PollState {
    Worker,
    /// Within [`on_demand`].
    Movable,
    /// Within [`on_demand`], and [`begin`] was called.
    Moving,
    Offloaded,
}

thread_local! {
    static POLL_STATE: Cell<PollState> = const { Cell::new(PollState::Worker) };
}

/// Calls `poll` in `state`, and also returns the state after it.
fn within<T>(state: PollState, poll: impl FnOnce() -> T) -> (T, PollState) {
    /// Restores the state, also after a panic.
    struct Restore(PollState);
    impl Drop for Restore {
        fn drop(&mut self) {
            POLL_STATE.set(self.0);
        }
    }
    let _restore = Restore(POLL_STATE.replace(state));
    (poll(), POLL_STATE.get())
}

/// Runs a request on the worker until it calls [`begin`], and the rest of it as [`run`] does.
pub async fn on_demand<T>(mut work: impl Future<Output = T> + Unpin) -> T {
    if POLL_STATE.get() == PollState::Offloaded {
        return work.await;
    }
    let watched = poll_fn(|cx| match within(PollState::Movable, || Pin::new(&mut work).poll(cx)) {
        (Poll::Pending, PollState::Moving) => Poll::Ready(None),
        (polled, _) => polled.map(Some),
    });
    if let Some(done) = watched.await {
        return done;
    }
    run(work).await
}

/// Declares the rest of the current request costly. Does nothing outside of [`on_demand`].
pub async fn begin() {
    if matches!(POLL_STATE.get(), PollState::Movable | PollState::Moving) {
        POLL_STATE.set(PollState::Moving);
        // A combinator in between may poll only futures that were woken.
        poll_fn(|cx| {
            cx.waker().wake_by_ref();
            Poll::Ready(())
        })
        .await;
        until_woken().await;
    }
}

/// Like [`run`], for work that is usually cheaper than the change of threads.
pub async fn run_if<T>(is_costly: bool, work: impl Future<Output = T>) -> T {
    if is_costly { Box::pin(run(work)).await } else { work.await }
}

/// Runs `work`, which may compute for long between its waits, without holding up other tasks. The rest of the
/// caller's task pauses meanwhile.
pub async fn run<T>(work: impl Future<Output = T>) -> T {
    match permits() {
        Some(permits) => with_permit(permits, work).await,
        None => work.await,
    }
}

/// The permits of the process, or `None` on a runtime without workers.
fn permits() -> Option<&'static Semaphore> {
    static PERMITS: OnceLock<Semaphore> = OnceLock::new();
    let runtime = Handle::current();
    if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
        return None;
    }
    Some(PERMITS.get_or_init(|| Semaphore::new((runtime.metrics().num_workers() / 2).max(MIN_PERMITS))))
}

/// Calls `work` while another thread takes over this worker's tasks. It takes no permit, so the caller must bound the
/// number of such calls.
pub fn block(work: &mut dyn FnMut()) {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => work(),
        _ => tokio::task::block_in_place(work),
    }
}

async fn with_permit<T>(permits: &Semaphore, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        let Some(permit) = acquire(permits).await else { return work.await };
        // Another thread takes over this worker's tasks.
        let polled = poll_fn(|cx| {
            Poll::Ready(tokio::task::block_in_place(|| {
                within(PollState::Offloaded, || work.as_mut().poll(cx)).0
            }))
        })
        .await;
        drop(permit);
        if let Poll::Ready(done) = polled {
            return done;
        }
        // `work` has the task's waker.
        until_woken().await;
    }
}

/// Returns `None` within other work, whose permit is shared: waits for second permits could deadlock.
async fn acquire(permits: &Semaphore) -> Option<SemaphorePermit<'_>> {
    let mut acquiring = Box::pin(permits.acquire());
    poll_fn(|cx| match POLL_STATE.get() {
        PollState::Offloaded => Poll::Ready(None),
        _ => acquiring.as_mut().poll(cx).map(Result::ok),
    })
    .await
}

async fn until_woken() {
    let mut is_woken = false;
    poll_fn(|_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::time::Duration;
    use tokio::sync::oneshot;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_worker_runs_other_tasks_during_the_work() {
        let (begin, begun) = oneshot::channel();
        let (release, released) = std::sync::mpsc::channel();
        let work = tokio::spawn(run(async move {
            begin.send(()).unwrap();
            released.recv_timeout(Duration::from_secs(60))
        }));
        begun.await.unwrap();
        tokio::spawn(async move { release.send(()) });
        assert_eq!(work.await.unwrap(), Ok(()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn work_needs_a_permit_while_it_computes_and_none_while_it_waits() {
        let permits = Semaphore::new(1);
        let (sender, receiver) = oneshot::channel();
        let mut work = pin!(with_permit(&permits, async { (receiver.await, permits.available_permits()) }));
        assert!(work.as_mut().now_or_never().is_none());
        let other = permits.try_acquire().unwrap();
        sender.send(7).unwrap();
        assert!(work.as_mut().now_or_never().is_none());
        drop(other);
        assert_eq!(work.await, (Ok(7), 0));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_request_moves_when_it_asks_and_needs_no_second_permit() {
        let request = pin!(async {
            assert!(POLL_STATE.get() == PollState::Movable);
            begin().await;
            with_permit(&Semaphore::new(0), async { POLL_STATE.get() }).await
        });
        assert!(on_demand(request).await == PollState::Offloaded);
        begin().await;
        assert!(POLL_STATE.get() == PollState::Worker);
    }

    #[tokio::test]
    async fn a_runtime_without_workers_does_the_work_itself() {
        assert_eq!(run(async { std::thread::current().id() }).await, std::thread::current().id());
    }
}
