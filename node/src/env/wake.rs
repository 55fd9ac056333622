//! Wake-ups that keep a task on the current thread.
//!
//! A worker of tokio runs the one task that its current task has woken. For a second one it wakes another worker,
//! which costs more than a small write to a socket.

use std::pin::pin;
use std::task::{Context, Waker};
use tokio::runtime::Handle;

/// Wakes `waker` when this thread has run the tasks that are ready, or at its next check for I/O under load. Without
/// another worker, and outside of the runtime, it does so at once.
pub fn after_ready_tasks(waker: Waker) {
    if !Handle::try_current().is_ok_and(|runtime| runtime.metrics().num_workers() > 1) {
        return waker.wake();
    }
    // The first poll hands the waker to the scheduler.
    if pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker)).is_ready() {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;
    use std::time::Duration;

    #[derive(Default)]
    struct Flag(AtomicBool);

    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    /// Returns the flag, and whether it was set when the call returned.
    fn wake_flag() -> (Arc<Flag>, bool) {
        let flag = Arc::new(Flag::default());
        after_ready_tasks(flag.clone().into());
        let is_set = flag.0.load(Ordering::SeqCst);
        (flag, is_set)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_worker_wakes_after_its_task_and_another_thread_at_once() {
        let (flag, was_set) = tokio::spawn(async { wake_flag() }).await.unwrap();
        assert!(!was_set);
        let set = async {
            while !flag.0.load(Ordering::SeqCst) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), set).await.expect("the wake-up is not lost");
        assert!(tokio::task::spawn_blocking(wake_flag).await.unwrap().1);
    }
}
