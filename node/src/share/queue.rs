//! One group in one partition, for one leader epoch and until the next reset: the deciding `SharePartition`,
//! the fetches that wait for it, and the task that serves them.
//!
//! A record wakes one waiting fetch, and the next one 5 ms later. So a hundred idle workers do not race for it, and one
//! that is stuck does not hold it back.

use super::CommonState;
use super::dead_letters::{self, DeadLetter, RecordCopy};
use super::reader::{FillOutcome, Reader, ReaderState};
use crate::error::ServeError;
use crate::partition::broker::Broker;
use crate::partition::{FetchWaiter, Partition};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;
use strandline_core::share::{Now, QueueStatus, Rules, SharePartition};
use strandline_metadata::Image;
use strandline_metadata::share::{ShareGroup, ShareProgress, ShareSave};
use strandline_record::{LeaderEpoch, Offset};
use strandline_wire::letters::letter_checksum;
use tokio::sync::{Notify, watch};

/// Time for which records are left to the fetches that were woken for them. Then the next fetches are woken.
const OFFER_MS: u64 = 5;
/// Pause after a failed read, and after a failed write of letters.
const READ_RETRY_MS: u64 = 100;
const LETTER_RETRY: Duration = Duration::from_millis(500);
/// Pause after a read beside the deliveries.
const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// Most letters that are written together, and the bytes of copies at which no more are added.
const LETTERS_MAX: usize = 500;
const LETTER_BYTES: usize = 1 << 20;
/// Interval between empty saves while workers without membership ask, as long as progress can expire. Half of
/// the shortest retention of offsets.
const KEEP_ALIVE_MS: u64 = 30_000;
/// The same while members ask or records wait for a time. A node that starts checks its clock by these saves.
const SAVE_TIME_MS: u64 = 300_000;
/// Shortest interval between log lines about removed records.
const REPORT_MS: u64 = 60_000;

pub(super) struct Queue {
    pub group: Arc<str>,
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    /// See [`ShareProgress::reset`].
    pub reset: u64,
    pub common: Arc<CommonState>,
    /// Held by the [`Reader`].
    pub turn: tokio::sync::Mutex<ReaderState>,
    /// Whether a read has met a transaction, so that some unread offsets may have no job.
    pub has_transactions: AtomicBool,
    /// The agreed revision, and whether the queue has ended.
    agreed: watch::Sender<(u64, bool)>,
    state: Mutex<State>,
    /// Wakes the task.
    events: Arc<FetchWaiter>,
    has_dead: Notify,
    wants_probe: Notify,
    this: Weak<Queue>,
}

struct State {
    core: SharePartition,
    /// The waiting fetches in the order of their arrival, each with the number of records that it would take.
    fetches: BTreeMap<u64, (Arc<FetchWaiter>, usize)>,
    /// Number of records that woken fetches may take until `offered_until_ms`.
    offered: usize,
    offered_until_ms: u64,
    is_listed_to_save: bool,
    saved_at_ms: Option<u64>,
    letters_error: Option<String>,
    /// The offset and the error of the last read that failed, until a read there succeeds.
    read_error: Option<(Offset, String)>,
    /// The group when its members were last compared with the locks.
    members: Arc<ShareGroup>,
}

/// Returns the rules of a group in a partition, and whether it reads only committed records.
fn rules(image: &Image, group: &str, partition: &Partition) -> (Rules, bool) {
    let settings = image.share_settings(group);
    let rules = Rules {
        delivery_limit: settings.delivery_limit,
        locks_max: settings.max_locks,
        open_max: image.share_open_limit(),
        backoff_ms: settings.backoff_ms,
        backoff_max_ms: settings.backoff_max_ms,
        is_ordered: settings.ordered_by_key,
        has_letters: settings.dead_letter_topic.is_some() && !partition.takes_dead_letters(),
    };
    (rules, settings.read_committed)
}

impl Queue {
    /// Continues the progress that `image` has, in which `epoch` is the partition's leader epoch.
    pub fn new(
        common: Arc<CommonState>,
        group: Arc<str>,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        image: &Image,
        progress: &ShareProgress,
    ) -> Result<Arc<Self>, ServeError> {
        let cursor = progress.cursor;
        let is_copy = image.check_writable(partition.tp().topic).is_err();
        // A copy may still get the records that its progress describes.
        let cut = if cursor.next_epoch.is_none() && is_copy {
            cursor.next
        } else {
            let last = cursor.next_epoch.unwrap_or(epoch).clamp(LeaderEpoch(0), epoch);
            partition.end_of_epoch(last, Some(epoch))?.map_or(cursor.next, |(_, end)| end)
        };
        if cut < cursor.next {
            let topic = partition.topic();
            let number = partition.tp().partition;
            let next = cursor.next;
            tracing::warn!(
                "group {group} had reached offset {next} of {topic}/{number}, but the log lacks those \
                 records from {cut} on; the group continues there"
            );
        }
        let (rules, _) = rules(image, &group, &partition);
        let mut core = SharePartition::new(rules, progress.revision, cursor, &mut progress.open(), cut);
        let members = image.share_group(&group).cloned().unwrap_or_default();
        let now = common.now();
        core.inherit_locks(&mut progress.open(), now);
        core.members_left(&|member| !members.members.contains_key(member), now);
        if cursor.next_epoch.is_none() && !is_copy {
            core.request_save();
        }
        Ok(Arc::new_cyclic(|this| Queue {
            group,
            partition,
            epoch,
            reset: progress.reset,
            common,
            turn: tokio::sync::Mutex::default(),
            agreed: watch::Sender::new((progress.revision, false)),
            state: Mutex::new(State {
                core,
                fetches: BTreeMap::new(),
                offered: 0,
                offered_until_ms: 0,
                is_listed_to_save: false,
                saved_at_ms: None,
                letters_error: None,
                read_error: None,
                members,
            }),
            events: FetchWaiter::new(),
            has_dead: Notify::new(),
            wants_probe: Notify::new(),
            has_transactions: AtomicBool::new(false),
            this: this.clone(),
        }))
    }

    /// Whether `image` has the leader epoch and the reset of this queue.
    pub fn is_in(&self, image: &Image) -> bool {
        let tp = self.partition.tp();
        image.partition(tp).is_some_and(|agreed| agreed.leader_epoch == self.epoch)
            && image.share_progress(&self.group, tp).is_some_and(|progress| progress.reset == self.reset)
    }

    /// Whether `image` has the next leader epoch with the same leader and reset, as after a reassignment.
    pub fn is_continued_in(&self, image: &Image) -> bool {
        let tp = self.partition.tp();
        let next = (Some(self.common.context.id), self.epoch.0 + 1);
        image.partition(tp).is_some_and(|agreed| (agreed.leader, agreed.leader_epoch.0) == next)
            && image.share_progress(&self.group, tp).is_some_and(|progress| progress.reset == self.reset)
    }

    /// Gives a new queue the memory of the ended one that it continues, with the locks that are not saved.
    pub fn take_over(&self, previous: &Queue) {
        let Ok(Some((_, cut))) = self.partition.end_of_epoch(previous.epoch, Some(self.epoch)) else {
            return;
        };
        let revision = self.agreed.borrow().0;
        let Some(core) = previous.inspect(|core| core.continued(revision, cut)) else { return };
        let members = previous.state.lock().members.clone();
        self.state.lock().members = members;
        self.change(|own, _| *own = core);
        self.follow_members();
    }

    /// Ends the locks of the members that the group has lost since the last call.
    pub fn follow_members(&self) {
        let state = &mut *self.state.lock();
        let group = self.common.context.image().share_group(&self.group).cloned().unwrap_or_default();
        let before = std::mem::replace(&mut state.members, group.clone());
        let has_left = |id: &str| before.members.contains_key(id) && !group.members.contains_key(id);
        state.core.members_left(&has_left, self.common.now());
    }

    /// Saves the locks whatever their age. Returns whether the metadata has them.
    pub async fn save_all_locks(&self) -> bool {
        if !self.common.is_lasting() {
            return false;
        }
        self.change(|core, now| core.save_locks(true, now));
        self.is_agreed(self.inspect(SharePartition::awaited_revision)).await
    }

    /// Notes the result of a read. While the bucket fails, its records do not hold back the local ones.
    pub fn note_read(&self, offset: Offset, error: Option<String>) {
        let Some(error) = error else {
            self.state.lock().read_error.take_if(|(at, _)| *at == offset);
            return;
        };
        let local_start = self.partition.offsets().local_start;
        let mut state = self.state.lock();
        state.read_error = Some((offset, error));
        if offset < local_start {
            state.core.set_readable_from(local_start);
            self.wants_probe.notify_one();
        }
    }

    pub fn read_error(&self) -> Option<(Offset, String)> {
        self.state.lock().read_error.clone()
    }

    pub fn has_ended(&self) -> bool {
        self.agreed.borrow().1
    }

    /// Ends the task, and everything that waits for the queue.
    pub fn end(&self) {
        self.agreed.send_modify(|(_, has_ended)| *has_ended = true);
        self.wake_fetches();
    }

    /// See [`rules`]. Fails when the queue has ended.
    pub fn rules(&self) -> Result<(Rules, bool), ServeError> {
        let image = self.common.context.image();
        if self.has_ended() {
            return Err(self.common.not_leader(self.partition.tp()));
        }
        Ok(rules(&image, &self.group, &self.partition))
    }

    pub fn inspect<T>(&self, look: impl FnOnce(&SharePartition) -> T) -> T {
        look(&self.state.lock().core)
    }

    /// Passes an event to the core, and starts the save that it asks for. Callers outside the task then
    /// [`Queue::wake`] it.
    pub fn change<T>(&self, event: impl FnOnce(&mut SharePartition, Now) -> T) -> T {
        let mut state = self.state.lock();
        let result = event(&mut state.core, self.common.now());
        if state.core.wants_save() && !std::mem::replace(&mut state.is_listed_to_save, true) {
            self.common.saves.add(self.this.clone());
        }
        result
    }

    /// Makes the task look at the queue again.
    pub fn wake(&self) {
        self.events.wake();
    }

    /// Wakes `waiter` once when records are available, or the queue fails.
    pub fn add_fetch(&self, ticket: u64, waiter: &Arc<FetchWaiter>, records: usize) {
        let mut state = self.state.lock();
        state.fetches.insert(ticket, (waiter.clone(), records.max(1)));
        if self.has_ended() {
            waiter.wake();
        } else if state.core.available() > 0 {
            self.wake();
        }
    }

    /// Whether a fetch has not been woken since it was added.
    pub fn has_fetch(&self, ticket: u64) -> bool {
        self.state.lock().fetches.contains_key(&ticket) && !self.has_ended()
    }

    pub fn remove_fetch(&self, ticket: u64) {
        self.state.lock().fetches.remove(&ticket);
    }

    /// Notes that a fetch for so many records has had its turn.
    pub fn withdraw_offer(&self, records: usize) {
        let mut state = self.state.lock();
        state.offered = state.offered.saturating_sub(records);
    }

    fn wake_fetches(&self) {
        std::mem::take(&mut self.state.lock().fetches).values().for_each(|(waiter, _)| waiter.wake());
    }

    /// Saves unless that was done lately, so that the progress has a recent time and does not expire.
    pub fn keep_alive(&self) {
        if self.common.is_lasting() {
            return self.save_time();
        }
        let saved_at_ms = self.state.lock().saved_at_ms;
        if saved_at_ms.is_none_or(|at_ms| self.common.context.now_ms() - at_ms >= KEEP_ALIVE_MS) {
            self.change(|core, _| core.request_save());
        }
    }

    /// Saves unless the progress has a recent time.
    pub fn save_time(&self) {
        let saved_at_ms = self.state.lock().saved_at_ms.unwrap_or(0);
        if self.common.context.now_ms() - saved_at_ms >= SAVE_TIME_MS {
            self.change(|core, _| core.request_save());
        }
    }

    /// Returns the next save. The caller reports its outcome with [`Queue::saved`] or [`Queue::end`].
    pub fn begin_save(&self) -> Option<ShareSave> {
        let mut changes = {
            let mut state = self.state.lock();
            (state.is_listed_to_save, state.saved_at_ms) = (false, Some(self.common.context.now_ms()));
            state.core.begin_save().filter(|_| !self.has_ended())?
        };
        changes.cursor.next_epoch = Some(epoch_before(&self.partition, changes.cursor.next, self.epoch));
        Some(ShareSave {
            group: self.group.clone(),
            partition: self.partition.tp(),
            leader_epoch: self.epoch,
            expected: Some((self.reset, changes.revision)),
            cursor: changes.cursor,
            changes: changes.ranges,
        })
    }

    pub fn saved(&self) {
        let revision = self.change(|core, _| core.saved());
        self.agreed.send_modify(|(agreed, _)| *agreed = revision);
        self.wake();
    }

    /// Waits until a revision is agreed. Returns `false` if the queue ends before that is known.
    pub async fn is_agreed(&self, revision: u64) -> bool {
        let mut agreed = self.agreed.subscribe();
        let last = agreed.wait_for(|(agreed, has_ended)| *agreed >= revision || *has_ended).await;
        last.is_ok_and(|last| last.0 >= revision)
    }

    pub fn status(&self) -> QueueStatus {
        let (offsets, stable_end) = self.partition.offsets_with_stable_end();
        let is_committed = self.rules().is_ok_and(|(_, is_committed)| is_committed);
        let end = if is_committed { stable_end } else { offsets.high_watermark };
        let state = self.state.lock();
        QueueStatus {
            // An operator may have ended the last dead record.
            letters_error: state.letters_error.clone().filter(|_| state.core.dead().next().is_some()),
            ..state.core.status(end, self.common.now())
        }
    }

    /// The queue's task. Runs until the queue ends.
    pub async fn run(self: Arc<Self>, broker: Arc<Broker>) {
        tokio::select! {
            biased;
            _ = self.is_agreed(u64::MAX) => {}
            () = self.serve() => {}
            () = self.probe() => {}
            () = self.write_letters(&broker) => {}
        }
    }

    /// After every event: keeps a record available, and wakes the fetches that have waited longest.
    async fn serve(&self) {
        let mut reported = 0;
        let mut report_at_ms = 0;
        loop {
            self.partition.wake_on_change(&self.events);
            let filled = async { Reader::new(self).await?.fill(1).await }.await;
            let mut sleep_ms = self.offer().into_iter().chain(self.save_open_records()).min();
            if self.inspect(SharePartition::has_timers) {
                self.save_time();
                sleep_ms = Some(sleep_ms.map_or(SAVE_TIME_MS, |ms| ms.min(SAVE_TIME_MS)));
            }
            let removed = self.inspect(|core| core.counters().removed);
            let now_ms = self.common.context.now_ms();
            if removed > reported && now_ms >= report_at_ms {
                let group = &self.group;
                let topic = self.partition.topic();
                let number = self.partition.tp().partition;
                let count = removed - reported;
                tracing::warn!(
                    "{count} records of {topic}/{number} were deleted before group {group} had finished them"
                );
                (reported, report_at_ms) = (removed, now_ms + REPORT_MS);
            }
            match filled {
                Ok(FillOutcome::Complete) => {}
                Ok(FillOutcome::Interrupted) => {
                    tokio::task::yield_now().await;
                    continue;
                }
                Err(_) => {
                    // Each meets the error itself.
                    self.wake_fetches();
                    sleep_ms = Some(READ_RETRY_MS);
                }
            }
            match sleep_ms {
                Some(ms) => _ = tokio::time::timeout(Duration::from_millis(ms), self.events.woken()).await,
                None => self.events.woken().await,
            }
        }
    }

    /// Saves locks, and returns the milliseconds until the next call. As long as progress can expire, it saves
    /// instead that a record waits for a worker.
    fn save_open_records(&self) -> Option<u64> {
        if self.common.is_lasting() {
            return self.change(|core, now| core.save_locks(false, now));
        }
        self.inspect(|core| core.available() > 0).then(|| {
            self.keep_alive();
            KEEP_ALIVE_MS
        })
    }

    /// Makes the reads for which no delivery should wait.
    async fn probe(&self) {
        loop {
            self.wants_probe.notified().await;
            while let Some(offset) = self.inspect(SharePartition::wanted_probe) {
                let read = Box::pin(async { Reader::beside(self).await?.read_open(offset).await });
                if read.await.is_ok() {
                    self.change(|core, _| core.set_readable_from(Offset::ZERO));
                }
                self.wake();
                tokio::time::sleep(PROBE_PAUSE).await;
            }
        }
    }

    /// Wakes as many fetches as the available records suffice for. Returns the milliseconds until the next
    /// call.
    fn offer(&self) -> Option<u64> {
        let state = &mut *self.state.lock();
        let now = self.common.now();
        if state.core.dead().next().is_some() {
            self.has_dead.notify_one();
        }
        if state.core.wanted_probe().is_some() {
            self.wants_probe.notify_one();
        }
        let available = if self.common.is_paused() { 0 } else { state.core.available() };
        if available == 0 || now.monotonic_ms >= state.offered_until_ms {
            state.offered = 0;
        }
        while state.offered < available
            && let Some((_, (waiter, records))) = state.fetches.pop_first()
        {
            state.offered = state.offered.saturating_add(records);
            state.offered_until_ms = now.monotonic_ms + OFFER_MS;
            waiter.wake();
        }
        let offer_ms = (available > 0 && !state.fetches.is_empty()).then_some(OFFER_MS);
        offer_ms.into_iter().chain(state.core.sleep_ms(now)).min()
    }

    async fn write_letters(&self, broker: &Arc<Broker>) {
        loop {
            self.has_dead.notified().await;
            let error = Box::pin(self.write_some_letters(broker)).await.err();
            self.state.lock().letters_error = error.clone();
            if error.is_some() {
                tokio::time::sleep(LETTER_RETRY).await;
            }
            self.wake();
        }
    }

    async fn write_some_letters(&self, broker: &Arc<Broker>) -> Result<(), String> {
        let settings = self.common.context.image().share_settings(&self.group);
        let letters =
            self.read_letters(settings.dead_letter_copy).await.map_err(|error| error.to_string())?;
        let offsets: Vec<Offset> = letters.iter().map(|letter| letter.offset).collect();
        if !letters.is_empty() {
            dead_letters::write(broker, &settings, &self.group, self.partition.tp(), self.reset, letters)
                .await?;
        }
        self.change(|core, _| offsets.into_iter().for_each(|offset| core.letter_written(offset)));
        Ok(())
    }

    async fn read_letters(&self, with_copies: bool) -> Result<Vec<DeadLetter>, ServeError> {
        let mut reader = Reader::beside(self).await?;
        let dead: Vec<_> = self.inspect(|core| core.dead().take(LETTERS_MAX).collect());
        let mut letters = Vec::new();
        let mut bytes = 0;
        let mut is_readable = true;
        for (offset, deliveries, reason) in dead {
            let record = if with_copies {
                reader.record(offset).await?
            } else if is_readable {
                // No letter waits for its checksum alone.
                reader.record(offset).await.inspect_err(|_| is_readable = false).unwrap_or(None)
            } else {
                None
            };
            let checksum = record
                .as_ref()
                .map(|it| letter_checksum(it.timestamp_ms, it.key.as_deref(), it.value.as_deref()));
            let record = record.map(|it| RecordCopy { key: it.key, value: it.value, headers: it.headers });
            if let Some(RecordCopy { key, value, headers }) = &record {
                let texts = headers.iter().flat_map(|header| header.value.iter().chain([&header.key]));
                bytes += texts.chain(key).chain(value).map(|text| text.len()).sum::<usize>();
            }
            letters.push(DeadLetter { offset, deliveries, reason, record, checksum });
            if bytes >= LETTER_BYTES || reader.is_spent() {
                break;
            }
        }
        Ok(letters)
    }
}

/// The leader epoch of the record before `next`. If that is deleted, the `current` one, which ends no
/// earlier.
pub(super) fn epoch_before(partition: &Partition, next: Offset, current: LeaderEpoch) -> LeaderEpoch {
    partition.epoch_at(next.plus(-1)).unwrap_or(current)
}
