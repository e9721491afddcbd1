//! What Basic Agent needs of the operating system. This crate is internal: only the items that other crates
//! re-export are stable.

#[doc(hidden)]
pub mod atomic;
pub mod lines;
pub mod process;
pub mod systemd;
#[doc(hidden)]
pub mod unit;
