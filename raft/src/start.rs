//! Start of Raft on a node: opens the log and the state, and spawns the tasks.

use crate::comparison::{self, Comparison};
use crate::feed::ImageFeed;
use crate::handle::{Inner, RaftConfig, RaftHandle};
use crate::io::Connect;
use crate::join_barrier::JoinBarrier;
use crate::leadership::{leadership_of, watch_leadership};
use crate::log::LogError;
use crate::loss::NOBODY;
use crate::network::{Network, Peers};
use crate::reads::{self, ReadRounds};
use crate::restore::{self, Files};
use crate::service::{self, RaftService};
use crate::state_machine::StateMachine;
use crate::state_store::StateStore;
use crate::tasks::Tasks;
use crate::types::{Vote, scope};
use crate::{elections, proposal_queue, proposals, recover, version};
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftLogStorage;
use openraft::{Config, Raft, SnapshotPolicy};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use strandline_storage::disk::Disk;
use strandline_storage::worker::WorkerHost;
use tokio::sync::{mpsc, watch};

/// openraft's lease, which must outlast two slow heartbeats. [`elections`] applies the configured timeouts.
const LEASE_MS: u64 = 10_000;

/// Reason why Raft cannot start. A retry does not help until somebody removes the cause.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("raft state: {0}")]
    Io(#[from] io::Error),
    #[error("raft configuration: {0}")]
    Config(String),
    #[error("raft cannot start: {0}")]
    Raft(String),
}

impl RaftHandle {
    /// Opens log and state and starts Raft. The node's peer listener must serve [`RaftHandle::service`]. A
    /// node that was never initialized or added to a cluster waits.
    pub async fn start(
        config: RaftConfig,
        disk: Arc<dyn Disk>,
        host: Arc<dyn WorkerHost>,
        state_store: Box<dyn StateStore>,
        connect: Connect,
    ) -> Result<RaftHandle, StartError> {
        Self::start_boxed(config, disk, host, state_store, connect).await
    }

    #[inline(never)]
    fn start_boxed(
        config: RaftConfig,
        disk: Arc<dyn Disk>,
        host: Arc<dyn WorkerHost>,
        mut state_store: Box<dyn StateStore>,
        connect: Connect,
    ) -> BoxFuture<'static, Result<RaftHandle, StartError>> {
        Box::pin(async move {
            recover::finish(&*disk, &config.dir)?;
            let stored = state_store.load()?;
            let Files { mut log, snapshots, loss } = restore::open(&config, &disk, &*host, stored.as_ref())?;
            log.renew_end_note();
            // The node has stopped in the middle of `comparison::merge`, whose term may have a real leader too.
            if log.vote() == Some(Vote::new_committed(log.term(), NOBODY)) {
                let next = Vote::new(log.term() + 1, NOBODY);
                log.save_vote(&next).await?;
            }
            let comparison = Comparison::new(config.elections_held, log.last().is_some(), loss);
            let feed = ImageFeed::default();
            let machine = StateMachine::open(
                state_store,
                stored,
                snapshots.clone(),
                &log,
                config.snapshot_bytes,
                &*host,
                feed.clone(),
            )?;
            let state_worker = machine.worker();
            let peers = Arc::new(Peers::new(config.id, connect, config.fallback_addresses.clone()));
            let options = Arc::new(openraft_config(&config)?);
            let repeat_after = Duration::from_millis(config.election_min_ms);
            let network = Network { peers: peers.clone(), log: log.clone(), repeat_after };
            let starting = Raft::new(config.id, options, network, log.clone(), machine);
            let raft = scope(config.seed, starting).await.map_err(|e| StartError::Raft(e.to_string()))?;

            let join_barrier = JoinBarrier::default();
            join_barrier.note_log(log.last());
            let (queue, incoming) = mpsc::channel(proposal_queue::QUEUE);
            let (publish, leadership) = watch::channel(leadership_of(&raft, None));
            let seeds = AtomicU64::new(config.seed.rotate_left(32));
            let inner = Inner {
                id: config.id,
                raft,
                peers,
                leadership,
                feed,
                log,
                snapshots,
                config,
                queue,
                read_rounds: ReadRounds::default(),
                seeds,
                ordered: AtomicU64::new(0),
                join_barrier,
                comparison,
                absences: version::Absences::default(),
                disk,
                state_worker,
                tasks: Tasks::new(),
            };
            let inner = Arc::new(inner);
            inner.tasks.spawn("proposals", proposals::run(inner.clone(), incoming));
            inner.tasks.spawn("reads", reads::run(inner.clone()));
            inner.tasks.spawn("leadership", watch_leadership(inner.clone(), publish));
            inner.tasks.spawn("comparison", scope(inner.next_seed(), comparison::run(inner.clone())));
            inner.tasks.spawn("elections", scope(inner.next_seed(), elections::run(inner.clone())));
            inner.tasks.spawn("log size", limit_log_bytes(inner.clone()));
            inner.tasks.spawn("absences", version::time_absences(inner.clone()));
            if inner.config.upgrade_automatic {
                inner.tasks.spawn("upgrade", version::upgrade_automatically(inner.clone()));
            }
            Ok(RaftHandle { inner: Arc::new(inner) })
        })
    }

    /// The gRPC service for other members, to be mounted on the node's peer listener.
    pub fn service(&self) -> RaftService {
        service::service(self.inner.clone())
    }
}

/// Takes snapshots by size too, because few entries may have many bytes, and limits what stays in the log behind them.
async fn limit_log_bytes(inner: Arc<Inner>) {
    loop {
        tokio::time::sleep(Duration::from_secs(5)).await;
        let (applied, snapshot) = {
            let metrics = inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.last_applied.map_or(0, |id| id.index), metrics.snapshot.map_or(0, |id| id.index))
        };
        let limit = inner.config.snapshot_bytes;
        let since = inner.log.bytes_after(snapshot);
        // A snapshot of much metadata is only worth its writing after as many new entries.
        if applied > snapshot && since > limit && since > inner.snapshots.newest_bytes() {
            let _ = inner.raft.trigger().snapshot().await;
        } else if let Some(surplus) = inner.log.surplus(snapshot, limit) {
            // Entries behind the snapshot are only a convenience for followers that lag a little.
            let _ = inner.raft.trigger().purge_log(surplus).await;
        }
    }
}

fn openraft_config(config: &RaftConfig) -> Result<Config, StartError> {
    // A member that has just responded skips the next round of heartbeats, if the election timeout has room for that.
    let room_ms = config.election_min_ms.saturating_sub(config.heartbeat_ms) / 2;
    let config = Config {
        cluster_name: "strandline".to_owned(),
        heartbeat_interval: config.heartbeat_ms,
        heartbeat_min_interval: Some(room_ms.min(config.heartbeat_ms * 3 / 2)),
        election_timeout_min: config.election_min_ms.max(LEASE_MS / 2),
        election_timeout_max: config.election_max_ms.max(LEASE_MS),
        // `comparison` enables them.
        enable_elect: false,
        install_snapshot_timeout: 60_000,
        max_payload_entries: 300,
        replication_lag_threshold: config.snapshot_entries.saturating_mul(2),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot_entries),
        max_in_snapshot_log_to_keep: config.keep_entries,
        purge_batch_size: 64,
        api_channel_size: Some(1024),
        notification_channel_size: Some(1024),
        state_machine_channel_size: Some(64),
        enable_pre_vote: Some(true),
        // A restarted leader would campaign without a pre-vote, even while elections are held.
        enable_leader_restore: Some(false),
        // A follower may return with less than it had acknowledged (`restore`).
        allow_log_reversion: Some(true),
        backoff: Some("50ms 100ms 200ms ..500ms".to_owned()),
        ..Config::default()
    };
    config.validate().map_err(|e| StartError::Config(e.to_string()))
}
