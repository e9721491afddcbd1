//! What the host has of the units and the files that a set-up is about. This only reads.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use basic_os::atomic::directory_of;

use super::intent::Intent;
use crate::error::{Error, Result};
use crate::host::{Host, Kind, Unit};
use crate::steps::Saved;
use crate::systemd::host_file::{Content, HostFile};
use crate::systemd::service;
use crate::systemd::units::is_packaged;

/// The app's units, and all that depend on them, are far fewer.
const UNITS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// The units that are taken over, those that stop with them, and the targets that start them.
    units: BTreeMap<String, Unit>,
    /// The servers' aliases that `systemctl enable` has made. They cannot be masked, and follow their unit.
    pub(super) linked_aliases: BTreeSet<String>,
    /// The files that are to be written, as far as they exist.
    pub(crate) files: BTreeMap<PathBuf, Saved>,
    /// The directories that are needed, and do not exist.
    missing: BTreeSet<PathBuf>,
    pub(super) is_data_dir_empty: bool,
}

impl Facts {
    pub(crate) fn gather(host: &mut dyn Host, intent: &Intent) -> Result<Self> {
        let mut facts = Self::of_files(host, intent.files())?;
        for directory in intent
            .directories
            .iter()
            .map(|it| &it.path)
            .chain([&intent.data_dir])
        {
            facts.find_missing(host, directory)?;
        }
        facts.is_data_dir_empty = host.list(&intent.data_dir)?.is_empty();
        facts.find_takeover(host, &intent.app_units, &intent.server_units)?;
        Ok(facts)
    }

    /// Asks about the units that the agent starts, and those of the `servers` that it replaces.
    pub(crate) fn find_takeover(
        &mut self,
        host: &mut dyn Host,
        app: &[String],
        servers: &[String],
    ) -> Result<()> {
        self.find_units(host, [app, servers].concat())?;
        for unit in servers {
            for name in self.unit(unit).names {
                if host.look(&Path::new("/etc/systemd/system").join(&name))? == Some(Kind::Link) {
                    self.linked_aliases.insert(name);
                }
            }
        }
        Ok(())
    }

    /// Only what it takes to write these files.
    pub(crate) fn of_files<'a>(
        host: &mut dyn Host,
        files: impl IntoIterator<Item = &'a HostFile>,
    ) -> Result<Self> {
        let mut facts = Self::default();
        for file in files
            .into_iter()
            .filter(|it| !matches!(it.content, Content::OwnBinary))
        {
            let saved = Saved::read(host, &file.path)?;
            facts.files.extend(saved.map(|it| (file.path.clone(), it)));
            facts.find_missing(host, directory_of(&file.path))?;
        }
        Ok(facts)
    }

    /// A unit that was not asked about has nothing to do with the app.
    pub(crate) fn unit(&self, name: &str) -> Unit {
        self.units.get(name).cloned().unwrap_or_default()
    }

    /// A directory and those above it, as far as they are missing, the innermost first.
    pub(crate) fn missing(&self, directory: &Path) -> Vec<PathBuf> {
        let missing = directory
            .ancestors()
            .take_while(|it| self.missing.contains(*it));
        missing.map(Path::to_owned).collect()
    }

    pub(crate) fn find_missing(&mut self, host: &mut dyn Host, directory: &Path) -> Result<()> {
        for path in directory.ancestors().filter(|it| it.parent().is_some()) {
            if host.look(path)?.is_some() {
                break;
            }
            self.missing.insert(path.to_owned());
        }
        Ok(())
    }

    /// Asks about these units, and about all that the plan would look at from there.
    pub(crate) fn find_units(
        &mut self,
        host: &mut dyn Host,
        mut pending: Vec<String>,
    ) -> Result<()> {
        while let Some(name) = pending.pop() {
            if self.units.contains_key(&name) || name == service::UNIT {
                continue;
            } else if self.units.len() >= UNITS_MAX {
                let message = format!("more than {UNITS_MAX} units depend on those of the app");
                return Err(Error::Failed(message));
            }
            let unit = host.unit(&name)?;
            let is_target = |name: &&String| name.ends_with(".target");
            // The distribution's targets lead to everything else on the host.
            if !(name.ends_with(".target") && is_packaged(&unit.fragment)) {
                pending.extend(unit.dependents.iter().cloned());
                pending.extend(unit.wanted_by.iter().filter(is_target).cloned());
                if name.ends_with(".target") {
                    pending.extend(
                        unit.wants
                            .iter()
                            .chain(&unit.requires)
                            .filter(is_target)
                            .cloned(),
                    );
                }
            }
            self.units.insert(name, unit);
        }
        Ok(())
    }
}
