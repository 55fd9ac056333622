//! The next piece of the log that goes to the other side.

use bytes::Bytes;
use strandline_record::{
    BatchBuilder, BatchHeader, COPIED_BATCH_BYTES_MAX, CommittedBatches, Compression, DecodeLimits,
    LeaderEpoch, Offset, ProducerStamp, decode_verified_batch, restamp_producer, write_base_offset,
    write_leader_epoch,
};

/// Largest size of a merged batch before compression; below Kafka's default of `max.message.bytes`.
const MERGED_BYTES_MAX: usize = 900_000;

/// A piece of the log, beginning at the end of the remote log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outgoing {
    /// A batch as a producer sends it, with a record at each of its `count` offsets.
    Records { batch: Bytes, count: i32 },
    /// This many offsets without a committed record.
    Gap(i64),
}

/// The batches that the other side accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchFormat {
    /// Whether it knows zstd (Kafka 2.1). Otherwise such records are compressed with gzip.
    pub has_zstd: bool,
    /// Set after it has refused a batch as too large.
    max_bytes: Option<usize>,
}

impl Default for BatchFormat {
    fn default() -> Self {
        BatchFormat { has_zstd: true, max_bytes: None }
    }
}

impl BatchFormat {
    /// Returns the first piece of `log`; `None` if that covers no offset. With `is_single`, a batch has one record.
    ///
    /// Small batches are merged, because each takes a round trip. Others keep their compressed bytes.
    pub fn next(&self, log: &CommittedBatches, stamp: ProducerStamp, is_single: bool) -> Option<Outgoing> {
        let mut batches = log.batches().filter(|(header, _)| header.count() > 0);
        let Some((header, stored)) = batches.next() else {
            return (!log.is_empty()).then(|| gap(log, log.end()));
        };
        if header.base_offset() > log.start() {
            return Some(gap(log, header.base_offset()));
        }
        let is_followed = batches.next().is_some_and(|(next, _)| next.base_offset() == header.next_offset());
        let is_kept = match is_single {
            true => header.count() == 1,
            false => !is_followed || unpacked_bytes(&stored) > self.merged_bytes() / 2,
        };
        if is_kept && self.accepts(&header) {
            let mut batch = stored.to_vec();
            write_base_offset(&mut batch, Offset::ZERO);
            write_leader_epoch(&mut batch, LeaderEpoch(-1));
            return Some(Outgoing::Records {
                batch: restamp_producer(batch.into(), Some(stamp)),
                count: header.count(),
            });
        }
        Some(self.merge(log, header.compression(), stamp, is_single))
    }

    /// Records that the other side has refused a batch of this size.
    pub fn too_large(&mut self, bytes: usize) {
        self.max_bytes = Some(bytes.min(self.merged_bytes()) * 3 / 4);
    }

    fn merged_bytes(&self) -> usize {
        self.max_bytes.unwrap_or(MERGED_BYTES_MAX)
    }

    /// Whether a producer may send a stored batch as it is.
    fn accepts(&self, header: &BatchHeader) -> bool {
        header.count() > header.last_offset_delta()
            && header.attributes() == i16::from(self.codec(header.compression()).id())
            && (header.count() == 1 || self.max_bytes.is_none_or(|max| header.size_in_bytes() <= max))
    }

    fn codec(&self, stored: Compression) -> Compression {
        if stored == Compression::Zstd && !self.has_zstd { Compression::Gzip } else { stored }
    }

    /// Builds a batch of the records up to the first gap.
    fn merge(
        &self,
        log: &CommittedBatches,
        stored: Compression,
        stamp: ProducerStamp,
        is_single: bool,
    ) -> Outgoing {
        let mut builder = BatchBuilder::new(self.codec(stored)).compress_only_if_smaller();
        builder.set_producer(Some(stamp));
        let mut gap_end = log.end();
        for record in log.records() {
            if record.offset != log.start().plus(builder.count().into()) {
                gap_end = record.offset;
                break;
            }
            let key = record.key.as_deref();
            let value = record.value.as_deref();
            let bytes = builder.size_if_appended(record.timestamp_ms, key, value, &record.headers);
            if !builder.is_empty() && (is_single || bytes > self.merged_bytes()) {
                break;
            }
            builder.append(record.timestamp_ms, key, value, &record.headers);
        }
        match builder.count() {
            0 => gap(log, gap_end),
            count => Outgoing::Records { batch: builder.build(), count },
        }
    }
}

fn gap(log: &CommittedBatches, end: Offset) -> Outgoing {
    Outgoing::Gap(end.get() - log.start().get())
}

fn unpacked_bytes(batch: &Bytes) -> usize {
    let limits = DecodeLimits { max_decompressed_bytes: COPIED_BATCH_BYTES_MAX };
    decode_verified_batch(batch.clone(), limits).map_or(0, |decoded| decoded.records_bytes())
}
