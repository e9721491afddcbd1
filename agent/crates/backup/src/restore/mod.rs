//! Brings a backup's data back. This runs in a command's process, as a client of an agent's API.
//!
//! - `file`: a backup file, which the agent merges, or which `rollback` turns into ordinary writes.
//! - `moment`: a moment of the continuous backup.
//! - `recovery`, `rebuild`, `recovery_key`: the backup from which a new cluster starts.
//! - `preflight`, `attachments`: check the receiving node, and send it the database, the files and Redis.

mod attachments;
mod file;
mod moment;
mod preflight;
mod rebuild;
mod recovery;
mod recovery_key;
mod rollback;

pub use attachments::Report;
pub use file::{Documents, FileRestore, Outcome};
pub use moment::{PointInTime, Reached, Target};
pub use rebuild::Rebuilt;
pub use recovery::Recovery;
pub use recovery_key::RecoveryKey;
pub use rollback::Done;
