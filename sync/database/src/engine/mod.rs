//! The seam between the agent and the engines' own replication.
//!
//! - `postgres`, `mysql`, `settings`: the implementations of [`Engine`] and [`Session`].
//! - `versions`: the oldest servers that they can run.
//! - `connection`: the agent's own session.
//! - `behavior`: the settings that all nodes' servers should share.
//! - `logins`, `hba`, `connection_limit`: what relaying changes for the server's clients.
//! - `script`, `log_stream`, `unpacker`, `accounts`: the formats in which an engine writes and reads backups.
//! - `guard`, `confirmed_log`, `file_events`: the evidence on which the writer's relay holds a client's bytes.

pub(crate) mod accounts;
pub(crate) mod behavior;
pub(crate) mod confirmed_log;
pub(crate) mod connection;
pub(crate) mod connection_limit;
mod file_events;
pub(crate) mod guard;
mod hba;
pub(crate) mod log_stream;
pub mod logins;
mod mysql;
mod postgres;
pub(crate) mod script;
mod settings;
pub(crate) mod unpacker;
pub mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use async_trait::async_trait;
use basic_database_types::{Code, Error, Stream};
use basic_writer::{Confirmation, Node};
use serde::{Deserialize, Serialize};

use crate::data::directory::Directory;
use crate::data::history::{Lineage, Log};
use crate::engine::behavior::Behavior;
use crate::engine::confirmed_log::FilePosition;
use crate::engine::connection_limit::ConnectionLimit;
use crate::engine::log_stream::{Files, LogCursor, Sink};
use crate::engine::script::{Definitions, Replacement, WholeServer};
use crate::process::server::{Launch, Launcher};
use crate::process::tool::{self, Tool};
use crate::{Config, Result};

pub(crate) const LOOPBACK: &str = "127.0.0.1";
/// The file in the data directory with the id of the server that the agent runs.
pub(crate) const PID_FILE: &str = "basic-agent.pid";
/// The account with which standbys log in.
const STANDBY_ACCOUNT: &str = "basic_agent_standby";

/// What becomes of a commit whose wait for a standby is cancelled.
pub(crate) enum Cancellation {
    /// The commit succeeds, after the server has written a warning to its standard error.
    Logged,
    /// The commit succeeds, and only [`Session::visible_end`] shows that.
    Silent,
    /// The commit waits until any replica connects that has it. The server opens the log for that replica first.
    ByReplica,
}

/// What a stopped server's data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Contents {
    #[default]
    Nothing,
    /// A server without user tables.
    Empty,
    Tables,
}

/// When a writer writes its unlogged or MEMORY tables to the log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Occasion {
    /// A handover has begun, and the clients still work.
    Draining,
    /// The handover has closed the clients' connections.
    Closed,
    /// The agent stops without a handover. Its server will start as a standby.
    Stopping,
}

/// How to start a server.
pub(crate) struct Start<'a> {
    pub(crate) node: &'a Node,
    /// The server's private port.
    pub(crate) port: u16,
    /// The local port that leads to the server's source.
    pub(crate) upstream: u16,
    /// If false, the server starts as it was left, which may be writable.
    pub(crate) as_standby: bool,
    /// For how many nodes' apps the server allows connections.
    pub(crate) apps: u64,
}

/// The server from which a copy is made.
pub(crate) struct Source<'a> {
    /// A local port that leads to the source.
    pub(crate) port: u16,
    /// A connection that delivers the output of the source's [`Engine::snapshot`], if both sides have one.
    pub(crate) snapshot: Option<Box<dyn Stream>>,
    pub(crate) node: &'a Node,
    pub(crate) launcher: &'a Launcher,
}

/// One look at a running server.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Observation {
    /// All that the server has written or confirmed, once that is known.
    pub(crate) received: Option<Log>,
    pub(crate) applied: Log,
    /// MySQL's own binary log, which an administrator can reset.
    pub(crate) logged: Log,
    pub(crate) writable: bool,
    /// The effective settings that make a writer's commits wait, as [`Session::require`] returns them.
    pub(crate) requirement: String,
    pub(crate) streaming: bool,
    /// If commits wait for a standby, a number that changes whenever one confirms something.
    pub(crate) waiting: Option<u64>,
    /// How much of a writer's log an in-sync standby has on its disk, if the server knows that.
    pub(crate) confirmed: Option<Log>,
    /// Why a standby does not receive the log, if it reports a reason.
    pub(crate) interruption: Option<String>,
    /// Why a standby cannot continue without a new copy.
    pub(crate) broken: Option<String>,
    /// The standby has stopped receiving, until it is configured to follow again.
    pub(crate) has_given_up: bool,
    /// The standby applies no more of the log, until it is configured to follow again.
    pub(crate) has_stopped_applying: bool,
    /// The standby applies no more of the log until it is restarted.
    pub(crate) is_paused: bool,
}

/// How far a PostgreSQL writer's commits have got, including those that did not wait.
#[derive(Clone, Debug, Default)]
pub(crate) struct Commits {
    /// Changes whenever a transaction that has written ends.
    pub(crate) ended: String,
    /// The whole log, which includes those transactions, is on the server's disk, ...
    pub(crate) are_flushed: bool,
    /// ... and on that of an in-sync standby.
    pub(crate) are_confirmed: bool,
    /// A role or a database lowers `synchronous_commit`.
    pub(crate) has_weak_defaults: bool,
}

/// The results of the checks that run about once a second.
#[derive(Clone, Debug, Default)]
pub(crate) struct Maintenance {
    /// The start of the log that is kept. A standby that is behind it cannot catch up.
    pub(crate) oldest: Log,
    /// The server accepts no more connections from apps.
    pub(crate) is_saturated: bool,
    pub(crate) connection_limit: ConnectionLimit,
    /// A setting may keep PostgreSQL's warnings from its standard error.
    pub(crate) hides_warnings: bool,
    /// See [`Lineage::events`].
    pub(crate) events: BTreeMap<String, bool>,
    /// See [`Lineage::slots`].
    pub(crate) slots: BTreeSet<String>,
}

/// One engine's programs and files.
#[async_trait]
pub(crate) trait Engine: Send + Sync {
    /// The product and its major version, which all nodes must share.
    fn version(&self) -> &str;
    fn directory(&self) -> &Directory;
    fn contents(&self) -> Result<Contents>;
    /// Whether a server is using the directory.
    fn is_in_use(&self) -> bool;
    /// Whether a server that the agent did not start may have changed the data since.
    fn has_run_unsupervised(&self) -> bool;
    /// Whether a stopped standby was made writable without the agent, so that its log is its own.
    fn was_promoted(&self) -> bool {
        false
    }
    /// Whether a stopped server's crash may have left changes in its tables that are not in its log.
    fn has_unlogged_changes(&self) -> Result<bool> {
        Ok(false)
    }
    /// An argument of that node's server, and of no other.
    fn signature(&self, node: &Node) -> String;
    /// Whether a standby keeps what it receives in a relay log. Such a server accepts any standby's
    /// confirmation, confirms without a sync, and passes on only what it has applied.
    fn has_relay_log(&self) -> bool;
    fn cancellation(&self) -> Cancellation;
    /// Sets the [`Lineage::password`] of the server that this one follows or is copied from. Returns
    /// whether that takes a restart.
    fn use_standby_account(&self, _password: &str) -> bool {
        false
    }
    /// The names of the files to which the server appends because it replicates. The call blocks.
    fn growing_logs(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }
    /// Makes all that a standby has received durable. The call blocks.
    fn sync_relay_log(&self) -> io::Result<()> {
        Ok(())
    }
    /// The position of the last record, once a stopping server has written it.
    async fn final_position(&self) -> Option<Log> {
        None
    }
    /// Prepares the directory, and returns the command.
    async fn launch(&self, start: &Start<'_>) -> Result<Launch>;
    /// The Unix socket of the server that was launched with this port, if it has one.
    fn own_socket(&self, port: u16) -> Option<std::path::PathBuf>;
    /// Undoes what [`Engine::launch`] has prepared.
    fn uninstall(&self) -> Result<()>;
    async fn connect_to(&self, host: &str, port: u16) -> Result<Arc<dyn Session>>;
    async fn connect(&self, port: u16) -> Result<Arc<dyn Session>> {
        self.connect_to(LOOPBACK, port).await
    }
    /// Creates a server with the account of the URL in `target`, which does not exist.
    async fn initialize(&self, target: &Directory, node: &Node, launcher: &Launcher) -> Result<()>;
    /// Copies a whole server into `target`, which does not exist. The parent of `target` is for scratch files.
    async fn copy(&self, source: Source<'_>, target: &Directory) -> Result<()>;
    /// Whether the engine has [`Engine::rewind`].
    fn can_rewind(&self) -> bool {
        false
    }
    /// Undoes a stopped server's log from `fork` to `end`, so that it can follow the server at
    /// `port`. After a failure, the directory needs a new copy.
    async fn rewind(&self, _port: u16, _fork: &Log, _end: &Log) -> Result<()> {
        Err(Error::new(Code::Unsupported, "the engine cannot rewind"))
    }
    /// A program that prints a copy of the local server, if one is needed and installed.
    fn snapshot(&self, _port: u16) -> Option<Tool> {
        None
    }
    /// What [`Engine::dump`] lacks. This method and the next two connect to the relay.
    async fn definitions(&self) -> Result<Definitions>;
    /// Appends the engine's dump of the URL's database, and returns what that lacks.
    async fn dump(&self, file: &File) -> Result<Vec<basic_database_types::Omission>>;
    /// Replaces the URL's database, and saves it with every commit if it has tables. Returns what was left undone.
    async fn replace(&self, new: Replacement<'_>) -> Result<Vec<String>>;
    /// See [`crate::Primary::write_log`]. The log after a base copy may overlap it.
    async fn write_log(
        &self,
        port: u16,
        since: Option<&LogCursor>,
        is_same_writer: bool,
        to: Sink<'_>,
    ) -> Result<Option<LogCursor>>;
    /// A program that unpacks a base copy of [`Engine::write_log`] from its input into the empty directory `data`.
    fn base_unpacker(&self, data: &Directory) -> Result<Tool>;
    /// Prepares the unpacked base copy in `data` for its log. The parent of `data` is for scratch files.
    async fn replayer(&self, data: &Directory) -> Result<Box<dyn Replayer>>;
    /// A server for disposable data on the URL's port, which writes [`PID_FILE`] and neither replicates nor archives.
    fn scratch_server(&self, node: &Node) -> Tool;

    /// A `[database] command` with which no setting and no table leads out of the data directory, if that takes one.
    fn confined_command(&self) -> Option<Vec<String>> {
        None
    }
    /// Those of these [`Session::extensions`] that this host lacks.
    async fn missing_extensions(&self, _names: &BTreeSet<String>) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
    /// The interactive client, connected to the relay.
    fn shell(&self) -> Result<Tool>;
    /// The packet that tells a new client why it is refused.
    fn refusal(&self, message: &str) -> Vec<u8>;
}

/// Applies a continuous backup's log to its base copy, in a scratch server.
#[async_trait]
pub(crate) trait Replayer: Send {
    /// Applies the log up to `end`, and removes the files that it has used up. More of the log may follow.
    async fn advance(&mut self, files: &mut Files, end: &LogCursor) -> Result<()>;
    /// Applies the rest of the log, and lets the URL's account log in with its present password. The other methods
    /// follow this one.
    async fn complete(&mut self, files: &mut Files, end: &LogCursor) -> Result<()>;
    /// An engine whose dumps and definitions are the scratch server's.
    fn engine(&self) -> Arc<dyn Engine>;
    async fn connect(&mut self) -> Result<Arc<dyn Session>>;
    /// Rolls back the prepared transactions, whose locks would block every reader.
    async fn abandon_prepared(&mut self) -> Result<()> {
        Ok(())
    }
    /// Gives each account of the cluster's writer its present password and privileges.
    async fn keep_accounts(&mut self) -> Result<accounts::Kept>;
    /// Stops the server cleanly, and leaves an ordinary data directory.
    async fn close(&mut self) -> Result<()>;
}

/// An administrator's connection. Its own commits wait for no standby.
#[async_trait]
pub(crate) trait Session: Send + Sync {
    async fn observe(&self) -> Result<Observation>;
    /// Checks the settings of a server that has just started, and applies what it had received.
    /// Returns false if some of that may be lost.
    async fn recover(&self) -> Result<bool> {
        Ok(true)
    }
    /// Prepares the server for [`Session::observe`], after [`Session::recover`].
    async fn resume(&self) -> Result<()> {
        Ok(())
    }
    /// Makes a standby read from the upstream port, and apply that. Idempotent.
    async fn follow(&self, upstream: u16, lineage: &Lineage) -> Result<()>;
    /// Returns once a restart would no longer lose what the server has received.
    async fn secure(&self) -> Result<()> {
        Ok(())
    }
    /// Makes the server writable, at `start` or later.
    async fn promote(&self, start: &Log, lineage: &Lineage) -> Result<()>;
    /// Returns once commits wait as `confirmation` says, with the [`Observation::requirement`] for that.
    async fn require(&self, confirmation: &Confirmation) -> Result<String>;
    /// Creates the account for PostgreSQL's standbys, or gives it this password.
    async fn create_standby_role(&self, _password: &str) -> Result<()> {
        Ok(())
    }
    /// The end of the binary log. The query waits for a commit that is being written.
    async fn log_end(&self) -> Result<Option<FilePosition>> {
        Ok(None)
    }
    /// The end of the last commit in MariaDB's binary log that has stopped waiting.
    async fn visible_end(&self) -> Result<Option<FilePosition>> {
        Ok(None)
    }
    /// Only PostgreSQL has this method and the next two.
    async fn commits(&self) -> Result<Commits> {
        Err(Error::new(Code::Connection, "the server is starting"))
    }
    /// Writes the whole log to the disk, from where the standbys get it.
    async fn flush(&self) -> Result<()> {
        Err(Error::new(Code::Connection, "the server is starting"))
    }
    /// Whether a role or a database lowers `synchronous_commit`, or a routine in any database may.
    async fn may_weaken_commits(&self) -> Result<bool> {
        Err(Error::new(Code::Connection, "the server is starting"))
    }
    /// The connections that read the binary log.
    async fn replicas(&self) -> Result<BTreeSet<guard::ConnectionKey>> {
        Ok(BTreeSet::new())
    }
    /// Makes a writer whose log was reset forget its earlier position.
    async fn forget_position(&self) -> Result<()> {
        Ok(())
    }
    /// Makes the server read its settings files again, if it can.
    async fn reload(&self) -> Result<()> {
        Ok(())
    }
    /// The loopback address from which the relay connects for a client on another host. Fails with
    /// [`Code::Privilege`] if there is none that gives the client only the logins of its own address.
    async fn stand_in(&self, _client: IpAddr) -> Result<Ipv4Addr> {
        Err(Error::new(Code::Connection, "the server is starting"))
    }
    /// Whether a client has waited for a lock for a second, or a transaction of that age keeps a table from all others.
    async fn has_lock_wait(&self) -> Result<bool> {
        Err(Error::new(Code::Connection, "the server is starting"))
    }
    /// Logs out, where the server would log a dropped connection as a warning.
    async fn close(self: Arc<Self>) {}
    /// Identifies the clients' open transactions.
    async fn transactions(&self) -> Result<BTreeSet<String>>;
    /// Writes the rows of the tables that a standby may lack to the log.
    async fn log_volatile_tables(&self, _occasion: Occasion) -> Result<()> {
        Err(Error::new(Code::Connection, "the server is starting"))
    }
    /// Undoes, on the next writer, what [`Session::log_volatile_tables`] has changed about the tables.
    async fn restore_volatile_tables(&self) -> Result<()> {
        Err(Error::new(Code::Connection, "the server is starting"))
    }
    /// The logical replication slots from which a reader can still get changes.
    async fn logical_slots(&self) -> Result<BTreeSet<String>> {
        Ok(BTreeSet::new())
    }
    /// Ends all writing. Returns false if only stopping the server does that.
    async fn quiesce(&self) -> Result<bool>;
    /// Runs the periodic checks, trims the log, and restores the settings. Fails with [`Code::Invalid`] if they cannot be restored.
    async fn maintenance(&self, lineage: &Lineage) -> Result<Maintenance>;
    /// The settings with which a new client of this server would begin.
    async fn behavior(&self) -> Result<Behavior>;
    /// What a change of writer would lose or break.
    async fn warnings(&self) -> Result<Vec<Error>>;
    /// The names of the server's databases, other than the engine's own.
    async fn databases(&self) -> Result<BTreeSet<String>>;
    /// The names of the databases that may hold a user's data, also the engine's own.
    async fn used_databases(&self) -> Result<BTreeSet<String>> {
        self.databases().await
    }
    /// The extensions that any database uses, and that a host must have installed.
    async fn extensions(&self) -> Result<BTreeSet<String>> {
        Ok(BTreeSet::new())
    }
    /// Creates the URL's database if it is missing.
    async fn create_database(&self) -> Result<()>;
    /// Runs statements whose effect is replicated.
    async fn change(&self, sql: &str) -> Result<()>;
    /// The tables of the URL's database.
    async fn tables(&self) -> Result<Vec<String>>;
    /// A checksum of the rows of each table of the URL's database.
    async fn checksums(&self) -> Result<BTreeMap<String, String>>;
}

pub(crate) async fn open(config: &Arc<Config>) -> Result<Arc<dyn Engine>> {
    let config = &Arc::new(config.resolved());
    let mut directory = Directory::open(&config.data_dir)?;
    // A new directory gets the engine's usual account, rather than root from its parent.
    let is_postgres = config.endpoint().is_postgres;
    if directory.owner.user == 0
        && (!directory.path.exists() || is_postgres && directory.names()?.is_empty())
    {
        let usual = tool::account(if is_postgres { "postgres" } else { "mysql" }).await;
        directory.owner = usual.unwrap_or(directory.owner);
    }
    Ok(if is_postgres {
        Arc::new(postgres::Postgres::open(config.clone(), directory).await?)
    } else {
        Arc::new(mysql::Mysql::open(config.clone(), directory).await?)
    })
}

/// The server of `engine`, whose settings are `config`.
pub(crate) async fn whole_server(
    config: &Config,
    engine: &dyn Engine,
) -> Result<Box<dyn WholeServer>> {
    let config = Arc::new(config.resolved());
    let directory = engine.directory().clone();
    Ok(if config.endpoint().is_postgres {
        Box::new(postgres::Postgres::open(config, directory).await?)
    } else {
        Box::new(mysql::Mysql::open(config, directory).await?)
    })
}

/// A warning about the named objects, if there are any.
pub(crate) fn advice(names: &[String], message: &str, next: &str) -> Option<Error> {
    let message = format!("{message}: {}", names.join(", "));
    (!names.is_empty()).then(|| Error::new(Code::Advice, message).next(next))
}

/// Explains a failure to log in as an administrator.
fn login_failed(error: Error) -> Error {
    let message = format!("cannot log in to the database server: {error}");
    let error = Error { message, ..error };
    match error.code {
        Code::Connection => error,
        _ => error.next(
            "[database] url needs an administrator that can log in from 127.0.0.1 over TCP; peer authentication does not work. Correct it, or start the server by hand and create such an account",
        ),
    }
}

pub(crate) fn in_use(directory: &Directory) -> Error {
    let message = format!(
        "another database server is running on {}",
        directory.path.display()
    );
    Error::new(Code::Server, message)
        .next("stop and disable the system's database service; the agent runs the server itself")
}

fn not_a_data_directory(directory: &Directory, product: &str) -> Error {
    let message = format!(
        "{} is neither empty nor a data directory of {product}",
        directory.path.display()
    );
    Error::new(Code::Invalid, message).next("correct [database] data_dir")
}
