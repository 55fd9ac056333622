//! The transaction that moves a tenant's fresh events into `rollups`.

use super::cells::{Cell, Cells, PackedRow};
use super::clients::ClientSet;
use super::fresh::{Backlog, Filter, MAX_EVENTS, Samples};
use super::names::Kind;
use super::sketch::{Compactor, bin, put_entry};
use super::sums::Sums;
use super::{LANES, Sample, View, damaged};
use crate::store::sql::{Sql, Value, collect, values};
use crate::store::time_range::Level;
use crate::store::{StoreError, Tenant, tenants};

/// Number of events that a merge takes on, unless the database is too slow for it: all that are due.
pub(in crate::store) const MERGE_STEP: usize = 2 * MAX_EVENTS as usize;

/// Number of rows of `rollups` that are in memory at a time.
const ROWS_AT_ONCE: usize = 500;

pub(super) const SELECT: &str = "SELECT client, start_ms, part, sums, clients, sketches FROM rollups \
                      WHERE client = $1 AND tenant = $2 AND level = $3 AND start_ms = $4 AND part = $5";
pub(super) const INTO: &str = "rollups (client, tenant, level, start_ms, part, sums, clients, sketches)";
pub(super) const REPLACE: &str = "ON CONFLICT (client, tenant, level, start_ms, part) DO UPDATE \
                       SET sums = excluded.sums, clients = excluded.clients, sketches = excluded.sketches";

/// Runs a [`merge`] if it is due and no other gateway is doing it.
pub(in crate::store) fn merge_if_due(
    sql: &dyn Sql,
    tenant: &Tenant,
    step: usize,
) -> Result<bool, StoreError> {
    let backlog = || tenants::state(sql, tenant).map(|state| state.backlog);
    Ok(sql.lock_rollups(tenant, backlog()?.is_overdue())? && backlog()?.is_due() && merge(sql, tenant, step)?)
}

/// Merges about `step` of the oldest fresh events, and returns whether another merge is due. The transaction must
/// hold the lock of the tenant's roll-ups.
pub(in crate::store) fn merge(sql: &dyn Sql, tenant: &Tenant, step: usize) -> Result<bool, StoreError> {
    let state = tenants::state(sql, tenant)?;
    let select = "SELECT number, events FROM fresh WHERE tenant = $1";
    let mut rows = collect(sql, select, &values![tenant], |row| Ok((row.int(0)?, row.int(1)?)))?;
    rows.sort_unstable();
    // Rows are deleted by their numbers, because others with lower numbers may be committed meanwhile.
    let mut keys = Vec::new();
    let mut change = Backlog::default();
    for (number, events) in rows {
        keys.push(values![number]);
        change = change.plus(Backlog { rows: -1, events: events.saturating_neg() });
        if change.events <= -(step as i64) {
            break;
        }
    }
    if keys.is_empty() {
        return Ok(false);
    }
    let mut samples = Samples::new(tenant, &state);
    let all = Filter { client: None, metric: None, time: &|_| true };
    let select = "SELECT packed FROM fresh WHERE number = $1";
    sql.query_each(select, &keys, &mut |row| samples.unpack(row.bytes(0)?, &all))?;
    samples.resolve(sql, Kind::Client)?;
    samples.resolve(sql, Kind::Metric)?;
    samples.clients.insert_new(sql)?;
    samples.metrics.insert_new(sql)?;
    let mut merger = Merger::new(&samples.all);
    for view in View::ALL {
        for level in Level::ALL {
            merger.add_to(sql, tenant, view, level)?;
        }
    }
    sql.delete("fresh", &["number"], &keys)?;
    sql.execute(
        "UPDATE tenants SET fresh_rows = fresh_rows + $2, fresh_events = fresh_events + $3, clients = $4, \
         metrics = $5 WHERE tenant = $1",
        &values![tenant, change.rows, change.events, samples.clients.highest(), samples.metrics.highest()],
    )?;
    Ok(state.backlog.plus(change).is_due())
}

/// A sample with the cell that it belongs to.
#[derive(Clone, Copy)]
struct PlacedSample {
    /// The columns `client`, `start_ms` and `part`.
    row: (i64, i64, i64),
    /// See [`Cell::key`].
    cell: u32,
    sample: u32,
}

struct Merger<'a> {
    samples: &'a [Sample],
    /// The bin of each sample's amount.
    bins: Vec<u16>,
    compactor: Compactor,
    clients: ClientSet,
    /// The encoded sums, clients and sketch of the current cell.
    buffers: [Vec<u8>; 3],
}

impl<'a> Merger<'a> {
    fn new(samples: &'a [Sample]) -> Self {
        let bins = samples.iter().map(|sample| bin(sample.units)).collect();
        Merger {
            samples,
            bins,
            compactor: Compactor::new(),
            clients: ClientSet::default(),
            buffers: Default::default(),
        }
    }

    /// Adds all samples to the rows of one view and level.
    fn add_to(&mut self, sql: &dyn Sql, tenant: &Tenant, view: View, level: Level) -> Result<(), StoreError> {
        let place = |(sample, index): (&Sample, u32)| {
            let start_ms = level.block_of(sample.time_ms);
            let (part, lane) = view.place(sample.metric);
            let period = ((sample.time_ms - start_ms) / level.length_ms()) as u32;
            PlacedSample {
                row: (view.client(sample.client), start_ms, part.into()),
                cell: period * LANES + lane,
                sample: index,
            }
        };
        let mut placed: Vec<PlacedSample> = self.samples.iter().zip(0..).map(place).collect();
        placed.sort_unstable_by_key(|placed| (placed.row, placed.cell));
        let rows: Vec<&[PlacedSample]> = placed.chunk_by(|a, b| a.row == b.row).collect();
        for rows in rows.chunks(ROWS_AT_ONCE) {
            let keys = rows.iter().map(|added| added[0].row);
            let mut written: Vec<_> = keys
                .map(|(client, start_ms, part)| values![client, tenant, level as i64, start_ms, part])
                .collect();
            let mut merged: Vec<Option<PackedRow>> = rows.iter().map(|_| None).collect();
            sql.query_each(SELECT, &written, &mut |row| {
                let key = (row.int(0)?, row.int(1)?, row.int(2)?);
                let at = rows.binary_search_by_key(&key, |added| added[0].row).map_err(|_| damaged())?;
                let old = Cells::new(row.bytes(3)?, row.bytes(4)?, row.bytes(5)?);
                merged[at] = Some(self.row(view, old, rows[at]).ok_or_else(damaged)?);
                Ok(())
            })?;
            let complete = merged.into_iter().zip(rows).map(|(merged, added)| {
                merged.or_else(|| self.row(view, Cells::new(&[], &[], &[]), added)).ok_or_else(damaged)
            });
            let complete: Vec<PackedRow> = complete.collect::<Result<_, _>>()?;
            for (row, packed) in written.iter_mut().zip(&complete) {
                row.extend(
                    [&packed.sums, &packed.clients, &packed.sketches].map(|bytes| Value::Bytes(bytes)),
                );
            }
            sql.insert(INTO, REPLACE, &written)?;
        }
        Ok(())
    }

    /// Adds samples to a row. Cells without new samples are copied as they are.
    fn row(&mut self, view: View, mut old: Cells<'_>, added: &[PlacedSample]) -> Option<PackedRow> {
        let mut packed = PackedRow::default();
        let mut added = added.chunk_by(|a, b| a.cell == b.cell).peekable();
        while !old.is_empty() {
            let cell = old.read()?;
            while let Some(samples) = added.next_if(|samples| samples[0].cell < cell.key) {
                packed.push(self.cell(view, None, samples)?);
            }
            match added.next_if(|samples| samples[0].cell == cell.key) {
                Some(samples) => packed.push(self.cell(view, Some(cell), samples)?),
                None => packed.push(cell),
            }
        }
        for samples in added {
            packed.push(self.cell(view, None, samples)?);
        }
        Some(packed)
    }

    fn cell(&mut self, view: View, old: Option<Cell<'_>>, added: &[PlacedSample]) -> Option<Cell<'_>> {
        self.buffers.iter_mut().for_each(Vec::clear);
        let [encoded, clients, sketch] = &mut self.buffers;
        let mut sums = Sums::EMPTY;
        if let Some(old) = old {
            sums = Sums::decode(old.sums)?;
            self.clients.add_encoded(old.clients)?;
            sketch.extend_from_slice(old.sketch);
        }
        for placed in added {
            let sample = &self.samples[placed.sample as usize];
            sums.add(&Sums::one(sample.units));
            put_entry(sketch, self.bins[placed.sample as usize], 1);
            if view != View::Client {
                self.clients.insert(sample.client);
            }
        }
        sums.encode(encoded);
        self.clients.drain_into(clients);
        if sums.count > 1 {
            self.compactor.compact(sketch)?;
        }
        Some(Cell { key: added[0].cell, sums: encoded, clients, sketch })
    }
}
