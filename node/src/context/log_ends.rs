//! The durable end of each node's metadata log. A node that starts with less has an older copy of its data
//! directory (`claim::note_older_copy`).
//!
//! Only Raft's leader sees this. It tells every broker with the replies to their heartbeats, since the node that comes back
//! with a copy may be the leader itself, or the leader may have restarted by then.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use strandline_metadata::Broker;
use strandline_raft::RaftHandle;
use strandline_record::BrokerId;
use strandline_wire::peer::DurableLogEnd;
use uuid::Uuid;

/// For each node, its data directory and the index of the last committed Raft entry that it has had there.
#[derive(Debug, Default)]
pub struct DurableLogEnds(Mutex<BTreeMap<BrokerId, (Uuid, u64)>>);

impl DurableLogEnds {
    /// Returns the index for the registered directory of a broker; 0 if this node does not know it.
    pub fn of(&self, raft: &RaftHandle, broker: &Broker) -> u64 {
        self.observe(raft);
        self.known(broker.id, broker.directory)
    }

    /// Returns all log ends that this node knows, for a broker to [`learn`](DurableLogEnds::learn).
    pub fn all(&self, raft: &RaftHandle) -> Vec<DurableLogEnd> {
        self.observe(raft);
        let end = |(id, (directory, index)): (&BrokerId, &(Uuid, u64))| DurableLogEnd {
            broker_id: id.0,
            directory: Bytes::copy_from_slice(directory.as_bytes()),
            index: *index,
        };
        self.0.lock().iter().map(end).collect()
    }

    /// Merges the log ends that the controller has sent.
    pub fn learn(&self, ends: &[DurableLogEnd]) {
        for end in ends {
            if let Ok(directory) = Uuid::from_slice(&end.directory) {
                self.note(BrokerId(end.broker_id), directory, end.index);
            }
        }
    }

    /// Merges the log ends that Raft knows if this node leads, and forgets directories that are no longer registered.
    fn observe(&self, raft: &RaftHandle) {
        let image = raft.image();
        self.0
            .lock()
            .retain(|id, (directory, _)| image.broker(*id).is_some_and(|b| b.directory == *directory));
        for (id, index) in raft.durable_log_ends() {
            if let Some(broker) = image.broker(BrokerId(id)) {
                self.note(broker.id, broker.directory, index);
            }
        }
    }

    fn note(&self, id: BrokerId, directory: Uuid, index: u64) {
        let index = index.max(self.known(id, directory));
        self.0.lock().insert(id, (directory, index));
    }

    fn known(&self, id: BrokerId, directory: Uuid) -> u64 {
        self.0.lock().get(&id).filter(|(known, _)| *known == directory).map_or(0, |(_, index)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_only_grows_and_holds_for_one_directory() {
        let old = Uuid::from_u128(1);
        let new = Uuid::from_u128(2);
        let ends = DurableLogEnds::default();
        let end = |directory: Uuid, index| DurableLogEnd {
            broker_id: 3,
            directory: Bytes::copy_from_slice(directory.as_bytes()),
            index,
        };
        let known = || [old, new].map(|directory| ends.known(BrokerId(3), directory));
        ends.learn(&[end(old, 90), end(old, 80), DurableLogEnd { broker_id: 3, ..DurableLogEnd::default() }]);
        assert_eq!(known(), [90, 0]);
        ends.learn(&[end(new, 7)]);
        assert_eq!(known(), [0, 7], "the node has a new disk");
    }
}
