//! Decodes the record batches of a fetch response for the history.

use crate::history::{Attempt, EventKind, Session, Tp};
use crate::workload::produce::attempt_of_parts;
use crate::workload::read::checksum_of_parts;
use bytes::Bytes;
use std::collections::BTreeSet;
use strandline_record::{DecodeLimits, Marker, SharedBatchIter, TransactionOutcome, decode_batch};

/// No client of a run writes larger batches.
const LIMITS: DecodeLimits = DecodeLimits { max_decompressed_bytes: 16 << 20 };

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub offset: i64,
    pub leader_epoch: i32,
    /// `None` if no client sent this value.
    pub attempt: Option<Attempt>,
    pub checksum: u32,
}

impl Read {
    pub fn event(&self, session: Session, tp: &Tp) -> EventKind {
        EventKind::Read {
            session,
            tp: tp.clone(),
            offset: self.offset,
            leader_epoch: self.leader_epoch,
            attempt: self.attempt,
            checksum: self.checksum,
        }
    }
}

/// Next offset after the last complete batch, and that batch's leader epoch.
pub type NextPosition = Option<(i64, i32)>;

/// Decodes the records from offset `from` on, and returns where to continue. `aborted`: the first offset and the
/// producer id of each aborted transaction. Their batches are skipped up to the next abort marker, as by Java's client.
///
/// # Errors
/// A malformed batch. A truncated batch at the end is not an error; the next fetch returns it whole.
pub fn read(
    bytes: Bytes,
    from: i64,
    mut aborted: BTreeSet<(i64, i64)>,
) -> Result<(Vec<Read>, NextPosition), String> {
    let mut reads = Vec::new();
    let mut next = None;
    let mut skipped = BTreeSet::new();
    for batch in SharedBatchIter::new(bytes) {
        let (header, batch) = match batch {
            Ok(batch) => batch,
            Err(error) if error.is_truncated() => break,
            Err(error) => return Err(error.to_string()),
        };
        let marker = Marker::from_batch(&batch);
        let decoded = decode_batch(batch, LIMITS).map_err(|error| error.to_string())?;
        let end = header.next_offset().get();
        let leader_epoch = header.leader_epoch().get();
        if end <= from {
            continue;
        }
        next = Some((end, leader_epoch));
        while aborted.first().is_some_and(|(first, _)| *first < end) {
            skipped.extend(aborted.pop_first().map(|(_, producer)| producer));
        }
        if let Some(marker) = marker.filter(|marker| marker.outcome == TransactionOutcome::Aborted) {
            skipped.remove(&marker.producer.0);
        }
        let is_aborted = header.producer().is_some_and(|producer| skipped.contains(&producer.id.0));
        if header.is_control() || header.is_transactional() && is_aborted {
            continue;
        }
        for record in decoded.records().map_err(|error| error.to_string())? {
            if record.offset.get() >= from {
                reads.push(Read {
                    offset: record.offset.get(),
                    leader_epoch,
                    attempt: attempt_of_parts(record.value.as_deref(), &record.headers),
                    checksum: checksum_of_parts(&record.key, &record.value, &record.headers),
                });
            }
        }
    }
    Ok((reads, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::produce::value_of;
    use strandline_record::{BatchBuilder, Compression, Offset};

    fn batch(base: i64, attempts: &[u64]) -> Vec<u8> {
        let mut built = BatchBuilder::new(Compression::Lz4);
        built.set_base_offset(Offset(base));
        for attempt in attempts {
            built.append(1, Some(b"k"), Some(&value_of(Attempt(*attempt), 30)), &[]);
        }
        built.build().to_vec()
    }

    #[test]
    fn records_are_read_from_the_middle_of_a_batch_to_the_last_complete_one() {
        let bytes = [batch(3, &[1, 2, 3]), batch(6, &[4]), batch(7, &[5])].concat();
        let (reads, next) = read(bytes[..bytes.len() - 1].to_vec().into(), 4, BTreeSet::new()).unwrap();
        let seen: Vec<_> = reads.iter().map(|read| (read.offset, read.attempt.unwrap().0)).collect();
        assert_eq!(seen, [(4, 2), (5, 3), (6, 4)]);
        assert_eq!(next.map(|(offset, _)| offset), Some(7));
        assert_eq!(read(Bytes::new(), 4, BTreeSet::new()).unwrap(), (vec![], None));
    }

    #[test]
    fn a_flipped_bit_is_noticed() {
        let mut bytes = batch(0, &[1, 2]);
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        assert!(read(bytes.into(), 0, BTreeSet::new()).is_err());
    }
}
