use super::*;
use crate::backoff::fork;
use crate::metadata::PartitionDescription;
use crate::types::Record;
use proptest::prelude::*;
use rand::RngExt;
use strandline_record::{DecodeLimits, TopicId, decode_batch};

const MAX_MESSAGE_BYTES: usize = 1 << 20;

fn topic(name: &str, leaders: &[Option<u64>]) -> TopicDescription {
    let partition = |(i, leader): (usize, &Option<u64>)| PartitionDescription {
        partition: i as i32,
        leader: *leader,
        leader_epoch: 0,
        partition_epoch: 0,
        replicas: vec![],
        isr: vec![],
        elr: vec![],
        reassignment: vec![],
    };
    TopicDescription {
        name: name.into(),
        id: TopicId::default(),
        partitions: leaders.iter().enumerate().map(partition).collect(),
        configs: BTreeMap::new(),
    }
}

fn accumulator(batch_bytes: usize, linger_ms: u64) -> Accumulator {
    let limits = Limits {
        batch_bytes,
        batch_bytes_max: batch_bytes,
        busy_bytes: usize::MAX,
        linger: Duration::from_millis(linger_ms),
        max_open: Duration::from_secs(1),
        compression: Compression::None,
        compression_level: None,
    };
    let mut accumulator = Accumulator::new(limits, fork(1, 1));
    accumulator.put_topic(&topic("t", &[Some(1), Some(2), Some(3)]), MAX_MESSAGE_BYTES);
    accumulator
}

fn append(accumulator: &mut Accumulator, record: Record, now: Instant) -> (DeliveryHandle, bool) {
    match accumulator.append(&RecordRef::from(&record), 7, None, || now) {
        AppendResult::Done { handle, wake } => (handle, wake),
        _ => panic!("{record:?} was not appended"),
    }
}

fn values(pending: PendingBatch) -> Vec<String> {
    let batch =
        decode_batch(pending.builder.build(), DecodeLimits { max_decompressed_bytes: 1 << 20 }).unwrap();
    batch
        .records()
        .unwrap()
        .into_iter()
        .map(|r| String::from_utf8(r.value.unwrap().to_vec()).unwrap())
        .collect()
}

fn in_partition(n: i32, value: &str) -> Record {
    Record::to("t").partition(n).value(value.to_owned())
}

#[tokio::test]
async fn records_that_are_appended_together_are_never_split_between_batches() {
    let now = Instant::now();
    let together: Vec<Record> = (0..6).map(|n| in_partition(n % 2, &format!("{n}").repeat(100))).collect();
    let together: Vec<RecordRef<'_>> = together.iter().map(RecordRef::from).collect();
    for earlier_bytes in (0..1000).step_by(10) {
        let mut accumulator = accumulator(1000, 5);
        drop(append(&mut accumulator, in_partition(0, &"x".repeat(earlier_bytes)), now));
        assert!(accumulator.fits_together(&together));
        drop(accumulator.append_together(&together, 7, now));
        accumulator.close_due(now, true);
        let mut own_records = Vec::new();
        for slot in accumulator.ready() {
            while let Some(batch) = accumulator.take(slot) {
                own_records
                    .push(values(batch).iter().filter(|value| value.starts_with(char::is_numeric)).count());
            }
        }
        own_records.retain(|count| *count > 0);
        assert_eq!(own_records, [3, 3], "after {earlier_bytes} bytes");
    }
    assert!(!accumulator(500, 5).fits_together(&together));
    assert!(!accumulator(1000, 5).fits_together(&[RecordRef::from(&in_partition(3, "a"))]));
}

#[tokio::test]
async fn a_batch_lingers_and_the_sender_is_woken_for_the_first_one_only() {
    let mut accumulator = accumulator(1000, 5);
    let start = Instant::now();
    assert!(append(&mut accumulator, in_partition(0, "a"), start).1, "nobody knew of a deadline");
    assert!(!append(&mut accumulator, in_partition(1, "b"), start).1);
    assert!(!append(&mut accumulator, in_partition(0, "c"), start).1);
    accumulator.close_due(start, false);
    assert!(accumulator.ready().is_empty());
    assert_eq!(accumulator.next_deadline(), Some(start + Duration::from_millis(5)));
    accumulator.close_due(start + Duration::from_millis(5), false);
    assert_eq!(accumulator.ready(), [0, 1]);
    assert_eq!(values(accumulator.take(0).unwrap()), ["a", "c"]);
    assert_eq!(values(accumulator.take(1).unwrap()), ["b"]);
    assert!(accumulator.ready().is_empty() && accumulator.next_deadline().is_none());
    assert!(!accumulator.is_idle(), "they are not settled");
}

#[tokio::test]
async fn a_batch_that_cannot_leave_takes_further_records_for_a_while() {
    let mut accumulator = accumulator(1000, 5);
    let start = Instant::now();
    let after = |ms| start + Duration::from_millis(ms);
    for (value, ms) in [("a", 0), ("b", 20), ("c", 900), ("d", 1001), ("e", 1002)] {
        accumulator.close_due(after(ms), false);
        let _ = append(&mut accumulator, in_partition(0, value), after(ms));
    }
    assert_eq!(accumulator.ready(), [0]);
    assert_eq!(values(accumulator.take(0).unwrap()), ["a", "b", "c"]);
    assert!(accumulator.take(0).is_none(), "the next one still lingers");
    accumulator.close_due(after(1007), false);
    assert_eq!(values(accumulator.take(0).unwrap()), ["d", "e"]);
}

#[tokio::test]
async fn a_full_batch_leaves_at_once_and_a_record_larger_than_a_batch_travels_alone() {
    let mut accumulator = accumulator(500, 1000);
    let start = Instant::now();
    let _ = append(&mut accumulator, in_partition(0, "small"), start);
    let (_, wake) = append(&mut accumulator, in_partition(0, &"x".repeat(2000)), start);
    assert!(wake);
    assert_eq!(accumulator.ready(), [0]);
    assert_eq!(values(accumulator.take(0).unwrap()), ["small"]);
    assert_eq!(values(accumulator.take(0).unwrap()).len(), 1);
    assert!(accumulator.take(0).is_none());
}

#[tokio::test]
async fn a_full_batch_that_cannot_leave_yet_grows_up_to_its_limit() {
    let mut accumulator = accumulator(500, 1000);
    accumulator.limits.batch_bytes_max = 1500;
    let start = Instant::now();
    let mut wakes = Vec::new();
    for _ in 0..30 {
        wakes.push(append(&mut accumulator, in_partition(0, &"x".repeat(90)), start).1);
    }
    assert_eq!(wakes.iter().filter(|wake| **wake).count(), 2, "for the deadline, and when the batch is due");
    let counts: Vec<_> =
        std::iter::from_fn(|| accumulator.take(0)).map(|taken| taken.builder.count()).collect();
    assert_eq!(counts, [14, 14], "the last two records linger");
}

#[tokio::test]
async fn batches_linger_for_more_records_while_much_is_unacknowledged() {
    let mut accumulator = accumulator(500, 1000);
    (accumulator.limits.batch_bytes_max, accumulator.limits.busy_bytes) = (1500, 2000);
    let start = Instant::now();
    let fill = |accumulator: &mut Accumulator, partition, records| {
        for _ in 0..records {
            let _ = append(accumulator, in_partition(partition, &"x".repeat(90)), start);
        }
        accumulator.ready().contains(&(partition as usize))
    };
    assert!(fill(&mut accumulator, 0, 10), "it is due from 500 bytes on");
    assert!(fill(&mut accumulator, 1, 10));
    assert!(!fill(&mut accumulator, 2, 10), "2000 bytes are unacknowledged");
    assert!(fill(&mut accumulator, 2, 10), "this batch has 1500 bytes");
    for slot in [0, 1, 2] {
        let taken = accumulator.take(slot).expect("it is due");
        accumulator.settled(taken.number, taken.weight);
    }
    assert!(fill(&mut accumulator, 0, 6), "the cluster has caught up");
}

#[tokio::test]
async fn only_a_single_record_may_exceed_the_topics_maximum_batch_size() {
    let mut accumulator = accumulator(100_000, 1000);
    accumulator.put_topic(&topic("small", &[Some(1)]), 300);
    let start = Instant::now();
    let record = |value: &str| Record::to("small").partition(0).value(value.to_owned());
    for value in ["a".repeat(100), "b".repeat(100), "c".repeat(2000), "d".repeat(50)] {
        let _ = append(&mut accumulator, record(&value), start);
    }
    accumulator.close_due(start, true);
    let slot = accumulator.ready()[0];
    let batches: Vec<Vec<usize>> = std::iter::from_fn(|| accumulator.take(slot))
        .map(|pending| values(pending).iter().map(String::len).collect())
        .collect();
    assert_eq!(batches, [vec![100, 100], vec![2000], vec![50]]);
}

#[tokio::test]
async fn compression_never_pushes_a_batch_over_the_topics_maximum_size() {
    const LIMIT: usize = 300_000;
    let mut random = fork(1, 2);
    for compression in Compression::ALL {
        let mut accumulator = accumulator(1 << 20, 1000);
        accumulator.limits.compression = compression;
        accumulator.put_topic(&topic("t", &[Some(1)]), LIMIT);
        for _ in 0..1000 {
            let value: Vec<u8> = (0..1000).map(|_| random.random()).collect();
            let _ = append(&mut accumulator, Record::to("t").value(value), Instant::now());
        }
        let sizes: Vec<usize> =
            std::iter::from_fn(|| accumulator.take(0)).map(|pending| pending.builder.build().len()).collect();
        assert!(sizes.len() == 3 && sizes.iter().all(|size| *size <= LIMIT), "{compression}: {sizes:?}");
    }
}

#[tokio::test]
async fn a_flush_covers_only_batches_begun_before_it() {
    let mut accumulator = accumulator(1000, 1000);
    let start = Instant::now();
    let _ = append(&mut accumulator, in_partition(0, "before"), start);
    let below = accumulator.flush();
    let _ = append(&mut accumulator, in_partition(1, "after"), start);
    accumulator.close_due(start, false);
    assert_eq!(accumulator.ready(), [0]);
    assert!(!accumulator.is_settled_below(below));
    let pending = accumulator.take(0).unwrap();
    accumulator.settled(pending.number, pending.weight);
    assert!(accumulator.is_settled_below(below));
    assert!(!accumulator.is_idle());
}

#[tokio::test]
async fn equal_keys_share_a_partition_chosen_as_kafka_does() {
    let mut accumulator = accumulator(1000, 5);
    let start = Instant::now();
    let expected = strandline_record::partition_for_key(b"customer-7", 3).get();
    for _ in 0..3 {
        let (handle, _) = append(&mut accumulator, Record::to("t").key("customer-7").value("v"), start);
        assert_eq!(handle.partition(), expected);
    }
}

#[tokio::test]
async fn keyless_records_avoid_partitions_without_a_leader() {
    let mut accumulator = accumulator(100, 5);
    accumulator.put_topic(&topic("t", &[None, Some(2), None]), MAX_MESSAGE_BYTES);
    for _ in 0..50 {
        let (handle, _) = append(&mut accumulator, Record::to("t").value("0123456789"), Instant::now());
        assert_eq!(handle.partition(), 1);
    }
    accumulator.put_topic(&topic("t", &[None, None, None]), MAX_MESSAGE_BYTES);
    let _ = append(&mut accumulator, Record::to("t").value("somewhere"), Instant::now());
}

#[tokio::test]
async fn added_partitions_are_used_and_missing_ones_refused() {
    let mut accumulator = accumulator(100, 5);
    let record = in_partition(4, "v");
    assert!(matches!(
        accumulator.append(&RecordRef::from(&record), 0, None, Instant::now),
        AppendResult::NoSuchPartition
    ));
    accumulator.put_topic(&topic("t", &[Some(1); 5]), MAX_MESSAGE_BYTES);
    assert!(matches!(
        accumulator.append(&RecordRef::from(&record), 0, None, Instant::now),
        AppendResult::Done { .. }
    ));
    assert!(matches!(
        accumulator.append(&RecordRef::from(&in_partition(-1, "v")), 0, None, Instant::now),
        AppendResult::NoSuchPartition
    ));
    assert!(matches!(
        accumulator.append(&RecordRef::from(&Record::to("other")), 0, None, Instant::now),
        AppendResult::UnknownTopic
    ));
}

proptest! {
    /// Any mix of appends, closed batches and taken batches returns every record once, in order, in its
    /// partition.
    #[test]
    fn no_record_is_lost_or_moved(
        steps in prop::collection::vec((0..3i32, 0..60usize, 0..4u8), 1..200),
        batch_bytes in 80..400usize,
    ) {
        let mut accumulator = accumulator(batch_bytes, 3);
        let mut now = Instant::now();
        let mut given: Vec<Vec<String>> = vec![Vec::new(); 3];
        let mut taken: Vec<Vec<String>> = vec![Vec::new(); 3];
        for (i, (partition, padding, act)) in steps.iter().enumerate() {
            let value = format!("{i}{}", "x".repeat(*padding));
            given[*partition as usize].push(value.clone());
            drop(append(&mut accumulator, in_partition(*partition, &value), now));
            match act {
                0 => now += Duration::from_millis(1),
                1 => accumulator.close_due(now, false),
                2 => {
                    for slot in accumulator.ready() {
                        let pending = accumulator.take(slot).unwrap();
                        prop_assert!(pending.builder.count() == 1 || pending.builder.estimated_bytes() <= batch_bytes);
                        taken[slot].extend(values(pending));
                    }
                }
                _ => {}
            }
        }
        accumulator.close_due(now, true);
        for (slot, taken) in taken.iter_mut().enumerate() {
            while let Some(pending) = accumulator.take(slot) {
                taken.extend(values(pending));
            }
        }
        prop_assert!(accumulator.next_deadline().is_none());
        prop_assert_eq!(given, taken);
    }
}

#[tokio::test]
async fn a_topic_created_again_with_fewer_partitions_gets_records_for_those_only() {
    let mut accumulator = accumulator(1000, 5);
    let now = Instant::now();
    drop(append(&mut accumulator, in_partition(2, "old"), now));
    accumulator.put_topic(&topic("t", &[Some(1), Some(2)]), MAX_MESSAGE_BYTES);
    for n in 0..50 {
        let key = format!("key {n}");
        let (handle, _) = append(&mut accumulator, Record::to("t").key(key.clone()), now);
        assert_eq!(handle.partition(), partition_for_key(key.as_bytes(), 2).get());
        assert!(append(&mut accumulator, Record::to("t"), now).0.partition() < 2);
    }
    assert!(matches!(
        accumulator.append(&RecordRef::from(&in_partition(2, "x")), 7, None, || now),
        AppendResult::NoSuchPartition
    ));

    accumulator.forget_topic("t");
    assert!(matches!(
        accumulator.append(&RecordRef::from(&in_partition(0, "x")), 7, None, || now),
        AppendResult::UnknownTopic
    ));
    accumulator.put_topic(&topic("t", &[Some(1), Some(2), Some(3)]), MAX_MESSAGE_BYTES);
    assert_eq!(accumulator.slots(), 3, "a partition keeps its slot, and so the order of its batches");
}
