//! Copies the committed records of one partition, as batches that belong to no transaction.

use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use crate::format::{BatchWriter, PartitionBackup};
use bytes::Bytes;
use std::time::Duration;
use strandline_client::{Admin, ErrorKind, OffsetSpec, TopicPartition};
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
/// compacted.
pub(crate) async fn copy(
    admin: &Admin,
    tp: &TopicPartition,
    mut end: i64,
    directory: &dyn Directory,
    patience: Duration,
) -> Result<PartitionBackup, Failure> {
    let mut writer = BatchWriter::create(directory, &tp.topic, tp.partition as usize)?;
    let earliest = admin.list_offsets([(tp.clone(), OffsetSpec::Earliest)]).await?;
    // Retention may have removed everything since the end was read.
    let mut start = earliest[tp].offset.unwrap_or(0).min(end);
    let mut next = start;
    while next < end {
        let stored = match admin.read_batches(tp, next, READ_BYTES, patience / 2).await {
            Ok(stored) => stored,
            Err(error) => match error.kind() {
                // Retention or DeleteRecords has overtaken the backup, so the records copied so far are gone,
                // too.
                ErrorKind::OffsetOutOfRange { log_start_offset, .. } if *log_start_offset > next => {
                    writer = BatchWriter::create(directory, &tp.topic, tp.partition as usize)?;
                    start = (*log_start_offset).min(end);
                    next = start;
                    continue;
                }
                _ => return Err(error.into()),
            },
        };
        let chunk = select(tp, stored.batches, next, end)?;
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
    writer.finish(start, end).await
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
