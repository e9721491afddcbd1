//! Installs and removes packages, without starting or enabling their services.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, PipeWriter};
use std::path::Path;
use std::process::Stdio;

use basic_os::atomic::directory_of;
use basic_os::host::files::PathFacts as _;
use basic_os::paths::{self, if_present};
use basic_os::program::{Failure, Program};
use tracing::warn;

use super::packages::{Source, offers};
use super::{Packages, Work, dpkg};
use crate::error::{Error, Result, about, run};
use crate::store::Store;

/// The packages' scripts ask this program before they start a service.
const POLICY: &str = "/usr/sbin/policy-rc.d";
const HOSTS_POLICY: &str = "/usr/sbin/policy-rc.d.before-basic-agent";
/// They enable a new service only if its preset says so.
const PRESET: &str = "/run/systemd/system-preset/00-basic-agent.preset";
/// The writer's recommended packages are in its list by themselves.
const INSTALL: [&str; 9] = [
    "apt-get",
    "--yes",
    "--no-install-recommends",
    "--allow-downgrades",
    "--allow-change-held-packages",
    "-oDPkg::Lock::Timeout=300",
    "-oDPkg::Options::=--force-confold",
    "-oDPkg::Use-Pty=0",
    "install",
];

/// What becomes of the other packages if one cannot be installed.
#[derive(Clone, Copy, PartialEq)]
pub enum Others {
    Wait,
    AreInstalled,
}

/// The arguments of `apt-get install`.
#[derive(Default)]
struct Selection {
    exact: Vec<String>,
    /// The same with apt's candidates where they would do. The host's newer libraries may rule the writer's versions out.
    loose: Vec<String>,
    /// The packages that these name.
    names: Vec<String>,
    unavailable: Vec<String>,
}

pub fn is_present() -> bool {
    Path::new("/usr/bin/apt-get").is_present()
}

/// What this host must do to get from the packages of one snapshot to those of the next.
pub(super) fn work(base: &Packages, wanted: &Packages) -> Result<Work> {
    Work::between(base, wanted, &dpkg::installed()?, |own, other| {
        let mut comparison = Program::new("dpkg");
        comparison.args(["--compare-versions", own, "lt", other]);
        match comparison.run() {
            Ok(_) => Ok(true),
            Err(Failure::Exit { status, .. }) if status.code() == Some(1) => Ok(false),
            Err(failure) => Err(Error::Program(comparison.name(), failure)),
        }
    })
}

/// Services stay forbidden after a failure, until [`allow_services`]. apt keeps `hold` open while it runs.
pub fn carry_out(
    store: &Store,
    work: &Work,
    others: Others,
    hold: Option<&PipeWriter>,
) -> Result<()> {
    store.create()?;
    let incoming = store.directory().join("incoming");
    let archives = tempfile::tempdir_in(&incoming).map_err(about(&incoming))?;
    let mut selection = Selection::default();
    let mut outdated_lists = None;
    if !work.install.is_empty() {
        // One dead source fails the update, although the others have all that is needed.
        outdated_lists = run_visibly(&["apt-get", "-qq", "update"], hold).err();
        selection = select(store, work, archives.path())?;
    }
    selection.unavailable.extend(work.blocked.iter().cloned());
    let unavailable = (!selection.unavailable.is_empty()).then(|| Error::NoPackages {
        names: selection.unavailable.clone(),
        outdated_lists: outdated_lists.map(Box::new),
    });
    if others == Others::Wait
        && let Some(error) = unavailable
    {
        return Err(error);
    }
    forbid_services().map_err(about(POLICY))?;
    // An interrupted attempt may have left packages unpacked, and their dependencies not.
    let configure = ["dpkg", "--force-confold", "--configure", "--pending"];
    if is_unfinished()? && run_visibly(&configure, hold).is_err() {
        let repair = [&INSTALL[..], &["-qq", "--no-remove", "--fix-broken"]].concat();
        run_visibly(&repair, hold)?;
    }
    let arguments = acceptable(work, &selection)?;
    if !arguments.is_empty() {
        let names = Vec::from_iter(arguments.iter().map(String::as_str));
        run_visibly(&[&INSTALL[..], &["-qq", "--"], &names].concat(), hold)?;
    }
    let removed = dpkg::removed()?;
    let purged = Vec::from_iter(work.purge.intersection(&removed).map(String::as_str));
    if !purged.is_empty() {
        run_visibly(&[&["dpkg", "--purge", "--"], &purged[..]].concat(), hold)?;
    }
    let is_automatic =
        |name: &&String| work.install[*name].is_automatic && !work.upgraded.contains(*name);
    let is_there =
        |name: &&String| !work.install.contains_key(*name) || selection.names.contains(name);
    mark("auto", selection.names.iter().filter(is_automatic))?;
    mark("hold", work.hold.iter().filter(is_there))?;
    mark("unhold", work.unhold.iter())?;
    allow_services()?;
    unavailable.map_or(Ok(()), Err)
}

/// Whether dpkg was interrupted, so that some packages are only unpacked.
pub fn is_unfinished() -> Result<bool> {
    let states =
        run(Program::new("dpkg-query").args(["--show", "--showformat=${db:Status-Status} "]))?;
    Ok(states
        .split_whitespace()
        .any(|state| !matches!(state, "installed" | "not-installed" | "config-files")))
}

pub fn allow_services() -> Result<()> {
    let restore = || {
        if_present(fs::remove_file(PRESET))?;
        if has_own_policy()? {
            fs::remove_file(POLICY)?;
        }
        if_present(fs::rename(HOSTS_POLICY, POLICY)).map(drop)
    };
    restore().map_err(about(POLICY))
}

/// The output of `apt-cache policy`.
pub(super) fn policy_of<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<String> {
    run(Program::new("apt-cache")
        .args(["policy", "--"])
        .args(names)
        .env("LC_ALL", "C"))
}

/// Writes the archives that are needed to `directory`.
fn select(store: &Store, work: &Work, directory: &Path) -> Result<Selection> {
    let policy = policy_of(work.install.keys().map(String::as_str))?;
    let offers: BTreeMap<_, _> = offers(&policy);
    let mut selection = Selection::default();
    for (name, package) in &work.install {
        let pinned = format!("{name}={}", package.version);
        let (exact, loose) = match package.source(offers.get(name.as_str())) {
            Source::Exact { substitute: true } => (pinned, name.clone()),
            Source::Exact { substitute: false } => (pinned.clone(), pinned),
            Source::Candidate => (name.clone(), name.clone()),
            Source::Archive(blob) => {
                let path = directory.join(format!("{}.deb", blob.digest));
                store.copy_to(blob, &mut File::create(&path).map_err(about(&path))?)?;
                (path.display().to_string(), path.display().to_string())
            }
            // apt finds another way to meet the dependency, or fails for the package that has it.
            Source::Nowhere(_) if package.is_automatic => {
                warn!(
                    package = pinned,
                    "no source has a dependency of the writer's packages"
                );
                continue;
            }
            Source::Nowhere(other) => {
                let other =
                    other.map_or_else(String::new, |version| format!(" (apt has {version})"));
                selection
                    .unavailable
                    .push(format!("{name} {}{other}", package.version));
                continue;
            }
        };
        selection.exact.push(exact);
        selection.loose.push(loose);
        selection.names.push(name.clone());
    }
    Ok(selection)
}

/// The first arguments to whose simulation there is no objection. A package stays if the host's own depend on it.
fn acceptable(work: &Work, selection: &Selection) -> Result<Vec<String>> {
    let removals = Vec::from_iter(work.remove.iter().map(|name| format!("{name}-")));
    let mut refusal = String::new();
    for arguments in [
        [&selection.exact[..], &removals].concat(),
        [&selection.loose[..], &removals].concat(),
        selection.exact.clone(),
        selection.loose.clone(),
    ] {
        let mut simulation = Program::new(INSTALL[0]);
        simulation
            .args(&INSTALL[1..])
            .args(["--simulate", "--"])
            .args(&arguments)
            .env("LC_ALL", "C");
        refusal = match simulation.run() {
            Ok(output) => match work.objection(&output) {
                Some(objection) => objection,
                None => return Ok(arguments),
            },
            // apt lists the unmet dependencies on its standard output, each line with a space before it.
            Err(Failure::Exit { output, errors, .. }) => {
                let unmet = output.lines().filter(|line| line.starts_with(' '));
                Vec::from_iter(errors.lines().chain(unmet).map(str::trim)).join("; ")
            }
            Err(failure) => return Err(Error::Program(simulation.name(), failure)),
        };
    }
    Err(Error::PackagesConflict(refusal))
}

fn mark<'a>(how: &str, names: impl Iterator<Item = &'a String>) -> Result<()> {
    let names = Vec::from_iter(names);
    if !names.is_empty() {
        run(Program::new("apt-mark").args([how, "--"]).args(names))?;
    }
    Ok(())
}

fn forbid_services() -> io::Result<()> {
    paths::create_dir_all(directory_of(Path::new(PRESET)), 0o755)?;
    paths::write(PRESET, "disable *.service\ndisable *.socket\n", 0o644)?;
    if !has_own_policy()? {
        if_present(fs::rename(POLICY, HOSTS_POLICY))?;
    }
    paths::write(POLICY, policy(), 0o755)
}

/// If a power cut leaves it behind, it forbids nothing, because the preset is gone then.
fn policy() -> String {
    format!("#!/bin/sh\n# Written by `basic-agent setup`.\n[ ! -e {PRESET} ] || exit 101\n")
}

fn has_own_policy() -> io::Result<bool> {
    Ok(if_present(fs::read(POLICY))?.is_some_and(|content| content == policy().as_bytes()))
}

/// The shell keeps `hold` open, so the services stay forbidden for a program that outlives this process.
fn run_visibly(words: &[&str], hold: Option<&PipeWriter>) -> Result<()> {
    let input = hold
        .map(PipeWriter::try_clone)
        .transpose()
        .map_err(about(words[0]))?;
    let mut shell = Program::new("sh");
    shell
        .args(["-c", r#"umask 022; "$@" </dev/null; exit"#, "sh"])
        .args(words)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("NEEDRESTART_SUSPEND", "1");
    let outcome = shell.run_with(
        input.map_or_else(Stdio::null, Stdio::from),
        Stdio::from(io::stderr()),
    );
    outcome
        .map(drop)
        .map_err(|failure| Error::Program(words[0].to_owned(), failure))
}
