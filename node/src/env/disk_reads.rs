//! Reads that may wait for the disk, on dedicated threads. The runtime's threads also send heartbeats, and
//! a node that misses heartbeats is fenced, however healthy it is.
//!
//! Data in memory is read directly by the caller; everything else comes here. A read keeps nothing of the node alive
//! but the log or store that it reads.
//!
//! Waiting reads take turns by topic. All work that belongs to no topic takes its turns as one more topic.

use crate::env::pool::{Pool, Threads};
use std::sync::Arc;
use strandline_limits::{AffectedClients, Bottleneck, Bottlenecks, Limit, Owner};
use strandline_record::TopicId;
use strandline_storage::worker::WorkerHost;

/// Number of reader threads. They mostly wait: a disk handles several reads at a time better than one.
const READERS: usize = 8;

/// The reader threads of a node.
#[derive(Debug)]
pub struct DiskReads(Pool<Option<TopicId>>);

impl DiskReads {
    pub fn new(host: &dyn WorkerHost) -> Self {
        DiskReads(Pool::new(host, Threads { name: "disk reader", count: READERS, stack_bytes: 256 << 10 }))
    }

    /// Runs `read` on a reader thread. Returns `None` if it panicked or the node has stopped. If the caller
    /// is cancelled before the read has begun, the read is dropped.
    pub async fn run<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        self.0.run(&None, read).await
    }

    /// Like [`DiskReads::run`], in the turn of a topic.
    pub async fn run_for<T: Send + 'static>(
        &self,
        topic: TopicId,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.0.run(&Some(topic), read).await
    }

    /// Like [`DiskReads::run_for`], and records a long wait for a thread as a bottleneck of the topic with this `name`.
    pub async fn run_for_consumer<T: Send + 'static>(
        &self,
        topic: TopicId,
        name: &Arc<str>,
        bottlenecks: &Bottlenecks,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        // A read does not know its client.
        let describe = |_| Bottleneck {
            limit: Limit::DiskReads,
            owner: Owner::Unknown,
            affected: AffectedClients::Topic(name.clone()),
        };
        self.0.run_recorded(&Some(topic), bottlenecks, describe, read).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use parking_lot::Mutex;
    use std::sync::mpsc;
    use std::time::Duration;
    use strandline_storage::worker::{ManualHost, ThreadHost};
    use uuid::Uuid;

    #[tokio::test]
    async fn reads_that_wait_for_the_disk_block_neither_the_runtime_nor_each_other() {
        let host = ThreadHost::new(Arc::new(|_, _| {}));
        let reads = Arc::new(DiskReads::new(&host));
        let (disk, completions) = mpsc::channel::<()>();
        let completions = Arc::new(Mutex::new(completions));
        let stuck: Vec<_> = (0..READERS - 1)
            .map(|_| {
                let reads = reads.clone();
                let completions = completions.clone();
                tokio::spawn(async move { reads.run(move || completions.lock().recv().is_ok()).await })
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

    #[tokio::test(start_paused = true)]
    async fn a_topic_with_many_reads_delays_neither_another_topic_nor_the_node() {
        let host = ManualHost::new();
        let reads = DiskReads::new(&host);
        let bottlenecks = Bottlenecks::default();
        let [busy, quiet] = [1, 2].map(|id| TopicId(Uuid::from_u128(id)));
        let name: Arc<str> = "quiet".into();
        let mut flood: Vec<_> = (0..1000).map(|_| Box::pin(reads.run_for(busy, || ()))).collect();
        for read in &mut flood {
            assert!(read.as_mut().now_or_never().is_none());
        }
        let of_consumer = reads.run_for_consumer(quiet, &name, &bottlenecks, || 1);
        let mut both = Box::pin(futures::future::join(of_consumer, reads.run(|| 2)));
        assert!(tokio::time::timeout(Duration::from_secs(2), &mut both).await.is_err());
        assert_eq!(bottlenecks.recent()[0].bottleneck.affected, AffectedClients::Topic(name.clone()));

        host.run_all().unwrap();
        assert!(both.as_mut().now_or_never().is_none());
        host.run_all().unwrap();
        assert_eq!(both.now_or_never(), Some((Some(1), Some(2))));
    }
}
