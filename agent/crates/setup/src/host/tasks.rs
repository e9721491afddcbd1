//! How this machine performs and reverts each [`Task`].

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_app::compose::release::is_snapshot_outdated;
use basic_agent_backup::restore::Recovery;
use basic_agent_cluster::stores::databases::advice_for;
use basic_agent_mirror::system::{cron, services, timers};
use basic_agent_types::finding::Kind;
use basic_os::program::Program;
use basic_os::{atomic, paths};

use super::Host as _;
use super::real::RealHost;
use super::web_server;
use crate::apply::{checks, server_start, verify};
use crate::containers::{self, ProjectTakeover};
use crate::error::{Error, Result, about};
use crate::node::{NewNode, own_program};
use crate::plan::LocalRedis;
use crate::steps::{ManagedData, Reason, Role, Task};
use crate::systemd::service::{self, Service};
use crate::systemd::trial;
use crate::takeover::{self, Takeover};
use crate::{Operator, preflight, recover};

/// A little more than the unit's `TimeoutStopSec=`.
const STOP_MAX: Duration = Duration::from_secs(130);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// With these records, a later set-up would load the agent's outdated append-only file and settings.
const REDIS_RECORDS: [&str; 3] = [
    "basic-agent.json",
    "basic-agent-settings.json",
    "basic-agent-offset.json",
];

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
    /// The errors that the previous agent has reported.
    pub(crate) known: Vec<Kind>,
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
            known: Vec::new(),
        }
    }
}

pub(super) fn perform(
    host: &mut RealHost<'_, '_>,
    work: Option<&mut Work<'_>>,
    task: &Task,
) -> Result<()> {
    let unplanned = || Error::Failed("a step lacks what it needs; please report this".to_owned());
    // The host has no node yet.
    if let Task::Reproduce(piece) = task {
        return piece.perform(host.hold);
    }
    let work = work.ok_or_else(unplanned)?;
    let settings = &work.node.settings;
    match task {
        Task::InstallBinary { path } => install_binary(path).map_err(about(path)),
        Task::Reproduce(_) => unreachable!("it is done above"),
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
        Task::CopyImages { version, servers } => {
            containers::copy_images(settings)?;
            crate::apply::servers::check_images(settings, servers)?;
            version
                .as_ref()
                .map_or(Ok(()), |it| checks::version(settings, Some(it)))
        }
        Task::TryServer => {
            work.output.remark("trying a scratch database server");
            trial::run(host)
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
        Task::Restore {
            previous, further, ..
        } => {
            let recovery = work.recovery.ok_or_else(unplanned)?;
            recover::run(
                recovery,
                work.node,
                previous.as_deref(),
                further,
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
        Task::StopAgent => host.run(&["systemctl", "stop", service::UNIT]).map(drop),
        Task::AwaitAgent(goal) => {
            let is_recovery = work.recovery.is_some();
            verify::service(
                settings,
                work.began,
                *goal,
                &work.known,
                is_recovery,
                work.output,
            )
        }
        Task::ReloadAgent => activate(host, false),
        Task::RestartAgent => {
            work.began = SystemTime::now();
            activate(host, true)
        }
        Task::CheckServer(name) => {
            let further = settings.further_database(name).ok_or_else(unplanned)?;
            verify::database(&further, true, work.output)
                .map_err(|error| Error::Failed(advice_for(name, &error.with_causes())))
        }
        Task::AwaitServer { name, is_source } => {
            server_start::wait(settings, name, *is_source, work.began, work.output)
        }
        Task::CompareSites { visits } => crate::public::visits::compare(visits),
        Task::ReloadWebServer {
            unit,
            local,
            is_managed,
        } => web_server::reload(host, unit, local, !is_managed),
        Task::ConfirmStopped(_)
        | Task::Reconfigure { .. }
        | Task::RestoreWebServer { .. }
        | Task::ReturnPorts { .. }
        | Task::Protect { .. }
        | Task::ManageServer(_)
        | Task::ManageData(_) => Ok(()),
    }
}

pub(super) fn revert(
    host: &mut RealHost<'_, '_>,
    task: &Task,
    reason: Reason,
) -> Result<Vec<String>> {
    let done = |()| Vec::new();
    match (task, reason) {
        (Task::InstallBinary { path }, _) => host.remove(path).map(done),
        (Task::Reproduce(piece), _) => piece.clean_up().map(done),
        (Task::TryServer, _) => trial::clean_up(host).map(done),
        (Task::CreateAccount(account), Reason::Failure) => account.drop_all(true).map(done),
        // The account may own tables by now, and only the operator can say who is to get them.
        (Task::CreateAccount(account), Reason::Uninstall(Role::Writer)) => {
            Ok(note_failure(account.drop_all(true)))
        }
        // A server that the agent has run is stopped now.
        (Task::CreateAccount(account), Reason::Uninstall(Role::Standby)) => {
            let note = format!(
                "note: this host's outdated copy of the database still has the accounts {}",
                account.names()
            );
            Ok(Vec::from_iter(
                account.drop_all(false).is_err().then_some(note),
            ))
        }
        (Task::StopProcess { .. }, Reason::Uninstall(Role::Standby)) => Ok(Vec::new()),
        (Task::StopProcess { relaunch, .. }, _) => run_script(relaunch),
        (Task::TakeProject(project), Reason::Failure) => run_script(&project.reversal),
        (Task::TakeProject(project), Reason::Uninstall(Role::Writer)) => {
            host.reload(&project.up).map(done)
        }
        (Task::TakeProject(project), Reason::Uninstall(Role::Standby)) => {
            host.reload(&project.down).map(done)
        }
        (Task::Protect { reversal }, _) => run_script(reversal),
        (
            Task::Restore {
                release: Some(file),
                ..
            },
            _,
        ) => Ok(note_failure(release_database(file, None))),
        (Task::ManageData(data), Reason::Uninstall(Role::Writer)) => {
            check_redis_snapshot(data)?;
            release_data(host, data)?;
            release_schedules().map(done)
        }
        (Task::ManageData(data), Reason::Failure) if data.was_server => {
            let mut notes = note_failure(release_data(host, data));
            notes.extend(note_failure(release_schedules()));
            Ok(notes)
        }
        (Task::ManageData(data), _) if cron::has_gate() => {
            let mut notes = note_failure(release_data(host, data));
            notes.push(format!("note: cron starts no command on this host, because it has the cluster's crontabs. To use cron again, remove those, and the agent's lines in {}", cron::PAM_FILE));
            Ok(notes)
        }
        // The reason for a failed set-up may keep this from working too, and the server must run again all the same.
        (Task::ManageData(data), _) => Ok(note_failure(release_data(host, data))),
        (Task::ManageServer(name), _) => {
            host.run(&["systemctl", "stop", service::UNIT])?;
            let released = match name.as_str() {
                crate::configure::redis::NAME => release_redis(host),
                name => release_database(service::CONFIG.as_ref(), Some(name)),
            };
            Ok(note_failure(released))
        }
        (Task::RestoreWebServer { unit, .. }, _) => {
            web_server::reload(host, unit, &[], false).map(done)
        }
        (Task::Reconfigure { restarts }, _) => activate(host, *restarts).map(done),
        _ => Ok(Vec::new()),
    }
}

/// Lets cron, the team's timers and its services run without an agent. One's failure does not hold back the others.
fn release_schedules() -> Result<()> {
    let outcomes = [
        timers::set_gates(&Default::default()),
        services::release(),
        cron::remove_gate(),
    ];
    Ok(outcomes.into_iter().collect::<Result<(), _>>()?)
}

/// Makes the agent read its settings again. A stopped one has nothing to reload.
fn activate(host: &mut RealHost<'_, '_>, restarts: bool) -> Result<()> {
    if restarts {
        // An agent that has just failed with the new settings may have reached the limit on starts.
        let _ = host.run(&["systemctl", "reset-failed", service::UNIT]);
        // The start ends only when the node is ready, which may be never. The stop must be over when this returns, or the
        // node would still count as well while the next one restarts.
        let invocation = || basic_os::unit::property(service::UNIT, "InvocationID");
        let (previous, began) = (invocation().ok(), Instant::now());
        host.run(&["systemctl", "restart", "--no-block", service::UNIT])?;
        while invocation().ok() == previous {
            if began.elapsed() > STOP_MAX {
                return Err(Error::Failed(format!(
                    "the agent has not restarted within {STOP_MAX:?}"
                )));
            }
            sleep(POLL_INTERVAL);
        }
    } else if host.unit(service::UNIT)?.is_running {
        host.run(&[
            "systemctl",
            "kill",
            "--kill-who=main",
            "--signal=HUP",
            service::UNIT,
        ])?;
    }
    Ok(())
}

/// The agent keeps Redis's append-only file on. A plain server without that setting loads only the snapshot.
fn check_redis_snapshot(data: &ManagedData) -> Result<()> {
    let Some((redis, command)) = data
        .redis
        .as_ref()
        .and_then(|it| Some((it, it.command.as_ref()?)))
    else {
        return Ok(());
    };
    let file = command.get(1).filter(|it| !it.starts_with('-'));
    let text = file
        .map(|it| paths::read_to_string(it).map_err(about(it.as_ref())))
        .transpose()?;
    let lines = text
        .iter()
        .flat_map(|it| it.lines())
        .filter(|it| !it.trim_start().starts_with('#'));
    let words = lines
        .chain(command.iter().map(String::as_str))
        .flat_map(str::split_whitespace);
    let words = Vec::from_iter(words.map(|it| it.trim_matches(['-', '"', '\''])));
    let last = |name: &str| words.windows(2).rfind(|it| it[0] == name).map(|it| it[1]);
    let has_usual_name = last("dbfilename").is_none_or(|it| it == "dump.rdb");
    if last("appendonly") == Some("yes")
        || !has_usual_name
        || !is_snapshot_outdated(&redis.data_dir)
    {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "Redis has not saved its last writes in {}/dump.rdb, as after a crash; start the agent before you repeat this, or set `appendonly yes` in Redis's settings",
        redis.data_dir.display()
    )))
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
    let removed = basic_agent_site::helper::remove();
    if let Some(configuration) = &data.database {
        // One server's failure must not keep the others from being released.
        let names = data
            .further
            .iter()
            .map(|name| Some(name.as_str()))
            .chain([None]);
        let outcomes = Vec::from_iter(names.map(|name| release_database(configuration, name)));
        outcomes.into_iter().collect::<Result<()>>()?;
    }
    basic_agent_mirror::node::helper::remove_traces()?;
    removed
        .map_err(|error| Error::Failed(format!("cannot remove the rules of passthrough: {error}")))
}

/// Removes what the agent with this configuration file has added to the database, or to the named further one.
fn release_database(configuration: &Path, name: Option<&str>) -> Result<()> {
    let mut agent = own_program().map_err(about("/proc/self/exe".as_ref()))?;
    agent
        .args(["database", "uninstall", "--config"])
        .arg(configuration)
        .args(name.map(|name| format!("--name={name}")));
    let failed = |error| {
        Error::Failed(format!(
            "`basic-agent database uninstall` has failed: {error}"
        ))
    };
    agent.run().map(drop).map_err(failed)
}

/// Removes what the agent has added to the Redis of its settings.
fn release_redis(host: &mut RealHost<'_, '_>) -> Result<()> {
    let Some(redis) = crate::node::existing(service::CONFIG.as_ref())?
        .config
        .redis
    else {
        return Ok(());
    };
    remove_redis_records(host, &redis.data_dir)?;
    redis
        .socket
        .iter()
        .try_for_each(|socket| host.remove(socket))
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
