//! Adds cells and samples up to the points of a query. Pure.

use super::cells::{Cell, Cells};
use super::clients::ClientSet;
use super::sketch::{Compactor, Sketch, bin, put_entry};
use super::sums::Sums;
use super::{LANES, Sample, View, damaged};
use crate::store::time_range::{Level, Segment};
use crate::store::{MAX_POINTS, Point, SeriesQuery, StoreError};
use std::collections::HashMap;

/// The numbers of a group's client and metric, each 0 unless the query groups by it.
pub(super) type Key = (u32, u32);

/// A sketch is compacted when it has grown by this many bytes, and by a multiple of its compact size.
const SLACK: usize = 2_048;

/// The groups, intervals and aggregates that a query computes, with its limits.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    by_client: bool,
    by_metric: bool,
    /// The number of the only metric to count.
    pub(super) metric: Option<u32>,
    intervals: usize,
    pub(super) clients: bool,
    pub(super) sketches: bool,
    max_groups: usize,
    max_points: usize,
}

impl Shape {
    pub(super) fn of(query: &SeriesQuery, metric: Option<u32>, max_groups: usize) -> Self {
        Shape {
            by_client: query.by_client,
            by_metric: query.by_metric,
            metric,
            intervals: query.edges_ms.len().saturating_sub(1),
            clients: query.distinct_clients,
            sketches: query.percentiles,
            max_groups,
            max_points: MAX_POINTS,
        }
    }

    /// The same groups with only one sum each, to rank them.
    pub(super) fn for_ranking(self, max_groups: usize) -> Self {
        Shape { intervals: 1, clients: false, sketches: false, max_groups, max_points: max_groups, ..self }
    }
}

/// The key of a row of `rollups`.
pub(super) struct Block {
    pub(super) view: View,
    pub(super) level: Level,
    pub(super) start_ms: i64,
    pub(super) client: u32,
    pub(super) part: u32,
}

/// The groups of a query. The points of a group are adjacent in each list.
pub(super) struct Groups {
    pub(super) shape: Shape,
    /// Index of each group's first point.
    firsts: HashMap<Key, usize>,
    /// Whether other groups are ignored.
    is_closed: bool,
    sums: Vec<Sums>,
    clients: Vec<ClientSet>,
    /// Entries, and their length after the last compaction.
    sketches: Vec<(Vec<u8>, usize)>,
    compactor: Compactor,
}

impl Groups {
    /// All groups that have events, or `only` these.
    pub(super) fn new(shape: Shape, only: Option<&[Key]>) -> Result<Self, StoreError> {
        let (sums, clients, sketches) = Default::default();
        let firsts = HashMap::new();
        let compactor = Compactor::new();
        let mut groups = Groups { shape, firsts, is_closed: false, sums, clients, sketches, compactor };
        for (client, metric) in only.unwrap_or_default() {
            groups.open((*client, *metric))?;
        }
        groups.is_closed = only.is_some();
        Ok(groups)
    }

    /// The first point of the group for events of a client and a metric; `None` if they are ignored.
    fn first(&mut self, client: u32, metric: u32) -> Result<Option<usize>, StoreError> {
        if self.shape.metric.is_some_and(|wanted| wanted != metric) {
            return Ok(None);
        }
        let key =
            (if self.shape.by_client { client } else { 0 }, if self.shape.by_metric { metric } else { 0 });
        if key == (0, 0) && !self.sums.is_empty() {
            return Ok(Some(0));
        }
        match self.firsts.get(&key) {
            None if !self.is_closed => self.open(key).map(Some),
            found => Ok(found.copied()),
        }
    }

    fn open(&mut self, key: Key) -> Result<usize, StoreError> {
        let first = self.sums.len();
        let end = self.sums.len() + self.shape.intervals;
        if self.firsts.len() >= self.shape.max_groups {
            return Err(StoreError::TooManyGroups);
        }
        if end > self.shape.max_points {
            return Err(StoreError::TooManyPoints);
        }
        self.firsts.insert(key, first);
        self.sums.resize(end, Sums::EMPTY);
        self.clients.resize(if self.shape.clients { end } else { 0 }, ClientSet::default());
        self.sketches.resize(if self.shape.sketches { end } else { 0 }, Default::default());
        Ok(first)
    }

    pub(super) fn add_sample(&mut self, sample: &Sample, interval: usize) -> Result<(), StoreError> {
        let Some(first) = self.first(sample.client, sample.metric)? else { return Ok(()) };
        let at = first + interval;
        self.sums[at].add(&Sums::one(sample.units));
        if let Some(clients) = self.clients.get_mut(at) {
            clients.insert(sample.client);
        }
        if let Some((entries, _)) = self.sketches.get_mut(at) {
            put_entry(entries, bin(sample.units), 1);
        }
        Ok(())
    }

    /// Adds those cells of a row that are in `segments`, which are ascending and of the row's level.
    pub(super) fn add_row(
        &mut self,
        block: &Block,
        mut cells: Cells<'_>,
        segments: &[Segment],
    ) -> Result<(), StoreError> {
        let mut segments =
            &segments[segments.partition_point(|segment| segment.time.end <= block.start_ms)..];
        // The result of `first` for each lane, once it is needed.
        let mut firsts = [None; LANES as usize];
        let length_ms = block.level.length_ms();
        while !cells.is_empty() {
            let cell = cells.read().ok_or_else(damaged)?;
            let time_ms = block.start_ms.saturating_add(cell.period() * length_ms);
            while segments.first().is_some_and(|segment| segment.time.end <= time_ms) {
                segments = &segments[1..];
            }
            let Some(segment) = segments.first() else { break };
            if time_ms < segment.time.start {
                if segment.time.start - block.start_ms >= block.level.block_ms() {
                    break;
                }
                continue;
            }
            let first = match &mut firsts[cell.lane() as usize] {
                Some(first) => *first,
                unknown => {
                    *unknown.insert(self.first(block.client, block.view.metric(block.part, cell.lane()))?)
                }
            };
            if let Some(first) = first {
                self.add_cell(first + segment.interval, block, &cell).ok_or_else(damaged)?;
            }
        }
        Ok(())
    }

    #[inline]
    fn add_cell(&mut self, at: usize, block: &Block, cell: &Cell<'_>) -> Option<()> {
        self.sums[at].add(&Sums::decode(cell.sums)?);
        match self.clients.get_mut(at) {
            Some(clients) if block.view == View::Client => clients.insert(block.client),
            Some(clients) => clients.add_encoded(cell.clients)?,
            None => {}
        }
        if let Some((entries, compact)) = self.sketches.get_mut(at) {
            entries.extend_from_slice(cell.sketch);
            if entries.len() > SLACK + 4 * *compact {
                self.compactor.compact(entries)?;
                *compact = entries.len();
            }
        }
        Some(())
    }

    /// Each group with the sums of its first interval.
    pub(super) fn first_sums(&self) -> impl Iterator<Item = (Key, &Sums)> {
        self.firsts.iter().map(|(key, first)| (*key, &self.sums[*first]))
    }

    /// Takes the points of a group.
    pub(super) fn take(&mut self, key: Key) -> Result<Vec<Point>, StoreError> {
        let first = *self.firsts.get(&key).ok_or_else(damaged)?;
        let mut points = Vec::with_capacity(self.shape.intervals);
        for at in first..first + self.shape.intervals {
            let mut sketch = Sketch::default();
            if let Some((entries, _)) = self.sketches.get_mut(at) {
                self.compactor.compact(entries).ok_or_else(damaged)?;
                sketch = Sketch::new(std::mem::take(entries), &self.sums[at]);
            }
            let clients = self.clients.get(at).map(ClientSet::count);
            points.push(Point { bucket: self.sums[at].bucket(), clients, sketch });
        }
        Ok(points)
    }
}
