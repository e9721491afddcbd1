//! How lines enter the log store, which the crate `observe` keeps.

pub mod clean;
pub mod intake;
pub mod probes;

pub use clean::redact;
pub use intake::append;
pub use probes::omit_checks;

/// The source of the agent's own lines.
pub const AGENT: &str = "agent";
