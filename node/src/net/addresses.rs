//! The addresses that a client gets: those of the listener through which it came (KIP-103).

use crate::config::{ByListener, Listener, ListenerProtocol, ListenerSettings, NodeConfig, TlsListener};
use std::sync::Arc;
use strandline_metadata::version::{GATEWAY_ON_PEER_PORT_SINCE, NAMED_LISTENERS_SINCE};
use strandline_metadata::{Broker, Image, MetadataVersion};
use strandline_record::BrokerId;

/// The client listeners of this node, and their counterparts on other nodes.
#[derive(Debug)]
pub struct Addresses {
    id: BrokerId,
    listeners: Vec<Listener>,
    /// Whether the gateway keeps to the gRPC listeners, because they have TLS and the peer listeners do not. Named
    /// listeners and their settings need the peer listeners.
    keeps_to_grpc: bool,
}

impl Addresses {
    pub fn new(config: &NodeConfig) -> Arc<Self> {
        let keeps_to_grpc = config.uses_tls(TlsListener::Grpc)
            && !config.uses_tls(TlsListener::Peer)
            && config.listeners == ByListener::default()
            && config.listener_settings == ListenerSettings::default();
        let listeners = config.client_listeners();
        if !keeps_to_grpc && !config.uses_tls(TlsListener::Peer) {
            let http = listeners.iter().filter(|listener| listener.protocol == ListenerProtocol::Http);
            for listener in http.filter(|listener| listener.login_required && listener.tls.is_some()) {
                tracing::warn!(
                    "the listener {} has TLS, but its callers' passwords and tokens reach other nodes without it; \
                     add peer to tls.listeners",
                    listener.name
                );
            }
        }
        Arc::new(Addresses { id: config.node_id, listeners, keeps_to_grpc })
    }

    /// Whether the gateway inside this node reaches the others at their peer addresses, to which it then sends its
    /// callers' passwords. A release before metadata version 9 serves no gateways there.
    pub fn gateway_uses_peers(&self, version: MetadataVersion) -> bool {
        version >= GATEWAY_ON_PEER_PORT_SINCE && !self.keeps_to_grpc
    }

    pub fn listeners(&self) -> &[Listener] {
        &self.listeners
    }

    /// Returns the address at which the clients of one of this node's listeners reach a broker; `None` if the broker
    /// has no such listener.
    pub fn of(&self, listener: &Listener, image: &Image, broker: &Broker) -> Option<Arc<str>> {
        let is_upgraded = image.metadata_version >= NAMED_LISTENERS_SINCE;
        if broker.id == self.id {
            return Some(listener.advertised.to_string().into());
        }
        if listener.is_internal() {
            let uses_peers = self.gateway_uses_peers(image.metadata_version);
            let address = if uses_peers { &broker.endpoints.peer } else { &broker.endpoints.grpc };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_does_not_leave_tls_for_peer_listeners_without_it() {
        let uses_peers = |tls_listeners: Vec<TlsListener>, version: MetadataVersion| {
            let config = NodeConfig { tls_listeners, ..NodeConfig::default() };
            Addresses::new(&config).gateway_uses_peers(version)
        };
        assert!(uses_peers(Vec::new(), MetadataVersion::V9));
        assert!(!uses_peers(Vec::new(), MetadataVersion::V8));
        assert!(uses_peers(vec![TlsListener::Grpc, TlsListener::Peer], MetadataVersion::V9));
        assert!(!uses_peers(vec![TlsListener::Grpc], MetadataVersion::V9));
    }
}
