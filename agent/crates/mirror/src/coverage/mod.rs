//! Compares an app's state with the settings, and names what they do not cover.
//!
//! That state is what [`crate::inspect`] and [`crate::inventory`] find.
//!
//! - `adoption`: has the mirror pass the written paths on to the replicated directories.
//! - `servers`: the database servers that run beside a mirrored app, and are not replicated.
//! - `uncopied`: what replicated directories hold, and their copies lack.
//! - [`periodic`]: repeats the comparison while the agent runs, after a signal or when `activity` calls for it. `pacing`
//!   bounds the cost of that.

mod activity;
mod adoption;
mod pacing;
pub mod periodic;
mod servers;
mod uncopied;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_app::compose::Compose;
use basic_agent_config::{Config, RunOn};
use basic_agent_types::finding::Finding;
use basic_agent_types::inspection::{InventoryClass as Class, InventoryEntry as Entry};
use basic_os::host::files::PathFacts as _;
use basic_os::host::process::Process;
use basic_os::host::signals::Validity;
use basic_os::host::{names, sockets};
use http::header::HOST;
use parking_lot::Mutex;
use tracing::warn;

use self::uncopied::Uncopied;
use crate::inspect::account::Account;
use crate::inspect::app::{App, Hidden, Usage};
use crate::inspect::files::Files;
use crate::inspect::findings::{
    self, ATTRIBUTES, LOCKS, attributes, expects_to_be_alone, open_store, unreplicated,
};
use crate::inspect::marks::Marks;
use crate::inspect::neighbors::{self, Neighbor};
use crate::inspect::report::Report;
use crate::inspect::roots::{Roots, program_names};
use crate::inspect::service::{Connection, Server};
use crate::inspect::units::Catalog;
use crate::inspect::{containers, crontab, unmanaged};
use crate::inventory::code::Code;
use crate::inventory::covered::Covered;
use crate::inventory::{Clues, Evidence, Inventory, Scope};
use crate::system::{cron, schedulers, services, timers};
use crate::update;
use basic_agent_cluster::advice::with_dismissal;
use basic_agent_config::Installation;
use basic_agent_site::listeners::{Listener, Owner};
use basic_agent_site::server::is_infrastructure;
use basic_os::host::units::{property, unit_of};

pub use basic_agent_cluster::advice::is_dismissed;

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
    pub project: Report,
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
            project: Report::default(),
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
        self.refresh_covered();
        let covered = self.inventory.lock().covered.clone();
        if self.has_containers() {
            // An image fills its volumes with whatever it needs, so only a directory of the project can be its code.
            let is_exempt = |path: &Path| {
                path.ends_with("_data") || !crate::inventory::code::is_shipped_code(path)
            };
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
            own.retain(|finding| {
                finding.subject.as_deref() != Some(LOCKS)
                    && !findings
                        .iter()
                        .any(|known| known.subject == finding.subject)
            });
            findings.extend(own);
        }
        findings.extend(self.stateful_neighbors());
        findings.extend(self.uncopied.with_attributes.as_deref().map(attributes));
        self.sampled = findings;
        self.siblings = siblings;
        self.known = Some(known);
        self.check_code(&covered, &crate::inspect::recipes::has_plugins);
        Ok(())
    }

    fn refresh_covered(&self) {
        self.inventory.lock().covered = Covered::new(&self.settings, &self.installation);
    }

    /// The embedded stores and the mapped files that the app and its services have open for writing.
    fn open_stores(&self) -> Vec<PathBuf> {
        let stores = self.programs().flat_map(|program| &program.usage.stores);
        stores.cloned().collect()
    }

    fn check_code(&mut self, covered: &Covered, is_exempt: &dyn Fn(&Path) -> bool) {
        if Instant::now() < self.code_due {
            return;
        }
        let roots = covered.directories.iter().map(|directory| &**directory);
        let code = Code::of(self.programs().map(|program| &program.app), roots);
        self.inventory.lock().find_replicated_code(&code, is_exempt);
        self.code_due = Instant::now() + CODE_INTERVAL;
    }

    pub(crate) fn has_containers(&self) -> bool {
        self.compose
            .as_ref()
            .is_some_and(|compose| compose.config.app.is_some())
    }

    fn sample_containers(&mut self) -> Result<(), Hidden> {
        let Some(compose) = &self.compose else {
            return Ok(());
        };
        let settings = &self.settings;
        let seen = &mut self.inventory.lock().ledger.containers;
        // A thread of its own, because the caller may be within a runtime.
        let examining = || basic_os::host::block_on(containers::examine(compose, settings, seen));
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
            let mut subjects = self
                .sampled
                .iter()
                .filter_map(|finding| finding.subject.as_deref());
            subjects.any(|subject| file.starts_with(subject))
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
        findings
            .sort_by_key(|finding| matches!(finding.subject.as_deref(), Some(LOCKS | ATTRIBUTES)));
        findings
    }

    /// All known places, whether or not `[app] dismiss` names them.
    pub fn entries(&self) -> Vec<Entry> {
        let mut entries = self.inventory.lock().entries();
        entries.extend(self.project.entries.iter().cloned());
        for finding in self.sampled.iter().chain(self.project.findings()) {
            let subject = finding.subject.as_deref().unwrap_or_default();
            if !matches!(subject, LOCKS | ATTRIBUTES)
                && entries.iter().all(|entry| entry.place != subject)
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
            .flat_map(|program| program.app.family.clone())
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
        let processes = self.owned().flat_map(|(_, program)| &program.app.family);
        let inodes = Vec::from_iter(processes.flat_map(Process::sockets));
        let own = sockets::streams()
            .into_iter()
            .filter(|socket| socket.is_listening && inodes.contains(&socket.inode));
        let published = self.project.listeners.iter().map(Listener::socket_address);
        own.filter_map(|socket| socket.local)
            .chain(published)
            .collect()
    }

    /// The programs that the agent runs, each with its table in the settings.
    fn owned(&self) -> impl Iterator<Item = (Owner, &Known)> {
        let services = self.siblings.iter().filter_map(|known| {
            let unit = known.app.main.unit()?;
            let (name, _) = self
                .settings
                .services
                .iter()
                .find(|(_, service)| service.unit() == Some(&unit))?;
            Some((Owner::Service(name.clone()), known))
        });
        self.known
            .iter()
            .map(|known| (Owner::App, known))
            .chain(services)
    }

    /// Their accounts.
    pub fn accounts(&self) -> Vec<Account> {
        let mut accounts = Vec::from_iter(
            self.programs()
                .filter_map(|program| program.account.clone()),
        );
        accounts.sort_by_key(|account| account.user);
        accounts.dedup_by_key(|account| account.user);
        accounts
    }

    /// What connects a file with the programs that run as root.
    pub fn clues(&self) -> Clues {
        let as_root = || self.programs().filter(|program| program.app.user() == 0);
        Clues {
            started: as_root()
                .filter_map(|program| program.app.main.start_time())
                .min(),
            names: as_root()
                .flat_map(|program| program_names(&program.app, &program.usage))
                .collect(),
        }
    }

    /// The units of the settings, with the service of each timer in its place. It asks systemd.
    pub(crate) fn configured_scope(&self) -> Scope {
        let service_of = |unit: &str| match unit.ends_with(".timer") {
            true => property(unit, "Unit"),
            false => basic_os::host::units::full_name(unit),
        };
        let account = self.installation.user.as_deref().and_then(Account::find);
        Scope {
            units: self
                .settings
                .units()
                .into_iter()
                .filter(|unit| !is_infrastructure(unit, &self.settings))
                .map(service_of)
                .collect(),
            users: account.map(|account| account.user).into_iter().collect(),
            agent_unit: Process::current()
                .and_then(|process| process.unit())
                .unwrap_or_default(),
            ..Scope::default()
        }
    }

    /// Adds the processes that were found, and the paths as they are now.
    pub(crate) fn scope(&self, configured: &Scope) -> Scope {
        let mut scope = configured.clone();
        scope.units.extend(services::gated());
        scope.schedulers = schedulers();
        for Known { app, .. } in self.programs() {
            let unit = app.main.unit();
            if !unit.is_some_and(|unit| unit == scope.agent_unit || scope.units.contains(&unit)) {
                scope.processes.insert(app.main.pid);
            }
            scope.users.insert(app.user());
        }
        scope.has_root = scope.users.remove(&0);
        let database = self
            .settings
            .database_servers()
            .map(|server| &server.data_dir);
        let servers = database.chain(self.settings.redis.as_ref().map(|redis| &redis.data_dir));
        scope.server_users = servers
            .filter_map(|directory| Some(directory.stat()?.user))
            .collect();
        let inventory = self.inventory.lock();
        inventory.covered.describe(&mut scope);
        scope.adopts = inventory.adopts;
        scope.will_adopt = scope.adopts || self.settings.mirror && self.settings.may_adopt_paths();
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
        self.neighbors
            .retain(|neighbor| neighbor.app.main.is_alive());
        let placed = services::gated();
        let neighbors = Vec::from_iter(
            self.neighbors
                .iter()
                .filter(|neighbor| !neighbor.is_infrastructure)
                .filter(|neighbor| {
                    !neighbor
                        .unit
                        .as_ref()
                        .is_some_and(|unit| placed.contains(unit))
                }),
        );
        let own = Process::current().and_then(|process| process.unit());
        let mut units = self.units.units();
        units.retain(|unit| Some(&unit.service) != own.as_ref());
        // With the gates, these run only on the writer already.
        let lines = if cron::has_gate() {
            Vec::new()
        } else {
            crontab::all()
        };
        let gated = timers::gated();
        units.retain(|unit| !gated.contains_key(&unit.name) && !placed.contains(&unit.name));
        let findings = unmanaged::findings(settings, &marks, &units, &lines, &neighbors);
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
            .filter_map(|neighbor| {
                Some(Neighbor {
                    app: neighbor.app.refreshed()?,
                    ..neighbor
                })
            })
            .collect();
        let is_shared = self.settings.database.is_shared();
        let is_replicated = |connection: &&Connection| match connection.service.is_sql() {
            true => !is_shared && findings::is_configured(&self.settings, connection),
            false => findings::is_relayed(&self.settings, connection),
        };
        let connections = known
            .usage
            .connections
            .iter()
            .filter(|connection| connection.is_local);
        let stores = Vec::from_iter(
            connections
                .filter(is_replicated)
                .map(|connection| connection.address.clone()),
        );
        let apps = Vec::from_iter(
            self.neighbors
                .iter()
                .map(|neighbor| &neighbor.app)
                .chain([&known.app]),
        );
        let mut called = known.app.called(&known.usage);
        called.retain(|address| !findings::is_kept(&self.settings, address));
        let found = neighbors::find(&called, &stores, &apps);
        // A person's client of the database is no service.
        self.neighbors.extend(
            found
                .into_iter()
                .filter(|neighbor| neighbor.unit.is_some() || neighbor.listens_at.is_some()),
        );

        let units = Vec::from_iter(
            self.settings
                .services
                .values()
                .filter_map(|service| service.unit()),
        );
        let all = if units.is_empty() {
            Vec::new()
        } else {
            Process::all()
        };
        let services = units.iter().filter_map(|unit| App::of_unit(unit, &all));
        let others = self
            .neighbors
            .iter()
            .filter(|neighbor| !neighbor.is_infrastructure && neighbor.can_be_inspected());
        for app in services.chain(others.map(|neighbor| neighbor.app.clone())) {
            let is_new = !siblings
                .iter()
                .any(|sibling| sibling.app.main.pid == app.main.pid);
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
                .filter(|unit| !managed.contains(unit))?;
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
        let packaged = self
            .neighbors
            .iter()
            .filter(|neighbor| neighbor.is_infrastructure);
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
        inventory.add_roots(roots.iter().map(|root| &*root.path));
        for file in files.written.iter().filter(|file| roots.contain(file)) {
            inventory.note_file(file, Evidence::Changed);
        }
        if inventory.adopts {
            // The watcher hears of no write through a memory map, and of none that came before its start.
            let mut open = usage.stores.clone();
            if self.settings.replicates_sqlite_files() {
                open.append(&mut files.databases);
            }
            for file in open {
                let by = app.main.unit().unwrap_or_else(|| app.main.name.clone());
                inventory.note_file(&file, Evidence::Written { by });
            }
        }
        let databases = files
            .databases
            .iter()
            .map(|path| findings::database(&self.settings, path));
        let connections = usage
            .connections
            .iter()
            .filter_map(|connection| findings::connection(&self.settings, connection));
        let lock = files
            .locks
            .first()
            .filter(|_| self.settings.run_on == RunOn::All);
        let stores = usage
            .stores
            .iter()
            .filter(|path| covered.copies(path) || covered.is_adopted(path));
        let findings = (databases.take(FINDINGS_MAX))
            .chain(stores.take(FINDINGS_MAX).map(|path| open_store(path)))
            .chain(connections.take(FINDINGS_MAX))
            .chain(lock.map(|path| expects_to_be_alone(path)));
        findings.map(with_dismissal).collect()
    }

    fn find(&self) -> Result<Known, Hidden> {
        let unit = self.settings.process.unit.as_deref();
        let probe = self.settings.app.probe_options();
        let host = probe
            .headers
            .get(HOST)
            .and_then(|header| header.to_str().ok());
        let app = App::find(&self.settings.app.url, unit, host)?;
        // A standby's agent listens at the app's port itself, if that is forwarded.
        if app.main.pid == std::process::id() && !self.settings.ports.is_empty() {
            return Err(Hidden::NotRunning);
        }
        Ok(Known::new(app))
    }
}
