//! Moves of a group relative to its committed offsets, for example past one bad record.

use super::groups::{Reset, move_group};
use super::usage::{FIGURE_TIMEOUT, LogOffsets, Offsets};
use crate::OperationCause::{Invalid, Refused};
use crate::OperationError;
use futures::future::BoxFuture;
use std::ops::Range;
use strandline_client::{Client, Isolation, OffsetSpec, ReadOptions, TopicPartition};
use tokio::time::{Instant, timeout_at};

/// A longer move counts offsets, because it would have to read too many records.
const COUNTED_RECORDS_MAX: u64 = 10_000;
/// Most offsets in one step of the search for earlier records.
const STEP_OFFSETS_MAX: i64 = 1 << 20;

/// A move in one partition.
struct Shift {
    target: i64,
    /// Number of records between the old offset and `target`.
    records: i64,
    /// The target for consumers that see only committed records, if it lies further on.
    committed_target: Option<i64>,
}

/// Previews a move by `records` in these partitions, within their logs.
///
/// Unless the user has `named` the partitions, those without a committed offset are left out, and records may be
/// skipped in only one: a bad record in one partition must not cost a good one in each of the others.
pub fn shift_group<'a>(
    client: &'a Client,
    group: &'a str,
    partitions: &'a [TopicPartition],
    named: bool,
    records: i64,
) -> BoxFuture<'a, Result<Reset, OperationError>> {
    Box::pin(async move {
        let admin = client.admin();
        let committed = admin.group_offsets(group).await?;
        let has_none = !partitions.iter().any(|tp| committed.contains_key(tp));
        let (log, _) = LogOffsets::around(&admin, partitions, OffsetSpec::Earliest).await?;
        let mut targets = Offsets::new();
        let mut counts = Vec::new();
        let mut notes = Vec::new();
        let mut skipping = None;
        let deadline = Instant::now() + FIGURE_TIMEOUT;
        for (tp, &start) in &log.starts {
            let end = log.ends[tp].max(start);
            let Some(at) = committed.get(tp) else {
                if named || has_none {
                    let message = format!("group {group} has no committed offset in {tp} to move from");
                    let hint = format!("name the new offset itself; the partition begins at {start}");
                    return Err(OperationError::new(Refused, message).hint(hint));
                }
                continue;
            };
            let from = at.position.offset.clamp(start, end);
            let shift =
                match timeout_at(deadline, shift_by_records(client, tp, start..end, from, records)).await {
                    Ok(Some(shift)) => shift,
                    Ok(None) | Err(_) => {
                        notes.push(format!("The records of {tp} were not read, so the move counts offsets."));
                        let target = from.saturating_add(records).clamp(start, end);
                        Shift { target, records: (target - from).abs(), committed_target: None }
                    }
                };
            if (shift.target - from).abs() > shift.records {
                notes.push(format!(
                    "In {tp}, the move also passes markers of transactions, aborted records or gaps."
                ));
            }
            if let Some(further) = shift.committed_target {
                notes.push(format!(
                    "In {tp}, the move counts aborted records, which consumers with read_uncommitted get. If the \
                     group uses read_committed, move it to offset {further} instead."
                ));
            }
            if shift.target > from
                && !named
                && let Some(other) = skipping.replace(tp)
            {
                let message = format!(
                    "group {group} would skip records in several partitions, such as {other} and {tp}"
                );
                let hint = "name each partition that should move, with --partition or in `partitions`";
                return Err(OperationError::new(Invalid, message).hint(hint));
            }
            targets.insert(tp.clone(), shift.target);
            counts.push(shift.records);
        }
        let mut reset = move_group(&admin, group, &targets).await?;
        // Offsets without a record are neither skipped nor read again.
        for (partition, count) in reset.partitions.iter_mut().zip(counts) {
            partition.skipped = partition.skipped.min(count);
            partition.read_again = partition.read_again.min(count);
        }
        reset.skipped = reset.partitions.iter().map(|partition| partition.skipped).sum();
        reset.read_again = reset.partitions.iter().map(|partition| partition.read_again).sum();
        reset.notes.extend(notes);
        Ok(reset)
    })
}

/// Finds the offset that lies `records` records after or before `from`, as far as the log has them.
/// Returns `None` if they are too many or cannot be read, which may be the very reason for the move.
async fn shift_by_records(
    client: &Client,
    tp: &TopicPartition,
    log: Range<i64>,
    from: i64,
    records: i64,
) -> Option<Shift> {
    if records.unsigned_abs() > COUNTED_RECORDS_MAX {
        return None;
    }
    let count = records.unsigned_abs() as usize;
    if records > 0 {
        // The group's isolation is unknown. With aborted records counted, no consumer loses more than `count`.
        let uncommitted = client.with_isolation(Isolation::Uncommitted);
        let offsets = first_records(&uncommitted, tp, from..log.end, count).await?;
        let target = offsets.last().map_or(from, |last| last + 1);
        let committed = first_records(client, tp, from..log.end, count).await.unwrap_or_default();
        let committed_target = committed.last().map(|last| last + 1).filter(|further| *further > target);
        Some(Shift { target, records: offsets.len() as i64, committed_target })
    } else {
        let offsets = last_records(client, tp, log.start..from, count).await?;
        let target = offsets.last().copied().unwrap_or(from);
        Some(Shift { target, records: offsets.len() as i64, committed_target: None })
    }
}

/// Returns the offsets of the first `count` records in a range.
async fn first_records(
    client: &Client,
    tp: &TopicPartition,
    range: Range<i64>,
    count: usize,
) -> Option<Vec<i64>> {
    let mut offsets = Vec::new();
    let mut next = range.start;
    while next < range.end && offsets.len() < count {
        let mut options = ReadOptions::default();
        options.max_records = options.max_records.min(count - offsets.len());
        let page = client.read(tp, OffsetSpec::Offset(next), options).await.ok()?;
        if page.next_offset <= next {
            // The rest waits for an open transaction.
            break;
        }
        offsets
            .extend(page.records.iter().map(|record| record.offset).filter(|offset| range.contains(offset)));
        next = page.next_offset;
    }
    Some(offsets)
}

/// Returns the offsets of the last `count` records in a range, the newest first.
async fn last_records(
    client: &Client,
    tp: &TopicPartition,
    range: Range<i64>,
    count: usize,
) -> Option<Vec<i64>> {
    let mut offsets = Vec::new();
    let mut end = range.end;
    let mut step = count as i64;
    while end > range.start && offsets.len() < count {
        let start = (end - step).max(range.start);
        let found = first_records(client, tp, start..end, step as usize).await?;
        offsets.extend(found.into_iter().rev());
        end = start;
        step = (2 * step).min(STEP_OFFSETS_MAX);
    }
    offsets.truncate(count);
    Some(offsets)
}
