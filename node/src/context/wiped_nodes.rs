//! Nodes that were refused because they came back without their data directory. Such a node ends at once, so only the
//! nodes that it asked can tell the doctor why it is down.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use strandline_metadata::Image;
use strandline_record::{BrokerEpoch, BrokerId};

/// The refused nodes, each with its outage at that time. This node forgets them when it restarts.
#[derive(Debug, Default)]
pub struct WipedNodes {
    refused: Mutex<BTreeMap<BrokerId, Outage>>,
}

/// One period in which a node is out of service. A node that was frozen or cut off returns with the same epoch, so the
/// epoch alone does not tell two periods apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Outage {
    epoch: BrokerEpoch,
    fenced_at: Option<u64>,
}

impl Outage {
    /// Returns `None` if the node is in service or unknown.
    fn of(image: &Image, id: BrokerId) -> Option<Outage> {
        let broker = image.broker(id).filter(|broker| broker.fenced)?;
        Some(Outage { epoch: broker.epoch, fenced_at: image.fenced_at.get(&id).copied() })
    }
}

impl WipedNodes {
    /// Notes that a process with the data directory `directory` wants to run as node `id`.
    pub fn note_attempt(&self, image: &Image, id: BrokerId, directory: &str) {
        let Some(broker) = image.broker(id) else { return };
        // If the node is in service, its directory is not lost: another process was given its id by mistake.
        let Some(outage) = Outage::of(image, id) else { return };
        if !directory.is_empty() && broker.directory.to_string() != directory {
            self.refused.lock().insert(id, outage);
        }
    }

    /// Returns the ids of the refused nodes that have neither returned nor been replaced since.
    pub fn still_down(&self, image: &Image) -> Vec<u64> {
        let mut refused = self.refused.lock();
        refused.retain(|id, outage| Outage::of(image, *id) == Some(*outage));
        refused.keys().map(|id| id.0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use strandline_metadata::{Broker, BrokerEndpoints};
    use uuid::Uuid;

    const ID: BrokerId = BrokerId(3);

    fn fenced_at(index: u64) -> Image {
        let mut image = Image::default();
        let broker = Broker {
            id: ID,
            directory: Uuid::from_u128(1),
            endpoints: BrokerEndpoints::default(),
            rack: None,
            epoch: BrokerEpoch(10),
            fenced: true,
            draining: false,
        };
        image.brokers.insert_mut(ID, Arc::new(broker));
        image.fenced_at.insert(ID, index);
        image
    }

    #[test]
    fn a_node_that_returned_with_the_same_epoch_is_not_wiped_in_its_next_outage() {
        let wiped = WipedNodes::default();
        wiped.note_attempt(&fenced_at(20), ID, &Uuid::from_u128(2).to_string());
        assert_eq!(wiped.still_down(&fenced_at(20)), [3]);
        assert!(wiped.still_down(&fenced_at(30)).is_empty());
    }
}
