//! Shows a plan, asks, and carries it out.

mod bystanders;
mod crontab;
mod targets;
mod verify;

use std::fs::{self, DirBuilder};
use std::io::{IsTerminal as _, stdin};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::SystemTime;

use crate::inspect::app::Hidden;
use crate::inspect::coverage::Inspector;
use crate::inspect::process::Process;
use crate::inspect::roots::Account;
use basic_agent_backup::continuous::Location;
use basic_agent_backup::restore::{Purpose, Recovery};
use basic_agent_compose::server::Server;
use basic_agent_config::Installation;
use basic_agent_config::{DatabaseSettings, Settings};
use basic_membership::replace::replace;
use basic_os::paths::{self, Owner};

use crate::error::{Error, Result, about, refuse};
use crate::node::{NewNode, quoted, uninstall_database};
use crate::plan::{self, Origin, Plan, Request, launch};
use crate::systemd::service::{self, Service};
use crate::systemd::units;
use crate::takeover::Takeover;
use crate::undo::{Undo, line};
use crate::{Operator, block_on, containers, preflight, recover, shown};

/// A confirmed plan that is being carried out.
pub struct Chores {
    plan: Plan,
    undo: Undo,
    /// The units of the services and the app, with their sockets, timers and targets.
    app_units: Vec<String>,
    /// Other units that stop with those or with the servers'.
    bystanders: Vec<String>,
    takeover: Takeover,
    is_first: bool,
    recovery: Option<Box<Recovery>>,
}

/// Plans the node, asks, and makes the changes that leave the app running.
pub fn prepare(
    request: Request,
    mut undo: Undo,
    output: &mut dyn Operator,
) -> Result<(NewNode, Chores)> {
    if request.recovery().is_some() {
        let data_dir = request
            .value("node.data_dir")
            .unwrap_or(crate::node::DATA_DIR_DEFAULT);
        crate::replaced::set_aside(data_dir.as_ref(), &mut undo, output)?;
    }
    let (plan, node) = plan::decide(&request)?;
    let chores = Chores::begin(request, plan, &node, undo, output)?;
    Ok((node, chores))
}

impl Chores {
    /// Makes the changes that leave the app running.
    fn begin(
        request: Request,
        mut plan: Plan,
        node: &NewNode,
        undo: Undo,
        output: &mut dyn Operator,
    ) -> Result<Self> {
        let settings = &node.settings;
        let is_first = matches!(request.origin, Origin::App);
        match Inspector::of(settings.clone()).inspect() {
            Ok(findings) => findings
                .iter()
                .for_each(|left| plan.note(format!("{}: {}", left.fact, left.next))),
            Err(error @ Hidden::Engine(_)) if is_first => {
                plan.note(format!("the app was not inspected, because {error}"));
            }
            // The plan has said so already.
            Err(_) => {}
        }
        let own = settings.peer.advertised(settings.peer.listen);
        if own.ip().is_loopback() {
            plan.note(format!("other hosts cannot reach this node at {own}; for that, give --advertise ADDRESS:9400"));
        }
        let peers = format!("{own} for other nodes");
        let proxy = settings.proxy.listen;
        plan.found(
            "agent",
            format!("{peers}, and {proxy} for clients"),
            "--advertise and --proxy-listen",
        );
        plan.show(output);
        crate::platform::check(settings, request.is_service, output)?;
        let service_files = request.is_service.then(|| Service::preview(settings));
        let service_files = service_files.transpose()?.unwrap_or_default();
        let has_data =
            !settings.directories.paths.is_empty() || settings.database.sqlite_file().is_some();
        let takeover = Takeover {
            processes: plan.processes.clone(),
            project: plan.project.clone(),
            sets_aside: !is_first
                && has_data
                && !request
                    .recovery()
                    .is_some_and(|it| recover::is_standby_site_again(it, node)),
        };
        let own = settings.process.unit.as_deref().map(units::with_sockets);
        let mut app_units = [plan.service_units.clone(), own.unwrap_or_default()].concat();
        app_units.extend(targets::find(&app_units, &plan.server_units));
        let bystanders = bystanders::find(&app_units, &plan.server_units)?;
        if let Some(recovery) = request.recovery() {
            if let Some(unit) = (app_units.iter().chain(&plan.server_units)).next()
                && !request.is_service
            {
                let what = format!("{unit} must not run during the recovery");
                return Err(refuse(what, "give --service"));
            }
            recover::check_host(node, &plan)?;
            check_purpose(recovery, &request, &plan, node)?;
            if keeps_place(recovery, node) {
                block_on(recovery.require_silence())??;
            }
        }
        let mut this = Self {
            plan,
            undo,
            app_units,
            bystanders,
            takeover,
            is_first,
            recovery: None,
        };
        if request.checks {
            preflight::check_ports(&node.settings, output)?;
        }
        this.confirm(&request, node, service_files, output)?;

        this.write_files(node)?;
        if let Some(account) = &this.plan.account {
            account.create(&mut this.undo)?;
        }
        if request.checks {
            preflight::check_paths(&node.settings, output)?;
            // A project's server has been asked in its container, and has no copy of its image yet.
            if node
                .settings
                .compose
                .as_ref()
                .is_none_or(|it| it.database.is_none())
            {
                verify::database(&node.settings, is_first, output)?;
            }
        }
        if let Origin::Backup(recovery) = request.origin {
            this.recovery = Some(recovery);
        }
        Ok(this)
    }

    fn confirm(
        &self,
        request: &Request,
        node: &NewNode,
        service_files: Vec<String>,
        output: &mut dyn Operator,
    ) -> Result<()> {
        let mut steps = vec![format!("write {}", node.file.display())];
        steps.extend(service_files);
        let account = self.plan.account.iter();
        steps.extend(account.map(|it| {
            format!(
                "create the database administrator {} for the agent",
                it.name
            )
        }));
        let when = if request.is_service || request.recovery().is_some() {
            ""
        } else {
            " when the agent first starts"
        };
        if request.is_service {
            let app = self.app_units.iter();
            let server = self.plan.server_units.iter();
            steps.extend(
                app.map(|unit| format!("stop and disable {unit}; the agent decides where it runs")),
            );
            steps.extend(
                server.map(|unit| format!("stop and mask {unit}; the agent runs the server")),
            );
            let lines = self.plan.crontab.iter();
            steps.extend(lines.map(|it| format!("comment out {}; a job replaces it", it.place())));
            let others = self.bystanders.iter();
            let others = others.filter(|_| request.purpose() != Some(Purpose::StandbySite));
            steps.extend(others.map(|unit| {
                format!("start {unit} again, which stops with a unit that it requires")
            }));
        }
        let processes = self.takeover.processes.iter();
        steps
            .extend(processes.map(|process| {
                format!("stop {process}{when}; the agent launches it from then on")
            }));
        if let Some(compose) = &node.settings.compose {
            let file = compose.directory.join(&compose.override_file);
            steps.push(format!("write {}, and create the project's containers anew{when}; the agent decides where they run", file.display()));
            let servers = Server::all(&node.settings).into_iter();
            steps.extend(servers.map(|it| {
                format!(
                    "move the data of {} to {}{when}; the agent runs the server from its image",
                    it.service,
                    it.data_dir.display()
                )
            }));
        }
        let saved = Takeover::saved_in(&self.plan.data_dir);
        if self.takeover.sets_aside {
            steps.push(format!(
                "move this host's own files in those paths to {}{when}, and copy the cluster's",
                saved.display()
            ));
        }
        if node.settings.database.auto_adopt() && node.settings.database.sqlite_file().is_none() {
            steps.push(format!(
                "save this host's own database{when}, and copy the cluster's"
            ));
        }
        if let Some(recovery) = request.recovery() {
            steps.extend(recovery_step(&node.settings.database));
            let redis = node.settings.redis.iter();
            steps.extend(redis.map(|it| format!("set {} aside", it.data_dir.display())));
            if recovery.purpose == Purpose::StandbySite {
                let place = &recovery.location;
                steps.push(format!(
                    "follow the backups in {place}, and run no app until a promotion"
                ));
            } else {
                steps.push(format!("restore {}", recovery.backup.display()));
                let moment = recovery.moment.iter();
                steps
                    .extend(moment.map(|it| format!("take the database and the files as of {it}")));
            }
            if keeps_place(recovery, node) {
                let place = &recovery.location;
                steps.push(format!(
                    "store backups in {place}, in the lost cluster's stead"
                ));
            }
        }
        if request.is_service {
            steps.push("enable and start basic-agent.service".to_owned());
        }
        output.remark("To do:");
        steps
            .iter()
            .for_each(|step| output.remark(&format!("  - {}", shown(step))));
        if request.is_confirmed {
            Ok(())
        } else if !stdin().is_terminal() {
            Err(refuse(
                "there is no terminal to ask on",
                "check the above, and repeat with --yes",
            ))
        } else if output.confirms() {
            Ok(())
        } else {
            Err(refuse(
                "that was not confirmed",
                "flags override what was found; see --help",
            ))
        }
    }

    fn write_files(&mut self, node: &NewNode) -> Result<()> {
        let file = &node.file;
        let data_dir = &self.plan.data_dir;
        self.undo.preserve(file)?;
        if !data_dir.try_exists().map_err(about(data_dir))? {
            self.undo.push(format!("rm -rf {}", quoted(data_dir)))?;
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(data_dir)
                .map_err(about(data_dir))?;
        } else if paths::read_dir(data_dir)
            .map_err(about(data_dir))?
            .next()
            .is_none()
        {
            self.undo
                .push(format!("find {} -mindepth 1 -delete", quoted(data_dir)))?;
        }
        let mut installation = self.plan.installation.clone();
        if self.is_first {
            installation.volumes = containers::owners(&node.settings);
        }
        let installation = serde_json::to_string(&installation).unwrap_or_default();
        let installation = (Installation::file_in(data_dir), installation);
        for (path, content) in self.plan.secrets.iter().chain([&installation]) {
            self.undo.preserve(path)?;
            replace(path, content.as_bytes()).map_err(about(path))?;
        }
        if !self.is_first {
            containers::create(&node.settings)?;
        }
        self.create_directories(&node.settings)?;
        containers::set_owners(&node.settings, &self.plan.installation.volumes)
    }

    /// An app that has never run on this host has not created them.
    fn create_directories(&mut self, settings: &Settings) -> Result<()> {
        let beside_database = settings
            .database
            .sqlite_file()
            .and_then(|file| Some(file.parent()?.to_owned()));
        let wanted = settings.directories.paths.values().chain(&beside_database);
        for directory in wanted.filter(|_| !self.is_first) {
            let owner = self.plan.owner_of(directory).and_then(Account::find);
            let owner = owner.map(|Account { user, group, .. }| Owner { user, group });
            let missing = Vec::from_iter(directory.ancestors().take_while(|path| !path.exists()));
            for path in missing.into_iter().rev() {
                self.undo.push(format!("rmdir {}", quoted(path)))?;
                paths::create_dir_all_for(path, owner).map_err(about(path))?;
            }
        }
        Ok(())
    }

    /// Hands the app to the agent. The configuration file must have been written.
    pub fn finish(
        mut self,
        node: &NewNode,
        service: Option<Service>,
        output: &mut dyn Operator,
    ) -> Result<(), Error> {
        let Some(service) = service else {
            self.recover(node, output)?;
            return self.leave_to_operator(output);
        };
        service.provide(Some(&mut self.undo))?;
        let servers = self.plan.server_units.iter();
        let servers = Vec::from_iter(
            servers.map(|unit| (unit.clone(), units::is_required(unit, &self.app_units))),
        );
        for line in &self.plan.crontab {
            crontab::disable(line, &mut self.undo)?;
        }
        for unit in &self.app_units {
            units::disable(unit, &mut self.undo)?;
        }
        if let Some(main) = self.plan.in_unit.as_ref().filter(|main| main.is_alive()) {
            return Err(Error::Failed(format!(
                "{main} still runs after its unit has stopped"
            )));
        }
        if self.is_first {
            for process in std::mem::take(&mut self.takeover.processes) {
                stop(&process, &mut self.undo)?;
            }
        }
        self.take_project(node)?;
        if let Some(redis) = &self.plan.redis {
            redis.save(&mut self.undo)?;
        }
        for (unit, is_required) in servers {
            units::mask(&unit, is_required, &mut self.undo)?;
        }
        self.takeover
            .write(&self.plan.data_dir)
            .map_err(about(&self.plan.data_dir))?;
        // The app had to be stopped for the recovery.
        let is_standby_site =
            (self.recovery.as_ref()).is_some_and(|it| it.purpose == Purpose::StandbySite);
        let awaits_operator = self.recovery.is_some() && !recover::launches_app(node);
        self.recover(node, output)?;
        self.undo.push(uninstall(node)?)?;
        service.install(output)?;
        output.remark("starting the service; `journalctl -u basic-agent` has its log");
        let began = SystemTime::now();
        let start = ["systemctl", "restart", "--no-block", service::UNIT];
        if self.is_first {
            self.undo.run(&start)?;
            start_bystanders(&self.bystanders, node, began)?;
            verify::service(
                &node.settings,
                began,
                Some(self.plan.front_page_works),
                true,
            )?;
            self.undo.commit()?;
        } else {
            // Once it has started, the node is a member, and only the cluster can undo that.
            self.undo.commit()?;
            service::run(&start)?;
            if is_standby_site {
                for unit in &self.bystanders {
                    output.remark(&format!("start {} after the promotion", shown(unit)));
                }
                return verify::standby_site(&node.settings, began);
            }
            start_bystanders(&self.bystanders, node, began)?;
            verify::service(&node.settings, began, None, !awaits_operator)?;
        }
        if awaits_operator {
            output.remark("start the app now; the agent does not launch it");
        }
        output.remark("the node is ready; check the cluster with `basic-agent status`");
        Ok(())
    }

    /// With `--recover`, fills the node. That does the work for the first start too.
    fn recover(&mut self, node: &NewNode, output: &mut dyn Operator) -> Result<()> {
        let Some(recovery) = self.recovery.take() else {
            return Ok(());
        };
        self.take_project(node)?;
        let mut takeover = std::mem::take(&mut self.takeover);
        for process in std::mem::take(&mut takeover.processes) {
            stop(&process, &mut self.undo)?;
        }
        let data_dir = &self.plan.data_dir;
        takeover.write(data_dir).map_err(about(data_dir))?;
        recover::run(&recovery, node, &mut self.undo, output)?;
        if keeps_place(&recovery, node) {
            block_on(recovery.release())??;
        }
        Ok(())
    }

    fn take_project(&mut self, node: &NewNode) -> Result<()> {
        let Some(project) = self.takeover.project.take() else {
            return Ok(());
        };
        self.undo.push(project.reversal(&node.settings))?;
        project.run(&node.settings)
    }

    fn leave_to_operator(self, output: &mut dyn Operator) -> Result<()> {
        self.takeover
            .write(&self.plan.data_dir)
            .map_err(about(&self.plan.data_dir))?;
        let app = line(&self.app_units);
        let server = line(&self.plan.server_units);
        if !app.is_empty() || !server.is_empty() || !self.plan.crontab.is_empty() {
            output.remark("before you start the agent, as root, run what --service would have:");
        }
        if !app.is_empty() {
            output.remark(&format!("  systemctl disable --now {app}"));
        }
        if self.plan.redis.is_some() {
            output.remark("  redis-cli SAVE    # with its port and password, if Redis does not save when it stops");
        }
        if !server.is_empty() {
            output.remark(&format!(
                "  systemctl stop {server}\n  systemctl mask {server}"
            ));
        }
        for line in &self.plan.crontab {
            output.remark(&format!("  # comment out {}", shown(&line.place())));
        }
        if !self.bystanders.is_empty() {
            let others = line(&self.bystanders);
            output.remark(&format!("those stop {others} too. Once the agent runs, remove the requirement from each, and start it again"));
        }
        self.undo.commit()
    }
}

/// They need the database, and the app's health may need them.
fn start_bystanders(units: &[String], node: &NewNode, began: SystemTime) -> Result<()> {
    if !units.is_empty() {
        verify::service(&node.settings, began, None, false)?;
    }
    for unit in units {
        service::run(&["systemctl", "start", "--", unit])?;
    }
    Ok(())
}

/// Refuses a rehearsal or a standby site that would act beside the cluster of the backup, or could not follow it.
fn check_purpose(
    recovery: &Recovery,
    request: &Request,
    plan: &Plan,
    node: &NewNode,
) -> Result<()> {
    let settings = &node.settings;
    let is_shared = matches!(settings.database, DatabaseSettings::Shared { .. });
    let refusal = match (recovery.purpose, plan.crontab.first()) {
        (Purpose::Replacement, _) => return Ok(()),
        (_, Some(line)) if !request.is_service => refuse(
            format!("{} would run on this host too", line.place()),
            "comment it out, or give --service",
        ),
        (Purpose::StandbySite, _) if !recovery.is_continuous() => refuse(
            format!(
                "the cluster stores no continuous backup in {}",
                recovery.location
            ),
            "run `basic-agent backup setup` on it, or set [backup] continuous there",
        ),
        (Purpose::Rehearsal, _) if has_same_place(recovery, node) => refuse(
            "a rehearsal must not store backups in the cluster's place",
            "leave out backup.url and backup.dir",
        ),
        (Purpose::Rehearsal, _) if !settings.node.is_rehearsal() => refuse(
            "--label would remove the label that marks a rehearsal",
            "leave it out",
        ),
        (Purpose::Rehearsal, _) if is_shared && !request.has("database.url") => refuse(
            "the rehearsal would use the cluster's shared database",
            "give it another with --database URL, and configure this host's app for that too",
        ),
        _ => return Ok(()),
    };
    Err(refusal)
}

/// Whether the new cluster now takes over the place that it was recovered from.
fn keeps_place(recovery: &Recovery, node: &NewNode) -> bool {
    recovery.purpose == Purpose::Replacement && has_same_place(recovery, node)
}

fn has_same_place(recovery: &Recovery, node: &NewNode) -> bool {
    let own = Location::of(&node.settings, &node.settings.offsite);
    own.is_some_and(|own| own.to_string() == recovery.location.to_string())
}

fn stop(process: &Process, undo: &mut Undo) -> Result<()> {
    undo.push(relaunch(process))?;
    crate::takeover::stop(process).map_err(|error| Error::Failed(error.to_string()))
}

/// The command that removes the service, and what the agent has added to the database.
fn uninstall(node: &NewNode) -> Result<String> {
    let mut commands = vec![line(&[
        "systemctl",
        "disable",
        "--quiet",
        "--now",
        service::UNIT,
    ])];
    if node.settings.database.url().is_some() {
        commands.push(uninstall_database(node)?);
    }
    // In /tmp, Redis could not replace a socket of root's.
    let socket = node
        .settings
        .redis
        .as_ref()
        .and_then(|it| it.socket.as_deref());
    commands.extend(socket.map(|path| format!("rm -f {}", quoted(path))));
    commands.push(format!(
        "rm -f {}; systemctl daemon-reload; systemctl reset-failed {} 2>/dev/null",
        service::DROP_IN,
        service::UNIT
    ));
    Ok(commands.join("\n"))
}

/// The command that starts a process again as it was, without the guardian's lock and ignored signals.
fn relaunch(process: &Process) -> String {
    let user = process.user().unwrap_or(0);
    let mut words = Vec::from(["setsid", "--fork", "setpriv"].map(str::to_owned));
    words.push(format!("--reuid={user}"));
    words.extend(match Account::find(&user.to_string()) {
        Some(account) => [
            format!("--regid={}", account.group),
            "--init-groups".to_owned(),
        ],
        None => [format!("--regid={user}"), "--clear-groups".to_owned()],
    });
    let mut output = fs::read_link(format!("/proc/{}/fd/1", process.pid))
        .ok()
        .filter(|path| path.is_file());
    // Another account could put a link in the file's place, so it is opened only after the change of user.
    if let Some(file) = output.take_if(|file| !paths::other_owners(&*file).is_empty()) {
        let script = r#"[ ! -w "$0" ] || exec >>"$0" 2>&1; exec "$@""#;
        words.extend(["sh", "-c", script, &file.to_string_lossy()].map(str::to_owned));
    }
    words.extend(["env", "--default-signal", "--ignore-environment"].map(str::to_owned));
    words.extend(
        launch::variables(process)
            .iter()
            .map(|(name, value)| format!("{name}={value}")),
    );
    words.extend(launch::command_of(process).unwrap_or_else(|| process.arguments()));
    format!(
        "[ \"$(cat /proc/{}/comm 2>/dev/null)\" = {} ] || (cd {} && {} </dev/null >>{} 2>&1 3>&-)",
        process.pid,
        quoted(process.name.as_ref()),
        quoted(&process.directory().unwrap_or_else(|| "/".into())),
        line(&words),
        quoted(&output.unwrap_or_else(|| PathBuf::from("/dev/null"))),
    )
}

/// What a recovery does to the host's database. An SQLite file is set aside with the other files.
fn recovery_step(database: &DatabaseSettings) -> Option<String> {
    match database {
        DatabaseSettings::Server { server, .. } => {
            Some(format!("set {} aside", server.data_dir.display()))
        }
        DatabaseSettings::Shared { .. } => {
            Some("leave the shared database as it is, unless it is empty".to_owned())
        }
        DatabaseSettings::PerNode { url, .. } if url.sqlite_path().is_none() => {
            Some("save this host's own database, and replace it".to_owned())
        }
        _ => None,
    }
}
