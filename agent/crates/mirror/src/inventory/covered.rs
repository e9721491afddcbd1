//! The paths that the settings replicate, or that are the agent's own or a store's.

use std::path::{Path, PathBuf};

use basic_agent_cluster::stores::directories::adopted_paths;
use basic_agent_config::{Config, Installation};
use basic_os::host::files::PathFacts as _;
use basic_os::paths::Intent;
use tracing::warn;

use super::Scope;

#[derive(Clone, Debug)]
pub(crate) struct Covered {
    trees: Vec<PathBuf>,
    /// The replicated directories among those, and `[app] ignore`.
    pub(crate) directories: Vec<PathBuf>,
    ignore: Vec<String>,
    adopted: Vec<PathBuf>,
    /// Directories in those that are ignored only because they seemed to hold code.
    code: Vec<PathBuf>,
    /// The device and inode of `[database] url`, which may have other paths.
    database: Option<(u64, u64)>,
    /// The places of the replicated data, each with the setting that names it.
    pub(super) stores: Vec<(PathBuf, &'static str)>,
}

impl Covered {
    pub(crate) fn new(settings: &Config, installation: &Installation) -> Self {
        // After an error they count as not replicated, which can only raise a needless warning.
        let adopted = adopted_paths(settings)
            .inspect_err(|error| warn!(%error, "cannot read which paths are adopted"))
            .unwrap_or_default();
        let directories = settings.directories.paths.values().map(PathBuf::as_path);
        let mut stores = Vec::from_iter(
            directories
                .clone()
                .map(|directory| (directory, "[app] directories")),
        );
        stores.extend(adopted.iter().map(|path| (&**path, "the app writes there")));
        stores.extend(
            settings
                .database
                .sqlite_file()
                .map(|file| (file, "[database] url")),
        );
        stores.extend(
            (settings.database.server.as_ref())
                .map(|server| (&*server.data_dir, "[database] data_dir")),
        );
        let further = settings.databases.values().flat_map(|own| &own.server);
        stores.extend(further.map(|server| (&*server.data_dir, "[databases] data_dir")));
        stores.extend((settings.redis.iter()).map(|redis| (&*redis.data_dir, "[redis] data_dir")));
        stores.extend(settings.files.values().map(|file| (&*file.path, "[files]")));
        let own = [&settings.node.data_dir]
            .into_iter()
            .chain(&settings.peer.secret_file)
            .chain(&settings.backup.dir)
            .chain(&settings.proxy.access_log)
            .chain(&settings.log_store.files)
            .chain(settings.stores.values().flat_map(|store| &store.paths));
        let trees = (stores.iter().map(|(path, _)| *path)).chain(own.map(PathBuf::as_path));
        let ignore = settings.directories.ignore.clone();
        let is_ignored = |path: &&PathBuf| {
            let mut anchored = ignore
                .iter()
                .filter_map(|pattern| pattern.strip_prefix('/'));
            anchored.any(|pattern| path.ends_with(pattern))
        };
        Self {
            code: installation
                .code
                .iter()
                .filter(is_ignored)
                .cloned()
                .collect(),
            directories: directories
                .filter_map(|path| path.resolved_for(Intent::Read))
                .collect(),
            trees: trees.filter_map(|path| path.resolved()).collect(),
            database: settings.database.sqlite_file().and_then(identity),
            stores: stores
                .iter()
                .map(|(path, why)| (path.to_path_buf(), *why))
                .collect(),
            ignore,
            adopted: adopted.clone(),
        }
    }

    pub(crate) fn is_adopted(&self, path: &Path) -> bool {
        self.adopted.iter().any(|above| path.starts_with(above))
    }

    /// Whether a path is in a replicated directory, and neither it nor, for a directory, all of its content is ignored.
    pub(crate) fn copies(&self, path: &Path) -> bool {
        self.directory_of_file(&path.join("file")).is_some()
    }

    /// Like [`Covered::copies`], but a file counts by its own name.
    pub(super) fn copies_entry(&self, path: &Path) -> bool {
        self.copies(path) && self.directory_of_file(path).is_some()
    }

    /// The replicated directory that holds a file, unless the file is ignored.
    pub(super) fn directory_of_file(&self, file: &Path) -> Option<&Path> {
        let copies = |directory: &&PathBuf| {
            let inner = file.strip_prefix(directory);
            inner.is_ok_and(|inner| !basic_directories::is_ignored(&self.ignore, inner))
        };
        self.directories.iter().find(copies).map(PathBuf::as_path)
    }

    pub(super) fn takes_for_code(&self, path: &Path) -> bool {
        self.code
            .iter()
            .any(|directory| path.starts_with(directory))
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.trees_contain(path) && !self.takes_for_code(path)
            || self.database.is_some() && identity(path) == self.database
    }

    /// Whether a path is in a covered directory, even if it is ignored there.
    pub(crate) fn trees_contain(&self, path: &Path) -> bool {
        self.trees.iter().any(|tree| path.starts_with(tree))
    }

    /// Tells the watcher which writes are of no interest.
    pub(crate) fn describe(&self, scope: &mut Scope) {
        scope.covered.clone_from(&self.trees);
        scope.uncovered.clone_from(&self.code);
    }

    /// Whether a covered directory lies in this one.
    pub(super) fn is_below(&self, directory: &Path) -> bool {
        let mut trees = self.trees.iter();
        trees.any(|tree| tree.starts_with(directory) && tree.is_directory())
    }
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    path.stat().map(|stat| stat.identity)
}
