//! `update-service`: gives a node that an earlier version has set up the files that this version would write.
//!
//! The package runs it after each installation. It restarts nothing.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use basic_os::paths;

use super::host_file::{HostFile, read};
use super::service::{AMBIENT_SETUID, CONFIG, DROP_IN, Service, UNIT, run};
use super::{installation, server_package};
use crate::Operator;
use crate::apply::facts::Facts;
use crate::error::{Result, about};
use crate::host::real::RealHost;

/// Needs root.
pub fn update(output: &mut dyn Operator) -> Result<()> {
    let mut write = |mut files: Vec<HostFile>| {
        // In a chroot there is no systemd to reload.
        files
            .iter_mut()
            .for_each(|it| it.reload.retain(|_| is_booted()));
        let mut host = RealHost::default();
        let facts = Facts::of_files(&mut host, &files)?;
        files.iter().try_for_each(|file| {
            let step = file.step(&facts);
            for line in step.action().describe() {
                output.remark(&format!("basic-agent: {line}"));
            }
            step.action().apply(&mut host)
        })
    };
    write(drop_ins()?)?;
    write(installation::needrestart()?.into_iter().collect())?;
    write(server_files()?)?;
    write(installation::refresh_unit()?.into_iter().collect())?;
    if upgrade_settings()? {
        output.remark(&format!(
            "basic-agent: {CONFIG} now names the choices of the earlier release"
        ));
    }
    if is_booted() {
        run(&["systemctl", "daemon-reload"])?;
    }
    installation::require_own_binary()
}

/// The unit's sandbox keeps the agent from rewriting its own file. Returns whether that has changed.
fn upgrade_settings() -> Result<bool> {
    let path = Path::new(CONFIG);
    if !path.try_exists().map_err(about(path))? {
        return Ok(false);
    }
    Service::enter("update-service")?;
    let loaded = crate::node::existing(path)?;
    loaded.write_upgrade(is_agent_root()?).map_err(about(path))
}

/// Whether the unit's drop-ins make the agent run as root.
pub(crate) fn is_agent_root() -> Result<bool> {
    let texts = Vec::from_iter(read_drop_ins()?.into_values());
    Ok(runs_as_root(&texts.join("\n")))
}

/// The texts of the agent's drop-ins, in the order in which systemd applies them.
fn read_drop_ins() -> Result<BTreeMap<PathBuf, String>> {
    let directory = basic_os::atomic::directory_of(DROP_IN.as_ref());
    let names: io::Result<_> = paths::if_present(paths::names(directory));
    let mut texts = BTreeMap::new();
    for name in names.map_err(about(directory))?.unwrap_or_default() {
        let path = directory.join(name);
        if path.extension().is_some_and(|it| it == "conf")
            && let Some(text) = read(&path)?
        {
            texts.insert(path, text);
        }
    }
    Ok(texts)
}

fn is_booted() -> bool {
    Path::new("/run/systemd/system").exists()
}

/// The drop-ins that make the agent root, and would leave it unable to change its user under a newer systemd.
fn drop_ins() -> Result<Vec<HostFile>> {
    let purpose = "so that the agent can start programs as other users under systemd 255 and later";
    let changed = |(path, text): (PathBuf, String)| {
        Some(HostFile::new(path, with_ambient_setuid(&text)?, purpose))
    };
    Ok(read_drop_ins()?.into_iter().filter_map(changed).collect())
}

/// The values that a drop-in gives a key, in their order.
fn values<'a>(drop_in: &'a str, wanted: &'a str) -> impl DoubleEndedIterator<Item = &'a str> {
    let settings = drop_in.lines().filter_map(|line| line.split_once('='));
    settings.filter_map(move |(key, value)| (key.trim() == wanted).then_some(value.trim()))
}

fn runs_as_root(drop_in: &str) -> bool {
    matches!(values(drop_in, "User").next_back(), Some("root" | "0"))
}

/// `None` if the drop-in needs no change.
fn with_ambient_setuid(drop_in: &str) -> Option<String> {
    // An empty value resets the earlier ones.
    let mut ambient = values(drop_in, "AmbientCapabilities")
        .rev()
        .take_while(|it| !it.is_empty());
    let has_it = ambient.any(|it| it.contains("CAP_SETUID"));
    (runs_as_root(drop_in) && !has_it).then(|| format!("{drop_in}\n[Service]\n{AMBIENT_SETUID}"))
}

/// A host that has gone back to a plain server may still have the agent's configuration.
fn server_files() -> Result<Vec<HostFile>> {
    let is_enabled = Path::new("/etc/systemd/system/multi-user.target.wants")
        .join(UNIT)
        .is_symlink();
    if !is_enabled || !Path::new(CONFIG).exists() {
        return Ok(Vec::new());
    }
    let settings = crate::node::existing(CONFIG.as_ref())?.config;
    let mut files = server_package::apparmor_rules(&settings)?;
    files.extend(server_package::freeze(&settings)?);
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drop_in_for_root_gets_the_capability_once() {
        for released in [
            "[Service]\nUser=root\n",
            "[Service]\nAmbientCapabilities=CAP_SETUID\nUser = 0\nAmbientCapabilities=\n[Unit]",
        ] {
            let updated = with_ambient_setuid(released).unwrap();
            assert!(updated.starts_with(released) && updated.ends_with("=CAP_SETUID\n"));
            assert_eq!(with_ambient_setuid(&updated), None);
        }
    }

    #[test]
    fn another_user_does_not_get_it() {
        for text in ["User=shop", "User=root\nUser=shop", "# User=root", ""] {
            assert_eq!(with_ambient_setuid(text), None, "{text}");
        }
    }
}
