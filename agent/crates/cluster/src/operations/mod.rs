//! Replicated operator decisions about nodes, with an audit log.
//!
//! A decision (drain, fail, weight, removal) is a document in `agent.members`, so it replicates, survives restarts
//! and applies to offline nodes. Each node applies the documents to its own view only. The inputs are operator
//! requests ([`Action`], [`Actor`]) and document changes. The outputs are membership directives ([`apply`]) and one
//! audit record per decision ([`AuditLog`]).
//!
//! - [`Operations`]: the entry point; validates a decision and stores it with its audit record.
//! - [`decision`]: the documents and their combined effect; pure.
//! - [`apply`]: applies them to membership and detects this node's removal.
//! - [`Strategies`]: cluster-wide load-balancing overrides.
//! - [`conflict`]: refuses writes while the node id is duplicated.
//!
//! A rejected request returns the reason and changes nothing. Documents that cannot be parsed are ignored.

pub mod apply;
mod audit;
pub mod conflict;
pub mod decision;
mod front;
mod strategy;
mod subject;

pub use apply::Removed;
pub use audit::{Actor, ActorError, AuditLog};
pub use conflict::{ConflictLatch, TwoNodes};
pub use front::{Action, OperationError, Operations, Outcome, SoleCopies};
pub use strategy::{Decided, Strategies, StrategyChoice, StrategyError, StrategyOrder};
pub use strategy::{StrategyText, UnknownChoice};

#[cfg(test)]
mod tests;
