//! Copies the committed records of one partition, as batches that belong to no transaction.

use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use crate::format::{BatchWriter, Gap, PartitionBackup, RemoteBackup};
use crate::tiered;
use bytes::Bytes;
use std::time::Duration;
use strandline_client::{Admin, ErrorCode, ErrorKind, OffsetSpec, TierDescription, TopicPartition};
use strandline_record::{
    BatchError, BatchLimits, SharedBatchIter, clear_transactional, stamp_producer, validate_batch,
};

/// Bytes that are asked for at a time.
const READ_BYTES: u32 = 4 << 20;
/// Pause before the cluster is asked again for something that the backup waits for.
pub(crate) const PAUSE: Duration = Duration::from_millis(300);

pub(crate) async fn latest(admin: &Admin, tp: &TopicPartition) -> Result<i64, Failure> {
    let latest = admin.list_offsets([(tp.clone(), OffsetSpec::Latest)]).await?;
    Ok(latest[tp].offset.unwrap_or(0))
}

/// Copies the records of a partition below `end`, its stable end, or a later one if it is being
/// compacted. Offsets that cannot be read cost only themselves. `no_remote` leaves out what the bucket of `tier` has.
pub(crate) async fn copy(
    admin: &Admin,
    tp: &TopicPartition,
    mut end: i64,
    tier: Option<&TierDescription>,
    no_remote: bool,
    directory: &dyn Directory,
    patience: Duration,
) -> Result<PartitionBackup, Failure> {
    let mut writer = BatchWriter::create(directory, &tp.topic, tp.partition as usize)?;
    let earliest = admin.list_offsets([(tp.clone(), OffsetSpec::Earliest)]).await?;
    // Retention may have removed everything since the end was read.
    let mut log_start = earliest[tp].offset.unwrap_or(0).min(end);
    let mut start = tier.filter(|_| no_remote).map_or(0, tiered::uploaded_end).clamp(log_start, end);
    let mut next = start;
    let mut gaps = tier.map(lost).unwrap_or_default();
    while next < end {
        if let Some(gap) = gaps.iter().find(|gap| gap.offsets.contains(&next)) {
            next = gap.offsets.end;
            continue;
        }
        let stored = match admin.read_batches(tp, next, READ_BYTES, patience / 2).await {
            Ok(stored) => stored,
            Err(error) => match error.kind() {
                // Retention or DeleteRecords has overtaken the backup, so the records copied so far are gone,
                // too.
                ErrorKind::OffsetOutOfRange { log_start_offset, .. } if *log_start_offset > next => {
                    writer = BatchWriter::create(directory, &tp.topic, tp.partition as usize)?;
                    start = (*log_start_offset).min(end);
                    (log_start, next) = (start, start);
                    continue;
                }
                kind => {
                    let may_be_damage =
                        matches!(kind, ErrorKind::TimedOut | ErrorKind::Broker(ErrorCode::StorageError));
                    let until = if may_be_damage {
                        readable_from(admin, tp, next, tier.is_some()).await
                    } else {
                        None
                    };
                    let Some(until) = until else { return Err(error.into()) };
                    gaps.retain(|gap| !(next..until).contains(&gap.offsets.start));
                    gaps.push(Gap { offsets: next..until, why: error.to_string() });
                    continue;
                }
            },
        };
        let until =
            gaps.iter().map(|gap| gap.offsets.start).filter(|start| *start > next).fold(end, i64::min);
        let chunk = select(tp, stored.batches, next, until)?;
        writer.append(&chunk.batches, chunk.records)?;
        if chunk.next == next {
            let message = format!(
                "the leader of {tp} sends no records from offset {next} on, although it had some up to {end}"
            );
            return Err(Failure::new(Cause::Unreachable, message).hint("take a new backup"));
        }
        next = chunk.next;
        end = end.max(next);
        if chunk.compacted {
            // The newest record of a key may be beyond `end`, and the one before `end` is gone.
            end = end.max(latest(admin, tp).await?);
        }
    }
    gaps.sort_by_key(|gap| gap.offsets.start);
    gaps.retain_mut(|Gap { offsets, .. }| {
        *offsets = offsets.start.max(log_start)..offsets.end.min(end);
        offsets.start < offsets.end
    });
    let remote = tier.map(|tier| RemoteBackup {
        start: log_start,
        end: tier.remote_end,
        last_run: tier.last_run.clone(),
    });
    let copied = PartitionBackup { gaps, remote, ..writer.finish(start, end).await? };
    Ok(PartitionBackup { missing: copied.describe_gaps(), ..copied })
}

/// Returns the offsets that are in neither tier.
fn lost(tier: &TierDescription) -> Vec<Gap> {
    let remote = tier.missing.iter().map(|offsets| offsets.start..offsets.end.min(tier.local_start));
    let gap = |offsets| Gap { offsets, why: tier.damage.clone().unwrap_or_default() };
    remote.filter(|offsets| offsets.start < offsets.end).map(gap).collect()
}

/// Returns the end of the damage, or of the unreachable tier, at which a read of `offset` has failed.
async fn readable_from(admin: &Admin, tp: &TopicPartition, offset: i64, is_tiered: bool) -> Option<i64> {
    if is_tiered && let Some(tier) = admin.check_tier(tp).await.ok()?.filter(|tier| offset < tier.local_start)
    {
        let gap = lost(&tier).into_iter().find(|gap| gap.offsets.contains(&offset));
        return Some(gap.map_or(tier.local_start, |gap| gap.offsets.end));
    }
    let reports = admin.describe_nodes().await.ok()?.into_iter().filter_map(|node| node.report);
    let ranges = reports.flat_map(|report| report.damaged_ranges);
    ranges.filter(|it| it.partition == *tp && it.offsets.contains(&offset)).map(|it| it.offsets.end).min()
}

/// Part of a partition's file.
struct Chunk {
    batches: Vec<u8>,
    records: u64,
    /// Offset after the last batch.
    next: i64,
    /// Whether records are missing between the others.
    compacted: bool,
}

/// Selects the batches between the offsets `next` and `end` from what a leader has sent.
fn select(tp: &TopicPartition, stored: Bytes, next: i64, end: i64) -> Result<Chunk, Failure> {
    let batches = Vec::with_capacity(stored.len());
    let mut chunk = Chunk { batches, records: 0, next, compacted: false };
    for batch in SharedBatchIter::new(stored) {
        let next = chunk.next;
        let damaged = |error: BatchError| {
            let message = format!("the batch of {tp} at offset {next} is damaged: {error}");
            Failure::new(Cause::Other, message)
        };
        let (header, bytes) = batch.map_err(damaged)?;
        validate_batch(&bytes, BatchLimits::log(usize::MAX)).map_err(damaged)?;
        if next >= end {
            break;
        }
        // Compaction may have put one batch without records in place of several, some of which were copied
        // before.
        if header.next_offset().get() <= next {
            continue;
        }
        chunk.next = header.next_offset().get();
        // A marker, or the place of an aborted batch.
        if header.is_control() {
            continue;
        }
        chunk.compacted |= header.count() <= header.last_offset_delta();
        if header.count() > 0 {
            let at = chunk.batches.len();
            chunk.batches.extend_from_slice(&bytes);
            chunk.records += header.count() as u64;
            if header.is_transactional() {
                clear_transactional(&mut chunk.batches[at..]);
                stamp_producer(&mut chunk.batches[at..], None);
            }
        }
    }
    Ok(chunk)
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{
        BatchBuilder, BatchHeader, Compression, LeaderEpoch, Offset, ProducerEpoch, ProducerId,
        ProducerStamp, filler_batch,
    };

    #[test]
    fn removed_records_are_noticed_because_newer_ones_must_then_be_copied_as_well() {
        let batch = |base| {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.set_base_offset(Offset(base));
            builder.append(1, Some(b"key"), Some(b"value"), &[]);
            builder.build()
        };
        let filler = |base, last| filler_batch(Offset(base), Offset(last), LeaderEpoch(0));
        let select = |batches: &[Bytes], next, end| {
            let chunk = select(&TopicPartition::new("t", 0), batches.concat().into(), next, end).unwrap();
            (chunk.records, chunk.next, chunk.compacted)
        };
        assert_eq!(select(&[batch(0), batch(1), batch(2)], 0, 2), (2, 2, false));
        assert_eq!(select(&[batch(0), filler(1, 8), batch(9)], 0, 5), (1, 9, true));
        assert_eq!(select(&[filler(0, 3), batch(4)], 4, 5), (1, 5, false), "copied before the compaction");
    }

    #[test]
    fn transactional_batches_become_plain_and_control_batches_are_not_taken_for_compaction() {
        let mut data = BatchBuilder::new(Compression::None);
        let stamp = ProducerStamp { id: ProducerId(7), epoch: ProducerEpoch(1), base_sequence: 0 };
        data.set_producer(Some(stamp)).set_transactional(true);
        data.append(1, Some(b"key"), Some(b"value"), &[]);
        let filler = BatchHeader::parse(&filler_batch(Offset(1), Offset(4), LeaderEpoch(0))).unwrap();
        let mut aborted = BatchBuilder::rewrite(&filler);
        aborted.set_control(true);
        let stored = [data.build(), aborted.build()].concat();
        let chunk = select(&TopicPartition::new("t", 0), stored.into(), 0, 5).unwrap();
        assert_eq!((chunk.records, chunk.next, chunk.compacted), (1, 5, false));
        let header = validate_batch(&chunk.batches, BatchLimits::log(usize::MAX)).unwrap();
        assert_eq!(header.size_in_bytes(), chunk.batches.len());
        assert!(!header.is_transactional() && header.producer().is_none());
    }
}
