//! The oracle's state of one partition: the last observed state of each replica, the first record seen at each offset,
//! and bounds of the true high watermark.
//!
//! The oracle bounds the true high watermark of a partition from both sides:
//! * `ceiling`: the high watermark was never above it. This is the best value so far of the smallest flushed
//!   end in the ISR (in the ELR if the ISR is empty) of the newest agreed state. A leader's maximal ISR
//!   contains the agreed ISR (I9), every member flushes before it acknowledges, and committed records are not
//!   truncated, so a correct leader never shows more. A replica that is down or damaged counts with what it
//!   had, because its acknowledgement stands.
//! * `proven`: the high watermark has reached it, because a client was told so by an acknowledgement with
//!   acks=all, a record read or a latest offset.
//!
//! An unclean election starts a new history of its partition. The new leader keeps its log, so acknowledged
//! records that it knew to be visible stay binding; those above are void. Responses count again once all
//! leaders of older epochs have stopped ([`PartitionLedger::unclean`]).
//!
//! Damage voids only the records that have no good [copy](crate::copies), even if it leads to an unclean election. If the
//! end of a log is lost without a trace, the next leader starts a new history too, although the cluster cannot know.
//!
//! Either way, only some offsets are *doubtful*: from the first that the new leader may lack, up to the last that a replica
//! had before all leaders of older epochs had stopped. All histories agree below them, and only the new one exists above.
//! For transactions, the doubt begins at a stable end whose markers the new leader has. In a compacted topic, a doubtful
//! record may have replaced the earlier records of its key, so these are void too.
//!
//! Retention may raise the log start of a replica only if it still has as many bytes as the topic must keep.
//! Followers adopt that log start. In a tiered partition, both tiers count and the log start is the agreed one.
//!
//! Queues, backups and tiered reads have the same exceptions for an unclean election. A dead-letter topic may lack as
//! many records as the election can have cut.

use super::ledger::Moment;
use super::tier_ledger::{TierLedger, TieredPartition};
use super::{Observation, batch};
use crate::history::{Attempt, Session, TopicSettings, Tp};
use crate::observe::{PartitionView, ReplicaView, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// `crash.election.wait.ms`: after this time, a replica leads although no other log was compared with its own.
pub(crate) const CRASH_WAIT_US: u64 = 30_000_000;

/// First record seen at an offset.
#[derive(Clone, Debug)]
pub struct KnownRecord {
    pub attempt: Attempt,
    /// `None` if it was first seen through an acknowledgement.
    pub checksum: Option<u32>,
    pub leader_epoch: Option<i32>,
    pub at: Moment,
    pub by: Session,
}

/// Last observed state of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaState {
    pub life: u64,
    pub view: ReplicaView,
    /// Whether its node is running.
    pub live: bool,
    /// When it was seen to be gone, unless it is live.
    pub gone_us: Option<u64>,
    pub broker_epoch: Option<u64>,
    /// End of the records that count as stored: the flushed end, or the log end if the topic does not wait
    /// for the disk. (A new log is flushed in that mode too, but nobody waits for it.)
    pub held: i64,
    /// `held` when the replica was last undamaged, plus records that were on their way to its disk then.
    pub countable_end: i64,
    /// Log end when damage was first seen; nothing is appended after that.
    pub damaged_end: Option<i64>,
    /// Largest `held` so far.
    pub max_held: i64,
    /// Everything below was visible as far as this replica knew, and has stayed in its log since.
    pub visible_end: i64,
    /// The log end, without what it has appended as the leader of its current epoch.
    pub end_before_leading: i64,
}

#[derive(Clone, Debug, Default)]
pub struct UncleanElection {
    /// Leader epoch of the last unclean election, 0 if there was none.
    pub epoch: i32,
    /// A leader of an older epoch may still be running.
    pub unsettled: bool,
    /// Since when none is.
    pub settled: Option<Moment>,
    /// Acknowledged records below this offset stay binding.
    pub kept: i64,
    /// Number of unclean elections so far.
    pub count: i64,
}

#[derive(Clone, Debug, Default)]
pub struct PartitionLedger {
    pub settings: Option<TopicSettings>,
    pub agreed: Option<Arc<PartitionView>>,
    /// The agreed state before the current one.
    pub before: Option<Arc<PartitionView>>,
    pub replicas: BTreeMap<u64, ReplicaState>,
    pub ceiling: i64,
    pub proven: i64,
    pub proof: String,
    /// Upper bound of the log start: records below may have been deleted.
    pub deletable_below: i64,
    /// For each node, the offset at which its replica has begun without having had the records before it.
    pub begun_at: BTreeMap<u64, i64>,
    /// The highest of these offsets among the replicas that have led since.
    pub skipped_below: i64,
    pub unclean: UncleanElection,
    /// The doubtful offsets of all unclean elections, and the end of the old history. `None`: there was none.
    doubtful: Option<Range<i64>>,
    /// The transactions of all records below this offset have their markers below the doubtful offsets.
    decided_end: i64,
    /// The highest stable end that a reader was told at each value of `ceiling`, before the first unclean election.
    stable_ends: BTreeMap<i64, i64>,
    /// For each node, the end of the records that it has had as a member of the ISR or the ELR, and has kept since.
    member_ends: BTreeMap<u64, i64>,
    /// Its topic has allowed unclean elections at some time.
    pub allows_unclean: bool,
    /// Nodes that have had a replica on a damaged disk.
    pub bad_disks: BTreeSet<u64>,
    /// Offsets whose last good copy a fault has destroyed.
    pub lost: BTreeSet<i64>,
    /// The last epoch whose leader was seen to lead.
    led_epoch: i32,
    /// Time since which no leader was seen to lead.
    leaderless_us: Option<u64>,
    /// First record seen at each offset, in the current history.
    pub known_records: BTreeMap<i64, KnownRecord>,
    /// Attempts acknowledged with acks=all, by offset.
    pub promised: BTreeMap<i64, Attempt>,
    /// Offset of the last known record of each key, in a compacted topic.
    pub latest: BTreeMap<u32, i64>,
    /// The key of each known record, in a compacted topic.
    keys: BTreeMap<i64, u32>,
    /// Attempts of each key whose offset is unknown, in a compacted topic.
    pub unplaced: BTreeMap<u32, BTreeSet<Attempt>>,
}

impl PartitionLedger {
    /// Whether the partition has had no unclean election.
    fn is_clean(&self) -> bool {
        self.unclean.epoch == 0
    }

    /// The offsets that an unclean election may have lost or given to other records. `None`: there was none.
    pub fn doubtful(&self) -> Option<Range<i64>> {
        self.doubtful.clone()
    }

    /// Like [`Self::doubtful`], with the records before them whose transaction may have lost its marker.
    pub fn undecided(&self) -> Option<Range<i64>> {
        Some(self.decided_end..self.doubtful.as_ref()?.end)
    }

    /// Whether an unclean election may have lost the record at this offset, or given the offset to another.
    pub fn is_doubtful(&self, offset: i64) -> bool {
        self.doubtful.as_ref().is_some_and(|range| range.contains(&offset))
    }

    /// Whether the record at this offset may have been written before an unclean election had settled.
    pub fn may_precede_election(&self, offset: i64) -> bool {
        self.doubtful.as_ref().is_some_and(|range| offset < range.end)
    }

    /// The most records that unclean elections can have lost. Each may have used the same offsets again.
    pub fn lost_records_max(&self) -> i64 {
        self.doubtful.as_ref().map_or(0, |range| (range.end - 1 - range.start) * self.unclean.count)
    }

    pub(super) fn observe_stable_end(&mut self, end: i64) {
        if self.is_clean() {
            let highest = self.stable_ends.entry(self.ceiling).or_default();
            *highest = end.max(*highest);
        }
    }

    /// Starts a new history, which is equal to the old one below `intact_end`.
    fn begin_history(&mut self, epoch: i32, kept: i64, intact_end: i64) {
        let count = self.unclean.count + 1;
        self.unclean = UncleanElection { epoch, unsettled: true, settled: None, kept, count };
        let doubtful = self.doubtful.get_or_insert(intact_end..intact_end);
        doubtful.start = doubtful.start.min(intact_end);
        self.decided_end = self.stable_ends.range(..=doubtful.start).map(|(_, end)| *end).max().unwrap_or(0);
    }

    /// Whether the response to a request sent at `asked` concerns the current history.
    pub fn is_current(&self, asked: Moment) -> bool {
        self.unclean.epoch == 0 || self.unclean.settled.is_some_and(|since| asked >= since)
    }

    pub(super) fn prove(&mut self, end: i64, how: impl FnOnce() -> String) {
        if end > self.proven {
            self.proven = end;
            self.proof = how();
        }
    }

    /// Whether compaction may remove this record, because a later one of its key exists.
    pub fn may_be_compacted(&self, offset: i64, key: Option<u32>) -> bool {
        key.and_then(|key| self.latest.get(&key)).is_some_and(|last| *last > offset)
    }

    pub(super) fn observe_key(&mut self, offset: i64, key: Option<u32>) {
        if let Some(key) = key.filter(|_| self.settings.is_some_and(|settings| settings.compacted)) {
            let last = self.latest.entry(key).or_insert(offset);
            *last = offset.max(*last);
            self.keys.insert(offset, key);
        }
    }

    /// Whether a later record of its key may exist that nobody has seen yet.
    pub(super) fn may_be_followed(&self, attempt: Attempt, key: Option<u32>) -> bool {
        let unplaced = key.and_then(|key| self.unplaced.get(&key));
        unplaced.is_some_and(|others| others.iter().any(|other| *other != attempt))
    }

    /// Whether the record may have been deleted, or has no good copy.
    pub fn may_be_gone(&self, offset: i64) -> bool {
        offset < self.deletable_below || self.lost.contains(&offset)
    }

    pub fn live(&self) -> impl Iterator<Item = (u64, &ReplicaState)> {
        self.replicas.iter().filter(|(_, seen)| seen.live).map(|(node, seen)| (*node, seen))
    }

    /// Describes the flushed ends of all replicas.
    pub fn ends(&self) -> String {
        let end = |(node, seen): (&u64, &ReplicaState)| {
            let state = match (seen.live, seen.view.damaged) {
                (false, _) => " (down)",
                (true, true) => " (damaged)",
                (true, false) => "",
            };
            format!("node {node}{state} {} of {}", seen.view.flushed_end, seen.view.log_end)
        };
        let ends: Vec<String> = self.replicas.iter().map(end).collect();
        let isr = self.agreed.as_ref().map(|agreed| (agreed.leader_epoch, agreed.isr.clone()));
        format!("flushed of log ends: {}; leader epoch and ISR agreed: {isr:?}", ends.join(", "))
    }

    /// Updates the bounds after a change of the replicas or the agreed state. `serving`: the nodes that the controller has
    /// been able to ask for their logs.
    pub(super) fn update(&mut self, now: Moment, serving: &BTreeSet<u64>) {
        let Some(agreed) = self.agreed.clone() else { return };
        for (node, end) in &mut self.member_ends {
            *end = self.replicas.get(node).map_or(0, |seen| seen.held.min(*end));
        }
        let is_unclean = agreed.unclean_epoch > self.unclean.epoch;
        let is_durable = !self.allows_unclean && self.settings.is_some_and(|settings| settings.flush_ack);
        if is_unclean && is_durable && !self.bad_disks.is_empty() {
            self.void_lost_records(agreed.unclean_epoch, i64::MAX);
        } else if is_unclean {
            let kept = self.kept_by(&agreed);
            self.begin_history(agreed.unclean_epoch, kept, kept);
            // A topic outside the plan may be compacted by keys that the history does not have.
            let binding_end = if self.settings.is_some() { kept } else { 0 };
            self.known_records.retain(|offset, _| *offset < binding_end);
            let cut = self.latest.iter().filter(|(_, last)| **last >= kept);
            let mut keys: BTreeSet<u32> = cut.map(|(key, _)| *key).collect();
            keys.extend(self.unplaced_keys());
            self.void_keys(&keys);
            (self.proven, self.proof) = (0, String::new());
        }
        self.observe_lost_end(&agreed, now.us, serving);
        if self.unclean.unsettled {
            let old_end = self.replicas.values().map(|seen| seen.view.log_end).fold(self.ceiling, i64::max);
            if let Some(doubtful) = &mut self.doubtful {
                doubtful.end = doubtful.end.max(old_end + 1);
            }
            let old = |seen: &ReplicaState| matches!(seen.view.role, Role::Leader { epoch } if epoch < self.unclean.epoch);
            if !self.live().any(|(_, seen)| old(seen)) {
                self.unclean.unsettled = false;
                self.unclean.settled = Some(Moment { us: now.us, seq: now.seq + 1 });
            }
        }
        // A partition that has just lost the last member of its ISR may still be led by a node that does not
        // know it. The next leader comes from the ELR, so everything that all its members hold may be shown
        // (KIP-966).
        let members = if agreed.isr.is_empty() { &agreed.elr } else { &agreed.isr };
        let ends = members.iter().map(|node| self.replicas.get(node).map_or(0, |seen| seen.countable_end));
        if let Some(end) = ends.min() {
            self.ceiling = self.ceiling.max(end);
            for node in members {
                let member_end = self.member_ends.entry(*node).or_default();
                *member_end = end.max(*member_end);
            }
        }
    }

    /// Starts a new history if a new leader's log ends at a committed record that has no good copy, or whose copies were
    /// out of reach for [`CRASH_WAIT_US`]. The records that a serving node has on a sound disk stay binding.
    fn observe_lost_end(&mut self, agreed: &PartitionView, now_us: u64, serving: &BTreeSet<u64>) {
        let epoch = agreed.leader_epoch;
        let Some(node) = agreed.leader else {
            self.leaderless_us.get_or_insert(now_us);
            return;
        };
        let Some(leader) = self.replicas.get(&node).filter(|seen| seen.live && epoch > self.led_epoch) else {
            return;
        };
        let end = leader.end_before_leading;
        let has_waited = self.leaderless_us.is_some_and(|since| now_us >= since + CRASH_WAIT_US);
        if leader.view.role == (Role::Leader { epoch }) {
            (self.led_epoch, self.leaderless_us) = (epoch, None);
        }
        if epoch <= self.unclean.epoch || end >= self.ceiling || self.bad_disks.is_empty() {
            return;
        }
        if has_waited && self.bad_disks.contains(&node) {
            let is_sound = |node: &u64| serving.contains(node) && !self.bad_disks.contains(node);
            let holders = self.live().filter(|(node, seen)| is_sound(node) && !seen.view.damaged);
            let held_end =
                holders.filter_map(|(node, _)| self.member_ends.get(&node).copied()).fold(end, i64::max);
            self.void_lost_records(epoch, held_end);
        } else if self.lost.contains(&end) {
            self.void_lost_records(epoch, i64::MAX);
        }
    }

    /// Starts a new history in which every record below `reached_end` that has a good copy stays binding.
    fn void_lost_records(&mut self, epoch: i32, reached_end: i64) {
        let mut intact_end =
            self.lost.first().map_or(self.ceiling, |first| self.ceiling.min(*first)).min(reached_end);
        if self.settings.is_none_or(|settings| settings.compacted) {
            // The leader may also use the offsets again that compaction has left empty below a lost record.
            let leader = self.agreed.as_ref().and_then(|agreed| self.replicas.get(&agreed.leader?));
            intact_end = intact_end.min(leader.map_or(0, |seen| seen.end_before_leading));
        }
        self.begin_history(epoch, self.proven.min(intact_end), intact_end);
        self.known_records.retain(|offset, _| *offset < reached_end && !self.lost.contains(offset));
        let mut lost_keys = self.keys_without_last_record();
        if !lost_keys.is_empty() {
            // A record that no client has seen may have been lost with them.
            lost_keys.extend(self.unplaced_keys());
        }
        self.void_keys(&lost_keys);
        let last = self.known_records.range(self.deletable_below..).next_back();
        self.proven = last.map_or(0, |(offset, _)| offset + 1);
        self.proof =
            format!("a client was told of offset {}, of which the faults left a good copy", self.proven - 1);
    }

    fn keys_without_last_record(&self) -> BTreeSet<u32> {
        let is_gone = |last: &i64| *last >= self.deletable_below && !self.known_records.contains_key(last);
        self.latest.iter().filter(|(_, last)| is_gone(last)).map(|(key, _)| *key).collect()
    }

    /// The keys that may have a record at an unknown offset.
    fn unplaced_keys(&self) -> impl Iterator<Item = u32> {
        self.unplaced.iter().filter(|(_, open)| !open.is_empty()).map(|(key, _)| *key)
    }

    /// Forgets the records of these keys, which compaction may have removed in favour of a lost one. Only the records that
    /// are still known stay promised.
    fn void_keys(&mut self, keys: &BTreeSet<u32>) {
        self.latest.retain(|key, _| !keys.contains(key));
        self.known_records.retain(|offset, _| self.keys.get(offset).is_none_or(|key| !keys.contains(key)));
        self.promised.retain(|offset, _| self.known_records.contains_key(offset));
    }

    /// End of the acknowledged records that the leader of an unclean election keeps: those that it knew to be
    /// visible. After a second such election its knowledge may come from an abandoned history, but below what
    /// the first one kept all histories are equal.
    fn kept_by(&self, agreed: &PartitionView) -> i64 {
        let leader = agreed.leader.and_then(|leader| self.replicas.get(&leader));
        let visible_end =
            leader.filter(|seen| seen.live && seen.damaged_end.is_none()).map_or(0, |seen| seen.visible_end);
        if self.unclean.epoch > 0 { visible_end.min(self.unclean.kept) } else { visible_end }
    }

    pub(super) fn permit_retention(&mut self, tp: &Tp, observed: &Observation<'_>) {
        let Some(keeps) = self.settings.and_then(|settings| settings.retention_bytes) else { return };
        let risen = self.live().filter(|(_, seen)| seen.view.log_start > self.deletable_below);
        let has_enough = |node: &u64| match observed.nodes[node].logs.read(tp) {
            Ok(left) => left.len() as u64 >= keeps,
            // Other invariants report damage.
            Err(_) => true,
        };
        let permitted = risen.filter(|(node, _)| has_enough(node)).map(|(_, seen)| seen.view.log_start);
        self.deletable_below = permitted.fold(self.deletable_below, i64::max);
    }

    pub(super) fn permit_remote_retention(
        &mut self,
        tp: &Tp,
        tiered: &TieredPartition,
        tiers: &TierLedger,
        observed: &Observation<'_>,
    ) {
        let keeps = self.settings.and_then(|settings| settings.retention_bytes);
        let Some(keeps) = keeps.filter(|_| tiered.view.log_start > self.deletable_below) else { return };
        let local = |node: &u64| {
            let batches = batch::parse(&observed.nodes.get(node)?.logs.read(tp).ok()?).ok()?;
            let all = batches.last().map_or(0, |last| last.bytes.end);
            let uploaded =
                batches.iter().find(|it| it.last >= tiered.view.end()).map_or(all, |it| it.bytes.start);
            Some(all - uploaded)
        };
        // Only the leader that has decided has all the bytes that it counted.
        let leader = self.agreed.as_ref().and_then(|agreed| {
            let leading = Role::Leader { epoch: agreed.leader_epoch };
            self.live().find(|(_, seen)| seen.view.role == leading).map(|(node, _)| node)
        });
        let remote: usize = tiered.objects.iter().map(|object| tiers.size_max(object)).sum();
        if leader.as_ref().and_then(local).is_none_or(|local| (remote + local) as u64 >= keeps) {
            self.deletable_below = tiered.view.log_start;
        }
    }

    /// Called once the offset of an attempt is known, or that it has none.
    pub(super) fn place(&mut self, attempt: Attempt, key: Option<u32>) {
        if let Some(others) = key.and_then(|key| self.unplaced.get_mut(&key)) {
            others.remove(&attempt);
        }
    }
}
