//! Read-only view of a running node, for metrics and for the invariants of the simulation.
//!
//! It returns values, not references: readers cannot change the node, and hold no lock longer than a
//! partition's short one.

use crate::config::ListenerProtocol;
use crate::context::Context;
use crate::error::ServeError;
use crate::link::Links;
use crate::net::addresses::Addresses;
use crate::net::internal::{self, InternalListener};
use crate::partition::FetchWaiter;
use crate::partition::broker::Broker;
use crate::share::Shares;
use std::io;
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_raft::io::BoxedIo;
use strandline_record::{BrokerEpoch, BrokerId, Offset, TopicPartition};

pub use crate::partition::{PartitionOffsets, ReplicaRole};
pub use strandline_raft::Metrics as RaftMetrics;

/// The result of [`Inspect::memory`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct MemoryUse {
    /// Changes of the metadata that are kept for tasks that have not seen them.
    pub kept_changes: usize,
    pub tail_cache_bytes: u64,
    /// The value of `tail.cache.bytes`.
    pub tail_cache_bytes_max: u64,
}

/// Handle to a running node, from [`crate::run_observed`]. Holding it keeps the node's memory alive, but not
/// the node running.
#[derive(Clone, Debug)]
pub struct Inspect {
    context: Arc<Context>,
    broker: Arc<Broker>,
    links: Arc<Links>,
    shares: Arc<Shares>,
    addresses: Arc<Addresses>,
    gateways: InternalListener,
}

impl Inspect {
    pub(crate) fn new(
        links: Arc<Links>,
        shares: Arc<Shares>,
        addresses: Arc<Addresses>,
        gateways: InternalListener,
    ) -> Self {
        let context = links.context.clone();
        let broker = links.broker.clone();
        Inspect { context, broker, links, shares, addresses, gateways }
    }

    /// Opens a gRPC connection for the gateway in this process to the node with this peer or gRPC address. Returns `None`
    /// if the gateway must use that node's gRPC listener: before metadata version 9, or if only that one has TLS.
    pub async fn connect_gateway(&self, address: &str) -> Option<io::Result<BoxedIo>> {
        let image = self.image();
        if address == self.context.advertised_peer() {
            return Some(self.gateways.connect().await);
        }
        // A node that has not heard of the upgrade yet names gRPC addresses.
        let endpoints = || image.brokers.values().map(|broker| (broker.id, &broker.endpoints));
        let by_peer = endpoints().find(|(_, endpoints)| *endpoints.peer == *address);
        match by_peer.or_else(|| endpoints().find(|(_, endpoints)| *endpoints.grpc == *address)) {
            Some((id, _)) if id == self.node() => Some(self.gateways.connect().await),
            _ if !self.addresses.gateway_uses_peers(image.metadata_version) => None,
            Some((_, endpoints)) => Some(internal::connect(&self.context.peers, &endpoints.peer).await),
            None => Some(internal::connect(&self.context.peers, address).await),
        }
    }

    /// Returns the address of a node for any protocol, as the clients of this node's listener `listener` should see it.
    pub fn address_for(
        &self,
        listener: &str,
        protocol: ListenerProtocol,
        node: BrokerId,
    ) -> Option<Arc<str>> {
        let listener = self.addresses.listeners().iter().find(|known| *known.name == *listener)?;
        let image = self.image();
        self.addresses.beside(listener, protocol, &image, image.broker(node)?)
    }

    /// A token with which the gateway in this process logs in at any node of the cluster. Valid for ten minutes;
    /// `None` before the node has the cluster's metadata.
    pub fn internal_token(&self) -> Option<String> {
        self.context.access.internal_token().map(|token| token.expose().to_owned())
    }

    /// The node's metrics, with at most `limit` series each for topics, partitions and groups. Does not keep
    /// the node alive.
    pub fn metrics(&self, limit: usize) -> crate::health::metrics::NodeMetrics {
        crate::health::metrics::NodeMetrics::new(&self.links, &self.shares, limit)
    }

    pub fn node(&self) -> BrokerId {
        self.context.id
    }

    /// Epoch of this process's registration, once it is committed.
    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        self.context.broker_epoch()
    }

    /// The newest metadata image that this node has applied.
    pub fn image(&self) -> Arc<Image> {
        self.context.image()
    }

    /// Whether this process is registered, and its replicas are in sync wherever the partition has a leader.
    /// Replicas that were just added do not count: copying them may take hours, and the others are enough.
    pub fn in_sync(&self) -> bool {
        let id = self.node();
        let image = self.image();
        self.broker_epoch().is_some_and(|epoch| image.unfenced(id, epoch))
            && image.partitions.iter().all(|(tp, partition)| {
                partition.leader.is_none()
                    || !partition.replicas.contains(&id)
                    || partition.isr.contains(&id)
                    || image.new_replicas(*tp).any(|new| new == id)
            })
    }

    /// Whether this node is cut off from a cluster that may be working without it.
    pub fn is_left_behind(&self) -> bool {
        self.context.contacts.left_behind().is_some()
    }

    /// Counts a response for an `Idempotency-Key` that the gateway in this process has dropped for lack of room.
    pub fn response_evicted(&self) {
        self.context.meters.evicted_responses.inc();
    }

    /// The node's record of limits that have held clients back, to which the gateway in this process adds its own.
    pub fn bottlenecks(&self) -> &strandline_limits::Bottlenecks {
        &self.context.bottlenecks
    }

    /// Voters and learners of the metadata, as this node knows them.
    pub fn membership(&self) -> strandline_raft::Membership {
        self.context.raft.membership()
    }

    /// A cheap value that changes whenever the membership does.
    pub fn membership_version(&self) -> strandline_raft::MembershipVersion {
        self.context.raft.membership_version()
    }

    pub fn raft(&self) -> RaftMetrics {
        self.context.raft.metrics()
    }

    /// Offsets of every replica on this node, in the order of [`TopicPartition`].
    pub fn partitions(&self) -> Vec<PartitionOffsets> {
        self.broker.partitions().iter().map(|partition| partition.offsets()).collect()
    }

    /// Completes when this node's replica next wakes the readers that wait for it. Returns `None` if this node has no
    /// such replica.
    pub fn next_wake_up(&self, tp: TopicPartition) -> Option<impl Future<Output = ()> + use<>> {
        let waiter = FetchWaiter::new();
        self.broker.partition(tp)?.wake_on_change(&waiter);
        Some(async move { waiter.woken().await })
    }

    /// Bytes that are used or reserved in the cache of the bucket.
    pub fn remote_cache_bytes(&self) -> u64 {
        self.context.remote.cache_bytes()
    }

    /// The sizes of the structures that grow with the node's work.
    pub fn memory(&self) -> MemoryUse {
        MemoryUse {
            kept_changes: self.context.raft.kept_changes(),
            tail_cache_bytes: self.context.store.cached_bytes() as u64,
            tail_cache_bytes_max: self.context.config.tail_cache_bytes,
        }
    }

    /// Number of replicas that are checked for time-outs. The others cost no processor time.
    pub fn active_partitions(&self) -> usize {
        self.broker.schedule().due()
    }

    /// Reads this node's replica from offset `from` on, including records that are not visible: at most
    /// `max_bytes` of whole stored batches, but at least one batch, or nothing at the log end. The header of
    /// the last batch shows where to continue.
    ///
    /// # Errors
    /// If this node has no such replica, or its log cannot be read.
    pub fn read_log(
        &self,
        tp: TopicPartition,
        from: Offset,
        max_bytes: usize,
    ) -> Result<bytes::Bytes, ServeError> {
        match self.broker.partition(tp) {
            Some(partition) => partition.read_own_log(from, max_bytes),
            None => Err(ServeError::UnknownPartition),
        }
    }
}
