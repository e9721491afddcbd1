//! What `--detect` has decided and why, before anything is changed.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf, absolute};

use basic_agent_config::Installation;
use basic_agent_mirror::inspect::crontab::Line;
use basic_agent_mirror::inventory::scan::Scans;
use basic_os::host::files::PathFacts as _;
use basic_os::host::process::Process;
use basic_sync::storage::RedbStorage;
use toml_edit::{DocumentMut, Table, Value, table, value};
use tracing::debug;

use super::account::AgentAccount;
use super::observe::Observed;
use super::redis::LocalRedis;
use super::{Request, Result, about, refuse};
use crate::containers::ProjectTakeover;
use crate::error::Obstacles;
use crate::node::DATA_DIR_DEFAULT;
use crate::public::install::SiteSteps;
use crate::public::listeners::Listener;
use crate::{Operator, recover, replaced, shown};

pub(crate) struct Plan {
    /// The flags override these.
    pub(crate) settings: DocumentMut,
    /// The agent's own.
    pub(crate) data_dir: PathBuf,
    /// Files to write there, with mode 0600.
    pub(crate) secrets: Vec<(PathBuf, String)>,
    pub(crate) installation: Installation,
    /// Who owned each directory on the lost host.
    pub(crate) owners: BTreeMap<PathBuf, String>,
    pub(crate) accounts: Vec<AgentAccount>,
    pub(crate) redis: Option<LocalRedis>,
    /// The units of the database server and of Redis, which the agent runs from now on.
    pub(crate) server_units: Vec<String>,
    /// This host's units of `[services]`, each after the sockets or the timer that would start it.
    pub(crate) service_units: Vec<String>,
    /// The crontab lines that jobs replace.
    pub(crate) crontab: Vec<Line>,
    /// Processes without a unit that the agent launches from now on, in the order in which they stop.
    pub(crate) processes: Vec<Process>,
    /// The Compose project, whose containers the agent runs from now on.
    pub(crate) project: Option<ProjectTakeover>,
    /// The app's main process, if stopping its unit should end that.
    pub(crate) in_unit: Option<Process>,
    /// The front page works now, so it must still work after the takeover.
    pub(crate) front_page_works: bool,
    /// The decisions that have failed. The others are still made, so that all refusals are shown at once.
    pub(crate) obstacles: Obstacles,
    /// The ports of the app and its services.
    pub(super) listeners: Vec<Listener>,
    /// What changes for the web server.
    pub(crate) site: SiteSteps,
    /// The owner of each directory of certificates, which is not the app's account.
    pub(super) stores: BTreeMap<PathBuf, String>,
    pub(super) scans: Scans,
    /// The places that the app can write to and that are not replicated, each with the reason.
    pub(super) left_out: BTreeMap<PathBuf, String>,
    found: Vec<Found>,
    notes: Vec<String>,
}

struct Found {
    topic: &'static str,
    what: String,
    why: String,
}

impl Plan {
    pub(crate) fn new(request: &Request) -> Result<Self> {
        let data_dir = Path::new(request.value("node.data_dir").unwrap_or(DATA_DIR_DEFAULT));
        let is_standby_site_again =
            (request.recovery()).is_some_and(|it| recover::is_standby_site_again(it, data_dir));
        if is_standby_site_again {
            replaced::require_stopped(data_dir)?;
        } else if request.kept.is_none() && RedbStorage::file_in(data_dir).is_present() {
            let what = format!(
                "an agent has already run with {}, so this host's data may be a cluster's",
                data_dir.display()
            );
            return Err(refuse(
                what,
                "edit its configuration, or leave out --detect. To start anew, run `sudo basic-agent uninstall` if that agent is a service, or else stop it and move that directory away",
            ));
        }
        let data_dir = absolute(data_dir).map_err(about(data_dir))?;
        Ok(Self::empty(data_dir, request.is_service))
    }

    /// `data_dir` is absolute, and may be a running agent's.
    pub(super) fn empty(data_dir: PathBuf, is_service: bool) -> Self {
        Self {
            settings: DocumentMut::new(),
            data_dir,
            secrets: Vec::new(),
            installation: Installation::default(),
            owners: BTreeMap::new(),
            accounts: Vec::new(),
            redis: None,
            server_units: Vec::new(),
            service_units: Vec::new(),
            crontab: Vec::new(),
            processes: Vec::new(),
            project: None,
            in_unit: None,
            front_page_works: false,
            obstacles: Obstacles::default(),
            listeners: Vec::new(),
            site: SiteSteps::default(),
            stores: BTreeMap::new(),
            scans: Scans::new(is_service),
            left_out: BTreeMap::new(),
            found: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Makes a decision on which the others do not depend. `None` if it has failed.
    pub(super) fn attempt<T>(&mut self, decide: impl FnOnce(&mut Self) -> Result<T>) -> Option<T> {
        let outcome = decide(self);
        self.obstacles.note(outcome)
    }

    /// Makes a decision about a database server. If it fails, the plan is as it was before.
    pub(super) fn tentatively(
        &mut self,
        decide: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let settings = self.settings.clone();
        let secrets = self.secrets.clone();
        let accounts = self.accounts.len();
        let server_units = self.server_units.clone();
        let processes = self.processes.clone();
        let found = self.found.len();
        let notes = self.notes.len();
        decide(self).inspect_err(|_| {
            self.settings = settings;
            self.secrets = secrets;
            self.accounts.truncate(accounts);
            self.server_units = server_units;
            self.processes = processes;
            self.found.truncate(found);
            self.notes.truncate(notes);
        })
    }

    /// The user who gets a directory that is missing here.
    pub(crate) fn owner_of(&self, directory: &Path) -> Option<&str> {
        let user = self
            .stores
            .get(directory)
            .or(self.installation.user.as_ref());
        user.or(self.owners.get(directory)).map(String::as_str)
    }

    /// `name` is that of a table, or `FAMILY.NAME`.
    pub(crate) fn table(&mut self, name: &str) -> &mut Table {
        name.split('.')
            .fold(self.settings.as_table_mut(), |outer, part| {
                let item = outer.entry(part).or_insert_with(table);
                item.as_table_mut()
                    .expect("the settings have only tables above their keys")
            })
    }

    pub(crate) fn set(&mut self, table: &str, key: &str, new: impl Into<Value>) {
        self.table(table).insert(key, value(new));
    }

    pub(crate) fn set_path(&mut self, table: &str, key: &str, path: &Path) -> Result<()> {
        self.set(table, key, as_text(path)?);
        Ok(())
    }

    pub(crate) fn get(&self, table: &str, key: &str) -> Option<&str> {
        let mut parts = table.split('.').chain([key]);
        parts
            .try_fold(self.settings.as_item(), |outer, part| outer.get(part))?
            .as_str()
    }

    /// Copies of the tables of a family such as `jobs`, with their names.
    pub(super) fn named_tables(&self, family: &str) -> Vec<(String, Table)> {
        let tables = self
            .settings
            .get(family)
            .and_then(|it| it.as_table())
            .into_iter()
            .flatten();
        tables
            .filter_map(|(name, item)| Some((name.to_owned(), item.as_table()?.clone())))
            .collect()
    }

    /// A name like `wanted` for a new job, service or store. `None` if the family is full.
    pub(super) fn free_name(&self, family: &str, wanted: &str) -> Option<String> {
        const TABLES_MAX: usize = 64;
        const STEM_MAX: usize = 56;
        let plain = |c: char| {
            if c.is_ascii_alphanumeric() || c == '_' {
                c
            } else {
                '-'
            }
        };
        let stem = String::from_iter(wanted.chars().map(plain).take(STEM_MAX));
        let is_free = |name: &String| {
            let is_in = |family: &&str| {
                self.settings
                    .get(family)
                    .is_some_and(|it| it.get(name).is_some())
            };
            name != "app" && !["jobs", "services", "stores"].iter().any(is_in)
        };
        let numbered = (2..).map(|number| format!("{stem}-{number}"));
        let mut names = [stem.clone()].into_iter().chain(numbered);
        names
            .find(is_free)
            .filter(|_| self.named_tables(family).len() < TABLES_MAX)
    }

    /// Plans a file in the data directory, and the setting that names it.
    pub(crate) fn keep_secret(
        &mut self,
        table: &str,
        key: &str,
        name: &str,
        content: String,
    ) -> Result<()> {
        let path = self.data_dir.join(name);
        self.set_path(table, key, &path)?;
        self.secrets.retain(|(other, _)| *other != path);
        self.secrets.push((path, content));
        Ok(())
    }

    /// Neither text may hold a secret.
    pub(crate) fn found(&mut self, topic: &'static str, what: impl Display, why: impl Display) {
        let what = what.to_string();
        let why = why.to_string();
        debug!(topic, what, why, "decided");
        self.found.push(Found { topic, what, why });
    }

    /// Drops the lines about a decision that a later one has replaced.
    pub(crate) fn forget(&mut self, topic: &str) {
        self.found.retain(|it| it.topic != topic);
    }

    /// Shows `[app] run_on`.
    pub(crate) fn found_placement(&mut self, why: impl Display) {
        match self.get("app", "run_on") {
            Some("writer") => self.found("runs on", "the writer only", why),
            _ => self.found("runs on", "all nodes", why),
        }
    }

    pub(crate) fn note(&mut self, note: impl Into<String>) {
        let note = note.into();
        debug!(note, "noted");
        self.notes.push(note);
    }

    pub(super) fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Records who the app is.
    pub(super) fn describe(&mut self, observed: &Observed) {
        let name = observed
            .account
            .as_ref()
            .map(|account| account.name.clone());
        let user = name
            .clone()
            .unwrap_or_else(|| observed.app.user().to_string());
        let app = &observed.app;
        let why = match app.front.as_ref().filter(|it| it.server != app.main.name) {
            Some(front) => format!(
                "{} passes requests to it, and keeps running on every host",
                front.server
            ),
            None => "it serves the app's URL".to_owned(),
        };
        self.found("app", format!("{} of the user {user}", app.main), why);
        for pool in app.pools.iter().filter(|pool| pool.user != user) {
            self.note(format!(
                "the same port leads to a pool of the user {}, in {}, whose files are not inspected; give all directories with --directory",
                pool.user,
                pool.file.display()
            ));
        }
        self.installation.user = name;
        self.installation.directory = super::launch::directory(app);
        self.installation.paths = observed.configuration.paths();
        self.installation
            .configuration
            .clone_from(&observed.configuration.files);
        (self.installation.configuration).extend(super::configuration::of_php(app));
    }

    pub(crate) fn show(&self, output: &mut dyn Operator) {
        self.lines().iter().for_each(|line| output.remark(line));
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = vec!["Found:".to_owned()];
        for Found { topic, what, why } in &self.found {
            lines.push(format!("  {topic:<10} {}  ({})", shown(what), shown(why)));
        }
        lines.extend(
            self.notes
                .iter()
                .map(|note| format!("note: {}", shown(note))),
        );
        lines
    }
}

pub(crate) fn as_text(path: &Path) -> Result<&str> {
    let refused = || {
        refuse(
            format!("the path {path:?} is not UTF-8, which the settings need"),
            "rename it",
        )
    };
    path.to_str().ok_or_else(refused)
}
