//! Compares an app's state with the settings, and names what they do not cover.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_agent_api_types::exact::{self, Kind};
use basic_agent_api_types::finding::{Code, Finding};
use basic_agent_compose::Compose;
use basic_agent_config::{ApplicationConfig, Config, DatabaseSettings, RunOn, Settings};
use basic_os::paths::{self, Intent};
use http::header::HOST;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::app::{App, Hidden, Usage};
use super::files::Files;
use super::marks::Marks;
use super::neighbors::{self, Neighbor};
use super::process::Process;
use super::roots::{Account, Roots};
use super::service::{Connection, Server, Service};
use super::sockets::{self, Address};
use super::uncopied::Uncopied;
use super::units::Catalog;
use super::{containers, crontab, names, unmanaged, update};
use crate::systemd::units::unit_of;
use basic_agent_config::Installation;

/// Of each kind, no more findings than this are reported at once.
const FINDINGS_MAX: usize = 5;
const TASKS_MAX: usize = 20;
/// The open files that are remembered from earlier inspections.
const REMEMBERED_MAX: usize = 1000;
/// The subjects of the signs that an app expects to be alone. Other subjects are paths or addresses.
const CONFLICTS: &str = "conflicts";
const LOCKS: &str = "locks";
/// The subject of the finding about extended attributes.
const ATTRIBUTES: &str = "attributes";
/// In the data directory.
const WRITTEN_FILE: &str = "written-files.json";

/// Inspects one node's app, again and again.
///
/// An app may open a file or a connection for only one request. So what was seen once is remembered, until the
/// app's process exits or the file is deleted.
#[derive(Debug)]
pub struct Inspector {
    settings: Settings,
    compose: Option<Compose>,
    known: Option<Known>,
    /// The other programs whose state is the app's.
    siblings: Vec<Known>,
    neighbors: Vec<Neighbor>,
    units: Catalog,
    uncopied: Uncopied,
    /// The last findings about the containers. They stand while the engine fails.
    in_containers: Vec<Finding>,
    written: Written,
    /// What the file has.
    saved: Written,
}

// The released type has this trait, which the engine's client lacks.
impl std::panic::RefUnwindSafe for Inspector {}

/// The evidence of files that only this node has. They outlast the app's process and the agent's.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Written {
    containers: containers::Seen,
    /// A written file of each directory that was reported.
    directories: BTreeMap<PathBuf, PathBuf>,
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
            paths.retain(|path| !is_full && path.exists());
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
    pub fn new(config: &Config, application: &ApplicationConfig) -> Self {
        Self::of(Settings::new(config, application))
    }

    /// Like [`Inspector::new`], from [`Settings`].
    #[doc(hidden)]
    pub fn of(settings: Settings) -> Self {
        let stored = basic_os::paths::read(settings.node.data_dir.join(WRITTEN_FILE));
        let saved: Written =
            serde_json::from_slice(&stored.unwrap_or_default()).unwrap_or_default();
        Self {
            compose: Compose::of(&settings),
            settings,
            known: None,
            siblings: Vec::new(),
            neighbors: Vec::new(),
            units: Catalog::default(),
            uncopied: Uncopied::default(),
            in_containers: Vec::new(),
            written: saved.clone(),
            saved,
        }
    }

    /// Returns a warning for each piece of state that no setting covers. Its subject is what dismisses it.
    ///
    /// # Errors
    /// Why the app cannot be inspected.
    pub fn inspect(&mut self) -> Result<Vec<Finding>, Hidden> {
        if let Some(compose) = self.compose.as_ref().filter(|it| it.config.app.is_some()) {
            // A thread of its own, because the caller may be within a runtime.
            let (settings, seen) = (&self.settings, &mut self.written.containers);
            let finding = || crate::block_on(containers::findings(compose, settings, seen));
            let found = std::thread::scope(|scope| scope.spawn(finding).join());
            let findings = match found {
                Ok(Ok(Ok(findings))) => findings,
                Ok(Ok(Err(error))) => return Err(Hidden::Engine(error.to_string())),
                Ok(Err(error)) => return Err(Hidden::Engine(error.to_string())),
                Err(_) => return Err(Hidden::Engine("the inspection has panicked".to_owned())),
            };
            self.in_containers = findings
                .into_iter()
                .take(TASKS_MAX)
                .map(with_dismissal)
                .collect();
            return Ok(self.in_containers.clone());
        }
        let refreshed = self.known.take().and_then(Known::refreshed);
        let mut known = refreshed.map_or_else(|| self.find(), Ok)?;
        let servers = Server::all(&sockets::streams());
        let covered = Covered::new(&self.settings);
        let mut earlier =
            Vec::from_iter(std::mem::take(&mut self.written.directories).into_values());
        earlier.retain(|path| path.exists() && !covered.contains(path));
        known.sample(&servers);
        self.uncopied = Uncopied::search(&covered.directories, |path| covered.copies(path));
        let mut findings = self.state_of(&known, &covered, &earlier);
        let mut siblings = self.siblings(&known);
        for sibling in &mut siblings {
            sibling.sample(&servers);
            let mut own = self.state_of(sibling, &covered, &earlier);
            // A lock of a worker on the writer is no sign that the app expects to be alone.
            own.retain(|it| {
                it.subject.as_deref() != Some(LOCKS)
                    && !findings.iter().any(|known| known.subject == it.subject)
            });
            findings.extend(own);
        }
        findings.extend(self.stateful_neighbors());
        findings.extend(self.uncopied.with_attributes.as_deref().map(attributes));
        self.siblings = siblings;
        self.known = Some(known);
        Ok(findings)
    }

    /// The warnings about directories that the app has written here earlier, for when it cannot be inspected.
    pub(super) fn remembered(&self) -> Vec<Finding> {
        let covered = Covered::new(&self.settings);
        let left = self.written.directories.iter();
        left.filter(|(_, file)| file.exists() && !covered.contains(file))
            .map(|(path, file)| with_dismissal(directory(path, file, covered.takes_for_code(file))))
            .chain(self.in_containers.iter().cloned())
            .collect()
    }

    /// Keeps the evidence of written files for the agent's next run.
    pub(super) fn save(&mut self) {
        if self.written == self.saved {
            return;
        }
        self.saved = self.written.clone();
        let path = self.settings.node.data_dir.join(WRITTEN_FILE);
        let text = serde_json::to_vec(&self.written).map_err(std::io::Error::from);
        if let Err(error) = text.and_then(|text| basic_os::atomic::replace(&path, &text)) {
            warn!(%error, "cannot note which of the app's files are not replicated");
        }
    }

    /// Returns a warning for each unit, crontab and service of the app that the agent does not run. Call it after
    /// [`Inspector::inspect`], also if that has failed: a standby must not run them either.
    pub(crate) fn unmanaged(&mut self) -> Vec<Finding> {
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
        let is_shared = matches!(self.settings.database, DatabaseSettings::Shared { .. });
        let is_replicated = |it: &&Connection| match it.service.is_sql() {
            true => !is_shared && self.is_configured(it),
            false => self.is_relayed(it),
        };
        let connections = known.usage.connections.iter().filter(|it| it.is_local);
        let stores = Vec::from_iter(
            connections
                .filter(is_replicated)
                .map(|it| it.address.clone()),
        );
        let apps = Vec::from_iter(self.neighbors.iter().map(|it| &it.app).chain([&known.app]));
        let found = neighbors::find(&known.app.called(&known.usage), &stores, &apps);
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
            }
            let finding = unreplicated(format!("the app's data in {product}"));
            Some(finding.subject(unit).evidence(neighbor.why()).next(next))
        };
        let packaged = self.neighbors.iter().filter(|it| it.is_infrastructure);
        let findings = packaged.filter_map(finding).take(FINDINGS_MAX);
        findings.map(with_dismissal).collect()
    }

    /// `earlier` has a file of each directory that was reported before.
    fn state_of(&mut self, known: &Known, covered: &Covered, earlier: &[PathBuf]) -> Vec<Finding> {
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
        // What the app wrote before its last start is still on this node alone.
        files.written.extend(earlier.iter().cloned());
        let directories = written_directories(&files, &roots);
        let reported = directories.iter().take(FINDINGS_MAX);
        (self.written.directories)
            .extend(reported.map(|(path, file)| (path.to_path_buf(), file.to_path_buf())));
        let databases = files.databases.iter().map(|path| self.database(path));
        let connections = usage
            .connections
            .iter()
            .filter_map(|it| self.connection(it));
        let directories = directories
            .iter()
            .map(|(path, file)| directory(path, file, covered.takes_for_code(file)));
        let lock = files
            .locks
            .first()
            .filter(|_| self.settings.run_on == RunOn::All);
        let stores = usage.stores.iter().filter(|path| covered.copies(path));
        let findings = (databases.take(FINDINGS_MAX))
            .chain(stores.take(FINDINGS_MAX).map(|path| open_store(path)))
            .chain(connections.take(FINDINGS_MAX))
            .chain(directories.take(FINDINGS_MAX))
            .chain(lock.map(|path| expects_to_be_alone(path)));
        findings.map(with_dismissal).collect()
    }

    fn find(&self) -> Result<Known, Hidden> {
        let unit = self.settings.process.unit.as_deref();
        let probe = self.settings.app.probe_options();
        let host = probe.headers.get(HOST).and_then(|it| it.to_str().ok());
        App::find_for(&self.settings.app.url, unit, host).map(Known::new)
    }

    fn database(&self, path: &Path) -> Finding {
        let shown = path.display();
        let next = match &self.settings.database {
            DatabaseSettings::None => {
                format!("set [database] url = \"sqlite:{shown}\" and topology = \"primary\"")
            }
            DatabaseSettings::Pages { .. } => "add its directory to [app] directories".to_owned(),
            database if database.sqlite_file().is_some() => {
                "set [database] topology = \"primary\", and add its directory to [app] directories"
                    .to_owned()
            }
            _ => "move its tables to the database of [database] url".to_owned(),
        };
        unreplicated(format!("the app's SQLite database {shown}"))
            .subject(shown)
            .evidence("the app has opened it for writing, or it has changed since the app started")
            .next(next)
    }

    fn connection(&self, connection: &Connection) -> Option<Finding> {
        let Connection {
            service,
            address,
            is_local,
        } = connection;
        let finding = unreplicated(format!("the app's data in {connection}"));
        let finding = match (service.is_sql(), is_local) {
            // All nodes use the same server.
            (false, false) => return None,
            (false, true) if self.is_relayed(connection) => return None,
            (false, true) if *service == Service::Redis => {
                finding.next("set [redis] url and data_dir on all nodes, or point every node's app to one Redis server")
            }
            (false, true) => finding.next(format!(
                "point every node's app to one {service} server. [app] run_on = \"writer\" also keeps its data in one place, but a failover loses it"
            )),
            (true, _) if self.is_configured(connection) => return None,
            (true, true) => finding.next("set [database] url to it, with topology = \"primary\""),
            (true, false) => finding.next("if all nodes use it, set [database] url to it, with topology = \"shared\""),
        };
        Some(
            finding
                .subject(address)
                .evidence("the app has connected to it"),
        )
    }

    fn is_relayed(&self, connection: &Connection) -> bool {
        (self.settings.redis.iter()).any(|redis| match &connection.address {
            Address::Ip(address) => address.port() == redis.url.port,
            Address::Unix(path) => redis.socket.as_ref() == Some(path),
        })
    }

    fn is_configured(&self, connection: &Connection) -> bool {
        let Some(own) = self.settings.database.url().and_then(|url| url.endpoint()) else {
            return false;
        };
        // One server has both a socket file and a port, so only two ports can be compared.
        let has_same_port = match &connection.address {
            Address::Ip(address) if !own.host.starts_with('/') => address.port() == own.port,
            _ => true,
        };
        own.is_postgres == (connection.service == Service::Postgres) && has_same_port
    }
}

/// Whether `[app] dismiss` names a finding's subject, or a directory above it.
pub fn is_dismissed(finding: &Finding, dismissed: &[String]) -> bool {
    let subject = Path::new(finding.subject.as_deref().unwrap_or_default());
    dismissed.iter().any(|entry| subject.starts_with(entry))
}

/// Adds the kinds to an inspection's findings, which have the released type.
pub(super) fn with_kinds(findings: Vec<Finding>) -> Vec<exact::Finding> {
    let with_kind = |finding: Finding| {
        let kind = match finding.subject.as_deref() {
            _ if finding.cause == unmanaged::CAUSE => Kind::TaskUnmanaged,
            Some(CONFLICTS | LOCKS) => Kind::AppExpectsOneCopy,
            _ => Kind::StateNotReplicated,
        };
        exact::Finding::named(kind, finding)
    };
    findings.into_iter().map(with_kind).collect()
}

/// A sign that an app which runs on all nodes expects to be alone.
pub fn recurring_conflicts(directory: &str, count: u64) -> Finding {
    let evidence = format!(
        "{count} files in {directory} were changed on several nodes at once in the last day"
    );
    with_dismissal(alone().subject(CONFLICTS).evidence(evidence))
}

fn expects_to_be_alone(lock: &Path) -> Finding {
    let evidence = format!(
        "it uses {} as a lock, which other nodes do not see",
        lock.display()
    );
    alone().subject(LOCKS).evidence(evidence)
}

fn alone() -> Finding {
    Finding::warning(
        Code::DataDiffers,
        "the app runs on all nodes, but seems to expect to be alone",
    )
    .cause("its copies can accept changes that contradict each other")
    .next("set [app] run_on = \"writer\"")
}

fn directory(path: &Path, example: &Path, is_ignored: bool) -> Finding {
    // A huge directory stands for its files.
    let path = path
        .parent()
        .filter(|_| path.ends_with("*"))
        .unwrap_or(path);
    let kind = if path.is_dir() { "directory" } else { "file" };
    unreplicated(format!("the app's {kind} {}", path.display()))
        .subject(path.display())
        .evidence(format!(
            "{} has been written since the app started",
            example.display()
        ))
        .next(if is_ignored {
            "remove it from [app] ignore with `sudo basic-agent configure`".to_owned()
        } else if path.is_dir() {
            super::unmanaged::advice_for_directory(path)
        } else {
            // Its directory may be the app's own, with the code.
            "add its directory to [app] directories with `sudo basic-agent configure --add app.directories=DIRECTORY`, unless that has the app's code".to_owned()
        })
}

fn open_store(path: &Path) -> Finding {
    let fact = format!(
        "the app's embedded store {} is not replicated reliably",
        path.display()
    );
    Finding::warning(Code::DataDiffers, fact)
        .cause("its files are copied while they change, so a failover can lose its last writes or find it corrupt")
        .subject(path.display())
        .evidence("the app keeps it open for writing")
        .next("if the app can rebuild it, add it to [app] ignore; otherwise let the app use SQLite or a database server")
}

fn attributes(example: &Path) -> Finding {
    let finding = Finding::warning(
        Code::DataDiffers,
        "the extended attributes of the app's files are not replicated",
    )
    .cause("other nodes and backups get only the files' content, owner, mode and time")
    .subject(ATTRIBUTES)
    .evidence(format!("{} has some", example.display()))
    .next("let the app keep that data in files or in its database");
    with_dismissal(finding)
}

pub(super) fn unreplicated(what: String) -> Finding {
    Finding::warning(Code::DataDiffers, format!("{what} is not replicated"))
        .cause("no setting covers it, so other nodes and a failover do not have it")
}

fn with_dismissal(finding: Finding) -> Finding {
    let subject = finding.subject.as_deref().unwrap_or_default();
    let next = format!(
        "{}. If that is not needed, add {subject:?} to [app] dismiss",
        finding.next
    );
    finding.next(next)
}

/// The entries of the roots that are or hold written files, each with one such file.
fn written_directories<'a>(files: &'a Files, roots: &Roots) -> BTreeMap<&'a Path, &'a Path> {
    let mut directories = BTreeMap::new();
    for file in &files.written {
        let is_root = |path: &Path| roots.iter().any(|root| root.path == path);
        let found = file
            .ancestors()
            .find(|path| path.parent().is_some_and(is_root));
        if let Some(directory) = found {
            directories.entry(directory).or_insert(file.as_path());
        }
    }
    directories
}

/// The paths that the settings replicate, or that are the agent's own.
struct Covered {
    trees: Vec<PathBuf>,
    /// The replicated directories among those, and `[app] ignore`.
    directories: Vec<PathBuf>,
    ignore: Vec<String>,
    /// Directories in those that are ignored only because they seemed to hold code.
    code: Vec<PathBuf>,
    /// The device and inode of `[database] url`, which may have other paths.
    database: Option<(u64, u64)>,
}

impl Covered {
    fn new(settings: &Settings) -> Self {
        let trees = (settings.directories.paths.values())
            .chain([&settings.node.data_dir])
            .chain(&settings.peer.secret_file)
            .chain(settings.redis.as_ref().map(|redis| &redis.data_dir))
            .chain(&settings.backup.dir)
            .chain(&settings.proxy.access_log)
            .chain(&settings.log_store.files)
            .chain(settings.files.values().map(|file| &file.path));
        let mut code = Installation::read(&settings.node.data_dir)
            .unwrap_or_default()
            .code;
        code.retain(|path| {
            (settings.directories.ignore.iter())
                .any(|it| it.starts_with('/') && path.ends_with(&it[1..]))
        });
        let directories = settings.directories.paths.values();
        Self {
            code,
            directories: directories
                .filter_map(|path| paths::canonicalize(path, Intent::Read).ok())
                .collect(),
            ignore: settings.directories.ignore.clone(),
            trees: trees.filter_map(|path| path.canonicalize().ok()).collect(),
            database: settings.database.sqlite_file().and_then(identity),
        }
    }

    /// Whether a path is in a replicated directory, and neither it nor, for a directory, all of its content is ignored.
    fn copies(&self, path: &Path) -> bool {
        let mut inner = (self.directories.iter()).filter_map(|it| path.strip_prefix(it).ok());
        inner.any(|inner| !basic_directories::is_ignored(&self.ignore, &inner.join("file")))
    }

    fn takes_for_code(&self, path: &Path) -> bool {
        self.code
            .iter()
            .any(|directory| path.starts_with(directory))
    }

    fn contains(&self, path: &Path) -> bool {
        self.trees.iter().any(|tree| path.starts_with(tree)) && !self.takes_for_code(path)
            || self.database.is_some() && identity(path) == self.database
    }
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|it| (it.dev(), it.ino()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use basic_agent_config::Sources;

    use super::*;

    #[test]
    fn the_secret_and_the_data_of_a_replicated_redis_are_not_the_apps_state() {
        let host = tempfile::tempdir().unwrap();
        let host = host.path().canonicalize().unwrap();
        let [file, secret, redis] = ["agent.toml", "secret", "redis"].map(|name| host.join(name));
        fs::create_dir(&redis).unwrap();
        fs::write(&secret, "s".repeat(32)).unwrap();
        let settings = format!(
            "peer.secret_file = {secret:?}\n\
             database.url = \"sqlite:/srv/shop.db\"\ndatabase.topology = \"primary\"\n\
             redis.url = \"redis://127.0.0.1:6379\"\nredis.data_dir = {redis:?}"
        );
        fs::write(&file, settings).unwrap();
        let sources = Sources {
            file: Some(file),
            ..Sources::default()
        };
        let covered = Covered::new(&Config::load(&sources).unwrap().settings());
        assert!(covered.contains(&secret) && covered.contains(&redis.join("dump.rdb")));
        assert!(!covered.contains(&host.join("uploads/a.png")));
    }

    #[test]
    fn a_written_directory_is_reported_after_a_restart_until_it_is_replicated_or_gone() {
        let host = tempfile::tempdir().unwrap();
        let [data_dir, uploads] = ["agent", "uploads"].map(|name| {
            let path = host.path().canonicalize().unwrap().join(name);
            fs::create_dir(&path).unwrap();
            path
        });
        let start = |more: &str| {
            let file = host.path().join("agent.toml");
            fs::write(&file, format!("node.data_dir = {data_dir:?}\n{more}")).unwrap();
            let sources = Sources {
                file: Some(file),
                ..Sources::default()
            };
            Inspector::of(Config::load(&sources).unwrap().settings())
        };
        let picture = uploads.join("a.png");
        fs::write(&picture, "").unwrap();
        let mut first = start("");
        first.written.directories = [(uploads.clone(), picture.clone())].into();
        first.save();

        assert_eq!(
            start("").remembered()[0].subject.as_deref(),
            uploads.to_str()
        );
        let replicated = start(&format!("app.directories = [{uploads:?}]"));
        assert!(replicated.remembered().is_empty());
        fs::remove_file(picture).unwrap();
        assert!(start("").remembered().is_empty());
    }
}
