//! The state machine driven by openraft: applies committed entries to the image, publishes images, responds to
//! proposers, and keeps snapshots.
//!
//! ```text
//!   apply ──► machine::apply ──► image ──► feed (receivers) ──► responses
//!                                   └────► state worker: state store, snapshot files
//! ```
//! Reads use the image in memory; the state store follows later and merges accumulated changes. Invariants: a
//! proposer gets its response after the image with the effect of its command is published; a snapshot is durable
//! before openraft learns of it and may purge the log.

use crate::change_kind::ChangeKind;
use crate::feed::ImageFeed;
use crate::log::LogStore;
use crate::snapshots::{SnapshotStore, check_size};
use crate::state_store::{AppliedPosition, DEFERRED_ENTRIES, StateStore, StoredState};
use crate::types::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use strandline_metadata::{Command, Delta, Image, Response, machine, snapshot};
use strandline_storage::disk::is_device_error;
use strandline_storage::worker::{Waker, Worker, WorkerHost};
use tokio::sync::oneshot;

/// Most entries applied before the image is published and their proposers get their responses.
const APPLY_CHUNK: usize = 256;
/// Writes to the state store between two flushes.
const WRITES_PER_FLUSH: u32 = 1024;
/// Snapshots below this size are taken whenever enough entries have come. A larger one also waits until the log has
/// grown by twice its size, or by its size and `snapshot_bytes`: so writing snapshots costs less than writing the log,
/// however fast entries come, and a start replays no more than that.
const CHEAP_SNAPSHOT_BYTES: u64 = 1 << 20;

/// The state machine. See the module's documentation.
pub struct StateMachine {
    image: Image,
    applied: AppliedPosition,
    feed: ImageFeed,
    snapshots: SnapshotStore,
    log: LogStore,
    /// [`RaftConfig::snapshot_bytes`](crate::RaftConfig::snapshot_bytes).
    snapshot_bytes: u64,
    worker: StateWorkerHandle,
}

impl StateMachine {
    /// Begins with `stored`, the content of `store`. openraft then applies the last snapshot and the log where
    /// necessary.
    pub fn open(
        mut store: Box<dyn StateStore>,
        mut stored: Option<StoredState>,
        snapshots: SnapshotStore,
        log: &LogStore,
        snapshot_bytes: u64,
        host: &dyn WorkerHost,
        feed: ImageFeed,
    ) -> io::Result<Self> {
        if let Some(state) = &stored
            && is_ahead(state.applied.log_id, log, &snapshots)?
        {
            tracing::info!("the applied state is ahead of the raft log and will be rebuilt");
            store.wipe()?;
            stored = None;
        }
        let jobs = Arc::new(Mutex::new(WorkQueue::default()));
        let files = snapshots.clone();
        let worker = StateWorker {
            jobs: jobs.clone(),
            store,
            usable: true,
            snapshots: files,
            has_snapshot: false,
            unflushed: 0,
        };
        let worker = StateWorkerHandle { jobs, waker: host.spawn(Box::new(worker)) };
        let image = Image::default();
        let applied = AppliedPosition::default();
        let mut machine =
            StateMachine { image, applied, feed, snapshots, log: log.clone(), snapshot_bytes, worker };
        if let Some(stored) = stored {
            machine.image = (*stored.image).clone();
            machine.applied = stored.applied;
            machine.feed.publish(
                stored.image,
                &Delta { full: true, ..Delta::default() },
                ChangeKind::Cluster,
            );
        }
        Ok(machine)
    }

    pub fn worker(&self) -> StateWorkerHandle {
        self.worker.clone()
    }

    fn stored_state(&self) -> StoredState {
        StoredState { applied: self.applied.clone(), image: Arc::new(self.image.clone()) }
    }

    /// Applies one entry to the image. Returns the response for its proposer, and the kind of the change.
    fn apply_entry(&mut self, entry: Entry, delta: &mut Delta) -> io::Result<(Response, ChangeKind)> {
        let log_id = entry.log_id;
        let mut kind = ChangeKind::Cluster;
        let response = match entry.payload {
            EntryPayload::Normal(proposal) => {
                // An entry that cannot be decoded here must not be skipped or guessed: other nodes
                // may have applied it.
                let command = Command::decode(&proposal.0).map_err(|e| {
                    let what = format!("Raft log entry {log_id}: {e}");
                    io::Error::new(io::ErrorKind::InvalidData, what)
                })?;
                kind = ChangeKind::of_command(&command);
                machine::apply(&mut self.image, log_id.index, &command, delta)
            }
            EntryPayload::Blank => Response::Done,
            EntryPayload::Membership(membership) => {
                self.applied.membership = StoredMembership::new(Some(log_id), membership);
                Response::Done
            }
        };
        self.image.index = log_id.index;
        self.applied.log_id = Some(log_id);
        Ok((response, kind))
    }

    fn publish(&mut self, delta: Delta, kind: ChangeKind) {
        let state = self.stored_state();
        self.feed.publish(state.image.clone(), &delta, kind);
        self.worker.write(state, delta);
    }

    /// Whether the log has grown enough for the next snapshot.
    fn is_snapshot_worthwhile(&self) -> bool {
        let last = self.snapshots.newest_bytes();
        if last < CHEAP_SNAPSHOT_BYTES || self.log.has_damage() {
            return true;
        }
        let since = self.log.bytes_after(self.snapshots.newest().ok().flatten().unwrap_or(0));
        since > self.snapshot_bytes.clamp(last, last.saturating_mul(2))
    }
}

/// Whether the stored state contains entries that the log lacks, and can be rebuilt without them.
///
/// openraft applies committed entries while they still wait for this node's disk, so a stop can leave the state
/// ahead of the log. openraft would then purge the log up to the state. The entries since the last snapshot would
/// remain only in the state store, which must be dispensable. Without them, the leader sends them again.
fn is_ahead(applied: Option<LogId>, log: &LogStore, snapshots: &SnapshotStore) -> io::Result<bool> {
    // A node saves a vote before its first entry, so a blank log has been lost, and the state may be the only copy.
    if applied.is_none_or(|last| last.index < log.end()) || log.is_blank() {
        return Ok(false);
    }
    match snapshots.load() {
        Ok(snapshot) => {
            let last = snapshot.and_then(|(meta, _)| meta.last_log_id);
            Ok(!log.has_purged_after(last.as_ref()))
        }
        // It is written again from the state.
        Err(error) if is_damaged(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether this error of reading a file means that it must be replaced.
pub fn is_damaged(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || is_device_error(error)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.log_id, self.applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        loop {
            let mut delta = Delta::default();
            let mut kind = ChangeKind::Offsets;
            let mut responses = Vec::new();
            let mut applied = 0;
            while applied < APPLY_CHUNK {
                let Some((entry, responder)) = entries.try_next().await? else { break };
                let (response, entry_kind) = self.apply_entry(entry, &mut delta)?;
                if let Some(responder) = responder {
                    responses.push((responder, response));
                }
                kind = kind.max(entry_kind);
                applied += 1;
            }
            if applied > 0 {
                self.publish(delta, kind);
            }
            for (responder, response) in responses {
                responder.send(response);
            }
            if applied < APPLY_CHUNK {
                return Ok(());
            }
        }
    }

    /// Declines while the disk is nearly full, or the metadata too large: a failed snapshot would stop Raft, a late one does
    /// not. Also declines a large snapshot after a short log. openraft asks again after as many entries.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if !force && !self.is_snapshot_worthwhile() {
            return None;
        }
        // Clusters on an older metadata version have no limit for the data of groups.
        let bytes = self.image.group_bytes
            + self.image.offset_bytes
            + self.image.transactions.bytes()
            + self.image.progress.bytes()
            + self.image.tiers.bytes();
        if !force && let Err(why) = check_size(bytes) {
            tracing::error!("skipped a snapshot: {why}");
            return None;
        }
        if !force && !self.snapshots.has_room().unwrap_or(true) {
            tracing::warn!("skipped a snapshot because the disk is nearly full");
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { state: self.stored_state(), worker: self.worker.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, bytes: Bytes) -> io::Result<()> {
        let image = snapshot::decode(&bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        let (reply, done) = oneshot::channel();
        self.worker.push(Task::Install { meta: meta.clone(), bytes, reply });
        wait_for_worker(done).await??;
        self.image = image;
        self.applied = AppliedPosition { log_id: meta.last_log_id, membership: meta.last_membership.clone() };
        self.publish(Delta { full: true, ..Delta::default() }, ChangeKind::Cluster);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let (reply, done) = oneshot::channel();
        self.worker.push(Task::Load { state: self.stored_state(), reply });
        let found = wait_for_worker(done).await??;
        Ok(found.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// A consistent state, written as a snapshot while later entries are applied.
pub struct SnapshotBuilder {
    state: StoredState,
    worker: StateWorkerHandle,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (reply, done) = oneshot::channel();
        self.worker.push(Task::Build { state: self.state.clone(), reply });
        let (meta, snapshot) = wait_for_worker(done).await??;
        Ok(Snapshot { meta, snapshot })
    }
}

async fn wait_for_worker<T>(done: oneshot::Receiver<T>) -> io::Result<T> {
    done.await.map_err(|_| io::Error::other("the state worker has stopped"))
}

type BuiltSnapshot = (SnapshotMeta, Bytes);

enum Task {
    Flush,
    Build {
        state: StoredState,
        reply: oneshot::Sender<io::Result<BuiltSnapshot>>,
    },
    Install {
        meta: SnapshotMeta,
        bytes: Bytes,
        reply: oneshot::Sender<io::Result<()>>,
    },
    /// `state` is the present state, used if the snapshot file is damaged.
    Load {
        state: StoredState,
        reply: oneshot::Sender<io::Result<Option<BuiltSnapshot>>>,
    },
}

#[derive(Default)]
struct WorkQueue {
    /// The newest state that is not in the store yet, and the changes since the one that is.
    write: Option<(StoredState, Delta)>,
    /// The index of the first state in `write`, while that waits for further changes ([`DEFERRED_ENTRIES`]).
    deferred_since: Option<u64>,
    tasks: VecDeque<Task>,
}

impl WorkQueue {
    /// Adds a state to be written. Returns whether the write is due.
    fn add(&mut self, state: StoredState, delta: Delta) -> bool {
        let index = state.image.index;
        let since = if self.write.is_some() { self.deferred_since } else { Some(index) };
        let may_wait = !delta.full
            && (!delta.transactions.is_empty() || !delta.offsets.is_empty() || !delta.progress.is_empty());
        self.deferred_since = since.filter(|since| may_wait && index < since + DEFERRED_ENTRIES);
        let merged = match self.write.take() {
            Some((_, mut earlier)) => {
                earlier.merge(delta);
                earlier
            }
            None => delta,
        };
        self.write = Some((state, merged));
        self.deferred_since.is_none()
    }

    /// Takes the write if it is due. It is due before every task, so that the store is not behind a snapshot.
    fn take_write(&mut self) -> Option<(StoredState, Delta)> {
        self.write.take_if(|_| self.deferred_since.is_none() || !self.tasks.is_empty())
    }
}

#[derive(Clone)]
pub struct StateWorkerHandle {
    jobs: Arc<Mutex<WorkQueue>>,
    waker: Waker,
}

impl StateWorkerHandle {
    /// Lets the worker make the applied state durable.
    pub fn flush(&self) {
        if self.jobs.lock().tasks.is_empty() {
            self.push(Task::Flush);
        }
    }

    fn write(&self, state: StoredState, delta: Delta) {
        let is_due = self.jobs.lock().add(state, delta);
        if is_due {
            self.waker.wake();
        }
    }

    fn push(&self, task: Task) {
        self.jobs.lock().tasks.push_back(task);
        self.waker.wake();
    }
}

/// Performs the blocking operations on the state store and the snapshot files.
struct StateWorker {
    jobs: Arc<Mutex<WorkQueue>>,
    store: Box<dyn StateStore>,
    /// False after a failed write: the store then stays empty until the next start.
    usable: bool,
    snapshots: SnapshotStore,
    /// Whether openraft knows of a snapshot.
    has_snapshot: bool,
    unflushed: u32,
}

impl Worker for StateWorker {
    fn name(&self) -> &'static str {
        "raft-state"
    }

    fn run(&mut self) -> io::Result<()> {
        loop {
            let (write, task) = {
                let mut jobs = self.jobs.lock();
                (jobs.take_write(), jobs.tasks.pop_front())
            };
            if write.is_none() && task.is_none() {
                return Ok(());
            }
            if let Some((state, delta)) = write {
                self.write(&state, &delta);
            }
            match task {
                None => {}
                Some(Task::Flush) => self.flush(),
                Some(Task::Build { state, reply }) => drop(reply.send(self.build(&state))),
                Some(Task::Install { meta, bytes, reply }) => {
                    self.has_snapshot = true;
                    drop(reply.send(self.snapshots.save(&meta, &bytes)));
                }
                Some(Task::Load { state, reply }) => drop(reply.send(self.load(&state))),
            }
        }
    }

    fn stop(&mut self) {
        let deferred = self.jobs.lock().write.take();
        if let Some((state, delta)) = deferred {
            self.write(&state, &delta);
        }
        self.flush();
    }
}

impl StateWorker {
    /// Reads the last snapshot. A damaged or deleted one is written again if the present state covers it.
    fn load(&mut self, state: &StoredState) -> io::Result<Option<BuiltSnapshot>> {
        let damaged = match self.snapshots.load() {
            Err(error) if is_damaged(&error) => error,
            Ok(None) if self.has_snapshot => io::ErrorKind::NotFound.into(),
            result => return result.inspect(|found| self.has_snapshot = found.is_some()),
        };
        let covered = self.snapshots.newest()? <= state.applied.log_id.map(|id| id.index);
        if !covered {
            return Err(damaged);
        }
        tracing::warn!(%damaged, "the snapshot is damaged; writing it again from the current state");
        self.build(state).map(Some)
    }

    fn build(&mut self, state: &StoredState) -> io::Result<BuiltSnapshot> {
        let StoredState { applied, image } = state;
        let meta = SnapshotMeta { last_log_id: applied.log_id, last_membership: applied.membership.clone() };
        let bytes = Bytes::from(snapshot::encode(image));
        self.snapshots.save(&meta, &bytes)?;
        self.has_snapshot = true;
        self.flush();
        Ok((meta, bytes))
    }

    fn write(&mut self, state: &StoredState, delta: &Delta) {
        if !self.usable {
            return;
        }
        if let Err(error) = self.store.write(state, delta) {
            self.stop_using_store("written", &error);
            return;
        }
        self.unflushed += 1;
        if self.unflushed >= WRITES_PER_FLUSH {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if !self.usable || self.unflushed == 0 {
            return;
        }
        self.unflushed = 0;
        if let Err(error) = self.store.flush() {
            self.stop_using_store("flushed", &error);
        }
    }

    /// Stops using the state store, which only shortens starts: the next start uses the snapshot and the log.
    fn stop_using_store(&mut self, what: &str, error: &io::Error) {
        tracing::warn!(%error, "the applied state could not be {what}; continuing without it until the next start");
        self.usable = false;
        if let Err(error) = self.store.wipe() {
            tracing::warn!(%error, "the applied state could not be removed either");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_transactions_and_offsets_are_written_together_and_others_at_once() {
        let state = |index| StoredState {
            applied: AppliedPosition::default(),
            image: Arc::new(Image { index, ..Image::default() }),
        };
        let of_id = |index: u64| {
            let mut delta = Delta::default();
            delta.transactions.ids.insert(index.to_string().into());
            delta
        };
        let mut jobs = WorkQueue::default();
        for index in 0..DEFERRED_ENTRIES {
            assert!(!jobs.add(state(index), of_id(index)));
        }
        assert!(jobs.take_write().is_none());
        assert!(jobs.add(state(DEFERRED_ENTRIES), of_id(DEFERRED_ENTRIES)));
        assert!(jobs.add(state(DEFERRED_ENTRIES + 1), of_id(0)), "a write that is due stays due");
        let (written, delta) = jobs.take_write().unwrap();
        assert_eq!(written.image.index, DEFERRED_ENTRIES + 1);
        assert_eq!(delta.transactions.ids.len() as u64, DEFERRED_ENTRIES + 1);

        assert!(!jobs.add(state(10_000), of_id(1)));
        assert!(jobs.add(state(10_001), Delta { quotas: true, ..Delta::default() }));
        assert_eq!(jobs.take_write().unwrap().1, Delta { quotas: true, ..of_id(1) });

        let partition = strandline_metadata::command::tp(strandline_record::TopicId(uuid::Uuid::nil()), 0);
        let mut committed = Delta::default();
        committed.offsets.add(&"g".into(), [partition]);
        assert!(!jobs.add(state(10_002), committed));
        let saved = Delta { progress: [("q".into(), partition)].into(), ..Delta::default() };
        assert!(!jobs.add(state(10_003), saved));
    }
}
