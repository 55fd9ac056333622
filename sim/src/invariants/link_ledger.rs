//! State about two linked clusters that I36 to I40 share: the newest metadata of each, the records that clients
//! have sent to each, and the losses that the run has brought about on purpose.

use super::Observation;
use crate::history::{Attempt, Event, EventKind, Outcome, Tp};
use crate::observe::{Direction, ImageView, NodeView};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// One of two linked clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The cluster that has the records at first.
    Old,
    /// The cluster that copies them at first.
    New,
}

impl Side {
    pub const BOTH: [Side; 2] = [Side::Old, Side::New];

    pub fn other(self) -> Side {
        match self {
            Side::Old => Side::New,
            Side::New => Side::Old,
        }
    }

    /// Ids of its nodes.
    pub fn nodes(self) -> RangeInclusive<u64> {
        match self {
            Side::Old => 1..=3,
            Side::New => 4..=6,
        }
    }

    /// Its nodes among `all`.
    pub fn views(self, all: &BTreeMap<u64, NodeView>) -> BTreeMap<u64, NodeView> {
        all.range(self.nodes()).map(|(id, view)| (*id, view.clone())).collect()
    }

    /// The host name of one of its clients.
    pub fn client_name(self, role: &str, number: usize) -> String {
        format!("{role}-{number}{}", self.suffix())
    }

    /// The cluster that a client uses, by its [name](Side::client_name).
    pub fn of_client(name: &str) -> Option<Side> {
        Side::BOTH.into_iter().find(|side| name.ends_with(side.suffix()))
    }

    fn suffix(self) -> &'static str {
        match self {
            Side::Old => "-old",
            Side::New => "-new",
        }
    }
}

impl std::fmt::Display for Side {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the {} cluster", &self.suffix()[1..])
    }
}

/// A record that was handed to a producer.
#[derive(Clone, Debug)]
pub struct Write {
    pub side: Side,
    pub tp: Tp,
    /// Number of its key, in a compacted topic.
    pub key: Option<u32>,
    pub sent_us: u64,
    /// The response with its time.
    pub response: Option<(u64, Outcome<Option<i64>>)>,
}

impl Write {
    /// The time of its acknowledgement, and the offset if that is known.
    pub fn acknowledged(&self) -> Option<(u64, Option<i64>)> {
        match self.response {
            Some((at_us, Outcome::Acknowledged(offset))) => Some((at_us, offset)),
            _ => None,
        }
    }
}

/// Records that may be gone although they were acknowledged: after an unclean election or a promotion.
#[derive(Clone, Debug)]
pub struct Loss {
    /// The cluster that they were sent to.
    pub side: Side,
    pub tp: Tp,
    pub from_offset: i64,
    pub sent_until_us: u64,
}

impl Loss {
    pub fn covers(&self, write: &Write) -> bool {
        let offset = write.acknowledged().and_then(|(_, offset)| offset);
        (write.side, &write.tp) == (self.side, &self.tp)
            && write.sent_us <= self.sent_until_us
            && offset.is_none_or(|offset| offset >= self.from_offset)
    }
}

/// The tracked state of one cluster.
#[derive(Debug, Default)]
pub struct ClusterLedger {
    /// The metadata with the largest index seen on any of its nodes.
    pub image: Arc<ImageView>,
    /// For each topic that is copying or closing, since when.
    pub pulls_since: BTreeMap<Arc<str>, u64>,
    /// For each open topic, since when.
    pub open_since: BTreeMap<Arc<str>, u64>,
    /// The highest log start that any replica has had.
    pub log_starts: BTreeMap<Tp, i64>,
    /// The highest offset up to which the operator has asked this cluster to delete records.
    pub deleted_below: BTreeMap<Tp, i64>,
    /// The topics that the operator has asked this cluster to delete.
    pub deleted_topics: BTreeSet<Arc<str>>,
    /// The time at which a topic last changed its state.
    turned_us: u64,
}

/// The cluster that the group's members use, and their commits since they moved there.
#[derive(Debug)]
pub struct GroupLocation {
    pub side: Side,
    /// Whether a commit was acknowledged since the group moved there and since topics last changed their state there.
    pub has_committed: bool,
    /// The commits that are not acknowledged, each with its start.
    pub open_commits: BTreeMap<u64, (u64, BTreeMap<Tp, i64>)>,
}

#[derive(Debug, Default)]
pub struct LinkLedger {
    clusters: [ClusterLedger; 2],
    pub writes: BTreeMap<Attempt, Write>,
    pub losses: Vec<Loss>,
    /// One cluster was promoted, and the other has not rejoined yet.
    pub is_split: bool,
    /// The records that a member of the group has read, in either cluster.
    pub processed: BTreeSet<Attempt>,
    /// `None` while the group moves.
    pub group_location: Option<GroupLocation>,
}

impl LinkLedger {
    pub fn cluster(&self, side: Side) -> &ClusterLedger {
        &self.clusters[side as usize]
    }

    /// Whether a loss excuses the absence of this record.
    pub fn is_lost(&self, write: &Write) -> bool {
        self.losses.iter().any(|loss| loss.covers(write))
    }

    /// The records that a new loss covers, and no earlier one.
    pub fn added_by<'a>(&'a self, loss: &'a Loss) -> impl Iterator<Item = (&'a Attempt, &'a Write)> {
        self.writes.iter().filter(|(_, write)| loss.covers(write) && !self.is_lost(write))
    }

    /// Notes that the operator asks a cluster to delete the records below `before`.
    pub fn allow_deletion(&mut self, side: Side, tp: &Tp, before: i64) {
        raise(&mut self.clusters[side as usize].deleted_below, tp, before);
    }

    /// Notes that the operator asks a cluster to delete a topic.
    pub fn allow_topic_deletion(&mut self, side: Side, topic: &str) {
        self.clusters[side as usize].deleted_topics.insert(topic.into());
    }

    /// Notes that the group's members start in this cluster.
    pub fn locate_group(&mut self, side: Side) {
        self.group_location =
            Some(GroupLocation { side, has_committed: false, open_commits: BTreeMap::new() });
    }

    /// Follows the nodes of one cluster. Returns its previous metadata if there is newer one.
    pub(super) fn observe(&mut self, side: Side, seen: &Observation<'_>) -> Option<Arc<ImageView>> {
        let cluster = &mut self.clusters[side as usize];
        let replicas = seen.nodes.values().flat_map(|view| view.replicas.iter());
        for (tp, replica) in replicas.filter(|(_, replica)| replica.first_offset > 0) {
            raise(&mut cluster.log_starts, tp, replica.first_offset);
        }
        let newest = seen.nodes.values().map(|view| &view.image).max_by_key(|image| image.index)?;
        (newest.index > cluster.image.index).then(|| self.agree(side, newest.clone(), seen.now_us))
    }

    /// Stores newer metadata, and returns the previous one.
    pub(super) fn agree(&mut self, side: Side, image: Arc<ImageView>, now_us: u64) -> Arc<ImageView> {
        let cluster = &mut self.clusters[side as usize];
        if image.links.topics != cluster.image.links.topics {
            let since = |before: &BTreeMap<Arc<str>, u64>, states: &[Direction]| {
                let topics = image.links.topics.iter().filter(|(_, state)| states.contains(state));
                topics.map(|(topic, _)| (topic.clone(), *before.get(topic).unwrap_or(&now_us))).collect()
            };
            cluster.pulls_since = since(&cluster.pulls_since, &[Direction::Copying, Direction::Closing]);
            cluster.open_since = since(&cluster.open_since, &[Direction::Open]);
            cluster.turned_us = now_us;
            if let Some(group_location) =
                self.group_location.as_mut().filter(|group_location| group_location.side == side)
            {
                group_location.has_committed = false;
            }
        }
        std::mem::replace(&mut cluster.image, image)
    }

    /// Follows an event of a client of this cluster. Only the group's members read.
    pub(super) fn event(&mut self, side: Side, event: &Event) {
        let turned_us = self.cluster(side).turned_us;
        match (&event.kind, self.group_location.as_mut().filter(|group_location| group_location.side == side))
        {
            (EventKind::Send { attempt, tp, key, .. }, _) => {
                let write = Write { side, tp: tp.clone(), key: *key, sent_us: event.at_us, response: None };
                self.writes.insert(*attempt, write);
            }
            (EventKind::Sent { attempt, outcome, .. }, _) => {
                if let Some(write) = self.writes.get_mut(attempt) {
                    write.response = Some((event.at_us, outcome.clone()));
                }
            }
            (EventKind::Read { attempt, .. }, _) => self.processed.extend(*attempt),
            (EventKind::Commit { commit, offsets, .. }, Some(group_location)) => {
                group_location.open_commits.insert(*commit, (event.at_us, offsets.clone()));
            }
            (
                EventKind::Committed { commit, outcome: Outcome::Acknowledged(()), .. },
                Some(group_location),
            ) => {
                let ended = group_location.open_commits.remove(commit);
                group_location.has_committed |= ended.is_some_and(|(begun_us, _)| begun_us > turned_us);
            }
            _ => {}
        }
    }
}

fn raise(offsets: &mut BTreeMap<Tp, i64>, tp: &Tp, offset: i64) {
    let known = offsets.entry(tp.clone()).or_default();
    *known = offset.max(*known);
}

/// Artificial histories for the oracle's own tests. They concern the partition `t-0`.
#[cfg(test)]
pub(super) mod made {
    use super::*;
    use crate::history::Acks;
    use crate::invariants::i28_backup::{Log, StoredRecord};
    use crate::invariants::testkit::{WRITER, tp};
    use crate::observe::PartitionView;

    /// Gives the topic a state and a leader epoch, and returns the previous metadata.
    pub fn turn(
        ledger: &mut LinkLedger,
        side: Side,
        to: Direction,
        epoch: i32,
        at_us: u64,
    ) -> Arc<ImageView> {
        let mut image = ImageView::clone(&ledger.cluster(side).image);
        image.links.topics.insert("t".into(), to);
        let partition = PartitionView {
            replicas: vec![1],
            leader: Some(1),
            leader_epoch: epoch,
            partition_epoch: epoch,
            isr: [1].into(),
            elr: [].into(),
            unclean_epoch: 0,
            moving_to: None,
            counted: 1,
        };
        image.partitions.insert(tp(), Arc::new(partition));
        ledger.agree(side, Arc::new(image), at_us)
    }

    /// Sends the record `number` at the time `number`, and returns the event of its response.
    pub fn write(ledger: &mut LinkLedger, side: Side, number: u64, outcome: Outcome<Option<i64>>) -> Event {
        let session = WRITER;
        let attempt = Attempt(number);
        let acks = Acks::All;
        let kind =
            EventKind::Send { session, attempt, tp: tp(), acks, idempotent: true, once: true, key: None };
        ledger.event(side, &Event { at_us: number, kind });
        let response = Event { at_us: number + 1, kind: EventKind::Sent { session, attempt, outcome } };
        ledger.event(side, &response);
        response
    }

    pub fn at(offset: i64) -> Outcome<Option<i64>> {
        Outcome::Acknowledged(Some(offset))
    }

    /// A log with these offsets and attempts.
    pub fn log(bounds: std::ops::Range<i64>, records: &[(i64, u64)]) -> Log {
        let stored = |number| StoredRecord { attempt: Some(Attempt(number)), checksum: 0, timestamp_ms: 0 };
        Log { bounds, records: records.iter().map(|(offset, number)| (*offset, stored(*number))).collect() }
    }
}
