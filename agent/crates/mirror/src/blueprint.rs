//! All that an empty host needs to become the same server, apart from the data. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use basic_agent_config::{Config, Installation};
use basic_os::host::listing::{children, entries, matching};
use basic_os::host::names::file_name;
use serde::{Deserialize, Serialize};

use crate::comparison::Description;
use crate::error::{Error, Result, about};
use crate::programs::{Programs, UNIT_DIRECTORY};
use crate::snapshot::{self, Blob, Index, Scope, Store};
use crate::system::shadow::records;

const PACKAGE_SOURCES: [&str; 5] = [
    "/etc/apt/sources.list.d/*",
    "/etc/apt/preferences.d/*",
    "/etc/apt/keyrings/*",
    "/etc/apt/trusted.gpg.d/*",
    "/usr/share/keyrings/*",
];
/// The distribution's own sources may name mirrors that only one provider's hosts can reach.
const DISTRIBUTIONS: [&str; 2] = ["debian", "ubuntu"];
const SERVER_SETTINGS: [&str; 4] = ["/etc/mysql", "/etc/postgresql", "/etc/redis", "/etc/valkey"];
/// The set-up writes the first, and MySQL's package has a password of its own in the second.
const OWN_SERVER_SETTINGS: [&str; 2] = ["/etc/mysql/FROZEN", "/etc/mysql/debian.cnf"];

/// Agents of different releases exchange this.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Blueprint {
    pub description: Description,
    /// The owners of the files, and the users of the programs.
    pub users: BTreeMap<String, User>,
    /// Their groups, each with those of them that are its further members.
    pub groups: BTreeMap<String, BTreeSet<String>>,
    /// The services that start at boot, except the stores, which must run on one host only.
    pub enabled: BTreeSet<String>,
    /// The index of the mirror's snapshot.
    pub trees: Blob,
    /// The index of apt's further sources and their keys.
    pub package_sources: Blob,
    /// The index of the settings that are copied only once, because a change takes a restart: those of the database
    /// servers, and the default locale.
    pub server_settings: Blob,
    /// The index of the directories that programs expect for their logs and their data, without content.
    pub directories: Blob,
}

/// An account without its password and its shell.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct User {
    pub group: Option<String>,
    pub home: String,
}

impl Blueprint {
    pub fn indexes(&self) -> [Blob; 4] {
        [
            self.package_sources,
            self.server_settings,
            self.directories,
            self.trees,
        ]
    }

    /// The caller holds the store's lock.
    pub(crate) fn draw(store: &Store, settings: &Config) -> Result<Self> {
        let trees = store.state()?.current().ok_or(Error::NoSnapshot)?.index;
        let capture = |scope| {
            Ok::<_, Error>(
                snapshot::scan(
                    store,
                    Scope {
                        is_transient: true,
                        ..scope
                    },
                    &|_| {},
                )?
                .index,
            )
        };
        let servers = SERVER_SETTINGS
            .into_iter()
            .filter(|_| settings.database.url.is_some() || settings.redis.is_some());
        let server_settings = capture(Scope {
            roots: servers
                .chain(["/etc/default/locale", "/etc/locale.conf"])
                .map(PathBuf::from)
                .filter(|path| path.exists())
                .collect(),
            excluded: snapshot::protected(settings)?
                .into_iter()
                .chain(OWN_SERVER_SETTINGS.map(PathBuf::from))
                .collect(),
            ..Scope::default()
        })?;
        let data = settings
            .directories
            .paths
            .values()
            .map(PathBuf::as_path)
            .chain(settings.database.sqlite_file().and_then(Path::parent))
            .chain(
                settings
                    .database_servers()
                    .map(|server| server.data_dir.as_path()),
            )
            .chain(settings.redis.iter().map(|redis| redis.data_dir.as_path()));
        // The engine creates its volumes, and the set-up the data directories of a project's servers.
        let is_hosts_own = |path: &&Path| {
            !path
                .iter()
                .any(|name| name == "_data" || name == "basic-agent")
        };
        let mut directories = Scope {
            directories: data
                .filter(is_hosts_own)
                .filter_map(|path| path.canonicalize().ok())
                .collect(),
            ..Scope::default()
        };

        let data_dir = &settings.node.data_dir;
        let (mut users, mut groups) = Programs::find(settings)?.accounts()?;
        users.extend(Installation::read(data_dir).map_err(about(data_dir))?.user);
        for owner in [
            &Index::read(store, trees)?,
            &server_settings,
            &capture(directories.clone())?,
        ]
        .into_iter()
        .flat_map(Index::owners)
        {
            users.insert(owner.user.clone());
            groups.insert(owner.group.clone());
        }
        let read = |path| {
            std::fs::read(path)
                .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
                .map_err(about(path))
        };
        let (users, groups) = accounts(&read("/etc/passwd")?, &read("/etc/group")?, &users, groups);

        // With a directory of its own, journald would begin to store its log on the disk.
        let of_programs = ["/var/log", "/var/cache"]
            .into_iter()
            .flat_map(|path| children(path.as_ref()));
        directories.directories.extend(
            of_programs.filter(|path| !matches!(file_name(path), "" | "journal" | "basic-agent")),
        );
        let is_store = |unit: &String| {
            let mut stores = settings.stores.values();
            stores.any(|store| store.unit.as_ref() == Some(unit))
        };
        Ok(Self {
            description: Description::of(settings)?,
            users,
            groups,
            enabled: entries(&Path::new(UNIT_DIRECTORY).join("multi-user.target.wants"))
                .iter()
                .map(|path| file_name(path).to_owned())
                .filter(|unit| !is_store(unit))
                .collect(),
            trees,
            package_sources: capture(Scope {
                roots: package_sources()?,
                ..Scope::default()
            })?
            .store(store)?,
            server_settings: server_settings.store(store)?,
            directories: capture(directories)?.store(store)?,
        })
    }
}

fn package_sources() -> Result<BTreeSet<PathBuf>> {
    let all = PACKAGE_SOURCES
        .iter()
        .flat_map(|pattern| matching(pattern.as_ref()));
    let mut files = BTreeSet::from_iter(all.filter(|path| {
        path.is_file()
            && !DISTRIBUTIONS
                .iter()
                .any(|name| file_name(path).starts_with(name))
            && !file_name(path).starts_with("basic-agent")
    }));
    // A source can name a key at any place, as PostgreSQL's does.
    for source in files
        .clone()
        .iter()
        .filter(|path| path.starts_with("/etc/apt/sources.list.d"))
    {
        let text = basic_os::text::read(source).map_err(about(source))?;
        let words = text.split([' ', '\n', '=', ']']).filter(|word| {
            word.starts_with('/') && [".asc", ".gpg"].iter().any(|end| word.ends_with(end))
        });
        files.extend(words.map(PathBuf::from));
    }
    Ok(files)
}

/// The named accounts, and the users' own groups. Membership of any other group, such as `sudo`, stays on its host.
fn accounts(
    passwd: &str,
    group: &str,
    users: &BTreeSet<String>,
    mut groups: BTreeSet<String>,
) -> (BTreeMap<String, User>, BTreeMap<String, BTreeSet<String>>) {
    let all_groups = Vec::from_iter(records::<4>(group));
    let mut found = BTreeMap::new();
    for [name, _, _, number, _, home, _] in
        records::<7>(passwd).filter(|[name, ..]| users.contains(*name))
    {
        let group = all_groups
            .iter()
            .find(|[_, _, id, _]| *id == number)
            .map(|[name, ..]| (*name).to_owned());
        groups.extend(group.clone());
        found.insert(
            name.to_owned(),
            User {
                group,
                home: home.to_owned(),
            },
        );
    }
    // The web server is often a member of the app's group, and owns no file.
    let is_known = |name: &&str| found.contains_key(*name) || *name == "www-data";
    let wanted = all_groups
        .into_iter()
        .filter(|[name, ..]| groups.contains(*name));
    let groups = wanted
        .map(|[name, _, _, members]| {
            (
                name.to_owned(),
                members
                    .split(',')
                    .filter(is_known)
                    .map(str::to_owned)
                    .collect(),
            )
        })
        .collect();
    (found, groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_comes_with_its_group_and_without_its_rights_on_the_host() {
        let passwd = "ann:x:1000:1000::/home/ann:/bin/bash\nbob:x:1001:1001::/home/bob:/bin/bash\n";
        let (users, groups) = accounts(
            passwd,
            "sudo:x:27:ann\nann:x:1000:\nshop:x:900:ann,bob\n",
            &["ann".to_owned()].into(),
            ["shop".to_owned()].into(),
        );
        assert_eq!(
            serde_json::json!([users, groups]),
            serde_json::json!([{"ann": {"group": "ann", "home": "/home/ann"}}, {"ann": [], "shop": ["ann"]}])
        );
    }
}
