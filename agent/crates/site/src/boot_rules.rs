//! Loads the table of passthrough at boot, before the web server listens. Everything here blocks.
//!
//! Until the agent listens, the table refuses the visitors. Without it, the web server would serve them files that the cluster
//! has since deleted, and no response would be held.

use std::path::{Path, PathBuf};
use std::{fs, io};

use basic_os::atomic::directory_of;
use basic_os::paths::{self, if_present};

/// systemd reads units here too. The directory belongs to the host, so the mirror does not copy it.
const DIRECTORY: &str = "/etc/systemd/system.control";
const UNIT: &str = "basic-agent-ports.service";
const SCRIPT: &str = "basic-agent-ports.nft";
const LINK: &str = "multi-user.target.wants/basic-agent-ports.service";

/// Has the next boot load `script` with the program `nft`.
pub(crate) fn install(nft: &str, script: &str) -> io::Result<()> {
    // A firewall's unit flushes all tables when it starts. Servers start after `network.target`, which follows this one.
    let unit = format!(
        "# Written by basic-agent. `basic-agent uninstall` removes it.
[Unit]
Description=Basic Agent: refuse the site's visitors until the agent runs
DefaultDependencies=no
ConditionPathExists=/etc/basic-agent/basic-agent.toml
After=local-fs.target nftables.service
Before=network-pre.target basic-agent.service
Wants=network-pre.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart={nft} --file {DIRECTORY}/{SCRIPT}
"
    );
    let link = file(LINK);
    paths::create_dir_all(directory_of(&link), 0o755)?;
    for (name, text) in [(SCRIPT, script), (UNIT, &unit)] {
        if if_present(fs::read_to_string(file(name)))?.as_deref() != Some(text) {
            basic_os::host::units::write_file(&file(name), text)?;
        }
    }
    if !link.is_symlink() {
        std::os::unix::fs::symlink(file(UNIT), link)?;
    }
    Ok(())
}

pub(crate) fn is_installed() -> io::Result<bool> {
    file(SCRIPT).try_exists()
}

pub(crate) fn remove() -> io::Result<()> {
    for name in [LINK, UNIT, SCRIPT] {
        if_present(fs::remove_file(file(name)))?;
    }
    Ok(())
}

fn file(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(name)
}
