//! Accepting Kafka clients, with limits on connections in total and per address.
//!
//! No client is served before this process is registered, because its image may date from before the restart.
//! Until then connections are refused (`Env::reserve`), and clients ask another node. In the queue of a
//! socket they would wait for the whole startup, some of them with the one metadata request that all their
//! producers wait for.

use super::KafkaFront;
use super::connection::{self, host_of};
use crate::env::Listener;
use crate::net::tls::Cause;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::access::authorize::canonical_host;
use strandline_limits::{
    AffectedClients, Bottleneck, Bottlenecks, ClientName, FairTable, Holding, Limit, Owner,
};

const NOT_REGISTERED_YET: Duration = Duration::from_millis(20);

pub async fn run(front: Arc<KafkaFront>, listener: Box<dyn Listener>) {
    let context = front.context().clone();
    let stopping = context.stopping.clone();
    let accepting = async {
        while context.broker_epoch().is_none() {
            tokio::time::sleep(NOT_REGISTERED_YET).await;
        }
        let mut acceptor = front.service.acceptor(listener);
        let connections = acceptor.connections();
        let addresses = Arc::new(ConnectionsPerAddress::new(context.config.connections_max_per_ip));
        let pending_logins = UnauthenticatedConnections::new(
            front.service.listener.max_connections,
            context.bottlenecks.clone(),
        );
        loop {
            let mut io = acceptor.next().await;
            // The connection itself waits for the first Kafka request.
            io.handshake_is_done();
            let address = io.remote().clone();
            let Some(counted) = addresses.clone().enter(host_of(&address)) else {
                let text = format!(
                    "its address has {} connections already (connections.max.per.ip)",
                    context.config.connections_max_per_ip
                );
                connections.limited(&address, &Cause::new("address", text));
                context.bottlenecks.refused(too_many_from(&address));
                continue;
            };
            let unauthenticated = match front.service.listener.login_required {
                true => match pending_logins.enter(host_of(&address)) {
                    Some(unauthenticated) => Some(unauthenticated),
                    None => {
                        let text =
                            "too many connections, or too many of its address, have not authenticated yet";
                        connections.limited(&address, &Cause::new("logins", text));
                        continue;
                    }
                },
                false => None,
            };
            let front = front.clone();
            let stopping = stopping.clone();
            crate::env::spawn(async move {
                tokio::select! {
                    biased;
                    () = stopping.cancelled() => {}
                    () = connection::serve(front, io, unauthenticated) => {}
                }
                drop(counted);
            });
        }
    };
    tokio::select! {
        biased;
        () = stopping.cancelled() => {}
        () = accepting => {}
    }
}

/// Describes the refusal of a connection because its own host has too many.
fn too_many_from(address: &str) -> Bottleneck {
    let client = ClientName::of_address(canonical_host(host_of(address)).into());
    Bottleneck {
        limit: Limit::AddressConnections,
        owner: Owner::Client(client),
        affected: AffectedClients::Node,
    }
}

/// Connections whose clients have not logged in yet. They get half of all connections, and an address a
/// quarter of that, so that they cannot lock out the clients that do log in. When several addresses together come near
/// the limit, those with most connections are refused first.
struct UnauthenticatedConnections {
    slots: FairTable,
    max_of_address: usize,
    bottlenecks: Bottlenecks,
}

/// A counted connection without a login, until this is dropped.
pub struct UnauthenticatedConnection {
    _slot: Holding,
}

/// An address may always have this many connections that are logging in, if all together may.
const LOGINS_OF_ADDRESS: usize = 64;

impl UnauthenticatedConnections {
    fn new(max_connections: usize, bottlenecks: Bottlenecks) -> Self {
        let all = (max_connections / 2).max(1);
        let max_of_address = (all / 4).max(LOGINS_OF_ADDRESS);
        UnauthenticatedConnections { slots: FairTable::new(all), max_of_address, bottlenecks }
    }

    /// Counts a connection from `host`, or records its refusal.
    fn enter(&self, host: &str) -> Option<UnauthenticatedConnection> {
        let address = Arc::new(ClientName::of_address(canonical_host(host).into()));
        if self.slots.held_by(&address) < self.max_of_address && self.slots.has_room(&address, 1) {
            return Some(UnauthenticatedConnection { _slot: self.slots.hold(&address, 1) });
        }
        self.bottlenecks.refused(Bottleneck {
            limit: Limit::UnauthenticatedConnections,
            owner: self.slots.largest_owner(),
            affected: AffectedClients::Node,
        });
        None
    }
}

/// Number of open connections per address.
#[derive(Debug)]
struct ConnectionsPerAddress {
    max: usize,
    open: Mutex<BTreeMap<Box<str>, usize>>,
}

/// A counted connection of an address, until this is dropped.
#[derive(Debug)]
struct AddressSlot {
    addresses: Arc<ConnectionsPerAddress>,
    host: Box<str>,
}

impl ConnectionsPerAddress {
    fn new(max: usize) -> Self {
        ConnectionsPerAddress { max, open: Mutex::default() }
    }

    fn enter(self: Arc<Self>, host: &str) -> Option<AddressSlot> {
        {
            let mut open = self.open.lock();
            let count = open.entry(host.into()).or_insert(0);
            if *count >= self.max {
                return None;
            }
            *count += 1;
        }
        Some(AddressSlot { addresses: self, host: host.into() })
    }
}

impl Drop for AddressSlot {
    fn drop(&mut self) {
        let mut open = self.addresses.open.lock();
        if let Some(count) = open.get_mut(&self.host) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.host);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_its_own_limit_and_closing_frees_a_connection() {
        let addresses = Arc::new(ConnectionsPerAddress::new(2));
        let enter = |host| addresses.clone().enter(host);
        let first = enter("a").unwrap();
        let _second = enter("a").unwrap();
        assert!(enter("a").is_none());
        let other = enter("b").unwrap();
        drop(first);
        assert!(enter("a").is_some());
        drop(other);
        assert_eq!(addresses.open.lock().len(), 1, "an address without connections is forgotten");
        let pending_logins = UnauthenticatedConnections::new(200, Bottlenecks::default());
        let held: Vec<_> = (0..LOGINS_OF_ADDRESS).map(|_| pending_logins.enter("a").unwrap()).collect();
        assert!(pending_logins.enter("a").is_none() && pending_logins.enter("b").is_some());
        drop(held);
        assert!(pending_logins.enter("a").is_some());
        assert_eq!((host_of("10.0.0.1:5000"), host_of("[::1]:5000")), ("10.0.0.1", "[::1]"));
    }

    #[test]
    fn hosts_that_do_not_log_in_leave_room_to_others_and_are_named() {
        let bottlenecks = Bottlenecks::default();
        let pending_logins = UnauthenticatedConnections::new(2000, bottlenecks.clone());
        let hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];
        let held = hosts.map(|host| Vec::from_iter(std::iter::from_fn(|| pending_logins.enter(host))));
        assert_eq!(held.each_ref().map(Vec::len), [250, 250, 250, 150]);
        assert!(pending_logins.enter("10.0.0.5").is_some());
        let owner = Owner::Client(ClientName::of_address("10.0.0.1".into()));
        assert_eq!(bottlenecks.recent()[0].bottleneck.owner, owner);
    }
}
