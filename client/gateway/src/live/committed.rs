//! Readers of the cluster, their progress and their lag. Pure.

use super::documents::{GroupProgress, GroupSummary, rounded};
use super::rate::{CommitRate, MAX_INTERVAL};
use super::series::Series;
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{LogExtent, TopicPartition};
use tokio::time::Instant;

/// Number of advances in a row that count as resets, if they look like one. More of them come from a consumer.
const RESETS_IN_A_ROW: u32 = 2;

/// Next offsets by partition.
pub(super) type Offsets = BTreeMap<TopicPartition, i64>;
/// Offsets and sizes of logs by partition.
pub(super) type Extents = BTreeMap<TopicPartition, LogExtent>;

/// All committed offsets of a reader.
#[derive(Debug)]
pub(super) struct Commits {
    pub(super) offsets: Offsets,
    /// The time of the newest commit; -1 if unknown.
    pub(super) wall_ms: i64,
    /// Whether the newest commit names the leader epoch of a record, as most consumers do and a reset does not.
    pub(super) has_epoch: bool,
}

/// A reader with its committed offsets.
#[derive(Debug, Default)]
pub(super) struct Reader {
    pub(super) state: String,
    pub(super) offsets: Offsets,
    /// Whether its offsets were fetched at least once.
    pub(super) is_fetched: bool,
    rate: CommitRate,
    /// The time of the last advance that looked like a reset, and the number of such advances in a row.
    resets: Option<(Instant, u32)>,
    /// The figures at the last tick, when its first offsets arrived, or when the view became complete.
    pub(super) progress: GroupProgress,
    missed: i64,
    pub(super) series: Series<GroupProgress>,
}

impl Reader {
    /// Updates the offsets. In a partition without an earlier offset, the new one is a starting point and
    /// does not count as processed records.
    pub(super) fn update(&mut self, now: Instant, commits: Commits) {
        let mut processed = 0_u64;
        for (partition, offset) in &commits.offsets {
            if let Some(before) = self.offsets.get(partition) {
                processed = processed.saturating_add(u64::try_from(offset - before).unwrap_or(0));
            }
        }
        if commits.offsets != self.offsets {
            let may_be_reset = processed > 0 && self.state == "Empty" && !commits.has_epoch;
            if !may_be_reset {
                self.resets = None;
            } else if self.count_reset(now) <= RESETS_IN_A_ROW {
                // The first commit of a new rate is only its starting point.
                self.rate = CommitRate::default();
            }
        }
        if !commits.offsets.is_empty() {
            self.rate.add(now, commits.wall_ms, processed);
        }
        self.offsets = commits.offsets;
        self.is_fetched = true;
    }

    /// Notes an advance that looks like a reset, and returns the number of those in a row.
    fn count_reset(&mut self, now: Instant) -> u32 {
        let recent = self.resets.filter(|(at, _)| now.saturating_duration_since(*at) <= MAX_INTERVAL);
        let count = recent.map_or(1, |(_, count)| count.saturating_add(1));
        self.resets = Some((now, count));
        count
    }

    /// Computes the rate, the lag and the missed records. Partitions whose log is unknown are left out.
    pub(super) fn measure(&mut self, now: Instant, extents: &Extents) {
        self.progress = GroupProgress { rate: rounded(self.rate.per_second(now)), lag: 0 };
        self.missed = 0;
        for (partition, next) in &self.offsets {
            let Some(extent) = extents.get(partition) else { continue };
            self.progress.lag += extent.lag(*next);
            self.missed += extent.missed(*next);
        }
    }

    pub(super) fn summary(&self, group: &str) -> GroupSummary {
        GroupSummary {
            group: group.to_owned(),
            state: self.state.clone(),
            lag: self.progress.lag,
            missed: self.missed,
            partitions: self.offsets.len(),
            rate: self.progress.rate,
            pending: !self.is_fetched,
        }
    }
}

/// The largest lag in each partition that has a reader, and the name of that reader.
pub(super) fn depths<'a>(
    extents: &Extents,
    readers: &'a BTreeMap<String, Reader>,
) -> BTreeMap<TopicPartition, (i64, &'a str)> {
    let mut depths: BTreeMap<TopicPartition, (i64, &str)> = BTreeMap::new();
    for (name, reader) in readers {
        for (partition, next) in &reader.offsets {
            let Some(extent) = extents.get(partition) else { continue };
            let lag = extent.lag(*next);
            match depths.get_mut(partition) {
                Some(deepest) if deepest.0 >= lag => {}
                Some(deepest) => *deepest = (lag, name),
                None => {
                    depths.insert(partition.clone(), (lag, name));
                }
            }
        }
    }
    depths
}

/// The schedule for querying the offsets of groups: the round of each group's last query.
#[derive(Debug, Default)]
pub(super) struct PollSchedule {
    round: u64,
    last: BTreeMap<String, u64>,
}

impl PollSchedule {
    /// Selects the `most` groups to query next: the `urgent` ones, then those that have waited longest. The waiting
    /// time of a group without members counts only a third, because its offsets rarely change.
    pub(super) fn next(
        &mut self,
        groups: &BTreeMap<String, String>,
        urgent: &BTreeSet<String>,
        most: usize,
    ) -> Vec<String> {
        self.round += 1;
        self.last.retain(|group, _| groups.contains_key(group));
        let waited = |(group, state): (&String, &String)| {
            let last = self.last.get(group);
            let weight = if state == "Empty" { 1 } else { 3 };
            let rounds = last.map_or(u64::MAX, |last| (self.round - last) * weight);
            ((urgent.contains(group), rounds), group.clone())
        };
        let mut next: Vec<((bool, u64), String)> = groups.iter().map(waited).collect();
        next.sort_by(|(a, _), (b, _)| b.cmp(a));
        next.truncate(most);
        self.last.extend(next.iter().map(|(_, group)| (group.clone(), self.round)));
        next.into_iter().map(|(_, group)| group).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_group_is_queried_and_those_with_members_more_often() {
        let state = |n: u32| if n < 20 { "Stable" } else { "Empty" };
        let groups: BTreeMap<String, String> =
            (0..100).map(|n| (format!("g{n:02}"), state(n).to_owned())).collect();
        let mut schedule = PollSchedule::default();
        let mut times: BTreeMap<String, u32> = BTreeMap::new();
        for _ in 0..140 {
            let next = schedule.next(&groups, &BTreeSet::new(), 10);
            assert_eq!(next.len(), 10);
            next.into_iter().for_each(|group| *times.entry(group).or_default() += 1);
        }
        for (group, state) in &groups {
            let often = if state == "Stable" { 25..40 } else { 8..14 };
            assert!(often.contains(&times[group]), "{group} {state} {}", times[group]);
        }
        assert_eq!(schedule.next(&BTreeMap::new(), &BTreeSet::new(), 10), Vec::<String>::new());
        assert!(schedule.last.is_empty(), "deleted groups are removed");
    }
}
