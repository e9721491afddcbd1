//! The server's directory, its command line, and the checks before it is used.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_database::data::directory::Directory;
use basic_database::process::image::Image;
use basic_database::process::server::Launch;
use basic_database::process::tool::{self, Tool};
use basic_database_types::{Code, Error};
use basic_os::paths;
use basic_os::{atomic, saved};
use tokio::net::UnixStream;
use tokio::time::sleep;

use super::position::Stored;
use super::session::{Info, Session};
use super::settings::Keeper;
use super::stored::{read_stored, store};
use super::{Config, blocking, files};
use crate::Result;

const SOCKET_FILE: &str = "basic-agent.sock";
/// The name of the log's directory, and the stem of the other files, of a server that only reads its configuration.
const PROBE: &str = "basic-agent-probe";
pub(super) const SAVED_PREFIX: &str = "basic-agent-saved-";
/// The prefix of the data of a writer that an override of the voters has replaced.
pub(super) const DISPLACED_PREFIX: &str = "basic-agent-displaced-";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SAVE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Clients and standbys reach the server only through the agents. A copy replaces its data only once it
/// is complete, and a server without replicas keeps its replication id. A replica that cannot run a command exits,
/// because it would otherwise count the command in its offset, and run the next ones on different data.
const OPTIONS: &str = "--port 0 --tls-port 0 --bind 127.0.0.1 --unixsocketperm 700 --daemonize no --supervised no \
    --repl-diskless-load disabled --repl-diskless-sync-delay 0 --repl-backlog-ttl 0 --min-replicas-to-write 0 \
    --replica-serve-stale-data yes --replica-ignore-maxmemory yes --replica-read-only yes \
    --propagation-error-behavior panic-on-replicas --rdb-del-sync-files yes";
/// With these settings of Redis 8 and Valkey 8, a replica would fetch its copy on a second connection.
const SECOND_CHANNELS: [&str; 2] = ["repl-rdb-channel", "dual-channel-replication-enabled"];
const REJECTION: &str = "panicked sending an error to its";

/// The checked settings with which the server is started. Preparing them blocks.
pub(super) struct Plan {
    pub(super) directory: Directory,
    pub(super) launch: Launch,
    pub(super) stored: Stored,
}

/// Connects to this node's server.
pub(super) async fn open(config: &Config) -> io::Result<UnixStream> {
    open_socket(config, SOCKET_FILE).await
}

async fn open_socket(config: &Config, name: &str) -> io::Result<UnixStream> {
    let path = config.data_dir.join(name);
    if SocketAddr::from_pathname(&path).is_ok() {
        return UnixStream::connect(path).await;
    }
    // A socket's path has at most 107 bytes.
    let directory = tokio::fs::File::open(&config.data_dir).await?;
    UnixStream::connect(format!("/proc/self/fd/{}/{name}", directory.as_raw_fd())).await
}

/// A server without data, which shows what the node's own configuration says. Blocks.
pub(super) fn plan_probe(config: &Config) -> Result<(Directory, Launch)> {
    let directory = Directory::open(&config.data_dir)?;
    if !directory.path.exists() {
        directory.create()?;
    }
    files::remove_directory(&directory.child(PROBE))?;
    let (program, arguments) = command(config)?;
    let tool = tool(&program, arguments, &directory)
        .args([
            "--appenddirname",
            PROBE,
            "--appendfilename",
            &format!("{PROBE}.aof"),
        ])
        .args([
            "--dbfilename",
            &format!("{PROBE}.rdb"),
            "--unixsocket",
            &format!("{PROBE}.sock"),
        ])
        .args(["--shutdown-on-sigterm", "nosave", "now", "force"]);
    Ok((directory, Launch::new(tool, false)))
}

/// `node` is the id of this node's voter.
pub(super) fn plan(config: &Config, node: u64, databases: u64) -> Result<Plan> {
    let directory = Directory::open(&config.data_dir)?;
    files::remove_directory(&directory.child(PROBE))?;
    files::trim_log(&directory)?;
    let (program, arguments) = command(config)?;
    let found = read_stored(&directory)?;
    let has_log = files::has_log(&directory)?;
    // With `appendonly yes`, the server ignores its snapshot, even if there is no append-only file.
    let is_ambiguous = found.is_none() && has_log && directory.join("dump.rdb").exists();
    let is_configured = arguments
        .first()
        .is_some_and(|argument| !argument.starts_with("--"))
        || arguments.iter().any(|argument| argument == "--appendonly");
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
    let mut stored = found
        .filter(|stored| stored.node == node)
        .unwrap_or_default();
    if !has_log && stored.term.take().is_some() {
        store(&directory, &stored)?;
    }
    let tool = tool(&program, arguments, &directory)
        .args(log_option.iter().copied())
        .args([
            "--databases",
            &databases.to_string(),
            "--unixsocket",
            SOCKET_FILE,
        ])
        .args(["--shutdown-on-sigterm", "now", "force"]);
    Ok(Plan {
        directory,
        launch: Launch::new(tool, false),
        stored,
    })
}

fn tool(program: &Path, arguments: Vec<String>, directory: &Directory) -> Tool {
    Tool::new(program, directory.owner)
        .args(arguments)
        .args(OPTIONS.split_whitespace())
        .args(["--pidfile", "", "--logfile", "", "--dir"])
        .args([directory.path.display().to_string()])
}

/// Connects to the server of [`plan_probe`], and refuses one that cannot be used.
pub(super) async fn connect_probe(config: &Config, password: Option<&str>) -> Result<Session> {
    let mut session = log_in(config, &format!("{PROBE}.sock"), password).await?;
    let info = session.info("default").await?;
    let refuse = |message: &str, next| Err(Error::new(Code::Invalid, message).next(next));
    if info.number("cluster_enabled") == 1 {
        let next = "remove cluster-enabled from its configuration; the agents replicate one whole server, not shards";
        return refuse("the Redis server is in cluster mode", next);
    } else if info.text("role") != "master" {
        let next = "remove replicaof from its configuration, and stop Sentinel; the agents choose the writer";
        return refuse("the Redis server is configured as a replica", next);
    }
    Ok(session)
}

/// Waits until the server has loaded its data, has its settings, and logs its data unless it is a cache.
pub(super) async fn connect(
    config: &Config,
    password: Option<&str>,
    directory: &Directory,
    keeper: &mut Keeper,
) -> Result<Session> {
    let mut session = log_in(config, SOCKET_FILE, password).await?;
    while session.info("persistence").await?.number("loading") == 1 {
        sleep(POLL_INTERVAL).await;
    }
    for (name, value) in [
        ("masteruser", config.user.as_deref()),
        ("masterauth", password),
    ] {
        (session.call(&["CONFIG", "SET", name, value.unwrap_or_default()])).await?;
    }
    for name in SECOND_CHANNELS {
        if session.setting(name).await? == "yes" {
            session.call(&["CONFIG", "SET", name, "no"]).await?;
        }
    }
    keeper.restore(&mut session).await?;
    while !keeper.is_cache() && !is_logged(&mut session, directory).await? {
        let info = session.info("persistence").await?;
        if info.text("aof_last_bgrewrite_status") == "err" {
            return Err(Error::new(
                Code::Invalid,
                "the Redis server cannot write its append-only file",
            )
            .next("check the free space in [redis] data_dir, and the free memory"));
        } else if info.number("aof_enabled") == 0 {
            (session.call(&["CONFIG", "SET", "appendonly", "yes"])).await?;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(session)
}

async fn log_in(config: &Config, socket: &str, password: Option<&str>) -> Result<Session> {
    let mut session = loop {
        match open_socket(config, socket).await {
            Ok(stream) => break Session::new(stream),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };
    if let Some(password) = password {
        let user = config.user.as_deref();
        let login = Vec::from_iter(["AUTH"].into_iter().chain(user).chain([password]));
        match session.call(&login).await {
            Err(error) if error.message.contains("without any password configured") => {
                (session.call(&["CONFIG", "SET", "requirepass", password])).await?
            }
            outcome => outcome?,
        };
    }
    Ok(session)
}

/// Whether the append-only file has the data. After a copy, that takes a rewrite.
pub(super) async fn is_logged(session: &mut Session, directory: &Directory) -> Result<bool> {
    let info = session.info("persistence").await?;
    if !info.is_logging() || info.number("aof_rewrite_in_progress") == 0 {
        return Ok(info.is_logging());
    }
    let directory = directory.clone();
    Ok(!blocking(move || files::is_first_rewrite(&directory)).await??)
}

/// Whether the server has exited because it cannot read its files.
pub(super) fn is_unreadable(exit: &Error) -> bool {
    let causes = ["redis-check-aof", "valkey-check-aof", "loading the DB"];
    causes.iter().any(|cause| exit.message.contains(cause))
}

/// The warning about a replica that has exited because it cannot run a command.
pub(super) fn rejection(exit: &Error) -> Option<Error> {
    let (_, rest) = exit.message.split_once(REJECTION)?;
    let command = rest
        .split('\'')
        .nth(1)
        .filter(|command| !command.starts_with('<'));
    let command = command.unwrap_or("as unknown");
    let message = format!(
        "its server has rejected the writer's command {command}, and was restarted for a new copy"
    );
    Some(
        Error::new(Code::Advice, message)
            .next("give all hosts the same server and modules, and no rename-command"),
    )
}

/// Adds the next step to the server's exit.
pub(super) fn advise(exit: Error) -> Error {
    if is_unreadable(&exit) {
        exit.next("start the other nodes, and this one copies their data; if none has it, repair the files in [redis] data_dir as the message says")
    } else {
        exit
    }
}

/// Writes a snapshot that no copy replaces.
pub(super) async fn save(session: &mut Session, directory: &Directory, prefix: &str) -> Result<()> {
    let snapshot = directory.join(&session.setting("dbfilename").await?);
    let usual = std::mem::replace(&mut session.timeout, SAVE_TIMEOUT);
    let outcome = session.call(&["SAVE"]).await;
    session.timeout = usual;
    outcome?;
    let saved = directory.join(&format!("{prefix}{}.rdb", saved::timestamp()));
    tracing::warn!(
        ?saved,
        "replacing this node's Redis data with the cluster's"
    );
    paths::rename(snapshot, saved)?;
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
            "delete keys, or raise maxmemory with CONFIG SET, which all nodes follow",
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
    match saved::list(&directory.path, DISPLACED_PREFIX) {
        Ok(copies) => {
            for copy in copies {
                let message = format!(
                    "an override of the vote has displaced this node's data, whose last writes the cluster may lack; it is saved in {}",
                    copy.path.display()
                );
                warn(
                    Code::Displaced,
                    message,
                    "copy the missing keys from that file into the cluster, and then delete it",
                );
            }
        }
        Err(error) => warn(
            Code::Server,
            format!("cannot look for saved data in {path}: {error}"),
            "check the directory",
        ),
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

/// The package's server keeps the package's configuration, with its password and limits.
pub(super) fn command(config: &Config) -> Result<(PathBuf, Vec<String>)> {
    let find = |names: &[&str]| {
        let next = "install Redis or Valkey, version 7 or later, or correct [redis] command";
        tool::find(names, None).map_err(|error| error.next(next))
    };
    let expanded = Image::expand(&config.command);
    if let [program, arguments @ ..] = expanded.as_deref().unwrap_or(&config.command) {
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
