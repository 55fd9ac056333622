//! State shared by all parts of a node: identity, configuration, stores and clocks.
//!
//! No field knows the [`Context`]. One that needs the metadata or the time holds [`Metadata`] or [`Clock`] itself.

pub mod clock_watch;
pub mod contacts;
pub mod disk;
mod failovers;
pub mod identity;
pub mod journal_room;
mod log_ends;
pub mod meters;
mod new_producers;
mod responses;
pub mod throttle;
mod transaction_meters;
pub mod unanswered;
mod wiped_nodes;

use crate::access::Access;
use crate::access::quota::Quotas;
use crate::config::NodeConfig;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::disk_reads::DiskReads;
use crate::env::metadata::Metadata;
use crate::env::pool::Pool;
use crate::env::problems::Problems;
use crate::error::{ConflictKind, IdentityConflict, ProcessLocation, ServeError};
use crate::net::peers::Peers;
use crate::net::tls::NodeTls;
use crate::registry::Registry;
use crate::remote::Remote;
use contacts::Contacts;
use disk::NodeDisk;
use failovers::Failovers;
use identity::ProcessIdentity;
use journal_room::JournalRoom;
use log_ends::DurableLogEnds;
use meters::Meters;
use new_producers::NewProducers;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_bucket::Bucket;
use strandline_limits::{Bottlenecks, Owner};
use strandline_metadata::tier::TIERS_SINCE;
use strandline_metadata::version::NODE_TOPIC_DEFAULTS_SINCE;
use strandline_metadata::{Image, TopicConfigs};
use strandline_raft::{MembershipError, RaftHandle};
use strandline_record::{BrokerEpoch, BrokerId};
use strandline_storage::Store;
use throttle::CopyLimits;
use tokio_util::sync::CancellationToken;
use unanswered::UnansweredBatches;
use uuid::Uuid;
use wiped_nodes::WipedNodes;

/// Time for which a loss of records is listed as a problem of the node.
const LOSS_LISTED_FOR: Duration = Duration::from_secs(3600);

pub struct Context {
    pub id: BrokerId,
    pub config: Arc<NodeConfig>,
    /// This node's defaults for topic keys, and an empty set for metadata versions without such defaults.
    topic_defaults: [TopicConfigs; 2],
    pub env: Arc<dyn Env>,
    pub store: Arc<Store>,
    pub clock: Arc<Clock>,
    pub metadata: Metadata,
    pub raft: RaftHandle,
    pub peers: Peers,
    /// Certificates of this node.
    pub tls: NodeTls,
    /// Runs everything that may wait for the disk.
    pub reads: Arc<DiskReads>,
    /// Threads for topics with `compression.type`, which start with the first such batch.
    pub compressors: std::sync::OnceLock<Pool<Owner>>,
    /// The queue of writes while the disk is behind.
    pub journal_room: JournalRoom,
    /// The bound on batches that wait for their acknowledgement.
    pub unanswered: UnansweredBatches,
    /// The producers that no log can have forgotten for their age.
    pub new_producers: NewProducers,
    /// Limits for copying partitions to new replicas.
    pub copying: CopyLimits,
    /// Logins and permissions of clients.
    pub access: Arc<Access>,
    /// Threads, cache and counters of the schema registry, whose state is in the image.
    pub registry: Registry,
    /// The bucket of tiered storage, and its cache.
    pub remote: Remote,
    /// Rates that clients may not exceed.
    pub quotas: Quotas,
    /// Memory for records on their way to consumers. Replication does not use it.
    pub responses: strandline_limits::Budget,
    /// Counters for the metrics page. No decision depends on them.
    pub meters: Meters,
    /// Health of the disk with the data directory.
    pub disk: NodeDisk,
    /// Delays of this node and of the others, and whether it is cut off from them.
    pub contacts: Contacts,
    pub failovers: Failovers,
    /// Lasting conditions that need an operator.
    pub problems: Problems,
    /// Limits that have held clients back, with their owners. No decision depends on them.
    pub bottlenecks: Bottlenecks,
    /// Other nodes that came back without their data directory.
    pub wiped_nodes: WipedNodes,
    /// Tells this process apart from others that run as the same node.
    pub identity: ProcessIdentity,
    /// Set once the cluster is formed or joined.
    pub cluster_id: OnceLock<Uuid>,
    /// The durable end of each node's metadata log.
    pub log_ends: DurableLogEnds,
    /// Cancelled when the node stops serving; tasks end then.
    pub stopping: CancellationToken,
    broker_epoch: AtomicU64,
    /// The voter that should lead the metadata next, as this node's controller sees it; 0 if there is none.
    metadata_successor: AtomicU64,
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
    pub fn own_topic_defaults(&self, image: &Image) -> &TopicConfigs {
        &self.topic_defaults[usize::from(image.metadata_version < NODE_TOPIC_DEFAULTS_SINCE)]
    }

    /// The defaults in force: those of the cluster, otherwise this node's. Pass the image from which the topic is,
    /// or a shorter default could apply before the topic's own value that was set to escape it.
    pub fn topic_defaults(&self, image: &Image) -> TopicConfigs {
        let mut defaults = self.own_topic_defaults(image).clone();
        defaults.extend(image.cluster_defaults());
        defaults
    }

    pub fn new(
        config: NodeConfig,
        env: Arc<dyn Env>,
        (store, bucket): (Arc<Store>, Option<Arc<dyn Bucket>>),
        raft: RaftHandle,
        peers: Peers,
        tls: NodeTls,
        stopping: CancellationToken,
    ) -> Arc<Self> {
        let rng = Mutex::new(StdRng::seed_from_u64(env.fork_seed("node")));
        let run: [u8; 16] = rand::RngExt::random(&mut StdRng::seed_from_u64(env.fork_seed("run")));
        let identity = ProcessIdentity::new(uuid::Builder::from_random_bytes(run).into_uuid(), &env.host());
        let config = Arc::new(config);
        let metadata = Metadata(raft.clone());
        let secret_seed = env.secret_seed();
        let reads = Arc::new(DiskReads::new(&*env.workers()));
        let clock = Arc::new(Clock::new(env.clone(), &store));
        let bottlenecks = Bottlenecks::default();
        let access =
            Arc::new(Access::new(&config, &env, &reads, &metadata, &clock, &bottlenecks, secret_seed));
        let inflight_max_bytes = config.produce_inflight_max_bytes as usize;
        let journal = store.clone();
        Arc::new(Context {
            id: config.node_id,
            topic_defaults: [config.topic_defaults(), TopicConfigs::new()],
            registry: Registry::new(&config, &env, &access, &metadata, &clock, &bottlenecks, &stopping),
            remote: Remote::new(&config, bucket, env.tier_sizes(), &stopping),
            journal_room: JournalRoom::new(inflight_max_bytes, move || journal.journal_pending_bytes()),
            unanswered: UnansweredBatches::new(inflight_max_bytes),
            new_producers: NewProducers::default(),
            copying: CopyLimits::new(config.replica_copy_bytes_per_second),
            responses: strandline_limits::Budget::new(config.node_response_bytes()),
            disk: NodeDisk::new(&config, &store),
            access,
            reads,
            compressors: std::sync::OnceLock::new(),
            clock,
            metadata,
            config,
            env,
            store,
            raft,
            peers,
            tls,
            quotas: Quotas::default(),
            contacts: Contacts::default(),
            failovers: Failovers::default(),
            meters: Meters::default(),
            problems: Problems::default(),
            bottlenecks,
            wiped_nodes: WipedNodes::default(),
            identity,
            cluster_id: OnceLock::new(),
            stopping,
            broker_epoch: AtomicU64::new(0),
            metadata_successor: AtomicU64::new(0),
            log_ends: DurableLogEnds::default(),
            rng,
        })
    }

    /// Whether a new topic could be tiered, as far as this node knows.
    pub fn can_tier(&self, image: &Image) -> bool {
        image.metadata_version >= TIERS_SINCE && self.remote.bucket().is_ok()
    }

    /// Address at which other nodes reach this one.
    pub fn advertised_peer(&self) -> String {
        self.config.advertised_peer().to_string()
    }

    /// Address at which SDK clients reach this node.
    pub fn advertised_grpc(&self) -> String {
        self.config.advertised_grpc().to_string()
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

    /// Short for [`Metadata::image`], which nearly every request calls.
    pub fn image(&self) -> Arc<Image> {
        self.metadata.image()
    }

    /// Waits briefly for the successors of nodes that have just died, before a response names leaders or coordinators.
    pub async fn await_failovers(&self) {
        self.failovers.wait(&self.metadata).await;
    }

    /// Short for [`Clock::now_ms`].
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Runs `work` until it completes or the node stops. Returns `None` in the second case, which is checked first.
    pub async fn unless_stopping<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stopping.cancelled() => None,
            done = work => Some(done),
        }
    }

    /// Lists a loss as a problem for [`LOSS_LISTED_FOR`], so that it raises an alert. The log keeps the message.
    pub fn report_lost_records(self: &Arc<Self>, key: String, text: String) {
        self.problems.set(&key, text);
        let context = self.clone();
        crate::env::spawn(async move {
            context.unless_stopping(tokio::time::sleep(LOSS_LISTED_FOR)).await;
            context.problems.clear(&key);
        });
    }

    /// Describes this process and another one that has the identity of this node.
    pub fn conflict(&self, kind: ConflictKind, other: ProcessLocation) -> IdentityConflict {
        let own =
            ProcessLocation { host: self.identity.process.host.to_string(), address: self.advertised_peer() };
        IdentityConflict {
            id: self.id,
            kind,
            other,
            own,
            data_dir: self.config.data_dir.display().to_string(),
        }
    }

    pub fn fresh_uuid(&self) -> Uuid {
        uuid::Builder::from_random_bytes(rand::RngExt::random(&mut *self.rng.lock())).into_uuid()
    }

    pub fn random_u64(&self) -> u64 {
        rand::RngExt::random(&mut *self.rng.lock())
    }

    pub fn set_metadata_successor(&self, id: Option<BrokerId>) {
        self.metadata_successor.store(id.map_or(0, |id| id.0), Ordering::Relaxed);
    }

    /// Transfers Raft leadership to `to`, or else to the voter that can lead best.
    pub async fn transfer_metadata_leadership(&self, to: Option<u64>) -> Result<(), ServeError> {
        let membership = self.raft.membership();
        if let Some(to) = to.filter(|to| membership.voters.contains(to) && !membership.reached.contains(to)) {
            return Err(ServeError::InvalidRequest(format!(
                "node {to} does not respond, so it cannot lead the metadata; start it, or name another voter"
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
