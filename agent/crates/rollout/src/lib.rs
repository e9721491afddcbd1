//! Gradual rollouts: shared configuration files and traffic splits.
//!
//! - `files`: versioned files, their release to all nodes or to some, and their delivery to the app
//!   with automatic rollback.
//! - `splits`: the share of traffic between two groups of servers, for gradual migrations and
//!   blue-green switches.
//! - `responses`: when the errors of a new version fail it, in a gray release or in any rollout.
//!
//! Files and splits keep their state in replicated records, from which every node derives the same result. The
//! HTTP handlers are not here: the `api` crate calls into these modules.

pub mod files;
pub mod responses;
pub mod splits;
