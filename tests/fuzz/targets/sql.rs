//! Database URLs, SQL fragments, outbox keys and row records.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| basic_rows::fuzzing::parsers(bytes));
