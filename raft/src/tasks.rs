//! The tasks that run beside openraft's own, from the start of Raft until its shutdown.

use futures::FutureExt;
use parking_lot::Mutex;
use std::panic::AssertUnwindSafe;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Running tasks. Without one of them the node would stay in service, but for example never propose again, so a panic
/// is reported.
pub struct Tasks {
    runtime: Handle,
    running: Mutex<Vec<JoinHandle<()>>>,
    failure: watch::Sender<Option<String>>,
}

impl Tasks {
    /// All tasks will run on the runtime of the caller.
    pub fn new() -> Self {
        Tasks { runtime: Handle::current(), running: Mutex::default(), failure: watch::Sender::new(None) }
    }

    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let failure = self.failure.clone();
        let task = AssertUnwindSafe(task).catch_unwind().map(move |ended| {
            if ended.is_err() {
                failure.send_replace(Some(format!("the task '{name}' panicked")));
            }
        });
        let mut running = self.running.lock();
        running.retain(|task| !task.is_finished());
        running.push(self.runtime.spawn(task));
    }

    /// Reports an error after which the node must stop.
    pub fn fail(&self, reason: String) {
        self.failure.send_replace(Some(reason));
    }

    /// Waits until a task has panicked or failed, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.expect("the sender lives as long as this value")
    }

    pub fn abort_all(&self) {
        self.running.lock().drain(..).for_each(|task| task.abort());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_panic_is_reported() {
        let tasks = Tasks::new();
        tasks.spawn("ends", async {});
        tasks.spawn("is aborted", std::future::pending());
        tokio::task::yield_now().await;
        tasks.abort_all();
        tokio::task::yield_now().await;
        assert_eq!(tasks.failed().now_or_never(), None);

        tasks.spawn("panics", async { panic!("planted") });
        assert_eq!(tasks.failed().await, "the task 'panics' panicked");
    }
}
