//! Makes a `.deb` file of an installed package that no other host's sources have, such as one that was downloaded by hand.

use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use basic_os::paths::if_present;
use basic_os::program::Program;

use super::dpkg::{self, Stanza};
use super::packages::{Offer, offers};
use super::{Packages, apt};
use crate::error::{Result, about, run};
use crate::store::{Batch, Blob, Store};

const HOSTS_SOURCES: &str = "/etc/apt/sources.list";
/// The files of a package that dpkg keeps in its database.
const CONTROL_FILES: [&str; 11] = [
    "conffiles",
    "config",
    "md5sums",
    "postinst",
    "postrm",
    "preinst",
    "prerm",
    "shlibs",
    "symbols",
    "templates",
    "triggers",
];
/// The fields that dpkg adds when it installs a package.
const STATUS_FIELDS: [&str; 5] = [
    "Conffiles:",
    "Config-Version:",
    "Status:",
    "Triggers-Awaited:",
    "Triggers-Pending:",
];

/// Asks apt only about the packages that `previous` does not have in the same version.
pub(super) fn add_archives(
    store: &Store,
    packages: &mut Packages,
    previous: &Packages,
) -> Result<()> {
    let mut new = Vec::new();
    for (name, package) in packages.iter_mut() {
        match previous.get(name) {
            Some(known)
                if known.version == package.version && store.missing(known.archive)?.is_empty() =>
            {
                package.archive = known.archive;
            }
            _ if name.starts_with("snap:") => {}
            _ => new.push(name.clone()),
        }
    }
    if new.is_empty() || !apt::is_present() {
        return Ok(());
    }
    let policy = apt::policy_of(new.iter().map(String::as_str).chain(["dpkg"]))?;
    let offers = offers(&policy);
    let has_source = |name: &str| {
        offers
            .get(name)
            .is_some_and(|offer| !offer.versions.is_empty())
    };
    // A host whose lists were deleted knows no source of any package.
    if !has_source("dpkg") {
        return Ok(());
    }
    let status = dpkg::text(dpkg::STATUS)?;
    let stanzas = dpkg::by_name(&status);
    let own_sources = dpkg::text(HOSTS_SOURCES)?;
    let is_unshared =
        |name: &str| has_only_hosts_sources(&offers[name], &offers["dpkg"], &own_sources);
    for name in new
        .iter()
        .filter(|name| !has_source(name) || is_unshared(name))
    {
        if let Some((package, stanza)) = packages.get_mut(name).zip(stanzas.get(name)) {
            package.archive = Some(repack(store, *stanza)?);
        }
    }
    Ok(())
}

/// Whether the installed version is only in backports, or in a further source of `sources.list`. The mirror leaves the files
/// that name those on their host. `base` is a package of the distribution.
fn has_only_hosts_sources(offer: &Offer, base: &Offer, sources_list: &str) -> bool {
    let is_hosts = |(address, suite): &(String, String)| {
        let is_distributions =
            suite.contains("-security/") || base.origins.iter().any(|(known, _)| known == address);
        suite.contains("-backports") || !is_distributions && sources_list.contains(address)
    };
    !offer.origins.is_empty() && offer.origins.iter().all(is_hosts)
}

fn repack(store: &Store, stanza: Stanza<'_>) -> Result<Blob> {
    let mut batch = Batch::new(store)?;
    let incoming = store.directory().join("incoming");
    let scratch = tempfile::tempdir_in(&incoming).map_err(about(&incoming))?;
    let tree = scratch.path().join("tree");
    let control = tree.join("DEBIAN");
    run(Program::new("install")
        .args(["-d", "-m", "755"])
        .args([&tree, &control]))?;

    let stem = match stanza.field("Multi-Arch") {
        "same" => format!("{}:{}", stanza.name(), stanza.field("Architecture")),
        _ => stanza.name().to_owned(),
    };
    let info = |name: &str| Path::new(dpkg::INFO).join(format!("{stem}.{name}"));
    for name in CONTROL_FILES {
        if_present(fs::copy(info(name), control.join(name))).map_err(about(info(name)))?;
    }
    fs::write(control.join("control"), control_of(stanza)).map_err(about(&control))?;

    let list = fs::read(info("list")).map_err(about(info("list")))?;
    let listed = Vec::from_iter(dpkg::lines(&list));
    let mut names = Vec::new();
    for path in &listed {
        // The package has a directory where the host has a link to one, such as `/lib`.
        let is_linked =
            path.is_symlink() && listed.iter().any(|other| other.parent() == Some(path));
        if !is_linked
            && if_present(path.symlink_metadata())
                .map_err(about(path))?
                .is_some()
        {
            names.extend([b".", path.as_os_str().as_bytes(), b"\0"].concat());
        }
    }
    let [names_file, files, archive] =
        ["names", "files.tar", "package.deb"].map(|name| scratch.path().join(name));
    fs::write(&names_file, names).map_err(about(&names_file))?;
    run(Program::new("tar")
        .args([
            "--create",
            "--directory=/",
            "--no-recursion",
            "--null",
            "--files-from",
        ])
        .args([names_file.as_path(), "--file".as_ref(), &files]))?;
    run(Program::new("tar")
        .args(["--extract", "--directory"])
        .args([tree.as_path(), "--file".as_ref(), &files]))?;
    run(Program::new("dpkg-deb")
        .args(["--build", "--nocheck", "-Zgzip", "-z1"])
        .args([&tree, &archive])
        .env("TMPDIR", scratch.path()))?;

    let file = File::open(&archive).map_err(about(&archive))?;
    let size = file.metadata().map_err(about(&archive))?.len();
    let blob = batch.add_file(&file, size, &archive)?;
    batch.commit()?;
    Ok(blob)
}

fn control_of(stanza: Stanza<'_>) -> String {
    let mut is_kept = true;
    let kept = stanza.0.lines().filter(|line| {
        // A line that begins with a space continues a field.
        if !line.starts_with(' ') {
            is_kept = !STATUS_FIELDS.iter().any(|field| line.starts_with(field));
        }
        is_kept
    });
    kept.flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_packed_if_only_the_hosts_own_files_name_its_source() {
        let is_packed = |source: &str| {
            let entry = |name, source| {
                format!(
                    "{name}:\n  Installed: 1\n *** 1 500\n        500 {source} amd64 Packages\n        100 /var/lib/dpkg/status\n"
                )
            };
            let policy = entry("dpkg", "http://debian.test trixie/main") + &entry("tool", source);
            let offers = offers(&policy);
            let list = "deb http://debian.test trixie main\ndeb http://vendor.test/ stable main\ndeb http://security.test trixie-security main";
            has_only_hosts_sources(&offers["tool"], &offers["dpkg"], list)
        };
        assert!(is_packed("http://debian.test trixie-backports/main"));
        assert!(is_packed("http://vendor.test stable/main"));
        assert!(!is_packed("http://debian.test trixie-updates/main"));
        assert!(!is_packed("http://security.test trixie-security/main"));
        assert!(!is_packed("http://copied.test stable/main"));
    }

    #[test]
    fn the_control_file_lacks_what_dpkg_has_added() {
        let status =
            "Package: a\nStatus: install ok installed\nConffiles:\n /etc/a 12\nDescription: b\n c";
        assert_eq!(
            control_of(Stanza(status)),
            "Package: a\nDescription: b\n c\n"
        );
    }
}
