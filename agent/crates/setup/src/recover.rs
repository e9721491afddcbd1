//! `init --recover`: fills the new node before its first start.
//!
//! A temporary agent receives the data. It has no app, jobs, sinks or backups, and its proxy is private, so nothing
//! sees or stores a half-restored state.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::inspect::roots::Account;
use basic_agent_backup::restore::Recovery;
use basic_agent_config::DatabaseSettings;
use basic_os::program::Program;
use jiff::Timestamp;
use rustix::process::{Pid, Signal, kill_process};
use toml_edit::{DocumentMut, table, value};

use crate::error::{Error, Result, about, refuse};
use crate::node::{NewNode, quoted, uninstall_database};
use crate::plan::{Client, Plan};
use crate::takeover::Takeover;
use crate::undo::Undo;
use crate::{Operator, block_on, fetch};

const KEPT_TABLES: [&str; 6] = ["node", "peer", "app", "database", "redis", "collections"];
const KEPT_APP_KEYS: [&str; 3] = ["directories", "ignore", "run_on"];
/// Without these files in its directory, PostgreSQL takes the distribution's.
const POSTGRES_SETTINGS: [&str; 3] = ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"];
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The temporary agent. Dropping it stops it.
struct Loader {
    child: Child,
    api: SocketAddr,
    log: PathBuf,
}

/// Refuses a host on which the result would be wrong.
pub(crate) fn check_host(node: &NewNode, plan: &Plan) -> Result<()> {
    let config = &node.loaded.config;
    // The app would go on writing to the files that are set aside.
    if !launches_app(node) && Client::new(config)?.get(config.app.health.as_str()).is_ok() {
        let what = "the app runs, and the agent does not control it";
        return Err(refuse(what, "stop it, and start it after the recovery"));
    }
    for path in plan.owners.keys().filter(|path| !path.exists()) {
        if let Some(user) = plan.owner_of(path).filter(|it| Account::find(it).is_none()) {
            let what = format!("this host lacks {user}, who owned {}", path.display());
            return Err(refuse(what, "create that user, or the directory"));
        }
    }
    Ok(())
}

pub(crate) fn launches_app(node: &NewNode) -> bool {
    node.settings.process.unit.is_some() || !node.settings.launch.command.words().is_empty()
}

/// The app and the database server must have been stopped.
pub(crate) fn run(
    recovery: &Recovery,
    node: &NewNode,
    undo: &mut Undo,
    output: &mut dyn Operator,
) -> Result<()> {
    let config = node.settings.config();
    let database = &node.settings.database;
    let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    // The undo script would delete it, with the log and the files that were set aside.
    undo.push(keep_failed(&config.node.data_dir, &time))?;
    undo.push(Takeover::reversal(&node.settings))?;
    let server = database.server().map(|it| &it.data_dir);
    let previous = server.map(|it| set_aside(it, &time, undo, output));
    let previous = previous.transpose()?.flatten();
    let redis = &node.settings.redis;
    if let Some(redis) = redis {
        set_aside(&redis.data_dir, &time, undo, output)?;
    }

    let rebuilt = block_on(recovery.rebuild(config, output))??;
    let is_rebuilt = rebuilt.is_some();
    if database.is_per_node() && database.sqlite_file().is_none() {
        // The host's own server stays in use, and the agent's tables would keep its account alive.
        undo.push(uninstall_database(node)?)?;
    }
    let loader = Loader::start(node, undo)?;
    if let Some(rebuilt) = rebuilt {
        block_on(rebuilt.restore_files(loader.api, output))??;
    }
    let is_shared = matches!(database, DatabaseSettings::Shared { .. });
    for arguments in recovery.restores(is_shared, is_rebuilt) {
        loader.restore(node, &arguments)?;
    }
    if redis.is_some() {
        block_on(recovery.restore_redis(loader.api, is_shared, output))??;
    }
    loader.stop()?;
    if let Some((server, previous)) = server.zip(previous)
        && !is_rebuilt
        && previous.join("PG_VERSION").exists()
        && !previous.join(POSTGRES_SETTINGS[0]).exists()
    {
        for path in POSTGRES_SETTINGS.map(|name| server.join(name)) {
            fs::remove_file(&path).map_err(about(&path))?;
        }
    }
    Ok(())
}

/// Leaves an empty directory, in which the agent creates a server with its account. Returns where the old one is.
fn set_aside(
    directory: &Path,
    time: &str,
    undo: &mut Undo,
    output: &mut dyn Operator,
) -> Result<Option<PathBuf>> {
    let Ok(directory) = directory.canonicalize() else {
        undo.push(keep_failed(directory, time))?;
        return Ok(None);
    };
    let saved = directory.with_added_extension(format!("before-recovery-{time}"));
    let from = quoted(&saved);
    let to = quoted(&directory);
    let failed = keep_failed(&directory, time);
    undo.push(format!(
        "if [ -e {from} ]; then {failed}; mv -T {from} {to}; fi"
    ))?;
    let moving = || {
        let old = directory.metadata()?;
        fs::rename(&directory, &saved)?;
        fs::create_dir(&directory)?;
        fs::set_permissions(&directory, old.permissions())?;
        chown(&directory, Some(old.uid()), Some(old.gid()))
    };
    moving().map_err(about(&directory))?;
    output.remark(&format!(
        "this host's own database is now in {}",
        saved.display()
    ));
    Ok(Some(saved))
}

/// The command that moves a directory away after a failure.
fn keep_failed(directory: &Path, time: &str) -> String {
    let kept = quoted(&directory.with_added_extension(format!("failed-{time}")));
    format!("mv -T {} {kept} && echo kept: {kept}", quoted(directory))
}

impl Loader {
    /// Returns once it accepts a restore.
    fn start(node: &NewNode, undo: &Undo) -> Result<Self> {
        let data_dir = &node.settings.node.data_dir;
        let log = data_dir.join("recovery.log");
        let spawn = || {
            let [api, proxy] = free_addresses()?;
            let mut file = tempfile::NamedTempFile::new()?;
            file.write_all(settings(node, api, proxy)?.as_bytes())?;
            // The agent ends with this process. Until then it holds the pipe, so that nothing is undone under it.
            let mut agent = own_program()?.parent_death_signal("TERM").command();
            agent.args(["run", "--config"]).arg(file.path());
            let output = fs::File::create(&log)?;
            agent.stdin(undo.hold()?).stdout(output.try_clone()?);
            io::Result::Ok((agent.stderr(output).spawn()?, api, file))
        };
        let (child, api, _settings) = spawn().map_err(about(&log))?;
        let mut this = Self { child, api, log };
        let began = Instant::now();
        loop {
            let status = block_on(fetch::status_at(api))?;
            let is_open = |status: &basic_agent_api_types::status::Status| status.ready;
            if status.as_ref().is_some_and(is_open) {
                return Ok(this);
            } else if began.elapsed() > START_TIMEOUT || !matches!(this.child.try_wait(), Ok(None))
            {
                return Err(this.failure("the agent has not become ready"));
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn restore(&self, node: &NewNode, arguments: &[OsString]) -> Result<()> {
        let running = || {
            let mut restore = own_program()?.command();
            restore.args(["restore", "--api", &self.api.to_string(), "--config"]);
            // Standard output is for the join token.
            (restore.arg(&node.file).args(arguments).stdout(io::stderr())).status()
        };
        if running().map_err(about(&node.file))?.success() {
            Ok(())
        } else {
            Err(self.failure("the restore has failed"))
        }
    }

    fn stop(mut self) -> Result<()> {
        if self.terminate().map_err(about(&self.log))?.success() {
            Ok(())
        } else {
            Err(self.failure("the agent has failed to stop"))
        }
    }

    fn terminate(&mut self) -> io::Result<std::process::ExitStatus> {
        if self.child.try_wait()?.is_none() {
            kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        }
        self.child.wait()
    }

    fn failure(&self, what: &str) -> Error {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let is_error = |line: &&str| line.contains("ERROR") || line.starts_with("error");
        let last = log.lines().rfind(is_error).map(|line| format!(": {line}"));
        Error::Failed(format!(
            "{what}{}\n  next: correct the cause, and repeat the command. recovery.log in the kept directory has the agent's log",
            last.unwrap_or_default()
        ))
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        let _ = self.terminate();
    }
}

fn settings(node: &NewNode, api: SocketAddr, proxy: SocketAddr) -> io::Result<String> {
    let settings = node.loaded.to_file().parse::<DocumentMut>();
    let mut settings = settings.map_err(|_| io::ErrorKind::InvalidData)?;
    settings.retain(|name, _| KEPT_TABLES.contains(&name));
    if let Some(app) = settings.get_mut("app").and_then(|it| it.as_table_mut()) {
        app.retain(|key, _| KEPT_APP_KEYS.contains(&key));
    }
    for (name, address) in [("api", api), ("proxy", proxy)] {
        settings[name] = table();
        settings[name]["listen"] = value(address.to_string());
    }
    settings["api"]["auth"] = value("accounts");
    Ok(settings.to_string())
}

/// This program again. The variables of this shell must not override the configuration file.
fn own_program() -> io::Result<Program> {
    let mut program = Program::new(std::env::current_exe()?);
    program.without_settings();
    Ok(program)
}

fn free_addresses() -> io::Result<[SocketAddr; 2]> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let one = bind()?;
    let other = bind()?;
    Ok([one.local_addr()?, other.local_addr()?])
}
