//! Changes what a running site serves: rollouts, deployments, shared files and traffic splits.
//!
//! - `rollout`: orders every planned restart and its undo, so that the site stays up.
//! - `deploy`: installs a version of the app on all nodes.
//! - `scans`: reads the app's code and settings, so that a deployment overwrites no change by hand.
//! - `files`: versioned files, their release to all nodes or to some, and their delivery to the app
//!   with automatic rollback.
//! - `splits`: the share of traffic between two groups of servers, for gradual migrations and
//!   blue-green switches.
//! - `proof`: `handover --test`, which tries the site on each standby.
//!
//! Deployments, files and splits keep their state in replicated records, from which every node derives the same result.
//! `basic_agent_app::responses` decides when the errors of a new version fail it. The HTTP handlers are not here: the
//! `api` crate calls into these modules.

pub mod deploy;
pub mod files;
pub mod proof;
pub mod rollout;
mod scans;
pub mod splits;
