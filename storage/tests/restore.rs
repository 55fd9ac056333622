//! Appending the batches of a backup to a new log.

use crate::common::*;
use bytes::Bytes;
use std::sync::Arc;
use strandline_record::{
    BatchBuilder, BatchHeader, DecodeLimits, LeaderEpoch, Offset, ProducerId, SharedBatchIter, decode_batch,
    write_base_offset, write_leader_epoch,
};
use strandline_storage::disk::SimDisk;
use strandline_storage::{AppendError, AppendOutcome, BackupBatches, PartitionLog};

const LIMITS: DecodeLimits = DecodeLimits { max_decompressed_bytes: 1 << 20 };
const RESTORE: ProducerId = ProducerId(70);

/// A batch as another cluster stored it, written there by its producer 5.
fn stored(base: i64, count: i32) -> Bytes {
    let mut batch = batch_with(base as u64, count, 10, Some((5, 0, 100)), NOW - base).to_vec();
    write_base_offset(&mut batch, Offset(base));
    write_leader_epoch(&mut batch, LeaderEpoch(9));
    batch.into()
}

fn restore(
    log: &Arc<PartitionLog>,
    producer: ProducerId,
    base: i64,
    end: i64,
    batches: &[Bytes],
) -> Result<AppendOutcome, AppendError> {
    let bytes: Vec<u8> = batches.iter().flatten().copied().collect();
    let backup = BackupBatches { batches: bytes.into(), base: Offset(base), end: Offset(end), producer };
    log.append_backup(log.check_backup(&backup)?, LeaderEpoch(1), NOW)
}

/// Offset and timestamp of all records.
fn records(log: &Arc<PartitionLog>) -> Vec<(i64, i64)> {
    let mut found = Vec::new();
    let mut next = log.log_start();
    while next < log.log_end() {
        let read = log.read(next, 1 << 20, true, log.log_end()).unwrap();
        for batch in SharedBatchIter::new(read.bytes) {
            let (header, bytes) = batch.unwrap();
            let records = decode_batch(bytes, LIMITS).unwrap().records().unwrap();
            found.extend(records.iter().map(|record| (record.offset.get(), record.timestamp_ms)));
            next = header.next_offset();
        }
    }
    found
}

#[test]
fn records_keep_their_offsets_and_timestamps() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let log = node.log(0);
    // Compaction has left the last of three records.
    let whole = stored(20, 3);
    let last = decode_batch(whole.clone(), LIMITS).unwrap().records().unwrap().pop().unwrap();
    let mut compacted = BatchBuilder::rewrite(&BatchHeader::parse(&whole).unwrap());
    compacted.append_record(&last);
    restore(&log, RESTORE, 0, 12, &[stored(10, 2)]).unwrap();
    restore(&log, RESTORE, 12, 30, &[stored(12, 1), compacted.build()]).unwrap();
    restore(&log, RESTORE, 30, 40, &[]).unwrap();
    let expected = vec![(10, NOW - 10), (11, NOW - 10), (12, NOW - 12), (22, NOW - 20)];
    assert_eq!((log.log_end(), records(&log)), (Offset(40), expected.clone()));
    assert_eq!(log.last_epoch(), Some(LeaderEpoch(1)));
    drop(log);
    node.run();
    let node = Node::open(&node.power_loss());
    let log = node.log(0);
    assert_eq!((log.log_end(), records(&log)), (Offset(40), expected));
    restore(&log, RESTORE, 40, 41, &[stored(40, 1)]).unwrap();
}

#[test]
fn a_repeated_request_appends_only_what_is_missing() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    let batches = [stored(0, 2), stored(5, 1), stored(6, 4)];
    assert!(restore(&log, RESTORE, 0, 10, &batches).unwrap().written);
    let expected = records(&log);
    let repeated = restore(&log, RESTORE, 0, 10, &batches).unwrap();
    assert_eq!((repeated.written, repeated.last_offset), (false, Offset(9)));
    // A new leader that had copied only a part.
    log.truncate_to(Offset(5)).unwrap();
    assert!(restore(&log, RESTORE, 0, 10, &batches).unwrap().written);
    assert_eq!(records(&log), expected);
}

#[test]
fn records_of_others_end_a_restore() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    let refused = |restored: Result<AppendOutcome, AppendError>| {
        let error = restored.unwrap_err();
        assert!(matches!(error, AppendError::Invalid(_)), "{error}");
    };
    refused(restore(&log, RESTORE, 3, 5, &[stored(3, 2)]));
    restore(&log, RESTORE, 0, 2, &[stored(0, 2)]).unwrap();
    refused(restore(&log, ProducerId(71), 2, 4, &[stored(2, 2)]));
    refused(restore(&log, RESTORE, 5, 7, &[stored(5, 2)]));
    log.check_and_append(&batch(1, 1, 10), LeaderEpoch(1), NOW).unwrap();
    refused(restore(&log, RESTORE, 3, 5, &[stored(3, 2)]));
    refused(restore(&log, RESTORE, 2, 3, &[stored(2, 1)]));
    assert_eq!(log.log_end(), Offset(3));
}

#[test]
fn batches_that_do_not_fit_or_are_damaged_are_refused() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    let mut damaged = stored(0, 2).to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    assert!(matches!(restore(&log, RESTORE, 0, 2, &[damaged.into()]), Err(AppendError::Corrupt(_))));
    for (base, end, batches) in [
        (0, 1, vec![stored(0, 2)]),
        (0, 9, vec![stored(5, 1), stored(0, 2)]),
        (0, 0, vec![]),
        (0, 1 << 31, vec![]),
        (-1, 2, vec![stored(0, 2)]),
    ] {
        let refused = restore(&log, RESTORE, base, end, &batches);
        assert!(matches!(refused, Err(AppendError::Invalid(_))), "{base} to {end}: {refused:?}");
    }
    assert_eq!(log.log_end(), Offset::ZERO);
}

#[test]
fn a_new_producer_is_not_taken_for_one_of_the_backup() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let log = node.log(0);
    // Producer 5 of the backup ended with sequence 101. Producer 5 of this cluster begins at 0.
    restore(&log, RESTORE, 0, 2, &[stored(0, 2)]).unwrap();
    let new = batch_with(1, 1, 10, Some((5, 0, 0)), NOW);
    assert_eq!(log.check_and_append(&new, LeaderEpoch(1), NOW).unwrap().base_offset, Offset(2));
    let known: Vec<ProducerId> = log.producers(9).unwrap().iter().map(|producer| producer.id).collect();
    assert_eq!(known, [ProducerId(5), RESTORE]);
}
