//! Replays the fuzzer's committed seeds, so that fixed findings stay fixed.

use std::path::Path;

#[test]
fn the_batch_decoder_handles_every_seed_of_the_corpus() {
    replay("batch_decoder", strandline_record::fuzzing::batch_decoder);
}

#[test]
fn the_conversion_of_fetch_responses_handles_every_seed_of_the_corpus() {
    replay("fetch_response", strandline_record::fuzzing::fetch_response);
}

#[allow(clippy::disallowed_methods)] // a test's own input, no data of a node
fn replay(target: &str, run: fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target);
    let mut seeds = 0;
    for seed in std::fs::read_dir(corpus).unwrap() {
        run(&std::fs::read(seed.unwrap().path()).unwrap());
        seeds += 1;
    }
    assert!(seeds >= 10, "{seeds} seeds");
}
