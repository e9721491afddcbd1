//! What an app can notice of its host, apart from its own code and data. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use basic_agent_config::Config;
use basic_agent_config::Installation;
use basic_os::host::listing::{entries, matching};
use basic_os::host::names;
use basic_os::host::signals::Validity;
use basic_os::paths::{self, if_present};
use basic_os::program::{Failure, Program};
use serde::{Deserialize, Serialize};

use super::packages::{self, Package};
use crate::error::{Error, Result, about};
use crate::programs::{self, Programs};
use crate::system::dpkg::{APT_STATES, STATUS as DPKG_STATUS};
use crate::system::versions::release;

const LOCALTIME: &str = "/etc/localtime";
const LOCALES: &str = "/usr/lib/locale/locale-archive";
/// The directories that say which modules an interpreter or a web server loads.
const MODULE_DIRECTORIES: [&str; 5] = [
    "/etc/php/*/*/conf.d",
    "/etc/php.d",
    "/etc/apache2/mods-enabled",
    "/etc/nginx/modules-enabled",
    "/etc/ImageMagick-*",
];
const MAIL_SETTINGS: [&str; 2] = ["/etc/msmtprc", "/etc/nullmailer/remotes"];

/// Agents of different releases exchange this. A part that is `None` is unknown, and is not compared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    pub architecture: Option<String>,
    /// The distribution and its release, such as `debian 13`.
    pub system: Option<String>,
    pub time_zone: Option<String>,
    pub locales: Option<BTreeSet<String>>,
    pub packages: Option<BTreeMap<String, Package>>,
    pub(super) places: Places,
    /// Those of the accounts in `places` that exist.
    pub(super) accounts: BTreeSet<String>,
    /// The digest of each file in those places. It is `None` if the agent may not read the file.
    pub(super) files: BTreeMap<PathBuf, Option<String>>,
}

/// Where a host has looked for files. Another host's file is missing here only if one of these covers it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Places {
    pub(super) files: BTreeSet<PathBuf>,
    /// Only the files directly in these count, and only those that are named like settings.
    pub(super) directories: BTreeSet<PathBuf>,
    pub(super) excluded: BTreeSet<PathBuf>,
    /// The users that its programs run as.
    pub(super) accounts: BTreeSet<String>,
    /// The packages of the stores, which only one host needs.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) store_packages: BTreeSet<String>,
}

impl Description {
    /// Describes this host at the places at which another has looked.
    pub fn like(other: &Self) -> Result<Self> {
        Self::read(other.places.clone())
    }

    pub(crate) fn of(settings: &Config) -> Result<Self> {
        Self::read(Places::find(settings)?)
    }

    pub(super) fn read(places: Places) -> Result<Self> {
        let mut files = BTreeMap::new();
        let listed = places
            .directories
            .iter()
            .flat_map(|directory| entries(directory));
        for path in listed
            .chain(places.files.iter().cloned())
            .filter(|path| places.cover(path))
        {
            match digest(&path) {
                Ok(digest) => files.insert(path, Some(digest)),
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::InvalidInput
                    ) =>
                {
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    files.insert(path, None)
                }
                Err(error) => return Err(Error::File(path, error)),
            };
        }
        let states = text(APT_STATES)?;
        let mut packages = text(DPKG_STATUS)?
            .map(|status| packages::parse(&status, states.as_deref().unwrap_or("")));
        for (name, package) in packages.iter_mut().flatten() {
            if places.store_packages.contains(name) {
                package.role = packages::Role::Other;
            }
        }
        let users = basic_os::account::Names::users();
        Ok(Self {
            accounts: places
                .accounts
                .iter()
                .filter(|name| users.id(name).is_some())
                .cloned()
                .collect(),
            architecture: Some(std::env::consts::ARCH.to_owned()),
            system: text("/etc/os-release")?.map(|text| release(&text)),
            time_zone: time_zone()?,
            locales: locales()?,
            packages,
            places,
            files,
        })
    }
}

impl Places {
    /// The app's own code and settings are left out, because the mirror compares those.
    pub(super) fn find(settings: &Config) -> Result<Self> {
        let data_dir = &settings.node.data_dir;
        let installation = Installation::read(data_dir).map_err(about(data_dir))?;
        let programs = Programs::find(settings)?;
        let (accounts, _) = programs.accounts()?;
        let Programs { app, others } = programs;
        let homes = Vec::from_iter(
            app.directory
                .iter()
                .chain(&installation.directory)
                .chain(&settings.process.working_dir)
                .filter(|path| !names::is_shared(path)),
        );
        let is_apps = |path: &Path| homes.iter().any(|home| path.starts_with(home));
        let mut places = Self {
            files: MAIL_SETTINGS.map(PathBuf::from).into(),
            directories: MODULE_DIRECTORIES
                .iter()
                .flat_map(|pattern| matching(pattern.as_ref()))
                .collect(),
            excluded: crate::snapshot::managed_paths(settings)?,
            accounts,
            store_packages: (settings.stores.values())
                .filter_map(|store| store.package.clone())
                .collect(),
        };
        for program in others {
            places.files.extend(
                program
                    .files()
                    .into_iter()
                    .chain(program.missing_files())
                    .filter(|path| {
                        !(is_apps(path) && (names::is_code(path) || names::is_edited(path)))
                    }),
            );
            places.directories.extend(
                program
                    .settings_directories()
                    .into_iter()
                    .filter(|path| !is_apps(path)),
            );
        }
        places.excluded.extend(
            installation
                .configuration
                .iter()
                .chain(&settings.process.environment_file)
                .cloned(),
        );
        places.files.retain(|path| path.to_str().is_some());
        places
            .directories
            .retain(|path| paths::read_dir(path).is_ok());
        Ok(places)
    }

    pub(super) fn cover(&self, path: &Path) -> bool {
        let is_named_so = programs::is_settings(path)
            || path.starts_with("/etc")
                && path
                    .extension()
                    .is_some_and(|own| own == "load" || own == "xml");
        let is_listed = is_named_so
            && path
                .parent()
                .is_some_and(|parent| self.directories.contains(parent));
        (is_listed || self.files.contains(path))
            && path
                .to_str()
                .is_some_and(|text| !text.contains("basic-agent"))
            && !path.ancestors().any(|above| self.excluded.contains(above))
    }

    /// Ends `validity` with a change of anything from which a description is made.
    pub(super) fn follow(&self, validity: &mut Validity) {
        for directory in &self.directories {
            validity.follow_path(directory);
            validity.follow_entries(
                directory,
                if directory.starts_with("/etc") {
                    |_| true
                } else {
                    programs::is_settings
                },
            );
        }
        let linked = self
            .directories
            .iter()
            .flat_map(|directory| entries(directory))
            .filter(|path| self.cover(path) && path.is_symlink());
        for path in linked
            .chain(self.files.iter().cloned())
            .chain(["/etc/passwd", DPKG_STATUS, APT_STATES, LOCALTIME, LOCALES].map(PathBuf::from))
        {
            validity.follow_path(&path);
        }
    }
}

fn digest(path: &Path) -> io::Result<String> {
    if !paths::metadata(path)?.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    Ok(blake3::Hasher::new()
        .update_reader(paths::open(path)?)?
        .finalize()
        .to_string())
}

fn text(path: &str) -> Result<Option<String>> {
    let content = if_present(std::fs::read(path)).map_err(about(path))?;
    Ok(content.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

fn time_zone() -> Result<Option<String>> {
    match std::fs::read_link(LOCALTIME) {
        Ok(target) => Ok(target
            .to_string_lossy()
            .split_once("zoneinfo/")
            .map(|(_, name)| name.replace("Etc/UTC", "UTC"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Some("UTC".to_owned())),
        // A copy of a zone's file has no name.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
        Err(error) => Err(about(LOCALTIME)(error)),
    }
}

fn locales() -> Result<Option<BTreeSet<String>>> {
    match Program::new("locale").arg("-a").env("LC_ALL", "C").run() {
        // The other names are built in, or aliases.
        Ok(names) => Ok(Some(
            names
                .lines()
                .filter(|name| name.contains('_'))
                .map(str::to_owned)
                .collect(),
        )),
        Err(Failure::Start(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(failure) => Err(Error::Program("locale".to_owned(), failure)),
    }
}
