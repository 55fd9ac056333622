#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| strandline_record::fuzzing::fetch_response(data));
