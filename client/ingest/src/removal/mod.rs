//! Takes events back, and erases tenants. `ops/docs/develop/ingest-stores.md` describes it for users.
//!
//! ```text
//!  request ─► Removal in the topic ingest.rules ─► task of each gateway ─► store: drops the rows, skips the records
//! ```
//!
//! The log is not changed. A removal describes records of the log, and a store holds the events of all other records.
//! So the result does not depend on whether a store learns of a removal before or after it reads these records.
//!
//! Invariant: a removal never covers a record that was written after it.

mod task;

pub(crate) use task::{RemovalError, read};

use crate::copies::{MAX_SKEW_MS, existed_at};
use crate::normalise::EventId;
use crate::record::DeadLetter;
use crate::store::{Source, Write};
use crate::tenant::Tenant;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Time after a removal in which a store that lags may still write a dead letter of a removed record.
const MAX_LETTER_DELAY_MS: i64 = 86_400_000;

/// The order to remove events of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// Random name.
    pub id: String,
    /// The user who has asked for it.
    pub author: String,
    /// Owner of the events.
    pub tenant: Tenant,
    /// The events, each with the time of its row; `None` erases all.
    pub events: Option<BTreeMap<EventId, i64>>,
    /// Only records before this point are removed.
    pub cut: Cut,
}

/// The end of the log at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// That time, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The largest timestamp of a record, and at least `time_ms`.
    pub newest_ms: i64,
    /// Id and end offsets of each topic, by its name.
    pub topics: BTreeMap<String, ([u8; 16], Vec<i64>)>,
    /// Ids of earlier topics, whose records only stores and the archive have.
    pub earlier: BTreeSet<[u8; 16]>,
}

/// The position of a record in the log, with its timestamp.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordPosition<'a> {
    pub(crate) topic: &'a str,
    pub(crate) source: Source,
    pub(crate) offset: i64,
    pub(crate) timestamp_ms: i64,
}

impl Cut {
    fn end(&self, topic: &str, partition: i32) -> i64 {
        let end = self.topics.get(topic).and_then(|(_, ends)| ends.get(usize::try_from(partition).ok()?));
        end.copied().unwrap_or(0)
    }

    fn has_topic_of(&self, source: Source) -> bool {
        self.topics.values().any(|(id, _)| *id == source.topic_id)
    }

    /// Whether a record was written before the cut.
    pub(crate) fn covers(&self, position: RecordPosition<'_>) -> bool {
        let RecordPosition { topic, source, offset, timestamp_ms } = position;
        // One record from the far future must not make a new topic look like a copy.
        timestamp_ms <= self.newest_ms
            && existed_at(self.time_ms.saturating_add(MAX_SKEW_MS), self.has_topic_of(source), timestamp_ms)
            && self.may_cover(topic, source, offset)
    }

    /// Like [`covers`](Self::covers), by the offset alone.
    pub(crate) fn may_cover(&self, topic: &str, source: Source, offset: i64) -> bool {
        offset < self.end(topic, source.partition) || self.earlier.contains(&source.topic_id)
    }

    /// The offset from which a source may have records that were written after the cut.
    pub(crate) fn first_after(&self, topic: &str, source: Source) -> i64 {
        match (self.has_topic_of(source), self.earlier.contains(&source.topic_id)) {
            (true, _) => self.end(topic, source.partition),
            (false, true) => i64::MAX,
            (false, false) => 0,
        }
    }
}

impl Removal {
    /// Whether it removes all events of its tenant.
    pub fn is_erasure(&self) -> bool {
        self.events.is_none()
    }

    fn names(&self, id: &EventId) -> bool {
        self.events.as_ref().is_none_or(|events| events.contains_key(id))
    }
}

/// Removals by tenant, each tenant's in their order.
#[derive(Clone, Debug, Default)]
pub struct Removals(BTreeMap<Tenant, Vec<Arc<Removal>>>);

impl Removals {
    /// Adds a removal, and returns whether it is new.
    pub(crate) fn add(&mut self, removal: Arc<Removal>) -> bool {
        let own = self.0.entry(removal.tenant.clone()).or_default();
        let is_new = own.iter().all(|known| known.id != removal.id);
        own.extend(is_new.then_some(removal));
        is_new
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Removal>> {
        self.0.values().flatten()
    }

    pub(crate) fn of(&self, tenant: &Tenant) -> &[Arc<Removal>] {
        self.0.get(tenant).map_or(&[], Vec::as_slice)
    }

    /// Whether this record of an event is removed.
    pub(crate) fn cover(&self, tenant: &Tenant, id: &EventId, position: RecordPosition<'_>) -> bool {
        self.of(tenant).iter().any(|removal| removal.cut.covers(position) && removal.names(id))
    }

    /// Whether the record of a write is removed.
    pub(crate) fn cover_write(&self, topic: &str, source: Source, write: &Write) -> bool {
        let position =
            RecordPosition { topic, source, offset: write.offset, timestamp_ms: write.received_ms };
        self.cover(&write.tenant, &write.id, position)
    }

    /// Whether a record is removed together with all earlier ones of its tenant.
    pub(crate) fn erase(&self, tenant: &Tenant, position: RecordPosition<'_>) -> bool {
        self.of(tenant).iter().any(|removal| removal.is_erasure() && removal.cut.covers(position))
    }

    /// Whether a dead letter that was written at `failed_ms` is about a removed record.
    pub(crate) fn cover_letter(&self, letter: &DeadLetter, failed_ms: i64) -> bool {
        let is_before = |cut: &Cut| {
            let (partition, offset) = letter.origin.rsplit_once('@')?;
            let (topic, partition) = partition.rsplit_once('-')?;
            Some(offset.parse::<i64>().ok()? < cut.end(topic, partition.parse().ok()?))
        };
        self.of(&letter.tenant).iter().filter(|removal| removal.names(&letter.id)).any(|removal| {
            let delay_ms = if is_before(&removal.cut) == Some(true) { MAX_LETTER_DELAY_MS } else { 0 };
            failed_ms < removal.cut.time_ms.saturating_add(delay_ms)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_holds_in_a_copy_of_the_topic_and_not_in_a_new_one() {
        let topics = [("t".to_owned(), ([1; 16], vec![10]))].into();
        let cut = Cut { time_ms: 1_000, newest_ms: 1_005, topics, earlier: [[0; 16]].into() };
        for (id, partition, offset, timestamp_ms, is_covered) in [
            (1, 0, 9, 1_005, true),
            (1, 0, 10, 5, false),
            (1, 1, 0, 5, false),
            (2, 0, 9, 1_005, true),
            (2, 0, 10, 5, false),
            (2, 0, 0, 1_006, false),
            (0, 7, 99, 5, true),
            (0, 7, 99, 1_006, false),
        ] {
            let source = Source { topic_id: [id; 16], partition };
            let position = RecordPosition { topic: "t", source, offset, timestamp_ms };
            assert_eq!(cut.covers(position), is_covered, "{position:?}");
        }
    }
}
