//! The transaction that writes batches. Each statement handles all rows at once, and independent statements
//! are pipelined, so a transaction takes four round trips, however much it writes.

use super::super::bucket::{Bucket, BucketKey, buckets_of};
use super::super::plan::{Plan, plan};
use super::*;
use futures::try_join;

// Sources and buckets are always locked in the same order, to avoid deadlocks between members. The numbers of
// sources are looked up in each transaction, because tables that were dropped and created again number them
// anew.
const LOCK: &str = "SELECT topic_id, partition, source, next_offset FROM strandline_ingest.sources \
    WHERE (topic_id, partition) IN (SELECT * FROM unnest($1::bytea[], $2::integer[])) ORDER BY source FOR UPDATE";
const ADD_SOURCES: &str = "INSERT INTO strandline_ingest.sources (topic_id, partition, topic, next_offset) \
    SELECT topic_id, partition, topic, 0 FROM unnest($1::bytea[], $2::integer[], $3::text[]) \
    AS new (topic_id, partition, topic) ORDER BY topic_id, partition ON CONFLICT DO NOTHING";
const KNOWN: &str = "SELECT id, status FROM strandline_ingest.events WHERE id = ANY($1)";
const INSERT: &str = "INSERT INTO strandline_ingest.events (id, status, client, metric, amount, time_ms, received_ms, \
    source, position, reason, attempts, original) \
    SELECT id, status, client, metric, amount::numeric, time_ms, received_ms, source, position, reason, attempts, \
    original \
    FROM unnest($1::bytea[], $2::smallint[], $3::text[], $4::text[], $5::text[], $6::bigint[], $7::bigint[], \
    $8::integer[], $9::bigint[], $10::text[], $11::integer[], $12::text[]) \
    AS new (id, status, client, metric, amount, time_ms, received_ms, source, position, reason, attempts, original)";
const REVIVE: &str = "UPDATE strandline_ingest.events SET status = $2, reason = NULL, attempts = NULL, original = NULL \
    WHERE id = ANY($1)";
const BUCKETS: &str = "INSERT INTO strandline_ingest.buckets AS old (level, start_ms, client, metric, count, sum, min, max) \
    SELECT level, start_ms, client, metric, count, sum::numeric, min::numeric, max::numeric \
    FROM unnest($1::smallint[], $2::bigint[], $3::text[], $4::text[], $5::bigint[], $6::text[], $7::text[], \
    $8::text[]) AS new (level, start_ms, client, metric, count, sum, min, max) \
    ON CONFLICT (level, start_ms, client, metric) DO UPDATE SET count = old.count + excluded.count, \
    sum = old.sum + excluded.sum, min = least(old.min, excluded.min), max = greatest(old.max, excluded.max)";
const ADVANCE: &str = "UPDATE strandline_ingest.sources SET next_offset = new.next \
    FROM unnest($1::integer[], $2::bigint[], $3::integer[]) AS new (source, next, epoch) \
    WHERE sources.source = new.source";
const ADVANCE_WITH_EPOCH: &str = "UPDATE strandline_ingest.sources SET next_offset = new.next, epoch = new.epoch \
    FROM unnest($1::integer[], $2::bigint[], $3::integer[]) AS new (source, next, epoch) \
    WHERE sources.source = new.source";
const TOTALS: &str = "UPDATE strandline_ingest.totals SET processed = processed + $1, rejected = rejected + $2, \
    failed = failed + $3, duplicates = duplicates + $4";

/// Existing data that a transaction depends on.
struct Found {
    /// Number and next offset of each known source.
    sources: BTreeMap<Source, (i32, i64)>,
    /// Status of the events that already have a row.
    known: BTreeMap<EventId, Status>,
}

/// Locks the sources, then looks up which events exist.
async fn lock_and_look_up(client: &Client, batches: &[Batch]) -> Result<Found, StoreError> {
    let topics: Vec<&[u8]> = batches.iter().map(|batch| batch.source.topic_id.as_slice()).collect();
    let partitions: Vec<i32> = batches.iter().map(|batch| batch.source.partition).collect();
    let ids: Vec<&[u8]> =
        batches.iter().flat_map(|batch| &batch.writes).map(|write| write.id.bytes().as_slice()).collect();
    let by_place: [Parameter<'_>; 2] = [(&topics, Type::BYTEA_ARRAY), (&partitions, Type::INT4_ARRAY)];
    let by_id: [Parameter<'_>; 1] = [(&ids, Type::BYTEA_ARRAY)];
    let (locked, rows) = try_join!(client.query_typed(LOCK, &by_place), client.query_typed(KNOWN, &by_id))?;
    let mut sources = BTreeMap::new();
    for row in locked {
        sources.insert(rows::source(&row)?, (row.try_get(2)?, row.try_get(3)?));
    }
    let mut known = BTreeMap::new();
    for row in rows {
        known.insert(rows::event_id(row.try_get(0)?)?, Status::from_number(row.try_get(1)?)?);
    }
    Ok(Found { sources, known })
}

/// Inserts unknown sources, at offset 0.
async fn add_sources(client: &Client, batches: &[Batch], found: &Found) -> Result<(), StoreError> {
    let new = || batches.iter().filter(|batch| !found.sources.contains_key(&batch.source));
    let topics: Vec<&[u8]> = new().map(|batch| batch.source.topic_id.as_slice()).collect();
    let partitions: Vec<i32> = new().map(|batch| batch.source.partition).collect();
    let names: Vec<&str> = new().map(|batch| &*batch.topic).collect();
    let values: [Parameter<'_>; 3] =
        [(&topics, Type::BYTEA_ARRAY), (&partitions, Type::INT4_ARRAY), (&names, Type::TEXT_ARRAY)];
    client.execute_typed(ADD_SOURCES, &values).await?;
    Ok(())
}

pub(super) async fn apply(
    client: &Client,
    epochs: bool,
    batches: &[Batch],
) -> Result<Vec<(Source, i64)>, StoreError> {
    let mut found = lock_and_look_up(client, batches).await?;
    if found.sources.len() < batches.len() {
        add_sources(client, batches, &found).await?;
        found = lock_and_look_up(client, batches).await?;
    }
    let mut sources = Vec::with_capacity(batches.len());
    let mut next_offsets = Vec::with_capacity(batches.len());
    for batch in batches {
        let (source, next_offset) =
            *found.sources.get(&batch.source).ok_or_else(|| unexpected("a source that vanishes"))?;
        if next_offset < batch.from {
            return Err(StoreError::Behind { of: batch.source, next: next_offset });
        }
        sources.push(source);
        next_offsets.push(next_offset);
    }
    let plan = plan(batches, &next_offsets, found.known);
    let buckets = buckets_of(plan.counted.iter().copied());
    // The statements are sent in this order. The totals come last, because every member locks this row.
    try_join!(
        insert(client, &plan, &sources),
        revive(client, &plan),
        add_to_buckets(client, &buckets),
        advance(client, epochs, batches, &sources, &next_offsets),
        add_to_totals(client, &plan),
    )?;
    Ok(plan.mismatched_offsets)
}

/// See [`Store::rewind`].
pub(super) async fn rewind(
    client: &Client,
    epochs: bool,
    source: Source,
    next: i64,
) -> Result<(), StoreError> {
    let epoch = if epochs { ", epoch = -1" } else { "" };
    let update = format!(
        "UPDATE strandline_ingest.sources SET next_offset = $1{epoch} \
         WHERE topic_id = $2 AND partition = $3 AND next_offset > $1"
    );
    let topic_id = source.topic_id.as_slice();
    let values: [Parameter<'_>; 3] =
        [(&next, Type::INT8), (&topic_id, Type::BYTEA), (&source.partition, Type::INT4)];
    client.execute_typed(&update, &values).await?;
    Ok(())
}

async fn revive(client: &Client, plan: &Plan<'_>) -> Result<(), StoreError> {
    if plan.revive.is_empty() {
        return Ok(());
    }
    let ids: Vec<&[u8]> = plan.revive.iter().map(|write| write.id.bytes().as_slice()).collect();
    let status = Status::Processed.number();
    client.execute_typed(REVIVE, &[(&ids, Type::BYTEA_ARRAY), (&status, Type::INT2)]).await?;
    Ok(())
}

async fn advance(
    client: &Client,
    epochs: bool,
    batches: &[Batch],
    sources: &[i32],
    next_offsets: &[i64],
) -> Result<(), StoreError> {
    let moved = || {
        batches
            .iter()
            .zip(sources)
            .zip(next_offsets)
            .filter(|((batch, _), next_offset)| batch.next > **next_offset)
    };
    let numbers: Vec<i32> = moved().map(|((_, source), _)| *source).collect();
    let next: Vec<i64> = moved().map(|((batch, _), _)| batch.next).collect();
    let epoch: Vec<i32> = moved().map(|((batch, _), _)| batch.epoch).collect();
    let values: [Parameter<'_>; 3] =
        [(&numbers, Type::INT4_ARRAY), (&next, Type::INT8_ARRAY), (&epoch, Type::INT4_ARRAY)];
    client.execute_typed(if epochs { ADVANCE_WITH_EPOCH } else { ADVANCE }, &values).await?;
    Ok(())
}

async fn add_to_totals(client: &Client, plan: &Plan<'_>) -> Result<(), StoreError> {
    let [processed, rejected, failed, duplicates] = plan.totals();
    let values: [Parameter<'_>; 4] =
        [(&processed, Type::INT8), (&rejected, Type::INT8), (&failed, Type::INT8), (&duplicates, Type::INT8)];
    client.execute_typed(TOTALS, &values).await?;
    Ok(())
}

async fn insert(client: &Client, plan: &Plan<'_>, sources: &[i32]) -> Result<(), StoreError> {
    if plan.insert.is_empty() {
        return Ok(());
    }
    let writes = || plan.insert.iter().map(|(_, write)| *write);
    let events = || writes().map(|write| write.verdict.event());
    let ids: Vec<&[u8]> = writes().map(|write| write.id.bytes().as_slice()).collect();
    let statuses: Vec<i16> = writes().map(|write| write.verdict.status().number()).collect();
    let clients: Vec<Option<&str>> = writes().map(|write| write.verdict.client()).collect();
    let metrics: Vec<Option<&str>> = events().map(|event| event.map(|event| event.metric.as_str())).collect();
    let amounts: Vec<Option<String>> =
        events().map(|event| event.map(|event| event.amount.to_string())).collect();
    let times: Vec<i64> = writes().map(Write::time_ms).collect();
    let received: Vec<i64> = writes().map(|write| write.received_ms).collect();
    let from: Vec<i32> = plan.insert.iter().map(|(batch, _)| sources[*batch]).collect();
    let positions: Vec<i64> = writes().map(|write| write.offset).collect();
    let reasons: Vec<Option<&str>> = writes().map(|write| write.verdict.reason()).collect();
    let attempts: Vec<Option<i32>> = writes().map(|write| write.verdict.attempts()).collect();
    let originals: Vec<Option<&str>> = writes().map(Write::kept_original).collect();
    let values: [Parameter<'_>; 12] = [
        (&ids, Type::BYTEA_ARRAY),
        (&statuses, Type::INT2_ARRAY),
        (&clients, Type::TEXT_ARRAY),
        (&metrics, Type::TEXT_ARRAY),
        (&amounts, Type::TEXT_ARRAY),
        (&times, Type::INT8_ARRAY),
        (&received, Type::INT8_ARRAY),
        (&from, Type::INT4_ARRAY),
        (&positions, Type::INT8_ARRAY),
        (&reasons, Type::TEXT_ARRAY),
        (&attempts, Type::INT4_ARRAY),
        (&originals, Type::TEXT_ARRAY),
    ];
    client.execute_typed(INSERT, &values).await?;
    Ok(())
}

async fn add_to_buckets(
    client: &Client,
    buckets: &BTreeMap<BucketKey<'_>, Bucket>,
) -> Result<(), StoreError> {
    if buckets.is_empty() {
        return Ok(());
    }
    let text = |amount: &Option<Amount>| amount.as_ref().map(Amount::to_string);
    let levels: Vec<i16> = buckets.keys().map(|key| key.level.number()).collect();
    let starts: Vec<i64> = buckets.keys().map(|key| key.start_ms).collect();
    let clients: Vec<&str> = buckets.keys().map(|key| key.client).collect();
    let metrics: Vec<&str> = buckets.keys().map(|key| key.metric).collect();
    let counts: Vec<i64> = buckets.values().map(|bucket| bucket.count as i64).collect();
    let sums: Vec<String> = buckets.values().map(|bucket| bucket.sum.to_string()).collect();
    let least: Vec<Option<String>> = buckets.values().map(|bucket| text(&bucket.min)).collect();
    let greatest: Vec<Option<String>> = buckets.values().map(|bucket| text(&bucket.max)).collect();
    // Rows are locked in the order of the keys, which is the same in the transactions of all members.
    let values: [Parameter<'_>; 8] = [
        (&levels, Type::INT2_ARRAY),
        (&starts, Type::INT8_ARRAY),
        (&clients, Type::TEXT_ARRAY),
        (&metrics, Type::TEXT_ARRAY),
        (&counts, Type::INT8_ARRAY),
        (&sums, Type::TEXT_ARRAY),
        (&least, Type::TEXT_ARRAY),
        (&greatest, Type::TEXT_ARRAY),
    ];
    client.execute_typed(BUCKETS, &values).await?;
    Ok(())
}
