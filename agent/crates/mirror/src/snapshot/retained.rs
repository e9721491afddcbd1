//! What a host had before its first snapshot of the whole server, and the server lacks. It stays the host's own: no snapshot
//! deletes it, and the host does not publish it as the writer.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use basic_os::atomic;
use basic_os::paths::if_present;
use basic_os::unit::systemctl;
use serde::{Deserialize, Serialize};

use super::{Index, Store, is_output, surroundings};
use crate::error::{Result, about, run};
use crate::system::dpkg::{self, Files};
use crate::system::{Logins, System, shadow};

const FILE: &str = "retained.json";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Retained {
    /// Files and trees.
    pub paths: BTreeSet<PathBuf>,
    /// The packages of the services that ran on the host. Their settings and their state may be its identity.
    pub packages: BTreeSet<String>,
    /// Those services themselves. They go on running on the host, also if the server has one of the same name.
    pub(crate) services: BTreeSet<String>,
    pub(crate) logins: Logins,
}

impl Retained {
    /// For a host that is to get `target`. A path that the server has gained since is no longer the host's own.
    pub fn beside(store: &Store, target: &Index) -> Result<Self> {
        let Some(system) = &target.scope.system else {
            return Ok(Self::default());
        };
        let mut this = match Self::read(store)? {
            Some(stored) => stored,
            None => Self::everything(system, &target.scope.roots)?,
        };
        if this.paths.iter().any(|path| is_servers(target, path)) {
            this.narrow(target)?;
        }
        Ok(this)
    }

    /// Nothing is retained on the host that has made the first snapshot.
    pub(crate) fn of_writer(store: &Store) -> Result<Self> {
        Ok(Self::read(store)?.unwrap_or_default())
    }

    pub fn write(&self, store: &Store) -> Result<()> {
        let path = store.directory().join(FILE);
        atomic::replace(&path, &serde_json::to_vec(self).map_err(about(&path))?)
            .map_err(about(&path))
    }

    pub fn login_names(&self) -> impl Iterator<Item = &str> {
        self.logins.keys().map(String::as_str)
    }

    fn read(store: &Store) -> Result<Option<Self>> {
        let path = store.directory().join(FILE);
        let json = if_present(fs::read(&path)).map_err(about(&path))?;
        json.map(|json| serde_json::from_slice(&json).map_err(about(&path)))
            .transpose()
    }

    fn everything(system: &System, trees: &BTreeSet<PathBuf>) -> Result<Self> {
        let listing = run(&systemctl(&[
            "list-units",
            "--type=service",
            "--state=running",
            "--plain",
            "--no-legend",
        ]))?;
        let names = listing.lines().filter_map(|line| line.split(' ').next());
        let file_of = |unit: &str| match unit.split_once('@') {
            Some((template, _)) => format!("{template}@.service"),
            None => unit.to_owned(),
        };
        Ok(Self {
            paths: ["/".into()].into(),
            services: names.clone().map(str::to_owned).collect(),
            packages: dpkg::providers(&names.map(file_of).collect(), trees)?,
            logins: shadow::read()?.own_logins(&system.accounts),
        })
    }

    /// Replaces each directory that the server has too by its entries.
    fn narrow(&mut self, target: &Index) -> Result<()> {
        let packaged = Files::read(&self.packages)?;
        let foreign = surroundings::foreign_trees(&packaged)?;
        let mut pending = Vec::from_iter(std::mem::take(&mut self.paths));
        while let Some(path) = pending.pop() {
            if foreign.contains(&path) || !target.scope.admits(&path) || target.scope.is_apps(&path)
            {
                continue;
            }
            let Some(metadata) = if_present(path.symlink_metadata()).map_err(about(&path))? else {
                continue;
            };
            let is_shared = is_servers(target, &path) || packaged.has(&path);
            if !metadata.is_dir() {
                let is_kept = !is_shared && !path.file_name().is_some_and(is_output);
                self.keep(path, is_kept);
                continue;
            }
            let mut children = Vec::new();
            for entry in fs::read_dir(&path).map_err(about(&path))? {
                let entry = entry.map_err(about(&path))?;
                let is_directory = entry.file_type().map_err(about(&path))?.is_dir();
                children.extend(Some(entry.path()).filter(|it| is_directory || !packaged.has(it)));
            }
            if is_shared {
                pending.extend(children);
            } else {
                // An empty directory may be a disk for the server's files.
                let has_content = children.iter().any(|child| target.scope.admits(child));
                self.keep(path, has_content);
            }
        }
        Ok(())
    }

    /// The record is JSON, which has only UTF-8. A snapshot saves any other file before it deletes that.
    fn keep(&mut self, path: PathBuf, is_kept: bool) {
        if is_kept && path.to_str().is_some() {
            self.paths.insert(path);
        }
    }
}

fn is_servers(target: &Index, path: &Path) -> bool {
    path.parent().is_none() || target.entries.contains(path)
}
