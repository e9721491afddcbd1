//! One fenced writer for a cluster, so that an acknowledged write survives the loss of any one host.
//!
//! The voters agree on one small [`Record`]: the term, the writer and its in-sync standbys. Safety
//! rests on three rules, and none of them involves a clock:
//!
//! 1. The writer acknowledges a write only when a standby reports, in one snapshot, the writer's
//!    term and a [`Position`] that covers the write.
//! 2. The set of standbys changes only by a vote, and only to a set that has every acknowledged write.
//! 3. A successor opens only after the former writer or all standbys have reported the new term,
//!    and it has caught up with the positions that they reported with it.
//!
//! From the inside out:
//! - `record`, `quorum`, `report`: the data, and what a store reports.
//! - `election`, `inputs` and `standbys`: the rules above, as proposals for the record and goals for
//!   the store. No IO.
//! - `removal`: whether a node may have the only copy of a write. No IO.
//! - `store`: the [`Store`] trait, through which that state machine drives each store. No IO.
//! - `lease` and `contact`: where the app and the jobs may run. No IO.
//! - `register`, `log` and `voters`: the record on Raft, and who votes. No IO.
//! - `driver`, `reconnect` and `disk`: the threads and the connections behind [`Voter`].
//! - `mesh` and `frame`: connect a store to its voter and its peers.
//! - `threads`: where relayed connections run.
//! - `simulation`: whole clusters in simulated time, for the tests of this crate and of the stores.
//!
//! What is replicated, and how, is not known here. Neither are gossip, TLS and HTTP.

mod contact;
mod disk;
mod driver;
mod election;
pub mod frame;
mod inputs;
mod lease;
mod log;
mod mesh;
mod quorum;
mod reconnect;
mod record;
mod register;
mod removal;
mod report;
pub mod simulation;
mod standbys;
mod store;
mod threads;
mod voters;

pub use driver::{Connect, Save, Stream, Voter};
pub use election::{Election, Goal};
pub use lease::{Clearance, Lease};
pub use mesh::{Clock, Mesh, publish};
pub use quorum::Quorum;
pub use reconnect::follow_peers;
pub use record::{Node, Phase, Record, Version};
pub use register::{Members, Message, Register, TICK};
pub use removal::may_hold_only_copy;
pub use report::{Health, Position, Report, Reports};
pub use standbys::{Confirmation, STANDBYS_MAX};
pub use store::Store;
pub use threads::Threads;
pub use threads::accept_for;
