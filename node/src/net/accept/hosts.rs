//! The connections of a listener by the IP address of their clients.
//!
//! The last tenth of the slots is only for hosts that have no more than a tenth of them. So an application that leaks
//! connections is refused while other hosts still get in.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_core::access::authorize::canonical_host;
use strandline_limits::{AffectedClients, Bottleneck, Bottlenecks, ClientName, Limit, Owner};

/// The number of open connections of each host.
#[derive(Debug)]
pub(super) struct Hosts {
    /// Number of slots that are kept for hosts with few connections.
    reserve: usize,
    open: Mutex<BTreeMap<Arc<str>, usize>>,
    bottlenecks: Bottlenecks,
}

/// A counted connection, until this is dropped.
#[derive(Debug)]
pub(super) struct HostSlot {
    hosts: Arc<Hosts>,
    host: Arc<str>,
}

impl Hosts {
    pub(super) fn new(max_connections: usize, bottlenecks: Bottlenecks) -> Self {
        Hosts { reserve: max_connections / 10, open: Mutex::default(), bottlenecks }
    }

    /// Whether a connection from `remote`, an address with a port, may take one of the `free` slots.
    pub(super) fn may_take(&self, remote: &str, free: usize) -> bool {
        free > self.reserve || self.open.lock().get(&host_of(remote)).is_none_or(|open| *open <= self.reserve)
    }

    /// Counts a connection from `remote`.
    pub(super) fn enter(self: &Arc<Self>, remote: &str) -> HostSlot {
        let host = host_of(remote);
        *self.open.lock().entry(host.clone()).or_default() += 1;
        HostSlot { hosts: self.clone(), host }
    }

    /// Records that a connection was refused, with the host that has most.
    pub(super) fn report_refusal(&self) {
        let largest = self.open.lock().iter().max_by_key(|(_, open)| **open).map(|(host, _)| host.clone());
        let owner = largest.map_or(Owner::Unknown, |host| Owner::Client(ClientName::of_address(host)));
        self.bottlenecks.refused(Bottleneck {
            limit: Limit::Connections,
            owner,
            affected: AffectedClients::Node,
        });
    }
}

impl Drop for HostSlot {
    fn drop(&mut self) {
        let mut open = self.hosts.open.lock();
        let count = open.get_mut(&self.host).expect("a host is counted while it has a slot");
        *count -= 1;
        if *count == 0 {
            open.remove(&self.host);
        }
    }
}

fn host_of(remote: &str) -> Arc<str> {
    canonical_host(remote.rsplit_once(':').map_or(remote, |(host, _)| host)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 100;

    #[test]
    fn a_host_that_leaks_connections_leaves_slots_to_others_and_is_named() {
        let bottlenecks = Bottlenecks::default();
        let hosts = Arc::new(Hosts::new(MAX, bottlenecks.clone()));
        let mut slots = Vec::new();
        for (remote, open) in [("10.0.0.1:5000", 90), ("[::1]:5000", MAX)] {
            while slots.len() < MAX && hosts.may_take(remote, MAX - slots.len()) {
                slots.push(hosts.enter(remote));
            }
            assert_eq!(slots.len(), open, "{remote}");
        }
        hosts.report_refusal();
        let owner = Owner::Client(ClientName::of_address("10.0.0.1".into()));
        assert_eq!(bottlenecks.recent()[0].bottleneck.owner, owner);
        drop(slots);
        assert!(hosts.open.lock().is_empty());
    }
}
