//! Threads of the stores: calls to SQLite block, and adding up aggregates takes long, so neither may run on the
//! threads of the runtime.

use super::StoreError;
use parking_lot::Mutex;
use rusqlite::Connection;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Number of queued calls. Further callers wait for a slot, each until its own deadline.
const QUEUE: usize = 64;

/// Runs `job` on a new thread and returns its result.
pub(super) async fn run_on_thread<T: Send + 'static>(
    name: &str,
    job: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let (sender, receiver) = oneshot::channel();
    spawn(name, Box::new(move || _ = sender.send(job())))?;
    receiver.await.map_err(|_| StoreError::Unavailable(format!("{name} panicked")))?
}

fn spawn(name: &str, work: Box<dyn FnOnce() + Send>) -> Result<(), StoreError> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    thread
        .map(drop)
        .map_err(|error| StoreError::Unavailable(format!("cannot start the thread {name}: {error}")))
}

type Job = Box<dyn FnOnce(&mut Connection) + Send>;

/// Threads that each own a SQLite connection and share a queue. They end when the handle is dropped and the queued calls are done.
pub(super) struct Worker {
    jobs: mpsc::Sender<Job>,
    deadline: Duration,
}

impl Worker {
    pub(super) fn start(
        name: &str,
        connections: Vec<Connection>,
        deadline: Duration,
    ) -> Result<Self, StoreError> {
        let (jobs, queue) = mpsc::channel::<Job>(QUEUE);
        let queue = Arc::new(Mutex::new(queue));
        for mut connection in connections {
            let queue = queue.clone();
            let next = move || queue.lock().blocking_recv();
            let work = move || {
                while let Some(job) = next() {
                    // A job that panics drops its sender, which the caller notices. The connection rolls back.
                    if catch_unwind(AssertUnwindSafe(|| job(&mut connection))).is_err() {
                        tracing::error!("a call to the ingest store panicked");
                    }
                }
            };
            spawn(name, Box::new(work))?;
        }
        Ok(Worker { jobs, deadline })
    }

    /// Runs a job on a free thread. After a timeout the job may still be carried out, which is harmless: every
    /// write can be repeated.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Connection) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (sender, receiver) = oneshot::channel();
        let job: Job = Box::new(move |connection| {
            // Skip the job if its caller has stopped waiting.
            if !sender.is_closed() {
                let _ = sender.send(job(connection));
            }
        });
        let all = async {
            self.jobs
                .send(job)
                .await
                .map_err(|_| StoreError::Unavailable("the store thread has ended".into()))?;
            receiver.await.map_err(|_| StoreError::Unavailable("the call panicked".into()))?
        };
        tokio::time::timeout(self.deadline, all).await.unwrap_or(Err(StoreError::Late(self.deadline)))
    }
}
