//! Takes events out of `rollups`.
//!
//! Minimum, maximum and clients cannot be subtracted. So each cell that has one of the events is counted again: a
//! minute from its other events, and a longer period from the cells of the level below.
//!
//! A store cannot count a minute again if it has a million events, or if some of them have expired only in this
//! store. It then reads all events of the tenant again from the archive and the log, as a new store would.

use super::cells::{Cell, Cells, PackedRow};
use super::clients::ClientSet;
use super::fresh::Samples;
use super::merge::{INTO, MERGE_STEP, REPLACE, SELECT, merge};
use super::names::Kind;
use super::sketch::{Compactor, bin, put_entry};
use super::sums::Sums;
use super::{LANES, Sample, View, damaged};
use crate::store::sql::{Sql, Value, collect_each, values};
use crate::store::time_range::{Level, within_all_time};
use crate::store::{EventId, StoreError, StoredEvent, Tenant, tenants};
use std::collections::{BTreeMap, BTreeSet};

/// A step ends after this many minutes, or with the minute in which it has read this many events.
const STEP_MINUTES: usize = 500;
const STEP_EVENTS: usize = 100_000;
/// Most events of one minute that a transaction can count.
const MAX_MINUTE_EVENTS: usize = 1_000_000;

/// The columns `client`, `start_ms` and `part` of a row, and the key of a cell in it.
type Address = ((i64, i64, i64), u32);

fn address(level: Level, client: i64, (part, lane): (u32, u32), time_ms: i64) -> Address {
    let start_ms = level.block_of(time_ms);
    ((client, start_ms, part.into()), ((time_ms - start_ms) / level.length_ms()) as u32 * LANES + lane)
}

/// A cell that is being counted again.
struct Tally {
    sums: Sums,
    clients: ClientSet,
    sketch: Vec<u8>,
}

/// Takes the processed `events` of some minutes out, and returns their ids; `None` if a minute cannot be counted again.
/// No event of their minutes may have expired. The caller holds the tenant's lock, and deletes the rows of the events.
pub(in crate::store) fn subtract(
    sql: &dyn Sql,
    tenant: &Tenant,
    events: Vec<&StoredEvent>,
) -> Result<Option<BTreeSet<EventId>>, StoreError> {
    if events.iter().any(|event| within_all_time(event.time_ms) != event.time_ms) {
        return Ok(None);
    }
    merge(sql, tenant, MERGE_STEP)?;
    let state = tenants::state(sql, tenant)?;
    let mut subtracted = BTreeSet::new();
    let mut is_removed = Vec::new();
    if state.backlog.rows > 0 {
        return Ok(Some(subtracted));
    }
    let ids: BTreeSet<EventId> = events.iter().map(|event| event.id).collect();
    let minutes: BTreeSet<i64> = events.iter().map(|event| Level::Minute.start_of(event.time_ms)).collect();
    let mut samples = Samples::new(tenant, &state);
    let select = format!(
        "SELECT time_ms, client, metric, CAST(amount AS text), id FROM events \
         WHERE tenant = $1 AND time_ms >= $2 AND time_ms < $3 AND status = 0 LIMIT {MAX_MINUTE_EVENTS}"
    );
    for start_ms in minutes.into_iter().take(STEP_MINUTES) {
        let before = samples.all.len();
        sql.query(&select, &values![tenant, start_ms, start_ms + Level::Minute.length_ms()], &mut |row| {
            let units = row.amount(3)?.and_then(|amount| amount.units()).ok_or_else(damaged)?;
            let client = samples.clients.index(row.text(1)?);
            let metric = samples.metrics.index(row.text(2)?);
            samples.all.push(Sample { units, time_ms: row.int(0)?, client, metric });
            let id = row.id(4)?;
            is_removed.push(ids.contains(&id) && subtracted.insert(id));
            Ok(())
        })?;
        if samples.all.len() - before == MAX_MINUTE_EVENTS {
            return Ok(None);
        } else if samples.all.len() >= STEP_EVENTS {
            break;
        }
    }
    samples.resolve(sql, Kind::Client)?;
    samples.resolve(sql, Kind::Metric)?;
    let (removed, kept): (Vec<_>, Vec<_>) = samples.all.iter().zip(is_removed).partition(|(_, is)| *is);
    for view in View::ALL {
        let mut below = None;
        for level in Level::ALL {
            let of = |sample: &Sample| {
                address(level, view.client(sample.client), view.place(sample.metric), sample.time_ms)
            };
            let empty = || Tally { sums: Sums::EMPTY, clients: ClientSet::default(), sketch: Vec::new() };
            let cells = removed.iter().map(|(sample, _)| (of(sample), empty())).collect();
            let mut recount = Recount { sql, tenant, level, cells };
            match below.replace(level) {
                Some(below) => recount.add_cells(below)?,
                None => kept.iter().for_each(|(sample, _)| recount.add_sample(of(sample), sample, view)),
            }
            recount.write()?;
        }
    }
    Ok(Some(subtracted))
}

/// The cells of one view and level that are counted again.
struct Recount<'a> {
    sql: &'a dyn Sql,
    tenant: &'a Tenant,
    level: Level,
    cells: BTreeMap<Address, Tally>,
}

fn key(tenant: &Tenant, level: Level, (client, start_ms, part): (i64, i64, i64)) -> Vec<Value<'_>> {
    values![client, tenant, level as i64, start_ms, part]
}

impl Recount<'_> {
    fn add_sample(&mut self, address: Address, sample: &Sample, view: View) {
        let Some(tally) = self.cells.get_mut(&address) else { return };
        tally.sums.add(&Sums::one(sample.units));
        put_entry(&mut tally.sketch, bin(sample.units), 1);
        if view != View::Client {
            tally.clients.insert(sample.client);
        }
    }

    fn add_cells(&mut self, below: Level) -> Result<(), StoreError> {
        let level = self.level;
        let mut rows = BTreeSet::new();
        for ((client, block_ms, part), cell) in self.cells.keys() {
            let start_ms = block_ms + i64::from(cell / LANES) * level.length_ms();
            let blocks =
                (below.block_of(start_ms)..start_ms + level.length_ms()).step_by(below.block_ms() as usize);
            rows.extend(blocks.map(|block_ms| (*client, block_ms, *part)));
        }
        let keys: Vec<_> = rows.into_iter().map(|row| key(self.tenant, below, row)).collect();
        self.sql.query_each(SELECT, &keys, &mut |row| {
            let client = row.int(0)?;
            let start_ms = row.int(1)?;
            let part = u32::try_from(row.int(2)?).map_err(|_| damaged())?;
            let mut cells = Cells::new(row.bytes(3)?, row.bytes(4)?, row.bytes(5)?);
            while !cells.is_empty() {
                let cell = cells.read().ok_or_else(damaged)?;
                let time_ms = start_ms + cell.period() * below.length_ms();
                if let Some(tally) = self.cells.get_mut(&address(level, client, (part, cell.lane()), time_ms))
                {
                    tally.sums.add(&Sums::decode(cell.sums).ok_or_else(damaged)?);
                    tally.clients.add_encoded(cell.clients).ok_or_else(damaged)?;
                    tally.sketch.extend_from_slice(cell.sketch);
                }
            }
            Ok(())
        })
    }

    /// Replaces the cells. Those without events are left out, and so are rows without cells.
    fn write(self) -> Result<(), StoreError> {
        let Recount { sql, tenant, level, cells } = self;
        let mut compactor = Compactor::new();
        let mut encoded = BTreeMap::new();
        for (address, mut tally) in cells {
            let mut sums = Vec::new();
            let mut clients = Vec::new();
            if tally.sums.count > 0 {
                tally.sums.encode(&mut sums);
                tally.clients.drain_into(&mut clients);
                compactor.compact(&mut tally.sketch).ok_or_else(damaged)?;
            }
            encoded.insert(address, [sums, clients, tally.sketch]);
        }
        let rows: BTreeSet<_> = encoded.keys().map(|(row, _)| *row).collect();
        let keys: Vec<_> = rows.into_iter().map(|row| key(tenant, level, row)).collect();
        let rows = collect_each(sql, SELECT, &keys, |row| {
            let place = (row.int(0)?, row.int(1)?, row.int(2)?);
            let mut packed = PackedRow::default();
            let mut cells = Cells::new(row.bytes(3)?, row.bytes(4)?, row.bytes(5)?);
            while !cells.is_empty() {
                let cell = cells.read().ok_or_else(damaged)?;
                match encoded.get(&(place, cell.key)) {
                    None => packed.push(cell),
                    Some([sums, ..]) if sums.is_empty() => {}
                    Some([sums, clients, sketch]) => {
                        packed.push(Cell { key: cell.key, sums, clients, sketch })
                    }
                }
            }
            Ok((place, packed))
        })?;
        let mut emptied = Vec::new();
        let mut changed = Vec::new();
        for (place, packed) in &rows {
            let mut row = key(tenant, level, *place);
            if packed.sums.is_empty() {
                emptied.push(row);
            } else {
                row.extend(
                    [&packed.sums, &packed.clients, &packed.sketches].map(|bytes| Value::Bytes(bytes)),
                );
                changed.push(row);
            }
        }
        sql.delete("rollups", &["client", "tenant", "level", "start_ms", "part"], &emptied)?;
        sql.insert(INTO, REPLACE, &changed)
    }
}
