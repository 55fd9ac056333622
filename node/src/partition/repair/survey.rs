//! Finds out why offsets are still damaged after all sources were tried, and whether the log must be cut there.

use super::sources::{RangeResponse, Source};
use crate::partition::Partition;
use crate::partition::replica::copies;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use strandline_core::partition::Leader;
use strandline_metadata::version::RANGE_REPAIR_SINCE;
use strandline_metadata::{Image, Partition as Agreed};
use strandline_record::{BrokerId, Offset};
use strandline_wire::peer::read_range_reply::Outcome;

/// Parts of ranges that one round asks about. Further ones wait until these are settled.
const PARTS_MAX: usize = 1000;

/// Offsets that a replica cannot read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    pub offsets: Range<Offset>,
    pub state: RangeState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeState {
    /// No round has failed to repair it yet.
    Copying,
    /// It may still end without a loss. The text says what it waits for.
    Waiting(String),
    /// Every source lacks it.
    Lost,
}

impl fmt::Display for RangeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RangeState::Copying => "fetching a good copy",
            RangeState::Waiting(why) => why,
            RangeState::Lost => "the cluster has no good copy",
        })
    }
}

/// The responses of all sources about the first part of a range.
struct RangePart {
    range: DamagedRange,
    has_copy: bool,
    /// The replicas whose logs end or diverge before it.
    not_received: BTreeSet<BrokerId>,
}

/// The requests of one round to its sources.
pub(super) struct Survey<'a> {
    partition: &'a Partition,
    sources: Vec<Source>,
    image: &'a Image,
    agreed: &'a Agreed,
}

impl<'a> Survey<'a> {
    /// `image` must be older than all responses of the sources.
    pub fn new(partition: &'a Partition, sources: Vec<Source>, image: &'a Image, agreed: &'a Agreed) -> Self {
        Survey { partition, sources, image, agreed }
    }

    /// Returns the state of each offset that is still damaged, up to a cut.
    pub async fn run(mut self) -> Vec<DamagedRange> {
        let mut surveyed = Vec::<DamagedRange>::new();
        let mut parts = 0;
        for mut rest in self.partition.log.damaged_ranges() {
            while !rest.is_empty() && parts < PARTS_MAX {
                let part = self.ask_all(rest.clone()).await;
                if !part.has_copy && self.cut_if_needed(&part) {
                    return surveyed;
                }
                let range = part.range;
                rest.start = range.offsets.end;
                parts += 1;
                match surveyed.last_mut() {
                    Some(last) if last.offsets.end == range.offsets.start && last.state == range.state => {
                        last.offsets.end = range.offsets.end;
                    }
                    _ => surveyed.push(range),
                }
            }
        }
        surveyed
    }

    async fn ask_all(&mut self, mut offsets: Range<Offset>) -> RangePart {
        let mut state = RangeState::Lost;
        let mut not_received = BTreeSet::new();
        for source in &mut self.sources {
            match source.read(self.partition, offsets.clone()).await {
                RangeResponse::Has { .. } => {
                    let state = RangeState::Waiting(match &source.unusable {
                        Some(why) => format!("cannot use the copy of {source}: {why}"),
                        None => format!("{source} has a copy, which could not be used yet"),
                    });
                    return RangePart {
                        range: DamagedRange { offsets, state },
                        has_copy: true,
                        not_received,
                    };
                }
                RangeResponse::Lacks { until, why } => {
                    assert!(until > offsets.start, "{source} lacks no offset from {} on", offsets.start);
                    offsets.end = offsets.end.min(until);
                    if why == Outcome::NotReceived
                        && let Some(id) = source.node
                    {
                        not_received.insert(id);
                    }
                    if why != Outcome::Damaged && source.node == self.agreed.leader {
                        state = RangeState::Waiting("the leader's log no longer includes them".to_owned());
                    }
                }
                RangeResponse::Silent(why) => state = RangeState::Waiting(why),
            }
        }
        if state == RangeState::Lost {
            assert!(
                self.sources.iter().all(Source::responds),
                "offsets count as lost although a source is silent"
            );
        }
        RangePart { range: DamagedRange { offsets, state }, has_copy: false, not_received }
    }

    /// Treats the log as having lost its end at `part`, if only replication can replace it. Returns whether it did.
    fn cut_if_needed(&self, part: &RangePart) -> bool {
        let partition = self.partition;
        let from = part.range.offsets.start;
        partition.lose_end_if(from, |newest, leader| {
            let Some(reason) = self.reason_to_cut(part, newest, leader) else { return false };
            tracing::warn!(topic = %partition.topic, partition = partition.tp.partition.get(), %from, reason,
                "the log will be cut at damaged records");
            true
        })
    }

    fn reason_to_cut(
        &self,
        part: &RangePart,
        newest: &Image,
        leader: Option<&Leader>,
    ) -> Option<&'static str> {
        let from = part.range.offsets.start;
        if !self.is_current(from, newest) {
            return None;
        }
        let is_above_high_watermark = leader.is_some_and(|leader| {
            leader.epoch() == self.agreed.leader_epoch && from >= leader.high_watermark()
        });
        if is_above_high_watermark && self.was_never_replicated(part) {
            return Some("they were never acknowledged, and followers wait for them");
        }
        if newest.metadata_version < RANGE_REPAIR_SINCE && self.has_member_of_older_release() {
            return Some("the replicas that have them run an older release");
        }
        None
    }

    /// Whether the replicas and the damage at `from` are still those that the sources were asked about.
    fn is_current(&self, from: Offset, newest: &Image) -> bool {
        let log = &self.partition.log;
        let newest = newest.partition(self.partition.tp);
        newest.is_some_and(|newest| newest.partition_epoch == self.agreed.partition_epoch)
            && log.lost_end_mark().is_none()
            && log.damaged_ranges().iter().any(|range| range.contains(&from))
    }

    /// Whether an in-sync or eligible replica cannot be asked for ranges.
    fn has_member_of_older_release(&self) -> bool {
        let mut old_nodes =
            self.sources.iter().filter(|source| source.is_old).filter_map(|source| source.node);
        old_nodes.any(|id| self.agreed.isr.contains(&id) || self.agreed.elr.contains(&id))
    }

    /// Whether other replicas show that no earlier leader has acknowledged `part` either. The high watermark does not:
    /// after a restart or an unclean election it may be far behind.
    fn was_never_replicated(&self, part: &RangePart) -> bool {
        let Survey { partition, image, agreed, .. } = *self;
        if agreed.isr.iter().any(|id| part.not_received.contains(id)) {
            return true;
        }
        let mut has_other_replica = false;
        for id in &agreed.replicas {
            if *id == partition.context.id || copies(image, partition.tp, *id) {
                continue;
            }
            if !part.not_received.contains(id) {
                return false;
            }
            has_other_replica = true;
        }
        let is_of_this_epoch = partition.log.epoch_at(part.range.offsets.start) == Some(agreed.leader_epoch);
        // One eligible replica is no proof, because it may have lost its end in a crash. So all others must lack it too.
        has_other_replica && (is_of_this_epoch || agreed.elr.iter().any(|id| part.not_received.contains(id)))
    }
}
