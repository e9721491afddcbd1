//! Lets every host have the server's crontabs, while only the writer runs their lines.
//!
//! Debian's cron asks PAM before it starts a command. One line in its PAM file, the *gate*, passes that question on to
//! `basic-agent cron-gate`. The daemon itself runs on every host and is never stopped, so a handover or a deployment ends no
//! command that has begun. Without an agent the gate stays closed.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use basic_os::atomic;
use basic_os::host::files::{self, PathFacts as _};
use basic_os::unit::systemctl;

use crate::error::{Result, about, run};

pub const PAM_FILE: &str = "/etc/pam.d/cron";
/// A snapshot has these only if its hosts have the gate.
const CRONTABS: [&str; 7] = [
    "/etc/anacrontab",
    "/etc/cron.allow",
    "/etc/cron.d",
    "/etc/cron.deny",
    "/etc/cron.hourly",
    "/etc/crontab",
    "/var/spool/cron/crontabs",
];
/// Where anacron is installed, its own timer runs these, and does not ask PAM.
const ANACRONS: [&str; 4] = [
    "/etc/cron.daily",
    "/etc/cron.monthly",
    "/etc/cron.weekly",
    "/etc/cron.yearly",
];
pub(crate) const UNIT: &str = "cron.service";
pub const GATE: &str =
    "# Written by basic-agent: cron starts commands only on the cluster's writer.
account requisite pam_exec.so quiet /usr/bin/env PATH=/usr/local/bin:/usr/bin basic-agent cron-gate
";

/// Whether this host has a cron that can get the gate.
pub fn is_supported() -> bool {
    Path::new(PAM_FILE).is_present() && Path::new("/usr/sbin/cron").is_present()
}

pub fn has_gate() -> bool {
    files::text(PAM_FILE.as_ref(), str::to_owned).contains(GATE)
}

/// Whether this host's cron runs, or would after a boot.
pub(crate) fn is_used() -> bool {
    let link = Path::new("/etc/systemd/system/multi-user.target.wants").join(UNIT);
    let invocation = Path::new("/run/systemd/units").join(format!("invocation:{UNIT}"));
    is_supported() && (link.is_symlink() || invocation.is_symlink())
}

/// Whether a path is a crontab or one of cron's scripts, or is in a directory of those.
pub(crate) fn has_path(path: &Path) -> bool {
    CRONTABS
        .iter()
        .chain(&ANACRONS)
        .any(|own| path.starts_with(own))
}

/// The paths that stay this host's own. `is_used` says whether the server uses cron.
pub(crate) fn hosts_own(is_used: bool) -> impl Iterator<Item = &'static Path> {
    let is_gated = is_used && is_supported();
    let has_anacron = Path::new("/usr/sbin/anacron").is_present();
    let crontabs = CRONTABS.iter().filter(move |_| !is_gated);
    let scripts = ANACRONS.iter().filter(move |_| !is_gated || has_anacron);
    crontabs.chain(scripts).map(Path::new)
}

/// Call this before the host gets a crontab of the server. It also starts the daemon, which the mirror's apt leaves off.
pub(crate) fn add_gate() -> Result<()> {
    if !is_supported() {
        return Ok(());
    } else if !has_gate() {
        rewrite(|text| format!("{GATE}{text}"))?;
    }
    if !is_used() {
        run(&systemctl(&["enable", "--now", "--no-block", UNIT]))?;
    }
    Ok(())
}

/// Makes this host's cron a plain one again.
pub fn remove_gate() -> Result<()> {
    if has_gate() {
        rewrite(|text| text.replace(GATE, ""))?;
    }
    Ok(())
}

fn rewrite(change: impl FnOnce(&str) -> String) -> Result<()> {
    let path = Path::new(PAM_FILE);
    let rewrite = || {
        let mut draft = atomic::draft(&path.with_file_name(".basic-agent"))?;
        draft.write_all(change(&fs::read_to_string(path)?).as_bytes())?;
        draft
            .as_file()
            .set_permissions(fs::Permissions::from_mode(0o644))?;
        atomic::persist(draft, path)
    };
    rewrite().map_err(about(path))
}
