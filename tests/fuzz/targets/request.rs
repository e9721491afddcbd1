//! Client requests to a proxy.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| basic_fuzz::check(
    basic_balancer::fuzzing::request,
    bytes
));
