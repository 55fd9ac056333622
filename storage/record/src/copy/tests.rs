use super::*;
use crate::*;
use bytes::{BufMut, Bytes, BytesMut};
use proptest::prelude::*;

fn value(offset: i64) -> Vec<u8> {
    format!("value {offset}").into_bytes()
}

fn builder(codec: Compression, offsets: &[i64]) -> BatchBuilder {
    let mut builder = BatchBuilder::new(codec);
    builder.set_base_offset(Offset(offsets[0]));
    for &offset in offsets {
        builder.append_record(&Record {
            offset: Offset(offset),
            timestamp_ms: 1_000 + offset,
            key: None,
            value: Some(value(offset).into()),
            headers: Vec::new(),
        });
    }
    builder
}

fn plain(offsets: &[i64]) -> Bytes {
    builder(Compression::None, offsets).build()
}

fn transactional(producer: i64, offsets: &[i64]) -> Bytes {
    let mut builder = builder(Compression::Lz4, offsets);
    let stamp = ProducerStamp { id: ProducerId(producer), epoch: ProducerEpoch(0), base_sequence: 0 };
    builder.set_producer(Some(stamp)).set_transactional(true);
    builder.build()
}

fn marker(producer: i64, offset: i64, outcome: TransactionOutcome) -> Bytes {
    let marker = Marker {
        producer: ProducerId(producer),
        epoch: ProducerEpoch(0),
        outcome,
        number: TransactionNumber(1),
    };
    let mut batch = marker.to_batch(5).to_vec();
    write_base_offset(&mut batch, Offset(offset));
    batch.into()
}

/// A message of format 0 or 1.
fn message(magic: u8, attributes: u8, offset: i64, timestamp: i64, value: &[u8]) -> Bytes {
    let mut body = vec![magic, attributes];
    if magic == 1 {
        body.put_i64(timestamp);
    }
    body.put_i32(-1);
    body.put_i32(value.len() as i32);
    body.put_slice(value);
    let mut entry = BytesMut::new();
    entry.put_i64(offset);
    entry.put_i32(body.len() as i32 + 4);
    entry.put_u32(legacy_crc(&body));
    entry.put_slice(&body);
    entry.freeze()
}

/// A compressed message with the records at `offsets`.
fn wrapper(magic: u8, codec: Compression, attributes: u8, offsets: &[i64]) -> Bytes {
    let base = if magic == 1 { offsets[0] } else { 0 };
    let inner: Vec<Bytes> =
        offsets.iter().map(|&at| message(magic, 0, at - base, 1_000 + at, &value(at))).collect();
    let mut compressed = BytesMut::new();
    codec.compress(None, &inner.concat(), &mut compressed);
    if magic == 0 && codec == Compression::Lz4 {
        // The descriptor's checksum follows the optional size of the content.
        let has_content_size = compressed[4] & 8 != 0;
        compressed[if has_content_size { 14 } else { 6 }] ^= 0x55;
    }
    message(magic, codec.id() | attributes, offsets[offsets.len() - 1], 77, &compressed)
}

fn convert(parts: &[Bytes], from: i64, aborted: &[(i64, i64)], skips: &[i64]) -> Conversion {
    let bytes = Bytes::from(parts.concat());
    fuzzing::fetch_response(&[&[from as u8 & 15][..], &bytes].concat());
    let aborted: Vec<_> = aborted.iter().map(|&(id, first)| (ProducerId(id), Offset(first))).collect();
    let skips: Vec<Offset> = skips.iter().copied().map(Offset).collect();
    FetchedBatches { bytes: &bytes, from: Offset(from), upto: None, aborted: &aborted, skips: &skips }
        .committed()
}

/// The offsets of the records, whose values are checked, and the end.
fn offsets(conversion: &Conversion) -> (Vec<i64>, i64) {
    let checked = |record: Record| {
        assert_eq!(record.value.as_deref(), Some(&value(record.offset.get())[..]));
        record.offset.get()
    };
    (conversion.batches.records().map(checked).collect(), conversion.batches.end().get())
}

fn damaged(batch: &Bytes, at: usize) -> Bytes {
    let mut batch = batch.to_vec();
    batch[at] ^= 0x10;
    batch.into()
}

#[test]
fn a_copy_has_the_committed_records_and_one_filler_for_each_gap() {
    let log = [
        transactional(1, &[0, 1]),
        transactional(2, &[2]),
        marker(1, 3, TransactionOutcome::Aborted),
        transactional(1, &[4]),
        marker(2, 5, TransactionOutcome::Committed),
        marker(1, 6, TransactionOutcome::Committed),
        plain(&[10, 12]),
        transactional(1, &[13]),
        marker(1, 14, TransactionOutcome::Aborted),
    ];
    let copy = convert(&log, 0, &[(1, 13), (1, 0)], &[]);
    assert_eq!((offsets(&copy), &copy.unreadable), ((vec![2, 4, 10, 12], 15), &None));
    assert_eq!(copy.batches.batches().filter(|(header, _)| header.is_filler()).count(), 4);
    let (_, first) = copy.batches.batches().find(|(header, _)| !header.is_filler()).unwrap();
    assert_eq!(first[HEADER_BYTES..], log[1][HEADER_BYTES..], "the compressed records keep their bytes");
}

#[test]
fn a_listed_transaction_whose_marker_was_compacted_hides_no_later_one_of_a_log() {
    let removed =
        AbortedTransaction { producer: ProducerId(1), first_offset: Offset(0), marker_offset: Offset(3) };
    assert_eq!(offsets(&committed_in_log(&transactional(1, &[4]), Offset(0), &[removed])), (vec![4], 5));
}

#[test]
fn a_copy_begins_at_the_wanted_offset_and_ends_with_the_last_whole_batch() {
    for codec in Compression::ALL {
        let last = plain(&[6, 7]);
        for cut in 0..last.len() {
            let copy = convert(
                &[plain(&[0]), builder(codec, &[1, 2, 4, 5]).build(), last.slice(..cut)],
                3,
                &[],
                &[],
            );
            assert_eq!((offsets(&copy), &copy.unreadable), ((vec![4, 5], 6), &None), "{codec} {cut}");
            assert_eq!(copy.batches.records().next().unwrap().timestamp_ms, 1_004);
        }
    }
}

#[test]
fn batches_beyond_the_last_stable_offset_are_left() {
    let bytes = Bytes::from([plain(&[0]), plain(&[1, 2])].concat());
    let response =
        FetchedBatches { bytes: &bytes, from: Offset(0), upto: Some(Offset(2)), aborted: &[], skips: &[] };
    assert_eq!(offsets(&response.committed()), (vec![0], 1));
}

#[test]
fn a_damaged_batch_stops_the_copy_until_it_is_skipped() {
    let log = [plain(&[0]), damaged(&plain(&[1, 2]), HEADER_BYTES + 3), plain(&[3])];
    let stopped = convert(&log, 0, &[], &[]);
    assert_eq!((offsets(&stopped), stopped.unreadable.unwrap().offset), ((vec![0], 1), Offset(1)));
    assert_eq!(
        offsets(&convert(&log, 0, &[], &[0, 1, 3])),
        (vec![0, 3], 4),
        "readable batches are not skipped"
    );
}

#[test]
fn a_skip_does_not_trust_the_last_offset_of_a_damaged_batch() {
    let log = [damaged(&plain(&[1, 2]), crate::batch::at::LAST_OFFSET_DELTA + 2), plain(&[3])];
    assert_eq!(offsets(&convert(&log, 1, &[], &[1])), (vec![3], 4));
    assert_eq!(offsets(&convert(&log[..1], 1, &[], &[1])), (vec![], 2));
    assert_eq!(offsets(&convert(&log[..1], 2, &[], &[1])), (vec![], 3));
}

#[test]
fn a_skipped_abort_marker_hides_no_later_transaction_of_its_producer() {
    let log = [
        transactional(1, &[0]),
        damaged(&marker(1, 1, TransactionOutcome::Aborted), HEADER_BYTES + 3),
        transactional(1, &[2]),
        marker(1, 3, TransactionOutcome::Committed),
    ];
    assert_eq!(offsets(&convert(&log, 0, &[(1, 0)], &[1])), (vec![], 2));
    assert_eq!(offsets(&convert(&log[1..], 1, &[(1, 0)], &[1])), (vec![], 2));
    assert_eq!(offsets(&convert(&log[2..], 2, &[], &[1])), (vec![2], 4));
}

#[test]
fn a_batch_that_replicas_could_not_fetch_stops_the_copy() {
    let mut large = builder(Compression::None, &[0]);
    large.append(0, None, Some(&vec![0; COPIED_BATCH_BYTES_MAX]), &[]);
    let bytes = large.build();
    let response = FetchedBatches { bytes: &bytes, from: Offset(0), upto: None, aborted: &[], skips: &[] };
    assert!(matches!(response.committed().unreadable.unwrap().error, BatchError::TooLarge { .. }));
    assert_eq!(offsets(&FetchedBatches { skips: &[Offset(0)], ..response }.committed()), (vec![], 2));
}

#[test]
fn messages_from_other_encoders_are_read() {
    let expected: [(&[u8], &[i64]); 4] = [
        (include_bytes!("../../../fuzz/corpus/fetch_response/format-0-lz4"), &[2, 5]),
        (include_bytes!("../../../fuzz/corpus/fetch_response/format-0-snappy"), &[2, 3, 5]),
        (include_bytes!("../../../fuzz/corpus/fetch_response/format-1-gzip"), &[2, 3, 5]),
        (include_bytes!("../../../fuzz/corpus/fetch_response/format-1"), &[0, 1, 4]),
    ];
    for (seed, wanted) in expected {
        let copy = convert(&[Bytes::from_static(&seed[1..])], 0, &[], &[]).batches;
        assert_eq!(copy.records().map(|record| record.offset.get()).collect::<Vec<_>>(), wanted);
    }
}

#[test]
fn a_wide_gap_gets_several_fillers_and_an_absurd_one_is_refused() {
    let far = 5 << 31;
    assert_eq!(offsets(&convert(&[plain(&[far])], 0, &[], &[])), (vec![far], far + 1));
    assert_eq!(CommittedBatches::gap(Offset(3), Offset(far)).unwrap().batches().count(), 6);
    assert!(CommittedBatches::gap(Offset(3), Offset(2)).unwrap().is_empty());
    for batch in [plain(&[1 << 50]), message(0, 0, 1 << 50, 0, b""), message(1, 0, i64::MIN, 0, b"")] {
        let copy = convert(&[batch], 0, &[], &[]);
        assert!(copy.batches.is_empty() && copy.unreadable.is_some());
    }
}

#[test]
fn messages_of_the_old_formats_keep_offsets_timestamps_and_codec() {
    for magic in [0, 1] {
        for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4] {
            let log = [
                wrapper(magic, codec, 0, &[2, 3, 5]),
                message(magic, 0, 6, 1_006, &value(6)),
                message(magic, 0, 8, 1_008, &value(8)),
                plain(&[9]),
            ];
            let copy = convert(&log, 3, &[], &[]);
            assert_eq!(
                (offsets(&copy), &copy.unreadable),
                ((vec![3, 5, 6, 8, 9], 10), &None),
                "{magic} {codec}"
            );
            let codecs: Vec<_> = copy.batches.batches().map(|(header, _)| header.compression()).collect();
            assert_eq!(codecs, [codec, Compression::None, Compression::None]);
            for record in copy.batches.records().take(4) {
                assert_eq!(record.timestamp_ms, if magic == 0 { -1 } else { 1_000 + record.offset.get() });
            }
        }
    }
}

#[test]
fn the_append_time_of_a_wrapper_counts_for_its_messages() {
    let log = [
        wrapper(1, Compression::Gzip, 8, &[0, 1]),
        message(1, 8, 2, 78, &value(2)),
        message(1, 8, 3, 79, &value(3)),
    ];
    let copy = convert(&log, 0, &[], &[]).batches;
    assert_eq!(copy.records().map(|record| record.timestamp_ms).collect::<Vec<_>>(), [77, 77, 78, 79]);
    assert!(copy.batches().all(|(header, _)| header.timestamp_type() == TimestampType::LogAppendTime));
}

#[test]
fn a_damaged_wrapper_is_skipped_whole() {
    let log = [message(1, 0, 0, 0, &value(0)), damaged(&wrapper(1, Compression::Gzip, 0, &[1, 2, 3]), 40)];
    let stopped = convert(&log, 0, &[], &[]);
    assert_eq!((offsets(&stopped), stopped.unreadable.unwrap().offset), ((vec![0], 1), Offset(3)));
    assert_eq!(offsets(&convert(&log, 0, &[], &[3])), (vec![0], 4));
}

fn compare(here: &[Bytes], there: &[Bytes], rules: ComparisonRules) -> (u64, Option<(i64, DifferenceKind)>) {
    let found =
        compare_records(&convert(here, 0, &[], &[]).batches, &convert(there, 0, &[], &[]).batches, rules);
    (found.equal, found.difference.map(|difference| (difference.offset.get(), difference.kind)))
}

#[test]
fn equal_records_are_equal_in_other_batches_and_codecs() {
    let here = [plain(&[0, 1]), plain(&[2, 3]), plain(&[4]), plain(&[5, 6])];
    let there =
        [transactional(1, &[0]), builder(Compression::Zstd, &[1, 2, 3]).build(), plain(&[4]), plain(&[5])];
    assert_eq!(compare(&here, &there, ComparisonRules::default()), (6, None));
}

#[test]
fn a_comparison_names_the_first_difference() {
    let other = |timestamp_ms, key: Option<&[u8]>, value: &[u8], headers: &[RecordHeader]| {
        let mut builder = BatchBuilder::default();
        builder.set_base_offset(Offset(2)).append(timestamp_ms, key, Some(value), headers);
        [plain(&[0, 1]), builder.build(), plain(&[3])]
    };
    let here = [plain(&[0, 1]), plain(&[2]), plain(&[3])];
    let strict = ComparisonRules::default();
    for (there, kind) in [
        (other(1_002, Some(b""), &value(2), &[]), DifferenceKind::Key),
        (other(1_002, None, b"", &[]), DifferenceKind::Value),
        (other(1_002, None, &value(2), &[RecordHeader::new("a", None)]), DifferenceKind::Headers),
        (other(1, None, &value(2), &[]), DifferenceKind::Timestamp),
    ] {
        assert_eq!(compare(&here, &there, strict), (2, Some((2, kind))));
    }
    let stamped = ComparisonRules { ignores_timestamps: true, ..strict };
    assert_eq!(compare(&here, &other(1, None, &value(2), &[]), stamped), (4, None));
    let fewer = [plain(&[0]), plain(&[3])];
    assert_eq!(compare(&here, &fewer, strict), (1, Some((1, DifferenceKind::OnlyHere))));
    assert_eq!(compare(&fewer, &here, strict), (1, Some((1, DifferenceKind::OnlyThere))));
    assert_eq!(compare(&here, &fewer, ComparisonRules { compacted: true, ..strict }), (2, None));
}

proptest! {
    #[test]
    fn changed_bytes_never_give_an_unreadable_copy(
        choice: u8, changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = [
            Bytes::from(vec![choice]),
            message(0, 0, 0, 0, b"a"),
            wrapper(0, Compression::Lz4, 0, &[1, 2]),
            wrapper(1, Compression::Snappy, 0, &[3, 5]),
            message(1, 8, 6, 9, b"b"),
            transactional(7, &[7, 8]),
            marker(7, 9, TransactionOutcome::Aborted),
            plain(&[10, 12, 15]),
        ]
        .concat();
        for (place, value) in changes {
            let at = place.index(bytes.len());
            bytes[at] = value;
        }
        fuzzing::fetch_response(&bytes);
    }
}
