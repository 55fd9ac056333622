//! Entry points for the fuzzer (`storage/fuzz`) and for the tests that replay its corpus.

use crate::batch::at;
use crate::copy::{Entry, legacy_crc};
use crate::records::correct_header;
use crate::{
    BatchBuilder, BatchIter, BatchLimits, COPIED_RECORDS_BYTES_MAX, DecodeLimits, DecodedBatch,
    FetchedBatches, HEADER_BYTES, LENGTH_PREFIX_BYTES, Offset, ProducerId, RecordPart, RecordRules, SchemaId,
    SchemaIdPolicy, SharedBatchIter, check_records, check_records_and_schema_ids, committed_in_log, crc32c,
    decode_batch, decode_verified_batch, validate_batch,
};
use bytes::Bytes;

const LIMITS: DecodeLimits = DecodeLimits { max_decompressed_bytes: 1 << 20 };

struct AnySchema;

impl SchemaIdPolicy for AnySchema {
    fn checks(&self, _: RecordPart) -> bool {
        true
    }

    fn validate(&mut self, _: RecordPart, _: SchemaId) -> Result<(), String> {
        Ok(())
    }
}

/// Decodes arbitrary bytes, as they are and with a corrected header, so that the decoders behind the header's
/// checks are reached. Panics only if the codec contradicts itself.
pub fn batch_decoder(data: &[u8]) {
    let mut walked = 0;
    for batch in BatchIter::new(data) {
        let Ok((header, batch)) = batch else { break };
        walked += batch.len();
        assert_eq!(header.size_in_bytes(), batch.len(), "the walk yields whole batches");
        let intact = crc32c(&batch[at::ATTRIBUTES..]) == header.crc();
        let decoded = decode_batch(Bytes::copy_from_slice(batch), LIMITS);
        assert!(intact || decoded.is_err(), "a batch with a wrong checksum was decoded");
    }
    assert!(walked <= data.len(), "the walk stays inside the bytes");
    if data.len() < HEADER_BYTES {
        return;
    }
    let mut corrected = data.to_vec();
    correct_header(&mut corrected);
    let corrected = Bytes::from(corrected);
    let valid = validate_batch(&corrected, BatchLimits::log(usize::MAX)).is_ok();
    let producible = validate_batch(&corrected, BatchLimits::producer(usize::MAX)).is_ok();
    let decoded = decode_verified_batch(corrected.clone(), LIMITS);
    if producible {
        // Two independent readers must agree on which batches a leader may accept.
        let rules =
            RecordRules { max_decompressed_bytes: LIMITS.max_decompressed_bytes, keys_required: false };
        let checked = check_records(&corrected, rules);
        let read = decoded.clone().and_then(|batch| batch.records());
        assert_eq!(checked.is_ok(), read.is_ok(), "the leader's check says {checked:?}, a consumer {read:?}");
        let with_ids = check_records_and_schema_ids(&corrected, rules, &mut AnySchema);
        assert_eq!(with_ids.map(|(summary, _)| summary), checked, "reading schema ids changes nothing else");
    }
    if let Ok(batch) = decoded {
        check(&batch, valid);
    }
}

/// Converts arbitrary bytes as a fetch response, as they are and with corrected checksums. The first byte chooses the
/// wanted offset and whether batches are skipped. Panics if the result is not a contiguous run of readable batches.
pub fn fetch_response(data: &[u8]) {
    let Some((&choice, data)) = data.split_first() else { return };
    let from = Offset(i64::from(choice & 15));
    let skips: Vec<Offset> = (0..i64::from(choice >> 4)).map(Offset).collect();
    for bytes in [Bytes::copy_from_slice(data), with_checksums(data)] {
        let aborted = [(ProducerId(7), Offset(2))];
        let copy =
            FetchedBatches { bytes: &bytes, from, upto: None, aborted: &aborted, skips: &skips }.committed();
        let copy = copy.batches;
        let mut next = from;
        let mut records = 0;
        for batch in SharedBatchIter::new(copy.bytes().clone()) {
            let (header, batch) = batch.expect("a copy has whole batches");
            assert_eq!(header.base_offset(), next, "a copy is contiguous");
            assert!(header.producer().is_none() && !header.is_transactional() && !header.is_control());
            let limits = DecodeLimits { max_decompressed_bytes: COPIED_RECORDS_BYTES_MAX };
            let decoded = decode_batch(batch, limits).expect("a copy is intact");
            decoded
                .iter()
                .for_each(|record| records += u64::from(record.map(|_| true).expect("a copy can be read")));
            next = header.next_offset();
        }
        assert_eq!((from, next, records), (copy.start(), copy.end(), copy.count()));
        assert_eq!(
            committed_in_log(copy.bytes(), from, &[]).batches.count(),
            records,
            "a copy can be copied"
        );
    }
}

/// Corrects the checksums of batches and of messages of the old formats.
fn with_checksums(data: &[u8]) -> Bytes {
    let mut rest = Bytes::copy_from_slice(data);
    let mut corrected = Vec::new();
    while let Some(Entry { bytes: Ok(entry), .. }) = Entry::take(&mut rest) {
        let mut entry = entry.to_vec();
        if entry[at::MAGIC] < 2 {
            let crc = legacy_crc(&entry[at::MAGIC..]);
            entry[LENGTH_PREFIX_BYTES..at::MAGIC].copy_from_slice(&crc.to_be_bytes());
        } else if entry.len() >= HEADER_BYTES {
            correct_header(&mut entry);
        }
        corrected.extend(entry);
    }
    corrected.into()
}

/// Makes one whole batch of these bytes by correcting length, magic and checksum; `None` if the rest of the
/// header is invalid.
pub fn with_valid_header(data: &[u8]) -> Option<Bytes> {
    if data.len() < HEADER_BYTES {
        return None;
    }
    let mut batch = data.to_vec();
    correct_header(&mut batch);
    let valid = validate_batch(&batch, BatchLimits::log(usize::MAX)).is_ok();
    valid.then(|| Bytes::from(batch))
}

/// Checks that a decoded batch can be encoded again with the same result.
fn check(batch: &DecodedBatch, valid: bool) {
    assert!(batch.records_bytes() <= LIMITS.max_decompressed_bytes, "the limit holds");
    let (Ok(records), true) = (batch.records(), valid) else { return };
    assert_eq!(
        records.len(),
        batch.header().count() as usize,
        "there are as many records as the header says"
    );
    let mut builder = BatchBuilder::rewrite(batch.header());
    for record in &records {
        builder.append_record(record);
    }
    let again = decode_batch(builder.build(), DecodeLimits { max_decompressed_bytes: usize::MAX >> 1 })
        .expect("what was built can be decoded");
    assert_eq!(again.records().expect("records that were built can be read"), records);
    assert_eq!(again.header().last_offset(), batch.header().last_offset());
}
