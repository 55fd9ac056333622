//! Readers of the cluster, their progress and their lag. Pure.

use super::documents::{GroupSummary, rounded};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::TopicPartition;

/// Next offsets by partition.
pub(super) type Offsets = BTreeMap<TopicPartition, i64>;

/// A reader with its committed offsets.
#[derive(Debug, Default)]
pub(super) struct Reader {
    pub(super) state: String,
    pub(super) offsets: Offsets,
    /// Whether its offsets were fetched at least once.
    pub(super) is_fetched: bool,
    /// Records processed since the last tick.
    processed: u64,
    /// Whether its offsets were updated since the last tick.
    updated: bool,
    /// Seconds since the last tick with an update.
    seconds: f64,
    /// Records processed per second between the last two updates.
    pub(super) rate: f64,
    /// Lag at the last tick, when its first offsets arrived, or when the view became complete.
    pub(super) lag: i64,
}

impl Reader {
    /// Updates the offsets. In a partition without an earlier offset, the new one is a starting point and
    /// does not count as processed records.
    pub(super) fn update(&mut self, offsets: Offsets) {
        for (partition, offset) in &offsets {
            if let Some(before) = self.offsets.get(partition) {
                self.processed += u64::try_from(offset - before).unwrap_or(0);
            }
        }
        self.offsets = offsets;
        self.is_fetched = true;
        self.updated = true;
    }

    /// Ends the tick and returns the number of records processed in it.
    pub(super) fn tick(&mut self, ends: &Offsets, seconds: f64) -> u64 {
        let processed = std::mem::take(&mut self.processed);
        self.seconds += seconds;
        // A reader that is queried only every few seconds would otherwise seem to stop in between.
        if std::mem::take(&mut self.updated) {
            self.rate = processed as f64 / std::mem::take(&mut self.seconds);
        }
        self.update_lag(ends);
        processed
    }

    pub(super) fn update_lag(&mut self, ends: &Offsets) {
        self.lag = self.offsets.iter().filter_map(|(partition, next)| lag(ends, partition, *next)).sum();
    }

    pub(super) fn summary(&self, group: &str) -> GroupSummary {
        GroupSummary {
            group: group.to_owned(),
            state: self.state.clone(),
            lag: self.lag,
            partitions: self.offsets.len(),
            rate: rounded(self.rate),
            pending: !self.is_fetched,
        }
    }
}

/// Number of records between `next` and the high watermark; `None` if that is unknown.
fn lag(ends: &Offsets, partition: &TopicPartition, next: i64) -> Option<i64> {
    ends.get(partition).map(|end| (end - next).max(0))
}

/// The largest lag in each partition that has a reader, and the name of that reader.
pub(super) fn depths<'a>(
    ends: &Offsets,
    readers: &'a BTreeMap<String, Reader>,
) -> BTreeMap<TopicPartition, (i64, &'a str)> {
    let mut depths: BTreeMap<TopicPartition, (i64, &str)> = BTreeMap::new();
    for (name, reader) in readers {
        for (partition, next) in &reader.offsets {
            let Some(lag) = lag(ends, partition, *next) else { continue };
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

    #[test]
    fn the_rate_of_a_reader_is_measured_between_two_updates() {
        let at = |offset| Offsets::from([(TopicPartition::new("t", 0), offset)]);
        let mut reader = Reader::default();
        let ends = at(100);
        reader.update(at(0));
        reader.tick(&ends, 1.0);
        for _ in 0..3 {
            reader.tick(&ends, 1.0);
        }
        reader.update(at(40));
        assert_eq!((reader.tick(&ends, 1.0), reader.rate, reader.lag), (40, 10.0, 60));
        reader.tick(&ends, 1.0);
        assert_eq!(reader.rate, 10.0);
    }
}
