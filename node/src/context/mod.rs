//! State shared by all parts of a node: identity, configuration, stores and clocks.

pub mod meters;
pub mod problems;

use crate::access::Access;
use crate::access::quota::Quotas;
use crate::config::NodeConfig;
use crate::context::meters::Meters;
use crate::context::problems::Problems;
use crate::env::Env;
use crate::env::disk_reads::DiskReads;
use crate::error::ServeError;
use crate::health::disk::NodeDisk;
use crate::membership::lifecycle::DurableLogEnds;
use crate::membership::lifecycle::identity::Identity;
use crate::net::peers::Peers;
use crate::net::tls::NodeTls;
use crate::partition::replica::CopyLimits;
use crate::registry::Registry;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_core::clock::{ClockNotice, NodeClock};
use strandline_metadata::{Command, Image, MetadataVersion, Response, TopicConfigs};
use strandline_raft::{MembershipError, ProposeError, RaftHandle};
use strandline_record::{BrokerEpoch, BrokerId};
use strandline_storage::Store;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

/// Time for which a proposal is retried when the caller gives no deadline.
pub const PROPOSE_DEADLINE: Duration = Duration::from_secs(10);

pub struct Context {
    pub id: BrokerId,
    pub config: NodeConfig,
    /// This node's defaults for topic keys, and an empty set for metadata versions without such defaults.
    topic_defaults: [TopicConfigs; 2],
    pub env: Arc<dyn Env>,
    pub store: Arc<Store>,
    pub raft: RaftHandle,
    pub peers: Peers,
    /// Certificates of this node.
    pub tls: NodeTls,
    /// Runs everything that may wait for the disk.
    pub reads: DiskReads,
    /// Limits for copying partitions to new replicas.
    pub copying: CopyLimits,
    /// Logins and rights of clients.
    pub access: Access,
    /// Threads, cache and counters of the schema registry, whose state is in the image.
    pub registry: Registry,
    /// Rates that clients may not exceed.
    pub quotas: Quotas,
    /// Counters for the metrics page. No decision depends on them.
    pub meters: Meters,
    /// Health of the disk with the data directory.
    pub disk: NodeDisk,
    /// Conditions that last and need an operator.
    pub problems: Problems,
    /// Tells this process apart from others that run as the same node.
    pub identity: Identity,
    /// Set once the cluster is formed or joined.
    pub cluster_id: OnceLock<Uuid>,
    /// How much of the metadata each node has had on its disk.
    pub log_ends: DurableLogEnds,
    /// Cancelled when the node stops serving; tasks end then.
    pub stopping: CancellationToken,
    broker_epoch: AtomicU64,
    /// The voter that should lead the metadata next, as this node's controller sees it; 0 if there is none.
    metadata_successor: AtomicU64,
    clock: Mutex<NodeClock>,
    started: tokio::time::Instant,
    rng: Mutex<StdRng>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Context(node {})", self.id)
    }
}

impl Context {
    /// This node's defaults for topics that do not set a key themselves ([`NodeConfig::topic_defaults`]).
    /// Before metadata version 2 there are none: the first release copied them into a topic when it was
    /// created, so an older topic without a key has the built-in value. A shorter retention in a node's
    /// configuration must not delete its records.
    pub fn topic_defaults(&self) -> &TopicConfigs {
        &self.topic_defaults[usize::from(self.image().metadata_version < MetadataVersion::V2)]
    }

    pub fn new(
        config: NodeConfig,
        env: Arc<dyn Env>,
        store: Arc<Store>,
        raft: RaftHandle,
        peers: Peers,
        tls: NodeTls,
        stopping: CancellationToken,
    ) -> Arc<Self> {
        let rng = Mutex::new(StdRng::seed_from_u64(env.fork_seed("node")));
        let run: [u8; 16] = rand::RngExt::random(&mut StdRng::seed_from_u64(env.fork_seed("run")));
        let identity = Identity::new(uuid::Builder::from_random_bytes(run).into_uuid(), &env.host());
        Arc::new_cyclic(|this| Context {
            id: config.node_id,
            topic_defaults: [config.topic_defaults(), TopicConfigs::new()],
            access: Access::new(&config, &*env, this.clone()),
            reads: DiskReads::new(&*env.workers()),
            copying: CopyLimits::new(config.replica_copy_bytes_per_second),
            disk: NodeDisk::new(&config, &store),
            clock: Mutex::new(NodeClock::after(store.newest_append_ms())),
            config,
            env,
            store,
            raft,
            peers,
            tls,
            registry: Registry::default(),
            quotas: Quotas::default(),
            meters: Meters::default(),
            problems: Problems::default(),
            identity,
            cluster_id: OnceLock::new(),
            stopping,
            broker_epoch: AtomicU64::new(0),
            metadata_successor: AtomicU64::new(0),
            log_ends: DurableLogEnds::default(),
            started: tokio::time::Instant::now(),
            rng,
        })
    }

    /// Address at which other nodes reach this one.
    pub fn advertised_peer(&self) -> String {
        self.config.advertised_peer().to_string()
    }

    /// Address at which SDK clients reach this node.
    pub fn advertised_grpc(&self) -> String {
        self.config.advertised_grpc().to_string()
    }

    /// Monotonic time in milliseconds. Every decision about time-outs uses it.
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Time in milliseconds since 1970, to stamp records and commits with: this node's wall clock, or the
    /// cluster's time while the two disagree.
    pub fn wall_clock_ms(&self) -> i64 {
        self.clock.lock().time_ms(self.env.wall_clock_ms(), self.now_ms())
    }

    /// The time with which the store dates appends. `None` while it may be wrong: until the cluster has agreed on
    /// a time after a start, and for a while after that has jumped.
    pub fn known_time_ms(&self) -> Option<i64> {
        self.clock.lock().known_ms(self.env.wall_clock_ms(), self.now_ms())
    }

    /// The wall clock, if retention may delete records by it. `None` while it does not agree with the
    /// cluster's time.
    pub fn trusted_clock_ms(&self) -> Option<i64> {
        self.clock.lock().trusted_ms(self.env.wall_clock_ms(), self.now_ms())
    }

    /// Difference between this node's wall clock and the cluster's time, positive if it is ahead. `None`
    /// while unknown.
    pub fn clock_ahead_ms(&self) -> Option<i64> {
        self.clock.lock().ahead_ms(self.env.wall_clock_ms(), self.now_ms())
    }

    /// Compares the wall clock with the cluster's time, as received from the controller (`None`: there is
    /// none).
    pub fn compare_clock(&self, cluster_ms: Option<i64>) -> Option<ClockNotice> {
        let (wall_ms, now_ms) = (self.env.wall_clock_ms(), self.now_ms());
        let (was_known, notice) = {
            let mut clock = self.clock.lock();
            let was_known = clock.known_ms(wall_ms, now_ms).is_some();
            let notice = clock.update(cluster_ms, wall_ms, now_ms);
            if clock.known_ms(wall_ms, now_ms).is_none() {
                // Under the lock, so that no append is dated with the time to which the clocks have jumped.
                self.store.set_time(None);
            }
            (was_known, notice)
        };
        // While the time was unknown, nothing was dated by these clocks.
        if let Some(ClockNotice::Jumped { by_ms }) = notice
            && by_ms > 0
            && was_known
        {
            self.store.clocks_set_forward(by_ms);
        }
        notice
    }

    /// Epoch of this process's registration, once it is committed.
    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        match self.broker_epoch.load(Ordering::Acquire) {
            0 => None,
            epoch => Some(BrokerEpoch(epoch)),
        }
    }

    pub fn set_broker_epoch(&self, epoch: BrokerEpoch) {
        self.broker_epoch.store(epoch.0, Ordering::Release);
    }

    pub fn image(&self) -> Arc<Image> {
        self.raft.image()
    }

    pub fn fresh_uuid(&self) -> Uuid {
        uuid::Builder::from_random_bytes(rand::RngExt::random(&mut *self.rng.lock())).into_uuid()
    }

    pub fn random_u64(&self) -> u64 {
        rand::RngExt::random(&mut *self.rng.lock())
    }

    /// Proposes a command and waits until it has been applied.
    pub async fn propose(&self, command: Command, deadline: Duration) -> Result<Response, ServeError> {
        outcome(self.raft.propose(command, deadline).await)
    }

    /// Proposes a decision of this node's controller, which no later leader may get.
    pub async fn propose_as_leader(
        &self,
        command: Command,
        deadline: Duration,
    ) -> Result<Response, ServeError> {
        outcome(self.raft.propose_as_leader(command, deadline).await)
    }

    /// Waits until this node's image contains every metadata change that any node has acknowledged before
    /// this call.
    pub async fn linearize(&self) -> Result<(), ServeError> {
        // Boxed, because callers nest deeply, and the compiler limits the depth of a future's type.
        let read = Box::pin(self.raft.ensure_linearizable(PROPOSE_DEADLINE)).await;
        read.map(|_| ()).map_err(|error| ServeError::ClusterNotReady(error.to_string()))
    }

    /// Waits until this node's image contains everything up to Raft index `index`, so that a client sees its
    /// own change when it asks this node next.
    pub async fn image_at(&self, index: u64, deadline: Duration) -> Result<Arc<Image>, ServeError> {
        let mut images = self.raft.images();
        let wait = async {
            loop {
                let image = self.raft.image();
                if image.index >= index {
                    return image;
                }
                images.changed().await;
            }
        };
        tokio::time::timeout(deadline, wait).await.map_err(|_| {
            ServeError::ClusterNotReady("this node has not received the latest metadata yet".to_owned())
        })
    }

    pub fn set_metadata_successor(&self, id: Option<BrokerId>) {
        self.metadata_successor.store(id.map_or(0, |id| id.0), Ordering::Relaxed);
    }

    /// Transfers Raft leadership to `to`, or else to the voter that can lead best.
    pub async fn transfer_metadata_leadership(&self, to: Option<u64>) -> Result<(), ServeError> {
        let membership = self.raft.membership();
        if let Some(to) = to.filter(|to| membership.voters.contains(to) && !membership.reached.contains(to)) {
            return Err(ServeError::InvalidRequest(format!(
                "node {to} does not answer, so it cannot lead the metadata; start it, or name another voter"
            )));
        }
        let planned = Some(self.metadata_successor.load(Ordering::Relaxed));
        let fit = |id: &u64| *id != self.id.0 && membership.voters.contains(id);
        let other = |set: &BTreeSet<u64>| set.iter().copied().find(fit);
        let to = to
            .or(planned.filter(|id| fit(id) && membership.reached.contains(id)))
            .or_else(|| other(&membership.caught_up))
            .or_else(|| other(&membership.voters));
        let Some(to) = to else {
            return Err(ServeError::InvalidRequest("no other voter can lead the metadata".to_owned()));
        };
        self.raft.transfer_leader(to).await.map_err(|error| match error {
            MembershipError::NotLeader(leader) => ServeError::NotController(leader.map(BrokerId)),
            MembershipError::Refused(why) => ServeError::InvalidRequest(why),
            MembershipError::InProgress => ServeError::ClusterNotReady(error.to_string()),
            MembershipError::Unknown(why) => ServeError::ProposalUnknown(why),
        })
    }
}

fn outcome(proposed: Result<Response, ProposeError>) -> Result<Response, ServeError> {
    match proposed {
        Ok(Response::Rejected(rejection)) => Err(ServeError::Rejected(rejection)),
        Ok(response) => Ok(response),
        Err(ProposeError::NotSent(why)) => Err(ServeError::ClusterNotReady(why)),
        Err(ProposeError::Unknown(why)) => Err(ServeError::ProposalUnknown(why)),
    }
}
