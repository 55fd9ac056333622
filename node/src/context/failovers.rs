//! The failovers that this node expects, because the replication stream from a leader has broken. Two things keep Kafka
//! clients from losing seconds after a failover of some milliseconds:
//!
//! * A client asks for metadata as soon as its connection to a killed node closes. If the response still names that node as
//!   a leader, librdkafka asks again only at its next scan, once a second. So the request waits for the successors.
//! * librdkafka 2.16 may forget the new leaders, until a further scan, if the response that names them also leaves the old
//!   one out of the brokers: the thread of that broker then gives up partitions that are already moving. So the dead node
//!   stays in the list for a moment.

use crate::env::metadata::Metadata;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_record::BrokerId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Time from a broken stream after which requests no longer wait. It suffices for an election in Raft and a commit.
const PATIENCE: Duration = Duration::from_millis(500);
/// Time for which a failover is recent. It includes a scan of librdkafka after [`PATIENCE`].
const RECENT: Duration = Duration::from_secs(2);

/// The nodes whose process may be gone.
#[derive(Debug, Default)]
pub struct Failovers {
    /// When the stream from each of them broke.
    broken_at: watch::Sender<BTreeMap<BrokerId, Instant>>,
}

impl Failovers {
    /// Notes that an open stream from this node has been closed or reset.
    pub fn expect(&self, id: BrokerId) {
        self.broken_at.send_modify(|broken_at| {
            broken_at.retain(|_, at| at.elapsed() < RECENT);
            broken_at.insert(id, Instant::now());
        });
    }

    /// Notes that this node runs, because it has opened a stream.
    pub fn cancel(&self, id: BrokerId) {
        self.broken_at.send_if_modified(|broken_at| broken_at.remove(&id).is_some());
    }

    /// The nodes whose streams have broken a moment ago.
    pub fn recent(&self) -> Vec<BrokerId> {
        let broken_at = self.broken_at.borrow();
        broken_at.iter().filter(|(_, at)| at.elapsed() < RECENT).map(|(id, _)| *id).collect()
    }

    /// Waits until each failover that is expected now is in the image or cancelled, for at most [`PATIENCE`].
    pub async fn wait(&self, metadata: &Metadata) {
        let expected = self.broken_at.borrow().clone();
        for (id, at) in expected {
            if at.elapsed() < PATIENCE {
                // After the deadline, the present image is the best response.
                let _ = timeout_at(at + PATIENCE, self.wait_for_node(id, metadata)).await;
            }
        }
    }

    async fn wait_for_node(&self, id: BrokerId, metadata: &Metadata) {
        let mut broken_at = self.broken_at.subscribe();
        let mut images = metadata.images();
        while broken_at.borrow_and_update().contains_key(&id) && metadata.image().is_alive(id) {
            tokio::select! {
                biased;
                _ = images.changed_image() => {}
                // The sender is a field of `self`, so this does not fail.
                _ = broken_at.changed() => {}
            }
        }
    }
}
