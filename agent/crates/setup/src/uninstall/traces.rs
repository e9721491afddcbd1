//! Finds the steps that the journal lacks, by their traces on the host.
//!
//! Earlier versions kept no journal, an operator may have set the node up by hand, and a host whose app had never run
//! may be the writer by now. So whatever the settings name must run afterwards, and whatever bears the agent's mark goes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_agent_mirror::inspect::marks::dumps_database;
use basic_os::atomic::directory_of;

use super::KEPT_SETTINGS;
use basic_agent_mirror::system::cron;

use super::cron_jobs::ScheduledJob;
use super::installed::Installed;
use crate::error::Result;
use crate::host::{Enablement, Host, Kind};
use crate::steps::{
    Barrier, CRONTAB_PREFIX, CommentOut, EnableAgent, Entry, MaskUnits, MaskedUnit, Role, Saved,
    Stage, Step, TakeUnits, TakenUnit, Task, WriteCrontab, WriteFile,
};
use crate::systemd::installation::{NEEDRESTART_FILE, OWN_BINARY, OWN_UNIT, OWN_UNIT_HEADER};
use crate::systemd::server_package::{self, FROZEN};
use crate::systemd::service::{DROP_IN, daemon_reload};

const UNITS_DIR: &str = "/etc/systemd/system";
const CRON_D: &str = "/etc/cron.d";
const CRONTAB_DIRS: [&str; 3] = [CRON_D, "/var/spool/cron/crontabs", "/var/spool/cron"];
/// The agent's own files: where each is, how it begins, and when a set-up writes it.
const OWN_FILES: [(&str, &str, Stage); 4] = [
    (OWN_UNIT, OWN_UNIT_HEADER, Stage::Preparation),
    (
        NEEDRESTART_FILE,
        "# Written by basic-agent",
        Stage::Preparation,
    ),
    (DROP_IN, "", Stage::Preparation),
    (FROZEN, "Basic Agent", Stage::Agent),
];

struct Search<'a> {
    host: &'a mut dyn Host,
    recorded: Vec<&'a Step>,
    role: Role,
    entries: Vec<Entry>,
    notes: Vec<String>,
}

/// Returns the steps as a set-up would have recorded them, and the notes for the operator.
pub(super) fn find(
    host: &mut dyn Host,
    installed: &Installed,
    recorded: &[Entry],
    role: Role,
) -> Result<(Vec<Entry>, Vec<String>)> {
    let mut search = Search {
        host,
        recorded: recorded.iter().map(|it| &it.step).collect(),
        role,
        entries: Vec::new(),
        notes: installed.notes.clone(),
    };
    let returning = search.crontabs(installed)?;
    for mut step in installed.retired.iter().cloned() {
        if step.kept == Path::new(KEPT_SETTINGS) {
            step.without_jobs.clone_from(&returning);
        }
        search.add(Stage::Preparation, Step::Retire(step));
    }
    // Each account was created on one host, which need not be the same for all servers.
    for account in installed.accounts.iter().cloned() {
        let is_its = |step: &Step| matches!(step, Step::Task(Task::CreateAccount(own)) if own.port == account.port);
        if !search.has(is_its) {
            search.add(Stage::Preparation, Step::Task(Task::CreateAccount(account)));
        }
    }
    search.files()?;
    search.units(installed)?;
    search.boot_units(installed)?;
    search.programs(installed);
    if let Some(project) = &installed.project {
        search.add(Stage::App, Step::Task(Task::TakeProject(project.clone())));
    }
    search.servers(installed)?;
    // The last stage is undone first.
    search.add(
        Stage::Member,
        Step::Task(Task::ManageData(installed.data.clone())),
    );
    search.add(Stage::Member, Step::EnableAgent(EnableAgent));
    Ok((search.entries, search.notes))
}

impl Search<'_> {
    fn add(&mut self, stage: Stage, step: Step) {
        self.entries.push(step.at(stage));
    }

    fn has(&self, is_meant: impl Fn(&Step) -> bool) -> bool {
        self.recorded.iter().any(|it| is_meant(it))
    }

    /// A standby starts nothing, so it lacks nothing.
    fn note_for_writer(&mut self, note: String) {
        self.notes
            .extend((self.role == Role::Writer).then_some(note));
    }

    fn files(&mut self) -> Result<()> {
        for (path, header, stage) in OWN_FILES {
            let path = Path::new(path);
            let is_ours =
                Saved::read(self.host, path)?.is_some_and(|it| it.text.starts_with(header));
            let is_recorded = self.has(
                |it| matches!(it, Step::WriteFile(it) if it.path == path && it.before.is_none()),
            );
            if is_ours && !is_recorded {
                let is_drop_in = path == Path::new(DROP_IN);
                let is_unit = is_drop_in || path == Path::new(OWN_UNIT);
                let step = WriteFile {
                    path: path.to_owned(),
                    content: None,
                    before: None,
                    created: Vec::from_iter(is_drop_in.then(|| directory_of(path).to_owned())),
                    purpose: None,
                    reload: if is_unit { daemon_reload() } else { Vec::new() },
                    is_nodes: false,
                };
                self.add(stage, Step::WriteFile(step));
            }
        }
        for step in server_package::added_rules(self.host)? {
            if !self.has(|it| matches!(it, Step::AppendText(it) if it.path == step.path)) {
                self.add(Stage::Preparation, Step::AppendText(step));
            }
        }
        let drop_ins = directory_of(DROP_IN.as_ref());
        let names = self
            .host
            .list(drop_ins)?
            .into_iter()
            .map(|it| drop_ins.join(it));
        for path in names.filter(|it| it != Path::new(DROP_IN)) {
            self.notes
                .push(format!("{} is your own, and stays", path.display()));
        }
        if self.host.look(OWN_BINARY.as_ref())?.is_some() {
            self.notes.push(format!("the program {OWN_BINARY} stays"));
        }
        Ok(())
    }

    /// Returns the jobs that become crontab lines again.
    fn crontabs(&mut self, installed: &Installed) -> Result<Vec<String>> {
        let mut files = vec![PathBuf::from("/etc/crontab")];
        for directory in CRONTAB_DIRS.map(Path::new) {
            files.extend(
                self.host
                    .list(directory)?
                    .into_iter()
                    .map(|it| directory.join(it)),
            );
        }
        let pam = Saved::read(self.host, cron::PAM_FILE.as_ref())?;
        let is_gated = pam.is_some_and(|file| file.text.contains(cron::GATE));
        let mut commented = Vec::new();
        for file in files {
            if matches!(self.host.look(&file)?, None | Some(Kind::Directory)) {
                continue;
            }
            for (index, line) in CommentOut::lines_of(self.host, &file)?.iter().enumerate() {
                commented.extend(line.strip_prefix(CRONTAB_PREFIX).map(|text| CommentOut {
                    file: file.clone(),
                    number: index + 1,
                    text: text.to_owned(),
                }));
                let is_active = !line.trim_start().starts_with('#');
                if self.role == Role::Standby && is_active && dumps_database(line) && !is_gated {
                    self.notes.push(format!(
                        "the crontab line {}:{} dumps a database, and this host will have no current data. Move it to the server that remains, or it may replace good dumps with empty or outdated ones",
                        file.display(),
                        index + 1
                    ));
                }
            }
        }
        let runs = |line: &CommentOut, job: &ScheduledJob| {
            let command = job.command.as_ref();
            command.is_some_and(|command| line.text.replace("\\%", "%").contains(command))
        };
        let has_job = |line: &CommentOut| installed.jobs.iter().any(|job| runs(line, job));
        // A line without a job may be the earlier form of any job, which would then run twice.
        let may_write = self.role == Role::Writer && commented.iter().all(has_job);
        let mut returning = Vec::new();
        for job in &installed.jobs {
            let name = &job.name;
            if commented.iter().any(|line| runs(line, job)) {
                returning.push(name.clone());
            } else if let Some(text) = job.crontab.as_ref().filter(|_| may_write) {
                self.write_crontab(name, text)?;
                returning.push(name.clone());
            } else {
                self.note_for_writer(format!("the job {name} no longer runs, because it matches no crontab line of this host, and none can be written for it. Its settings stay in {KEPT_SETTINGS}"));
            }
        }
        for step in commented.iter().cloned() {
            if !has_job(&step) {
                self.note_for_writer(format!(
                    "the crontab line {}:{} runs again, although its job has been removed or changed",
                    step.file.display(),
                    step.number
                ));
            }
            if !self.has(|it| matches!(it, Step::CommentOut(it) if it.file == step.file && it.text == step.text)) {
                self.add(Stage::App, Step::CommentOut(step));
            }
        }
        Ok(returning)
    }

    /// The file gets the job's name, from which a later set-up names the job again.
    fn write_crontab(&mut self, name: &str, text: &str) -> Result<()> {
        // Debian's cron skips a file with a dot in its name.
        let stem = name.replace('.', "-");
        let mut path = Path::new(CRON_D).join(&stem);
        for number in 2.. {
            let is_planned = |entry: &Entry| matches!(&entry.step, Step::WriteCrontab(step) if step.path == path);
            let is_free = self
                .host
                .read(&path)?
                .is_none_or(|(content, _)| content == text.as_bytes());
            if is_free && !self.entries.iter().any(is_planned) {
                break;
            }
            path = Path::new(CRON_D).join(format!("{stem}-{number}"));
        }
        let is_cron_installed = self.host.look("/usr/sbin/cron".as_ref())?.is_some()
            || self.host.look("/usr/sbin/crond".as_ref())?.is_some();
        let advice = if is_cron_installed {
            ""
        } else {
            ". This host has no cron, so install it"
        };
        self.notes.push(format!("{} runs the job {name} from now on. Debian's cron reads its schedule in this host's time zone{advice}", path.display()));
        let step = WriteCrontab {
            job: name.to_owned(),
            path,
            text: text.to_owned(),
        };
        self.add(Stage::App, Step::WriteCrontab(step));
        Ok(())
    }

    fn units(&mut self, installed: &Installed) -> Result<()> {
        let mut units = Vec::new();
        for name in &installed.units {
            let has_run = |unit: &TakenUnit| unit.name == *name && unit.was_running;
            if self.has(|it| matches!(it, Step::TakeUnits(it) if it.units.iter().any(has_run))) {
                continue;
            }
            for name in self
                .host
                .unit(name)?
                .sockets
                .into_iter()
                .chain([name.clone()])
            {
                let was_enabled = matches!(
                    self.host.unit(&name)?.enablement,
                    Enablement::Disabled | Enablement::Enabled
                );
                units.push(TakenUnit {
                    name,
                    was_running: true,
                    was_enabled,
                });
            }
        }
        if !units.is_empty() {
            let names = Vec::from_iter(units.iter().map(|it| it.name.as_str())).join(", ");
            self.note_for_writer(format!(
                "this host has no record of how {names} ran before the set-up, so they are enabled and started. If a target of your own started them, enable that again yourself"
            ));
            let step = TakeUnits {
                units,
                dependents: Vec::new(),
                keeps_running: false,
            };
            self.add(Stage::App, Step::TakeUnits(step));
        }
        Ok(())
    }

    /// Enables what the site uses now, if this host has got it from `setup`.
    fn boot_units(&mut self, installed: &Installed) -> Result<()> {
        let has_run = |step: &Step| matches!(step, Step::TakeUnits(taken) if taken.units.iter().any(|unit| unit.was_running));
        if self.role != Role::Writer || self.has(has_run) {
            return Ok(());
        }
        let mut units = Vec::new();
        for name in &installed.boot_units {
            let unit = self.host.unit(name)?;
            let is_unused = basic_agent_mirror::system::services::MAIL_RELAYS
                .contains(&name.as_str())
                && !unit.is_running;
            if unit.enablement != Enablement::Enabled && !is_unused {
                units.push(TakenUnit {
                    name: name.clone(),
                    was_running: false,
                    was_enabled: true,
                });
            }
        }
        if !units.is_empty() {
            let step = TakeUnits {
                units,
                dependents: Vec::new(),
                keeps_running: false,
            };
            self.add(Stage::App, Step::TakeUnits(step));
        }
        Ok(())
    }

    /// Only the app is ever stopped as a process, and with it perhaps its database server.
    fn programs(&mut self, installed: &Installed) {
        let relaunches = self.has(|it| matches!(it, Step::Task(Task::StopProcess { .. })));
        for (name, command) in &installed.programs {
            if !(relaunches && name == "the app") {
                self.note_for_writer(format!(
                    "{name} has no unit, so start it yourself: {command}"
                ));
            }
        }
    }

    fn servers(&mut self, installed: &Installed) -> Result<()> {
        let mut names = Vec::from_iter(installed.servers.iter().flat_map(|(_, it)| it.clone()));
        let mut skipped = Vec::new();
        for directory in self.host.list(UNITS_DIR.as_ref())? {
            if let Some(name) = directory.strip_suffix(".d")
                && self.host.look(&MaskedUnit::drop_in_of(name))?.is_some()
            {
                skipped.push(name.to_owned());
            }
        }
        names.retain(|it| !skipped.contains(it));
        names.extend(skipped.iter().cloned());
        let recorded = self.recorded.iter().flat_map(|step| match step {
            Step::MaskUnits(step) => step.units.as_slice(),
            _ => &[],
        });
        let started = Vec::from_iter(recorded.filter(|it| it.was_running).cloned());
        let is_started = |name: &String| {
            started.iter().any(|it| {
                it.name == *name || matches!(&it.barrier, Barrier::Masks(all) if all.contains(name))
            })
        };
        // A host may have a second, unused unit for a data directory, such as MariaDB's beside its own for MySQL.
        let services = started
            .iter()
            .map(|it| &it.name)
            .filter(|it| it.ends_with(".service"));
        let are_all_started = BTreeSet::from_iter(services).len() >= installed.servers.len();
        let has_rival = |name: &String| {
            let mut groups = installed.servers.iter().map(|(_, names)| names);
            let is_used = |other: &String| is_started(other) || skipped.contains(other);
            !skipped.contains(name) && groups.any(|it| it.contains(name) && it.iter().any(is_used))
        };
        let mut units = Vec::new();
        for name in names.into_iter().filter(|it| !is_started(it)) {
            let unit = self.host.unit(&name)?;
            let (barrier, exists) = match unit.enablement {
                Enablement::Masked => {
                    (Barrier::Masks(vec![name.clone()]), self.is_packaged(&name)?)
                }
                _ if skipped.contains(&name) => (Barrier::DropIn, unit.is_loaded),
                _ => (Barrier::Masks(Vec::new()), unit.is_loaded),
            };
            let was_running =
                exists && name.ends_with(".service") && !are_all_started && !has_rival(&name);
            units.push(MaskedUnit {
                name,
                was_running,
                barrier,
            });
        }
        let starting = Vec::from_iter(units.iter().chain(&started).filter(|it| it.was_running));
        if starting.len() < installed.servers.len() {
            let places = Vec::from_iter(
                installed
                    .servers
                    .iter()
                    .map(|(it, _)| it.display().to_string()),
            );
            self.note_for_writer(format!(
                "a unit is not known for each of the servers in {}. Check that they run afterwards, and unmask and start them if not",
                places.join(" and ")
            ));
        }
        if !units.is_empty() {
            let step = MaskUnits {
                units,
                added_server: None,
            };
            self.add(Stage::Servers, Step::MaskUnits(step));
        }
        Ok(())
    }

    /// A mask hides whether there is a unit behind it.
    fn is_packaged(&mut self, unit: &str) -> Result<bool> {
        let file = match unit.split_once('@') {
            Some((template, _)) => format!("{template}@.service"),
            None => unit.to_owned(),
        };
        for directory in ["/usr/lib/systemd/system", "/lib/systemd/system"] {
            if self.host.look(&Path::new(directory).join(&file))?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
