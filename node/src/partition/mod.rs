//! One replica of one partition on this node: the deciding `core::partition` connected to the partition's
//! log.
//!
//! Only [`Partition::event`] can change the state. It locks the state briefly, lets the core decide, and collects the
//! consequences in [`DeferredActions`]: responses to producers, wake-ups and proposals. They are carried out after the
//! lock is released. All other code gets a read-only guard from [`StateLock::view`].
//!
//! Lock order: partition state, then the log's own lock, then the queue of a replication session or fetcher. No lock
//! is held across an await or a read from disk.
//!
//! Each feature keeps its part of [`State`] in a type with private fields, which unit tests build without a node. Its
//! work is done by further types. They use the log, the context and a few operations of the partition, and never lock
//! or see the state.
//!
//! | Feature | State | Work |
//! |---|---|---|
//! | [`admission`] | `Admission`, outside the lock | `BatchCheck` |
//! | producers: [`first_batches`], [`producer_limit`] | `FirstBatches` | |
//! | [`repair`] | `RepairState` | `Repairer`, `Survey` |
//! | links: [`mod@link`], [`fence`], [`rewind`] | `AppliedLink`, `RewindState` | `Fence`, `Rewinder` |
//! | [`transactions`] | `LeaderTransactions` | `TransactionWriter` |
//! | [`tier`] | `AppliedTier` | `TierLeader`, `Aligner` |
//!
//! Invariants, which `check_invariants` asserts after each event:
//! * A replica has at most one role, and none once it is stopped or while a task cuts its log.
//! * A role of an older leader epoch serves no request once [`Partition::apply`] has seen a newer one.
//! * The log's end changes only under the state lock, so the role knows it.
//! * The log's retention bound is never above the high watermark of the role. It is lowered together with it,
//!   under the lock, and raised from time to time.

mod admission;
pub mod broker;
mod copy;
mod cut;
mod damage;
mod delete_records;
mod event;
mod feed;
mod fence;
mod first_batches;
mod flush;
mod follower_reads;
mod following;
mod invariants;
mod late_writes;
mod leading;
mod link;
mod lookup;
mod lost_tail;
mod metrics;
mod offsets;
pub mod orphans;
mod produce;
mod producer_limit;
mod read;
mod remote_reads;
pub mod repair;
pub mod replica;
mod replicate;
mod restore;
mod rewind;
mod share;
mod ticks;
mod tier;
mod tombstones;
pub mod transactions;
mod wait;

pub use admission::ProduceScope;
pub use copy::{CopyEnds, OwnBatches, ReadUpTo};
pub use following::NextFetch;
pub use metrics::{LeaderMetrics, PartitionMetrics};
pub use offsets::{PartitionOffsets, ReplicaRole};
pub use produce::{Acks, Completion, ProduceCall, ProduceResult, Produced};
pub use read::{Fetched, ReadRequest};
pub use ticks::Schedule;
pub use transactions::{Enlistment, TransactionFlow};
pub use wait::FetchWaiter;

use crate::context::Context;
use crate::context::meters::TopicMeters;
use crate::error::ServeError;
use crate::partition::replica::Fetchers;
use admission::Admission;
use bytes::Bytes;
use cut::CutState;
use damage::PreparedCut;
use event::{DeferredActions, StateLock};
use first_batches::FirstBatches;
use following::FollowerState;
use leading::LeaderState;
use link::{AppliedLink, RewindState};
use repair::RepairState;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use strandline_core::partition::{Effects, LeaderConfig, LogState, Replica, Role, RoleChange};
use strandline_metadata::configs::TopicSettings;
use strandline_metadata::{Image, Topic};
use strandline_record::{LeaderEpoch, Offset, TopicPartition};
use strandline_storage::{KnownHighWatermark, PartitionLog, ReadError};
use tier::AppliedTier;
use transactions::Confirmations;
use wait::Waiters;

/// Pause before a role that ended because the local log failed begins again.
const ROLE_RETRY_MS: u64 = 1_000;

pub struct Partition {
    tp: TopicPartition,
    topic: Arc<str>,
    /// The topic's id, as replication messages carry it.
    wire_topic_id: Bytes,
    context: Arc<Context>,
    fetchers: Arc<Fetchers>,
    confirmations: Arc<Confirmations>,
    schedule: Arc<Schedule>,
    /// Whether `schedule` has this partition for the next tick.
    is_due: AtomicBool,
    log: Arc<PartitionLog>,
    state: StateLock,
    /// Held during a round of the repair of damaged ranges, also across awaits. No event takes it.
    repair_round: tokio::sync::Mutex<()>,
    admission: Admission,
    meters: Arc<TopicMeters>,
    this: Weak<Partition>,
}

struct State {
    replica: Replica,
    role: RoleState,
    first_batches: FirstBatches,
    settings: TopicSettings,
    /// Raft index of the newest image that was applied.
    image_index: u64,
    /// The partition's leader epoch in that image.
    leader_epoch: LeaderEpoch,
    /// When to apply the image again although it has not changed.
    retry_role_at_ms: Option<u64>,
    link: AppliedLink,
    rewind: RewindState,
    cut: CutState,
    repair: RepairState,
    /// Set when a log is ready to be cut at its lost end.
    prepared_cut: Option<PreparedCut>,
    tier: AppliedTier,
    waiters: Waiters,
    stopped: bool,
}

enum RoleState {
    Idle,
    Leader(Box<LeaderState>),
    Follower(Box<FollowerState>),
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Partition({})", self.tp)
    }
}

impl Partition {
    /// Opens or creates the log. The partition is idle until metadata is applied.
    pub fn open(
        context: Arc<Context>,
        fetchers: Arc<Fetchers>,
        confirmations: Arc<Confirmations>,
        schedule: Arc<Schedule>,
        tp: TopicPartition,
        topic: &Topic,
        image: &Image,
    ) -> Result<Arc<Self>, ServeError> {
        let settings = TopicSettings::with_defaults(&topic.configs, &context.topic_defaults(image), 1);
        let log = context
            .store
            .open_log(tp, &tier::log_config(&settings))
            .map_err(|error| ServeError::NotOpened(error.to_string()))?;
        let saved = context.store.saved_high_watermark(tp).map(|saved| (saved.offset, saved.epoch));
        let replica = Replica::new(context.id, tp, log.log_start(), saved, log.lost_end_mark().is_some());
        let admission = Admission::default();
        admission.configure(&settings, &topic.configs);
        let meters = context.meters.topic(&topic.name);
        let partition = Arc::new_cyclic(|this: &Weak<Partition>| Partition {
            tp,
            topic: topic.name.clone(),
            wire_topic_id: Bytes::copy_from_slice(tp.topic.0.as_bytes()),
            fetchers,
            confirmations,
            schedule,
            is_due: AtomicBool::new(false),
            repair_round: tokio::sync::Mutex::default(),
            state: StateLock::new(State {
                replica,
                role: RoleState::Idle,
                settings,
                image_index: 0,
                leader_epoch: LeaderEpoch(0),
                first_batches: FirstBatches::new(image.next_producer_id),
                retry_role_at_ms: None,
                link: AppliedLink::default(),
                rewind: RewindState::default(),
                cut: CutState::default(),
                repair: RepairState::default(),
                prepared_cut: None,
                tier: AppliedTier::new(image.remote_log(tp).cloned()),
                waiters: Waiters::default(),
                stopped: false,
            }),
            context,
            log,
            admission,
            meters,
            this: this.clone(),
        });
        let weak = Arc::downgrade(&partition);
        partition.log.set_flush_listener(Arc::new(move |_| {
            if let Some(partition) = weak.upgrade() {
                partition.flushed();
            }
        }));
        Ok(partition)
    }

    pub fn tp(&self) -> TopicPartition {
        self.tp
    }

    pub fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    /// Applies a new metadata image. If the role stays the same, the core is informed; otherwise the old role
    /// ends and the new one begins.
    pub fn apply(&self, image: &Image, agreed: &strandline_metadata::Partition) {
        let now_ms = self.context.now_ms();
        self.event(|state, deferred| {
            // A retry may have applied a newer image before the task that follows the metadata gets to it.
            if state.stopped || image.index < state.image_index {
                deferred.skips_tick = true;
                return;
            }
            state.image_index = image.index;
            state.leader_epoch = agreed.leader_epoch;
            self.apply_rewind(state, image, agreed.unclean_epoch);
            state.link.apply(image, self.tp.topic, &self.log);
            self.apply_remote(state, image);
            if let Some(topic) = image.topics.get(&self.tp.topic) {
                self.apply_settings(state, image, topic, agreed);
            }
            self.note_damage(state, image);
            self.update_role(state, image, agreed, now_ms, deferred);
            self.update_tier_task(state, image);
            self.report_damage(state, agreed, now_ms, deferred);
            if image.transactions.closing_count() > 0 || self.log.has_transactions() {
                self.look_for_outcomes(state, now_ms, deferred);
            }
        });
    }

    fn update_role(
        &self,
        state: &mut State,
        image: &Image,
        agreed: &strandline_metadata::Partition,
        now_ms: u64,
        deferred: &mut DeferredActions,
    ) {
        if state.cut.is_running() {
            return;
        }
        let registered = self.context.broker_epoch();
        let role = loop {
            match state.replica.image(image, registered, |epoch| self.log.epoch_start_above(epoch)) {
                RoleChange::Take(role) => break role,
                RoleChange::Keep => {
                    if let RoleState::Leader(leading) = &mut state.role {
                        let effects = leading.core.image(image, now_ms);
                        self.follow_up(state, effects, deferred);
                    }
                    return;
                }
                RoleChange::MarkDamaged { from } => self.mark_damaged(from, agreed.leader_epoch),
                RoleChange::TruncateLostEnd { follows } => {
                    self.end_role(state, deferred);
                    // A log that still has its lost end takes no role.
                    if !self.truncate_lost_end(state, follows) {
                        return;
                    }
                    if !follows {
                        self.report_lost_end(self.log.log_end());
                    }
                }
            }
        };
        self.end_role(state, deferred);
        tracing::debug!(partition = %self.tp, topic = %self.topic, ?role, "taking a role");
        let is_idle = matches!(role, Role::Idle(_));
        assert!(is_idle || !state.replica.is_damaged(), "{}: a log with a lost end takes a role", self.tp);
        match role {
            Role::Idle(_) => {}
            Role::Leader { epoch } => self.lead_or_rewind(state, image, epoch, now_ms),
            Role::Follower { leader, .. } => self.begin_following(state, leader, agreed),
        }
    }

    fn begin_leading(&self, state: &mut State, image: &Image, now_ms: u64) {
        self.context.meters.partitions.led.inc();
        self.report_short_log(state);
        let lag_max_ms = self.context.config.replica_lag_time_max.as_millis() as u64;
        let config = LeaderConfig { lag_max_ms, ..LeaderConfig::default() };
        let core = state.replica.lead(image, config, self.hold_log(), now_ms);
        self.log.set_retention_bound(core.high_watermark());
        state.first_batches.lead(core.epoch());
        state.role = RoleState::Leader(Box::new(LeaderState::new(core)));
    }

    /// Returns the offsets with which a role begins, and stops retention, which runs concurrently, until the role
    /// sets its bound. The new role may know a lower high watermark than the last one.
    fn hold_log(&self) -> LogState {
        self.log.set_retention_bound(Offset::ZERO);
        LogState {
            start: self.log.log_start(),
            end: self.log.log_end(),
            flushed: self.log.flushed_end(),
            last_epoch: self.log.last_epoch(),
        }
    }

    /// Ends the current role and everything that waits on it.
    fn end_role(&self, state: &mut State, deferred: &mut DeferredActions) {
        self.log.set_tombstone_bound(Offset::ZERO);
        state.link.set_uncopied(&self.log, Offset::ZERO);
        match std::mem::replace(&mut state.role, RoleState::Idle) {
            RoleState::Idle => return,
            RoleState::Leader(leading) => {
                if leading.transactions.kept_marker().is_some() {
                    // Retention and compaction may pass the markers of a leadership that has ended.
                    self.log.set_unconfirmed_marker(None);
                }
                state.replica.stop_leading(&leading.core);
                leading.abandon(&mut deferred.done);
            }
            RoleState::Follower(following) => self.end_following(state, *following),
        }
        deferred.wake.extend(state.waiters.take());
    }

    fn apply_settings(
        &self,
        state: &mut State,
        image: &Image,
        topic: &Topic,
        agreed: &strandline_metadata::Partition,
    ) {
        let defaults = &self.context.topic_defaults(image);
        let mut settings =
            TopicSettings::with_defaults(&topic.configs, defaults, agreed.target_replication());
        if state.link.pulls() {
            // The log start follows that of the other cluster.
            (settings.log.retention_ms, settings.log.retention_bytes) = (None, None);
        }
        if settings != state.settings {
            self.log.set_config(tier::log_config(&settings));
            state.settings = settings;
        }
        self.admission.configure(&state.settings, &topic.configs);
    }

    /// Adds the core's effects to `deferred`, with the produce requests and readers that can now get their responses.
    fn follow_up(&self, state: &mut State, effects: Effects, deferred: &mut DeferredActions) {
        if let RoleState::Leader(leading) = &mut state.role {
            leading.take_acknowledged(&mut deferred.done);
            leading.take_confirmations(&mut deferred.confirm);
            if effects.high_watermark.is_some() {
                deferred.wake.extend(state.waiters.take());
            }
        }
        if effects.alter.is_some() {
            deferred.propose = effects.alter;
        }
        if let Some(why) = effects.deposed {
            tracing::debug!(partition = %self.tp, ?why, "lost leadership");
            self.end_role(state, deferred);
        }
    }

    /// Stops following after a failure of the local log. The role begins again after a pause.
    fn give_up_following(&self, state: &mut State, deferred: &mut DeferredActions) {
        self.end_role(state, deferred);
        state.retry_role_at_ms = Some(self.context.now_ms() + ROLE_RETRY_MS);
    }

    /// The high watermark that this replica knows, to be saved for the next start of the node.
    pub fn known_high_watermark(&self) -> KnownHighWatermark {
        let (offset, epoch) = self.state.view().known_high_watermark();
        KnownHighWatermark { epoch, offset }
    }

    /// Creates the directory of a new log, so that its first append does not wait for that.
    pub async fn create_directory(&self) {
        let log = self.log.clone();
        if let Some(Err(error)) = self.context.reads.run(move || log.create_directory()).await {
            // The first append tries again, and reports the error to its producer.
            tracing::debug!(partition = %self.tp, %error, "cannot create the directory of the log");
        }
    }

    /// Loads what the next append needs from disk, so that the append itself does not wait for it.
    pub async fn prepare_append(&self) {
        if !self.log.is_ready_to_append()
            && let Err(error) = self.on_reader(|log| log.prepare_append()).await
        {
            // It is retried soon, and an append reports the error to its producer.
            tracing::debug!(partition = %self.tp, %error, "the end of the log cannot be read");
            self.check_for_damage();
        }
    }

    /// Whether the topic has a `dedup.key`.
    pub fn has_dedup_key(&self) -> bool {
        self.admission.deduplicates()
    }

    /// Whether idempotency keys still have to be read from the log.
    pub fn has_keys_to_read(&self) -> bool {
        self.has_dedup_key() && self.log.lost_end_mark().is_none() && self.log.dedup_is_behind()
    }

    /// Whether this replica would refuse records as the leader until more idempotency keys have been read. A damaged log
    /// takes no role, and its keys are read only after its repair.
    pub fn lacks_keys(&self) -> bool {
        self.has_dedup_key() && self.log.lost_end_mark().is_none() && self.log.lacks_keys()
    }

    /// Saves idempotency keys for the next start. Returns whether there may be more.
    pub async fn save_keys(&self) -> bool {
        if !self.has_dedup_key() || !self.log.has_unsaved_keys() {
            return false;
        }
        let saved =
            self.on_reader(|log| log.save_keys().map_err(|error| ReadError::Failed(error.to_string())));
        saved.await.unwrap_or_else(|error| {
            tracing::debug!(partition = %self.tp, %error, "idempotency keys cannot be saved");
            false
        })
    }

    /// Reads further idempotency keys from the log. Returns whether there may be more.
    pub async fn read_keys(&self, max_bytes: usize) -> bool {
        let wall_ms = self.context.clock.wall_ms();
        match self.on_reader(move |log| log.catch_up_dedup(max_bytes, wall_ms)).await {
            Ok(done) => !done,
            Err(error) => {
                tracing::warn!(partition = %self.tp, %error, "idempotency keys cannot be read");
                self.check_for_damage();
                false
            }
        }
    }

    /// Ends the role for good. Waiting requests get an unknown outcome.
    pub fn stop(&self) {
        self.event(|state, deferred| {
            state.stopped = true;
            state.cut.clear_problem(&self.context, self.tp);
            self.end_role(state, deferred);
            deferred.wake.extend(state.waiters.take());
        });
    }
}
