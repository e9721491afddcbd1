//! Session tokens. Only their source file is compiled: building the whole agent would take minutes
//! and add no coverage.
#![no_main]

#[allow(dead_code)]
#[path = "../../../agent/crates/cluster/src/sessions.rs"]
mod sessions;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| basic_fuzz::check(sessions::fuzzing::token, bytes));
