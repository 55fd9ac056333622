//! Rates, sizes and lag of the topics and groups, with their last minutes. Pure.
//!
//! These figures need earlier readings. So they outlive a run of the collector, unlike the rest of the view.

use super::committed::{Commits, Extents, Offsets, Reader, depths};
use super::documents::{GroupPoint, GroupSummary, Point, Queue, Tick, TopicPoint, TopicRates, rounded};
use super::meters::Reading;
use super::rate::Rate;
use super::series::{HISTORY_MS, Series};
use super::writes::WriteLatencies;
use crate::extension::NextOffsets;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use strandline_client::{TopicDescription, TopicId, TopicPartition};
use tokio::time::Instant;

/// Maximum number of points in the charts of the cluster.
pub(super) const MAX_POINTS: usize = 300;
/// Minimum time between two points of a topic or group: five ticks, which are not exact.
const SERIES_STEP_MS: i64 = 4_500;
/// Length of the lists in a tick.
const LISTED: usize = 10;
/// Number of groups that may be fetched out of turn: half a round, so that the others still advance.
const MAX_URGENT: usize = super::collector::GROUPS_PER_SECOND / 2;

/// Bytes of a topic at one node: received from producers, sent to consumers, and on its disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ByteCounts {
    pub(super) produced: u64,
    pub(super) fetched: u64,
    pub(super) stored: u64,
}

/// The counts since the start of each node, by node and topic.
pub(super) type NodeByteCounts = BTreeMap<u64, BTreeMap<String, ByteCounts>>;

/// The figures of all topics and groups.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    topics: BTreeMap<Arc<str>, TopicMeter>,
    extents: Extents,
    byte_counts: NodeByteCounts,
    readers: BTreeMap<String, Reader>,
    /// Groups that a list has shown before their offsets were fetched.
    urgent: BTreeSet<String>,
    left_out: bool,
    /// The gateway's counters at the last tick.
    meters: Option<(Instant, Reading)>,
    pub(super) writes: WriteLatencies,
    history: VecDeque<Point>,
    /// The times at which the series of the topics and groups were recorded.
    series_times: VecDeque<i64>,
}

#[derive(Debug, Default)]
struct TopicMeter {
    id: TopicId,
    records: Rate,
    bytes_in: Rate,
    bytes_out: Rate,
    /// Whether a node reports its bytes. Nodes of older releases do not.
    has_bytes: bool,
    series: Series<TopicRates>,
}

impl TopicMeter {
    fn rates(&self) -> TopicRates {
        TopicRates {
            rate: rounded(self.records.per_second()),
            bytes_in: self.has_bytes.then(|| self.bytes_in.per_second().round()),
            bytes_out: self.has_bytes.then(|| self.bytes_out.per_second().round()),
        }
    }
}

impl Traffic {
    /// Sets the list of all topics. A topic that was created again starts with new figures.
    pub(super) fn update_topics(&mut self, topics: &[TopicDescription]) {
        let ids: BTreeMap<_, _> = topics.iter().map(|topic| (topic.name.clone(), topic.id)).collect();
        self.topics.retain(|name, meter| ids.get(name) == Some(&meter.id));
        self.extents.retain(|partition, _| self.topics.contains_key(&partition.topic));
        for (name, id) in ids {
            self.topics.entry(name).or_default().id = id;
        }
    }

    /// Applies the offsets and sizes of logs. Partitions that are missing keep theirs.
    pub(super) fn update_extents(&mut self, now: Instant, extents: Extents) {
        let mut written: BTreeMap<Arc<str>, u64> = BTreeMap::new();
        for (partition, extent) in extents {
            if let Some(before) = self.extents.insert(partition.clone(), extent) {
                let growth = u64::try_from(extent.end - before.end).unwrap_or(0);
                *written.entry(partition.topic).or_default() += growth;
            }
        }
        for (name, meter) in &mut self.topics {
            meter.records.add(now, written.get(name).copied().unwrap_or(0));
        }
    }

    /// Applies the counts of the nodes. A node that was missing before adds nothing, because its bytes may be old.
    pub(super) fn update_bytes(&mut self, now: Instant, counts: NodeByteCounts) {
        let mut growth: BTreeMap<&str, ByteCounts> = BTreeMap::new();
        for (node, topics) in &counts {
            let Some(earlier) = self.byte_counts.get(node) else { continue };
            for (topic, count) in topics {
                let before = earlier.get(topic).copied().unwrap_or_default();
                let sum = growth.entry(topic.as_str()).or_default();
                sum.produced += count.produced.saturating_sub(before.produced);
                sum.fetched += count.fetched.saturating_sub(before.fetched);
            }
        }
        for (name, meter) in &mut self.topics {
            let sum = growth.get(&**name).copied().unwrap_or_default();
            meter.bytes_in.add(now, sum.produced);
            meter.bytes_out.add(now, sum.fetched);
            meter.has_bytes = counts.values().any(|topics| topics.contains_key(&**name));
        }
        self.byte_counts = counts;
    }

    /// Sets the list of all readers with their state. `left_out` tells that there are more.
    pub(super) fn update_readers(&mut self, states: BTreeMap<String, String>, left_out: bool) {
        self.readers.retain(|name, _| states.contains_key(name));
        for (name, state) in states {
            self.readers.entry(name).or_default().state = state;
        }
        self.left_out = left_out;
    }

    /// Sets the committed offsets of a reader.
    pub(super) fn update_offsets(&mut self, now: Instant, name: &str, commits: Commits) {
        if let Some(reader) = self.readers.get_mut(name) {
            let is_first = !reader.is_fetched;
            reader.update(now, commits);
            if is_first {
                reader.measure(now, &self.extents);
            }
        }
    }

    /// Marks the pending ones of these groups to be fetched next.
    pub(super) fn mark_urgent(&mut self, shown: &[GroupSummary]) {
        let room = MAX_URGENT - self.urgent.len();
        self.urgent.extend(shown.iter().filter(|row| row.pending).take(room).map(|row| row.group.clone()));
    }

    pub(super) fn take_urgent(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.urgent)
    }

    /// Computes the rate and the lag of all readers.
    pub(super) fn measure_readers(&mut self, now: Instant) {
        for reader in self.readers.values_mut() {
            reader.measure(now, &self.extents);
        }
    }

    /// Converts offsets by topic id to offsets by topic name.
    pub(super) fn by_topic_name(&self, next: &NextOffsets) -> Offsets {
        let named = next.iter().filter_map(|((id, partition), offset)| {
            let (topic, _) = self.topics.iter().find(|(_, meter)| meter.id.0.as_bytes() == id)?;
            Some((TopicPartition { topic: topic.clone(), partition: *partition }, *offset))
        });
        named.collect()
    }

    /// Ends a period, adds it to the history and returns its figures; `None` for the first call.
    pub(super) fn tick(&mut self, now: Instant, wall_ms: i64, reading: Reading) -> Option<Tick> {
        let (began, before) = self.meters.replace((now, reading.clone()))?;
        let seconds = now.saturating_duration_since(began).as_secs_f64().max(1.0);
        let rate = |count: u64| rounded(count as f64 / seconds);
        self.measure_readers(now);
        let [kafka, grpc] = self.writes.take();
        let depths = self.depths();
        let point = Point {
            t: wall_ms,
            events_in: total(self.topics.values().map(|topic| topic.records.per_second())),
            events_out: total(self.readers.values().map(|reader| reader.progress.rate)),
            bytes_in: self.total_bytes(|rates| rates.bytes_in),
            bytes_out: self.total_bytes(|rates| rates.bytes_out),
            requests: rate(reading.requests.saturating_sub(before.requests)),
            errors: rate(reading.errors.saturating_sub(before.errors)),
            refused: rate(reading.refused.saturating_sub(before.refused)),
            http_in: rate(reading.http_in.saturating_sub(before.http_in)),
            http_out: rate(reading.http_out.saturating_sub(before.http_out)),
            writes: kafka.plus(&grpc).percentiles(),
            kafka: kafka.percentiles(),
            grpc: grpc.percentiles(),
            produce: reading.produce.since(&before.produce).percentiles(),
            ingest: reading.ingest.since(&before.ingest).percentiles(),
            depth: depths.values().map(|(depth, _)| depth).sum(),
            lag: self.readers.values().map(|reader| reader.progress.lag).sum(),
        };
        let mut groups: Vec<_> = self.readers.iter().collect();
        groups.sort_by_key(|(_, reader)| std::cmp::Reverse(reader.progress.lag));
        let tick = Tick {
            deepest: deepest(depths),
            groups: groups.into_iter().take(LISTED).map(|(name, reader)| reader.summary(name)).collect(),
            group_count: self.readers.len(),
            groups_pending: self.readers.values().filter(|reader| !reader.is_fetched).count(),
            groups_left_out: self.left_out,
            point,
        };
        self.record(tick.point.clone());
        Some(tick)
    }

    /// The sum of a byte rate over all topics; `None` if there are topics, but no node reports their bytes.
    fn total_bytes(&self, rate: fn(TopicRates) -> Option<f64>) -> Option<f64> {
        let is_known = self.topics.is_empty() || self.topics.values().any(|topic| topic.has_bytes);
        is_known.then(|| total(self.topics.values().filter_map(|topic| rate(topic.rates()))))
    }

    fn record(&mut self, point: Point) {
        let wall_ms = point.t;
        let recent = wall_ms - HISTORY_MS..=wall_ms;
        self.history.retain(|point| recent.contains(&point.t));
        self.history.push_back(point);
        self.history.drain(..self.history.len().saturating_sub(MAX_POINTS));

        self.series_times.retain(|time| recent.contains(time));
        if self.series_times.back().is_some_and(|last| wall_ms - last < SERIES_STEP_MS) {
            return;
        }
        self.series_times.push_back(wall_ms);
        for topic in self.topics.values_mut() {
            let rates = topic.rates();
            topic.series.record(wall_ms, rates);
        }
        for reader in self.readers.values_mut().filter(|reader| reader.is_fetched) {
            reader.series.record(wall_ms, reader.progress);
        }
    }

    /// The points of the whole cluster, oldest first.
    pub(super) fn history(&self) -> &VecDeque<Point> {
        &self.history
    }

    /// The points of a topic, oldest first. The last one has the current figures, and the time `wall_ms`.
    pub(crate) fn topic_history(&self, name: &str, wall_ms: i64) -> Vec<TopicPoint> {
        let Some(topic) = self.topics.get(name) else { return Vec::new() };
        let points = self.points(&topic.series, wall_ms, topic.rates());
        points.into_iter().map(|(t, rates)| TopicPoint { t, rates }).collect()
    }

    /// Like [`topic_history`](Self::topic_history), for a group.
    pub(crate) fn group_history(&self, name: &str, wall_ms: i64) -> Vec<GroupPoint> {
        let Some(reader) = self.readers.get(name).filter(|reader| reader.is_fetched) else {
            return Vec::new();
        };
        let points = self.points(&reader.series, wall_ms, reader.progress);
        points.into_iter().map(|(t, progress)| GroupPoint { t, progress }).collect()
    }

    fn points<T: Copy + PartialEq>(&self, series: &Series<T>, wall_ms: i64, current: T) -> Vec<(i64, T)> {
        let times = self.series_times.iter().copied().filter(|time| *time < wall_ms);
        let mut points: Vec<_> = times.filter_map(|time| Some((time, series.at(time)?))).collect();
        points.push((wall_ms, current));
        points
    }

    pub(super) fn extents(&self) -> &Extents {
        &self.extents
    }

    /// The size of a topic's replicas on the nodes that respond; `None` if no node has reported the topic.
    pub(super) fn disk_bytes(&self, topic: &str) -> Option<u64> {
        let sizes = self.byte_counts.values().filter_map(|topics| Some(topics.get(topic)?.stored));
        sizes.reduce(|sum, size| sum + size)
    }

    pub(super) fn rates(&self, topic: &str) -> TopicRates {
        self.topics.get(topic).map(TopicMeter::rates).unwrap_or_default()
    }

    /// The largest lag in each partition that has a reader, and the name of that reader.
    pub(super) fn depths(&self) -> BTreeMap<TopicPartition, (i64, &str)> {
        depths(&self.extents, &self.readers)
    }

    /// Up to `most` readers with a committed offset in each of these partitions.
    pub(crate) fn readers_of(
        &self,
        partitions: &BTreeSet<TopicPartition>,
        most: usize,
    ) -> BTreeMap<TopicPartition, Vec<String>> {
        let mut found: BTreeMap<TopicPartition, Vec<String>> = BTreeMap::new();
        for (name, reader) in &self.readers {
            for tp in reader.offsets.keys().filter(|tp| partitions.contains(*tp)) {
                let names = found.entry(tp.clone()).or_default();
                if names.len() < most {
                    names.push(name.clone());
                }
            }
        }
        found
    }

    /// One page of the readers whose name contains `search`, ordered by name, and their total number.
    pub(crate) fn groups(&self, search: &str, page: usize, size: usize) -> (Vec<GroupSummary>, usize) {
        let found = || self.readers.iter().filter(|(name, _)| name.contains(search));
        let shown = found().skip(page.saturating_mul(size)).take(size);
        (shown.map(|(name, reader)| reader.summary(name)).collect(), found().count())
    }
}

/// The sum of rates. `Iterator::sum` would return -0.0 for none, which a page shows with its sign.
fn total(rates: impl Iterator<Item = f64>) -> f64 {
    rounded(rates.fold(0.0, |sum, rate| sum + rate))
}

/// The partitions with the largest backlogs, largest first.
fn deepest(depths: BTreeMap<TopicPartition, (i64, &str)>) -> Vec<Queue> {
    let mut deepest: Vec<_> = depths.into_iter().filter(|(_, (depth, _))| *depth > 0).collect();
    deepest.sort_by_key(|(_, (depth, _))| std::cmp::Reverse(*depth));
    let listed = deepest.into_iter().take(LISTED).map(|(tp, (depth, slowest))| Queue {
        topic: tp.topic.to_string(),
        partition: tp.partition,
        depth,
        slowest: slowest.to_owned(),
    });
    listed.collect()
}

#[cfg(test)]
mod tests;
