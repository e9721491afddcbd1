//! Observes the host. This crate is internal to Basic Agent.
