//! Installs packages without starting or enabling their services.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, PipeWriter};
use std::path::Path;
use std::process::Stdio;

use basic_agent_mirror::comparison::{Package, Role, series};
use basic_os::atomic::directory_of;
use basic_os::paths::{self, if_present};
use basic_os::program::Program;

use crate::error::{Error, Result, about};
use crate::systemd::service::run;

/// The packages' scripts ask this program before they start a service.
const POLICY: &str = "/usr/sbin/policy-rc.d";
const HOSTS_POLICY: &str = "/usr/sbin/policy-rc.d.before-basic-agent";
/// They enable a new service only if its preset says so.
const PRESET: &str = "/run/systemd/system-preset/00-basic-agent.preset";

pub(super) fn install(
    packages: &BTreeMap<String, Package>,
    hold: Option<&PipeWriter>,
) -> Result<()> {
    run_visibly(&["apt-get", "-qq", "update"], hold)?;
    let query = ["env", "LC_ALL=C", "apt-cache", "policy", "--"]
        .into_iter()
        .chain(packages.keys().map(String::as_str));
    let names = available(packages, &run(&Vec::from_iter(query))?).map_err(|lacking| {
        Error::Failed(format!(
            "apt cannot provide these packages, so none was installed: {}\n  next: install them yourself, or add \"package:NAME\" to the cluster's [app] dismiss; then repeat the command",
            lacking.join(", ")
        ))
    })?;
    forbid_services().map_err(about(POLICY.as_ref()))?;
    // An interrupted attempt may have left packages unpacked, and their dependencies not.
    let configured = run_visibly(
        &["dpkg", "--force-confold", "--configure", "--pending"],
        hold,
    );
    let options = [
        "apt-get",
        "-qq",
        "--no-remove",
        "--no-install-recommends",
        "-oDPkg::Lock::Timeout=300",
        "-oDPkg::Options::=--force-confold",
        "-oDPkg::Use-Pty=0",
        "install",
    ];
    if configured.is_err() {
        run_visibly(&[&options[..], &["--fix-broken"]].concat(), hold)?;
    }
    run_visibly(&[&options[..], &["--"], &names].concat(), hold)?;
    let automatic = Vec::from_iter(
        names
            .into_iter()
            .filter(|name| matches!(packages[*name].role, Role::Needed | Role::Recommended)),
    );
    if !automatic.is_empty() {
        run(&[&["apt-mark", "auto", "--"], &automatic[..]].concat())?;
    }
    allow_services()
}

pub(super) fn is_unfinished() -> Result<bool> {
    let states = run(&["dpkg-query", "--show", "--showformat=${db:Status-Status} "])?;
    Ok(states
        .split_whitespace()
        .any(|state| !matches!(state, "installed" | "not-installed" | "config-files")))
}

pub(super) fn allow_services() -> Result<()> {
    let restore = || {
        if_present(fs::remove_file(PRESET))?;
        if has_own_policy()? {
            fs::remove_file(POLICY)?;
        }
        if_present(fs::rename(HOSTS_POLICY, POLICY)).map(drop)
    };
    restore().map_err(about(POLICY.as_ref()))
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

/// The names to install by the output of `apt-cache policy`, or all that apt lacks. It finds other dependencies by itself.
fn available<'a>(
    packages: &'a BTreeMap<String, Package>,
    policy: &str,
) -> Result<Vec<&'a str>, Vec<String>> {
    let mut candidates = BTreeMap::new();
    let mut name = "";
    for line in policy.lines() {
        match line.strip_prefix("  Candidate: ") {
            Some("(none)") => {}
            Some(version) => drop(candidates.insert(name, version)),
            None if !line.starts_with(' ') => name = line.trim_end_matches(':'),
            None => {}
        }
    }
    let mut names = Vec::new();
    let mut lacking = Vec::new();
    for (name, Package { version, role }) in packages {
        match candidates.get(name.as_str()) {
            Some(candidate) if *role == Role::Chosen && series(candidate) != series(version) => {
                lacking.push(format!("{name} {version} (it has {candidate})"));
            }
            Some(_) => names.push(name.as_str()),
            None if *role == Role::Needed => {}
            None => lacking.push(format!("{name} {version}")),
        }
    }
    if lacking.is_empty() {
        Ok(names)
    } else {
        Err(lacking)
    }
}

/// The shell keeps `hold` open, so the services stay forbidden for a program that outlives this process.
fn run_visibly(words: &[&str], hold: Option<&PipeWriter>) -> Result<()> {
    let input = hold
        .map(PipeWriter::try_clone)
        .transpose()
        .map_err(about(words[0].as_ref()))?;
    let mut shell = Program::new("sh");
    shell
        .args(["-c", r#""$@" </dev/null; exit"#, "sh"])
        .args(words)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("NEEDRESTART_SUSPEND", "1");
    let outcome = shell.run_with(
        input.map_or_else(Stdio::null, Stdio::from),
        Stdio::from(io::stderr()),
    );
    outcome
        .map(drop)
        .map_err(|failure| Error::Failed(format!("{} has failed: {failure}", words[0])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_package_that_apt_lacks_is_named_at_once() {
        let policy = "nodejs:\n  Installed: (none)\n  Candidate: 20.19.2\n  Version table:\nphp:\n  Candidate: 2:8.4+97\ngone:\n  Candidate: (none)\n";
        let wanted = [
            ("gone", "1", Role::Needed),
            ("nodejs", "22.1.0", Role::Chosen),
            ("own", "1.0", Role::Chosen),
            ("php", "2:8.4+96", Role::Chosen),
        ];
        let mut packages = BTreeMap::from(wanted.map(|(name, version, role)| {
            (
                name.to_owned(),
                Package {
                    version: version.to_owned(),
                    role,
                },
            )
        }));
        assert_eq!(
            available(&packages, policy).unwrap_err(),
            ["nodejs 22.1.0 (it has 20.19.2)", "own 1.0"]
        );
        packages.retain(|name, _| name != "nodejs" && name != "own");
        assert_eq!(available(&packages, policy).unwrap(), ["php"]);
    }
}
