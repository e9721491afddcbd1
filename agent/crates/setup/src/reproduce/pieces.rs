//! The steps that reproduce a server. Each can be repeated, and none starts or enables a program but a container engine.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{PipeWriter, Write};
use std::path::Path;

use basic_agent_mirror::blueprint::User;
use basic_agent_mirror::comparison::{Package, Role};
use basic_agent_mirror::snapshot::Images;
use basic_agent_mirror::snapshot::{
    Blob, Index, Overlay, Retained, Store, Wanted, install_packages, overlay,
};
use basic_agent_mirror::system::apt::{self, Others};
use basic_agent_mirror::system::{Installed, Work};
use basic_os::account::{Account, Names};
use basic_os::paths;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, about};
use crate::systemd::service::run;

const NO_LOGIN: &str = "/usr/sbin/nologin";

/// The files of each index are in the mirror's store.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Piece {
    /// Records what stays this host's own, beside that index of the whole server.
    Retain(Blob),
    ServerPackages {
        index: Blob,
        /// For the plan: those that an administrator has asked for, and the number of all.
        chosen: Vec<String>,
        count: usize,
    },
    /// This, `Packages`, `Locales`, `TimeZone` and `Accounts` complete a snapshot that has only the app's trees.
    PackageSources(Blob),
    Packages(BTreeMap<String, Package>),
    Locales(Vec<String>),
    TimeZone(String),
    Images(Images),
    Accounts {
        users: BTreeMap<String, User>,
        groups: BTreeMap<String, BTreeSet<String>>,
    },
    Files {
        server_settings: Blob,
        trees: Blob,
        directories: Blob,
    },
}

impl Piece {
    /// Nothing is undone while a process has `hold` open.
    pub(crate) fn perform(&self, hold: Option<&PipeWriter>) -> Result<()> {
        let store = Store::of_host();
        match self {
            Self::PackageSources(index) => overlay(&store, *index, Overlay::Missing)?,
            Self::Retain(index) => {
                Retained::beside(&store, &Index::read(&store, *index)?)?.write(&store)?;
            }
            Self::ServerPackages { index, .. } => {
                install_packages(
                    &store,
                    *index,
                    Wanted::All,
                    &BTreeSet::new(),
                    Others::Wait,
                    hold,
                )?;
            }
            Self::Packages(packages) => {
                let wanted = packages.iter().map(|(name, package)| {
                    let installed = Installed {
                        version: package.version.clone(),
                        is_automatic: matches!(package.role, Role::Needed | Role::Recommended),
                        ..Installed::default()
                    };
                    (name.clone(), installed)
                });
                apt::carry_out(
                    &store,
                    &Work::installing(wanted.collect()),
                    Others::Wait,
                    hold,
                )?;
            }
            Self::Locales(names) => generate_locales(names)?,
            Self::Images(images) => {
                let unit = if images.engine.ends_with("podman.sock") {
                    "podman.socket"
                } else {
                    "docker.service"
                };
                if std::os::unix::net::UnixStream::connect(&images.engine).is_err() {
                    run(&["systemctl", "enable", "--now", unit])?;
                }
                images.load(&store)?;
            }
            Self::TimeZone(name) => {
                let file = format!("/usr/share/zoneinfo/{name}");
                paths::metadata(&file).map_err(about(file.as_ref()))?;
                run(&["ln", "-sfT", &file, "/etc/localtime"])?;
                // Java and older releases of Debian read the name from here.
                let named = Path::new("/etc/timezone");
                if named.exists() {
                    paths::write(named, format!("{name}\n"), 0o644).map_err(about(named))?;
                }
            }
            Self::Accounts { users, groups } => create_accounts(users, groups)?,
            Self::Files {
                server_settings,
                trees,
                directories,
            } => {
                // A snapshot of the whole server brings the accounts that own the other files.
                overlay(&store, *trees, Overlay::Exact)?;
                overlay(&store, *server_settings, Overlay::Exact)?;
                overlay(&store, *directories, Overlay::Missing)?;
                run(&["systemctl", "daemon-reload"])?;
                basic_agent_mirror::node::helper::refresh_derived_files()?;
            }
        }
        Ok(())
    }

    /// Removes what only served the step. What it has installed stays for the next attempt.
    pub(crate) fn clean_up(&self) -> Result<()> {
        match self {
            Self::Packages(_) | Self::ServerPackages { .. } => Ok(apt::allow_services()?),
            _ => Ok(()),
        }
    }
}

fn generate_locales(names: &[String]) -> Result<()> {
    let present = run(&["locale", "-a"])?;
    let missing = Vec::from_iter(
        names
            .iter()
            .filter(|name| !present.lines().any(|own| own == *name)),
    );
    if missing.is_empty() {
        return Ok(());
    }
    let list = Path::new("/usr/share/i18n/SUPPORTED");
    let supported = paths::read_to_string(list).map_err(about(list))?;
    let lines = BTreeSet::from_iter(
        missing
            .iter()
            .filter_map(|name| supported.lines().find(|line| yields_locale(line, name))),
    );
    if lines.is_empty() {
        return Err(Error::Failed(format!(
            "{} does not have {}; create that locale with localedef",
            list.display(),
            missing[0]
        )));
    }
    // An upgrade of the package keeps only the locales of this file.
    let settings = Path::new("/etc/locale.gen");
    let text = format!("\n{}\n", Vec::from_iter(lines).join("\n"));
    paths::append(settings, 0o644)
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(about(settings))?;
    Ok(run(&["locale-gen", "--keep-existing"]).map(drop)?)
}

/// `locale -a` lists `de_DE.UTF-8 UTF-8` as `de_DE.utf8`, and `en_IN UTF-8` as both `en_IN` and `en_IN.utf8`.
fn yields_locale(line: &str, name: &str) -> bool {
    let plain = line.replace('-', "");
    plain
        .split(' ')
        .next()
        .is_some_and(|first| first.eq_ignore_ascii_case(name))
        || plain.replace(' ', ".").eq_ignore_ascii_case(name)
}

fn create_accounts(
    users: &BTreeMap<String, User>,
    groups: &BTreeMap<String, BTreeSet<String>>,
) -> Result<()> {
    let find = |name: &str| Account::find(name).map_err(about("getent".as_ref()));
    let known = Names::groups();
    for name in groups.keys().filter(|name| known.id(name).is_none()) {
        run(&["groupadd", "--system", "--", name])?;
    }
    for (name, user) in users {
        if find(name)?.is_none() {
            let mut words = vec![
                "useradd",
                "--system",
                "--no-create-home",
                "--shell",
                NO_LOGIN,
                "--home-dir",
                &user.home,
            ];
            words.extend(user.group.iter().flat_map(|group| ["--gid", group]));
            run(&[&words[..], &["--", name]].concat())?;
        }
    }
    for (group, members) in groups {
        for name in members {
            // A person's login on this host keeps the rights that it has.
            if find(name)?.is_some_and(|account| {
                account.shell.ends_with("nologin")
                    || account.shell.ends_with("false")
                    || account.user < 1000
            }) {
                run(&["usermod", "--append", "--groups", group, "--", name])?;
            }
        }
    }
    Ok(())
}

/// Its line in the plan.
impl fmt::Display for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Retain(_) => f.write_str("record what stays this host's own"),
            Self::ServerPackages { chosen, count, .. } => write!(
                f,
                "add the server's package sources, install or upgrade {count} packages, and start none of them: {}",
                chosen.join(" ")
            ),
            Self::PackageSources(_) => f.write_str(
                "add the cluster's further package sources and their keys, if it has any",
            ),
            Self::Packages(packages) => {
                let named = packages
                    .iter()
                    .filter(|(_, package)| package.role != Role::Needed)
                    .map(|(name, _)| name.as_str());
                write!(
                    f,
                    "install the missing packages, and start none of them: {}",
                    Vec::from_iter(named).join(" ")
                )
            }
            Self::Locales(names) => write!(f, "generate the locales {}", names.join(", ")),
            Self::Images(images) => write!(
                f,
                "start the container engine, and load the images {}",
                Vec::from_iter(images.names()).join(", ")
            ),
            Self::TimeZone(name) => write!(f, "set the time zone to {name}"),
            Self::Accounts { users, .. } => write!(
                f,
                "create those of these accounts that are missing, without a login: {}",
                Vec::from_iter(users.keys().map(String::as_str)).join(", ")
            ),
            Self::Files { .. } => write!(
                f,
                "write the server's files; those that they replace move to {}/saved",
                Store::of_host().directory().display()
            ),
        }
    }
}
