//! The table `sources`: how far the store has read each partition.

use super::sql::{Row, Sql, Value, collect, collect_each, unexpected, values};
use super::{Batch, Position, Source, StoreError};
use std::collections::BTreeMap;

const SELECT: &str = "SELECT source, topic_id, partition, topic, next_offset, epoch FROM sources";

/// A row of `sources`.
pub(super) struct SourceRow {
    /// The number by which events refer to the source.
    pub(super) number: i64,
    pub(super) source: Source,
    pub(super) topic: String,
    pub(super) position: Position,
}

impl SourceRow {
    /// Whether the batch is of this partition, or of the same one in a topic with this name and another id.
    pub(super) fn has_name_of(&self, batch: &Batch) -> bool {
        self.source.partition == batch.source.partition && self.topic == *batch.topic
    }
}

fn read(row: &dyn Row) -> Result<SourceRow, StoreError> {
    let small = |at| i32::try_from(row.int(at)?).map_err(|_| unexpected("a source"));
    let topic_id = row.bytes(1)?.try_into().map_err(|_| unexpected("a topic id"))?;
    Ok(SourceRow {
        number: row.int(0)?,
        source: Source { topic_id, partition: small(2)? },
        topic: row.text(3)?.to_owned(),
        position: Position { next: row.int(4)?, epoch: small(5)? },
    })
}

fn key(source: &Source) -> Vec<Value<'_>> {
    values![Value::Bytes(&source.topic_id), i64::from(source.partition)]
}

/// All sources, by number.
pub(super) fn all(sql: &dyn Sql) -> Result<BTreeMap<i64, SourceRow>, StoreError> {
    Ok(collect(sql, SELECT, &[], read)?.into_iter().map(|row| (row.number, row)).collect())
}

pub(super) fn positions(sql: &dyn Sql) -> Result<BTreeMap<Source, Position>, StoreError> {
    Ok(all(sql)?.into_values().map(|row| (row.source, row.position)).collect())
}

/// Locks the source of each batch, and returns its number and next offset. Unknown sources are inserted at
/// offset 0. All transactions insert before they lock, and do both in the same order, so they cannot deadlock.
pub(super) fn lock(sql: &dyn Sql, batches: &[Batch]) -> Result<Vec<(i64, i64)>, StoreError> {
    let topics: BTreeMap<&Source, &str> =
        batches.iter().map(|batch| (&batch.source, &*batch.topic)).collect();
    let known = positions(sql)?;
    let new = topics.iter().filter(|(source, _)| !known.contains_key(**source));
    let new: Vec<_> = new.map(|(source, topic)| [key(source), values![*topic, 0]].concat()).collect();
    sql.insert("sources (topic_id, partition, topic, next_offset)", "ON CONFLICT DO NOTHING", &new)?;
    let select = format!("{SELECT} WHERE topic_id = $1 AND partition = $2 {}", sql.for_update());
    let keys: Vec<_> = topics.keys().map(|source| key(source)).collect();
    let locked = collect_each(sql, &select, &keys, read)?;
    let locked: BTreeMap<Source, SourceRow> = locked.into_iter().map(|row| (row.source, row)).collect();
    let of_batch = |batch: &Batch| {
        let row = locked.get(&batch.source).ok_or_else(|| unexpected("a source that vanishes"))?;
        match row.position.next {
            next if next < batch.from => Err(StoreError::Behind { of: batch.source, next }),
            next => Ok((row.number, next)),
        }
    };
    batches.iter().map(of_batch).collect()
}

/// Moves the sources that [`lock`] returned to the ends of their batches.
pub(super) fn advance(sql: &dyn Sql, batches: &[Batch], locked: &[(i64, i64)]) -> Result<(), StoreError> {
    let moved = batches.iter().zip(locked).filter(|(batch, (_, next))| batch.next > *next);
    let rows = moved.map(|(batch, (number, _))| {
        [key(&batch.source), values![*number, &*batch.topic, batch.next, i64::from(batch.epoch)]].concat()
    });
    sql.insert(
        "sources (topic_id, partition, source, topic, next_offset, epoch)",
        "ON CONFLICT (source) DO UPDATE SET next_offset = excluded.next_offset, epoch = excluded.epoch",
        &rows.collect::<Vec<_>>(),
    )
}

/// See [`Store::rewind`](super::Store::rewind).
pub(super) fn rewind(sql: &dyn Sql, source: Source, next: i64) -> Result<(), StoreError> {
    sql.execute(
        "UPDATE sources SET next_offset = $3, epoch = -1 WHERE topic_id = $1 AND partition = $2 AND next_offset > $3",
        &[key(&source), values![next]].concat(),
    )
}
