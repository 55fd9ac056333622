//! The jobs of a work queue and their deliveries, for I43 to I48.
//!
//! The oracle does not look into a leader's memory. It knows that a record was locked between a request and
//! its response, and in which leader epoch: from the receipt, or else from the leaders that ran meanwhile.

use super::Observation;
use super::ledger::Ledger;
use crate::history::queues::{Decision, Delivery, GroupSettings, Job, QueueStep};
use crate::history::{Attempt, Outcome, Tp};
use crate::observe::{ImageView, ProgressView, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// The error of times in the history, which are those of whole steps.
pub const SLACK_US: u64 = 20_000;

/// One delivery, and all that its worker has done with it.
#[derive(Debug)]
pub struct DeliveryState {
    pub call: u64,
    pub group: GroupSettings,
    pub delivery: Delivery,
    pub job: Job,
    /// The times of the request and of its response.
    pub during_us: Range<u64>,
    /// The leader epochs in which it may have happened.
    pub epochs: RangeInclusive<i32>,
    /// Its locks. Each began at `start` or earlier, and ended at `end` or later.
    pub locks_us: Vec<Range<u64>>,
    /// The decisions that were sent, each with its time and whether it was refused for certain.
    pub decisions: Vec<(Decision, u64, bool)>,
    /// The time of the first acknowledged accept, and the newest leader epoch then.
    pub accepted: Option<(u64, i32)>,
    /// The time and the delay of the release that is known to have ended its lock.
    pub released: Option<(u64, Option<u64>)>,
}

impl DeliveryState {
    /// The leader epoch, if only one is possible.
    pub fn epoch(&self) -> Option<i32> {
        Some(*self.epochs.start()).filter(|first| first == self.epochs.end())
    }

    /// Whether a leader may have carried out this decision.
    pub fn may_have(&self, wanted: Decision) -> bool {
        self.decisions.iter().any(|(decision, _, is_refused)| *decision == wanted && !is_refused)
    }

    fn add_lock(&mut self, asked_us: u64, now_us: u64) {
        self.locks_us.push(now_us..asked_us + self.group.lock_ms * 1000 - SLACK_US);
    }

    fn send(&mut self, decision: Decision, now_us: u64) {
        self.decisions.push((decision, now_us, false));
        if decision != Decision::Renew {
            self.locks_us.iter_mut().for_each(|lock| lock.end = lock.end.min(now_us));
        }
    }

    /// Handles the success of the last decision.
    fn confirm(&mut self, now_us: u64, newest_epoch: i32) {
        let Some((&(decision, asked_us, _), earlier)) = self.decisions.split_last() else { return };
        if decision == Decision::Accept {
            self.accepted.get_or_insert((now_us, newest_epoch));
        }
        if earlier.iter().any(|(decision, ..)| *decision != Decision::Renew) {
            return;
        }
        // A member loses its locks with its connection, so only a success shows how long it had one.
        let is_member = self.delivery.leader_epoch.is_none();
        if is_member {
            self.locks_us.push(self.during_us.end..asked_us);
        }
        let is_in_time = is_member || now_us + SLACK_US < self.during_us.start + self.group.lock_ms * 1000;
        match decision {
            _ if self.epoch() != Some(newest_epoch) => {}
            Decision::Renew => self.add_lock(asked_us, now_us),
            Decision::Release { delay_ms } if is_in_time => self.released = Some((asked_us, delay_ms)),
            _ => {}
        }
    }
}

impl std::fmt::Display for DeliveryState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let DeliveryState { call, group, delivery: Delivery { tp, offset, .. }, job, epochs, .. } = self;
        let attempt = job.attempt.0;
        let group = group.name;
        write!(f, "attempt {attempt} at offset {offset} of {tp} ")?;
        write!(f, "(request {call} of group {group}, leader epochs {epochs:?})")
    }
}

/// The observations of one partition.
#[derive(Debug, Default)]
pub struct PartitionState {
    /// The jobs whose offsets a client was told.
    pub jobs: BTreeMap<i64, Job>,
    /// The jobs that only the winner of an unclean election may have had.
    pub strays: BTreeSet<Attempt>,
    /// The last time at which a replica led in each epoch.
    led_until_us: BTreeMap<i32, u64>,
    /// The highest log start of any replica so far.
    log_start: i64,
}

/// A record that the metadata has listed as open.
#[derive(Clone, Copy, Debug)]
pub struct OpenRecord {
    pub since_us: u64,
    /// The highest count of deliveries that it had there.
    pub deliveries: u32,
}

#[derive(Debug, Default)]
pub struct QueueLedger {
    pub groups: Vec<GroupSettings>,
    pub newest: Arc<ImageView>,
    pub jobs: BTreeMap<Attempt, Job>,
    /// The transactions whose producers have asked for a commit.
    pub commits: BTreeSet<u64>,
    pub partitions: BTreeMap<Tp, PartitionState>,
    /// By call number.
    pub deliveries: BTreeMap<u64, DeliveryState>,
    /// The replicas of the partitions, which bound the offsets that an unclean election may have changed.
    pub logs: Ledger,
    calls: BTreeMap<(&'static str, Attempt), Vec<u64>>,
    opened: BTreeMap<(Arc<str>, Tp), BTreeMap<i64, OpenRecord>>,
}

impl QueueLedger {
    pub fn new(groups: Vec<GroupSettings>) -> QueueLedger {
        QueueLedger { groups, ..QueueLedger::default() }
    }

    /// Returns whether the metadata has changed.
    pub fn observe(&mut self, seen: &Observation<'_>) -> bool {
        self.logs.observe(seen);
        for (tp, state) in &mut self.partitions {
            for replica in seen.nodes.values().filter_map(|view| view.replicas.get(tp)) {
                state.log_start = state.log_start.max(replica.first_offset);
                if let Role::Leader { epoch } = replica.role {
                    state.led_until_us.insert(epoch, seen.now_us);
                }
            }
        }
        let newest = seen.nodes.values().map(|view| &view.image).max_by_key(|image| image.index);
        let Some(newest) = newest.filter(|image| image.index > self.newest.index) else { return false };
        self.observe_open_records(newest, seen.now_us);
        for (tp, state) in &mut self.partitions {
            let unclean_epoch = |image: &ImageView| image.partitions.get(tp).map_or(0, |it| it.unclean_epoch);
            let before = unclean_epoch(&self.newest);
            if unclean_epoch(newest) > before {
                let shared: BTreeSet<_> = state.jobs.values().map(|job| job.attempt).collect();
                state.strays.extend(self.jobs.keys().filter(|job| before > 0 || !shared.contains(*job)));
            }
        }
        self.newest = newest.clone();
        true
    }

    pub fn observe_open_records(&mut self, image: &ImageView, now_us: u64) {
        for (queue, progress) in &image.queues {
            let opened = self.opened.entry(queue.clone()).or_default();
            for (range, deliveries) in progress.open.iter().cloned() {
                for offset in range {
                    let open = opened.entry(offset).or_insert(OpenRecord { since_us: now_us, deliveries });
                    open.deliveries = open.deliveries.max(deliveries);
                }
            }
        }
    }

    /// Notes a step. The delivery of a record that nobody has sent is left out.
    pub fn step(&mut self, step: &QueueStep, now_us: u64) {
        match step {
            QueueStep::Send(job) => {
                self.partitions.entry(job.tp.clone()).or_default();
                self.jobs.insert(job.attempt, job.clone());
            }
            QueueStep::Written { attempt, offset } => self.place(*attempt, *offset),
            QueueStep::Commit { transaction } => _ = self.commits.insert(*transaction),
            QueueStep::Received { call, group, asked_us, delivery, .. } => {
                self.receive(*call, group, delivery.clone(), *asked_us..now_us);
            }
            QueueStep::Acknowledge { call, decision } => self.delivery(*call).send(*decision, now_us),
            QueueStep::Acknowledged { call, outcome, .. } => {
                let newest_epoch = self.epoch(&self.deliveries[call].job.tp);
                let state = self.delivery(*call);
                match (outcome, state.decisions.last_mut()) {
                    (Outcome::Acknowledged(()), _) => state.confirm(now_us, newest_epoch),
                    (Outcome::Failed(_), Some((_, _, is_refused))) => *is_refused = true,
                    _ => {}
                }
            }
        }
    }

    fn delivery(&mut self, call: u64) -> &mut DeliveryState {
        self.deliveries.get_mut(&call).expect("the worker has received it")
    }

    fn place(&mut self, attempt: Attempt, offset: i64) {
        let job = &self.jobs[&attempt];
        self.partitions.entry(job.tp.clone()).or_default().jobs.insert(offset, job.clone());
    }

    fn receive(&mut self, call: u64, group: &str, delivery: Delivery, during_us: Range<u64>) {
        let job = delivery.attempt.and_then(|attempt| self.jobs.get(&attempt));
        let Some(job) = job.filter(|job| job.tp == delivery.tp).cloned() else { return };
        let group = *self.groups.iter().find(|known| known.name == group).expect("the plan has the group");
        self.place(job.attempt, delivery.offset);
        if group.read_committed
            && let Some(partition) = self.logs.partitions.get_mut(&job.tp)
        {
            partition.observe_stable_end(delivery.offset + 1);
        }
        self.calls.entry((group.name, job.attempt)).or_default().push(call);
        let mut leaders = self.partitions[&job.tp].led_until_us.iter();
        let oldest = leaders.find(|(_, until_us)| **until_us + SLACK_US >= during_us.start);
        let possible = oldest.map_or(0, |(epoch, _)| *epoch)..=self.epoch(&job.tp);
        let epochs = delivery.leader_epoch.map_or(possible, |epoch| epoch..=epoch);
        let (locks_us, decisions, accepted, released) = Default::default();
        let mut state = DeliveryState {
            call,
            group,
            delivery,
            job,
            during_us,
            epochs,
            locks_us,
            decisions,
            accepted,
            released,
        };
        if state.delivery.leader_epoch.is_some() {
            state.add_lock(state.during_us.start, state.during_us.end);
        }
        self.deliveries.insert(call, state);
    }

    /// All deliveries of a job to a group.
    pub fn of_job(&self, group: &'static str, job: Attempt) -> impl Iterator<Item = &DeliveryState> + Clone {
        self.calls.get(&(group, job)).into_iter().flatten().map(|call| &self.deliveries[call])
    }

    /// All deliveries of the record of `one` to its group. After an unclean election, a retry of its producer may have
    /// stored the same job at another offset too.
    pub fn of_record<'a>(
        &'a self,
        one: &'a DeliveryState,
    ) -> impl Iterator<Item = &'a DeliveryState> + Clone {
        let partition = self.logs.partition(&one.job.tp);
        self.of_job(one.group.name, one.job.attempt).filter(move |other| {
            let first = other.delivery.offset.min(one.delivery.offset);
            other.delivery.offset == one.delivery.offset
                || partition.is_none_or(|partition| !partition.may_precede_election(first))
        })
    }

    /// Whether an unclean election may have lost the job at this offset, or changed the outcome of its transaction.
    pub fn is_undecided(&self, job: &Job, offset: i64) -> bool {
        if job.transaction.is_some() {
            self.logs.is_undecided(&job.tp, Some(offset))
        } else {
            self.logs.is_doubtful(&job.tp, offset)
        }
    }

    /// The other deliveries that are known to have the group, the partition and the leader epoch of `one`.
    pub fn beside<'a>(&'a self, one: &'a DeliveryState) -> impl Iterator<Item = &'a DeliveryState> {
        let epoch = one.epoch();
        self.deliveries.values().filter(move |other| {
            (other.job.tp.partition == one.job.tp.partition && other.call != one.call)
                && (epoch.is_some() && other.epoch() == epoch)
                && other.group.name == one.group.name
        })
    }

    /// The newest leader epoch.
    pub fn epoch(&self, tp: &Tp) -> i32 {
        self.newest.partitions.get(tp).map_or(0, |agreed| agreed.leader_epoch)
    }

    pub fn progress(&self, group: &str, tp: &Tp) -> Option<&ProgressView> {
        self.newest.queues.get(&(group.into(), tp.clone()))
    }

    pub fn opened(&self, group: &str, tp: &Tp, offset: i64) -> Option<OpenRecord> {
        self.opened.get(&(group.into(), tp.clone()))?.get(&offset).copied()
    }

    /// Whether retention or compaction may have removed a job from some replica.
    pub fn may_be_removed(&self, job: &Job, offset: i64) -> bool {
        let partition = &self.partitions[&job.tp];
        let is_compacted = self.newest.topics.get(&job.tp.topic).is_some_and(|topic| topic.compacted);
        let is_later =
            |other: &Job| partition.jobs.range(..=offset).all(|(_, it)| it.attempt != other.attempt);
        let mut of_key = self.jobs.values().rev().filter(|other| other.key == job.key && other.tp == job.tp);
        offset < partition.log_start || is_compacted && of_key.any(is_later)
    }
}
