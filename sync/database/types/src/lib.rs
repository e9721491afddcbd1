//! What the database stores share: `basic_database`, `basic_redis` and `basic_rows`.
//!
//! The settings and the API's types need only this crate, so a change to a store does not rebuild them.
//!
//! What operators give and see:
//! - `url`: database URLs.
//! - `error`: a stable code, the cause and the next step. `drivers` translates the errors of the database drivers.
//! - `report`, `failover`: the status of replication, and the writer record.
//! - `outcome`, `omission`: the arguments and the results of commands, and what a backup lacks.
//! - `consent`: what a request to change the writer may risk.
//!
//! Interfaces:
//! - `peers`: the members and the streams that the agent supplies to a store.
//! - `primary`: the trait through which `basic_rows` reaches `basic_database`, without depending on it.
//!
//! Shared behaviour:
//! - `grace`: an agent's first seconds, in which it has not heard the other nodes yet.
//! - `ownership`: keeps SQLite's files writable by an app that has another user.
//! - `simulation`: the members, in the simulator of `basic-writer`.

mod consent;
mod drivers;
mod error;
mod failover;
mod grace;
mod omission;
mod outcome;
mod ownership;
mod peers;
mod primary;
mod report;
pub mod simulation;
mod url;

pub use consent::{Consent, Override};
pub use error::{Code, Error};
pub use failover::Failover;
pub use grace::StartGrace;
pub use omission::{Omission, OmissionKind};
pub use outcome::{Difference, Outcome, Plan, Restore, Restored, Verification};
pub use ownership::{share_new_database, share_sqlite_files};
pub use peers::{Barrier, Connect, Member, Stream};
pub use primary::Primary;
pub use report::{Clash, NodeReport, Report, State, Topology};
pub use url::{DatabaseUrl, Endpoint, Scheme};
