//! Finds and hashes the app's code and settings files on this host.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basic_agent_app::command::UnitFacts;
use basic_agent_app::compose::server::Server;
use basic_agent_cluster::stores::directories::adopted_paths;
use basic_agent_config::{Config, Installation};
use basic_os::host::names;
use basic_os::host::signals::Validity;
use basic_os::paths;

/// The walk ends after this many entries. It is in order, so that each scan leaves out the same files.
const ENTRIES_MAX: usize = 50_000;
/// Directories of build products, which nobody edits.
const BUILD_DIRECTORIES: [&str; 4] = [".next", ".bundle", "build", "target"];
/// Lists of dependencies. They stand for the installed packages, which are not read.
const MANIFESTS: [&str; 4] = ["Gemfile", "package.json", "composer.json", "go.sum"];

/// Templates and other sources that are not run themselves.
const TEMPLATE_EXTENSIONS: [&str; 14] = [
    "ejs", "hbs", "htm", "j2", "jinja", "jinja2", "less", "phtml", "scss", "sql", "svelte", "tpl",
    "twig", "vue",
];

/// The hash of each file. A file in the app's directory has a relative name, since that directory may differ.
pub(super) type Hashes = BTreeMap<String, blake3::Hash>;

/// Where the app's files are.
#[derive(Clone, Debug, Default)]
pub(super) struct Places {
    /// The app's working directory.
    pub(super) directory: Option<PathBuf>,
    /// Further files and directories.
    pub(super) others: Vec<PathBuf>,
    /// The files that hold the app's settings, and those that the agent delivers. A version does not decide about them.
    pub(super) settings: BTreeSet<PathBuf>,
    /// Data, and what the agent itself writes.
    excluded: Vec<PathBuf>,
    /// The single files that `[app] ignore` exempts from a replicated directory. Each scan looks for them anew.
    pub(super) exempted: Vec<PathBuf>,
    /// Directories of code within the excluded ones.
    code: Vec<PathBuf>,
}

/// Remembers hashes, so that a later scan reads only what has changed.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    known: HashMap<PathBuf, (Stamp, blake3::Hash)>,
    /// How long the last scan took without its hashing.
    pub(super) cost: Duration,
}

#[derive(Debug, PartialEq)]
struct Stamp {
    inode: u64,
    size: u64,
    changed: i64,
    changed_nanoseconds: i64,
}

impl Places {
    /// `own_file` is the agent's configuration file. It blocks.
    pub(super) fn new(settings: &Config, own_file: Option<&Path>, unit: UnitFacts) -> Self {
        let installation = Installation::read(&settings.node.data_dir).unwrap_or_default();
        let compose = settings.compose.as_ref();
        let directory = settings.process.working_dir.clone().or(unit.directory);
        let directory = directory.or(compose.map(|compose| compose.directory.clone()));
        let override_file = compose.map(|compose| compose.directory.join(&compose.override_file));
        let servers = Server::all(settings);
        let words = if settings.process.unit.is_some()
            || compose.is_some_and(|compose| compose.app.is_some())
        {
            &unit.words
        } else {
            settings.launch.command.words()
        };
        let base = directory.clone().unwrap_or_default();
        let named = words
            .iter()
            .enumerate()
            .map(|(index, word)| (index, base.join(word)));
        let programs = named.filter(|(index, path)| {
            path.is_file() && (*index == 0 || is_wanted(path)) && !names::is_system(path)
        });
        let mut others = Vec::from_iter(programs.map(|(_, path)| path));
        others.extend(
            installation
                .programs
                .into_iter()
                .filter(|program| !names::is_system(program)),
        );
        others.extend(installation.directory);
        let mut own_settings = BTreeSet::from_iter(installation.configuration);
        own_settings.extend(unit.variables.files());
        own_settings.extend(settings.process.environment_file.clone());
        others.extend(own_settings.iter().cloned());
        own_settings.extend(settings.files.values().map(|file| file.path.clone()));
        let excluded = settings.directories.paths.values().map(PathBuf::as_path);
        let excluded = excluded
            .chain([settings.node.data_dir.as_path()])
            .chain(settings.backup.dir.as_deref())
            .chain(override_file.as_deref())
            .chain(servers.iter().filter_map(Server::former_directory))
            .chain(own_file);
        Self {
            directory,
            others,
            settings: own_settings,
            excluded: excluded
                .filter_map(|path| path.canonicalize().ok())
                .collect(),
            exempted: Vec::new(),
            code: installation.code,
        }
    }

    /// The cluster adopts paths at any time, so each scan asks anew. It blocks.
    pub(super) fn exclude_adopted(&mut self, settings: &Config) {
        match adopted_paths(settings) {
            Ok(paths) => self.excluded.extend(paths),
            Err(error) => {
                tracing::warn!(%error, "the files in adopted paths may count as changed by hand");
            }
        }
    }

    fn is_excluded(&self, path: &Path) -> bool {
        let is_in = |trees: &[PathBuf]| trees.iter().any(|tree| path.starts_with(tree));
        is_in(&self.excluded) && !is_in(&self.code) && !is_in(&self.exempted)
    }
}

impl Scanner {
    /// `validity` ends when the result may differ. It blocks.
    pub(super) fn scan(&mut self, places: &Places, validity: &mut Validity) -> Hashes {
        let began = Instant::now();
        let home = places
            .directory
            .as_ref()
            .and_then(|directory| directory.canonicalize().ok());
        let mut found = BTreeMap::new();
        let mut budget = ENTRIES_MAX;
        for root in places
            .directory
            .iter()
            .chain(&places.others)
            .chain(&places.code)
            .chain(&places.exempted)
        {
            if !places.is_excluded(root) {
                validity.follow_path(root);
            }
            let Ok(real) = paths::canonicalize(root, paths::Intent::Read) else {
                continue;
            };
            // A link such as `current` leads to another directory on each host, so the name is that of the link.
            let relative = home.as_ref().and_then(|home| real.strip_prefix(home).ok());
            let name = relative.unwrap_or(root).to_owned();
            if places.is_excluded(&real) {
                continue;
            } else if real.is_file() {
                found.insert(name, real);
            } else if !names::is_shared(&real) {
                walk(places, &real, &name, &mut budget, &mut found, validity);
            }
        }
        let mut hashing = Duration::ZERO;
        let mut known = HashMap::new();
        let mut hashes = Hashes::new();
        for (name, path) in found {
            let Ok(stamp) = path.metadata().map(|metadata| Stamp::of(&metadata)) else {
                continue;
            };
            let cached = self.known.remove(&path).filter(|(old, _)| *old == stamp);
            let hash = cached.map(|(_, hash)| hash).or_else(|| {
                let began = Instant::now();
                let hash = blake3::Hasher::new()
                    .update_reader(paths::open(&path).ok()?)
                    .ok()?
                    .finalize();
                hashing += began.elapsed();
                Some(hash)
            });
            if let Some(hash) = hash {
                hashes.insert(name.to_string_lossy().into_owned(), hash);
                known.insert(path, (stamp, hash));
            }
        }
        self.known = known;
        self.cost = began.elapsed().saturating_sub(hashing);
        hashes
    }
}

impl Stamp {
    fn of(metadata: &Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            size: metadata.len(),
            changed: metadata.ctime(),
            changed_nanoseconds: metadata.ctime_nsec(),
        }
    }
}

/// `--detect` names each file of code that lies beside data with a pattern such as `/shop.py`.
pub(super) fn exempted(settings: &Config, validity: &mut Validity) -> Vec<PathBuf> {
    let names = settings
        .directories
        .ignore
        .iter()
        .filter_map(|pattern| pattern.strip_prefix('/'));
    let files = names.flat_map(|name| {
        settings
            .directories
            .paths
            .values()
            .map(move |directory| directory.join(name))
    });
    let files = files.filter(|file| is_wanted(file));
    let files = files
        .inspect(|file| validity.follow_path(file))
        .filter(|file| file.is_file());
    files.filter_map(|file| file.canonicalize().ok()).collect()
}

fn walk(
    places: &Places,
    directory: &Path,
    name: &Path,
    budget: &mut usize,
    found: &mut BTreeMap<PathBuf, PathBuf>,
    validity: &mut Validity,
) {
    validity.follow_entries(directory, is_wanted);
    let mut entries = Vec::from_iter(
        paths::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .take(ENTRIES_MAX),
    );
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let Some(left) = budget.checked_sub(1) else {
            return;
        };
        *budget = left;
        let path = directory.join(entry.file_name());
        let name = name.join(entry.file_name());
        let Ok(kind) = entry.file_type() else {
            continue;
        };
        if places.is_excluded(&path) {
            continue;
        } else if kind.is_dir() && !is_skipped(&path) {
            walk(places, &path, &name, budget, found, validity);
        } else if !kind.is_dir() && is_wanted(&path) && path.is_file() {
            if kind.is_symlink() {
                validity.follow_path(&path);
            }
            found.insert(name, path);
        }
    }
}

/// The directories of earlier releases differ, and the link to the current one is a place of its own.
fn is_skipped(directory: &Path) -> bool {
    let name = names::file_name(directory);
    name == "releases"
        || BUILD_DIRECTORIES.contains(&name)
        || names::is_disposable_directory(directory)
}

fn is_wanted(file: &Path) -> bool {
    let name = names::file_name(file);
    let is_manifest = MANIFESTS.contains(&name)
        || name.starts_with("requirements") && name.ends_with(".txt")
        || name.ends_with("-lock.json")
        || name.ends_with(".lock") && !names::is_lock(file);
    // A delivery of a shared file keeps hidden copies.
    let suffixes = [".previous", ".original", ".edited"];
    let is_copy = name.starts_with("..") || suffixes.iter().any(|suffix| name.ends_with(suffix));
    let extension = file.extension().unwrap_or_default();
    let is_template = TEMPLATE_EXTENSIONS.iter().any(|known| extension == *known);
    (names::is_code(file) || names::is_edited(file) || is_manifest || is_template)
        && !names::is_disposable_file(file)
        && !is_copy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_and_settings_count_and_a_change_is_seen() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap().join("shop");
        let files = "app.py .env requirements.txt templates/a.html app.log __pycache__/app.pyc \
            uploads/b.html node_modules/c/c.js venv/pyvenv.cfg venv/d.py shop.sqlite3";
        for name in files.split_whitespace() {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), "1").unwrap();
        }
        let places = Places {
            directory: Some(root.clone()),
            excluded: vec![root.join("uploads")],
            ..Places::default()
        };
        let mut scanner = Scanner::default();
        let mut validity = Validity::begin(Duration::ZERO);
        let first = scanner.scan(&places, &mut validity);
        assert_eq!(
            Vec::from_iter(first.keys()),
            [".env", "app.py", "requirements.txt", "templates/a.html"]
        );
        fs::write(root.join(".env"), "1").unwrap();
        assert_eq!(scanner.scan(&places, &mut validity), first);
        fs::write(root.join("app.py"), "22").unwrap();
        assert_ne!(
            scanner.scan(&places, &mut validity)["app.py"],
            first["app.py"]
        );

        let places = Places {
            excluded: vec![root.clone()],
            exempted: vec![root.join("app.py")],
            ..places
        };
        assert_eq!(
            Vec::from_iter(scanner.scan(&places, &mut validity).into_keys()),
            ["app.py"]
        );
    }
}
