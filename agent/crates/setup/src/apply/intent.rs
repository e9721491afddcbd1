//! What a set-up is to achieve on this host, as plain data. `sequence` turns it into steps.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use basic_agent_app::compose::server::Server;
use basic_agent_backup::restore::Purpose;
use basic_agent_config::Installation;
use basic_agent_mirror::inspect::account::Account;
use basic_os::host::process::Process;

use crate::configure::change::NamedAccess;
use crate::error::Result;
use crate::node::NewNode;
use crate::plan::{AgentAccount, Origin, Plan, Request};
use crate::steps::{CommentOut, Goal, ManagedData, Project, Step};
use crate::systemd::host_file::{Content, HostFile};
use crate::systemd::service::{Service, ServiceFiles};
use crate::systemd::units;
use crate::takeover::{self, Takeover};
use crate::{containers, recover};

#[derive(Debug, Default)]
pub(crate) struct Intent {
    /// The node founds a cluster with this host's data.
    pub(crate) is_first: bool,
    pub(crate) checks: bool,
    /// The agent's own.
    pub(crate) data_dir: PathBuf,
    /// The settings and the secrets.
    pub(crate) node_files: Vec<HostFile>,
    /// An app that has never run on this host has not created its directories.
    pub(crate) directories: Vec<NewDirectory>,
    /// One for each database server that lacks the agent's.
    pub(crate) accounts: Vec<AgentAccount>,
    pub(crate) crontab: Vec<CommentOut>,
    /// The units of the services and the app, each after the sockets or the timer that would start it.
    pub(crate) app_units: Vec<String>,
    pub(crate) server_units: Vec<String>,
    /// The app's main process, if stopping its unit should end that.
    pub(crate) main_process: Option<Process>,
    /// The processes without a unit that stop now, each with the command that starts it again.
    pub(crate) processes: Vec<(Process, String)>,
    pub(crate) has_project: bool,
    /// The Compose project, if it is taken over now.
    pub(crate) project: Option<Project>,
    /// The version of the cluster's database server, if the host joins one that has said it.
    pub(crate) version: Option<String>,
    /// What that cluster's servers require, by their tables in the settings.
    pub(crate) servers: BTreeMap<String, super::servers::Requirements>,
    /// The directory of a running Redis.
    pub(crate) redis_dir: Option<PathBuf>,
    /// The plan's lines about what the agent does at its first start.
    pub(crate) first_start: Vec<String>,
    /// The steps that write and check the web server's files, and the one that makes it use them.
    pub(crate) site: Vec<Step>,
    pub(crate) site_reload: Option<Step>,
    /// The steps that give existing directories the cluster's permissions.
    pub(crate) access: Vec<Step>,
    /// The steps that copy the scripts of deployments and jobs.
    pub(crate) scripts: Vec<Step>,
    /// With `--recover`, the steps that fill the node.
    pub(crate) recovery: Vec<Step>,
    pub(crate) service: Option<ServiceIntent>,
}

#[derive(Clone, Debug)]
pub(crate) struct NewDirectory {
    pub(crate) path: PathBuf,
    /// The user and the group. `None` means those of the directory above.
    pub(crate) owner: Option<(u32, u32)>,
    /// `None` lets everybody read it.
    pub(crate) mode: Option<u32>,
}

/// The part that `--service` adds.
#[derive(Debug)]
pub(crate) struct ServiceIntent {
    pub(crate) files: ServiceFiles,
    pub(crate) data: ManagedData,
    /// The agent is to run a database server that is installed on the host, which is tried first.
    pub(crate) tries_server: bool,
    pub(crate) goal: Goal,
}

impl Intent {
    /// Gives the directories the group and the mode that a member's have, where they get the same owner.
    pub(super) fn follow_access(
        &mut self,
        node: &NewNode,
        theirs: &BTreeMap<String, NamedAccess>,
    ) -> Result<()> {
        for (name, path) in &node.settings.directories.paths {
            let own = self.directories.iter_mut().find(|it| it.path == *path);
            let Some((own, access)) = own.zip(theirs.get(&name.to_string())) else {
                continue;
            };
            let app_user = own.owner.map(|(user, _)| user);
            if let Ok(owner) = access.resolve(path)
                && app_user == Some(owner.0)
            {
                (own.owner, own.mode) = (Some(owner), Some(access.mode));
            }
            // A project's volumes get their owners once its containers exist.
            if !self.has_project {
                self.access
                    .extend(super::access::steps(path, access, app_user)?);
            }
        }
        Ok(())
    }

    /// `later` is what is left for the agent's first start.
    pub(super) fn of(
        request: &Request,
        plan: &Plan,
        node: &NewNode,
        service: Option<&Service>,
        later: &Takeover,
    ) -> Result<Self> {
        let settings = &node.settings;
        let is_first = matches!(request.origin, Origin::App);
        let own_units = settings.process.unit.as_deref().map(units::with_sockets);
        let now = plan
            .processes
            .iter()
            .filter(|it| !later.processes.contains(it));
        let project = plan.project.as_ref().filter(|_| later.project.is_none());
        let crontab = plan.crontab.iter().map(|line| CommentOut {
            file: line.file.clone(),
            number: line.number,
            text: line.text.clone(),
        });
        let recovery = request.recovery().map(|it| recover::steps(it, node));
        Ok(Self {
            is_first,
            checks: request.checks,
            data_dir: plan.data_dir.clone(),
            node_files: node_files(request, plan, node)?,
            directories: new_directories(request, plan, node),
            access: Vec::new(),
            scripts: Vec::new(),
            accounts: plan.accounts.clone(),
            crontab: crontab.collect(),
            app_units: [plan.service_units.clone(), own_units.unwrap_or_default()].concat(),
            server_units: plan.server_units.clone(),
            main_process: plan.in_unit.clone(),
            processes: now.map(|it| (it.clone(), takeover::relaunch(it))).collect(),
            has_project: settings.compose.is_some(),
            project: project.map(|it| Project {
                lines: project_lines(node, ""),
                reversal: it.reversal(settings),
                ..Project::default()
            }),
            version: None,
            servers: BTreeMap::new(),
            redis_dir: plan.redis.as_ref().map(|it| it.data_dir.clone()),
            first_start: first_start_lines(request, node, later),
            site: plan.site.early.clone(),
            site_reload: plan.site.reload.clone(),
            recovery: recovery.transpose()?.unwrap_or_default(),
            service: service.map(|it| ServiceIntent {
                files: it.files.clone(),
                data: ManagedData::of(node),
                tries_server: request.checks
                    && settings.database.server.is_some()
                    && settings
                        .compose
                        .as_ref()
                        .is_none_or(|it| it.database.is_none()),
                goal: goal(request, plan, node),
            }),
        })
    }

    /// Every file that is to be written.
    pub(super) fn files(&self) -> impl Iterator<Item = &HostFile> {
        let service = self.service.iter().flat_map(|it| it.files.all());
        self.node_files.iter().chain(service)
    }
}

/// The directories of the app's data that the set-up creates if they are missing.
pub(super) fn new_directories(request: &Request, plan: &Plan, node: &NewNode) -> Vec<NewDirectory> {
    if matches!(request.origin, Origin::App) {
        return Vec::new();
    }
    let settings = &node.settings;
    let beside_database = settings.database.sqlite_file().and_then(Path::parent);
    let wanted = settings.directories.paths.values().map(PathBuf::as_path);
    let new = |path: &Path| {
        let owner = plan.owner_of(path).and_then(Account::find);
        NewDirectory {
            path: path.to_owned(),
            owner: owner.map(|it| (it.user, it.group)),
            mode: None,
        }
    };
    wanted.chain(beside_database).map(new).collect()
}

/// The users who will own those directories, for [`Service::plan_with`].
pub(crate) fn future_owners(directories: &[NewDirectory]) -> BTreeMap<PathBuf, Option<u32>> {
    let owned = |it: &NewDirectory| (it.path.clone(), it.owner.map(|(user, _)| user));
    directories.iter().map(owned).collect()
}

fn node_files(request: &Request, plan: &Plan, node: &NewNode) -> Result<Vec<HostFile>> {
    let mut installation = plan.installation.clone();
    if matches!(request.origin, Origin::App) {
        installation.volumes = containers::owners(&node.settings);
    }
    let installation =
        serde_json::to_string(&installation).map_err(|it| crate::Error::Other(Box::new(it)))?;
    let mut files = Vec::new();
    if let Some(old) = crate::systemd::host_file::read(&node.file)? {
        files.push(HostFile::of_node(
            node.file.with_added_extension("old"),
            old,
        ));
    }
    files.push(HostFile {
        purpose: Some(String::new()),
        ..HostFile::of_node(&node.file, node.loaded.to_file())
    });
    files.push(HostFile::of_node(
        Installation::file_in(&plan.data_dir),
        installation,
    ));
    files.extend(
        plan.secrets
            .iter()
            .map(|(path, text)| HostFile::of_node(path, text)),
    );
    // The settings that `uninstall` has kept are the node's again.
    files.extend(request.kept.as_ref().map(|_| HostFile {
        content: Content::Nothing,
        ..HostFile::of_node(crate::uninstall::KEPT_SETTINGS, "")
    }));
    Ok(files)
}

fn goal(request: &Request, plan: &Plan, node: &NewNode) -> Goal {
    match (&request.origin, request.purpose()) {
        (Origin::App, _) => Goal::Serving {
            front_page_works: plan.front_page_works,
        },
        (_, Some(Purpose::StandbySite)) => Goal::Responding,
        // The app had to be stopped for the recovery, and only the operator can start it.
        (_, Some(_)) if !recover::launches_app(node) => Goal::ReadyWithoutApp,
        _ => Goal::Ready,
    }
}

fn project_lines(node: &NewNode, when: &str) -> Vec<String> {
    let Some(compose) = &node.settings.compose else {
        return Vec::new();
    };
    let file = compose.directory.join(&compose.override_file);
    let mut lines = vec![format!(
        "write {}, and create the project's containers anew{when}; the agent decides where they run",
        file.display()
    )];
    lines.extend(Server::all(&node.settings).into_iter().map(|it| {
        format!(
            "move the data of {} to {}{when}; the agent runs the server from its image",
            it.service,
            it.data_dir.display()
        )
    }));
    lines
}

fn first_start_lines(request: &Request, node: &NewNode, later: &Takeover) -> Vec<String> {
    let when = if request.is_service || request.recovery().is_some() {
        ""
    } else {
        " when the agent first starts"
    };
    let stop = |process| format!("stop {process}{when}; the agent launches it from then on");
    let mut lines = Vec::from_iter(later.processes.iter().map(stop));
    if later.project.is_some() {
        lines.extend(project_lines(node, when));
    }
    if later.sets_aside {
        let saved = Takeover::saved_in(&node.settings.node.data_dir);
        lines.push(format!(
            "move this host's own files in those paths to {}{when}, and copy the cluster's",
            saved.display()
        ));
    }
    let database = &node.settings.database;
    if database.auto_adopt && database.sqlite_file().is_none() {
        lines.push(format!(
            "save this host's own database{when}, and copy the cluster's"
        ));
    }
    lines
}
