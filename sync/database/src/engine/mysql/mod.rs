//! MariaDB and MySQL: the binary log with GTIDs, and lossless semi-synchronous replication.
//!
//! The agent's settings are options and global variables, so a server that is started by hand has
//! none of them.

mod accounts;
mod applier;
mod binlog;
mod continuous;
mod copy;
mod crash;
mod gtid;
mod memory;
mod relay_log;
mod replay;
mod restore;
mod session;
mod standby;

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basic_os::paths;
use basic_writer::Node;
use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::settings::{self, Product};
use super::{
    Cancellation, Contents, Engine, PID_FILE, Replayer, Session, Source, Start, connection_limit,
    not_a_data_directory,
};
use crate::data::directory::Directory;
use crate::engine::log_stream::{self, LogCursor, Sink};
use crate::engine::script::{Definitions, Replacement};
use crate::process::server::{Launch, Launcher};
use crate::process::tool::{self, Tool};
use crate::{Config, Result};

/// Each server has its own copy of the standbys' account, which is not in the log.
const ACCOUNT: &str = crate::engine::STANDBY_ACCOUNT;
const SYSTEM_DATABASES: [&str; 4] = ["mysql", "information_schema", "performance_schema", "sys"];
/// A server leaves the first when it stops, and the second when it crashes. The agent's uses other names.
const TRACES: [&str; 2] = ["ib_buffer_pool", "ibtmp1"];
/// Relative to the data directory, because a socket's path has at most 107 bytes.
const SOCKET: &str = "basic-agent.sock";
/// The log is trimmed by whole files.
const LOG_FILES: u64 = 8;
/// MariaDB's record of the server that it follows.
const SOURCE_FILE: &str = "master.info";
const APPLY_THREADS: u32 = 4;
/// The server deletes it when it stops cleanly.
const TEMPORARY_FILE: &str = "basic-agent-temporary";
/// The data files of MyISAM, Aria, CSV and ARCHIVE, which a crash does not roll back to the log.
const UNTRANSACTIONAL: [&str; 4] = [".MYD", ".MAD", ".CSV", ".ARZ"];
/// Options that put a part of InnoDB's files elsewhere.
const LOCATIONS: [&str; 3] = [
    "innodb-data-home-dir",
    "innodb-log-group-home-dir",
    "innodb-undo-directory",
];
/// The options of a server on loopback whose data is disposable.
const SCRATCH_OPTIONS: [&str; 11] = [
    "--bind-address=127.0.0.1",
    "--skip-networking=OFF",
    "--skip-log-bin",
    "--skip-log-error",
    "--general-log=OFF",
    "--slow-query-log=OFF",
    "--relay-log=basic-agent-relay",
    "--relay-log-index=basic-agent-relay.index",
    "--max-allowed-packet=1G",
    "--innodb-buffer-pool-size=128M",
    "--innodb-flush-log-at-trx-commit=0",
];

#[derive(Clone)]
pub(super) struct Mysql {
    config: Arc<Config>,
    directory: Directory,
    program: PathBuf,
    version: String,
    is_mariadb: bool,
    /// Whether the server's own settings turn the event scheduler on.
    runs_events: bool,
    /// The limit in the server's own settings.
    max_connections: u64,
    /// With its own settings, the server would have no TCP port on 127.0.0.1.
    is_closed: bool,
    /// Those of [`LOCATIONS`] that name a place outside the data directory.
    outside: Vec<String>,
}

impl Mysql {
    pub(super) async fn open(config: Arc<Config>, directory: Directory) -> Result<Self> {
        let program = match config.command.first() {
            Some(program) => tool::find(&[program], None)?,
            None => tool::find(&["mariadbd", "mysqld"], None)?,
        };
        let text = Tool::new(&program, directory.owner)
            .args(["--version"])
            .run()
            .await?;
        let is_mariadb = text.contains("MariaDB");
        let (_, full_version) = text.split_once("Ver ").unwrap_or_default();
        super::versions::require_mysql(full_version)?;
        let numbers = full_version.split('.').take(2);
        let product = if is_mariadb { "MariaDB" } else { "MySQL" };
        let version = format!("{product} {}", Vec::from_iter(numbers).join("."));
        let mut this = Self {
            config,
            directory,
            program,
            version,
            is_mariadb,
            runs_events: false,
            max_connections: 0,
            is_closed: false,
            outside: Vec::new(),
        };
        // Printing the settings may create files.
        let scratch = tempfile::tempdir()?;
        let help = this
            .server(&this.program)
            .option("datadir", scratch.path().join("none").display());
        let help = help.args(["--verbose", "--help"]).run().await?;
        let setting = |name: &str| {
            let mut lines = help.lines();
            let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            value.unwrap_or_default().trim()
        };
        this.runs_events = setting("event-scheduler") == "ON";
        this.max_connections = setting("max-connections").parse().unwrap_or(0);
        let is_elsewhere = |address: &str| {
            (address.parse::<std::net::IpAddr>())
                .is_ok_and(|ip| !ip.is_loopback() && !ip.is_unspecified())
        };
        this.is_closed = setting("skip-networking") == "TRUE"
            || setting("bind-address").split(',').all(is_elsewhere);
        let is_outside = |path: &str| {
            let place = this.directory.join(path);
            let place = place.canonicalize().unwrap_or(place);
            !place.starts_with(&this.directory.path)
        };
        let settings = help.lines().filter_map(|line| line.split_once(' '));
        let outside =
            settings.filter(|(name, path)| LOCATIONS.contains(name) && is_outside(path.trim()));
        this.outside = outside.map(|(name, _)| name.to_owned()).collect();
        Ok(this)
    }

    fn product(&self) -> Product {
        match self.is_mariadb {
            true => Product::Mariadb,
            false => Product::Mysql,
        }
    }

    /// The variable that makes commits wait for a standby.
    fn semi_sync_switch(&self) -> &'static str {
        match self.is_mariadb {
            true => "rpl_semi_sync_master_enabled",
            false => "rpl_semi_sync_source_enabled",
        }
    }

    /// The files of each database other than the engine's own.
    fn user_files(&self) -> Result<Vec<String>> {
        let mut files = Vec::new();
        for name in self.directory.names()? {
            let database = self.directory.child(&name);
            if !SYSTEM_DATABASES.contains(&name.as_str())
                && !name.starts_with('#')
                && database.path.is_dir()
            {
                files.extend(database.names()?);
            }
        }
        Ok(files)
    }

    /// A program that takes the server's options, with those of `[database] command`.
    fn server(&self, program: &std::path::Path) -> Tool {
        let tool = Tool::new(program, self.directory.owner).configured(&self.config);
        tool.args((self.directory.owner.user == 0).then_some("--user=root"))
    }

    /// With these options and [`LOCATIONS`], no setting and no DATA DIRECTORY leads to the live server's files.
    fn confinement(&self) -> [&'static str; 2] {
        match self.is_mariadb {
            true => ["--skip-symbolic-links", "--aria-log-dir-path=."],
            false => ["--innodb-directories=", "--persisted-globals-load=OFF"],
        }
    }

    /// The server on any directory, reachable only by a socket in it.
    fn server_in(&self, directory: &Directory, node: &Node) -> Tool {
        let server = (self.server(&self.program))
            .option("datadir", directory.path.display())
            .option("socket", SOCKET)
            .option("pid-file", directory.join(PID_FILE).display())
            .args([self.signature(node)])
            .args(own_tmpdir(directory).filter(|_| directory.path != self.directory.path))
            .option(
                "innodb-temp-data-file-path",
                format!("{TEMPORARY_FILE}:12M:autoextend"),
            )
            .args([
                "--innodb-buffer-pool-filename=basic-agent-buffer-pool",
                "--event-scheduler=OFF",
                // With a binary log, only administrators could otherwise create triggers and functions.
                "--log-bin-trust-function-creators=ON",
            ]);
        match self.is_mariadb {
            true => server.args(["--skip-slave-start"]),
            false => server.args([
                "--skip-replica-start",
                "--mysqlx=OFF",
                // The older plugins exclude the newer ones.
                "--loose-rpl-semi-sync-master=OFF",
                "--loose-rpl-semi-sync-slave=OFF",
                "--plugin-load-add=mysql_clone.so;semisync_source.so;semisync_replica.so",
            ]),
        }
    }

    /// MariaDB's or MySQL's program for a job, without the settings of a user's files.
    fn tool(&self, mariadb: &str, mysql: &str) -> Result<Tool> {
        let name = if self.is_mariadb { mariadb } else { mysql };
        let program = tool::find(&[name], Some(&self.program))?;
        Ok(Tool::new(&program, self.directory.owner).args(["--no-defaults"]))
    }

    fn log_in(&self, tool: Tool, host: &str, port: u16) -> Result<Tool> {
        let tool = tool
            .args(["--protocol=tcp"])
            .option("host", host)
            .option("port", port);
        Ok(tool
            .option("user", self.config.endpoint().user)
            .variable("MYSQL_PWD", self.config.url.password()?))
    }

    fn dumper(&self, host: &str, port: u16) -> Result<Tool> {
        let options = [
            "--routines",
            "--events",
            "--hex-blob",
            "--max-allowed-packet=1G",
            "--default-character-set=utf8mb4",
        ];
        self.log_in(
            self.tool("mariadb-dump", "mysqldump")?.args(options),
            host,
            port,
        )
    }

    fn client(&self) -> Result<Tool> {
        let options = [
            "--binary-mode",
            "--comments",
            "--max-allowed-packet=1G",
            "--default-character-set=utf8mb4",
        ];
        // A failed statement may hold a password or rows.
        let quiet = self
            .is_mariadb
            .then_some("--loose-skip-print-query-on-error");
        Ok(self.tool("mariadb", "mysql")?.args(options).args(quiet))
    }
}

#[async_trait]
impl Engine for Mysql {
    fn version(&self) -> &str {
        &self.version
    }

    fn directory(&self) -> &Directory {
        &self.directory
    }

    fn contents(&self) -> Result<Contents> {
        let mut names = self.directory.names()?;
        // The relay's socket may be in the directory.
        let socket = self.config.socket.as_deref().and_then(|it| it.file_name());
        names.retain(|name| Some(name.as_ref()) != socket);
        if names.is_empty() {
            return Ok(Contents::Nothing);
        }
        let marker = if self.is_mariadb {
            "mysql/db.frm"
        } else {
            "mysql.ibd"
        };
        if !self.directory.join(marker).exists() {
            return Err(not_a_data_directory(&self.directory, &self.version));
        }
        if self.user_files()?.iter().any(|file| file != "db.opt") {
            return Ok(Contents::Tables);
        }
        // MySQL's general tablespaces are files beside its own.
        let is_tablespace = |name: &String| name.ends_with(".ibd") && name != marker;
        Ok(if self.directory.names()?.iter().any(is_tablespace) {
            Contents::Tables
        } else {
            Contents::Empty
        })
    }

    fn is_in_use(&self) -> bool {
        // A file that cannot be examined may be a running server's.
        let is_locked = |file| {
            !matches!(
                fcntl_getlk(file, &Flock::from(FlockType::WriteLock)),
                Ok(None)
            )
        };
        ["ibdata1", "aria_log_control"].iter().any(|name| {
            let file = paths::if_present(paths::open(self.directory.join(name)));
            file.map_or(true, |file| file.is_some_and(is_locked))
        })
    }

    fn has_run_unsupervised(&self) -> bool {
        TRACES.iter().any(|name| self.directory.join(name).exists())
    }

    fn has_unlogged_changes(&self) -> Result<bool> {
        let is_untransactional =
            |file: &String| UNTRANSACTIONAL.iter().any(|end| file.ends_with(end));
        Ok(self.directory.join(TEMPORARY_FILE).exists()
            && self.user_files()?.iter().any(is_untransactional))
    }

    fn signature(&self, node: &Node) -> String {
        format!("--server-id={}", node.id % u64::from(u32::MAX) + 1)
    }

    fn has_relay_log(&self) -> bool {
        true
    }

    fn cancellation(&self) -> Cancellation {
        match self.is_mariadb {
            true => Cancellation::Silent,
            false => Cancellation::ByReplica,
        }
    }

    fn growing_logs(&self) -> io::Result<Vec<String>> {
        let mut logs = Vec::new();
        for index in ["basic-agent-log.index", relay_log::INDEX] {
            logs.extend(relay_log::listed_in(&self.directory.join(index))?.pop());
        }
        Ok(logs)
    }

    fn sync_relay_log(&self) -> io::Result<()> {
        relay_log::sync(&self.directory.path)
    }

    async fn launch(&self, start: &Start<'_>) -> Result<Launch> {
        TRACES
            .iter()
            .try_for_each(|name| self.directory.remove(name))?;
        // MariaDB does not sync it, and ignores the whole relay log if it names a deleted file.
        self.directory.remove(relay_log::INFO)?;
        if self.is_mariadb && self.directory.join(TEMPORARY_FILE).exists() {
            crash::mark_log_in_use(&self.directory)?;
        }
        let raised = connection_limit::needed(self.max_connections, start.apps);
        let server = (self.server_in(&self.directory, start.node))
            .args((raised > self.max_connections).then(|| format!("--max-connections={raised}")))
            // All other hosts share one address, so one host's failed connections would block them all.
            .option("max-connect-errors", u32::MAX)
            .option("port", start.port)
            .option(
                "max-binlog-size",
                (self.config.log_max / LOG_FILES).min(1 << 30),
            )
            .args([
                "--bind-address=127.0.0.1",
                "--skip-networking=OFF",
                "--read-only",
                "--log-bin=basic-agent-log",
                "--log-bin-index=basic-agent-log.index",
                "--relay-log=basic-agent-relay",
            ])
            .option("relay-log-index", relay_log::INDEX)
            // A standby's own commits would wait for a standby.
            .option(self.semi_sync_switch(), "OFF")
            .args(settings::options(self.product()));
        let server = match self.is_mariadb {
            true => server
                .option("slave-parallel-threads", APPLY_THREADS)
                .args([
                    "--rpl-semi-sync-slave-kill-conn-timeout=1",
                    // Otherwise crash recovery would cut acknowledged transactions from the log.
                    "--rpl-semi-sync-slave-enabled=OFF",
                    "--init-rpl-role=MASTER",
                ])
                .option("relay-log-info-file", relay_log::INFO)
                .option("master-info-file", SOURCE_FILE),
            false => server,
        };
        Ok(Launch::new(server, false))
    }

    fn own_socket(&self, _: u16) -> Option<PathBuf> {
        Some(self.directory.join(SOCKET))
    }

    fn uninstall(&self) -> Result<()> {
        // MariaDB would otherwise try to follow the agent's port.
        self.directory.remove(SOURCE_FILE)
    }

    async fn connect_to(&self, host: &str, port: u16) -> Result<Arc<dyn Session>> {
        Ok(Arc::new(session::Connection::open(self, host, port).await?))
    }

    async fn initialize(&self, target: &Directory, node: &Node, launcher: &Launcher) -> Result<()> {
        self.create_server(target, node, launcher).await
    }

    async fn copy(&self, source: Source<'_>, target: &Directory) -> Result<()> {
        self.copy_server(source, target).await?;
        TRACES.iter().try_for_each(|name| target.remove(name))
    }

    fn snapshot(&self, port: u16) -> Option<Tool> {
        let backup = self
            .tool("mariadb-backup", "")
            .ok()
            .filter(|_| self.is_mariadb)?;
        let backup = backup
            .args(["--backup", "--stream=xbstream"])
            .option("datadir", self.directory.path.display());
        self.log_in(
            backup.option("target-dir", std::env::temp_dir().display()),
            "127.0.0.1",
            port,
        )
        .ok()
    }

    async fn definitions(&self) -> Result<Definitions> {
        let url = self.config.endpoint();
        let session = session::Connection::open(self, url.host, url.port).await?;
        Ok(Definitions {
            accounts: session.accounts().await?,
            ..Definitions::default()
        })
    }

    async fn dump(&self, file: &File) -> Result<Vec<basic_database_types::Omission>> {
        let invalid = self.invalid_views().await?;
        self.dump_database(&invalid, file.try_clone()?).await?;
        let describe = |view| {
            basic_database_types::Omission::inherent(format!("the view {view}, which is invalid"))
        };
        Ok(invalid.iter().map(describe).collect())
    }

    async fn replace(&self, new: Replacement<'_>) -> Result<Vec<String>> {
        self.replace_database(new).await.map(|()| Vec::new())
    }

    async fn write_log(
        &self,
        port: u16,
        since: Option<&LogCursor>,
        is_same_writer: bool,
        to: Sink<'_>,
    ) -> Result<Option<LogCursor>> {
        self.write_binlog(port, since, is_same_writer, to).await
    }

    fn base_unpacker(&self, data: &Directory) -> Result<Tool> {
        self.refuse_outside_files()?;
        if self.is_mariadb {
            self.snapshot_unpacker(data)
        } else {
            Ok(log_stream::tar(data, &self.config.command)?.args(["-xf", "-"]))
        }
    }

    async fn replayer(&self, data: &Directory) -> Result<Box<dyn Replayer>> {
        Ok(Box::new(replay::Replay::new(self, data).await?))
    }

    fn scratch_server(&self, node: &Node) -> Tool {
        let server = (self.server_in(&self.directory, node)).args(own_tmpdir(&self.directory));
        (server.option("port", self.config.endpoint().port)).args(SCRATCH_OPTIONS)
    }

    fn confined_command(&self) -> Option<Vec<String>> {
        let variables = self.config.variables.iter();
        let mut command = Vec::from_iter(variables.map(|(name, value)| format!("{name}={value}")));
        command.push(self.program.display().to_string());
        command.extend(self.config.command.iter().skip(1).cloned());
        command.extend(LOCATIONS.map(|name| format!("--{name}=./")));
        command.extend(self.confinement().map(str::to_owned));
        Some(command)
    }

    fn shell(&self) -> Result<Tool> {
        let url = self.config.endpoint();
        let client = self.tool("mariadb", "mysql")?.option("database", url.name);
        self.log_in(
            client.args(["--default-character-set=utf8mb4"]),
            url.host,
            url.port,
        )
    }

    fn refusal(&self, message: &str) -> Vec<u8> {
        const CONNECTION_ERROR: u16 = 1040;
        let payload = [
            &[0xff][..],
            &CONNECTION_ERROR.to_le_bytes(),
            message.as_bytes(),
        ]
        .concat();
        [&payload.len().to_le_bytes()[..3], &[0], &payload].concat()
    }
}

/// A server that starts deletes all temporary tables in its `tmpdir`, also those of another that is running.
fn own_tmpdir(data: &Directory) -> Option<String> {
    // A colon would separate two directories.
    Some(format!("--tmpdir={}", data.parent().path.display())).filter(|it| !it.contains(':'))
}

/// A string, for a session without NO_BACKSLASH_ESCAPES.
fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
