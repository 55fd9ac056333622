//! Runs compression and checksums on threads of their own: a node shares the runtime's workers with replication.

use super::ArchiveError;
use tokio::sync::{Semaphore, oneshot};

/// Number of such threads in the process. Further callers wait in order.
const MAX_THREADS: usize = 2;

/// Runs `job` on a new thread and returns its result.
pub(super) async fn run_on_thread<T: Send + 'static>(
    job: impl FnOnce() -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, ArchiveError> {
    static THREADS: Semaphore = Semaphore::const_new(MAX_THREADS);
    let permit = THREADS.acquire().await.expect("the semaphore is never closed");
    let (sender, receiver) = oneshot::channel();
    let work: Box<dyn FnOnce() + Send> = Box::new(move || {
        let _ = sender.send(job());
        drop(permit);
    });
    let thread = std::thread::Builder::new().name("ingest-archive".into()).spawn(work);
    thread.map_err(|error| ArchiveError::Unavailable(format!("cannot start a thread: {error}")))?;
    receiver.await.map_err(|_| ArchiveError::Unavailable("the work on an archived file panicked".into()))?
}
