//! A consumer whose next records are deleted while it reads, and that cancels its polls (I64).

use super::cancellation::maybe_cancel;
use super::{HISTORY, Round};
use crate::invariants::i64_reported_losses;
use rand::RngExt;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;
use strandline_client::{AutoOffsetReset, OffsetSpec, Result, TopicPartition};
use tokio::time::Instant;

const RECORDS: i64 = 16;
/// Size of a record, and of the consumer's buffers. It therefore fetches only a few records ahead.
const RECORD_BYTES: u32 = 500;
const WAIT: Duration = Duration::from_millis(200);
const READING_MAX: Duration = Duration::from_secs(10);

pub async fn run(round: &mut Round<'_>) -> Result<()> {
    let written = write(round).await?;
    let client = round.process.client.clone();
    let rng = &mut round.process.rng;
    let reset = if rng.random_bool(0.5) { AutoOffsetReset::Latest } else { AutoOffsetReset::Earliest };
    let mut builder = client.consumer().auto_offset_reset(reset).prefetch_bytes(RECORD_BYTES as usize);
    if rng.random_bool(0.5) {
        builder = builder.group("careless-replays");
    }
    let mut consumer = builder.partition_fetch_bytes(RECORD_BYTES).fetch_max_bytes(RECORD_BYTES).build()?;
    let partition = TopicPartition::new(HISTORY, 0);
    consumer.assign([partition.clone()])?;
    consumer.seek(&partition, OffsetSpec::Offset(written.start))?;

    let mut log_start = Some(written.start + rng.random_range(1..RECORDS));
    let mut received = BTreeSet::new();
    let end = Instant::now() + READING_MAX;
    let mut position = written.start;
    while position < written.end && Instant::now() < end {
        let polled = maybe_cancel(rng, consumer.poll(2, WAIT)).await.transpose()?;
        received.extend(polled.into_iter().flatten().map(|record| record.offset));
        if let Some(before) = log_start.take_if(|_| !received.is_empty()) {
            client.admin().delete_records(&partition, Some(before)).await?;
        }
        position = consumer.position(&partition).unwrap_or(position);
    }
    let reported: Vec<_> = consumer.take_lost_progress().into_iter().map(|lost| lost.offsets).collect();
    round.process.note(format_args!("has read {received:?} of {written:?}, and is told of {reported:?}"));
    round.oracle.judge(i64_reported_losses::skipped(written.start..position, &received, &reported));
    Ok(())
}

/// Writes each record in a batch of its own, and returns their offsets.
async fn write(round: &Round<'_>) -> Result<Range<i64>> {
    let producer = round.process.client.producer().linger(Duration::ZERO).build()?;
    let mut offsets = Vec::new();
    for _ in 0..RECORDS {
        let (_, record) = round.record(HISTORY, RECORD_BYTES as usize);
        offsets.push(producer.send_and_wait(record).await?.offset.expect("all replicas acknowledge it"));
    }
    Ok(offsets[0]..offsets[offsets.len() - 1] + 1)
}
