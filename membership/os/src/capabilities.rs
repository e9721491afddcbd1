//! Gives up a capability that is meant only for an agent that runs as root.
//!
//! From version 255 on, systemd takes `CAP_SETUID` from a unit that has `User=` and a system call filter, even if the
//! user is root, unless the capability is ambient. So the drop-ins for root make it ambient. If an operator then chooses
//! another user, the agent and every program that it starts could become root.

use std::io;

/// Call it before any thread starts, because Linux keeps capabilities for each thread.
#[cfg(target_os = "linux")]
pub fn drop_setuid_unless_root() -> io::Result<()> {
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let mut sets = capabilities(None)?;
    if !sets.permitted.contains(CapabilitySet::SETUID) {
        return Ok(());
    }
    // The kernel then removes it from the ambient set too.
    for set in [
        &mut sets.effective,
        &mut sets.permitted,
        &mut sets.inheritable,
    ] {
        set.remove(CapabilitySet::SETUID);
    }
    Ok(set_capabilities(None, sets)?)
}

/// Other systems have no capabilities.
#[cfg(not(target_os = "linux"))]
pub fn drop_setuid_unless_root() -> io::Result<()> {
    Ok(())
}
