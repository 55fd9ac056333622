//! Names, objects, and the log that a listing shows.

use bytes::Bytes;
use strandline_bucket::*;
use strandline_record::{
    AbortedTransaction, BatchBuilder, Compression, LeaderEpoch, Offset, PartitionId, ProducerId, RunName,
    TierId, TopicId, TopicPartition, crc32c,
};
use strandline_testbed::bucket::SimBucket;
use uuid::Uuid;

const DIR: PartitionDir = PartitionDir {
    cluster: Uuid::from_u128(1),
    tp: TopicPartition { topic: TopicId(Uuid::from_u128(2)), partition: PartitionId(3) },
    tier: TierId(40),
};

fn run(epoch: i32, number: u64, base: i64) -> RunName {
    RunName { epoch: LeaderEpoch(epoch), number, base: Offset(base) }
}

fn name(base: i64, end: i64) -> ObjectName {
    ObjectName { base: Offset(base), end: Offset(end), max_timestamp_ms: -1, age_time_ms: 99 }
}

/// Two records in 77 bytes.
fn batch(base: i64) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_base_offset(Offset(base));
    builder.append(50 - base, None, Some(b"a"), &[]);
    builder.append(0, None, Some(b"b"), &[]);
    builder.build()
}

fn contents(base: i64, end: i64, batches: &[Bytes]) -> ObjectContents<'_> {
    let aborted =
        AbortedTransaction { producer: ProducerId(7), first_offset: Offset(1), marker_offset: Offset(9) };
    let configs = [("k".to_owned(), "v".to_owned())].into();
    ObjectContents {
        base: Offset(base),
        end: Offset(end),
        batches,
        epochs: vec![(LeaderEpoch(5), Offset(0))],
        aborted: vec![aborted],
        topic: TopicDescription { name: "t".to_owned(), partitions: 4, replicas: 3, configs },
    }
}

fn sample() -> Bytes {
    encode(contents(1, 6, &[batch(0), [batch(2), batch(4)].concat().into()]), 160).unwrap()
}

/// Returns the verified batches of an object.
fn read(object: &[u8]) -> Result<Vec<u8>, ObjectDamage> {
    let mut batches = Vec::new();
    for block in Header::decode(object)?.blocks {
        let bytes = object.get(block.position as usize..block.range().end as usize).unwrap_or_default();
        block.verify(bytes)?;
        batches.extend_from_slice(bytes);
    }
    Ok(batches)
}

#[test]
fn paths_keep_their_spelling_and_no_other_is_parsed() {
    let dir = "00000000-0000-0000-0000-000000000001/00000000-0000-0000-0000-000000000002-40/3";
    let path = DIR.object(run(5, 6, 7), &name(8, 9));
    assert_eq!(path, format!("{dir}/5-6-7/8-9-n1-99"));
    assert_eq!(DIR.parse(&path), Some(Entry::Object(run(5, 6, 7), name(8, 9))));
    assert_eq!(DIR.parse(&format!("{dir}/5-8.start")), Some(Entry::Start(LeaderEpoch(5), Offset(8))));
    assert_eq!([&*path, dir, "a/b/c"].map(PartitionDir::of), [Some(DIR), Some(DIR), None]);
    for rest in
        ["0/5-8.start", "/5-+8.start", "/5-6-7/08-9-1-1", "/5-6-7/8-8-1-1", "/5-6-7/n1-9-1-1", "/5-6-7", ""]
    {
        assert_eq!(DIR.parse(&format!("{dir}{rest}")), None, "{rest}");
    }
}

#[test]
fn version_1_keeps_its_bytes() {
    let batches = [batch(0), batch(2), batch(4)].concat();
    let [first, second] = [&batches[..154], &batches[154..]].map(|block| crc32c(block).to_be_bytes());
    let prefix = [0, 0, 0, 1, 0, 0, 0, 50, 2, 12, 2];
    let lists = b"\x01\x0a\0\x01\x0e\x02\x12\x01t\x04\x03\x01\x01k\x01v";
    let checked = [&prefix[..], &[8, 154, 1, 100], &first, &[12, 77, 92], &second, lists].concat();
    assert_eq!(sample(), [&b"SLTO"[..], &crc32c(&checked).to_be_bytes(), &checked, &batches].concat());
    assert_eq!(read(&sample()), Ok(batches));
    let header = Header::decode(&sample()).unwrap();
    assert_eq!([3, 4, 6].map(|offset| header.block_at(Offset(offset))), [Some(0), Some(1), None]);
}

#[test]
fn every_flipped_bit_and_every_cut_is_noticed() {
    let object = sample();
    for bit in 0..object.len() * 8 {
        let mut damaged = object.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(read(&damaged).is_err() && read(&object[..bit / 8]).is_err(), "bit {bit}");
    }
}

#[test]
fn a_wrong_header_with_a_valid_checksum_never_yields_other_batches() {
    let object = sample();
    let size = Header::size(&sample()).unwrap();
    for (at, byte) in (8..size).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
        let mut forged = object.to_vec();
        forged[at] = byte;
        let crc = crc32c(&forged[8..size]);
        forged[4..8].copy_from_slice(&crc.to_be_bytes());
        match read(&forged) {
            Ok(batches) => {
                assert!(batches == object[size..] && forged[8..12] == [0, 0, 0, 1], "{byte} at {at}")
            }
            Err(why) => assert_eq!(why.to_string().contains("newer release"), at < 12),
        }
    }
}

#[test]
fn damaged_batches_and_wrong_offsets_are_not_encoded() {
    let mut damaged = batch(2).to_vec();
    damaged[70] ^= 1;
    for block_bytes in [1, 1000] {
        for (end, second) in [
            (4, damaged.clone().into()),
            (4, batch(2).slice(..70)),
            (5, batch(3)),
            (5, batch(2)),
            (2, batch(2)),
        ] {
            assert!(encode(contents(0, end, &[batch(0), second]), block_bytes).is_err(), "{end}");
        }
        assert!(encode(contents(0, 0, &[]), block_bytes).is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_header_takes_a_second_request_and_must_match_its_name() {
    let bucket = SimBucket::default();
    let batches = [batch(0)];
    let mut contents = contents(0, 2, &batches);
    contents.aborted = contents.aborted.repeat(5000);
    bucket.insert("x", encode(contents, 1).unwrap());
    assert_eq!(Header::read(&bucket, "x", &name(0, 2)).await.unwrap().aborted.len(), 5000);
    assert_eq!(bucket.counts().gets, 2);
    assert!(matches!(Header::read(&bucket, "x", &name(2, 4)).await, Err(BucketError::Damaged(_))));
}

#[test]
fn later_runs_cut_earlier_ones_and_the_newest_start_counts() {
    let paths = [
        // The first object of this run never arrived.
        DIR.object(run(10, 0, 28), &name(35, 40)),
        DIR.object(run(9, 10, 15), &name(15, 30)),
        DIR.object(run(9, 2, 0), &name(20, 50)),
        DIR.object(run(9, 2, 0), &name(10, 20)),
        DIR.object(run(9, 2, 0), &name(0, 10)),
        DIR.start(LeaderEpoch(10), Offset(10)),
        DIR.start(LeaderEpoch(9), Offset(17)),
        format!("{}/notes.txt", DIR.path()),
    ];
    let bucket_log = BucketLog::of(&DIR, &paths.map(|path| ListedObject { path, bytes: 1 }));
    assert_eq!(bucket_log.start, Some((LeaderEpoch(10), Offset(10))));
    let offsets: Vec<_> = bucket_log.spans.iter().map(|span| span.name.base.get()..span.end.get()).collect();
    assert_eq!(offsets, [10..15, 15..28, 35..40]);
}
