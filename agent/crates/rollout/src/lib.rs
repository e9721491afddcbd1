//! Gradual rollouts: shared configuration files and traffic splits.
//!
//! - `files`: versioned files, their release to all nodes or to some, and their delivery to the app
//!   with automatic rollback.
//! - `splits`: the share of traffic between two groups of servers, for gradual migrations and
//!   blue-green switches.
//!
//! Both keep their state in replicated records, from which every node derives the same result. The
//! HTTP handlers are not here: the `api` crate calls into these modules.

pub mod files;
pub mod splits;
