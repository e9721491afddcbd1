//! Starts a scratch database server in the agent's own unit, before the real server stops.
//!
//! That finds what no list of platforms foresees, such as a capability that systemd drops, or an AppArmor profile that
//! admits no copy. A drop-in below /run gives the unit another command for the moment, and leaves its sandbox as it is.

use std::path::Path;
use std::time::SystemTime;

use basic_os::atomic::directory_of;

use super::failure;
use super::service::{self, CONFIG, UNIT, daemon_reload};
use crate::error::{Error, Result, about};
use crate::host::{Access, DirectoryOwner, Host, Verb};

/// It sorts after the operator's own drop-ins.
const DROP_IN: &str = "/run/systemd/system/basic-agent.service.d/zz-trial.conf";
/// `ExecStopPost=` must go, because it kills the app.
const OVERRIDES: &str = "[Service]\nType=oneshot\nRestart=no\nTimeoutStartSec=300\n\
    ExecStartPre=\nExecStartPost=\nExecStop=\nExecStopPost=\nExecStart=\n";

pub(crate) fn run(host: &mut dyn Host) -> Result<()> {
    let own = std::env::current_exe().map_err(about("/proc/self/exe".as_ref()))?;
    let text = format!(
        "{OVERRIDES}ExecStart={} try-server {CONFIG}\n",
        service::quoted(&own)?
    );
    host.create_directory(directory_of(DROP_IN.as_ref()), DirectoryOwner::Public)?;
    host.write(DROP_IN.as_ref(), text.as_bytes(), Access::PUBLIC)?;
    host.reload(&daemon_reload())?;
    let began = SystemTime::now();
    if let Err(error) = host.control(Verb::Start, &[UNIT]) {
        let cause = failure::check(began).err().unwrap_or(error);
        return Err(Error::Failed(format!(
            "the agent could not run a scratch database server, so the real one was not stopped: {cause}"
        )));
    }
    clean_up(host)
}

/// Ends the trial, however far it has got.
pub(crate) fn clean_up(host: &mut dyn Host) -> Result<()> {
    let path = Path::new(DROP_IN);
    if host.look(path)?.is_none() {
        return Ok(());
    }
    host.control(Verb::Stop, &[UNIT])?;
    // This fails for a unit that is not loaded any more, which is not listed as failed either.
    let _ = host.reload(&["systemctl", "reset-failed", UNIT].map(str::to_owned));
    host.remove(path)?;
    host.remove(directory_of(path))?;
    host.reload(&daemon_reload())
}
