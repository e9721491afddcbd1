//! `--service`: fits the packaged systemd unit to a new node, and starts it.
//!
//! The unit's sandbox and user cannot touch the app's files. A drop-in therefore makes those files
//! writable, and runs the agent as their owner, so that whatever it creates is the app's too.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use crate::inspect::names;
use basic_agent_config::{Config, Settings};
use basic_os::account::Account;
use basic_os::program::Program;
use basic_sql::Code;

use crate::{Error, Operator, block_on, fetch};

/// The unit's configuration file.
pub const CONFIG: &str = "/etc/basic-agent/basic-agent.toml";
/// The default data directory in the unit's working directory.
pub const DATA_DIR: &str = "/var/lib/basic-agent/basic-agent-data";
const CONFIG_DIR: &str = "/etc/basic-agent";
const STATE_DIR: &str = "/var/lib/basic-agent";
pub(crate) const UNIT: &str = "basic-agent.service";
const USER_DEFAULT: &str = "basic-agent";
/// This file sorts before the operator's own drop-ins, so those win.
pub(crate) const DROP_IN: &str = "/etc/systemd/system/basic-agent.service.d/10-setup.conf";
/// What root needs to keep the owners of files, and to run, inspect and stop the app as another user.
const ROOT_CAPABILITIES: &str =
    "CAP_CHOWN CAP_DAC_OVERRIDE CAP_FOWNER CAP_KILL CAP_SETGID CAP_SETUID CAP_SYS_PTRACE";
/// The engine's socket gives all of root's rights anyway. The servers' images need mounts, and the relays the
/// containers' networks. If the agent is killed, so are the processes that hold the containers' leases.
const COMPOSE_DROP_IN: &str = "
[Unit]
After=docker.service podman.socket podman.service

[Service]
CapabilityBoundingSet=CAP_SYS_ADMIN
RestrictNamespaces=mnt net
SystemCallFilter=@mount
ProtectSystem=yes
ProtectHome=no
ExecStopPost=-basic-agent kill-containers /etc/basic-agent/basic-agent.toml
";
/// A script that kills the unit `$0`. `systemctl` takes over if an older binary lacks `kill-units`.
const KILL_UNIT: &str = r#"basic-agent kill-units -- "$$0" || { systemctl stop --no-block -- "$$0"; systemctl kill --signal=KILL -- "$$0"; }"#;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How the unit must run.
pub struct Service {
    account: Account,
    group: String,
    drop_in: String,
    backups: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error("--service needs root; use sudo")]
    NotRoot,
    #[error("--service needs systemd and the unit {UNIT}; install the package first")]
    NoUnit(#[source] Box<Self>),
    #[error("the service has a private /tmp and /var/tmp, so it cannot use {}; move that", .0.display())]
    Temporary(PathBuf),
    #[error("the service cannot use the path {0:?}; it must be absolute, and plain text")]
    Path(PathBuf),
    #[error("{} does not exist, and would belong to root; create it for the app's user", .0.display())]
    NoOwner(PathBuf),
    #[error("the service must run as user {0}, but this host lacks that account or its group")]
    NoUser(String),
    #[error("cannot use {}", .0.display())]
    File(PathBuf, #[source] io::Error),
    #[error("`{0}` has failed: {1}")]
    Command(String, String),
    #[error("the service has failed to start; `journalctl -u basic-agent` has its log")]
    Start,
    #[error("the service runs, but cannot become ready: {}\n  next: {}", .0.message, .0.next)]
    Database(basic_sql::Error),
}

impl From<ServiceError> for Error {
    fn from(error: ServiceError) -> Self {
        Self::Other(Box::new(error))
    }
}

impl Service {
    /// Fails unless this process can set up the unit.
    pub fn require() -> Result<(), Error> {
        if !rustix::process::geteuid().is_root() {
            return Err(ServiceError::NotRoot.into());
        }
        run(&["systemctl", "cat", UNIT]).map_err(|error| ServiceError::NoUnit(Box::new(error)))?;
        Ok(())
    }

    /// Decides the unit's user and drop-in, and changes nothing.
    pub fn plan(settings: &Settings) -> Result<Self, Error> {
        let server = settings.database.server();
        let mut owners = BTreeSet::new();
        let mut writable = BTreeSet::new();
        let file = settings.database.sqlite_file().map(Path::to_owned);
        for path in file.iter().chain(settings.directories.paths.values()) {
            let path = nearest(path)?;
            owners.insert(path.metadata().map_err(about(&path))?.uid());
            // SQLite creates files beside the database.
            let directory = path.ancestors().find(|path| path.is_dir());
            writable.extend(directory.map(Path::to_owned));
        }
        for path in settings.directories.paths.values() {
            let above = nearest(path)?.metadata().map_err(about(path))?;
            if !path.exists() && above.uid() == 0 {
                return Err(ServiceError::NoOwner(path.clone()).into());
            }
        }
        // A copy replaces the server's directory by renaming it.
        for path in server
            .iter()
            .flat_map(|server| server.socket.iter().chain([&server.data_dir]))
        {
            writable.insert(nearest(path.parent().unwrap_or(path))?);
        }
        let mut runtime = None;
        if let Some(redis) = &settings.redis {
            writable.insert(nearest(&redis.data_dir)?);
            if let Some(directory) = redis.socket.as_deref().and_then(Path::parent) {
                // The package's unit deletes its directory when it stops, and nothing creates it at boot.
                let is_packaged = |name: &&str| {
                    ["/run", "/var/run"]
                        .iter()
                        .any(|it| directory == Path::new(it).join(name))
                };
                runtime = ["redis", "valkey"].into_iter().find(is_packaged);
                if runtime.is_none() {
                    writable.insert(nearest(directory)?);
                }
            }
        }
        for path in settings
            .process
            .working_dir
            .iter()
            .filter(|path| !names::is_shared(path))
        {
            writable.insert(nearest(path)?);
        }
        // A shared file is replaced by a rename in its directory.
        for file in settings.files.values() {
            let path = nearest(&file.path)?;
            let directory = path.ancestors().find(|path| path.is_dir());
            writable.extend(directory.map(Path::to_owned));
        }
        let backups = settings.backup.dir.as_deref();
        let backups = backups.map(nearest).transpose()?;
        writable.extend(backups.clone());
        let compose = settings.compose.as_ref();
        if let Some(compose) = compose {
            nearest(&compose.directory)?;
            // A volume may be created anew, which a mount point of the unit's would not follow.
            writable.clear();
        }
        let needs_root = server.is_some()
            || compose.is_some()
            || settings.redis.is_some()
            || settings.process.user.is_some()
            || !settings.units().is_empty()
            || settings
                .services
                .values()
                .any(|it| it.process.user.is_some())
            || settings.jobs.values().any(|it| it.process.user.is_some())
            || owners.len() > 1;
        let user = match owners.first() {
            _ if needs_root => "0".to_owned(),
            Some(owner) => owner.to_string(),
            None => USER_DEFAULT.to_owned(),
        };
        let missing = || ServiceError::NoUser(user.clone());
        let account = Account::find(&user).ok().flatten().ok_or_else(missing)?;
        let group = account.group_name().map_err(|_| missing())?;
        let user = &account.name;

        let mut drop_in = format!(
            "# Written by `basic-agent init` or `join`. Make changes with `systemctl edit basic-agent`.\n[Service]\nUser={user}\n"
        );
        if user == "root" {
            drop_in += &format!("CapabilityBoundingSet={ROOT_CAPABILITIES}\nProtectProc=default\n");
        }
        if !settings.jobs.is_empty() && user == "root" {
            // As under cron, a job may write its log or a report anywhere, and send mail through a setgid program.
            drop_in += "ProtectSystem=yes\nProtectHome=no\nNoNewPrivileges=no\n";
        }
        if let Some(name) = runtime {
            drop_in += &format!("RuntimeDirectory={name}\n");
        }
        // Each path becomes a mount point, and files cannot be renamed from one to another.
        let is_outermost = |path: &&PathBuf| {
            !path
                .ancestors()
                .skip(1)
                .any(|above| writable.contains(above))
        };
        for path in writable.iter().filter(is_outermost) {
            drop_in += &format!("ReadWritePaths={}\n", quoted(path)?);
        }
        if let Some(unit) = &settings.process.unit {
            // If the agent is killed, so is the process that holds the app's lease.
            let unit = quoted(unit.as_ref())?;
            drop_in += &format!("ExecStopPost=-/bin/sh -c '{KILL_UNIT}' {unit}\n");
        }
        if server.is_some() {
            drop_in += &format!("\n{}", shipped("primary.conf")?);
        }
        if compose.is_some() {
            drop_in += COMPOSE_DROP_IN;
        }
        Ok(Self {
            account,
            group,
            drop_in,
            backups,
        })
    }

    /// Whether the unit runs as root.
    pub fn is_root(&self) -> bool {
        self.account.user == 0
    }

    /// Hands the node's files to the unit's user, and enables the unit. The configuration stays root's.
    pub fn install(&self, output: &mut dyn Operator) -> Result<(), Error> {
        let Self {
            account,
            group,
            drop_in,
            backups,
        } = self;
        let user = &account.name;
        // The copies of images keep their own owners, and root can use any file.
        let depth = if self.is_root() {
            "--no-dereference"
        } else {
            "-R"
        };
        run(&["chown", depth, &format!("{user}:{group}"), STATE_DIR])?;
        run(&["chown", &format!("root:{group}"), CONFIG_DIR, CONFIG])?;
        for (path, mode) in [(CONFIG_DIR, 0o750), (CONFIG, 0o640)] {
            fs::set_permissions(path, Permissions::from_mode(mode))
                .map_err(about(path.as_ref()))?;
        }
        let path = Path::new(DROP_IN);
        (path.parent().map_or(Ok(()), fs::create_dir_all))
            .and_then(|()| fs::write(path, drop_in))
            .map_err(about(path))?;
        run(&["systemctl", "daemon-reload"])?;
        run(&["systemctl", "enable", UNIT])?;
        output.remark(&format!("the service runs as {user}: {DROP_IN}"));
        if let Some(path) = backups.as_deref().and_then(Path::to_str)
            && Program::new("test")
                .args(["-w", path])
                .user(account.user, account.group)
                .run()
                .is_err()
        {
            output.remark(&format!(
                "warning: {user} cannot write to {path}, so backups fail; create [backup] dir, and `chown -R {user}` it"
            ));
        }
        Ok(())
    }

    /// With `waits`, returns only once the node has caught up. With the settings of a `first` node, whose account no
    /// copy will bring, it fails if the database refuses the login.
    pub fn start(
        waits: bool,
        first: Option<&Config>,
        output: &mut dyn Operator,
    ) -> Result<(), Error> {
        run(&["systemctl", "restart", "--no-block", UNIT])?;
        if waits {
            output.remark("starting the service; `journalctl -u basic-agent` has its log");
            wait_started(first)?;
        }
        output.remark("the service is started; check it with `basic-agent status`");
        Ok(())
    }
}

fn wait_started(first: Option<&Config>) -> Result<(), Error> {
    let property = |name| run(&["systemctl", "show", "--value", "--property", name, UNIT]);
    while !property("Job")?.is_empty() {
        // Before that, the previous agent may still respond.
        if let Some(config) = first
            && property("SubState")? == "start"
            && let Some(status) = block_on(fetch::status_of(config))?
        {
            let nodes = status.database.into_iter().flat_map(|it| it.nodes);
            let own = nodes.filter(|it| it.node == status.own_id);
            let mut problems = own.flat_map(|it| it.problems);
            if let Some(problem) = problems.find(|it| it.code == Code::Authentication) {
                return Err(ServiceError::Database(problem).into());
            }
        }
        sleep(POLL_INTERVAL);
    }
    match &*property("ActiveState")? {
        "active" => Ok(()),
        _ => Err(ServiceError::Start.into()),
    }
}

/// The path without links or, if it does not exist yet, the nearest directory above it.
fn nearest(path: &Path) -> Result<PathBuf, ServiceError> {
    let found = path.ancestors().find_map(|path| path.canonicalize().ok());
    match found.filter(|_| path.is_absolute()) {
        Some(found) if found.starts_with("/tmp") || found.starts_with("/var/tmp") => {
            Err(ServiceError::Temporary(path.to_owned()))
        }
        found => found.ok_or_else(|| ServiceError::Path(path.to_owned())),
    }
}

/// A path as one word of a unit file.
fn quoted(path: &Path) -> Result<String, ServiceError> {
    let text = path
        .to_str()
        .filter(|text| !text.contains(char::is_control));
    let text = text.ok_or_else(|| ServiceError::Path(path.to_owned()))?;
    let escaped = text
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('%', "%%");
    Ok(format!("\"{escaped}\""))
}

/// A file that the package has installed along with this program.
fn shipped(name: &str) -> Result<String, ServiceError> {
    let program = std::env::current_exe().map_err(about(name.as_ref()))?;
    let path = program.with_file_name("../share/basic-agent").join(name);
    fs::read_to_string(&path).map_err(about(&path))
}

fn about(path: &Path) -> impl FnOnce(io::Error) -> ServiceError {
    move |error| ServiceError::File(path.to_owned(), error)
}

/// Returns the command's output.
pub(crate) fn run(words: &[&str]) -> Result<String, ServiceError> {
    run_with(words, Stdio::null())
}

pub(crate) fn run_with(words: &[&str], input: Stdio) -> Result<String, ServiceError> {
    match Program::new(words[0])
        .args(&words[1..])
        .run_with(input, Stdio::piped())
    {
        Ok(output) => Ok(output.trim().to_owned()),
        Err(failure) => Err(ServiceError::Command(words.join(" "), failure.to_string())),
    }
}
