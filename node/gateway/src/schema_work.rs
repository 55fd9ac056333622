//! Keeps the parsing of schemas and the conversion of records off the runtime's workers, which a node shares with Raft
//! and replication.
//!
//! Invariants: only a few threads of the process do such work at once, and the other requests wait as futures, in
//! order; work that waits for the cluster holds no turn; a runtime without workers, such as the simulation's, gets no
//! thread.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::OnceLock;
use std::task::Poll;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

/// The fewest turns. With one, a single slow request would hold up all others.
const MIN_TURNS: usize = 2;

/// Runs `work`, which may compute for long between its waits, without holding up other tasks. The rest of the
/// caller's task pauses meanwhile.
pub async fn run<T>(work: impl Future<Output = T>) -> T {
    static TURNS: OnceLock<Semaphore> = OnceLock::new();
    let runtime = Handle::current();
    if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
        return work.await;
    }
    let turns = TURNS.get_or_init(|| Semaphore::new((runtime.metrics().num_workers() / 2).max(MIN_TURNS)));
    in_turns(turns, work).await
}

async fn in_turns<T>(turns: &Semaphore, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        let turn = turns.acquire().await.expect("the semaphore is never closed");
        // Another thread takes over this worker's tasks.
        let polled = poll_fn(|cx| Poll::Ready(tokio::task::block_in_place(|| work.as_mut().poll(cx)))).await;
        drop(turn);
        if let Poll::Ready(done) = polled {
            return done;
        }
        // `work` has the task's waker.
        let mut is_woken = false;
        poll_fn(|_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending })
            .await;
    }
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
    async fn work_needs_a_turn_while_it_computes_and_none_while_it_waits() {
        let turns = Semaphore::new(1);
        let (answer, answered) = oneshot::channel();
        let mut work = pin!(in_turns(&turns, async { (answered.await, turns.available_permits()) }));
        assert!(work.as_mut().now_or_never().is_none());
        let other = turns.try_acquire().unwrap();
        answer.send(7).unwrap();
        assert!(work.as_mut().now_or_never().is_none());
        drop(other);
        assert_eq!(work.await, (Ok(7), 0));
    }

    #[tokio::test]
    async fn a_runtime_without_workers_does_the_work_itself() {
        assert_eq!(run(async { std::thread::current().id() }).await, std::thread::current().id());
    }
}
