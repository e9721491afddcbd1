//! Lets the agent decide where a user's own systemd runs, if that runs the app.
//!
//! Such a unit cannot be disabled. logind starts it at boot and at each login, and without lingering stops it at the logout.

use std::path::Path;

use basic_agent_config::Config;
use basic_os::host::units::{full_name, is_user_manager};

use super::host_file::HostFile;
use super::service::daemon_reload;
use crate::error::Result;

const LINGERING_USERS: &str = "/var/lib/systemd/linger";
const GATE: &str = "# Written by basic-agent: the app starts only on a host that may run it.
[Service]
ExecCondition=+/usr/bin/env -i PATH=/usr/local/bin:/usr/bin basic-agent cron-gate --app
";
/// PAM sets this variable only on a host that has `libpam-systemd`.
const RUNTIME_DIRECTORY: &str = "[Service]\nEnvironment=XDG_RUNTIME_DIR=/run/user/%i\n";

/// The files that this host lacks to run it without a login. They stay after `uninstall`, because the plain server needs them too.
pub(super) fn files(settings: &Config) -> Result<Vec<HostFile>> {
    let Some(unit) = unit_of(settings) else {
        return Ok(Vec::new());
    };
    let runtime = drop_in(
        &unit,
        "basic-agent-runtime.conf",
        RUNTIME_DIRECTORY,
        "so that it starts without a login",
    );
    let lingering = settings.process.user.iter().map(|user| {
        HostFile::new(
            Path::new(LINGERING_USERS).join(user),
            "",
            "so that a logout does not stop the app",
        )
    });
    let files = lingering.chain([runtime]).map(|file| HostFile {
        is_nodes: true,
        ..file
    });
    files
        .filter_map(|file| file.unless_present().transpose())
        .collect()
}

/// The drop-in that lets it start only where the app runs, unless the host has that.
pub(super) fn gate(settings: &Config) -> Result<Option<HostFile>> {
    let Some(unit) = unit_of(settings) else {
        return Ok(None);
    };
    drop_in(
        &unit,
        "basic-agent-app.conf",
        GATE,
        "so that no boot or login starts the app on a standby",
    )
    .unless_present()
}

fn unit_of(settings: &Config) -> Option<String> {
    let unit = settings.process.unit.as_deref().map(full_name);
    unit.filter(|unit| is_user_manager(unit))
}

fn drop_in(unit: &str, name: &str, text: &str, purpose: &str) -> HostFile {
    HostFile {
        reload: daemon_reload(),
        ..HostFile::new(
            format!("/etc/systemd/system/{unit}.d/{name}"),
            text,
            purpose,
        )
    }
}
