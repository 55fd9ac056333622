//! Finds out why offsets are still damaged after all sources were tried, and whether the log must be cut there.

use super::sources::{Answer, Source};
use crate::partition::replica::copies;
use crate::partition::{Partition, RoleState};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use strandline_metadata::{Image, MetadataVersion, Partition as Agreed};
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

/// The answers of all sources about the first part of a range.
struct Part {
    range: DamagedRange,
    has_copy: bool,
    /// The replicas whose logs end or diverge before it.
    not_received: BTreeSet<BrokerId>,
}

impl Partition {
    /// `image` must be older than all answers of the sources.
    pub(super) async fn survey(
        &self,
        sources: &mut [Source],
        image: &Image,
        agreed: &Agreed,
    ) -> Vec<DamagedRange> {
        let mut surveyed = Vec::<DamagedRange>::new();
        let mut parts = 0;
        for mut rest in self.log.damaged_ranges() {
            while !rest.is_empty() && parts < PARTS_MAX {
                let part = self.ask_all(sources, rest.clone(), agreed).await;
                if !part.has_copy && self.cut_if_needed(&part, sources, image, agreed) {
                    return surveyed;
                }
                let range = part.range;
                (rest.start, parts) = (range.offsets.end, parts + 1);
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

    async fn ask_all(&self, sources: &mut [Source], mut offsets: Range<Offset>, agreed: &Agreed) -> Part {
        let mut state = RangeState::Lost;
        let mut not_received = BTreeSet::new();
        for source in sources {
            match source.read(self, offsets.clone()).await {
                Answer::Has { .. } => {
                    let state = RangeState::Waiting(match &source.unusable {
                        Some(why) => format!("cannot use the copy of {source}: {why}"),
                        None => format!("{source} has a copy, which could not be used yet"),
                    });
                    return Part { range: DamagedRange { offsets, state }, has_copy: true, not_received };
                }
                Answer::Lacks { until, why } => {
                    offsets.end = offsets.end.min(until);
                    not_received.extend(source.node.filter(|_| why == Outcome::NotReceived));
                    if why != Outcome::Damaged && source.node == agreed.leader {
                        state = RangeState::Waiting("the leader's log no longer includes them".to_owned());
                    }
                }
                Answer::Silent(why) => state = RangeState::Waiting(why),
            }
        }
        Part { range: DamagedRange { offsets, state }, has_copy: false, not_received }
    }

    /// Treats the log as having lost its end at `part`, if only replication can replace it. Returns whether it did.
    fn cut_if_needed(&self, part: &Part, sources: &[Source], image: &Image, agreed: &Agreed) -> bool {
        let from = part.range.offsets.start;
        self.event(|state, deferred| {
            let now = self.context.image();
            let is_current =
                now.partition(self.tp).is_some_and(|it| it.partition_epoch == agreed.partition_epoch)
                    && self.log.damaged().is_none()
                    && self.log.damaged_ranges().iter().any(|range| range.contains(&from));
            let is_above_high_watermark = matches!(&state.role, RoleState::Leader(leading)
                if leading.core.epoch() == agreed.leader_epoch && from >= leading.core.high_watermark());
            let is_member = |id| agreed.isr.contains(&id) || agreed.elr.contains(&id);
            let reason = if !is_current {
                deferred.skips_tick = true;
                return false;
            } else if is_above_high_watermark && self.was_never_replicated(part, image, agreed) {
                "they were never acknowledged, and followers wait for them"
            } else if now.metadata_version < MetadataVersion::V12
                && sources.iter().any(|source| source.is_old && source.node.is_some_and(is_member))
            {
                "the replicas that have them run an older release"
            } else {
                deferred.skips_tick = true;
                return false;
            };
            tracing::warn!(topic = %self.topic, partition = self.tp.partition.get(), %from, reason,
                "the log will be cut at damaged records");
            // Under the lock, so that the high watermark cannot pass them any more.
            self.log.mark_damaged(from);
            self.note_damage(state, &now);
            if state.replica.is_damaged() {
                self.end_role(state, deferred);
            }
            true
        })
    }

    /// Whether other replicas show that no earlier leader has acknowledged `part` either. The high watermark does not:
    /// after a restart or an unclean election it may be far behind.
    fn was_never_replicated(&self, part: &Part, image: &Image, agreed: &Agreed) -> bool {
        let lacks = |id: &BrokerId| part.not_received.contains(id);
        let is_other = |id: &&BrokerId| **id != self.context.id && !copies(image, self.tp, **id);
        let mut others = agreed.replicas.iter().filter(is_other).peekable();
        let is_of_this_epoch = self.log.epoch_at(part.range.offsets.start) == Some(agreed.leader_epoch);
        // One eligible replica is no proof, because it may have lost its end in a crash.
        let all_lack = others.peek().is_some() && others.all(lacks);
        agreed.isr.iter().any(lacks) || all_lack && (is_of_this_epoch || agreed.elr.iter().any(lacks))
    }
}
