//! The addresses that a client gets: those of the listener through which it came (KIP-103).

use crate::config::{Listener, ListenerProtocol, NodeConfig};
use std::sync::Arc;
use strandline_metadata::{Broker, Image, MetadataVersion};
use strandline_record::BrokerId;

/// The client listeners of this node, and their counterparts on other nodes.
#[derive(Debug)]
pub struct Addresses {
    id: BrokerId,
    listeners: Vec<Listener>,
}

impl Addresses {
    pub fn new(config: &NodeConfig) -> Arc<Self> {
        Arc::new(Addresses { id: config.node_id, listeners: config.client_listeners() })
    }

    pub fn listeners(&self) -> &[Listener] {
        &self.listeners
    }

    /// Returns the address at which the clients of one of this node's listeners reach a broker; `None` if the broker
    /// has no such listener.
    pub fn of(&self, listener: &Listener, image: &Image, broker: &Broker) -> Option<Arc<str>> {
        let is_upgraded = image.metadata_version >= MetadataVersion::V9;
        if broker.id == self.id {
            return Some(listener.advertised.to_string().into());
        }
        if listener.is_internal() {
            // An older release serves no gateways at its peer address.
            let address = if is_upgraded { &broker.endpoints.peer } else { &broker.endpoints.grpc };
            return Some(address.clone());
        }
        let own = || self.listeners.iter().filter(|own| own.protocol == listener.protocol);
        // Where both nodes have one listener of the protocol, its name may change in a rolling restart.
        let is_alone = own().count() == 1;
        let Some(published) = image.listeners.get(&broker.id) else {
            // The registration has the first listener of each protocol. In an upgraded cluster there is no other.
            let is_first = own().next().is_some_and(|first| first.name == listener.name);
            let matches = is_alone || !listener.is_named() || (is_first && !is_upgraded);
            return broker.endpoints.of(listener.protocol).filter(|_| matches).cloned();
        };
        let others = || published.iter().filter(|other| other.protocol == listener.protocol);
        let is_renamed = is_alone && others().count() == 1;
        others().find(|other| is_renamed || other.name == listener.name).map(|other| other.address.clone())
    }

    /// Returns the address of a broker for any protocol, as the clients of `listener` should see it. For another
    /// protocol it is that of the listener which this node advertises under the same host, otherwise of the first one.
    pub fn beside(
        &self,
        listener: &Listener,
        protocol: ListenerProtocol,
        image: &Image,
        broker: &Broker,
    ) -> Option<Arc<str>> {
        if listener.protocol == protocol {
            return self.of(listener, image, broker);
        }
        let distance = |other: &&Listener| {
            let other_host = !other.advertised.host.eq_ignore_ascii_case(&listener.advertised.host);
            (!listener.is_internal()).then_some((other_host, other.is_named() != listener.is_named()))
        };
        match self.listeners.iter().filter(|other| other.protocol == protocol).min_by_key(distance) {
            Some(nearest) => self.of(nearest, image, broker),
            None => broker.endpoints.of(protocol).cloned(),
        }
    }
}
