//! Nodes that were refused because they came back without their data directory. Such a node ends at once, so only the
//! nodes that it asked can tell the doctor why it is down.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use strandline_metadata::Image;
use strandline_record::{BrokerEpoch, BrokerId};

/// The refused nodes, each with its registration at that time. This node forgets them when it restarts.
#[derive(Debug, Default)]
pub struct WipedNodes {
    refused: Mutex<BTreeMap<BrokerId, BrokerEpoch>>,
}

impl WipedNodes {
    /// Notes that a process with the data directory `directory` wants to run as node `id`.
    pub fn note_attempt(&self, image: &Image, id: BrokerId, directory: &str) {
        let Some(broker) = image.broker(id) else { return };
        // If the node is in service, its directory is not lost: another process was given its id by mistake.
        if broker.fenced && !directory.is_empty() && broker.directory.to_string() != directory {
            self.refused.lock().insert(id, broker.epoch);
        }
    }

    /// Returns the ids of the refused nodes that have neither returned nor been replaced since.
    pub fn still_down(&self, image: &Image) -> Vec<u64> {
        let mut refused = self.refused.lock();
        refused.retain(|id, epoch| {
            image.broker(*id).is_some_and(|broker| broker.fenced && broker.epoch == *epoch)
        });
        refused.keys().map(|id| id.0).collect()
    }
}
