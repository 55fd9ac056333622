//! Clients that send invalid requests: the fuzzing corpus, and the same inputs with bytes changed by a fixed
//! seed.
#![allow(clippy::disallowed_methods, reason = "the seeds of the fuzzer are in files")]

use crate::common::fuzz_client::connection;

fn corpus(target: &str) -> Vec<Vec<u8>> {
    let folder = format!("fuzz/corpus/{target}");
    let mut paths: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| std::fs::read(path).unwrap()).collect()
}

#[test]
fn the_fuzzing_corpus_of_connections_is_served_or_closed() {
    let seeds = corpus("kafka_connection");
    assert!(!seeds.is_empty());
    seeds.iter().for_each(|seed| connection(seed));
}

/// Sends the corpus of the decoders as a client would.
#[test]
fn the_fuzzing_corpus_of_requests_is_served_or_closed() {
    let seeds = corpus("kafka_request");
    assert!(!seeds.is_empty());
    for seed in seeds {
        let length = u16::try_from(seed.len()).unwrap();
        connection(&[&[1], &length.to_be_bytes()[..], &seed].concat());
    }
}

#[test]
fn mutated_connections_are_served_or_closed() {
    // xorshift64, which gives the same bytes in every run.
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut draw = |below: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as usize % below
    };
    for mut seed in corpus("kafka_connection") {
        for _ in 0..1 + draw(8) {
            // Leaves the first byte, and the first request's length and kind, unchanged.
            if seed.len() > 5 {
                let at = 5 + draw(seed.len() - 5);
                seed[at] = [0, 1, 2, 0x7f, 0x80, 0xff][draw(6)];
            }
        }
        connection(&seed);
    }
}
