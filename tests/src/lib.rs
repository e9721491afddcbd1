//! Code shared by the test suites: see [`harness`].
//!
//! No other package depends on this one. It drives the product from outside, as a user does, with
//! the real binaries, sockets and scripts. Only the suites (`integration`, `simulation`) may use
//! the workspace's other crates.

#![forbid(unsafe_code)]

pub mod harness;
pub mod sql;
