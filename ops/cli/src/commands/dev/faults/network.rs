//! The faults that are in effect, and what they mean for a connection.

use super::api::Protocol;
use super::origin::Origin;
use super::writes::Partition;
use crate::commands::dev::addresses::Port;
use crate::commands::dev::report::EventPrinter;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// The process of a node and its faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NodeFaults {
    /// `None` while the node is dead.
    pub pid: Option<u32>,
    /// The node stays down until it is healed.
    pub killed: bool,
    pub frozen: bool,
    /// Nothing passes between it and other nodes.
    pub isolated: bool,
    /// Nothing passes between it and clients.
    pub isolated_from_clients: bool,
    /// Delay of all that it sends.
    pub delay_ms: u64,
}

impl NodeFaults {
    pub fn heal(&mut self) {
        *self = NodeFaults { pid: self.pid, ..NodeFaults::default() };
    }

    /// Whether the node takes part in its cluster, perhaps slowly.
    pub fn takes_part(&self) -> bool {
        self.pid.is_some() && !self.killed && !self.frozen && !self.isolated
    }
}

/// The write whose response is dropped: the next one that fits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NextWrite {
    pub node: Option<u64>,
    pub protocol: Option<Protocol>,
    /// With it, the node does not matter: any gateway takes the write, and the leader may change.
    #[serde(flatten)]
    pub partition: Option<Partition>,
}

#[derive(Clone, Debug, Default)]
pub struct State {
    /// The members of the cluster.
    pub nodes: BTreeMap<u64, NodeFaults>,
    pub next_write: Option<NextWrite>,
    pub responses_dropped: u64,
}

/// A connection as faults see it.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    pub origin: Origin,
    /// The node that it leads to.
    pub node: u64,
    pub port: Port,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    ToNode,
    FromNode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connectivity {
    Open,
    /// Bytes wait until the fault is healed, as TCP would send them again until then.
    Cut,
    /// The connection must end: a node has closed it, and it may have been an isolated one.
    Broken,
}

impl State {
    fn of(&self, id: u64) -> NodeFaults {
        self.nodes.get(&id).copied().unwrap_or_default()
    }

    /// Whether a fault is in effect that depends on the origin of a connection.
    pub fn needs_origins(&self) -> bool {
        self.next_write.is_some() || self.nodes.values().any(|node| node.isolated || node.delay_ms > 0)
    }

    pub fn connectivity(&self, link: Link) -> Connectivity {
        let target = self.of(link.node);
        let is_cut = match (link.origin, link.port) {
            (Origin::Node(id), _) => id != link.node && (target.isolated || self.of(id).isolated),
            (Origin::Unknown, Port::Peer) if self.nodes.values().any(|node| node.isolated) => {
                return Connectivity::Broken;
            }
            (_, Port::Peer) => target.isolated,
            _ => target.isolated_from_clients,
        };
        if is_cut { Connectivity::Cut } else { Connectivity::Open }
    }

    pub fn delay(&self, link: Link, direction: Direction) -> Duration {
        Duration::from_millis(match (link.origin, direction) {
            (Origin::Node(id), _) if id == link.node => 0,
            (_, Direction::FromNode) => self.of(link.node).delay_ms,
            (Origin::Node(id), Direction::ToNode) => self.of(id).delay_ms,
            (_, Direction::ToNode) => 0,
        })
    }

    /// Whether a write on this connection may lose its response. Those of the nodes' own gateways do not count.
    pub fn awaits_write(&self, link: Link) -> bool {
        self.next_write.as_ref().is_some_and(|next| {
            !matches!(link.origin, Origin::Node(_))
                && (next.partition.is_some() || next.node.is_none_or(|node| node == link.node))
                && next.protocol.is_none_or(|protocol| port_of(protocol) == link.port)
        })
    }
}

pub fn port_of(protocol: Protocol) -> Port {
    match protocol {
        Protocol::Kafka => Port::Kafka,
        Protocol::Grpc => Port::Grpc,
        Protocol::Http => Port::Http,
    }
}

/// The [`State`] that supervisor, route and proxies share.
#[derive(Clone, Debug)]
pub struct Network {
    state: watch::Sender<State>,
    pub(super) printed: EventPrinter,
}

impl Network {
    pub fn new(ids: impl Iterator<Item = u64>, printed: EventPrinter) -> Network {
        let nodes = ids.map(|id| (id, NodeFaults::default())).collect();
        Network { state: watch::Sender::new(State { nodes, ..State::default() }), printed }
    }

    pub fn state(&self) -> watch::Ref<'_, State> {
        self.state.borrow()
    }

    pub fn faults_of(&self, id: u64) -> NodeFaults {
        self.state().of(id)
    }

    /// Changes the faults of a node, if it is a member.
    pub fn change(&self, id: u64, change: impl FnOnce(&mut NodeFaults)) {
        self.state.send_modify(|state| {
            if let Some(faults) = state.nodes.get_mut(&id) {
                change(faults);
            }
        });
    }

    /// Forgets a node that was removed from the cluster.
    pub fn remove(&self, id: u64) {
        self.state.send_modify(|state| state.nodes.retain(|member, _| *member != id));
    }

    pub(super) fn watch(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    pub(super) fn await_write(&self, next: Option<NextWrite>) {
        self.state.send_modify(|state| state.next_write = next);
    }

    /// Decides whether the response to a write on this connection is the one to drop, and counts it if so.
    pub(super) fn drops_response(&self, link: Link) -> bool {
        if !self.state().awaits_write(link) {
            return false;
        }
        self.state.send_modify(|state| {
            state.next_write = None;
            state.responses_dropped += 1;
        });
        let node = link.node;
        let protocol = link.port.name();
        let text = format!("dropped the response of node {node} to a write ({protocol})");
        self.printed.show(json!({ "event": "dropped", "node": node, "protocol": protocol }), text);
        true
    }
}
