//! Atomically replaces a small private file.

pub use basic_os::atomic::replace;
