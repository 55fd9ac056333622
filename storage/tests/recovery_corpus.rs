//! Replays the fuzzer's seeds, and generated directories: recovery never panics, and compaction filters any
//! batch.

use proptest::prelude::*;
use strandline_effort::quick_or_whole;
use strandline_record::{BatchBuilder, Compression};
use strandline_storage::fuzzing::{batch_path, compaction, recovery};

#[test]
#[allow(clippy::disallowed_methods)] // the corpus is part of the repository
fn recovery_handles_the_fuzzing_corpus() {
    let corpus = "fuzz/corpus/recovery";
    let mut inputs = 0;
    for entry in std::fs::read_dir(corpus).expect("the corpus is there") {
        recovery(&std::fs::read(entry.expect("an entry").path()).expect("a seed"));
        inputs += 1;
    }
    assert!(inputs >= 10);
}

#[test]
#[allow(clippy::disallowed_methods)] // the corpus is part of the repository
fn compaction_handles_the_fuzzing_corpus() {
    let corpus = "fuzz/corpus/compaction";
    let mut inputs = 0;
    for entry in std::fs::read_dir(corpus).expect("the corpus is there") {
        let seed = std::fs::read(entry.expect("an entry").path()).expect("a seed");
        compaction(&seed);
        // The first four bytes describe the circumstances; the batch stays the same.
        let batch = seed.get(4..).unwrap_or_default();
        for n in 0..64u8 {
            compaction(&[&[n % 4, n / 4 * 16, n / 16, n], batch].concat());
        }
        inputs += 1;
    }
    assert!(inputs >= 8);
}

#[test]
#[allow(clippy::disallowed_methods)] // the corpus is part of the repository
fn the_batch_path_handles_the_fuzzing_corpus() {
    let corpus = "fuzz/corpus/batch_path";
    let entries = std::fs::read_dir(corpus).expect("the corpus is there");
    let seeds: Vec<_> =
        entries.map(|entry| std::fs::read(entry.expect("an entry").path()).expect("a seed")).collect();
    assert!(seeds.len() >= 10);
    seeds.iter().for_each(|seed| batch_path(seed));
}

/// Batches of a few records with some bytes changed, as a faulty client or peer sends them.
fn damaged_batch() -> impl Strategy<Value = Vec<u8>> {
    let changes = proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3);
    (0..4u8, 0..5u8, 1..5usize, changes).prop_map(|(sender, codec, records, changes)| {
        let mut builder = BatchBuilder::new(Compression::from_id(codec).expect("a codec"));
        for n in 0..records {
            builder.append(n as i64, Some(&[n as u8]), Some(b"value"), &[]);
        }
        let mut batch = builder.build().to_vec();
        for (place, value) in changes {
            let place = place.index(batch.len());
            batch[place] = value;
        }
        [&[sender], (batch.len() as u16).to_le_bytes().as_slice(), &batch].concat()
    })
}

fn command() -> impl Strategy<Value = Vec<u8>> {
    let small = proptest::collection::vec(0..12u8, 0..60);
    let wild = proptest::collection::vec(any::<u8>(), 0..60);
    let body = prop_oneof![4 => small, 1 => wild];
    (prop_oneof![1 => 0..9u8, 6 => Just(5u8), 2 => Just(6u8)], body).prop_map(|(command, body)| {
        let mut bytes = vec![command];
        bytes.extend_from_slice(&(body.len() as u16).to_le_bytes());
        bytes.extend(body);
        bytes
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: quick_or_whole(40, 400), ..ProptestConfig::default() })]

    #[test]
    fn recovery_handles_generated_directories(commands in proptest::collection::vec(command(), 0..8)) {
        recovery(&commands.concat());
    }

    #[test]
    fn the_batch_path_handles_damaged_batches(batches in proptest::collection::vec(damaged_batch(), 1..6)) {
        batch_path(&batches.concat());
    }
}
