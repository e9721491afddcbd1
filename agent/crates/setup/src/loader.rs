//! The temporary agent that receives a backup's data.
//!
//! It has no app, jobs, sinks or backups, and its proxy is private, so nothing sees or stores a half-restored state.

use std::fs;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use basic_agent_cluster::client::local;
use basic_agent_cluster::stores::redis::settings as redis_access;
use basic_agent_config::{Loaded, REHEARSAL_LABEL};
use rustix::process::{Pid, Signal, kill_process};
use toml_edit::{DocumentMut, InlineTable, table, value};

use crate::apply::verify::further_activity;
use crate::error::{Error, Result, about};
use crate::node::own_program;
use crate::{Operator, block_on};

const KEPT_TABLES: [&str; 8] = [
    "node",
    "peer",
    "app",
    "database",
    "databases",
    "redis",
    "compose",
    "collections",
];
const KEPT_APP_KEYS: [&str; 3] = ["directories", "ignore", "run_on"];
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Dropping it stops the agent.
pub(crate) struct Loader {
    child: Child,
    pub(crate) api: SocketAddr,
    log: PathBuf,
    redis: Option<basic_redis::Config>,
}

impl Loader {
    /// Returns once it accepts a restore. It ends with this process, and holds `stdin` until then.
    pub(crate) fn start(node: &Loaded, stdin: Stdio) -> Result<Self> {
        let log = node.config.node.data_dir.join("recovery.log");
        let spawn = || {
            let [api, proxy] = free_addresses()?;
            let mut file = tempfile::NamedTempFile::new()?;
            file.write_all(settings(node, api, proxy)?.as_bytes())?;
            let mut agent = own_program()?.parent_death_signal("TERM").command();
            agent.args(["run", "--config"]).arg(file.path());
            let output = fs::File::create(&log)?;
            agent.env_remove("NOTIFY_SOCKET");
            agent.stdin(stdin).stdout(output.try_clone()?);
            io::Result::Ok((agent.stderr(output).spawn()?, api, file))
        };
        let (child, api, _settings) = spawn().map_err(about(&log))?;
        let redis = node
            .config
            .redis
            .as_ref()
            .map(|redis| redis_access(redis, ""));
        let mut this = Self {
            child,
            api,
            log,
            redis,
        };
        let began = Instant::now();
        loop {
            let status = block_on(local::status_at(api))?;
            let is_open = |status: &basic_agent_types::status::Status| status.ready;
            let has_further = !node.config.databases.is_empty();
            let safety = has_further
                .then(|| block_on(local::safety_at(api)))
                .transpose()?;
            let waits =
                safety.and_then(|safety| further_activity(safety.as_ref(), status.as_ref()));
            if status.as_ref().is_some_and(is_open) && waits.is_none() {
                return Ok(this);
            } else if began.elapsed() > START_TIMEOUT || !matches!(this.child.try_wait(), Ok(None))
            {
                return Err(this.failure("the agent has not become ready"));
            }
            sleep(POLL_INTERVAL);
        }
    }

    pub(crate) fn stop(mut self, output: &mut dyn Operator) -> Result<()> {
        if let Some(redis) = &self.redis
            && let Err(error) = block_on(save_cache(redis))?
        {
            // The keys of a cache are not worth failing the recovery for.
            output.remark(&format!(
                "warning: Redis starts empty if it has no persistence, because the restored keys cannot be saved: {error}"
            ));
        }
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
            "{what}{}\n  next: correct the cause, and repeat the command. The agent's log is recovery.log, in the data directory or the kept one",
            last.unwrap_or_default()
        ))
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        let _ = self.terminate();
    }
}

/// A Redis without persistence would lose the restored keys when it stops. Its next start loads the snapshot once.
async fn save_cache(redis: &basic_redis::Config) -> Result<(), basic_database_types::Error> {
    let persistence = redis.call(&["INFO", "persistence"]).await?;
    if persistence.contains("aof_enabled:0") {
        redis.call(&["SAVE"]).await?;
    }
    Ok(())
}

/// The node's settings with only these tables and these keys of `[app]`, and with one label.
pub(crate) fn reduced(
    node: &Loaded,
    tables: &[&str],
    app_keys: &[&str],
    label: &str,
) -> io::Result<DocumentMut> {
    let settings = node.to_file().parse::<DocumentMut>();
    let mut settings = settings.map_err(|_| io::ErrorKind::InvalidData)?;
    settings.retain(|name, _| tables.contains(&name));
    if let Some(app) = settings.get_mut("app").and_then(|it| it.as_table_mut()) {
        app.retain(|key, _| app_keys.contains(&key));
    }
    settings.entry("node").or_insert(table())["labels"] =
        value(InlineTable::from_iter([(label, "true")]));
    Ok(settings)
}

fn settings(node: &Loaded, api: SocketAddr, proxy: SocketAddr) -> io::Result<String> {
    let mut settings = reduced(node, &KEPT_TABLES, &KEPT_APP_KEYS, REHEARSAL_LABEL)?;
    for (name, address) in [("api", api), ("proxy", proxy)] {
        settings[name] = table();
        settings[name]["listen"] = value(address.to_string());
    }
    settings["api"]["auth"] = value("accounts");
    Ok(settings.to_string())
}

fn free_addresses() -> io::Result<[SocketAddr; 2]> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let one = bind()?;
    let other = bind()?;
    Ok([one.local_addr()?, other.local_addr()?])
}
