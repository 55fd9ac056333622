//! Encoded batches for tests.

use bytes::{Bytes, BytesMut};
use strandline_record::{
    BatchBuilder, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, ProducerStamp, TransactionNumber,
    TransactionOutcome, write_base_offset, write_leader_epoch,
};
use strandline_wire::v1::AbortedTransaction;

/// Returns batches with `counts` records each, starting at offset `base`, all of leader epoch `epoch`.
pub(crate) fn batches(mut base: i64, epoch: i32, counts: &[usize]) -> Bytes {
    let mut bytes = BytesMut::new();
    for count in counts {
        let mut builder = BatchBuilder::default();
        builder.set_base_offset(Offset(base)).set_leader_epoch(LeaderEpoch(epoch));
        for i in 0..*count {
            builder.append(0, None, Some(format!("{}", base + i as i64).as_bytes()), &[]);
        }
        base += *count as i64;
        bytes.extend_from_slice(&builder.build());
    }
    bytes.freeze()
}

/// Returns ten batches of one offset each, and the aborted transactions among them. A reader of committed records
/// sees 1, 2 and 6.
///
/// ```text
/// offset      0     1     2     3     4     5      6     7      8     9
/// producer 7  data              data  abort        data  commit data  abort
/// producer 8        data                    commit
/// none                    data
/// ```
pub(crate) fn interleaved() -> (Bytes, Vec<AbortedTransaction>) {
    use TransactionOutcome::{Aborted, Committed};
    let epoch = ProducerEpoch(0);
    let data = |id| {
        let mut builder = BatchBuilder::default();
        let stamp = ProducerStamp { id: ProducerId(id), epoch, base_sequence: 0 };
        builder.set_producer(Some(stamp)).set_transactional(true);
        builder.append(0, None, Some(b"value"), &[]);
        builder.build()
    };
    let end = |id, outcome| {
        Marker { producer: ProducerId(id), epoch, outcome, number: TransactionNumber(1) }.to_batch(0)
    };
    let first = [data(7), data(8), batches(2, 1, &[1]), data(7), end(7, Aborted), end(8, Committed)];
    let all = first.into_iter().chain([data(7), end(7, Committed), data(7), end(7, Aborted)]);
    let mut bytes = Vec::new();
    for (offset, batch) in (0..).zip(all) {
        let at = bytes.len();
        bytes.extend_from_slice(&batch);
        write_base_offset(&mut bytes[at..], Offset(offset));
        write_leader_epoch(&mut bytes[at..], LeaderEpoch(1));
    }
    let aborted =
        |first_offset, marker_offset| AbortedTransaction { producer_id: 7, first_offset, marker_offset };
    (bytes.into(), vec![aborted(0, 4), aborted(8, 9)])
}
