//! Requests that `shape::check` accepts are decoded without a panic, and without more memory than their bytes
//! justify.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    strandline_node::fuzzing::kafka_request(data);
});
