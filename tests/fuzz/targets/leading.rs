//! The proxy's request routing and forwarding headers.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| basic_fuzz::check(
    basic_balancer::fuzzing::leading,
    bytes
));
