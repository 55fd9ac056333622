//! Three replicas that are all damaged repair each other, in any order. The outcome is compared with the guarantee: a
//! batch survives if one replica has it intact, unless it follows a lost batch whose header is damaged there.

use crate::common::{NOW, Node, batch, tp};
use crate::range_repair::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use strandline_effort::quick_or_whole;
use strandline_record::{HEADER_BYTES, LeaderEpoch};
use strandline_storage::disk::SimDisk;
use strandline_storage::{LogConfig, PartitionLog};

const REPLICAS: usize = 3;

/// The state of one replica's copy of a batch.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Intact,
    WrongRecord,
    WrongHeaderBit { byte: u64, bit: u8 },
    NoHeader,
}

impl Fate {
    fn has_header(self) -> bool {
        matches!(self, Fate::Intact | Fate::WrongRecord)
    }

    fn apply(self, disk: &SimDisk, path: &Path, bytes: Range<u64>) {
        match self {
            Fate::Intact => {}
            Fate::WrongRecord => disk.flip_bit(path, bytes.end - 1, 0).unwrap(),
            Fate::WrongHeaderBit { byte, bit } => disk.flip_bit(path, bytes.start + byte, bit).unwrap(),
            Fate::NoHeader => zero(disk, path, bytes.start..bytes.start + HEADER_BYTES as u64),
        }
    }
}

#[derive(Clone, Debug)]
struct Batch {
    records: i32,
    value_bytes: usize,
    fates: [Fate; REPLICAS],
}

fn any_batch() -> impl Strategy<Value = Batch> {
    let header_bit = (0..HEADER_BYTES as u64, 0..8u8);
    let fate = prop_oneof![
        4 => Just(Fate::Intact),
        3 => Just(Fate::WrongRecord),
        1 => header_bit.prop_map(|(byte, bit)| Fate::WrongHeaderBit { byte, bit }),
        1 => Just(Fate::NoHeader),
    ];
    (1..4, 10..40usize, [fate.clone(), fate.clone(), fate]).prop_map(|(records, value_bytes, fates)| Batch {
        records,
        value_bytes,
        fates,
    })
}

/// For each batch, whether the guarantee says that it survives.
fn survivors(batches: &[Batch]) -> Vec<bool> {
    let mut is_stranded = [false; REPLICAS];
    let mut survivors = Vec::new();
    for batch in batches {
        let survives = batch.fates.iter().zip(is_stranded).any(|it| it == (&Fate::Intact, false));
        for (fate, is_stranded) in batch.fates.iter().zip(&mut is_stranded) {
            *is_stranded |= !survives && !fate.has_header();
        }
        survivors.push(survives);
    }
    survivors
}

/// Opens the log with one segment, whose index has only its first batch.
fn log_of(node: &Node) -> Arc<PartitionLog> {
    node.store.open_log(tp(0), &LogConfig::default()).unwrap()
}

fn written(batches: &[Batch]) -> SimDisk {
    let node = Node::open(&SimDisk::new(1));
    let log = log_of(&node);
    for (id, it) in (0..).zip(batches) {
        log.check_and_append(&batch(id, it.records, it.value_bytes), LeaderEpoch(1), NOW).unwrap();
    }
    node.checkpoint();
    node.kill()
}

/// Lets the replicas fetch from each other in the given order, and then in turns until nothing changes.
fn repair_each_other(logs: &[Arc<PartitionLog>], first: &[(usize, usize)]) {
    let fetch = |(target, source): (usize, usize)| {
        repair_from_source(&logs[target], &logs[source], false).unwrap().offsets
    };
    for pair in first.iter().filter(|(target, source)| target != source) {
        fetch(*pair);
    }
    let pairs = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];
    while pairs.into_iter().map(fetch).sum::<u64>() > 0 {}
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: quick_or_whole(300, 5000),
        max_shrink_iters: 500,
        rng_seed: RngSeed::Fixed(121),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_batch_that_one_replica_has_survives_repairs_in_any_order(
        batches in vec(any_batch(), 2..12),
        first in vec((0..REPLICAS, 0..REPLICAS), 0..6),
    ) {
        let whole = written(&batches);
        let originals = readable(&log_of(&Node::open(&whole.fork(1))));
        let nodes = [0, 1, 2].map(|replica| {
            let disk = whole.fork(2);
            for (batch, base) in batches.iter().zip(originals.keys()) {
                let (path, bytes) = position_of(&whole, *base);
                batch.fates[replica].apply(&disk, &path, bytes);
            }
            Node::open(&disk)
        });
        let logs = nodes.each_ref().map(log_of);
        for log in &logs {
            find_damage(log);
        }

        repair_each_other(&logs, &first);

        for log in &logs {
            let served = readable(log);
            prop_assert!(served.iter().all(|(base, batch)| originals.get(base) == Some(batch)));
            for (base, survives) in originals.keys().zip(survivors(&batches)) {
                prop_assert!(served.contains_key(base) || !survives, "offset {base} is in {:?}", ranges(log));
            }
        }
    }
}
