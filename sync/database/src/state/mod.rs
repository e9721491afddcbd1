//! What this node knows about all nodes, and what follows from it. No IO.
//!
//! - `status`: what the nodes report to each other.
//! - `local`, `access`: this node's server, and what its clients may do.
//! - `backlog`, `requests`: a standby's lag, and the responses that wait for a standby.
//! - `view`: the state of the election, and the goal and the route that follow from it.
//! - `founding`: whose data starts a cluster.
//! - `replacement`: whether a standby's data is kept, saved or deleted.
//! - `report`: the view, for operators.

pub(crate) mod access;
pub(crate) mod backlog;
mod founding;
pub(crate) mod local;
pub(crate) mod replacement;
pub(crate) mod report;
pub(crate) mod requests;
pub mod status;
pub mod view;
