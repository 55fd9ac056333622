//! The leader of a tiered partition. One task for each leadership runs four loops, so that a bucket that
//! does not respond holds up no retention:
//!
//! ```text
//!   upload      local log ──► objects ──► AddRemote
//!   check       listing, headers ──► local retention, or damage ──► a new object
//!   retention   runs, objects, segments ──► TrimRemote ──► local start
//!   cleanup     log start ──► .start object ──► deletion of objects below it
//! ```
//!
//! Invariant: the leader raises its local start only to an *agreed* remote end, and deletes objects only
//! below an *agreed* log start. Both stay safe however stale the leader is. Local retention passes only offsets
//! whose objects it has just seen in the bucket.
//!
//! The *remote end* is the end of the last run, or the log start. Commands and paths name the leader epoch, so an old
//! leader can neither agree on anything nor overwrite an object. A new leader finds the whole state in the image that
//! elects it, and keeps these rules:
//! 1. It uploads from the remote end on, below the last stable offset and below unconfirmed markers. An upload is due
//!    when an object is full, a segment has closed, or `remote.log.upload.interval.ms` has passed.
//! 2. A node has four objects under way. The next run begins only when the outcome of the last command is known. Puts
//!    have a thread of their own, because signing hashes a whole object in one step.
//! 3. Before and after each put it reads the cluster's id object, which a wrong or unmounted bucket lacks.
//! 4. Local retention stops at the agreed remote end, at the bound of all retention, at `dedup.window.ms`, and at
//!    batches that an idempotent producer may repeat. So producer state and idempotency keys need no upload. Before
//!    each removal it lists the objects and reads their headers, and it stops at the first damaged range. Followers
//!    delete nothing by themselves.
//! 5. Retention and DeleteRecords agree on the log start first. Whole runs and local segments expire without the
//!    bucket; single objects need a listing. Uploads do not wait for clocks that are in doubt: an object whose age is
//!    unknown is undated, and retention dates its run when the time is known again.
//! 6. It writes the log start into the bucket. Then it deletes the objects of its own and earlier epochs that end at or
//!    below that start, and no others. The same listing shows damaged ranges. It lists at the start of a leadership,
//!    daily, and after a trim.
//! 7. A log that does not reach the remote end in the agreed epoch, as after an unclean election, begins again there.
//!    Its records that the bucket lacks go to `orphaned/`.
//! 8. A local start above the last run leaves a gap. Readers pass it, and it never raises the log start.
//! 9. It repairs a damaged range from its disk, or with empty batches after `accept-loss`, and reads the result back.
//! 10. A run of its own or a later epoch that it has not written is of an abandoned history, if a majority confirms its
//!     leadership after the listing. It marks that run, and deletes that history's log starts.
//!
//! A link's rewind applies rule 7, saves the cut records of both tiers, lowers the remote end, and only then cuts the
//! local log. Until it ends, no upload or trim passes its offset. So any later leader can tell which steps are left.

mod align;
mod applied;
mod check;
mod cleanup;
mod repair;
mod retention;
mod upload;

pub(super) use applied::AppliedTier;

use super::cut::LogCut;
use super::{FetchWaiter, Partition, RoleState, State};
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::env::throttle::Throttle;
use crate::error::ServeError;
use align::{Aligner, Step};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Weak};
use strandline_bucket::PartitionDir;
use strandline_core::tier::Retention;
use strandline_metadata::configs::TopicSettings;
use strandline_metadata::tier::{RemoteLog, TierCommand, TierSettings};
use strandline_metadata::{Command, Image};
use strandline_record::{LeaderEpoch, LogConfig, Offset, TierId};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Objects that a node has under way, from their read to their agreement.
const UPLOADS_MAX: usize = 4;
/// Partitions of a node that clean up at the same time, and likewise those that list a run for retention.
const LISTINGS_MAX: usize = 4;
/// Partitions of a node that check their objects at the same time.
const CHECKS_MAX: usize = 16;
/// Missing ranges that a partition reports.
const REPORTED_MAX: usize = 1000;
/// Backlog at which pulls and restores wait for working uploads, in objects: 1 GiB.
const BACKLOG_OBJECTS_MAX: u64 = 64;

/// The limits that the tiered partitions of a node share. The semaphores are fair, so partitions take turns.
#[derive(Debug)]
pub(super) struct TierLimits {
    uploads: Semaphore,
    cleanups: Semaphore,
    listings: Semaphore,
    checks: Semaphore,
    rate: Throttle,
    /// The failure of the node's last attempt to put objects. It also concerns the partitions that wait for
    /// their turn.
    error: Mutex<Option<String>>,
}

impl Default for TierLimits {
    fn default() -> Self {
        TierLimits {
            uploads: Semaphore::new(UPLOADS_MAX),
            cleanups: Semaphore::new(LISTINGS_MAX),
            listings: Semaphore::new(LISTINGS_MAX),
            checks: Semaphore::new(CHECKS_MAX),
            rate: Throttle::new(0),
            error: Mutex::default(),
        }
    }
}

/// The state of a tiered partition at its leader, for operators.
#[derive(Clone, Debug)]
pub struct TierStatus {
    pub local_start: Offset,
    /// Local bytes above the remote end, estimated.
    pub backlog_bytes: u64,
    /// Time since this leader had last uploaded nearly everything; 0 without a backlog.
    pub backlog_age_ms: u64,
    /// The bound that keeps records on the disk although local retention has passed them.
    pub held_by: Option<&'static str>,
    pub upload_error: Option<String>,
    /// A text about the first of `missing`.
    pub damage: Option<String>,
    /// Agreed offsets that the bucket cannot return, in order.
    pub missing: Vec<Range<Offset>>,
    /// The cause, while objects cannot be listed, replaced or deleted.
    pub upkeep_error: Option<String>,
}

impl TierStatus {
    /// Returns the missing offsets that have also left the disk.
    pub fn lost(&self) -> Vec<Range<Offset>> {
        let remote = self.missing.iter().map(|it| it.start..it.end.min(self.local_start));
        remote.filter(|offsets| !offsets.is_empty()).collect()
    }
}

/// The task of a leadership. Dropping this ends it.
pub(super) struct TierTask {
    tier: TierId,
    leader: Weak<TierLeader>,
    _stop: DropGuard,
}

/// The state that the loops share.
struct TierLeader {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    dir: PartitionDir,
    progress: Mutex<Progress>,
    upload_due: Arc<FetchWaiter>,
    retention_due: Notify,
    cleanup_due: Notify,
    check_due: Notify,
    /// Held while damaged ranges are looked for or repaired.
    checking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Progress {
    /// Monotonic time from which the backlog's age counts.
    waiting_since_ms: Option<u64>,
    /// Whether an upload is due or under way.
    is_uploading: bool,
    upload_error: Option<String>,
    held_by: Option<&'static str>,
    /// The numbers of the runs that this leadership has begun.
    run_numbers: Range<u64>,
    /// The result of the checks, in the order of the offsets.
    damaged_ranges: Vec<check::DamagedRange>,
    /// Offsets at which reads have failed since the last check.
    suspects: BTreeSet<Offset>,
    /// Whether the cleanup's listing lacked objects or bytes, and no check has followed yet.
    listing_differs: bool,
    check_error: Option<String>,
    cleanup_error: Option<String>,
    /// The log start that a link asks for.
    wanted_start: Option<Offset>,
}

/// A leadership at one moment.
struct LeaderView {
    remote: Arc<RemoteLog>,
    settings: TierSettings,
    /// The limits for both tiers together.
    retention: Retention,
    /// No upload or trim passes this offset: the high watermark, or the offset of a rewind that has not
    /// ended. So during a rewind, whatever the bucket has above its offset is of the old history.
    bound: Offset,
}

/// The settings of the local log. A tiered one has no retention of its own, neither on leaders nor on
/// followers.
pub(super) fn log_config(settings: &TopicSettings) -> LogConfig {
    match settings.tier {
        Some(_) => LogConfig { retention_ms: None, retention_bytes: None, ..settings.log.clone() },
        None => settings.log.clone(),
    }
}

impl State {
    /// The log start that clients see, given the start of the local log.
    pub(super) fn log_start(&self, local_start: Offset) -> Offset {
        match self.role {
            RoleState::Leader(_) => self.tier.log_start_as_leader(local_start),
            RoleState::Follower(_) | RoleState::Idle => self.tier.log_start_as_follower(local_start),
        }
    }

    fn tier_leader(&self) -> Option<Arc<TierLeader>> {
        let RoleState::Leader(leading) = &self.role else { return None };
        leading.tier.as_ref()?.leader.upgrade()
    }
}

/// The partition's side: only these methods see its state. First the steps of its events, then the requests that it
/// passes on to the leader's task, then the operations that the tasks use.
impl Partition {
    /// Takes the remote log from a new image, before the role changes.
    pub(super) fn apply_remote(&self, state: &mut State, image: &Image) {
        let has_new_start = state.tier.apply(image.remote_log(self.tp).cloned());
        if has_new_start {
            state.waiters.wake_all();
            if let Some(leader) = state.tier_leader() {
                leader.cleanup_due.notify_one();
            }
        }
    }

    /// Begins the next step of [`align`], if one is due before this replica leads in `epoch`. The image is applied
    /// again after it.
    pub(super) fn begin_aligning(&self, state: &mut State, epoch: LeaderEpoch) -> bool {
        let Some(remote) = state.tier.remote().cloned() else { return false };
        let Some(step) = Step::due(&remote, &self.log, state.rewind.agreed()) else { return false };
        let Some(cut) = LogCut::begin(self, &mut state.cut) else { return false };
        crate::env::spawn(Aligner::new(cut, remote, epoch).carry_out(step));
        true
    }

    /// Starts, wakes or ends the leader's task, after an image was applied.
    pub(super) fn update_tier_task(&self, state: &mut State, image: &Image) {
        let tier = state.tier.remote().map(|remote| remote.tier);
        let RoleState::Leader(leading) = &mut state.role else { return };
        leading.tier.take_if(|task| Some(task.tier) != tier);
        // A leadership has one task for each tier: a second one would use the names of runs again.
        if let Some(task) = &leading.tier {
            if let Some(leader) = task.leader.upgrade() {
                leader.upload_due.wake();
            }
        } else if let Some(tier) = tier
            && let Some(partition) = self.this.upgrade()
        {
            leading.tier = Some(TierTask::start(partition, leading.core.epoch(), tier, image));
        }
    }

    /// Refuses an append while uploads fail and the disk is nearly full, so that other topics keep the
    /// headroom.
    pub(super) fn check_room_for_backlog(&self, state: &State) -> Result<(), ServeError> {
        if state.tier_leader().is_some_and(|leader| leader.upload_error().is_some()) {
            let disk = self.context.disk.observed.lock();
            if disk.sample.free_bytes < disk.monitor.leads_above_bytes(&disk.sample) {
                return Err(ServeError::StorageFull);
            }
        }
        Ok(())
    }

    /// Asks the leader of a tiered partition to raise the log start to `to` soon.
    pub(super) fn request_trim(&self, state: &State, to: Offset) {
        if let Some(leader) = state.tier_leader() {
            leader.request_trim(to);
        }
    }

    /// Lets the leader of a tiered partition apply its retention.
    pub fn check_tiers(&self) {
        if let Some(leader) = self.tier_leader() {
            leader.retention_due.notify_one();
        }
    }

    /// Returns the state of uploads and local retention; `None` unless this replica leads a tiered partition.
    pub fn tier_status(&self) -> Option<TierStatus> {
        self.tier_leader()?.status()
    }

    /// Whether uploads work, but are so far behind that a pull or a restore should wait for them.
    pub fn uploads_are_behind(&self) -> bool {
        self.tier_leader().is_some_and(|leader| leader.is_behind())
    }

    /// Lists the partition's objects now, so that [`Partition::tier_status`] has all damaged ranges. Does nothing
    /// unless this replica leads a tiered partition.
    pub async fn check_bucket(&self) -> Result<(), String> {
        let Some(leader) = self.tier_leader() else { return Ok(()) };
        leader.check_all_names().await
    }

    /// Has the object of a failed read checked, and returns the text for the reader.
    pub(super) fn remote_read_failed(&self, offset: Offset, why: String) -> String {
        let Some(leader) = self.tier_leader() else { return why };
        leader.read_failed(offset, why)
    }

    /// Raises the log start of a tiered partition for a client, and returns it. `to` is at most the high
    /// watermark.
    pub(super) async fn delete_tiered_records(&self, to: Offset) -> Result<Offset, ServeError> {
        let leader = self.tier_leader().ok_or(ServeError::OffsetNotAvailable)?;
        leader.delete_records(to).await?;
        Ok(self.clients_start())
    }

    /// Turns the damaged ranges within `ordered` that no disk can fill into gaps, and returns their offsets.
    pub(super) async fn give_up_remote(
        &self,
        ordered: &[Range<Offset>],
    ) -> Result<Vec<Range<Offset>>, String> {
        let Some(leader) = self.tier_leader() else { return Ok(Vec::new()) };
        leader.give_up(ordered).await
    }

    /// `None` unless this replica leads a tiered partition. Locks the state.
    fn tier_leader(&self) -> Option<Arc<TierLeader>> {
        self.state.view().tier_leader()
    }

    /// The agreed end of the records in the bucket; 0 unless the topic is tiered. Locks the state.
    pub(super) fn remote_end(&self) -> Offset {
        self.state.view().tier.remote().map_or(Offset::ZERO, |remote| remote.end())
    }

    /// See [`AppliedTier::log_start_as_leader`]. Locks the state.
    fn log_start_as_leader(&self, local_start: Offset) -> Offset {
        self.state.view().tier.log_start_as_leader(local_start)
    }

    /// `None` once the leadership in `epoch` or the tier has ended. Locks the state.
    fn tier_view(&self, epoch: LeaderEpoch, tier: TierId) -> Option<LeaderView> {
        let wall_ms = self.context.clock.trusted_ms();
        let state = self.state.view();
        let high_watermark = self.leading(&state, Some(epoch)).ok()?.core.high_watermark();
        let log = &state.settings.log;
        Some(LeaderView {
            remote: state.tier.remote().filter(|remote| remote.tier == tier)?.clone(),
            settings: state.settings.tier?,
            retention: Retention { ms: log.retention_ms, bytes: log.retention_bytes, wall_ms },
            bound: state.rewind.agreed().map_or(high_watermark, |rewind| rewind.offset.min(high_watermark)),
        })
    }

    /// Raises the local start, unless the leadership or the tier of `leader` has ended. Locks the state.
    fn raise_local_start_for(&self, leader: &TierLeader, start: Offset) -> Result<(), ServeError> {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            let is_current = state.tier_leader().is_some_and(|current| std::ptr::eq(&*current, leader));
            if is_current {
                self.move_local_start(state, start)?;
            }
            Ok(())
        })
    }

    /// Proposes a command. After a success or a rejection, this replica has applied an image that shows the
    /// outcome.
    async fn agree(&self, command: TierCommand) -> Result<(), ServeError> {
        let proposed = self.context.metadata.propose(Command::Tier(command), PROPOSE_DEADLINE).await;
        if matches!(proposed, Ok(_) | Err(ServeError::Rejected(_))) {
            self.context.metadata.linearize().await?;
            let image = self.context.image();
            self.apply(&image, image.partition(self.tp).ok_or(ServeError::UnknownPartition)?);
        }
        proposed.map(drop)
    }
}

impl TierTask {
    fn start(partition: Arc<Partition>, epoch: LeaderEpoch, tier: TierId, image: &Image) -> Self {
        let context = &partition.context;
        // Epochs repeat if an older copy of the cluster's data is put back. The time makes the later runs sort last.
        let time_ms = context.clock.wall_ms().clamp(0, 1 << 43) as u64;
        let number = (time_ms << 20) | (context.random_u64() >> 44);
        let dir = context.remote.dir(image, partition.tp, tier);
        let leader = Arc::new(TierLeader {
            partition,
            epoch,
            dir,
            progress: Mutex::new(Progress { run_numbers: number..number, ..Progress::default() }),
            upload_due: FetchWaiter::new(),
            retention_due: Notify::new(),
            cleanup_due: Notify::new(),
            check_due: Notify::new(),
            checking: Default::default(),
        });
        let stop = CancellationToken::new();
        let task = TierTask { tier, leader: Arc::downgrade(&leader), _stop: stop.clone().drop_guard() };
        crate::env::spawn(async move {
            // Each loop returns only when the leadership is over.
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = leader.upload() => {}
                () = leader.retain() => {}
                () = leader.clean_up() => {}
                () = leader.keep_checking() => {}
            }
        });
        task
    }
}

impl TierLeader {
    fn status(&self) -> Option<TierStatus> {
        let view = self.view()?;
        let backlog_bytes = self.partition.log.bytes_from(view.remote.end());
        let damaged_ranges = self.damaged_ranges(&view);
        let damage = damaged_ranges.first().map(|range| match range.object {
            Some((name, _)) => format!("{} in the bucket is damaged", self.dir.object(range.run, &name)),
            None => {
                let offset = range.offsets.start;
                let path = self.dir.run(range.run);
                format!("the bucket lacks the object with offset {offset} in {path}")
            }
        });
        let adjacent = damaged_ranges.chunk_by(|a, b| a.offsets.end == b.offsets.start).take(REPORTED_MAX);
        let missing = adjacent.map(|some| some[0].offsets.start..some[some.len() - 1].offsets.end).collect();
        let upload_error = self.upload_error();
        let now_ms = self.partition.context.now_ms();
        let progress = self.progress.lock();
        Some(TierStatus {
            local_start: self.partition.log.log_start(),
            backlog_bytes,
            backlog_age_ms: progress.waiting_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms)),
            held_by: progress.held_by,
            upload_error,
            damage,
            missing,
            upkeep_error: progress.check_error.clone().or_else(|| progress.cleanup_error.clone()),
        })
    }

    fn is_behind(&self) -> bool {
        if !self.progress.lock().is_uploading {
            return false;
        }
        let max_bytes = BACKLOG_OBJECTS_MAX * self.partition.context.remote.sizes.object_bytes as u64;
        self.status().is_some_and(|status| status.upload_error.is_none() && status.backlog_bytes > max_bytes)
    }

    /// `None` once the leadership or the tier has ended.
    fn view(&self) -> Option<LeaderView> {
        self.partition.tier_view(self.epoch, self.dir.tier)
    }

    /// Like [`Self::view`], after a majority has confirmed the leadership and the tier.
    async fn confirmed_view(&self) -> Result<LeaderView, String> {
        let context = &self.partition.context;
        context.metadata.linearize().await.map_err(|error| error.to_string())?;
        let image = context.image();
        let leads = image.partition(self.dir.tp).is_some_and(|agreed| agreed.leader_epoch == self.epoch);
        let remote = image.remote_log(self.dir.tp).filter(|log| leads && log.tier == self.dir.tier);
        let (view, remote) = self.view().zip(remote.cloned()).ok_or("the partition has another leader")?;
        Ok(LeaderView { remote, ..view })
    }

    fn limits(&self) -> &TierLimits {
        &self.partition.schedule.tiers
    }

    fn upload_error(&self) -> Option<String> {
        let progress = self.progress.lock();
        let error = || progress.upload_error.clone().or_else(|| self.limits().error.lock().clone());
        progress.is_uploading.then(error).flatten()
    }

    /// Checks that the node's bucket is that of the cluster.
    async fn verify_bucket(&self) -> Result<(), String> {
        let context = &self.partition.context;
        context.remote.verify_id(&context.image()).await
    }
}
