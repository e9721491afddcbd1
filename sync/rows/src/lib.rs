//! The topologies `per-node` and `shared`, and the capture of rows for sinks: MySQL, MariaDB, PostgreSQL or SQLite.
//!
//! Triggers write the keys of changed rows to an outbox. The agent folds them into a shadow table,
//! which holds one CRDT record per row, and peers pull the records that their version vector lacks.
//! The shadow and the vector live in the application's database, so each capture and each apply is
//! one SQL transaction. `agent/docs/extras/database-internals.md` has the reasons and the formats.
//!
//! From the inside out:
//! - `value`, `vector`, `record`, `multiset`, `schema` with its `history`, `object`, `dialect`, `fragment`:
//!   data and merge rules, without IO.
//! - `codec`, `spool`, `error`: the binary encoding, long sequences in bounded memory, and the errors.
//! - `engine`: everything that differs between database engines.
//! - `dump`: whole copies made with the engines' own tools, for backups.
//! - `replica`: capture, apply, conflicts and schema changes on one database. Blocking, no network.
//! - `cluster`: peers, the writer and held responses, behind `Database`.
//! - `fuzzing`, `tests`: the properties of the parsers, and the scenarios against real databases.
//!
//! No other store depends on this crate. The agent holds a `Database` for any topology. With `primary`, that handle
//! passes the status and the commands on to `basic_database`, through the trait `basic_database_types::Primary`.
//!
//! Gossip, peer TLS and HTTP are not known here: the agent supplies members and streams.

mod cluster;
mod codec;
mod dialect;
mod dump;
mod engine;
mod error;
mod fragment;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod multiset;
mod object;
mod record;
mod replica;
mod schema;
mod spool;
#[cfg(test)]
mod tests;
mod value;
mod vector;

use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use basic_database_types::{DatabaseUrl, Topology};

pub use cluster::{
    Acknowledgement, Database, Joining, Link, LostValues, Membership, Permit, Position, Remembered,
    TableReader, Transfer,
};
pub use cluster::{Backup, extract_dump};
pub use dump::{copy_sqlite, replace_sqlite};
pub use replica::{
    Conflict, Conflicts, Loss, Overwritten, Resolution, RowChange, RowChanges, TableCursor, plan,
    uninstall,
};

/// The step between generated ids, and so the most nodes whose ids can be kept apart.
pub const ID_STRIDE: u32 = 16;

/// The settings of database replication on one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's name.
    pub node: String,
    /// The application's database.
    pub url: DatabaseUrl,
    /// The same database with the credentials used for installation.
    pub install_url: Option<DatabaseUrl>,
    /// All nodes use one database: changes are captured once and never applied.
    pub shared: bool,
    /// Patterns of node-local tables, with `*` and `?`.
    pub exclude: Vec<String>,
    /// Balance writes over all nodes instead of sending them to the preferred writer.
    pub writes_anywhere: bool,
    /// Refuse writes without a majority even where generated ids are kept apart.
    pub require_majority: bool,
    /// Keep generated ids apart. Without it, writes need a majority.
    pub id_stride: bool,
    /// Pause on every schema change that is not an addition, until an operator decides.
    pub pauses_on_migrations: bool,
    /// How long a response is held for the other nodes.
    pub apply_wait: Duration,
    /// How long a tombstone is kept at least.
    pub tombstone_age: Duration,
    /// A private directory for temporary files and saved rows.
    pub directory: PathBuf,
}

impl Config {
    /// Whether the database is replicated or shared.
    pub fn topology(&self) -> Topology {
        if self.shared {
            Topology::Shared
        } else {
            Topology::Replicated
        }
    }

    fn create_directory(&self) -> std::io::Result<()> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)
    }
}
