//! Brings a backup's data back. This runs in a command's process, as a client of an agent's API.
//!
//! - `file`: a backup file, which the agent merges, or which `rollback` turns into ordinary writes.
//! - `source`: a moment of the continuous backup, replayed on this host. It goes to a running `cluster`, to a
//!   `directory`, or to a `new_node`; a drill only checks it. `moment` chooses between the first two.
//! - `recovery`, `recovery_key`: the backup from which a new cluster starts.
//! - `preflight`, `attachments`: check the receiving node, and send it the database, the files and Redis.
//! - `progress`: lets the agent report a restore that does not finish.

mod attachments;
mod cluster;
mod directory;
mod file;
mod moment;
mod new_node;
mod preflight;
mod progress;
mod recovery;
mod recovery_key;
mod rollback;
mod source;

pub use attachments::Report;
pub use cluster::Cluster;
pub(crate) use directory::require_space;
pub use file::{Documents, FileRestore, Mode, Outcome};
pub use moment::{PointInTime, Reached, Target};
pub use new_node::Remainder;
pub(crate) use new_node::begin_replay;
pub use recovery::{Purpose, Recovery};
pub use recovery_key::RecoveryKey;
pub use rollback::Done;
pub(crate) use source::{Failure, State};
