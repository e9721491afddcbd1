//! The directories in which an app may keep files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_os::host::files::PathFacts as _;

use super::account::Account;
use super::app::{App, Usage};
use super::suggest;
use basic_os::host::listing::children;
use basic_os::host::names::{self, file_name};
use basic_os::paths::Intent;

/// Programs whose name is not the app's.
const INTERPRETERS: [&str; 9] = [
    "python", "node", "java", "ruby", "perl", "php", "gunicorn", "uvicorn", "apache",
];
const OWNED_MAX: usize = 2000;
pub(crate) const WEB_ACCOUNTS: [&str; 3] = ["www-data", "apache", "nginx"];

/// A directory in which the app may keep files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Root {
    /// The directory, without symbolic links.
    pub path: PathBuf,
    /// Why it may be the app's.
    pub reason: String,
    /// The directory is meant for data, whatever it holds. Otherwise it may be the program's.
    pub is_for_data: bool,
}

/// The roots that an app's processes point to.
#[derive(Clone, Debug, Default)]
pub struct Roots {
    directories: Vec<Root>,
    /// Files that may be the app's databases, wherever they are.
    pub databases: BTreeSet<PathBuf>,
    /// The working directory, if it is a home or another that may hold more than the app.
    shared: Option<PathBuf>,
}

impl Roots {
    /// `account` is that of [`App::user`].
    pub fn of(app: &App, account: Option<&Account>, usage: &Usage) -> Self {
        let mut roots = Self::default();
        let directory = app.main.directory().unwrap_or_default();
        let is_usual = ["/home", "/root", "/opt", "/srv", "/var/www"]
            .iter()
            .any(|usual| directory.starts_with(usual));
        roots.shared =
            Some(directory.clone()).filter(|directory| is_usual && names::is_shared(directory));
        let arguments = app.main.arguments();
        let values = app.main.environment().into_iter().map(|(_, value)| value);
        for value in values.chain(arguments.clone()) {
            // As in `--db=sqlite:///srv/app.db?mode=rwc`.
            let path = value
                .split('?')
                .next()
                .and_then(|location| location.rsplit(['=', ':']).next());
            roots.add_database(&directory.join(path.unwrap_or_default()));
        }
        for (before, argument) in arguments.iter().zip(arguments.iter().skip(1)) {
            let (option, value) = argument.split_once('=').unwrap_or((before, argument));
            let is_for_data = option.starts_with('-') && names::means_state(option);
            let path = directory.join(value);
            let path = if names::is_code(&path) {
                path.parent().unwrap_or(&path)
            } else {
                &path
            };
            roots.add(path, "the app's command line names it", is_for_data);
        }
        for (name, value) in app.main.environment() {
            if names::means_state(&name) && !name.starts_with("XDG_") && !value.is_empty() {
                roots.add(
                    &directory.join(&value),
                    &format!("the app's {name} names it"),
                    // A bare word, as in `DB_NAME=shop`, may be the name of a directory only by chance.
                    value.contains('/'),
                );
            }
        }
        roots.add(&directory, "it is the app's working directory", false);
        if let Some(front) = &app.front {
            let served = front.roots.iter().chain(&front.aliases);
            for directory in front.projects().iter().chain(served) {
                roots.add(directory, &format!("{} serves it", front.server), false);
            }
        }
        for directory in &usage.directories {
            roots.add(directory, "one of the app's processes works in it", false);
        }
        let is_temporary =
            |path: &&PathBuf| path.starts_with("/tmp") || path.starts_with("/var/tmp");
        let lasting = usage.files.iter().filter(|path| !is_temporary(path));
        for file in lasting.filter(|path| !is_in_cache(path)) {
            let reason = format!("the app has {} open", file_name(file));
            roots.add(file.parent().unwrap_or(file), &reason, false);
        }
        if let Some(account) = account {
            let programs = program_names(app, usage);
            let home = app
                .main
                .environment()
                .into_iter()
                .find(|(name, _)| name == "HOME");
            let home = home.map_or_else(|| account.home.clone(), |(_, path)| path.into());
            roots.add_conventional(&programs, account, &home);
        }
        roots
    }

    /// Adds a directory if it exists. Of one that others use too, only subdirectories that are named for data count.
    pub fn add(&mut self, path: &Path, reason: &str, is_for_data: bool) {
        let path = path.resolved_for(Intent::Look);
        let Some(path) = path.filter(|path| path.is_directory()) else {
            return;
        };
        if names::is_disposable_directory(&path) {
            return;
        }
        let is_shared = names::is_shared(&path);
        let is_home = path.starts_with("/home") || path.starts_with("/root");
        for child in children(&path).filter(|_| is_home || !is_shared) {
            if names::means_state(file_name(&child)) && (is_shared || child.is_link()) {
                self.insert(&child, "it is named like a directory for data", true);
            }
        }
        self.insert(&path, reason, is_for_data);
    }

    /// Adds a file if it exists and is named like a database.
    pub fn add_database(&mut self, path: &Path) {
        let path = path
            .resolved_for(Intent::Write)
            .filter(|path| names::is_database(path) && path.is_regular_file());
        self.databases
            .extend(path.filter(|path| !names::is_system(path)));
    }

    fn insert(&mut self, path: &Path, reason: &str, is_for_data: bool) {
        // The settings get the real path, so this is the only check of the app's links.
        let intent = if is_for_data {
            Intent::Write
        } else {
            Intent::Read
        };
        let path = path.resolved_for(intent);
        let path = path.filter(|path| !names::is_system(path));
        let Some(path) =
            path.filter(|path| !names::is_shared(path) || Some(path) == self.shared.as_ref())
        else {
            return;
        };
        match self.directories.iter_mut().find(|root| root.path == path) {
            Some(root) => root.is_for_data |= is_for_data,
            None => self.directories.push(Root {
                path,
                reason: reason.to_owned(),
                is_for_data,
            }),
        }
    }

    fn add_conventional(&mut self, programs: &[String], account: &Account, home: &Path) {
        for name in programs {
            for path in [
                home.join(format!(".{name}")),
                home.join(".config").join(name),
                home.join(".local/share").join(name),
                Path::new("/var/lib").join(name),
            ] {
                if path.stat().is_some_and(|stat| stat.user == account.user) {
                    self.add(&path, "it is named after the app", true);
                }
            }
        }
    }

    /// Adds the directories that a scan has found to be those of a service's account, wherever they are.
    pub fn add_owned(&mut self, programs: &[String], account: &Account, tops: &[PathBuf]) {
        let is_related = |path: &Path| {
            path.iter()
                .any(|part| programs.iter().any(|name| part == name.as_str()))
                || self
                    .iter()
                    .any(|root| path.starts_with(&root.path) || root.path.starts_with(path))
        };
        // Several apps may share the web server's account.
        let is_shared = WEB_ACCOUNTS.contains(&&*account.name)
            && !(programs.is_empty() && self.directories.is_empty());
        let is_apps = |path: &&PathBuf| {
            suggest::of_directory(path, &BTreeSet::new()).is_none()
                && (!is_shared || is_related(path))
        };
        let reason = format!("it belongs to the app's user, {}", account.name);
        for path in Vec::from_iter(tops.iter().filter(is_apps).take(OWNED_MAX)) {
            self.add(path, &reason, path.starts_with("/var/lib"));
        }
    }

    /// Whether a path is in one of them.
    pub fn contain(&self, path: &Path) -> bool {
        self.iter().any(|root| path.starts_with(&root.path))
    }

    /// The roots, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &Root> {
        self.directories.iter()
    }
}

/// What the app may be called: its process, its unit, its directories, and what an interpreter runs.
pub fn program_names(app: &App, usage: &Usage) -> Vec<String> {
    let words = app
        .main
        .arguments()
        .into_iter()
        .filter(|word| !word.starts_with('-'));
    let directories = usage
        .directories
        .iter()
        .filter(|path| !names::is_shared(path));
    let words = (words.take(2).filter(|word| !word.contains(' ')))
        .chain([app.main.name.clone()])
        .chain(app.main.unit())
        .chain(app.front.iter().flat_map(|front| front.project_names()))
        .chain(directories.map(|path| file_name(path).to_owned()));
    let stem = |word: String| {
        let name = word
            .rsplit('/')
            .next()?
            .split(['.', ':', '@', ' '])
            .next()?;
        let is_generic = name.is_empty()
            || INTERPRETERS.iter().any(|interpreter| {
                name.strip_prefix(interpreter)
                    .is_some_and(|rest| !rest.starts_with('-') || rest == "-fpm")
            });
        (!is_generic).then(|| name.to_owned())
    };
    words.filter_map(stem).collect()
}

/// A cache spreads its files over subdirectories, and the one that happens to be open says nothing about the app.
fn is_in_cache(file: &Path) -> bool {
    const LEVELS_MAX: usize = 4;
    let above = file.ancestors().skip(1).take(LEVELS_MAX).map(file_name);
    let mut above =
        above.take_while(|name| !names::means_state(name) && !names::means_uploads(name));
    above.any(|name| name == "cache") && !names::is_database(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_file_deep_in_a_cache_is_no_state_but_an_upload_there_is() {
        assert!(is_in_cache("/srv/site/tmp/cache/contexts/7/7916".as_ref()));
        assert!(!is_in_cache("/srv/site/cache/uploads/7/7916".as_ref()));
        assert!(!is_in_cache("/srv/cache-server/7/7916".as_ref()));
    }
}
