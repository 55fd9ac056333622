//! `--from -N`: finds where the last records of a topic begin.
//!
//! Offsets do not tell that, because compaction and transactions leave gaps. So the end of each partition is read, in
//! growing windows, and timestamps decide between the partitions.

use super::ends::EndOffsets;
use super::{POLL_TIMEOUT, RECORDS_AT_ONCE, replaced};
use crate::exit::Failure;
use crate::position::Position;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::str::FromStr;
use strandline_client::{AutoOffsetReset, Client, OffsetSpec, TopicPartition};

/// Largest N. Each partition takes 16 bytes of memory for each record.
const RECORDS_MAX: usize = 1_000_000;
/// Factor by which a window grows if it had too few records.
const GROWTH: i64 = 8;

/// The value of `--from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    At(OffsetSpec),
    /// This many records before the end.
    Last(usize),
}

impl FromStr for Start {
    type Err = String;

    fn from_str(text: &str) -> Result<Start, String> {
        match text.strip_prefix('-').map(str::parse::<usize>) {
            None => text.parse().map(|Position(spec)| Start::At(spec)),
            Some(Ok(count @ 1..=RECORDS_MAX)) => Ok(Start::Last(count)),
            Some(_) => Err(format!(
                "`{text}` is not a position; use -1 to -{RECORDS_MAX} for the last records, or an age such as 1h"
            )),
        }
    }
}

/// Timestamp and offset of the last records of each partition, in the order of the log.
type Tails = BTreeMap<TopicPartition, VecDeque<(i64, i64)>>;

/// Returns the start in each partition, so that `count` records are left before the ends.
pub async fn starts(
    client: &Client,
    ends: &EndOffsets,
    count: usize,
) -> Result<Vec<(TopicPartition, OffsetSpec)>, Failure> {
    let mut starts = ends.offsets().clone();
    let earliest: Vec<_> = starts.keys().map(|tp| (tp.clone(), OffsetSpec::Earliest)).collect();
    let earliest = client.admin().list_offsets(earliest).await?;
    let mut tails = Tails::new();
    let mut window = count as i64;
    loop {
        let mut windows = BTreeMap::new();
        for (tp, start) in &mut starts {
            let log_start = earliest.get(tp).and_then(|listed| listed.offset).unwrap_or(0);
            if *start > log_start && tails.get(tp).is_none_or(|tail| tail.len() < count) {
                *start = start.saturating_sub(window).max(log_start);
                windows.insert(tp.clone(), *start);
            }
        }
        if windows.is_empty() {
            break;
        }
        tails.extend(read(client, &windows, ends.clone(), count).await?);
        window = window.saturating_mul(GROWTH);
    }
    let mut specs = Vec::new();
    for (tp, offset) in newest(tails, ends.offsets().clone(), count) {
        // A partition that is read as a whole begins at its log start, also if that has moved meanwhile.
        let is_whole = earliest.get(&tp).is_some_and(|listed| listed.offset == Some(offset));
        specs.push((tp, if is_whole { OffsetSpec::Earliest } else { OffsetSpec::Offset(offset) }));
    }
    Ok(specs)
}

/// Reads partitions from these offsets to their ends, and keeps the last `count` records of each.
async fn read(
    client: &Client,
    starts: &BTreeMap<TopicPartition, i64>,
    mut ends: EndOffsets,
    count: usize,
) -> Result<Tails, Failure> {
    let partitions: Vec<TopicPartition> = starts.keys().cloned().collect();
    let mut consumer = client.consumer().auto_offset_reset(AutoOffsetReset::Earliest).build()?;
    consumer.assign(partitions.clone())?;
    for (tp, start) in starts {
        consumer.seek(tp, OffsetSpec::Offset(*start))?;
    }
    let mut tails = Tails::new();
    while !ends.all_reached_in(&partitions) {
        let records = consumer.poll(RECORDS_AT_ONCE, POLL_TIMEOUT).await?;
        for record in records.iter().filter(|record| ends.includes(record)) {
            let tail = tails.entry(record.topic_partition()).or_default();
            if tail.len() == count {
                tail.pop_front();
            }
            tail.push_back((record.timestamp_ms, record.offset));
        }
        if ends.are_of_another_topic() {
            return Err(replaced(&partitions[0].topic));
        }
        ends.update_from(&consumer);
    }
    consumer.close().await?;
    Ok(tails)
}

/// Moves the offsets back over `count` records, the newest first. Partitions take turns at equal timestamps.
fn newest(
    tails: Tails,
    mut offsets: BTreeMap<TopicPartition, i64>,
    count: usize,
) -> BTreeMap<TopicPartition, i64> {
    let candidate = |tp: &TopicPartition, taken: usize| {
        let (timestamp, offset) = *tails[tp].iter().nth_back(taken)?;
        Some((timestamp, Reverse(taken), tp.clone(), offset))
    };
    let mut candidates: BinaryHeap<_> = tails.keys().filter_map(|tp| candidate(tp, 0)).collect();
    for _ in 0..count {
        let Some((_, Reverse(taken), tp, offset)) = candidates.pop() else { break };
        candidates.extend(candidate(&tp, taken + 1));
        offsets.insert(tp, offset);
    }
    offsets
}
