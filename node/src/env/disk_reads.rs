//! Reads that may wait for the disk, on dedicated threads. The runtime's threads also send heartbeats, and
//! a node that misses those is fenced, however healthy it is.
//!
//! Data in memory is read directly by the caller; everything else comes here. A read keeps nothing of the node alive
//! but the log or store that it reads.

use crate::env::pool::{Pool, Threads};
use strandline_storage::worker::WorkerHost;

/// Number of reader threads. They mostly wait: a disk handles several reads at a time better than one.
const READERS: usize = 8;

#[derive(Debug)]
pub struct DiskReads(Pool);

impl DiskReads {
    pub fn new(host: &dyn WorkerHost) -> Self {
        DiskReads(Pool::new(host, Threads { name: "disk reader", count: READERS, stack_bytes: 256 << 10 }))
    }

    /// Runs `read` on a reader thread. Returns `None` if it panicked or the node has stopped. If the caller
    /// is cancelled before the read has begun, the read is dropped.
    pub async fn run<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        self.0.run(read).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::{Arc, mpsc};
    use std::time::Duration;
    use strandline_storage::worker::ThreadHost;

    #[tokio::test]
    async fn reads_that_wait_for_the_disk_block_neither_the_runtime_nor_each_other() {
        let host = ThreadHost::new(Arc::new(|_, _| {}));
        let reads = Arc::new(DiskReads::new(&host));
        let (disk, answers) = mpsc::channel::<()>();
        let answers = Arc::new(Mutex::new(answers));
        let stuck: Vec<_> = (0..READERS - 1)
            .map(|_| {
                let reads = reads.clone();
                let answers = answers.clone();
                tokio::spawn(async move { reads.run(move || answers.lock().recv().is_ok()).await })
            })
            .collect();
        // This runtime has one thread: a read on it would stop the clock.
        tokio::time::sleep(Duration::from_millis(5)).await;
        for number in 0..100 {
            assert_eq!(reads.run(move || number).await, Some(number));
        }
        assert_eq!(reads.run(|| panic!("hostile bytes")).await, None::<()>);
        assert!(stuck.iter().all(|read| !read.is_finished()));
        (1..READERS).for_each(|_| disk.send(()).unwrap());
        for read in stuck {
            assert_eq!(read.await.unwrap(), Some(true));
        }
    }
}
