//! State that several invariants need: attempts and their outcomes, the first record seen at each offset, the
//! newest agreed metadata on any node, and the state of each partition ([`PartitionLedger`]).
//!
//! The [`LedgerKeeper`] is first in the list of invariants, so that the others find the current step or event
//! in here.
//!
//! The settings of a topic come from the run's plan. Topics of applications are in no plan; for these the
//! agreed configuration counts, with everything that it has ever allowed.
//!
//! If an application deletes a topic and creates another one of the same name, offsets and epochs start anew,
//! and for a while some nodes still have the old topic. The partitions of such a name are not checked.

use super::batch::{self, Batch};
use super::tier_ledger::TierLedger;
use super::transaction_ledger::TransactionLedger;
use super::{Check, Invariant, Observation};
use crate::copies::LostOffsets;
use crate::history::transactions::TransactionStep;
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Session, TopicSettings, Tp};
use crate::observe::{ImageView, LogReadError, Replicas, Role, TopicView};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

pub use super::partition_ledger::{KnownRecord, PartitionLedger, ReplicaState, UncleanElection};

/// Time within which the controller learns the log ends of a node that runs and is unfenced.
const ASKED_WITHIN_US: u64 = 5_000_000;

pub type SharedLedger = Rc<RefCell<Ledger>>;

/// Simulated time, and the number of the event, which orders events within one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    pub us: u64,
    pub seq: u64,
}

impl std::fmt::Display for Moment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:06} s", self.us / 1_000_000, self.us % 1_000_000)
    }
}

#[derive(Clone, Debug)]
pub struct SendAttempt {
    pub session: Session,
    pub tp: Tp,
    pub acks: Acks,
    pub idempotent: bool,
    pub once: bool,
    /// Number of the record's key, in a compacted topic.
    pub key: Option<u32>,
    pub begun: Moment,
    /// `None` while the attempt is open, which means unknown.
    pub ended: Option<(Moment, Outcome<Option<i64>>)>,
    /// Offset at which it was first seen, and the epoch of the last unclean election at that time.
    pub seen_at: Option<(i64, i32)>,
}

/// A record that a reader did not get, with what may explain it.
#[derive(Clone, Copy, Debug)]
pub struct SkippedRecord {
    pub offset: i64,
    pub attempt: Attempt,
    pub key: Option<u32>,
    /// Another record of the same key was sent, and its offset is unknown.
    pub may_be_followed: bool,
}

/// Logs of a partition's replicas at the end of the run, by node. Each begins with the batches that are only
/// remote.
pub type FinalLogs = BTreeMap<u64, Result<(Vec<u8>, Vec<Batch>), LogReadError>>;

#[derive(Debug, Default)]
pub struct Ledger {
    pub now: Moment,
    pub attempts: BTreeMap<Attempt, SendAttempt>,
    pub partitions: BTreeMap<Tp, PartitionLedger>,
    /// Partitions whose replicas or agreed state changed in this step.
    pub touched: BTreeSet<Tp>,
    /// Agreed state with the largest index seen on any node.
    pub newest: Arc<ImageView>,
    /// Whether `newest` changed in this step.
    pub newer: bool,
    lives: BTreeMap<u64, (u64, Option<u64>)>,
    /// For each node, when it was last seen down or fenced.
    absent_us: BTreeMap<u64, u64>,
    last: BTreeMap<u64, Arc<Replicas>>,
    pub deletes: BTreeMap<u64, Tp>,
    /// Each topic's last id, and all settings that it has had.
    topics: BTreeMap<Arc<str>, TopicView>,
    /// Names that more than one topic has had.
    reused: BTreeSet<Arc<str>>,
    pub final_logs: BTreeMap<Tp, FinalLogs>,
    pub transactions: TransactionLedger,
    pub tiers: TierLedger,
    /// Logs may have come through a link, which leaves out markers and aborted records.
    pub has_copies: bool,
}

impl Ledger {
    pub fn partition(&self, tp: &Tp) -> Option<&PartitionLedger> {
        self.partitions.get(tp)
    }

    /// The plan's settings of a topic, otherwise those seen in the metadata.
    fn topic(&self, tp: &Tp) -> TopicView {
        let seen = self.topics.get(&tp.topic).copied().unwrap_or_default();
        match self.partition(tp).and_then(|partition| partition.settings) {
            Some(TopicSettings { compacted, keyed, flush_ack, .. }) => {
                TopicView { compacted, keyed, flushed_late: !flush_ack, ..seen }
            }
            None => seen,
        }
    }

    pub fn is_compacted(&self, tp: &Tp) -> bool {
        self.topic(tp).compacted
    }

    /// Whether an unclean election may have lost the record at this offset, or given the offset to another.
    pub fn is_doubtful(&self, tp: &Tp, offset: i64) -> bool {
        self.partition(tp).is_some_and(|partition| partition.is_doubtful(offset))
    }

    /// Whether an unclean election may have changed the record at this offset, or the outcome of its transaction. An
    /// unknown offset may be any.
    pub fn is_undecided(&self, tp: &Tp, offset: Option<i64>) -> bool {
        let undecided = self.partition(tp).and_then(PartitionLedger::undecided);
        undecided.is_some_and(|range| offset.is_none_or(|offset| range.contains(&offset)))
    }

    /// Whether a fault has destroyed the last good copy of this offset.
    pub fn is_lost(&self, tp: &Tp, offset: i64) -> bool {
        self.partition(tp).is_some_and(|partition| partition.lost.contains(&offset))
    }

    /// The offset below which a replica's final log must be complete. A replica outside the ISR may still be copying,
    /// because the cluster can begin a move at any time. So it is responsible only for the offsets below its own end.
    pub fn complete_below(&self, tp: &Tp, node: u64, batches: &[Batch]) -> i64 {
        if self.newest.partitions.get(tp).is_some_and(|agreed| agreed.isr.contains(&node)) {
            return i64::MAX;
        }
        batches.last().map_or(0, |batch| batch.last + 1)
    }

    /// Whether the partition may have offsets without a record.
    pub fn has_gaps(&self, tp: &Tp) -> bool {
        let topic = self.topic(tp);
        topic.compacted || topic.keyed || self.has_copies
    }

    /// Whether records may be acknowledged before they are flushed.
    pub fn is_flushed_late(&self, tp: &Tp) -> bool {
        self.topic(tp).flushed_late
    }

    /// Updates everything from the state after a step. Unchanged parts cost only a comparison.
    pub(super) fn observe(&mut self, seen: &Observation<'_>) {
        self.now.us = seen.now_us;
        self.touched.clear();
        self.observe_metadata(seen);
        self.tiers.observe(self.newer.then_some(&self.newest));
        self.touched.extend(self.tiers.changed.iter().cloned());
        let gone: Vec<u64> = self.lives.keys().filter(|id| !seen.nodes.contains_key(id)).copied().collect();
        for node in gone {
            self.lose_node(node);
        }
        for (node, view) in seen.nodes {
            let life = (view.life, view.broker_epoch);
            if self.lives.get(node) != Some(&life) {
                if self.lives.get(node).is_some_and(|known| known.0 != view.life) {
                    self.lose_node(*node);
                }
                self.lives.insert(*node, life);
                self.last.insert(*node, Arc::default());
            }
            if self
                .last
                .get(node)
                .is_none_or(|last| !Arc::ptr_eq(last, &view.replicas) && *last != view.replicas)
            {
                self.observe_replicas(*node, life, &view.replicas);
            }
        }
        self.touched.retain(|tp| !self.reused.contains(&tp.topic));
        let serving = self.observe_serving_nodes(seen);
        for tp in self.touched.clone() {
            let partition = self.partitions.get_mut(&tp).expect("what is touched is known");
            let rotten = seen.nodes.values().filter(|view| view.rotten && view.replicas.contains_key(&tp));
            partition.bad_disks.extend(rotten.map(|view| view.node));
            partition.allows_unclean |= self.newest.unclean_topics.contains(&tp.topic);
            partition.update(self.now, &serving);
            if let Some(dropped) = self.tiers.dropped_below.get(&tp) {
                partition.deletable_below = partition.deletable_below.max(*dropped);
            }
            match self.tiers.partitions.get(&tp) {
                Some(tiered) => partition.permit_remote_retention(&tp, tiered, &self.tiers, seen),
                None => partition.permit_retention(&tp, seen),
            }
        }
    }

    /// Returns the nodes that have been in service for [`ASKED_WITHIN_US`].
    fn observe_serving_nodes(&mut self, seen: &Observation<'_>) -> BTreeSet<u64> {
        let mut serving = BTreeSet::new();
        for (node, broker) in &self.newest.brokers {
            let is_registered =
                seen.nodes.get(node).is_some_and(|view| view.broker_epoch == Some(broker.epoch));
            let absent_us = self.absent_us.entry(*node).or_insert(seen.now_us);
            if broker.fenced || !is_registered {
                *absent_us = seen.now_us;
            } else if seen.now_us >= *absent_us + ASKED_WITHIN_US {
                serving.insert(*node);
            }
        }
        serving
    }

    /// Records in this range that were seen and that nothing allows to disappear. A reader that skips them
    /// has lost them, unless a later record of their key turns up.
    pub fn skipped_records(&self, tp: &Tp, from: i64, to: i64) -> Vec<SkippedRecord> {
        let Some(partition) = self.partition(tp) else { return Vec::new() };
        let from = from.max(partition.deletable_below);
        let known_records = partition.known_records.range(from..to.max(from));
        let kept = known_records.filter_map(|(offset, sight)| {
            let key = self.attempts.get(&sight.attempt).and_then(|sent| sent.key);
            let may_be_followed = partition.may_be_followed(sight.attempt, key);
            let passed = SkippedRecord { offset: *offset, attempt: sight.attempt, key, may_be_followed };
            (!partition.may_be_compacted(*offset, key) && !partition.may_be_gone(*offset)).then_some(passed)
        });
        kept.collect()
    }

    fn observe_metadata(&mut self, seen: &Observation<'_>) {
        let newest = seen.nodes.values().map(|view| &view.image).max_by_key(|image| image.index);
        self.newer = newest.is_some_and(|image| image.index > self.newest.index);
        let Some(newest) = newest.filter(|_| self.newer) else { return };
        for (tp, agreed) in &newest.partitions {
            let known = self.newest.partitions.get(tp);
            if known.is_none_or(|known| !Arc::ptr_eq(known, agreed) && known != agreed) {
                let partition = self.partitions.entry(tp.clone()).or_default();
                partition.before = partition.agreed.replace(agreed.clone());
                self.touched.insert(tp.clone());
            }
        }
        for (name, topic) in &newest.topics {
            let Some(known) = self.topics.get_mut(name) else {
                self.topics.insert(name.clone(), *topic);
                continue;
            };
            if known.id != topic.id {
                self.reused.insert(name.clone());
            }
            *known = TopicView {
                id: topic.id,
                compacted: known.compacted || topic.compacted,
                keyed: known.keyed || topic.keyed,
                flushed_late: known.flushed_late || topic.flushed_late,
            };
        }
        self.newest = newest.clone();
    }

    fn lose_node(&mut self, node: u64) {
        self.lives.remove(&node);
        for tp in self.last.remove(&node).unwrap_or_default().keys() {
            self.lose_replica(node, tp.clone());
        }
    }

    fn lose_replica(&mut self, node: u64, tp: Tp) {
        if let Some(seen) =
            self.partitions.get_mut(&tp).and_then(|partition| partition.replicas.get_mut(&node))
        {
            seen.live = false;
            seen.gone_us = Some(self.now.us);
            self.touched.insert(tp);
        }
    }

    fn observe_replicas(
        &mut self,
        node: u64,
        (life, broker_epoch): (u64, Option<u64>),
        replicas: &Arc<Replicas>,
    ) {
        let last = self.last.insert(node, replicas.clone()).unwrap_or_default();
        for tp in last.keys().filter(|tp| !replicas.contains_key(tp)) {
            self.lose_replica(node, tp.clone());
        }
        for (tp, view) in &**replicas {
            if last.get(tp) == Some(view) {
                continue;
            }
            let flushed_late = self.is_flushed_late(tp);
            let partition = self.partitions.entry(tp.clone()).or_default();
            let known = partition.replicas.get(&node);
            if view.log_start > known.map_or(0, |seen| seen.view.log_end) {
                // Local retention must not cost a new replica its knowledge of producers.
                let deleted = self.tiers.partitions.get(tp).map_or(i64::MAX, |tiered| tiered.kept_from);
                partition.begun_at.insert(node, view.log_start.min(deleted));
            }
            if let (Role::Leader { .. }, Some(start)) = (view.role, partition.begun_at.get(&node)) {
                partition.skipped_below = partition.skipped_below.max(*start);
            }
            // A log that begins anew at the remote end lacks no record while that step is not flushed: after a
            // power loss, it is repeated.
            let remote_end = self.tiers.partitions.get(tp).map_or(0, |tiered| tiered.view.end());
            let on_disk = if flushed_late { view.log_end } else { view.flushed_end };
            let held = on_disk.max(view.log_start.min(remote_end));
            let max_held = known.map_or(0, |seen| seen.max_held).max(held);
            let found_before = known.and_then(|seen| seen.damaged_end);
            let damaged_end = view.damaged.then(|| found_before.unwrap_or(view.log_end));
            // Records that were on their way to the disk when the damage was found may still be flushed and
            // acknowledged.
            let countable_end = match (known, damaged_end) {
                (Some(seen), Some(end)) => seen.countable_end.max(held.min(end)),
                _ => held,
            };
            // The leader chosen by an unclean election is alone in the ISR and regards its whole log as
            // visible, which proves nothing about the old history.
            let after_unclean = partition.agreed.as_ref().is_some_and(|agreed| {
                agreed.unclean_epoch > partition.unclean.epoch
                    && matches!(view.role, Role::Leader { epoch } if epoch >= agreed.unclean_epoch)
            });
            let visible = if after_unclean { 0 } else { view.high_watermark };
            let visible_end = known.map_or(0, |seen| seen.visible_end).max(visible).min(view.log_end);
            let end_before_leading = match known.filter(|seen| seen.life == life) {
                Some(seen) if matches!(view.role, Role::Leader { .. }) && seen.view.role == view.role => {
                    seen.end_before_leading
                }
                Some(seen) if matches!(view.role, Role::Leader { .. }) => seen.view.log_end.min(view.log_end),
                _ => view.log_end,
            };
            let seen = ReplicaState {
                life,
                view: view.clone(),
                live: true,
                gone_us: None,
                broker_epoch,
                held,
                countable_end,
                damaged_end,
                max_held,
                visible_end,
                end_before_leading,
            };
            partition.replicas.insert(node, seen);
            self.touched.insert(tp.clone());
        }
    }

    fn event(&mut self, event: &Event) {
        self.now = Moment { us: event.at_us, seq: self.now.seq + 1 };
        let now = self.now;
        match &event.kind {
            EventKind::Topic { topic, settings } => {
                for partition in 0..settings.partitions {
                    let tp = Tp { topic: topic.clone(), partition };
                    self.partitions.entry(tp).or_default().settings = Some(*settings);
                }
            }
            EventKind::Send { session, attempt, tp, acks, idempotent, once, key } => {
                let sent = SendAttempt {
                    session: *session,
                    tp: tp.clone(),
                    acks: *acks,
                    idempotent: *idempotent,
                    once: *once,
                    key: *key,
                    begun: now,
                    ended: None,
                    seen_at: None,
                };
                if let Some(key) = key {
                    let partition = self.partitions.entry(tp.clone()).or_default();
                    partition.unplaced.entry(*key).or_default().insert(*attempt);
                }
                self.attempts.insert(*attempt, sent);
            }
            EventKind::Sent { session, attempt, outcome } => self.sent(*session, *attempt, outcome),
            EventKind::Read { session, tp, offset, leader_epoch, attempt, checksum } => {
                let partition = self.partitions.entry(tp.clone()).or_default();
                if partition.unclean.epoch > 0
                    && (partition.unclean.unsettled || *leader_epoch < partition.unclean.epoch)
                {
                    return;
                }
                partition.prove(offset + 1, || format!("{session:?} read offset {offset} at {now}"));
                let Some(attempt) = *attempt else { return };
                let sight = KnownRecord {
                    attempt,
                    checksum: Some(*checksum),
                    leader_epoch: Some(*leader_epoch),
                    at: now,
                    by: *session,
                };
                let known = partition.known_records.entry(*offset).or_insert(sight);
                if known.attempt == attempt && known.checksum.is_none() {
                    (known.checksum, known.leader_epoch) = (Some(*checksum), Some(*leader_epoch));
                }
                let history = partition.unclean.epoch;
                if let Some(sent) = self.attempts.get_mut(&attempt) {
                    partition.observe_key(*offset, sent.key);
                    partition.place(attempt, sent.key);
                    sent.observe_at(*offset, history);
                }
            }
            EventKind::EndRead { session, tp, latest: true, offset, asked_us } => {
                let partition = self.partitions.entry(tp.clone()).or_default();
                if partition.is_current(Moment { us: *asked_us, seq: 0 }) {
                    partition.prove(*offset, || format!("{session:?} was told the end {offset} at {now}"));
                }
            }
            EventKind::DeleteRecords { delete, tp, before, .. } => {
                let partition = self.partitions.entry(tp.clone()).or_default();
                // Counts from the start of the request, whatever its outcome. A negative offset means the
                // high watermark.
                let before = if *before < 0 { i64::MAX } else { *before };
                partition.deletable_below = partition.deletable_below.max(before);
                self.deletes.insert(*delete, tp.clone());
            }
            EventKind::DeletedRecords { delete, outcome: Outcome::Acknowledged(start), .. } => {
                if let Some(partition) = self.deletes.get(delete).and_then(|tp| self.partitions.get_mut(tp)) {
                    partition.deletable_below = partition.deletable_below.max(*start);
                }
            }
            EventKind::Transactional { session, step } => {
                if let TransactionStep::StableEnd { tp, offset: end, .. }
                | TransactionStep::Read { tp, range: Range { end, .. }, .. } = step
                    && let Some(partition) = self.partitions.get_mut(tp)
                {
                    partition.observe_stable_end(*end);
                }
                let undecided = |tp: &Tp| self.partitions.get(tp).and_then(PartitionLedger::undecided);
                self.transactions.step(*session, step, now, undecided);
            }
            _ => {}
        }
    }

    fn sent(&mut self, session: Session, attempt: Attempt, outcome: &Outcome<Option<i64>>) {
        let now = self.now;
        let Some(sent) = self.attempts.get_mut(&attempt) else { return };
        sent.ended = Some((now, outcome.clone()));
        if matches!(outcome, Outcome::Failed(_))
            && let Some(partition) = self.partitions.get_mut(&sent.tp)
        {
            partition.place(attempt, sent.key);
        }
        let Outcome::Acknowledged(Some(offset)) = *outcome else { return };
        let partition = self.partitions.entry(sent.tp.clone()).or_default();
        // A record acknowledged with acks=leader may vanish, so its offset proves nothing.
        if sent.acks != Acks::All || !partition.is_current(sent.begun) {
            return;
        }
        partition.prove(offset + 1, || format!("{attempt:?} was acknowledged at offset {offset} at {now}"));
        partition.promised.entry(offset).or_insert(attempt);
        let sight = KnownRecord { attempt, checksum: None, leader_epoch: None, at: now, by: session };
        partition.known_records.entry(offset).or_insert(sight);
        partition.observe_key(offset, sent.key);
        partition.place(attempt, sent.key);
        sent.observe_at(offset, partition.unclean.epoch);
    }

    /// Reads and parses the log of every replica.
    fn read_logs(&mut self, seen: &Observation<'_>) {
        for (tp, agreed) in &self.newest.partitions {
            if self.reused.contains(&tp.topic) {
                continue;
            }
            let final_logs = self.final_logs.entry(tp.clone()).or_default();
            for node in &agreed.replicas {
                let Some(view) = seen.nodes.get(node) else { continue };
                let parsed = view.logs.read(tp).and_then(|mut bytes| {
                    if let Some((tiered, replica)) = self.tiers.partitions.get(tp).zip(view.replicas.get(tp))
                    {
                        bytes = tiered.whole_log(replica.log_start, &bytes);
                    }
                    let batches = batch::parse(&bytes).map_err(LogReadError::Failed)?;
                    Ok((bytes, batches))
                });
                final_logs.insert(*node, parsed);
            }
        }
    }
}

impl SendAttempt {
    fn observe_at(&mut self, offset: i64, history: i32) {
        if self.seen_at.is_none_or(|(_, of)| of != history) {
            self.seen_at = Some((offset, history));
        }
    }
}

/// Updates the [`Ledger`] for the other invariants.
pub struct LedgerKeeper(pub SharedLedger);

impl Invariant for LedgerKeeper {
    fn name(&self) -> &'static str {
        "ledger"
    }

    fn event(&mut self, event: &Event) -> Check {
        self.0.borrow_mut().event(event);
        Ok(())
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        self.0.borrow_mut().observe(seen);
        Ok(())
    }

    fn excuse(&mut self, lost: &LostOffsets) {
        for (tp, partition) in &mut self.0.borrow_mut().partitions {
            partition.lost = lost.get(tp).cloned().unwrap_or_default();
        }
    }

    fn doubtful(&self, tp: &Tp) -> Option<Range<i64>> {
        self.0.borrow().partition(tp)?.doubtful()
    }

    fn finish(&mut self, seen: &Observation<'_>) -> Check {
        self.0.borrow_mut().read_logs(seen);
        Ok(())
    }
}
