//! `--service`: fits the systemd unit to a new node, and starts it.
//!
//! The unit's sandbox and user cannot touch the app's files. A drop-in therefore makes those files
//! writable, and runs the agent as their owner, so that whatever it creates is the app's too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use super::host_file::HostFile;
use super::user_manager;
use super::{failure, installation, server_package};
use crate::apply::facts::Facts;
use crate::host::Work;
use crate::host::real::RealHost;
use crate::journal::Transaction;
use crate::node::NewNode;
use crate::steps::{Stage, Step, Task};
use basic_agent_cluster::client::local;
use basic_agent_config::Config;
use basic_database_types::Code;
use basic_os::account::Account;
use basic_os::atomic::directory_of;
use basic_os::host::names;
use basic_os::program::Program;

use crate::{Error, Operator, block_on};

/// The unit's configuration file.
pub const CONFIG: &str = "/etc/basic-agent/basic-agent.toml";
/// The default data directory in the unit's working directory.
pub const DATA_DIR: &str = "/var/lib/basic-agent/basic-agent-data";
const CONFIG_DIR: &str = "/etc/basic-agent";
/// The unit's working directory, against which relative paths in its settings are resolved.
pub(crate) const STATE_DIR: &str = "/var/lib/basic-agent";
pub(crate) const UNIT: &str = basic_os::host::units::AGENT;
pub(super) const USER_DEFAULT: &str = "basic-agent";
/// This file sorts before the operator's own drop-ins, so those win.
pub(crate) const DROP_IN: &str = "/etc/systemd/system/basic-agent.service.d/10-setup.conf";
/// What root needs to keep the owners of files, and to run, inspect and stop the app as another user.
const ROOT_CAPABILITIES: &str =
    "CAP_CHOWN CAP_DAC_OVERRIDE CAP_FOWNER CAP_KILL CAP_SETGID CAP_SETUID CAP_SYS_PTRACE";
/// `basic_os::capabilities` keeps it from any other user.
pub(super) const AMBIENT_SETUID: &str = "\
# From version 255 on, systemd takes this capability even from root, unless it is ambient.
AmbientCapabilities=CAP_SETUID
";
const PRIMARY_DROP_IN: &str = include_str!("../../deploy/primary.conf");
/// What [`PRIMARY_DROP_IN`] allows a database server, for a node that runs only Redis.
const REDIS_SANDBOX: &str =
    "ProtectSystem=yes\nProtectHome=no\nPrivateTmp=no\nReadWritePaths=-/usr/local\n";
/// As under cron, a job may write its log or a report anywhere, and send mail through a setgid program.
pub(crate) const JOB_SANDBOX: &str = "ProtectSystem=yes\nProtectHome=no\nNoNewPrivileges=no\n";
/// The agent replicates whatever the app writes to, and a sandbox changes only with a restart.
const ADOPTION_SANDBOX: &str = "ProtectSystem=yes\nProtectHome=no\nReadWritePaths=-/usr/local\n";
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
    /// A name or a number.
    user: String,
    backups: Option<PathBuf>,
    pub(crate) files: ServiceFiles,
}

/// What the service needs on the host.
#[derive(Clone, Debug)]
pub(crate) struct ServiceFiles {
    /// The service runs under an account of its own, which the package creates.
    pub(crate) needs_account: bool,
    /// These and the drop-in change nothing for a running app or server.
    pub(crate) early: Vec<HostFile>,
    pub(crate) drop_in: HostFile,
    /// This keeps the server's own unit from starting.
    pub(crate) freeze: Option<HostFile>,
    /// This keeps the app's unit from starting on a standby, if that cannot be disabled.
    pub(crate) gate: Option<HostFile>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error("--service needs root; use sudo")]
    NotRoot,
    #[error("--service needs a host that runs systemd")]
    NoSystemd(#[source] Box<Self>),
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
    #[error("the service runs, but cannot become ready: {}\n  next: {}", .0.message, .0.next)]
    Database(basic_database_types::Error),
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
        run(&["systemctl", "show", "--property=Version"])
            .map_err(|error| ServiceError::NoSystemd(Box::new(error)))?;
        Ok(())
    }

    /// Prepares this process for a `command` that changes an installed node.
    pub(crate) fn enter(command: &str) -> Result<(), Error> {
        if !rustix::process::geteuid().is_root() {
            return Err(crate::error::refuse(
                format!("{command} needs root"),
                "use sudo",
            ));
        }
        let entered = basic_os::paths::if_present(std::env::set_current_dir(STATE_DIR));
        Ok(entered.map(drop).map_err(about(STATE_DIR.as_ref()))?)
    }

    /// Decides the unit's user and drop-in, and changes nothing.
    pub fn plan(settings: &Config) -> Result<Self, Error> {
        Self::plan_with(settings, &BTreeMap::new(), None)
    }

    /// Like [`Service::plan`], before the set-up has created the `future` directories. Each is given with its user, unless
    /// that is the owner of the directory above it. A standby site claims its `followed` backups at its promotion.
    pub(crate) fn plan_with(
        settings: &Config,
        future: &BTreeMap<PathBuf, Option<u32>>,
        followed: Option<&Path>,
    ) -> Result<Self, Error> {
        let server = settings.database.server.as_ref();
        let writable = writable_paths(settings, future)?;
        let mut owners = BTreeSet::new();
        let file = settings.database.sqlite_file().map(Path::to_owned);
        for path in file.iter().chain(settings.directories.paths.values()) {
            let above = nearest(path)?.metadata().map_err(about(path))?.uid();
            let planned = future_directory(path, future).map(|it| future[it]);
            if Some(path) != file.as_ref() && !path.exists() && planned.is_none() && above == 0 {
                return Err(ServiceError::NoOwner(path.clone()).into());
            }
            owners.insert(planned.flatten().unwrap_or(above));
        }
        let backups = settings.backup.dir.as_deref().map(nearest).transpose()?;
        let compose = settings.compose.as_ref();
        let needs_root = server.is_some()
            || compose.is_some()
            || settings.redis.is_some()
            || settings.public.is_passthrough()
            || settings.mirror
            || settings.process.user.is_some()
            || !settings.units().is_empty()
            || settings
                .services
                .values()
                .any(|it| it.process.user.is_some())
            || settings.jobs.values().any(|it| it.process.user.is_some())
            || owners.len() > 1;
        let user = match owners.first() {
            _ if needs_root => "root".to_owned(),
            Some(owner) => find_account(&owner.to_string())?.0.name,
            None => USER_DEFAULT.to_owned(),
        };

        let mut drop_in = format!(
            "# Written by `basic-agent init` or `join`. Make changes with `systemctl edit basic-agent`.\n[Service]\nUser={user}\n"
        );
        if user == "root" {
            drop_in += &format!("CapabilityBoundingSet={ROOT_CAPABILITIES}\nProtectProc=default\n");
        }
        if user == "root" && server.is_none() {
            drop_in += AMBIENT_SETUID;
        }
        if settings.redis.is_some() && server.is_none() {
            drop_in += REDIS_SANDBOX;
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
        if let Some(path) = followed.filter(|path| !writable.iter().any(|it| path.starts_with(it)))
        {
            // The promoted node must start without that directory too.
            let optional = format!(
                "-{}",
                std::path::absolute(path).map_err(about(path))?.display()
            );
            drop_in += &format!("ReadWritePaths={}\n", quoted(optional.as_ref())?);
        }
        if let Some(unit) = &settings.process.unit {
            // If the agent is killed, so is the process that holds the app's lease.
            let unit = quoted(unit.as_ref())?;
            drop_in += &format!("ExecStopPost=-/bin/sh -c '{KILL_UNIT}' {unit}\n");
        }
        if server.is_some() {
            drop_in += &format!("\n{PRIMARY_DROP_IN}");
        }
        // A sandbox changes only with a restart, which the first job must not cost a database server.
        let expects_jobs =
            settings.needs_writer() && (server.is_some() || settings.redis.is_some());
        if (expects_jobs || !settings.jobs.is_empty()) && user == "root" {
            drop_in += JOB_SANDBOX;
        }
        if settings.mirror && settings.may_adopt_paths() {
            drop_in += ADOPTION_SANDBOX;
        }
        if settings.public.is_passthrough() {
            // It connects from the visitors' addresses. Only its helper may change the kernel's rules.
            drop_in += "CapabilityBoundingSet=CAP_NET_RAW\n";
        }
        if compose.is_some() {
            drop_in += COMPOSE_DROP_IN;
        }
        let mut early = installation::missing()?;
        early.extend(server_package::apparmor_rules(settings)?);
        early.extend(user_manager::files(settings)?);
        let files = ServiceFiles {
            needs_account: user == USER_DEFAULT,
            early,
            drop_in: HostFile {
                reload: daemon_reload(),
                ..HostFile::new(DROP_IN, drop_in, "which fits the agent's unit to this host")
            },
            freeze: server_package::freeze(settings)?,
            gate: user_manager::gate(settings)?,
        };
        Ok(Self {
            user,
            backups,
            files,
        })
    }

    /// Whether the unit runs as root.
    pub fn is_root(&self) -> bool {
        self.user == "root"
    }

    /// Installs and enables the unit for a node that was set up without `--detect`. Its files must have been written.
    pub fn install(&self, node: &NewNode, output: &mut dyn Operator) -> Result<(), Error> {
        let mut transaction = Transaction::open(&node.file, true)?;
        let facts = Facts::of_files(&mut RealHost::default(), self.files.all())?;
        let mut steps = self.files.early_steps(&facts);
        steps.push(Step::Task(Task::HandOverFiles));
        steps.extend(self.files.barriers().map(|it| it.step(&facts)));
        let entries = Vec::from_iter(steps.into_iter().map(|it| it.at(Stage::Preparation)));
        let work = Work {
            service: Some(self),
            ..Work::new(node, output)
        };
        transaction.run(&entries, Some(work))?;
        transaction.commit()?;
        run(&["systemctl", "enable", UNIT])?;
        Ok(())
    }

    /// Hands the node's files to the unit's user. The configuration stays root's.
    pub(crate) fn hand_over_files(&self, output: &mut dyn Operator) -> Result<(), Error> {
        let Self { user, backups, .. } = self;
        let (account, group) = find_account(user)?;
        fs::create_dir_all(STATE_DIR).map_err(about(STATE_DIR.as_ref()))?;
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
        let began = SystemTime::now();
        run(&["systemctl", "restart", "--no-block", UNIT])?;
        if waits {
            output.remark("starting the service; `journalctl -u basic-agent` has its log");
            wait_started(first, began)?;
        }
        output.remark("the service is started; check it with `basic-agent status`");
        Ok(())
    }
}

impl ServiceFiles {
    pub(crate) fn all(&self) -> impl Iterator<Item = &HostFile> {
        self.early
            .iter()
            .chain([&self.drop_in])
            .chain(self.barriers())
    }

    /// The files that keep other units from starting. They are written last, and removed first.
    pub(crate) fn barriers(&self) -> impl Iterator<Item = &HostFile> {
        self.freeze.iter().chain(&self.gate)
    }

    /// The steps that change nothing for a running app or server.
    pub(crate) fn early_steps(&self, facts: &Facts) -> Vec<Step> {
        let mut steps = Vec::from_iter(self.early.iter().map(|it| it.step(facts)));
        steps.extend(
            self.needs_account
                .then_some(Step::Task(Task::CreateServiceUser)),
        );
        steps.push(self.drop_in.step(facts));
        steps
    }
}

/// The command that makes systemd read the units' files again.
pub(crate) fn daemon_reload() -> Vec<String> {
    vec!["systemctl".to_owned(), "daemon-reload".to_owned()]
}

/// The one of the `future` directories that a missing path is, or will be in.
fn future_directory<'a>(
    path: &'a Path,
    future: &BTreeMap<PathBuf, Option<u32>>,
) -> Option<&'a Path> {
    let mut missing = path.ancestors().take_while(|it| !it.exists());
    missing.find(|it| future.contains_key(*it))
}

/// The paths that the sandbox must let the agent write to.
fn writable_paths(
    settings: &Config,
    future: &BTreeMap<PathBuf, Option<u32>>,
) -> Result<BTreeSet<PathBuf>, ServiceError> {
    let server = settings.database.server.as_ref();
    let redis = settings.redis.as_ref();
    // SQLite creates files beside the database, and a shared file is replaced by a rename in its directory.
    let files = settings.files.values().map(|file| file.path.as_path());
    let directories = settings.directories.paths.values().map(PathBuf::as_path);
    let working_dir = settings.process.working_dir.as_deref();
    let needed = (files
        .chain(settings.database.sqlite_file())
        .chain(directories))
    // A copy replaces the server's directory by renaming it.
    .chain(
        settings
            .database_servers()
            .map(|it| directory_of(&it.data_dir)),
    )
    .chain(redis.map(|it| it.data_dir.as_path()))
    .chain(working_dir.filter(|path| !names::is_shared(path)))
    .chain(settings.backup.dir.as_deref());
    let has_private_tmp = server.is_none() && redis.is_none();
    let mut writable = BTreeSet::new();
    for path in needed.chain(settings.compose.iter().map(|it| it.directory.as_path())) {
        let found = nearest(path)?;
        if has_private_tmp && (found.starts_with("/tmp") || found.starts_with("/var/tmp")) {
            return Err(ServiceError::Temporary(path.to_owned()));
        }
        quoted(&found)?;
        if let Some(directory) = future_directory(path, future) {
            let missing = directory.ancestors().take_while(|it| !it.exists()).count();
            let new = directory.iter().skip(directory.iter().count() - missing);
            writable.insert(found.iter().chain(new).collect());
        } else {
            writable.extend(found.ancestors().find(|it| it.is_dir()).map(Path::to_owned));
        }
    }
    if settings.compose.is_some() {
        // A volume may be created anew, which a mount point of the unit's would not follow.
        writable.clear();
    }
    Ok(writable)
}

/// An account, and the name of its group.
fn find_account(user: &str) -> Result<(Account, String), ServiceError> {
    let missing = || ServiceError::NoUser(user.to_owned());
    let account = Account::find(user)
        .map_err(about("getent".as_ref()))?
        .ok_or_else(missing)?;
    let group = account.group_name().map_err(|_| missing())?;
    Ok((account, group))
}

fn wait_started(first: Option<&Config>, began: SystemTime) -> Result<(), Error> {
    let property = |name| run(&["systemctl", "show", "--value", "--property", name, UNIT]);
    while !property("Job")?.is_empty() {
        // Before that, the previous agent may still respond.
        if let Some(config) = first
            && property("SubState")? == "start"
            && let Some(status) = block_on(local::status_of(config))?
        {
            let nodes = status.database.into_iter().flat_map(|it| it.nodes);
            let own = nodes.filter(|it| it.node == status.own_id);
            let mut problems = own.flat_map(|it| it.problems);
            if let Some(problem) = problems.find(|it| it.code == Code::Authentication) {
                return Err(ServiceError::Database(problem).into());
            }
        }
        failure::check(began)?;
        sleep(POLL_INTERVAL);
    }
    failure::check(began)
}

/// The path without links or, if it does not exist yet, the nearest directory above it.
fn nearest(path: &Path) -> Result<PathBuf, ServiceError> {
    let found = path.ancestors().find_map(|path| path.canonicalize().ok());
    found
        .filter(|_| path.is_absolute())
        .ok_or_else(|| ServiceError::Path(path.to_owned()))
}

/// A path as one word of a unit file.
pub(super) fn quoted(path: &Path) -> Result<String, ServiceError> {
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
