//! The transaction that writes batches.

use super::super::bucket::{BucketKey, buckets_of};
use super::super::plan::{Plan, new_writes, plan};
use super::*;
use rusqlite::{OptionalExtension, Transaction, TransactionBehavior, params};

/// Maximum number of rows in `fresh` after a transaction.
pub(super) const MAX_FRESH: i64 = 2_000;

pub(super) fn apply(
    connection: &mut Connection,
    batches: &[Batch],
) -> Result<Vec<(Source, i64)>, StoreError> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let mut sources = Vec::with_capacity(batches.len());
    let mut next_offsets = Vec::with_capacity(batches.len());
    for batch in batches {
        let (source, next) = source(&transaction, batch)?;
        if next < batch.from {
            // The transaction is rolled back, so a source that is new remains unknown.
            return Err(StoreError::Behind { of: batch.source, next });
        }
        sources.push(source);
        next_offsets.push(next);
    }
    let mut known = BTreeMap::new();
    {
        let mut by_time =
            transaction.prepare_cached("SELECT status FROM events WHERE time_ms = ? AND id = ?")?;
        let mut refused =
            transaction.prepare_cached("SELECT status FROM events WHERE id = ? AND status <> 0")?;
        let mut undated = transaction.prepare_cached(
            "SELECT status FROM events JOIN undated USING (time_ms, id) WHERE undated.id = ?",
        )?;
        for (_, write) in new_writes(batches, &next_offsets) {
            let id = write.id.bytes().as_slice();
            let status = match &write.verdict {
                // The row has the time of the first arrival, which is unknown here.
                _ if write.undated => undated.query_row([id], |row| row.get(0)),
                Verdict::Processed(event) | Verdict::Failed { event, .. } => {
                    by_time.query_row(params![event.time_ms, id], |row| row.get(0))
                }
                Verdict::Rejected { .. } => refused.query_row([id], |row| row.get(0)),
            };
            if let Some(number) = status.optional()? {
                known.insert(write.id, Status::from_number(number)?);
            }
        }
    }
    let mut plan = plan(batches, &next_offsets, known);
    // In storage order.
    plan.insert.sort_unstable_by_key(|(_, write)| (write.time_ms(), write.id));
    write_rows(&transaction, &plan, &sources)?;
    if append_fresh(&transaction, &plan)? > MAX_FRESH {
        merge(&transaction)?;
    }
    transaction
        .prepare_cached(
            "UPDATE totals SET processed = processed + ?, rejected = rejected + ?, failed = failed + ?, \
         duplicates = duplicates + ?",
        )?
        .execute(plan.totals())?;
    for ((batch, source), _) in
        batches.iter().zip(&sources).zip(&next_offsets).filter(|((b, _), at)| b.next > **at)
    {
        transaction
            .prepare_cached("UPDATE sources SET next_offset = ?, epoch = ? WHERE source = ?")?
            .execute(params![batch.next, batch.epoch, source])?;
    }
    transaction.commit()?;
    Ok(plan.mismatched_offsets)
}

/// See [`Store::rewind`].
pub(super) fn rewind(connection: &mut Connection, source: Source, next: i64) -> Result<(), StoreError> {
    connection
        .prepare_cached(
            "UPDATE sources SET next_offset = ?1, epoch = -1 WHERE topic_id = ?2 AND partition = ?3 AND next_offset > ?1",
        )?
        .execute(params![next, source.topic_id.as_slice(), source.partition])?;
    Ok(())
}

/// Number and next offset of a batch's source. An unknown source is inserted with offset 0.
fn source(transaction: &Transaction<'_>, batch: &Batch) -> Result<(i64, i64), StoreError> {
    let Source { topic_id, partition } = batch.source;
    let found = transaction
        .prepare_cached("SELECT source, next_offset FROM sources WHERE topic_id = ? AND partition = ?")?
        .query_row(params![topic_id.as_slice(), partition], |row| Ok((row.get(0)?, row.get(1)?)))
        .optional()?;
    if let Some(found) = found {
        return Ok(found);
    }
    transaction
        .prepare_cached("INSERT INTO sources (topic_id, partition, topic, next_offset) VALUES (?, ?, ?, 0)")?
        .execute(params![topic_id.as_slice(), partition, &*batch.topic])?;
    Ok((transaction.last_insert_rowid(), 0))
}

fn write_rows(transaction: &Transaction<'_>, plan: &Plan<'_>, sources: &[i64]) -> Result<(), StoreError> {
    let mut insert = transaction.prepare_cached(
        "INSERT INTO events (time_ms, id, status, client, metric, amount, received_ms, source, position, reason, \
         attempts, original) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
    )?;
    let mut undated =
        transaction.prepare_cached("INSERT OR IGNORE INTO undated (id, time_ms) VALUES (?, ?)")?;
    for (batch, write) in &plan.insert {
        let event = write.verdict.event();
        insert.execute(params![
            write.time_ms(),
            write.id.bytes().as_slice(),
            write.verdict.status().number(),
            write.verdict.client(),
            event.map(|event| &event.metric),
            event.map(|event| event.amount.to_string()),
            write.received_ms,
            sources[*batch],
            write.offset,
            write.verdict.reason(),
            write.verdict.attempts(),
            write.kept_original(),
        ])?;
        if write.undated {
            undated.execute(params![write.id.bytes().as_slice(), write.time_ms()])?;
        }
    }
    let mut revive = transaction.prepare_cached(
        "UPDATE events SET status = ?, reason = NULL, attempts = NULL, original = NULL \
         WHERE time_ms = ? AND id = ?",
    )?;
    for write in &plan.revive {
        revive.execute(params![
            write.verdict.status().number(),
            write.time_ms(),
            write.id.bytes().as_slice()
        ])?;
    }
    Ok(())
}

/// Appends new events to `fresh` and returns its number of rows.
fn append_fresh(transaction: &Transaction<'_>, plan: &Plan<'_>) -> Result<i64, StoreError> {
    let mut insert = transaction.prepare_cached(
        "INSERT INTO fresh (time_ms, id, client, metric, amount, listed, counted) VALUES (?, ?, ?, ?, ?, ?, ?)",
    )?;
    let new = plan.insert.iter().map(|(_, write)| (write, true));
    let mut last = 0;
    for (write, listed) in new.chain(plan.revive.iter().map(|write| (write, false))) {
        let counted = write.verdict.status() == Status::Processed;
        let Some(client) = write.verdict.client() else { continue };
        let event = write.verdict.event().filter(|_| counted);
        last = insert.insert(params![
            write.time_ms(),
            write.id.bytes().as_slice(),
            client,
            event.map(|event| &event.metric),
            event.map(|event| event.amount.to_string()),
            listed,
            counted
        ])?;
    }
    // The table is only ever emptied as a whole, after which row numbers start at 1 again.
    Ok(last)
}

/// Merges `fresh` into `events_by_client`, `buckets` and `sums`.
fn merge(transaction: &Transaction<'_>) -> Result<(), StoreError> {
    transaction
        .prepare_cached(
            "INSERT INTO events_by_client SELECT client, time_ms, id FROM fresh WHERE listed = 1 ORDER BY 1, 2, 3",
        )?
        .execute([])?;
    let mut events = Vec::new();
    {
        let mut select = transaction
            .prepare_cached("SELECT client, metric, amount, time_ms FROM fresh WHERE counted = 1")?;
        let mut rows = select.query([])?;
        while let Some(row) = rows.next()? {
            let amount = rows::amount(row, 2)?;
            events.push(Event { client: row.get(0)?, metric: row.get(1)?, amount, time_ms: row.get(3)? });
        }
    }
    let buckets = buckets_of(events.iter());
    let mut sums: BTreeMap<BucketKey<'_>, Bucket> = BTreeMap::new();
    for (key, bucket) in &buckets {
        sums.entry(BucketKey { client: "", ..key.clone() }).or_default().merge(bucket);
    }
    add_to(transaction, "buckets", &buckets)?;
    add_to(transaction, "sums", &sums)?;
    transaction.prepare_cached("DELETE FROM fresh")?.execute([])?;
    Ok(())
}

/// Adds to the rows of `buckets` or `sums`, which have the same columns.
pub(super) fn add_to(
    transaction: &Transaction<'_>,
    table: &str,
    buckets: &BTreeMap<BucketKey<'_>, Bucket>,
) -> Result<(), StoreError> {
    let mut select = transaction.prepare_cached(&format!(
        "SELECT count, sum, min, max FROM {table} WHERE level = ? AND start_ms = ? AND client = ? AND metric = ?"
    ))?;
    let mut insert =
        transaction.prepare_cached(&format!("INSERT INTO {table} VALUES (?, ?, ?, ?, ?, ?, ?, ?)"))?;
    let mut update = transaction.prepare_cached(&format!(
        "UPDATE {table} SET count = ?, sum = ?, min = ?, max = ? \
         WHERE level = ? AND start_ms = ? AND client = ? AND metric = ?"
    ))?;
    for (key, added) in buckets {
        let level = key.level.number();
        let found = select
            .query_row(params![level, key.start_ms, key.client, key.metric], |row| Ok(rows::bucket(row, 0)))
            .optional()?
            .transpose()?;
        let mut bucket = added.clone();
        if let Some(found) = &found {
            bucket.merge(found);
        }
        let text = |amount: &Option<Amount>| amount.as_ref().map(Amount::to_string);
        let (count, sum) = (bucket.count as i64, bucket.sum.to_string());
        let (min, max) = (text(&bucket.min), text(&bucket.max));
        match found {
            Some(_) => {
                update.execute(params![count, sum, min, max, level, key.start_ms, key.client, key.metric])?
            }
            None => {
                insert.execute(params![level, key.start_ms, key.client, key.metric, count, sum, min, max])?
            }
        };
    }
    Ok(())
}
