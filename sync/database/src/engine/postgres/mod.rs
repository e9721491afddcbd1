//! PostgreSQL: streaming replication with synchronous standbys.
//!
//! The agent's settings are in a file of its own, which includes the server's. So a server that is
//! started by hand has none of them.

mod account;
mod continuous;
mod copy;
mod definitions;
mod in_place;
mod replay;
mod restore;
mod session;
mod unlogged;
mod unopened;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basic_database_types::{Code, Error};
use basic_os::paths;
use basic_writer::{Confirmation, Node};
use parking_lot::Mutex;
use tokio_postgres::{Client, SimpleQueryMessage};

use self::account::{Account, RULES_FILE};
use self::unopened::{Unopened, is_starting};
use super::settings::{self, Product};
use super::{
    Cancellation, Contents, Engine, LOOPBACK, PID_FILE, Replayer, Session, Source, Start,
    connection_limit, not_a_data_directory,
};
use crate::data::directory::Directory;
use crate::data::history::Log;
use crate::engine::log_stream::{self, LogCursor, Sink};
use crate::engine::script::{Definitions, Replacement};
use crate::process::server::{Launch, Launcher};
use crate::process::tool::{self, Tool};
use crate::{Config, Result};

const SETTINGS_FILE: &str = "basic-agent.conf";
const STANDBYS_FILE: &str = "basic-agent-standbys.conf";
/// A standby reads it whenever it connects. Base backups leave out files with this prefix.
const PASSWORD_FILE: &str = "pgsql_tmp.basic-agent.pgpass";
const LOCK_FILE: &str = "postmaster.pid";
/// A short name for the directory of a scratch server, because a socket's path has at most 107 bytes.
const OWN_DIRECTORY: &str = "/proc/self/cwd";
/// The directory of the server's own socket. Base backups and `pg_rewind` leave its content out.
const SOCKET_DIRECTORY: &str = "pg_stat_tmp";
const SOCKET_PREFIX: &str = ".s.PGSQL.";
const STANDBY_SIGNAL: &str = "standby.signal";
const OWN_SETTINGS: [&str; 3] = ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"];
/// Settings, with their labels in the output of `pg_controldata`.
const LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections"),
    ("max_worker_processes", "max_worker_processes"),
    ("max_wal_senders", "max_wal_senders"),
    ("max_prepared_transactions", "max_prepared_xacts"),
    ("max_locks_per_transaction", "max_locks_per_xact"),
];
/// Objects from this id on are users'.
const FIRST_USER_OID: u32 = 16384;
/// A table, or another object that no extension has created.
const USER_OBJECTS: &str = "SELECT 1 FROM (SELECT tableoid, oid, relkind = 'r' FROM pg_class \
    WHERE relpersistence <> 't' AND relkind IN ('r', 'p', 'v', 'm', 'S', 'f') \
    UNION ALL SELECT tableoid, oid, false FROM pg_proc) AS objects (catalog, id, is_table) WHERE id >= 16384 \
    AND (is_table OR NOT EXISTS (SELECT FROM pg_depend WHERE classid = catalog AND objid = id AND deptype = 'e')) LIMIT 1";

#[derive(Clone)]
pub(super) struct Postgres {
    config: Arc<Config>,
    directory: Directory,
    program: PathBuf,
    major: String,
    version: String,
    /// Clients connect to a socket in `directory` instead of the relay.
    is_scratch: bool,
    account: Arc<Mutex<Account>>,
    own: Arc<Mutex<OwnSettings>>,
}

/// What the server's own settings said at its launch, where the agent overrides them.
#[derive(Default)]
struct OwnSettings {
    max_connections: u64,
    /// The server would have no TCP port on 127.0.0.1.
    is_closed: bool,
}

impl Postgres {
    pub(super) async fn open(config: Arc<Config>, directory: Directory) -> Result<Self> {
        let stored = paths::read_to_string(directory.join("PG_VERSION")).ok();
        let stored = stored.as_deref().map(str::trim);
        let program = match config.command.first() {
            Some(program) => tool::find(&[program], None)?,
            None => installed(stored)?,
        };
        let text = Tool::new(&program, directory.owner)
            .args(["--version"])
            .run()
            .await?;
        let major = text
            .split(|c: char| !c.is_ascii_digit())
            .find(|digits| !digits.is_empty());
        let major = major.unwrap_or_default().to_owned();
        super::versions::require_postgres(&major)?;
        if directory.owner.user == 0 {
            let message = format!(
                "{} belongs to root, and PostgreSQL does not run as root",
                directory.path.display()
            );
            return Err(Error::new(Code::Privilege, message)
                .next("give it to the user postgres with chown -R"));
        }
        if let Some(stored) = stored.filter(|stored| *stored != major) {
            let message = format!(
                "{} holds data of PostgreSQL {stored}, but {} is version {major}",
                directory.path.display(),
                program.display()
            );
            return Err(Error::new(Code::Server, message)
                .next("install that version, or set [database] command to it"));
        }
        let version = format!("PostgreSQL {major}");
        Ok(Self {
            config,
            directory,
            program,
            major,
            version,
            is_scratch: false,
            account: Arc::default(),
            own: Arc::default(),
        })
    }

    fn tool(&self, name: &str) -> Result<Tool> {
        let program = tool::find(&[name], Some(&self.program))?;
        Ok(Tool::new(&program, self.directory.owner)
            .variable("LC_MESSAGES", Some("C".to_owned()))
            .variable("PGPASSWORD", self.config.url.password()?))
    }

    fn product(&self) -> Product {
        Product::Postgres(self.major.parse().unwrap_or(0))
    }

    /// The output of `pg_controldata`, by label.
    async fn control(&self) -> Result<BTreeMap<String, String>> {
        let control = self.tool("pg_controldata")?;
        let control = control.variable("LC_ALL", Some("C".to_owned()));
        let text = control
            .option("pgdata", self.directory.path.display())
            .run()
            .await?;
        let lines = text.lines().filter_map(|line| line.split_once(':'));
        Ok(lines
            .map(|(label, value)| (label.to_owned(), value.trim().to_owned()))
            .collect())
    }

    fn write_password(&self) -> Result<()> {
        let password = self.replication_login()?.1.unwrap_or_default();
        let password = password.replace('\\', "\\\\").replace(':', "\\:");
        let line = format!("*:*:*:*:{password}\n").into_bytes();
        match self.directory.read(PASSWORD_FILE)?.as_ref() == Some(&line) {
            true => Ok(()),
            false => self.directory.write(PASSWORD_FILE, &line),
        }
    }

    fn client(&self, name: &str, host: &str, port: u16) -> Result<Tool> {
        let tool = self
            .tool(name)?
            .args(["--no-password"])
            .option("host", host)
            .option("port", port);
        let tool = tool.variable("PGSSLMODE", Some("disable".to_owned()));
        if name == "pg_basebackup" {
            let (user, password) = self.replication_login()?;
            return Ok(tool
                .option("username", user)
                .variable("PGPASSWORD", password));
        }
        Ok(tool.option("username", self.config.endpoint().user))
    }

    /// A client of the URL's database, through the relay.
    fn relay_client(&self, name: &str) -> Result<Tool> {
        let url = self.config.endpoint();
        let tool = match self.is_scratch {
            true => {
                (self.client(name, OWN_DIRECTORY, url.port)?).in_directory(&self.directory.path)
            }
            false => self.client(name, url.host, url.port)?,
        };
        Ok(tool.variable("PGDATABASE", Some(url.name.to_owned())))
    }

    /// A standby cannot replay the log of a server with higher limits, and each node may have its own settings.
    async fn raised_limits(&self, server: &Tool) -> Result<Vec<String>> {
        let (control, mut options) = (self.control().await?, Vec::new());
        for (name, label) in LIMITS {
            let needed = control.get(&format!("{label} setting"));
            let needed = needed.and_then(|value| value.parse().ok());
            let own: Option<u64> = server
                .clone()
                .args(["-C", name])
                .run()
                .await?
                .trim()
                .parse()
                .ok();
            options.extend(
                needed
                    .filter(|_| own < needed)
                    .map(|needed| format!("--{name}={needed}")),
            );
        }
        Ok(options)
    }

    /// PostgreSQL mistakes any process of its user that has the old id for a running server. The rest
    /// of the file stays, because it lets the server find processes that still use the shared memory.
    fn disown_lock_file(&self) -> Result<()> {
        let content = self.directory.read(LOCK_FILE)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&content);
        match text.split_once('\n') {
            _ if self.is_in_use() => Ok(()),
            Some((_, rest)) => {
                (self.directory).write(LOCK_FILE, format!("{}\n{rest}", i32::MAX).as_bytes())
            }
            // A power cut can leave it empty, which PostgreSQL refuses.
            None => self.directory.remove(LOCK_FILE),
        }
    }

    /// Returns the value of `unix_socket_directories`. Each start has another port, so a crash's socket would stay.
    fn prepare_socket_directory(&self) -> Result<String> {
        if !self.config.passes_accounts() {
            return Ok(String::new());
        }
        let directory = self.directory.child(SOCKET_DIRECTORY);
        if !directory.path.try_exists()? {
            directory.create()?;
        }
        for name in directory.names()? {
            if name.starts_with(SOCKET_PREFIX) {
                directory.remove(&name)?;
            }
        }
        Ok(format!("{OWN_DIRECTORY}/{SOCKET_DIRECTORY}"))
    }

    /// The server's own settings: those that the command names, the directory's, or Debian's.
    fn settings_file(&self) -> PathBuf {
        let named = self.config.command.iter().rev().find_map(|word| {
            let (name, path) = word.split_once('=')?;
            (name.ends_with("config_file") || name.ends_with("config-file"))
                .then(|| PathBuf::from(path))
        });
        let own = self.directory.join(OWN_SETTINGS[0]);
        let cluster = self.config.data_dir.file_name().unwrap_or_default();
        let debian = Path::new("/etc/postgresql")
            .join(&self.major)
            .join(cluster)
            .join(OWN_SETTINGS[0]);
        named.unwrap_or(if own.exists() || !debian.exists() {
            own
        } else {
            debian
        })
    }
}

#[async_trait]
impl Engine for Postgres {
    fn version(&self) -> &str {
        &self.version
    }

    fn directory(&self) -> &Directory {
        &self.directory
    }

    fn contents(&self) -> Result<Contents> {
        let names = self.directory.names()?;
        if names.is_empty() {
            return Ok(Contents::Nothing);
        } else if !names.iter().any(|name| name == "PG_VERSION") {
            return Err(not_a_data_directory(&self.directory, "PostgreSQL"));
        }
        let is_users = |name: &String| name.parse().is_ok_and(|oid: u32| oid >= FIRST_USER_OID);
        let base = self.directory.child("base");
        let mut has_tables = !self.directory.child("pg_tblspc").names()?.is_empty();
        for database in base.names()? {
            has_tables |= base.child(&database).names()?.iter().any(is_users);
        }
        Ok(if has_tables {
            Contents::Tables
        } else {
            Contents::Empty
        })
    }

    fn is_in_use(&self) -> bool {
        // A file that cannot be read may be a running server's.
        let Ok(content) = paths::if_present(paths::read(self.directory.join(LOCK_FILE))) else {
            return true;
        };
        let content = content.unwrap_or_default();
        let Some(pid) = lock_holder(&String::from_utf8_lossy(&content)) else {
            return false;
        };
        // After a crash, the id may be another process's.
        let directory = fs::read_link(format!("/proc/{pid}/cwd"));
        let is_server = || {
            let status = fs::read_to_string(format!("/proc/{pid}/status"));
            status.is_ok_and(|status| {
                status.starts_with("Name:\tpost") && !status.contains("State:\tZ")
            })
        };
        directory.map_or_else(
            |_| is_server(),
            |directory| directory == self.directory.path,
        )
    }

    fn has_run_unsupervised(&self) -> bool {
        let options = paths::read_to_string(self.directory.join("postmaster.opts"));
        options.is_ok_and(|options| !options.contains(SETTINGS_FILE))
            && !self.directory.join(STANDBY_SIGNAL).exists()
    }

    fn was_promoted(&self) -> bool {
        !self.directory.join(STANDBY_SIGNAL).exists()
    }

    fn signature(&self, node: &Node) -> String {
        format!("application_name={}", standby_name(node))
    }

    fn has_relay_log(&self) -> bool {
        false
    }

    fn cancellation(&self) -> Cancellation {
        Cancellation::Logged
    }

    /// The user's name is on the command line, where no `ALTER SYSTEM` can override it.
    fn use_standby_account(&self, password: &str) -> bool {
        std::mem::replace(&mut self.account.lock().password, password.to_owned()) != password
    }

    /// The server exits only once `archive_command` has worked through its backlog.
    async fn final_position(&self) -> Option<Log> {
        let control = self.control().await.ok()?;
        let checkpoint = parse_lsn(control.get("Latest checkpoint location")?)?;
        (control.get("Database cluster state")? == "shut down").then(|| Log::at(checkpoint + 1))
    }

    async fn launch(&self, start: &Start<'_>) -> Result<Launch> {
        let included = literal(&self.settings_file().display().to_string());
        let settings = format!("include {included}\ninclude '{STANDBYS_FILE}'\n");
        self.directory.write(SETTINGS_FILE, settings.as_bytes())?;
        // A slot that a former writer keeps has no reader. As the writer, it gets its own limit back.
        let log_max = format!("{}MB", self.config.log_max >> 20);
        let standby =
            format!("synchronous_standby_names = 'nobody'\nmax_slot_wal_keep_size = '{log_max}'\n");
        self.directory.write(STANDBYS_FILE, standby.as_bytes())?;
        self.write_password()?;
        self.disown_lock_file()?;
        if start.as_standby {
            self.directory.write(STANDBY_SIGNAL, b"")?;
        }
        let upstream = format!(
            "host=127.0.0.1 port={} user={} {} passfile={PASSWORD_FILE} sslmode=disable gssencmode=disable",
            start.upstream,
            literal(&self.replication_login()?.0).replace("''", "\\'"),
            self.signature(start.node)
        );
        let path = self.directory.path.display().to_string();
        let plain = Tool::new(&self.program, self.directory.owner)
            .configured(&self.config)
            .args(["-D", &path])
            .option("config_file", self.directory.join(SETTINGS_FILE).display())
            .option("data_directory", &path);
        let (rules, addresses, limit) = tokio::try_join!(
            own_setting(&plain, "hba_file"),
            own_setting(&plain, "listen_addresses"),
            own_setting(&plain, "max_connections"),
        )?;
        let limit = limit.parse().unwrap_or(0);
        let is_loopback = |it: &str| ["localhost", "*", "0.0.0.0", LOOPBACK].contains(&it.trim());
        *self.own.lock() = OwnSettings {
            max_connections: limit,
            is_closed: !addresses.split(',').any(is_loopback),
        };
        let raised = connection_limit::needed(limit, start.apps);
        let tool = plain
            .args((raised > limit).then(|| format!("--max_connections={raised}")))
            .option("listen_addresses", "127.0.0.1")
            .option("port", start.port)
            .option("unix_socket_directories", self.prepare_socket_directory()?)
            .option("external_pid_file", PID_FILE)
            .option("primary_conninfo", upstream)
            .option("wal_keep_size", log_max)
            .args(settings::options(self.product()));
        self.write_rules(Path::new(&rules)).await?;
        let tool = tool.option("hba_file", self.directory.join(RULES_FILE).display());
        let limits = match start.as_standby {
            true => self.raised_limits(&tool).await?,
            false => Vec::new(),
        };
        Ok(Launch::new(tool.args(limits), true))
    }

    fn own_socket(&self, port: u16) -> Option<PathBuf> {
        let name = format!("{SOCKET_DIRECTORY}/{SOCKET_PREFIX}{port}");
        (self.config.passes_accounts()).then(|| self.directory.join(&name))
    }

    fn uninstall(&self) -> Result<()> {
        [
            STANDBY_SIGNAL,
            SETTINGS_FILE,
            STANDBYS_FILE,
            PASSWORD_FILE,
            RULES_FILE,
        ]
        .iter()
        .try_for_each(|name| self.directory.remove(name))
    }

    async fn connect_to(&self, host: &str, port: u16) -> Result<Arc<dyn Session>> {
        Ok(Arc::new(session::Connection::open(self, host, port).await?))
    }

    async fn connect(&self, port: u16) -> Result<Arc<dyn Session>> {
        match self.connect_to(LOOPBACK, port).await {
            Err(error) if is_starting(&error) => Unopened::open(self, port).await.ok_or(error),
            outcome => outcome,
        }
    }

    async fn initialize(&self, target: &Directory, _: &Node, _: &Launcher) -> Result<()> {
        let initdb = self.tool("initdb")?.option("pgdata", target.path.display());
        let initdb = initdb
            .option("username", self.config.endpoint().user)
            .args(["--encoding=UTF8", "--locale=C.UTF-8"]);
        let initdb = match self.config.url.password()? {
            Some(password) => {
                let scratch = target.parent();
                scratch.write("password", password.as_bytes())?;
                // A rule has one method, and the clients of a recovered server may send passwords on the socket.
                let has_peers = self.config.passes_accounts() && !self.config.is_recovering;
                initdb
                    .option("pwfile", scratch.join("password").display())
                    .args(["--auth=scram-sha-256"])
                    .args(has_peers.then_some("--auth-local=peer"))
            }
            // Only the data of a cluster that has no password gets such a server. See `logins::require_password`.
            None => initdb.args(["--auth=trust"]),
        };
        let Some(image) = crate::Image::of(&self.program) else {
            return initdb.run().await.map(drop);
        };
        // The image's entry script trusts the container's own socket, and adds a rule for the other containers. The agent's
        // server has no socket, so the first matters only after `uninstall`. The method md5 also accepts SCRAM.
        initdb.args(["--auth-local=trust"]).run().await?;
        let method = image.host_auth_method.as_deref().unwrap_or("md5");
        let mut rules = paths::read(target.join("pg_hba.conf"))?;
        rules.extend(format!("\nhost all all all {method}\n").as_bytes());
        target.write("pg_hba.conf", &rules)
    }

    async fn copy(&self, source: Source<'_>, target: &Directory) -> Result<()> {
        self.base_backup(source.port, target).await
    }

    fn can_rewind(&self) -> bool {
        true
    }

    async fn rewind(&self, port: u16, fork: &Log, end: &Log) -> Result<()> {
        self.rewind_to(port, fork.total(), end.total()).await
    }

    async fn definitions(&self) -> Result<Definitions> {
        self.read_definitions().await
    }

    async fn dump(&self, file: &File) -> Result<Vec<basic_database_types::Omission>> {
        let name = self.config.endpoint().name;
        self.dump_database(name, file.try_clone()?).await?;
        Ok(Vec::new())
    }

    async fn replace(&self, new: Replacement<'_>) -> Result<Vec<String>> {
        self.replace_database(new).await
    }

    async fn write_log(
        &self,
        port: u16,
        since: Option<&LogCursor>,
        _: bool,
        to: Sink<'_>,
    ) -> Result<Option<LogCursor>> {
        self.write_wal(port, since, to).await
    }

    fn base_unpacker(&self, data: &Directory) -> Result<Tool> {
        Ok(log_stream::tar(data, &self.config.command)?.args(["-xf", "-"]))
    }

    async fn replayer(&self, data: &Directory) -> Result<Box<dyn Replayer>> {
        Ok(Box::new(replay::Replay::new(self, data)?))
    }

    /// `[database] command` may name the live server's settings, so its options are left out.
    fn scratch_server(&self, _: &Node) -> Tool {
        Tool::new(&self.program, self.directory.owner)
            .args(["-D", &self.directory.path.display().to_string()])
            .option("listen_addresses", LOOPBACK)
            .option("port", self.config.endpoint().port)
            .option("unix_socket_directories", "")
            .option("external_pid_file", PID_FILE)
            .args([
                "--fsync=off",
                "--max_wal_size=256MB",
                "--max_logical_replication_workers=0",
                "--autovacuum=off",
                // A restore locks all tables in one transaction.
                "--max_locks_per_transaction=1024",
                "--log_min_messages=fatal",
            ])
    }

    async fn missing_extensions(
        &self,
        names: &std::collections::BTreeSet<String>,
    ) -> Result<Vec<String>> {
        let shared = self.tool("pg_config")?.args(["--sharedir"]).run().await?;
        let directory = Path::new(shared.trim()).join("extension");
        let mut missing = Vec::new();
        for name in names {
            if !directory.join(format!("{name}.control")).try_exists()? {
                missing.push(name.clone());
            }
        }
        Ok(missing)
    }

    fn shell(&self) -> Result<Tool> {
        self.relay_client("psql")
    }

    fn refusal(&self, message: &str) -> Vec<u8> {
        let fields = format!("SFATAL\0C57P03\0M{message}\0\0");
        let length = u32::try_from(fields.len() + 4).unwrap_or(u32::MAX);
        [b"E", &length.to_be_bytes()[..], fields.as_bytes()].concat()
    }
}

/// The value that a server with these options would have.
async fn own_setting(server: &Tool, name: &str) -> Result<String> {
    let next = "correct the server's settings, or let the data directory's owner read them";
    let value = server.clone().args(["-C", name]).run().await;
    let value = value.map_err(|error| error.next(next))?;
    Ok(value.trim_end_matches('\n').to_owned())
}

/// Debian's server of that version, or else its newest, or else the one in `PATH`.
fn installed(major: Option<&str>) -> Result<PathBuf> {
    let program = |major: &str| {
        Path::new("/usr/lib/postgresql")
            .join(major)
            .join("bin/postgres")
    };
    let newest_first = (13..100).rev().map(|major| program(&major.to_string()));
    let mut candidates = major.map(program).into_iter().chain(newest_first);
    candidates
        .find(|program| program.is_file())
        .map_or_else(|| tool::find(&["postgres"], None), Ok)
}

/// The process that the lock file names. A server in single-user mode, which `pg_rewind` starts, negates its id.
fn lock_holder(content: &str) -> Option<u32> {
    let pid: i32 = content.lines().next()?.parse().ok()?;
    Some(pid.unsigned_abs()).filter(|pid| *pid > 0)
}

fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    let number = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
    Some(number(high)? << 32 | number(low)?)
}

fn standby_name(node: &Node) -> String {
    format!("node_{}", node.id)
}

/// Returns the value that it has given `synchronous_standby_names`.
fn write_standbys(directory: &Directory, confirmation: &Confirmation) -> Result<String> {
    let names = match confirmation {
        Confirmation::NotRequired => String::new(),
        Confirmation::ByOneOf(nodes) if !nodes.is_empty() => {
            format!(
                "ANY 1 ({})",
                Vec::from_iter(nodes.iter().map(standby_name)).join(", ")
            )
        }
        _ => "nobody".to_owned(),
    };
    let line = format!("synchronous_standby_names = '{names}'\n");
    match directory.write(STANDBYS_FILE, line.as_bytes()) {
        Err(full) if full.code == Code::Full => directory
            .overwrite_lines(STANDBYS_FILE, &line)
            .map_err(|_| full)?,
        written => written?,
    }
    Ok(names)
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A string in a settings file.
fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// The first value of each row, as text.
async fn column(client: &Client, sql: &str) -> Result<Vec<String>> {
    let messages = client.simple_query(sql).await?;
    let values = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
        _ => None,
    });
    Ok(values.collect())
}

#[cfg(test)]
mod tests {
    use super::lock_holder;

    #[test]
    fn the_lock_file_names_a_server_in_either_mode() {
        assert_eq!(lock_holder("3587\n/var/lib/postgresql\n"), Some(3587));
        assert_eq!(lock_holder("-3587\n/var/lib/postgresql\n"), Some(3587));
        for cut_short in ["", "0\n", "\0\0\0\0"] {
            assert_eq!(lock_holder(cut_short), None);
        }
    }
}
