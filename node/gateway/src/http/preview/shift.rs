//! Moves of a group relative to its committed offsets, for example past one bad record.

use super::groups::{Reset, move_group};
use super::usage::{Log, Offsets, WITHIN};
use crate::OperationCause::{Invalid, Refused};
use crate::OperationError;
use futures::future::BoxFuture;
use std::time::Duration;
use strandline_client::{Client, OffsetSpec, ReadOptions, TopicPartition};
use tokio::time::timeout;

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
        let (log, _) = Log::around(&admin, partitions, OffsetSpec::Earliest).await?;
        let mut targets = Offsets::new();
        let mut skipped = Vec::new();
        let mut notes = Vec::new();
        let mut skipping = None;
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
            let mut from = at.position.offset.clamp(start, end);
            if records > 0 && from < end {
                from = first_record(client, tp, from).await.unwrap_or(from);
            }
            if from != at.position.offset {
                notes.push(format!(
                    "{tp} has no record at the committed offset, so the move counts from offset {from}."
                ));
            }
            let target = from.saturating_add(records).clamp(start, end);
            if target > from
                && !named
                && let Some(other) = skipping.replace(tp)
            {
                let message = format!(
                    "group {group} would skip records in several partitions, such as {other} and {tp}"
                );
                let hint = "name each partition that should move, with --partition or in `partitions`";
                return Err(OperationError::new(Invalid, message).hint(hint));
            }
            targets.insert(tp.clone(), target);
            skipped.push((target - from).max(0));
        }
        let mut reset = move_group(&admin, group, &targets).await?;
        // The offsets before the first record are no loss.
        reset.skipped = skipped.iter().sum();
        for (partition, skipped) in reset.partitions.iter_mut().zip(skipped) {
            partition.skipped = skipped;
        }
        reset.notes.extend(notes);
        Ok(reset)
    })
}

/// Returns the offset of the record that a consumer at `from` gets next, past markers of transactions, aborted
/// records and gaps. Returns `None` if it cannot be read, which may be the very reason for the move.
async fn first_record(client: &Client, tp: &TopicPartition, from: i64) -> Option<i64> {
    let one = ReadOptions { max_records: 1, max_bytes: 64 << 10, max_wait: Duration::ZERO };
    let page = timeout(WITHIN, client.read(tp, OffsetSpec::Offset(from), one)).await.ok()?.ok()?;
    Some(page.records.first().map_or(page.next_offset, |record| record.offset))
}
