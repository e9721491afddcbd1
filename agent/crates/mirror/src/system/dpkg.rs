//! Reads dpkg's database: the installed packages, and their files.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{ffi::OsStr, fs};

use basic_os::host::names::file_name;
use basic_os::paths::{self, if_present};
use rustix::process::{FlockType, fcntl_getlk};

use super::{Installed, Packages};
use crate::error::{Result, about};
use crate::hosts_own;
use crate::programs::UNIT_DIRECTORY;

pub(crate) const STATUS: &str = "/var/lib/dpkg/status";
pub(crate) const APT_STATES: &str = "/var/lib/apt/extended_states";
pub(super) const INFO: &str = "/var/lib/dpkg/info";
const LOCK: &str = "/var/lib/dpkg/lock-frontend";
/// dpkg keeps its journal here while it works, and after a crash.
const UPDATES: &str = "/var/lib/dpkg/updates";
/// A journal that has not changed for this long was left by a crash, or dpkg waits for an answer.
const JOURNAL_AGE_MAX: Duration = Duration::from_secs(120);
/// A package's list may name these links to directories in `/usr`.
const MERGED: [&[u8]; 4] = [b"/bin/", b"/sbin/", b"/lib/", b"/lib64/"];
/// A package has its own directories directly in these.
const HOMES: [&str; 3] = ["/etc", "/opt", "/var/lib"];

/// One entry of a control file.
#[derive(Clone, Copy)]
pub(crate) struct Stanza<'a>(pub(super) &'a str);

/// The paths that a snapshot leaves to the packages: all of theirs in `/usr`, and those of the host's packages anywhere.
#[derive(Default)]
pub(crate) struct Files {
    /// Sorted. The paths themselves would take ten times the memory.
    hashes: Vec<u64>,
    /// The directories that only the host's packages have, such as `/etc/cloud`.
    pub(crate) hosts_trees: BTreeSet<PathBuf>,
}

/// All packages and snaps, also the host's own.
pub(crate) fn installed() -> Result<Packages> {
    let mut packages = parse(&text(STATUS)?, &text(APT_STATES)?);
    let units = paths::names(UNIT_DIRECTORY).map_err(about(UNIT_DIRECTORY))?;
    for name in units.iter().filter_map(|unit| snap_of(unit.to_str()?)) {
        let by_hand = Installed {
            needs: [name.clone()].into(),
            ..Installed::default()
        };
        packages.insert(name, by_hand);
    }
    Ok(packages)
}

/// The packages that were removed and not purged. Database servers are left out, because a purge deletes their data.
pub(crate) fn removed() -> Result<BTreeSet<String>> {
    let status = text(STATUS)?;
    let removed = stanzas(&status).filter(|stanza| {
        stanza.field("Status").ends_with(" config-files") && stanza.section() != "database"
    });
    Ok(removed.map(|stanza| stanza.name().to_owned()).collect())
}

/// Whether a package's settings file differs from what the package has installed.
pub(crate) fn is_edited(file: &str) -> Result<bool> {
    let status = text(STATUS)?;
    let mut entries = status.lines().filter_map(|line| {
        line.strip_prefix(' ')?
            .strip_prefix(file)?
            .strip_prefix(' ')
    });
    match entries.next().and_then(|entry| entry.split(' ').next()) {
        Some(digest) if Path::new(file).try_exists().map_err(about(file))? => Ok(
            !crate::error::run(basic_os::program::Program::new("md5sum").arg(file))?
                .starts_with(digest),
        ),
        _ => Ok(false),
    }
}

/// Whether dpkg is changing the host. A file that it has just unpacked is in no package's list yet.
pub(crate) fn is_working() -> Result<bool> {
    let names = if_present(paths::names(UPDATES)).map_err(about(UPDATES))?;
    if names.is_none_or(|names| names.is_empty()) {
        return Ok(false);
    }
    let changed = fs::metadata(UPDATES).and_then(|found| found.modified());
    let age = changed.map_err(about(UPDATES))?.elapsed();
    Ok(age.is_ok_and(|age| age < JOURNAL_AGE_MAX))
}

/// Whether apt or dpkg runs, also between two of dpkg's runs and in apt's hooks.
pub fn is_locked() -> Result<bool> {
    let Some(file) = if_present(fs::File::open(LOCK)).map_err(about(LOCK))? else {
        return Ok(false);
    };
    let holder = fcntl_getlk(&file, &FlockType::WriteLock.into()).map_err(about(LOCK))?;
    Ok(holder.is_some())
}

/// The packages that have one of these units. The settings of a database server and of a package with one of the app's
/// `trees` are the site's, and the directories of
/// cron and systemd hold the team's lines and units, so those packages are left out.
pub(crate) fn providers(
    units: &BTreeSet<String>,
    trees: &BTreeSet<PathBuf>,
) -> Result<BTreeSet<String>> {
    let status = text(STATUS)?;
    let databases = stanzas(&status).filter(|stanza| stanza.section() == "database");
    let excepted = BTreeSet::from_iter(databases.map(Stanza::name).chain(["cron", "systemd"]));
    let mut found = BTreeSet::new();
    each_list(|package, list| {
        let is_wanted = |path: &Path| {
            units.contains(file_name(path))
                && path
                    .parent()
                    .is_some_and(|up| up.ends_with("systemd/system"))
        };
        let is_sites = || lines(list).any(|path| trees.contains(path));
        if !excepted.contains(package) && lines(list).any(is_wanted) && !is_sites() {
            found.insert(package.to_owned());
        }
    })?;
    Ok(found)
}

impl Files {
    /// `own` are further packages that belong to this host.
    pub(crate) fn read(own: &BTreeSet<String>) -> Result<Self> {
        let mut files = Self::default();
        let mut shared = BTreeSet::new();
        each_list(|package, list| {
            let is_hosts = hosts_own::has_package(package) || own.contains(package);
            files.add(list, is_hosts, &mut shared);
        })?;
        // Its lines also name the places to which packages' files were moved.
        let diversions = text("/var/lib/dpkg/diversions")?;
        files.add(diversions.as_bytes(), false, &mut shared);
        files.hosts_trees.retain(|tree| !shared.contains(tree));
        files.hashes.sort_unstable();
        Ok(files)
    }

    /// All paths of the installed packages that are not among these.
    pub(crate) fn of_others_than(packages: &Packages) -> Result<Self> {
        let installed = installed()?;
        let mut files = Self::default();
        each_list(|package, list| {
            if installed.contains_key(package) && !packages.contains_key(package) {
                files.add(list, true, &mut BTreeSet::new());
            }
        })?;
        files.hashes.sort_unstable();
        Ok(files)
    }

    pub(crate) fn has(&self, path: &Path) -> bool {
        let hash = hash_of(&[path.as_os_str().as_bytes()]);
        self.hashes.binary_search(&hash).is_ok()
    }

    fn add(&mut self, list: &[u8], is_hosts: bool, shared: &mut BTreeSet<PathBuf>) {
        for path in lines(list) {
            let bytes = path.as_os_str().as_bytes();
            if bytes.starts_with(b"/usr/") {
                self.hashes.push(hash_of(&[bytes]));
            } else if MERGED.iter().any(|link| bytes.starts_with(link)) {
                self.hashes.push(hash_of(&[b"/usr", bytes]));
            } else {
                self.hashes.extend(is_hosts.then(|| hash_of(&[bytes])));
                // Anybody may add files to a directory such as `/etc/profile.d`.
                let is_tree = path.extension().is_none_or(|end| end != "d")
                    && HOMES
                        .iter()
                        .any(|home| path.parent() == Some(home.as_ref()));
                if is_tree && is_hosts {
                    self.hosts_trees.insert(path.to_owned());
                } else if is_tree {
                    shared.insert(path.to_owned());
                }
            }
        }
    }
}

fn hash_of(parts: &[&[u8]]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(&parts.concat());
    hasher.finish()
}

/// Visits each package's name, without an architecture, and its list of files.
fn each_list(mut visit: impl FnMut(&str, &[u8])) -> Result<()> {
    let names = if_present(paths::names(INFO)).map_err(about(INFO))?;
    for name in names.iter().flatten().filter_map(|name| name.to_str()) {
        if let Some(package) = name.strip_suffix(".list") {
            let path = Path::new(INFO).join(name);
            let list = if_present(fs::read(&path)).map_err(about(&path))?;
            let package = package.split_once(':').map_or(package, |(name, _)| name);
            visit(package, &list.unwrap_or_default());
        }
    }
    Ok(())
}

pub(super) fn lines(list: &[u8]) -> impl Iterator<Item = &Path> {
    list.split(|byte| *byte == b'\n')
        .filter(|line| line.starts_with(b"/"))
        .map(|line| Path::new(OsStr::from_bytes(line)))
}

/// A missing file is empty.
pub(super) fn text(path: &str) -> Result<String> {
    let bytes = if_present(fs::read(path)).map_err(about(path))?;
    Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
}

/// snapd mounts each revision of a snap with a unit such as `snap-certbot-7.mount`.
fn snap_of(unit: &str) -> Option<String> {
    let (name, _) = unit
        .strip_prefix("snap-")?
        .strip_suffix(".mount")?
        .rsplit_once('-')?;
    Some(format!("snap:{}", name.replace(r"\x2d", "-")))
}

/// The installed packages by apt's names, which have the architecture unless that is the host's.
pub(super) fn by_name(status: &str) -> BTreeMap<String, Stanza<'_>> {
    let installed = Vec::from_iter(stanzas(status).filter(|stanza| stanza.is_installed()));
    let dpkg = installed.iter().find(|stanza| stanza.name() == "dpkg");
    let native = dpkg.map_or("", |stanza| stanza.field("Architecture"));
    let name_of = |stanza: Stanza<'_>| match stanza.field("Architecture") {
        own if own == native || own == "all" => stanza.name().to_owned(),
        foreign => format!("{}:{foreign}", stanza.name()),
    };
    let named = installed.iter().map(|stanza| (name_of(*stanza), *stanza));
    named.collect()
}

fn parse(status: &str, apt_states: &str) -> Packages {
    let automatic = automatic(apt_states);
    let installed = by_name(status);
    let mut needs = hosts_dependencies(&installed);
    let package = |(name, stanza): (&String, &Stanza<'_>)| {
        let package = Installed {
            version: stanza.field("Version").to_owned(),
            is_automatic: automatic.contains(stanza.name()),
            is_held: stanza.field("Status").starts_with("hold "),
            needs: needs.remove(name.as_str()).unwrap_or_default(),
            archive: None,
        };
        (name.clone(), package)
    };
    installed.iter().map(package).collect()
}

/// The packages that apt has installed only for others.
pub(crate) fn automatic(apt_states: &str) -> BTreeSet<&str> {
    let marked = stanzas(apt_states).filter(|stanza| stanza.field("Auto-Installed") == "1");
    marked.map(Stanza::name).collect()
}

/// For each package, the host's own packages without which it cannot be installed, also through others.
fn hosts_dependencies<'a>(
    installed: &'a BTreeMap<String, Stanza<'a>>,
) -> BTreeMap<&'a str, BTreeSet<String>> {
    let mut dependents = BTreeMap::<&str, Vec<&str>>::new();
    for (name, stanza) in installed {
        let fields = ["Depends", "Pre-Depends"].map(|field| stanza.field(field));
        for clause in fields.iter().flat_map(|field| field.split(',')) {
            let present = related(clause).filter(|other| installed.contains_key(*other));
            if let [only] = Vec::from_iter(present)[..] {
                dependents.entry(only).or_default().push(name);
            }
        }
    }
    let mut needs = BTreeMap::<&str, BTreeSet<String>>::new();
    for own in installed.keys().filter(|name| hosts_own::has_package(name)) {
        let mut pending = vec![own.as_str()];
        while let Some(next) = pending.pop() {
            for dependent in dependents.get(next).into_iter().flatten() {
                if needs.entry(dependent).or_default().insert(own.clone()) {
                    pending.push(dependent);
                }
            }
        }
    }
    needs
}

pub(crate) fn stanzas(text: &str) -> impl Iterator<Item = Stanza<'_>> {
    text.split("\n\n").map(Stanza)
}

/// The names in a text such as `a (>= 1) | b:any, c`.
fn related(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', '|'])
        .filter_map(|relation| relation.trim().split([' ', ':']).next())
        .filter(|name| !name.is_empty())
}

impl<'a> Stanza<'a> {
    /// A missing field is empty.
    pub(crate) fn field(self, name: &str) -> &'a str {
        self.0
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
            .unwrap_or("")
    }

    pub(crate) fn name(self) -> &'a str {
        self.field("Package")
    }

    /// Ubuntu puts its component before the section, as in `universe/php`.
    pub(crate) fn section(self) -> &'a str {
        let section = self.field("Section");
        section.rsplit_once('/').map_or(section, |(_, last)| last)
    }

    /// A package that is being upgraded passes through other states than `installed`.
    pub(crate) fn is_installed(self) -> bool {
        !matches!(
            self.field("Status").rsplit(' ').next(),
            Some("" | "not-installed" | "config-files")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_has_its_marks_and_the_hosts_packages_that_it_needs() {
        let status = String::from_iter(
            [
                ("dpkg", "install", "amd64", ""),
                ("libc6", "install", "i386", ""),
                ("openssh-server", "install", "amd64", ""),
                ("forge-core", "hold", "all", "openssh-server (>= 9) | other"),
                ("forge", "install", "all", "dpkg, forge-core"),
                ("either", "install", "all", "openssh-server | dpkg"),
            ]
            .map(|(name, wish, architecture, depends)| {
                format!("Package: {name}\nStatus: {wish} ok installed\nArchitecture: {architecture}\nDepends: {depends}\n\n")
            }),
        );
        let found = parse(&status, "Package: forge-core\nAuto-Installed: 1\n");
        assert!(found.contains_key("libc6:i386"));
        assert!(found["forge-core"].is_automatic && found["forge-core"].is_held);
        assert!(!found["forge"].is_automatic && !found["forge"].is_held);
        assert!(found["forge"].needs.iter().eq(["openssh-server"]));
        assert!(found["either"].needs.is_empty());
    }

    #[test]
    fn only_the_hosts_packages_keep_their_files_outside_usr() {
        let mut files = Files::default();
        let mut shared = BTreeSet::new();
        files.add(b"/.\n/etc/a\n/lib/b\n/usr/c\n", false, &mut shared);
        files.add(b"/etc/cloud\n/etc/e.d\n/etc/e.d/f\n", true, &mut shared);
        files.hashes.sort_unstable();
        let paths = ["/etc/a", "/usr/lib/b", "/usr/c", "/usr/d", "/etc/e.d/f"];
        let owned = paths.map(|path| files.has(path.as_ref()));
        assert_eq!(owned, [false, true, true, false, true]);
        assert!(files.hosts_trees.iter().eq([Path::new("/etc/cloud")]));
    }

    #[test]
    fn a_snap_is_named_by_its_mount() {
        let found = snap_of(r"snap-amazon\x2dssm\x2dagent-7.mount");
        assert_eq!(found.unwrap(), "snap:amazon-ssm-agent");
        assert_eq!(snap_of("snap.certbot.renew.service"), None);
    }
}
