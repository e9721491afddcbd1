//! Compares an app's state with the settings, and names what they do not cover.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_api_types::finding::Finding;
use basic_agent_api_types::inspection::{InventoryClass as Class, InventoryEntry as Entry};
use basic_agent_compose::Compose;
use basic_agent_config::{Config, RunOn};
use basic_agent_host::files::PathFacts as _;
use basic_agent_host::process::Process;
use basic_agent_host::signals::Validity;
use basic_agent_host::sockets;
use http::header::HOST;
use parking_lot::Mutex;
use tracing::warn;

use super::app::{App, Hidden, Usage};
use super::files::Files;
use super::findings::{
    self, ATTRIBUTES, LOCKS, attributes, expects_to_be_alone, open_store, unreplicated,
    with_dismissal,
};
use super::marks::Marks;
use super::neighbors::{self, Neighbor};
use super::roots::{Account, Roots, program_names};
use super::service::{Connection, Server};
use super::uncopied::Uncopied;
use super::units::Catalog;
use super::{containers, crontab, names, unmanaged, update};
use crate::inventory::code::Code;
use crate::inventory::covered::Covered;
use crate::inventory::{Clues, Evidence, Inventory, Scope};
use crate::site::listeners::{Listener, Owner};
use crate::site::server::is_infrastructure;
use basic_agent_config::Installation;
use basic_agent_host::units::{property, unit_of};

pub use super::findings::is_dismissed;

/// Of each kind, no more findings than this are reported at once.
const FINDINGS_MAX: usize = 5;
const TASKS_MAX: usize = 20;
/// The open files that are remembered from earlier inspections.
const REMEMBERED_MAX: usize = 1000;
/// How often the replicated directories are searched for code.
const CODE_INTERVAL: Duration = Duration::from_secs(600);

/// Inspects one node's app, again and again.
///
/// An app may open a file or a connection for only one request. So what was seen once is remembered, until the
/// app's process exits or the file is deleted.
#[derive(Debug)]
pub struct Inspector {
    pub(crate) settings: Config,
    compose: Option<Compose>,
    known: Option<Known>,
    /// The other programs whose state is the app's.
    siblings: Vec<Known>,
    neighbors: Vec<Neighbor>,
    units: Catalog,
    uncopied: Uncopied,
    /// The last result for the containers. It stands while the engine fails.
    pub project: containers::Report,
    /// The last findings about what the processes have open, and about their servers.
    pub(crate) sampled: Vec<Finding>,
    installation: Installation,
    pub inventory: Arc<Mutex<Inventory>>,
    code_due: Instant,
}

#[derive(Debug)]
struct Known {
    app: App,
    account: Option<Account>,
    usage: Usage,
}

impl Known {
    fn new(app: App) -> Self {
        Self {
            account: Account::find(&app.user().to_string()),
            usage: Usage::default(),
            app,
        }
    }

    /// `None` once its main process has exited.
    fn refreshed(self) -> Option<Self> {
        let app = self.app.refreshed()?;
        Some(Self { app, ..self })
    }

    fn sample(&mut self, servers: &[Server]) {
        let usage = &mut self.usage;
        for paths in [
            &mut usage.files,
            &mut usage.locked,
            &mut usage.logs,
            &mut usage.directories,
        ] {
            let is_full = paths.len() > REMEMBERED_MAX;
            paths.retain(|path| !is_full && path.is_present());
        }
        if usage.peers.len() > REMEMBERED_MAX {
            usage.peers.clear();
        }
        // A file that is closed again is replicated like any other.
        usage.stores.clear();
        self.app.sample(servers, usage);
    }
}

impl Inspector {
    /// An inspector for a node with these settings.
    pub fn of(settings: Config) -> Self {
        let installation = Installation::read(&settings.node.data_dir).inspect_err(
            |error| warn!(%error, "cannot read what the set-up has recorded about the app"),
        );
        Self::with(settings, installation.unwrap_or_default())
    }

    /// For a node whose files have not been written yet.
    pub fn with(settings: Config, installation: Installation) -> Self {
        Self {
            compose: Compose::of(&settings),
            inventory: Arc::new(Mutex::new(Inventory::open(&settings, &installation))),
            settings,
            installation,
            known: None,
            siblings: Vec::new(),
            neighbors: Vec::new(),
            units: Catalog::default(),
            uncopied: Uncopied::default(),
            project: containers::Report::default(),
            sampled: Vec::new(),
            code_due: Instant::now(),
        }
    }

    /// Returns a warning for each piece of state that no setting covers. Its subject is what dismisses it.
    ///
    /// # Errors
    /// Why the app cannot be inspected.
    pub fn inspect(&mut self) -> Result<Vec<Finding>, Hidden> {
        self.sample()?;
        Ok(self.findings())
    }

    /// Looks at the app's processes or containers.
    pub fn sample(&mut self) -> Result<(), Hidden> {
        let covered = Covered::new(&self.settings, &self.installation);
        self.inventory.lock().covered = covered.clone();
        if self.has_containers() {
            // An image fills its volumes with whatever it needs, so only a directory of the project can be its code.
            let is_exempt =
                |it: &Path| it.ends_with("_data") || !crate::inventory::code::is_shipped_code(it);
            self.check_code(&covered, &is_exempt);
            return self.sample_containers();
        }
        self.sampled.clear();
        let refreshed = self.known.take().and_then(Known::refreshed);
        let mut known = refreshed.map_or_else(|| self.find(), Ok)?;
        let servers = Server::all(&sockets::streams());
        known.sample(&servers);
        self.uncopied = Uncopied::search(&covered.directories, |path| covered.copies(path));
        let mut findings = self.state_of(&known, &covered);
        let mut siblings = self.siblings(&known);
        for sibling in &mut siblings {
            sibling.sample(&servers);
            let mut own = self.state_of(sibling, &covered);
            // A lock of a worker on the writer is no sign that the app expects to be alone.
            own.retain(|it| {
                it.subject.as_deref() != Some(LOCKS)
                    && !findings.iter().any(|known| known.subject == it.subject)
            });
            findings.extend(own);
        }
        findings.extend(self.stateful_neighbors());
        findings.extend(self.uncopied.with_attributes.as_deref().map(attributes));
        self.sampled = findings;
        self.siblings = siblings;
        self.known = Some(known);
        self.check_code(&covered, &crate::recipes::has_plugins);
        Ok(())
    }

    fn check_code(&mut self, covered: &Covered, is_exempt: &dyn Fn(&Path) -> bool) {
        if Instant::now() < self.code_due {
            return;
        }
        let roots = covered.directories.iter().map(|it| &**it);
        let code = Code::of(self.programs().map(|it| &it.app), roots);
        self.inventory.lock().find_replicated_code(&code, is_exempt);
        self.code_due = Instant::now() + CODE_INTERVAL;
    }

    pub(crate) fn has_containers(&self) -> bool {
        self.compose
            .as_ref()
            .is_some_and(|it| it.config.app.is_some())
    }

    fn sample_containers(&mut self) -> Result<(), Hidden> {
        let Some(compose) = &self.compose else {
            return Ok(());
        };
        let settings = &self.settings;
        let seen = &mut self.inventory.lock().ledger.containers;
        // A thread of its own, because the caller may be within a runtime.
        let examining = || basic_agent_host::block_on(containers::examine(compose, settings, seen));
        self.project = match std::thread::scope(|scope| scope.spawn(examining).join()) {
            Ok(Ok(Ok(report))) => report,
            Ok(Ok(Err(error))) => return Err(Hidden::Engine(error.to_string())),
            Ok(Err(error)) => return Err(Hidden::Engine(error.to_string())),
            Err(_) => return Err(Hidden::Engine("the inspection has panicked".to_owned())),
        };
        Ok(())
    }

    /// The warnings from the last sample and from the inventory. Those about files stay while the app does not run here.
    pub fn findings(&self) -> Vec<Finding> {
        let is_reported = |file: &Path| {
            let mut subjects = self.sampled.iter().filter_map(|it| it.subject.as_deref());
            subjects.any(|it| file.starts_with(it))
        };
        let mut inventory = self.inventory.lock();
        inventory.prune();
        let of_files = inventory
            .open_findings(&is_reported)
            .into_iter()
            .chain(inventory.code_findings());
        let of_project = self.project.findings().cloned();
        let mut findings = self.sampled.clone();
        let with_advice = |finding: Finding| {
            let finding = with_dismissal(finding);
            if !self.settings.mirror
                || !finding
                    .subject
                    .as_ref()
                    .is_some_and(|path| path.starts_with('/'))
            {
                return finding;
            }
            let next = format!(
                "{}. That also takes it out of the mirror, which may be copying it with a delay",
                finding.next
            );
            finding.next(next)
        };
        findings.extend(of_files.chain(of_project).map(with_advice));
        // What is lost with the host comes first.
        findings.sort_by_key(|it| matches!(it.subject.as_deref(), Some(LOCKS | ATTRIBUTES)));
        findings
    }

    /// All known places, whether or not `[app] dismiss` names them.
    pub fn entries(&self) -> Vec<Entry> {
        let mut entries = self.inventory.lock().entries();
        entries.extend(self.project.entries.iter().cloned());
        for finding in self.sampled.iter().chain(self.project.findings()) {
            let subject = finding.subject.as_deref().unwrap_or_default();
            if !matches!(subject, LOCKS | ATTRIBUTES)
                && entries.iter().all(|it| it.place != subject)
            {
                entries.push(Entry::new(subject, Class::Open, &finding.evidence));
            }
        }
        entries
    }

    /// The app and its services, as far as they run here.
    fn programs(&self) -> impl Iterator<Item = &Known> {
        self.known.iter().chain(&self.siblings)
    }

    /// Their processes, the app's main one first.
    pub(crate) fn processes(&self) -> Vec<Process> {
        self.programs()
            .flat_map(|it| it.app.family.clone())
            .collect()
    }

    /// Makes the next look ask systemd about every unit again, and returns the time for which that look stays true.
    pub(crate) fn follow_host(&mut self) -> Validity {
        let mut validity = Validity::begin(Duration::from_secs(60));
        validity.follow_all_units();
        crontab::follow(&mut validity);
        self.units = Catalog::default();
        validity
    }

    /// The TCP ports of the app and its services.
    pub fn listeners(&self) -> Vec<Listener> {
        let mut listeners = self.project.listeners.clone();
        let sockets = if self.known.is_some() {
            sockets::tcp()
        } else {
            Vec::new()
        };
        for (owner, known) in self.owned() {
            listeners.extend(Listener::of_processes(&owner, &known.app.family, &sockets));
        }
        listeners
    }

    /// Where the app and its services accept connections, also in the file system.
    pub fn addresses(&self) -> Vec<sockets::Address> {
        let processes = self.owned().flat_map(|(_, it)| &it.app.family);
        let inodes = Vec::from_iter(processes.flat_map(Process::sockets));
        let own = sockets::streams()
            .into_iter()
            .filter(|it| it.is_listening && inodes.contains(&it.inode));
        let published = self.project.listeners.iter().map(Listener::socket_address);
        own.filter_map(|it| it.local).chain(published).collect()
    }

    /// The programs that the agent runs, each with its table in the settings.
    fn owned(&self) -> impl Iterator<Item = (Owner, &Known)> {
        let services = self.siblings.iter().filter_map(|known| {
            let unit = known.app.main.unit()?;
            let (name, _) = self
                .settings
                .services
                .iter()
                .find(|(_, it)| it.unit() == Some(&unit))?;
            Some((Owner::Service(name.clone()), known))
        });
        self.known.iter().map(|it| (Owner::App, it)).chain(services)
    }

    /// Their accounts.
    pub fn accounts(&self) -> Vec<Account> {
        let mut accounts = Vec::from_iter(self.programs().filter_map(|it| it.account.clone()));
        accounts.sort_by_key(|it| it.user);
        accounts.dedup_by_key(|it| it.user);
        accounts
    }

    /// What connects a file with the programs that run as root.
    pub fn clues(&self) -> Clues {
        let as_root = || self.programs().filter(|it| it.app.user() == 0);
        Clues {
            started: as_root().filter_map(|it| it.app.main.start_time()).min(),
            names: as_root()
                .flat_map(|it| program_names(&it.app, &it.usage))
                .collect(),
        }
    }

    /// The units of the settings, with the service of each timer in its place. It asks systemd.
    pub(crate) fn configured_scope(&self) -> Scope {
        let service_of = |unit: &str| match unit.ends_with(".timer") {
            true => property(unit, "Unit"),
            false => basic_agent_host::units::full_name(unit),
        };
        let account = self.installation.user.as_deref().and_then(Account::find);
        Scope {
            units: self
                .settings
                .units()
                .into_iter()
                .filter(|it| !is_infrastructure(it, &self.settings))
                .map(service_of)
                .collect(),
            users: account.map(|it| it.user).into_iter().collect(),
            agent_unit: Process::current()
                .and_then(|it| it.unit())
                .unwrap_or_default(),
            ..Scope::default()
        }
    }

    /// Adds the processes that were found, and the paths as they are now.
    pub(crate) fn scope(&self, configured: &Scope) -> Scope {
        let mut scope = configured.clone();
        for Known { app, .. } in self.programs() {
            let unit = app.main.unit();
            if !unit.is_some_and(|it| it == scope.agent_unit || scope.units.contains(&it)) {
                scope.processes.insert(app.main.pid);
            }
            scope.users.insert(app.user());
        }
        scope.has_root = scope.users.remove(&0);
        let database = self.settings.database_servers().map(|it| &it.data_dir);
        let servers = database.chain(self.settings.redis.as_ref().map(|it| &it.data_dir));
        scope.server_users = servers.filter_map(|it| Some(it.stat()?.user)).collect();
        self.inventory.lock().covered.describe(&mut scope);
        scope
    }

    /// Returns a warning for each unit, crontab and service of the app that the agent does not run. Call it after
    /// [`Inspector::inspect`], also if that has failed: a standby must not run them either.
    pub fn unmanaged(&mut self) -> Vec<Finding> {
        let settings = &self.settings;
        let installation = Installation::read(&settings.node.data_dir).unwrap_or_default();
        let unit = settings.process.unit.as_deref();
        let marks = match &self.known {
            Some(Known { app, account, .. }) => {
                let own = unit.map(str::to_owned).or_else(|| unit_of(&app.main));
                let mut marks = Marks::of(app, account.as_ref(), &settings.app.url, own.as_deref());
                marks.programs.extend(installation.programs);
                marks
            }
            None => {
                let account = installation.user.as_deref().and_then(Account::find);
                Marks::recorded(account.as_ref(), installation.programs, unit)
            }
        };
        self.neighbors.retain(|it| it.app.main.is_alive());
        let neighbors = Vec::from_iter(self.neighbors.iter().filter(|it| !it.is_infrastructure));
        let own = Process::current().and_then(|it| it.unit());
        let mut units = self.units.units();
        units.retain(|it| Some(&it.service) != own.as_ref());
        let findings = unmanaged::findings(settings, &marks, &units, &crontab::all(), &neighbors);
        findings
            .into_iter()
            .take(TASKS_MAX)
            .map(with_dismissal)
            .collect()
    }

    /// What an app may have beside it if it is in a container that the agent does not run.
    pub(crate) fn beside_container(&self) -> Vec<Finding> {
        let found = containers::unknown_servers(&self.settings).into_iter();
        found.take(FINDINGS_MAX).map(with_dismissal).collect()
    }

    /// The services' processes, and the servers that the app calls or that share its database.
    fn siblings(&mut self, known: &Known) -> Vec<Known> {
        let mut siblings = Vec::from_iter(self.siblings.drain(..).filter_map(Known::refreshed));
        self.neighbors = (self.neighbors.drain(..))
            .filter_map(|it| {
                Some(Neighbor {
                    app: it.app.refreshed()?,
                    ..it
                })
            })
            .collect();
        let is_shared = self.settings.database.is_shared();
        let is_replicated = |it: &&Connection| match it.service.is_sql() {
            true => !is_shared && findings::is_configured(&self.settings, it),
            false => findings::is_relayed(&self.settings, it),
        };
        let connections = known.usage.connections.iter().filter(|it| it.is_local);
        let stores = Vec::from_iter(
            connections
                .filter(is_replicated)
                .map(|it| it.address.clone()),
        );
        let apps = Vec::from_iter(self.neighbors.iter().map(|it| &it.app).chain([&known.app]));
        let mut called = known.app.called(&known.usage);
        called.retain(|address| !findings::is_kept(&self.settings, address));
        let found = neighbors::find(&called, &stores, &apps);
        // A person's client of the database is no service.
        self.neighbors.extend(
            found
                .into_iter()
                .filter(|it| it.unit.is_some() || it.listens_at.is_some()),
        );

        let units = Vec::from_iter(self.settings.services.values().filter_map(|it| it.unit()));
        let all = if units.is_empty() {
            Vec::new()
        } else {
            Process::all()
        };
        let services = units.iter().filter_map(|unit| App::of_unit(unit, &all));
        let others = self
            .neighbors
            .iter()
            .filter(|it| !it.is_infrastructure && it.can_be_inspected());
        for app in services.chain(others.map(|it| it.app.clone())) {
            let is_new = !siblings.iter().any(|it| it.app.main.pid == app.main.pid);
            if is_new && !names::WEB_SERVERS.contains(&&*app.main.name) {
                siblings.push(Known::new(app));
            }
        }
        siblings
    }

    /// The packages' servers that keep data for the app. The app's own units and processes are reported as unmanaged.
    fn stateful_neighbors(&self) -> Vec<Finding> {
        let managed = self.settings.units();
        let finding = |neighbor: &Neighbor| {
            let unit = neighbor
                .unit
                .as_deref()
                .filter(|it| !managed.contains(it))?;
            let product = neighbor.stateful_product()?;
            let mut next = format!("point every node's app to one {product} server");
            if product == neighbors::MEMCACHED && self.settings.run_on != RunOn::All {
                next += ", or run it as one of the writer's [services], so that a new writer has no stale entries";
            } else if let Some(address) = &neighbor.called_at {
                next += &findings::advice_for_store(&self.settings, product, address);
            }
            let finding = unreplicated(format!("the app's data in {product}"));
            Some(finding.subject(unit).evidence(neighbor.why()).next(next))
        };
        let packaged = self.neighbors.iter().filter(|it| it.is_infrastructure);
        let findings = packaged.filter_map(finding).take(FINDINGS_MAX);
        findings.map(with_dismissal).collect()
    }

    /// Also enters the program's changed files in the inventory.
    fn state_of(&self, known: &Known, covered: &Covered) -> Vec<Finding> {
        let Known {
            app,
            account,
            usage,
        } = known;
        let mut roots = Roots::of(app, account.as_ref(), usage);
        for target in &self.uncopied.linked {
            roots.add(target, "a replicated directory links to it", false);
        }
        let mut files = Files::search((app, account.as_ref()), usage, &roots, &|path| {
            covered.contains(path)
        });
        // This follows the search, because an update may have begun during it.
        let is_deployed = update::changes(&self.settings.node.data_dir);
        (files.written).retain(|path| usage.files.contains(path) || !is_deployed(path));
        if self.settings.mirror {
            // The operator changes code and settings by hand, and the mirror copies them.
            let is_mirrored = |path: &Path| names::is_code(path) || names::is_edited(path);
            (files.written).retain(|path| usage.files.contains(path) || !is_mirrored(path));
        }
        let mut inventory = self.inventory.lock();
        inventory.add_roots(roots.iter().map(|it| &*it.path));
        for file in files.written.iter().filter(|it| roots.contain(it)) {
            inventory.note_file(file, Evidence::Changed);
        }
        let databases = files
            .databases
            .iter()
            .map(|path| findings::database(&self.settings, path));
        let connections = usage
            .connections
            .iter()
            .filter_map(|it| findings::connection(&self.settings, it));
        let lock = files
            .locks
            .first()
            .filter(|_| self.settings.run_on == RunOn::All);
        let stores = usage.stores.iter().filter(|path| covered.copies(path));
        let findings = (databases.take(FINDINGS_MAX))
            .chain(stores.take(FINDINGS_MAX).map(|path| open_store(path)))
            .chain(connections.take(FINDINGS_MAX))
            .chain(lock.map(|path| expects_to_be_alone(path)));
        findings.map(with_dismissal).collect()
    }

    fn find(&self) -> Result<Known, Hidden> {
        let unit = self.settings.process.unit.as_deref();
        let probe = self.settings.app.probe_options();
        let host = probe.headers.get(HOST).and_then(|it| it.to_str().ok());
        let app = App::find(&self.settings.app.url, unit, host)?;
        // A standby's agent listens at the app's port itself, if that is forwarded.
        if app.main.pid == std::process::id() && !self.settings.ports.is_empty() {
            return Err(Hidden::NotRunning);
        }
        Ok(Known::new(app))
    }
}
