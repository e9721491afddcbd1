//! The server's directory, its command line, and the checks before it is used.

use std::os::fd::AsRawFd as _;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use basic_os::{atomic, saved};
use basic_sql::{Code, Error};
use tokio::net::UnixStream;
use tokio::time::sleep;

use super::position::Stored;
use super::session::{Info, Session};
use super::{Config, blocking};
use crate::Result;
use crate::data::directory::Directory;
use crate::process::server::Launch;
use crate::process::tool::{self, Tool};

const STORED_FILE: &str = "basic-agent.json";
const SOCKET_FILE: &str = "basic-agent.sock";
pub(super) const SAVED_PREFIX: &str = "basic-agent-saved-";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SAVE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Clients and standbys reach the server only through the agents. A copy replaces its data only once it
/// is complete, and a server without replicas keeps its replication id.
const OPTIONS: &str = "--port 0 --tls-port 0 --bind 127.0.0.1 --unixsocketperm 700 --daemonize no --supervised no \
    --repl-diskless-load disabled --repl-diskless-sync-delay 0 --repl-backlog-ttl 0 --min-replicas-to-write 0 \
    --replica-serve-stale-data yes --replica-ignore-maxmemory yes --shutdown-on-sigterm now force";

/// The checked settings with which the server is started. Preparing them blocks.
pub(super) struct Plan {
    pub(super) directory: Directory,
    pub(super) launch: Launch,
    pub(super) stored: Stored,
    pub(super) password: Option<String>,
}

/// Connects to this node's server.
pub(super) async fn open(config: &Config) -> io::Result<UnixStream> {
    let path = config.data_dir.join(SOCKET_FILE);
    if SocketAddr::from_pathname(&path).is_ok() {
        return UnixStream::connect(path).await;
    }
    // A socket's path has at most 107 bytes.
    let directory = tokio::fs::File::open(&config.data_dir).await?;
    UnixStream::connect(format!(
        "/proc/self/fd/{}/{SOCKET_FILE}",
        directory.as_raw_fd()
    ))
    .await
}

/// `node` is the id of this node's voter.
pub(super) fn plan(config: &Config, node: u64) -> Result<Plan> {
    let directory = Directory::open(&config.data_dir)?;
    if !directory.path.exists() {
        directory.create()?;
    }
    let (program, arguments) = command(config)?;
    let found = read_stored(&directory)?;
    let has_log = has_log(&directory)?;
    // With `appendonly yes`, the server ignores its snapshot, even if there is no append-only file.
    let is_ambiguous = found.is_none() && has_log && directory.join("dump.rdb").exists();
    let is_configured = arguments.first().is_some_and(|it| !it.starts_with("--"))
        || arguments.iter().any(|it| it == "--appendonly");
    let log_option: &[&str] = match (is_ambiguous, has_log) {
        (true, _) if is_configured => &[],
        (true, _) => {
            let path = directory.path.display();
            let message = format!("{path} has both a snapshot and an append-only file");
            return Err(Error::new(Code::Invalid, message).next(
                "name the server's configuration file in [redis] command, or move the outdated one away",
            ));
        }
        (_, true) => &["--appendonly", "yes"],
        (_, false) => &["--appendonly", "no"],
    };
    let mut stored = found.filter(|it| it.node == node).unwrap_or_default();
    if !has_log && stored.term.take().is_some() {
        store(&directory, &stored)?;
    }
    let tool = Tool::new(&program, directory.owner)
        .args(arguments)
        .args(OPTIONS.split_whitespace().chain(log_option.iter().copied()))
        .args(["--pidfile", "", "--logfile", "", "--dir"])
        .args([directory.path.display().to_string()])
        .args(["--unixsocket", SOCKET_FILE]);
    Ok(Plan {
        directory,
        launch: Launch::new(tool, false),
        stored,
        password: password(config)?,
    })
}

/// Waits until the server has loaded its data and logs it, and refuses one that cannot be used.
pub(super) async fn connect(config: &Config, password: Option<&str>) -> Result<(Session, Info)> {
    let mut session = loop {
        match open(config).await {
            Ok(stream) => break Session::new(stream),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };
    let user = config.user.as_deref();
    if let Some(password) = password {
        let login = Vec::from_iter(["AUTH"].into_iter().chain(user).chain([password]));
        match session.call(&login).await {
            Err(error) if error.message.contains("without any password configured") => {
                (session.call(&["CONFIG", "SET", "requirepass", password])).await?
            }
            outcome => outcome?,
        };
    }
    for (name, value) in [("masteruser", user), ("masterauth", password)] {
        (session.call(&["CONFIG", "SET", name, value.unwrap_or_default()])).await?;
    }
    loop {
        let info = session.info("default").await?;
        let refuse = |message: &str, next| Err(Error::new(Code::Invalid, message).next(next));
        if info.number("cluster_enabled") == 1 {
            let next = "remove cluster-enabled from its configuration; the agents replicate one whole server, not shards";
            return refuse("the Redis server is in cluster mode", next);
        } else if info.text("role") != "master" {
            let next = "remove replicaof from its configuration, and stop Sentinel; the agents choose the writer";
            return refuse("the Redis server is configured as a replica", next);
        } else if info.is_logged() {
            return Ok((session, info));
        } else if info.text("aof_last_bgrewrite_status") == "err" {
            let next = "check the free space in [redis] data_dir, and the free memory";
            return refuse("the Redis server cannot write its append-only file", next);
        } else if info.number("loading") == 0 && info.number("aof_enabled") == 0 {
            (session.call(&["CONFIG", "SET", "appendonly", "yes"])).await?;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Adds the next step to the exit of a server that cannot read its files.
pub(super) fn advise(exit: Error) -> Error {
    let causes = ["redis-check-aof", "valkey-check-aof", "loading the DB"];
    if causes.iter().any(|cause| exit.message.contains(cause)) {
        exit.next("if another node is the writer, move the files out of [redis] data_dir, and this node copies the data; otherwise repair them as the message says")
    } else {
        exit
    }
}

/// Writes a snapshot that no copy replaces.
pub(super) async fn save(session: &mut Session, directory: &Directory) -> Result<()> {
    let setting = session.call(&["CONFIG", "GET", "dbfilename"]).await?;
    let snapshot = directory.join(setting.lines().nth(1).unwrap_or_default());
    session.call_within(SAVE_TIMEOUT, &["SAVE"]).await?;
    let saved = directory.join(&format!("{SAVED_PREFIX}{}.rdb", saved::timestamp()));
    tracing::warn!(
        ?saved,
        "replacing this node's Redis data with the cluster's"
    );
    tokio::fs::rename(snapshot, saved).await?;
    let path = directory.path.clone();
    Ok(blocking(move || atomic::sync_directory(&path)).await??)
}

/// The warnings about a running server. Blocks.
pub(super) fn warnings(directory: &Directory, info: &Info) -> Vec<Error> {
    let mut warnings = Vec::new();
    let mut warn = |code, message, next| warnings.push(Error::new(code, message).next(next));
    let limit = info.number("maxmemory");
    let policy = info.text("maxmemory_policy");
    let used =
        (info.number("used_memory")).saturating_sub(info.number("mem_not_counted_for_evict"));
    let threshold = match policy {
        "noeviction" => limit / 10 * 9,
        _ => limit,
    };
    if limit > 0
        && used > threshold
        && !policy.starts_with("allkeys")
        && info.text("role") == "master"
    {
        let message = format!(
            "its maxmemory of {limit} bytes is full or nearly so, and a full server refuses writes"
        );
        warn(
            Code::Advice,
            message,
            "delete keys, or raise maxmemory on all nodes",
        );
    }
    let path = directory.path.display();
    if directory.is_full() {
        warn(
            Code::Full,
            format!("the disk of {path} is full"),
            "free disk space",
        );
    } else if [
        "aof_last_write_status",
        "aof_last_bgrewrite_status",
        "rdb_last_bgsave_status",
    ]
    .iter()
    .any(|name| info.text(name) == "err")
    {
        warn(
            Code::Server,
            format!("the server cannot write its files in {path}"),
            "read the agent's output, and check the disk and the free memory",
        );
    }
    let copies = saved::list(&directory.path, SAVED_PREFIX).unwrap_or_default();
    if let Some(newest) = copies.first() {
        let message = format!(
            "a copy has replaced data that may exist nowhere else; it is saved in {}",
            newest.path.display()
        );
        warn(
            Code::Advice,
            message,
            "delete that file once you need nothing from it",
        );
    }
    warnings
}

pub(super) fn store(directory: &Directory, stored: &Stored) -> Result<()> {
    directory.write(STORED_FILE, &serde_json::to_vec(stored)?)
}

fn read_stored(directory: &Directory) -> Result<Option<Stored>> {
    let json = directory.read(STORED_FILE)?;
    // Data without a record is saved before it is replaced, so a corrupt file loses nothing.
    Ok(json.map(|json| serde_json::from_slice(&json).unwrap_or_default()))
}

/// Whether there is an append-only file, under whatever name the configuration gives it.
fn has_log(directory: &Directory) -> Result<bool> {
    Ok(directory.names()?.iter().any(|name| {
        let inside = directory.child(name).names().unwrap_or_default();
        let is_manifest = |it: &String| it.ends_with(".manifest") && !it.starts_with("temp-");
        name == "appendonly.aof" || inside.iter().any(is_manifest)
    }))
}

/// The package's server keeps the package's configuration, with its password and limits.
pub(super) fn command(config: &Config) -> Result<(PathBuf, Vec<String>)> {
    let find = |names: &[&str]| {
        let next = "install Redis or Valkey, version 7 or later, or correct [redis] command";
        tool::find(names, None).map_err(|error| error.next(next))
    };
    if let [program, arguments @ ..] = &config.command[..] {
        return Ok((find(&[program])?, arguments.to_vec()));
    }
    for name in ["redis", "valkey"] {
        let file = format!("/etc/{name}/{name}.conf");
        if config.data_dir == Path::new("/var/lib").join(name) && Path::new(&file).exists() {
            return Ok((find(&[&format!("{name}-server")])?, vec![file]));
        }
    }
    Ok((find(&["redis-server", "valkey-server"])?, Vec::new()))
}

pub(super) fn password(config: &Config) -> Result<Option<String>> {
    let Some(path) = &config.password_file else {
        return Ok(config.password.clone());
    };
    let password = basic_os::text::read(path).map_err(|error| {
        let message = format!("cannot read {}: {error}", path.display());
        Error::new(Code::Authentication, message).next("correct [redis] password_file")
    })?;
    Ok(Some(password.trim_end_matches(['\r', '\n']).to_owned()))
}
