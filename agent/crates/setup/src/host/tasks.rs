//! How this machine performs and reverts each [`Task`].

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::SystemTime;

use basic_agent_backup::restore::Recovery;
use basic_os::program::Program;
use basic_os::{atomic, paths};

use super::Host as _;
use super::real::RealHost;
use crate::apply::verify;
use crate::containers::{self, ProjectTakeover};
use crate::error::{Error, Result, about};
use crate::node::{NewNode, own_program};
use crate::plan::LocalRedis;
use crate::steps::{ManagedData, Reason, Task};
use crate::systemd::service::{self, Service};
use crate::takeover::{self, Takeover};
use crate::{Operator, preflight, recover};

/// With these records, a later set-up would load the agent's outdated append-only file and settings.
const REDIS_RECORDS: [&str; 2] = ["basic-agent.json", "basic-agent-settings.json"];

/// What the tasks need besides their own data. None of it is written to the journal.
pub(crate) struct Work<'a> {
    pub(crate) node: &'a NewNode,
    pub(crate) output: &'a mut dyn Operator,
    pub(crate) service: Option<&'a Service>,
    pub(crate) redis: Option<&'a LocalRedis>,
    pub(crate) project: Option<&'a ProjectTakeover>,
    /// What is left for the agent's first start.
    pub(crate) takeover: Option<&'a Takeover>,
    pub(crate) recovery: Option<&'a Recovery>,
    /// The owners of a project's directories on the cluster's other hosts.
    pub(crate) volumes: BTreeMap<String, (u32, u32, u32)>,
    /// When the agent was started.
    pub(crate) began: SystemTime,
}

impl<'a> Work<'a> {
    pub(crate) fn new(node: &'a NewNode, output: &'a mut dyn Operator) -> Self {
        Self {
            node,
            output,
            service: None,
            redis: None,
            project: None,
            takeover: None,
            recovery: None,
            volumes: BTreeMap::new(),
            began: SystemTime::now(),
        }
    }
}

pub(super) fn perform(
    host: &mut RealHost<'_, '_>,
    work: Option<&mut Work<'_>>,
    task: &Task,
) -> Result<()> {
    let unplanned = || Error::Failed("a step lacks what it needs; please report this".to_owned());
    let work = work.ok_or_else(unplanned)?;
    let settings = &work.node.settings;
    match task {
        Task::InstallBinary { path } => install_binary(path).map_err(about(path)),
        Task::CreateServiceUser => crate::systemd::installation::create_default_user(),
        Task::CreateContainers => containers::create(settings),
        Task::SetVolumeOwners => containers::set_owners(settings, &work.volumes),
        Task::CreateAccount(account) => account.create(),
        Task::CheckNode { is_first } => {
            preflight::check_paths(settings, work.output)?;
            // A project's server has been asked in its container.
            if (settings.compose.as_ref()).is_some_and(|it| it.database.is_some()) {
                return Ok(());
            }
            verify::database(settings, *is_first, work.output)
        }
        Task::HandOverFiles => work
            .service
            .ok_or_else(unplanned)?
            .hand_over_files(work.output),
        Task::ConfirmStopped(main) if main.is_alive() => Err(Error::Failed(format!(
            "{main} still runs after its unit has stopped"
        ))),
        Task::StopProcess { process, .. } => {
            takeover::stop(process).map_err(|error| Error::Failed(error.to_string()))
        }
        Task::TakeProject(_) => work.project.ok_or_else(unplanned)?.run(settings),
        Task::SaveRedis { data_dir } => {
            remove_redis_records(host, data_dir)?;
            work.redis.ok_or_else(unplanned)?.save()
        }
        Task::LeaveWork { .. } => {
            let data_dir = &settings.node.data_dir;
            (work.takeover.ok_or_else(unplanned)?.write(data_dir)).map_err(about(data_dir))
        }
        Task::Restore { previous, .. } => {
            let recovery = work.recovery.ok_or_else(unplanned)?;
            recover::run(
                recovery,
                work.node,
                previous.as_deref(),
                host.input()?,
                work.output,
            )
        }
        Task::StartAgent => {
            work.output
                .remark("starting the service; `journalctl -u basic-agent` has its log");
            work.began = SystemTime::now();
            host.run(&["systemctl", "restart", "--no-block", service::UNIT])
                .map(drop)
        }
        Task::AwaitAgent(goal) => verify::service(settings, work.began, *goal, work.output),
        Task::ConfirmStopped(_) | Task::Protect { .. } | Task::ManageData(_) => Ok(()),
    }
}

pub(super) fn revert(
    host: &mut RealHost<'_, '_>,
    task: &Task,
    _reason: Reason,
) -> Result<Vec<String>> {
    match task {
        Task::InstallBinary { path } => host.remove(path).map(|()| Vec::new()),
        Task::CreateAccount(account) => account.drop_all().map(|()| Vec::new()),
        Task::StopProcess { relaunch, .. } => run_script(relaunch),
        Task::TakeProject(project) => run_script(&project.reversal),
        Task::Protect { reversal } => run_script(reversal),
        Task::Restore { release, .. } => Ok(note_failure(
            release.as_deref().map_or(Ok(()), release_database),
        )),
        // The reason for the failure may keep this from working too, and the server must run again all the same.
        Task::ManageData(data) => Ok(note_failure(release_data(host, data))),
        _ => Ok(Vec::new()),
    }
}

fn note_failure(outcome: Result<()>) -> Vec<String> {
    Vec::from_iter(
        outcome
            .err()
            .map(|error| format!("warning: {}", error.with_causes())),
    )
}

/// Makes the servers' data that of plain servers again. The agent has been stopped.
fn release_data(host: &mut RealHost<'_, '_>, data: &ManagedData) -> Result<()> {
    // The unit would be listed as failed even after its file is gone. This fails for one that is not loaded.
    let _ = host.run(&["systemctl", "reset-failed", service::UNIT]);
    if let Some(redis) = &data.redis {
        remove_redis_records(host, &redis.data_dir)?;
        // In /tmp, Redis could not replace a socket of root's.
        redis.socket.iter().try_for_each(|it| host.remove(it))?;
    }
    data.database.as_deref().map_or(Ok(()), release_database)
}

/// Removes what the agent with this configuration file has added to the database.
fn release_database(configuration: &Path) -> Result<()> {
    let mut agent = own_program().map_err(about("/proc/self/exe".as_ref()))?;
    agent
        .args(["database", "uninstall", "--config"])
        .arg(configuration);
    let failed = |error| {
        Error::Failed(format!(
            "`basic-agent database uninstall` has failed: {error}"
        ))
    };
    agent.run().map(drop).map_err(failed)
}

fn remove_redis_records(host: &mut RealHost<'_, '_>, data_dir: &Path) -> Result<()> {
    (REDIS_RECORDS.iter()).try_for_each(|name| host.remove(&data_dir.join(name)))
}

/// Returns the lines of its output. The script may hold secrets, so it is no argument.
fn run_script(script: &str) -> Result<Vec<String>> {
    let mut shell = Program::new("sh");
    let script = format!("{{ :\n{script}\n}} </dev/null\n");
    let output = shell.directory("/").feed(script.as_bytes());
    let output = output.map_err(|error| Error::Failed(error.to_string()))?;
    Ok(output.lines().map(str::to_owned).collect())
}

fn install_binary(path: &Path) -> io::Result<()> {
    paths::create_dir_all(atomic::directory_of(path), 0o755)?;
    let mut draft = atomic::draft(&path.with_added_extension("new"))?;
    io::copy(
        &mut File::open(basic_os::process::own_binary()?)?,
        &mut draft,
    )?;
    (draft.as_file()).set_permissions(Permissions::from_mode(0o755))?;
    atomic::persist(draft, path)
}
