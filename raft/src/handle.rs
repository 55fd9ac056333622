//! [`RaftHandle`], the interface between Raft and the rest of the node.

use crate::comparison::Comparison;
use crate::feed::{ImageFeed, ImageReceiver};
use crate::join_barrier::JoinBarrier;
use crate::log::{LogConfig, LogStore};
use crate::network::Peers;
use crate::proposal_queue::{self, Dispatch, Outcome, ProposalState, QueuedProposal};
use crate::reads::ReadRounds;
use crate::recover::Position;
use crate::snapshots::SnapshotStore;
use crate::state_machine::{StateMachine, StateWorkerHandle};
use crate::tasks::Tasks;
use crate::types::TypeConfig;
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Raft, ServerState};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_metadata::version::ORDERED_PROPOSALS_SINCE;
use strandline_metadata::{Command, Image, MetadataVersion, ProposalOrder, Response};
use strandline_storage::disk::Disk;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use uuid::Uuid;

/// Configuration of Raft on one node.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    pub id: u64,
    /// Directory for log and snapshots, created when missing. Its parent directory must be durable already.
    pub dir: PathBuf,
    /// The cluster of which this node has been a member. With it, an empty log has been lost, and is not a new one.
    pub cluster: Option<Uuid>,
    pub heartbeat_ms: u64,
    /// A follower campaigns when it has heard nothing for `election_max_ms` plus a random time between these
    /// two values. Slow syncs and failed elections lengthen the wait.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// Whether the node starts with [`RaftHandle::hold_elections`] in effect. A later call is too late for a
    /// single voter, which campaigns at once.
    pub elections_held: bool,
    /// Number of entries after which a snapshot is taken. One of 1 MiB or more also waits until these entries have twice
    /// its size, or more than its size and `snapshot_bytes`.
    pub snapshot_entries: u64,
    /// Size of the entries since the last snapshot, in bytes, at which one is taken earlier. The log keeps as many bytes
    /// behind it at most.
    pub snapshot_bytes: u64,
    /// Entries kept in the log behind a snapshot, for followers that are slightly behind.
    pub keep_entries: u64,
    pub log: LogConfig,
    /// Alternative addresses of members, used when nobody listens at the address in the membership.
    pub fallback_addresses: BTreeMap<u64, String>,
    /// Seed of all random numbers. Must differ between nodes and between starts.
    pub seed: u64,
    /// The newest metadata version that this node reports as supported. The cluster uses one that all members
    /// support.
    pub metadata_version_max: MetadataVersion,
    /// Whether the cluster uses a new metadata version as soon as every member supports it. Otherwise it
    /// waits for the command of an operator, and until then each member can return to the previous build.
    pub upgrade_automatic: bool,
}

impl RaftConfig {
    pub fn new(id: u64, dir: PathBuf, seed: u64) -> Self {
        RaftConfig {
            id,
            dir,
            cluster: None,
            heartbeat_ms: 100,
            election_min_ms: 300,
            election_max_ms: 600,
            elections_held: false,
            snapshot_entries: 5000,
            snapshot_bytes: 64 << 20,
            keep_entries: 1000,
            log: LogConfig::default(),
            fallback_addresses: BTreeMap::new(),
            seed,
            metadata_version_max: MetadataVersion::LATEST,
            upgrade_automatic: true,
        }
    }
}

/// Failure of a proposal that the state machine did not respond to. (A rejection is a response:
/// `Response::Rejected`.)
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The proposal is in no log and never will be: safe to repeat.
    #[error("not proposed: {0}")]
    NotSent(String),
    /// The proposal may have been applied, or may still be.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// State of Raft on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    pub term: u64,
    pub leader: Option<u64>,
    pub is_leader: bool,
    pub last_index: Option<u64>,
    pub committed: Option<u64>,
    pub applied: Option<u64>,
    pub snapshot: Option<u64>,
    pub purged: Option<u64>,
    pub log_bytes: u64,
    /// Raft has stopped for good because of a storage error; the node must stop too.
    pub failed: bool,
}

/// The current leader, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<u64>,
    /// Whether this node leads. Act on it only after [`RaftHandle::ensure_linearizable`], which also ensures
    /// that everything agreed in earlier terms has been applied here.
    pub is_leader: bool,
}

/// Handle to this node's Raft instance. Clones share it; it runs until [`RaftHandle::shutdown`].
#[derive(Clone)]
pub struct RaftHandle {
    pub(crate) inner: OpaqueInner,
}

/// [`Inner`] for public types. The trait object spares other crates the proof that all of openraft's types
/// are `Send` and `Sync`, which they would repeat for many of their futures.
pub type OpaqueInner = Arc<dyn Deref<Target = Inner> + Send + Sync>;

/// The state shared by all handles and tasks.
pub struct Inner {
    pub id: u64,
    pub raft: Raft<TypeConfig, StateMachine>,
    pub peers: Arc<Peers>,
    pub leadership: watch::Receiver<Leadership>,
    pub config: RaftConfig,
    pub feed: ImageFeed,
    pub log: LogStore,
    pub snapshots: SnapshotStore,
    pub queue: mpsc::Sender<QueuedProposal>,
    pub read_rounds: ReadRounds,
    pub seeds: AtomicU64,
    /// Number of proposals that got a sequence number.
    pub ordered: AtomicU64,
    pub join_barrier: JoinBarrier,
    pub comparison: Comparison,
    pub absences: crate::version::Absences,
    pub disk: Arc<dyn Disk>,
    pub state_worker: StateWorkerHandle,
    pub tasks: Tasks,
}

impl RaftHandle {
    pub(crate) fn inner(&self) -> &OpaqueInner {
        &self.inner
    }

    pub fn id(&self) -> u64 {
        self.inner.id
    }

    /// Lets this node join with an empty log, as allowed by a leader of `term`. The node then refuses leaders
    /// of earlier terms, and grants no vote until its log has entry `committed`, the last one that this
    /// leader had committed (see `join_barrier`).
    pub fn set_join_barrier(&self, term: u64, committed: u64) {
        self.inner.join_barrier.set(term, committed);
    }

    /// Proposes `command` from any node, and returns the state machine's response once the command is applied
    /// on the leader. Proposals of many callers share log entries. Waits for a leader until the deadline.
    pub async fn propose(&self, command: Command, deadline: Duration) -> Result<Response, ProposeError> {
        self.propose_to(command, deadline, Dispatch::AtOnce).await
    }

    /// Like [`RaftHandle::propose`], but waits for others to share its log entry, until `linger` has passed
    /// since this node's previous batch. Under load it may also wait up to 20 ms for the callers of that batch. No later
    /// proposal overtakes it or is delayed by it.
    pub async fn propose_lingering(
        &self,
        command: Command,
        deadline: Duration,
        linger: Duration,
    ) -> Result<Response, ProposeError> {
        self.propose_to(command, deadline, Dispatch::Linger(linger)).await
    }

    /// Proposes a command that is only right while this node leads. Another leader never gets it: a leader that is cut
    /// off could otherwise send its successor what it had concluded meanwhile.
    pub async fn propose_as_leader(
        &self,
        command: Command,
        deadline: Duration,
    ) -> Result<Response, ProposeError> {
        self.propose_to(command, deadline, Dispatch::OnlyHere).await
    }

    #[inline(never)]
    fn propose_to(
        &self,
        command: Command,
        deadline: Duration,
        dispatch: Dispatch,
    ) -> BoxFuture<'_, Result<Response, ProposeError>> {
        Box::pin(async move {
            let (commands, batch) = match command {
                Command::Batch(commands) => (commands, true),
                command => (vec![command], false),
            };
            if commands.is_empty() {
                return Ok(Response::Batch(Vec::new()));
            }
            let deadline = Instant::now() + deadline;
            self.inner.wait_for_version(&commands, deadline).await.map_err(ProposeError::NotSent)?;
            let commands: Vec<Command> =
                commands.into_iter().map(|command| self.inner.with_order(command)).collect();
            let count = commands.len() as u32;
            let encoded = proposal_queue::encode_commands(&commands);
            if encoded.len() > proposal_queue::MAX_PROPOSAL_BYTES {
                return Err(ProposeError::NotSent(format!(
                    "a proposal of {} bytes is too large",
                    encoded.len()
                )));
            }
            match self.inner.enqueue(count, encoded, deadline, dispatch).await {
                Outcome::Applied(responses) if batch => Ok(Response::Batch(responses)),
                Outcome::Applied(mut responses) => {
                    Ok(responses.pop().expect("one response for each command"))
                }
                Outcome::NotProposed(why) => Err(ProposeError::NotSent(why)),
                Outcome::Unknown(why) => Err(ProposeError::Unknown(why)),
            }
        })
    }

    /// A receiver of new images; see [`ImageReceiver::changed`].
    pub fn images(&self) -> ImageReceiver {
        self.inner.feed.subscribe()
    }

    /// The newest image.
    pub fn image(&self) -> Arc<Image> {
        self.inner.feed.image()
    }

    pub fn metrics(&self) -> Metrics {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        Metrics {
            term: metrics.current_term,
            leader: metrics.current_leader,
            is_leader: metrics.state == ServerState::Leader,
            last_index: metrics.last_log_index,
            committed: metrics.local_committed.map(|id| id.index),
            applied: metrics.last_applied.map(|id| id.index),
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
            log_bytes: self.inner.log.live_bytes(),
            failed: metrics.running_state.is_err(),
        }
    }

    /// The number of changes of the metadata that are kept for tasks that have not seen them.
    pub fn kept_changes(&self) -> usize {
        self.inner.feed.kept_changes()
    }

    /// Index of the last log entry of each member that this node knows: of all members on the leader, only
    /// its own elsewhere.
    pub fn log_ends(&self) -> BTreeMap<u64, u64> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let others = metrics.replication.iter().flatten();
        let others = others.filter_map(|(id, matched)| Some((*id, matched.as_ref()?.index)));
        others.chain(metrics.last_log_index.map(|last| (self.inner.id, last))).collect()
    }

    /// The newest term in which this node has voted or followed a leader.
    pub async fn term(&self) -> u64 {
        self.inner.log.term()
    }

    /// Completes when a leader offered metadata that was recovered from an older copy than this node's: with
    /// this node's position, and that of the recovered copy. The node does not follow, and must stop.
    pub async fn refused_recovery(&self) -> (Position, Position) {
        self.inner.join_barrier.refused_recovery().await
    }

    /// Completes when a leader lacks an entry that this node knows to be committed: with the leader's id, and the position
    /// of that entry. A member has lost entries that it had acknowledged. The node does not follow, and must stop.
    pub async fn contradicted(&self) -> (u64, Position) {
        self.inner.join_barrier.contradicted().await
    }

    /// Notes another address at which a member was found. It is used while nobody listens at the address in
    /// the membership. Returns whether it is a new one.
    pub fn learn_address(&self, id: u64, address: &str) -> bool {
        self.inner.peers.learn_address(id, address)
    }

    /// Other addresses of members than those in the membership, from the configuration or
    /// [`RaftHandle::learn_address`].
    pub fn learnt_addresses(&self) -> Vec<(u64, String)> {
        self.inner.peers.learnt_addresses()
    }

    /// Waits until Raft has stopped on its own or a task has panicked, and returns the reason. The node must stop then.
    ///
    /// This watches the vote, because the metrics change with each heartbeat and would wake the caller of an
    /// idle node. Both end with Raft's task, and the reason is available only then.
    pub async fn failed(&self) -> String {
        self.failed_boxed().await
    }

    #[inline(never)]
    fn failed_boxed(&self) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let mut vote = self.inner.raft.watch_vote_progress();
            tokio::select! {
                biased;
                reason = self.inner.tasks.failed() => return reason,
                () = async { while vote.changed().await.is_ok() {} } => {}
            }
            let metrics = self.inner.raft.metrics();
            match &metrics.borrow_watched().running_state {
                Err(fatal) => fatal.to_string(),
                Ok(()) => "raft has stopped".to_owned(),
            }
        })
    }

    /// Stops Raft on this node. Written data stays; the workers end with their host.
    pub async fn shutdown(&self) {
        self.shutdown_boxed().await
    }

    #[inline(never)]
    fn shutdown_boxed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // Raft may be waiting for space on a full disk.
            self.inner.log.fail_without_space();
            let _ = self.inner.raft.shutdown().await;
            self.inner.tasks.abort_all();
        })
    }
}

impl Inner {
    /// Returns the seed for a new task.
    pub fn next_seed(&self) -> u64 {
        self.seeds.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed)
    }

    /// Adds the proposal's order to commands of which a late copy could undo something.
    fn with_order(&self, command: Command) -> Command {
        let image = self.feed.image();
        let is_exposed = matches!(
            command,
            Command::CommitOffsets { .. }
                | Command::AddTransactionOffsets { .. }
                | Command::DeleteOffsets { .. }
                | Command::DeleteGroup { .. }
                | Command::UnfenceBroker { .. }
                | Command::AlterCredentials { .. }
                | Command::AlterAcls { .. }
                | Command::AlterRoles { .. }
        );
        if !is_exposed || image.metadata_version < ORDERED_PROPOSALS_SINCE {
            return command;
        }
        let order = ProposalOrder {
            // The seed differs between nodes, and between the runs of one node.
            proposer: self.config.seed ^ self.id.rotate_left(32),
            sequence: self.ordered.fetch_add(1, Ordering::Relaxed),
            seen: image.index,
        };
        Command::Ordered { order, command: Box::new(command) }
    }

    /// The peer address of a member.
    pub fn address(&self, id: u64) -> Option<String> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&id).map(|node| node.addr.clone())
    }

    /// Queues `count` encoded commands and waits for their outcome until the deadline.
    pub async fn enqueue(
        &self,
        count: u32,
        commands: Bytes,
        deadline: Instant,
        dispatch: Dispatch,
    ) -> Outcome {
        let (reply, response) = oneshot::channel();
        let state = Arc::new(ProposalState::default());
        let queued = QueuedProposal { commands, count, deadline, dispatch, state: state.clone(), reply };
        match tokio::time::timeout_at(deadline, self.queue.send(queued)).await {
            Err(_) => return Outcome::NotProposed("too many proposals are waiting".to_owned()),
            Ok(Err(_)) => return Outcome::NotProposed("raft has stopped".to_owned()),
            Ok(Ok(())) => {}
        }
        match tokio::time::timeout_at(deadline, response).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) if state.cancel() => Outcome::NotProposed("raft has stopped".to_owned()),
            Ok(Err(_)) => Outcome::Unknown("raft has stopped".to_owned()),
            Err(_) if state.cancel() => Outcome::NotProposed("no leader within the deadline".to_owned()),
            Err(_) => Outcome::Unknown("no response within the deadline".to_owned()),
        }
    }

    /// Proposes commands that another node forwarded because it believes that this one leads.
    pub async fn propose_forwarded(&self, count: u32, commands: Bytes) -> Outcome {
        if !self.is_leader() {
            return Outcome::NotProposed("this node is not the leader".to_owned());
        }
        let dispatch = match proposal_queue::check_forwarded(count, &commands) {
            Ok(dispatch) => dispatch,
            Err(why) => return Outcome::NotProposed(why),
        };
        // The forwarding node has its own deadline, and reports the outcome known at that time.
        self.enqueue(count, commands, Instant::now() + Duration::from_secs(10), dispatch).await
    }
}
