//! Code shared by the fuzz targets.
//!
//! Each target calls a property that is defined next to the decoders (`sync/src/fuzzing.rs`,
//! `agent/crates/cluster/src/sessions.rs`). Ordinary tests call it too, with the inputs in
//! `corpus/` and with random ones. Run a target with `scripts/soak fuzz`, or with
//! `cargo fuzz run --fuzz-dir tests/fuzz -s none NAME`.
#![forbid(unsafe_code)]

/// Checks a property on one input, and checks that its peak memory is within the limit.
///
/// # Panics
/// If either check fails. libFuzzer then saves the input.
pub fn check(property: fn(&[u8]), bytes: &[u8]) {
    // A panic aborts the process, so a measurement is never left unfinished.
    let used = allocation_counter::measure(|| property(bytes));
    let most = basic_sync::fuzzing::bytes_max(bytes.len());
    assert!(
        used.bytes_max <= most,
        "{} bytes of memory for {} bytes, and at most {most} are allowed",
        used.bytes_max,
        bytes.len()
    );
}
