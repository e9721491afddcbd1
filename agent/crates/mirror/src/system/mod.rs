//! The parts of a server that cannot be copied as files: its packages and its accounts. Everything here blocks.
//!
//! - `dpkg` reads what is installed, `packages` decides what to change, and `apt` does that. `repack` makes an archive of
//!   a package that the other hosts cannot download. `versions` says which versions count as the same.
//! - `accounts` decides about users and groups, and `shadow` reads and changes them.
//! - `cron`, `timers` and `services` keep the crontabs and the team's units, which are copied as files, from running on a standby.

mod accounts;
pub mod apt;
pub mod cron;
pub mod dpkg;
mod packages;
mod repack;
pub mod services;
pub(crate) mod shadow;
pub mod timers;
pub(crate) mod versions;

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};

pub(crate) use self::accounts::{Accounts, Logins};
pub use self::packages::{Installed, Packages, Work};
use self::versions::platform;
use crate::error::Result;
use crate::hosts_own;
use crate::store::{Blob, Store};

/// Snapshots store this, and agents of different releases exchange it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct System {
    /// Such as `debian 13 x86_64`.
    platform: String,
    pub packages: Packages,
    /// The packages that were removed, and have left their settings.
    removed: BTreeSet<String>,
    pub(crate) accounts: Accounts,
    /// The server's cron runs, so the snapshot has its crontabs.
    pub uses_cron: bool,
    /// The team's enabled timers.
    pub(crate) timers: timers::Timers,
    /// The team's enabled services that keep running.
    pub(crate) services: services::Services,
    /// The services that were enabled at the first snapshot. Those of packages stay as they are on each host.
    initial_services: Option<services::Services>,
}

/// What decides which parts of this host's system are the server's.
pub(crate) struct Origin<'a> {
    /// The system of the host's last snapshot.
    pub(crate) previous: &'a System,
    /// The packages of that snapshot that the host has yet to get.
    pub(crate) lacking: &'a BTreeSet<String>,
    pub(crate) own_logins: &'a Logins,
    /// The users that own a file of the snapshot.
    pub(crate) owners: BTreeSet<&'a str>,
    pub(crate) uses_cron: bool,
    pub(crate) timers: timers::Timers,
    pub(crate) services: services::Services,
    /// Entries such as those of `[app] dismiss`.
    pub(crate) dismissed: &'a [String],
}

/// Whether a snapshot's system is read from this file.
pub(crate) fn is_source(path: &Path) -> bool {
    let mut files = shadow::FILES.into_iter().chain([dpkg::STATUS]);
    path.ends_with(shadow::KEYS) || files.any(|file| path == Path::new(file))
}

impl System {
    /// The caller holds the store's lock.
    pub(crate) fn capture(store: &Store, origin: &Origin<'_>) -> Result<Self> {
        let is_dismissed =
            |kind: &str, name: &str| origin.dismissed.contains(&format!("{kind}:{name}"));
        let mut packages = dpkg::installed()?;
        packages.retain(|name, _| !hosts_own::has_package(name) && !is_dismissed("package", name));
        repack::add_archives(store, &mut packages, &origin.previous.packages)?;
        // A new writer that has not got a package yet must not have it removed from the other hosts.
        for (name, package) in &origin.previous.packages {
            if origin.lacking.contains(name) && !is_dismissed("package", name) {
                packages.entry(name.clone()).or_insert(package.clone());
            }
        }
        let mut accounts =
            shadow::read()?.shared(&origin.previous.accounts, origin.own_logins, &origin.owners);
        accounts
            .users
            .retain(|name, _| !is_dismissed("account", name));
        Ok(Self {
            platform: platform()?,
            packages,
            removed: dpkg::removed()?,
            accounts,
            uses_cron: origin.uses_cron,
            timers: origin.timers.clone(),
            services: origin.services.clone(),
            initial_services: Some(origin.previous.initial_services()),
        })
    }

    /// Before the first snapshot, these are the present ones.
    pub(crate) fn initial_services(&self) -> services::Services {
        self.initial_services
            .clone()
            .unwrap_or_else(services::at_boot)
    }

    /// What takes this host's packages from those of `base` to these.
    pub fn work_after(&self, base: &Self) -> Result<Work> {
        let mut work = apt::work(&base.packages, &self.packages)?;
        // dpkg would not bring the settings of a package back that is only removed here, once a snapshot has deleted them.
        let removed = dpkg::removed()?;
        let is_purged = |name: &&String| {
            !self.packages.contains_key(*name)
                && !self.removed.contains(*name)
                && !hosts_own::has_package(name)
                && (removed.contains(*name) || work.remove.contains(*name))
        };
        let known = base.packages.keys().chain(&base.removed);
        work.purge = known.filter(is_purged).cloned().collect();
        Ok(work)
    }

    /// A scan needs only this much, and the capture adds the rest.
    pub(crate) fn with_cron(uses_cron: bool) -> Self {
        Self {
            uses_cron,
            ..Self::default()
        }
    }

    /// Whether this host can take its packages and its system files. The hosts differ while they get a new release in turn.
    pub(crate) fn fits_host(&self) -> Result<bool> {
        Ok(apt::is_present() && self.platform == platform()?)
    }

    pub fn user_names(&self) -> impl Iterator<Item = &str> {
        let logins = self.accounts.users.iter();
        logins.filter_map(|(name, user)| user.can_log_in().then_some(name.as_str()))
    }

    pub(crate) fn blobs(&self) -> impl Iterator<Item = Blob> {
        self.packages.values().filter_map(|package| package.archive)
    }
}

/// The units whose commands start only on the writer, and then outlast a move: cron, and the services of the team's timers.
pub(crate) fn schedulers() -> BTreeSet<String> {
    let mut units = BTreeSet::from_iter(timers::gated().into_values());
    units.extend(cron::has_gate().then(|| cron::UNIT.to_owned()));
    units
}
