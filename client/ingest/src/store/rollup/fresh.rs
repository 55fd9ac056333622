//! The table `fresh`: processed events that are not in `rollups` yet.
//!
//! `packed` has a list of client names and one of metric names, each with its length first. Then each event has
//! its indexes in both lists, its time as the difference to the previous one, and its amount.

use super::codec::{Reader, put, put_bytes, put_signed, put_units};
use super::names::{Kind, Names};
use super::{Sample, damaged};
use crate::normalise::Event;
use crate::store::sql::{Sql, Value, values};
use crate::store::tenants::State;
use crate::store::time_range::within_all_time;
use crate::store::{StoreError, Tenant};
use std::collections::{BTreeMap, HashMap};

/// A tenant's fresh events are merged when there are this many, or this many rows. Every query reads them all.
pub(super) const MAX_EVENTS: i64 = 65_536;
const MAX_ROWS: i64 = 1_000;

/// Maximum number of events in a row, which is the least that a merge takes on.
pub(in crate::store) const ROW_EVENTS: usize = 2_000;

/// An amount of data in `fresh`.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct Backlog {
    pub(in crate::store) rows: i64,
    pub(in crate::store) events: i64,
}

impl Backlog {
    pub(in crate::store) fn plus(self, more: Backlog) -> Self {
        Backlog { rows: self.rows.saturating_add(more.rows), events: self.events.saturating_add(more.events) }
    }

    /// Whether it is time to merge.
    pub(in crate::store) fn is_due(self) -> bool {
        self.rows >= MAX_ROWS || self.events >= MAX_EVENTS
    }

    /// Whether writers must wait for the gateway that is merging.
    pub(super) fn is_overdue(self) -> bool {
        Backlog { rows: self.rows / 3, events: self.events / 3 }.is_due()
    }
}

/// Appends events, each with its time. Returns how much was appended for each tenant.
pub(in crate::store) fn append<'a>(
    sql: &dyn Sql,
    events: &BTreeMap<&'a Tenant, Vec<(i64, &Event)>>,
) -> Result<BTreeMap<&'a Tenant, Backlog>, StoreError> {
    let mut packed = Vec::new();
    let mut appended = BTreeMap::new();
    for (tenant, events) in events {
        let rows = events.chunks(ROW_EVENTS);
        appended.insert(*tenant, Backlog { rows: rows.len() as i64, events: events.len() as i64 });
        for events in rows {
            packed.push((*tenant, events.len() as i64, pack(events)?));
        }
    }
    let rows: Vec<_> =
        packed.iter().map(|(tenant, count, bytes)| values![*tenant, *count, Value::Bytes(bytes)]).collect();
    sql.insert("fresh (tenant, events, packed)", "", &rows)?;
    Ok(appended)
}

fn pack(events: &[(i64, &Event)]) -> Result<Vec<u8>, StoreError> {
    let mut lists: [(HashMap<&str, u64>, Vec<u8>); 2] = Default::default();
    let mut body = Vec::new();
    let mut previous_ms = 0;
    for (time_ms, event) in events {
        for ((indexes, list), name) in lists.iter_mut().zip([&event.client, &event.metric]) {
            let next = indexes.len() as u64;
            let index = indexes.entry(name.as_str()).or_insert_with(|| {
                put_bytes(list, name.as_bytes());
                next
            });
            put(&mut body, *index);
        }
        let time_ms = within_all_time(*time_ms);
        put_signed(&mut body, time_ms - previous_ms);
        previous_ms = time_ms;
        let too_long = || StoreError::Unavailable(format!("the amount {} has too many digits", event.amount));
        put_units(&mut body, event.amount.units().ok_or_else(too_long)?);
    }
    let mut packed = Vec::new();
    for (indexes, list) in lists {
        put(&mut packed, indexes.len() as u64);
        packed.extend(list);
    }
    packed.extend(body);
    Ok(packed)
}

/// Single events that a transaction has read. They refer to names by index until [`resolve`](Self::resolve).
pub(super) struct Samples<'a> {
    pub(super) all: Vec<Sample>,
    pub(super) clients: Names<'a>,
    pub(super) metrics: Names<'a>,
}

/// Selects fresh events.
pub(super) struct Filter<'a> {
    pub(super) client: Option<&'a str>,
    pub(super) metric: Option<&'a str>,
    pub(super) time: &'a dyn Fn(i64) -> bool,
}

/// A name in a packed row.
struct ListedName<'a> {
    name: &'a str,
    is_wanted: bool,
    /// Its index in the [`Names`], once an event has needed it.
    index: Option<u32>,
}

impl<'a> ListedName<'a> {
    fn read_list(reader: &mut Reader<'a>, wanted: Option<&str>) -> Option<Vec<Self>> {
        let mut list = Vec::new();
        for _ in 0..reader.number()? {
            let name = std::str::from_utf8(reader.bytes()?).ok()?;
            list.push(ListedName {
                name,
                is_wanted: wanted.is_none_or(|wanted| wanted == name),
                index: None,
            });
        }
        Some(list)
    }

    fn index(&mut self, names: &mut Names<'_>) -> u32 {
        *self.index.get_or_insert_with(|| names.index(self.name))
    }
}

impl<'a> Samples<'a> {
    pub(super) fn new(tenant: &'a Tenant, state: &State) -> Self {
        Samples {
            all: Vec::new(),
            clients: Names::new(tenant, Kind::Client, state.clients),
            metrics: Names::new(tenant, Kind::Metric, state.metrics),
        }
    }

    /// Adds events from a row of `fresh`.
    pub(super) fn unpack(&mut self, packed: &[u8], filter: &Filter<'_>) -> Result<(), StoreError> {
        let mut unpack = || {
            let mut reader = Reader(packed);
            let mut clients = ListedName::read_list(&mut reader, filter.client)?;
            let mut metrics = ListedName::read_list(&mut reader, filter.metric)?;
            let mut time_ms = 0i64;
            while !reader.is_empty() {
                let client = clients.get_mut(usize::try_from(reader.number()?).ok()?)?;
                let metric = metrics.get_mut(usize::try_from(reader.number()?).ok()?)?;
                time_ms = time_ms.wrapping_add(reader.signed()?);
                let units = reader.units()?;
                if client.is_wanted && metric.is_wanted && (filter.time)(time_ms) {
                    let client = client.index(&mut self.clients);
                    let metric = metric.index(&mut self.metrics);
                    self.all.push(Sample { units, time_ms, client, metric });
                }
            }
            Some(())
        };
        unpack().ok_or_else(damaged)
    }

    /// Replaces the indexes of clients or metrics by their numbers, and returns the number for each index.
    pub(super) fn resolve(&mut self, sql: &dyn Sql, kind: Kind) -> Result<Vec<u32>, StoreError> {
        let (names, field): (_, fn(&mut Sample) -> &mut u32) = match kind {
            Kind::Client => (&mut self.clients, |sample| &mut sample.client),
            Kind::Metric => (&mut self.metrics, |sample| &mut sample.metric),
        };
        let numbers = names.resolve(sql)?;
        self.all.iter_mut().map(field).for_each(|index| *index = numbers[*index as usize]);
        Ok(numbers)
    }
}
