//! State of one replication stream on the leader: which partitions have something to send to the follower.
//!
//! Partitions mark themselves ready, which is cheap and happens under their own lock. When the socket has
//! room, the stream takes the ready partitions and asks each one for its data, so one wake-up serves all of
//! them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use strandline_record::{BrokerEpoch, BrokerId, TopicPartition};
use strandline_storage::lock::Mutex;
use strandline_wire::peer::ReplicaDataPartition;
use tokio::sync::{Notify, Semaphore};

/// Bytes of batches in one message; the rest waits for the next one.
pub const MAX_MESSAGE_BYTES: usize = 2 << 20;

/// Partitions of one follower for which data is read from disk at the same time. As many again may be copies.
const MAX_COLD_READS: usize = 4;

/// One follower's stream, as the partitions see it.
#[derive(Debug)]
pub struct ReplicaSession {
    pub broker: BrokerId,
    pub broker_epoch: BrokerEpoch,
    /// Distinguishes the streams of a follower: a late message of an older stream must not change a newer
    /// one.
    pub number: u64,
    cold_reads: Arc<Semaphore>,
    cold_copies: Arc<Semaphore>,
    ready: Mutex<ReadyState>,
    notify: Notify,
}

#[derive(Debug, Default)]
struct ReadyState {
    partitions: BTreeSet<TopicPartition>,
    /// Responses without data (refusals, divergence).
    responses: Vec<ReplicaDataPartition>,
}

/// The partitions and responses that are ready for the next message.
#[derive(Debug, Default)]
pub struct ReadyWork {
    pub partitions: Vec<TopicPartition>,
    pub responses: Vec<ReplicaDataPartition>,
}

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);

impl ReplicaSession {
    pub fn new(broker: BrokerId, broker_epoch: BrokerEpoch) -> Self {
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let permits = || Arc::new(Semaphore::new(MAX_COLD_READS));
        ReplicaSession {
            broker,
            broker_epoch,
            number,
            cold_reads: permits(),
            cold_copies: permits(),
            ready: Mutex::default(),
            notify: Notify::new(),
        }
    }

    /// Permits for reads from disk that are under way or whose batches have not been sent yet. Copies have
    /// their own: their batches may wait long for the limit on copying, and must not keep other replicas from
    /// catching up.
    pub fn cold_reads(&self, for_copy: bool) -> &Arc<Semaphore> {
        if for_copy { &self.cold_copies } else { &self.cold_reads }
    }

    /// Notes that the partition has data or changed offsets for this follower.
    pub fn mark_ready(&self, tp: TopicPartition) {
        if self.ready.lock().partitions.insert(tp) {
            self.notify.notify_one();
        }
    }

    pub fn respond(&self, response: ReplicaDataPartition) {
        // Bounded by the stream's reader, which checks their number before it accepts more requests.
        self.ready.lock().responses.push(response);
        self.notify.notify_one();
    }

    /// Number of responses that wait to be sent.
    pub fn pending_responses(&self) -> usize {
        self.ready.lock().responses.len()
    }

    /// Takes the partitions and responses that are ready.
    pub fn take(&self) -> ReadyWork {
        let ReadyState { partitions, responses } = std::mem::take(&mut *self.ready.lock());
        ReadyWork { partitions: partitions.into_iter().collect(), responses }
    }

    /// Waits until there may be something new to send. Cancel safe.
    pub async fn changed(&self) {
        self.notify.notified().await;
    }
}
