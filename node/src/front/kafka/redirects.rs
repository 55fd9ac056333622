//! The consumer of a connection is sent to a follower once for each offset (KIP-392).
//!
//! A follower may have deleted records that the leader still has, and the leader does not know its log start. The
//! follower sends such a consumer back. The leader must then serve it, or it would go back and forth forever.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use strandline_record::{Offset, TopicPartition};

/// Maximum partitions remembered for one connection. Beyond it all are forgotten, which costs a redirection each.
const MAX_PARTITIONS: usize = 100_000;

/// The offset at which each partition was last redirected.
#[derive(Debug, Default)]
pub struct Redirects(Mutex<BTreeMap<TopicPartition, Offset>>);

impl Redirects {
    /// Whether the consumer was sent away at this offset, and has come back.
    pub fn has_returned(&self, tp: TopicPartition, offset: Offset) -> bool {
        self.0.lock().get(&tp) == Some(&offset)
    }

    pub fn note(&self, tp: TopicPartition, offset: Offset) {
        let mut offsets = self.0.lock();
        if offsets.len() >= MAX_PARTITIONS {
            offsets.clear();
        }
        offsets.insert(tp, offset);
    }
}
