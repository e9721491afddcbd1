//! Chooses the directories to replicate.
//!
//! Replicating too much can be undone, and losing a file cannot. So a directory that the app can write to and that
//! holds no code is taken whole, even if nothing in it has changed lately. Code is never taken, because a release that is
//! tried on one host would then reach all. Whatever else the app can write to is listed as left out.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use basic_agent_mirror::inspect::suggest::{self, Harmless};
use basic_agent_mirror::inventory::code::{Code, looks_like_code};
use basic_os::host::files::{Kind, PathFacts as _};
use basic_os::host::listing::{children, entries};
use basic_os::host::names::{self, file_name};
use toml_edit::{Array, InlineTable};

use super::decisions::{Plan, as_text};
use super::observe::Observed;
use super::recipe::Recipe;
use super::{Request, Result, refuse};

/// Directories that come with a program.
const RESOURCES: [&str; 27] = [
    "assets",
    "bin",
    "build",
    "conf",
    "config",
    "dist",
    "doc",
    "docs",
    "etc",
    "fixtures",
    "fonts",
    "html",
    "i18n",
    "include",
    "lang",
    "lib",
    "locale",
    "locales",
    "migrations",
    "public",
    "resources",
    "share",
    "static",
    "templates",
    "test",
    "tests",
    "views",
];
/// Files beside a program that are data if they have changed since it was installed.
const DATA_EXTENSIONS: [&str; 5] = ["csv", "dat", "db", "json", "jsonl"];
const NETWORK_FILE_SYSTEMS: [&str; 6] = ["nfs", "cifs", "smb", "ceph", "fuse.", "lustre"];
/// How far below a program's directory code and data are looked for.
const DEPTH_MAX: usize = 3;

struct Chooser<'a> {
    observed: &'a Observed,
    /// The app's executable and script.
    programs: Vec<PathBuf>,
    /// The agent's data directory, which no replicated directory may contain.
    data_dir: &'a Path,
    /// Files that only their directory replicates.
    state: BTreeSet<&'a Path>,
    /// The chosen directories, each with the reason.
    chosen: BTreeMap<PathBuf, String>,
    /// Paths in those that stay local.
    local: BTreeSet<PathBuf>,
    /// The other directories that the app can write to, each with the reason.
    left_out: BTreeMap<PathBuf, Harmless>,
    code: &'a Code,
}

pub(super) fn decide(
    plan: &mut Plan,
    request: &Request,
    observed: &Observed,
    siblings: &[Observed],
    recipe: &Recipe,
) -> Result<()> {
    if request.has("app.directories") {
        return Ok(());
    }
    let main = plan
        .get("database", "url")
        .and_then(|url| url.strip_prefix("sqlite:"))
        .map(PathBuf::from);
    let data_dir = plan.data_dir.clone();
    let all = Vec::from_iter([observed].into_iter().chain(siblings));
    let mut chosen = BTreeMap::<PathBuf, String>::new();
    let mut local = BTreeSet::<PathBuf>::new();
    let roots = all.iter().flat_map(|it| it.roots.iter());
    let code = Code::of(all.iter().map(|it| &it.app), roots.map(|it| &*it.path));
    for (place, program) in all.iter().enumerate() {
        let mut chooser = Chooser::new(program, main.as_deref(), &data_dir, &code);
        chooser.choose()?;
        for (path, why) in chooser.chosen {
            let why = if place == 0 {
                why
            } else {
                format!("for {}: {why}", program.app.main)
            };
            chosen.entry(path).or_insert(why);
        }
        local.extend(chooser.local);
        let left_out = chooser.left_out.into_iter();
        plan.left_out
            .extend(left_out.map(|(path, why)| (path, why.to_string())));
    }
    for path in recipe.directories(observed) {
        chosen.insert(path, "a recipe names it".to_owned());
    }
    // A later root may lie in what an earlier one took for code.
    local.retain(|path| !chosen.keys().any(|it| it.starts_with(path)));
    plan.installation.code = local
        .iter()
        .filter(|path| path.is_directory())
        .cloned()
        .collect();
    let locks = all
        .iter()
        .flat_map(|it| &it.files.locks)
        .filter(|path| names::is_lock(path));
    local.extend(locks.chain([&request.file]).cloned());
    local.extend(super::stores::paths(plan));
    let has_pages = plan.get("app", "run_on") == Some("writer")
        && plan.get("database", "topology") != Some("per-node");
    for other in BTreeSet::from_iter(all.iter().flat_map(|it| &it.files.databases))
        .into_iter()
        .filter(|it| !has_pages && Some(*it) != main.as_ref())
    {
        plan.note(format!(
            "the SQLite file {} cannot be replicated with these settings",
            other.display()
        ));
    }

    let mut named = InlineTable::new();
    let mut ignore = BTreeSet::new();
    for (path, why) in &chosen {
        if path
            .ancestors()
            .skip(1)
            .any(|above| chosen.contains_key(above))
        {
            continue;
        } else if is_on_network(path) {
            plan.note(format!(
                "{} is on a network file system, and is not replicated",
                path.display()
            ));
            continue;
        }
        let name = Some(file_name(path).to_owned()).filter(|name| !named.contains_key(name));
        named.insert(
            name.unwrap_or(as_text(path)?[1..].replace('/', "-")),
            as_text(path)?.into(),
        );
        plan.found("directory", path.display(), why);
        let pattern =
            |file: &PathBuf| Some(format!("/{}", file.strip_prefix(path).ok()?.to_str()?));
        ignore.extend(
            local
                .iter()
                .cloned()
                .chain(runtime_files(path))
                .filter_map(|it| pattern(&it)),
        );
        // A rotated log has a suffix.
        ignore.extend(
            all.iter()
                .flat_map(|it| &it.usage.logs)
                .filter_map(pattern)
                .flat_map(|log| [format!("{log}.*"), log]),
        );
        let is_copied = |file: &mut PathBuf| file.starts_with(path) && !local.contains(file);
        for file in Vec::from_iter(plan.installation.configuration.extract_if(.., is_copied)) {
            plan.note(format!(
                "{} will be the same on every host; if it must differ, add it to [app] ignore",
                file.display()
            ));
        }
        for file in observed
            .usage
            .files
            .iter()
            .filter(|it| it.starts_with(path) && observed.files.written.contains(*it))
        {
            plan.note(format!(
                "the app keeps {} open, so its copies may be late or inconsistent",
                file.display()
            ));
        }
    }
    if named.is_empty() {
        plan.found(
            "directory",
            "none",
            "no directory for files was seen; otherwise give --directory",
        );
        return Ok(());
    }
    ignore.extend(recipe.list("ignore").map(str::to_owned));
    if !ignore.is_empty() {
        plan.found(
            "ignore",
            Vec::from_iter(ignore.iter().cloned()).join(" "),
            "code, logs, locks and the like",
        );
        plan.set("app", "ignore", Array::from_iter(ignore));
    }
    plan.set("app", "directories", named);
    Ok(())
}

impl<'a> Chooser<'a> {
    fn new(
        observed: &'a Observed,
        main: Option<&Path>,
        data_dir: &'a Path,
        code: &'a Code,
    ) -> Self {
        let process = &observed.app.main;
        let directory = process.directory().unwrap_or_default();
        let script = process.arguments().into_iter().skip(1).take(1);
        let script = script.filter_map(|word| directory.join(word).resolved());
        let script = script
            .filter(|path| path.is_regular_file() && (names::is_code(path) || is_executable(path)));
        let state = observed
            .files
            .written
            .iter()
            .chain(&observed.files.databases);
        let served = observed.app.front.iter().flat_map(|it| it.scripts());
        let served = served.filter_map(|it| Some(it.resolved()?.join("index.php")));
        Self {
            observed,
            programs: script.chain(process.program()).chain(served).collect(),
            data_dir,
            state: state
                .map(|path| &**path)
                .filter(|path| Some(*path) != main)
                .collect(),
            chosen: BTreeMap::new(),
            local: BTreeSet::new(),
            left_out: BTreeMap::new(),
            code,
        }
    }

    fn choose(&mut self) -> Result<()> {
        let roots = &self.observed.roots;
        for root in roots.iter() {
            self.consider(&root.path, &root.reason, root.is_for_data)?;
            self.leave_out(&root.path);
        }
        Ok(())
    }

    /// Notes a directory that the app can write to, in case it is not chosen.
    fn leave_out(&mut self, directory: &Path) {
        if !self.may_write(directory)
            || self.data_dir.starts_with(directory) && names::is_shared(directory)
        {
            return;
        }
        let suggested = suggest::of_directory(file_name(directory).as_ref(), &BTreeSet::new());
        let why = match suggested {
            Some((_, why)) => why,
            None if names::is_disposable_directory(directory) => Harmless::Dependencies,
            None if self.is_deployed(directory) => Harmless::Tracked,
            None => Harmless::Installation,
        };
        self.left_out.insert(directory.to_owned(), why);
    }

    /// Whether all that it holds has come from git. A repository may have a sample among the uploads.
    fn is_deployed(&self, directory: &Path) -> bool {
        self.code.tracked.fills(directory)
            && !self.has_state(directory)
            && !names::means_uploads(file_name(directory))
    }

    fn consider(&mut self, root: &Path, reason: &str, is_for_data: bool) -> Result<()> {
        let is_below = |path: &PathBuf| root.starts_with(path);
        if self.chosen.keys().any(is_below) && !self.local.iter().any(is_below) {
            return Ok(());
        }
        let is_for_data = is_for_data || names::means_state(file_name(root));
        if self.may_be_whole(root, is_for_data) {
            if self.may_write(root) && (is_for_data || !is_resource(root) || self.has_state(root)) {
                self.chosen.insert(root.to_owned(), reason.to_owned());
            } else {
                self.search(root, 0);
            }
            return Ok(());
        }
        let Observed { app, account, .. } = self.observed;
        if names::is_shared(root) && !account.as_ref().is_some_and(|it| it.runs_only(app)) {
            let is_chosen = |file: &Path| self.chosen.keys().any(|it| file.starts_with(it));
            let Some(file) = self
                .state
                .iter()
                .find(|file| file.starts_with(root) && !is_chosen(file))
            else {
                return Ok(());
            };
            let what = format!(
                "it is unknown whether the app has written {}, because others may use {} too",
                file.display(),
                root.display()
            );
            return Err(refuse(
                what,
                "name the app's directories with --directory DIR, or give --directory= for none",
            ));
        }
        self.search(root, 0);
        let entries = entries(root);
        // A directory for data may have a program in a subdirectory, such as a plugin.
        let is_stored = |file: &Path| {
            is_for_data
                && file.is_regular_file()
                && !self.is_installed(file)
                && !names::is_edited(file)
                && !names::is_disposable_file(file)
                && !names::is_database(file)
        };
        let has_no_program = !entries.iter().any(|it| looks_like_code(it));
        let loose = entries.iter().find(|it| {
            self.state.contains(&***it)
                || self.is_changed_data(it, &entries)
                || has_no_program && is_stored(it)
        });
        let why = match loose {
            Some(file) if self.data_dir.starts_with(root) => {
                let what = format!(
                    "{} must be replicated, but its directory would hold the agent's own data",
                    file.display()
                );
                return Err(refuse(
                    what,
                    "run this in another directory, or give --data-dir",
                ));
            }
            Some(file) => format!("the app keeps {} beside its program", file_name(file)),
            None if self.is_reserved(root) && !self.data_dir.starts_with(root) => reason.to_owned(),
            None => return Ok(()),
        };
        for entry in &entries {
            let is_program = if entry.is_directory() {
                !self.chosen.keys().any(|it| it.starts_with(entry))
            } else {
                self.is_installed(entry)
            };
            self.local.extend(is_program.then(|| entry.clone()));
        }
        self.chosen.insert(root.to_owned(), why);
        Ok(())
    }

    /// Whether a file has come with the program, or is its configuration.
    fn is_installed(&self, file: &Path) -> bool {
        !self.state.contains(file)
            && (names::is_code(file)
                || file_name(file).starts_with('.')
                || is_executable(file)
                || self.code.tracked.contains(file)
                || self
                    .observed
                    .configuration
                    .files
                    .iter()
                    .any(|it| it == file))
    }

    /// Chooses among the subdirectories of a program's directory.
    fn search(&mut self, directory: &Path, depth: usize) {
        // An administrator has then given each writable subdirectory to the app.
        let is_closed = !self.may_write(directory);
        for child in children(directory).filter(|it| !it.is_link()) {
            let is_hidden = file_name(&child).starts_with('.');
            if (depth == 0 || is_closed) && !(is_hidden && names::is_shared(directory)) {
                self.leave_out(&child);
            }
            if names::is_disposable_directory(&child) {
                continue;
            }
            let why = if !self.may_write(&child) || !self.may_be_whole(&child, false) {
                None
            } else if self.state.iter().any(|file| file.parent() == Some(&child)) {
                Some("the app has written to it")
            } else if names::means_state(file_name(&child)) {
                Some("it is named like a directory for data")
            } else if self.is_reserved(&child) {
                Some("it belongs to the app's user, unlike the program")
            } else if is_resource(&child) {
                None
            } else if self.has_state(&child) {
                Some("the app has written to it")
            } else {
                ((depth == 0 || is_closed) && !names::is_shared(directory) && !is_hidden)
                    .then_some("the app can write to it, and it holds no code")
            };
            match why {
                Some(why) => drop(self.chosen.insert(child, why.to_owned())),
                None if depth < DEPTH_MAX || self.has_state(&child) => {
                    self.search(&child, depth + 1);
                }
                None => {}
            }
        }
    }

    fn has_state(&self, directory: &Path) -> bool {
        self.state.iter().any(|file| file.starts_with(directory))
    }

    fn may_be_whole(&self, directory: &Path, is_for_data: bool) -> bool {
        !self.data_dir.starts_with(directory)
            && !names::is_shared(directory)
            && !self.programs.iter().any(|it| it.starts_with(directory))
            && !self.is_deployed(directory)
            && !self.code.is_program(directory, is_for_data)
    }

    /// Root can write anywhere, but what a package has installed is not its data.
    fn may_write(&self, path: &Path) -> bool {
        match (&self.observed.account, path.stat()) {
            (Some(account), _) if account.user == 0 => {
                !path.starts_with("/usr") || self.has_state(path)
            }
            (Some(account), Some(it)) => account.may_own_file(&it) || it.mode & 0o002 != 0,
            (None, Some(it)) => it.user == self.observed.app.user(),
            (_, None) => false,
        }
    }

    /// Whether an administrator has given it to the app's user, who may not change the app's program.
    fn is_reserved(&self, directory: &Path) -> bool {
        let is_beside_program = self
            .programs
            .first()
            .and_then(|it| it.parent())
            .is_some_and(|it| directory.starts_with(it));
        is_beside_program
            && self.may_write(directory)
            && !self.may_write(&self.programs[0])
            && self.observed.app.user() != 0
    }

    /// Whether a file is newer than all code beside it, so that the app may have written it before its last start.
    fn is_changed_data(&self, file: &Path, siblings: &[PathBuf]) -> bool {
        const INSTALLATION_SECONDS: i64 = 60;
        let changed = |path: &Path| path.stat().map_or(0, |it| it.changed);
        let code = siblings
            .iter()
            .filter(|it| names::is_code(it) || self.programs.contains(it));
        let files = &self.observed.files;
        let extension = file.extension().unwrap_or_default();
        DATA_EXTENSIONS.iter().any(|it| extension == *it)
            && !["package", "composer", "config"]
                .iter()
                .any(|word| file_name(file).contains(word))
            && !self.code.tracked.contains(file)
            && !files.databases.contains(file)
            && !files.idle_databases.contains(file)
            && self.may_write(file)
            && code
                .map(|it| changed(it))
                .min()
                .is_none_or(|code| changed(file) > code + INSTALLATION_SECONDS)
    }
}

fn is_resource(directory: &Path) -> bool {
    RESOURCES.contains(&file_name(directory))
}

fn is_executable(path: &Path) -> bool {
    path.stat()
        .is_some_and(|it| it.kind == Kind::File && it.mode & 0o111 != 0)
}

/// Sockets and process ids mean nothing on another host.
fn runtime_files(directory: &Path) -> impl Iterator<Item = PathBuf> {
    const DIRECTORIES_MAX: usize = 50;
    let below = children(directory)
        .take(DIRECTORIES_MAX)
        .flat_map(|it| entries(&it));
    entries(directory).into_iter().chain(below).filter(|path| {
        path.extension().is_some_and(|it| it == "pid")
            || path.stat().is_some_and(|it| it.kind == Kind::Socket)
    })
}

/// Other hosts may already share such a directory.
pub(super) fn is_on_network(path: &Path) -> bool {
    basic_os::host::mounts::kind_at(path).is_some_and(|kind| {
        NETWORK_FILE_SYSTEMS
            .iter()
            .any(|name| kind.starts_with(name))
    })
}
