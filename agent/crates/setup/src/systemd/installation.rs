//! Gives a host what the Debian package would, so that `--service` needs nothing but the binary.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_os::account::Account;
use basic_os::paths;

use super::host_file::{Content, HostFile, read};
use super::service::{UNIT, USER_DEFAULT, run};
use crate::error::{Result, about, refuse};

const UNIT_TEXT: &str = include_str!("../../deploy/basic-agent.service");
/// The tarball has it there too.
pub(crate) const OWN_UNIT: &str = "/usr/local/lib/systemd/system/basic-agent.service";
pub(crate) const OWN_UNIT_HEADER: &str =
    "# Written by basic-agent. Make changes with `systemctl edit basic-agent`.\n";
const PACKAGED_UNITS: [&str; 2] = [
    "/usr/lib/systemd/system/basic-agent.service",
    "/lib/systemd/system/basic-agent.service",
];
pub(crate) const OWN_BINARY: &str = "/usr/local/bin/basic-agent";
/// Where systemd looks for the program that the unit names, in this order.
const SEARCH_PATH: [&str; 4] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];
pub(crate) const NEEDRESTART_FILE: &str = "/etc/needrestart/conf.d/basic-agent.conf";
const NEEDRESTART_TEXT: &str = "\
# Written by basic-agent. Restarting an agent moves the writer, and restarting all of them at once stops the site.
# After an upgrade, restart them yourself, one at a time.
$nrconf{override_rc}{qr(^basic-agent)} = 0;
";

/// The files that the host lacks.
pub(super) fn missing() -> Result<Vec<HostFile>> {
    let mut files = Vec::new();
    let has_unit =
        run(&["systemctl", "show", "--value", "--property=LoadState", UNIT])? != "not-found";
    match installed_binary() {
        None => files.push(HostFile {
            content: Content::OwnBinary,
            ..HostFile::new(OWN_BINARY, "", "")
        }),
        Some(_) if !has_unit => require_own_binary()?,
        Some(_) => {}
    }
    files.extend((!has_unit).then(own_unit));
    files.extend(needrestart()?);
    Ok(files)
}

/// Fails if the service would run another version than this program.
pub(super) fn require_own_binary() -> Result<()> {
    match installed_binary() {
        Some(path) if !is_own_binary(&path)? => {
            let path = path.display();
            Err(refuse(
                format!("the service would run {path}, which is another version than this program"),
                format!(
                    "run that program instead, or replace it with this one: sudo install NEW {path}"
                ),
            ))
        }
        _ => Ok(()),
    }
}

/// Brings a unit that was written without the package up to date. Fails if it hides the package's.
pub(super) fn refresh_unit() -> Result<Option<HostFile>> {
    if !read(OWN_UNIT)?.is_some_and(|text| text.starts_with(OWN_UNIT_HEADER)) {
        return Ok(None);
    }
    if PACKAGED_UNITS.iter().any(|path| Path::new(path).exists()) {
        let what = format!("{OWN_UNIT} and {OWN_BINARY} take precedence over the package's files");
        let next =
            "delete both, and run `systemctl daemon-reload` and `systemctl reenable basic-agent`";
        return Err(refuse(what, next));
    }
    own_unit().unless_present()
}

/// Ubuntu restarts a service by itself after an unattended upgrade has replaced one of its libraries. The exception is
/// written even where needrestart is not installed yet.
pub(super) fn needrestart() -> Result<Option<HostFile>> {
    if !Path::new("/etc/debian_version").exists() {
        return Ok(None);
    }
    let purpose = "so that an upgrade of the system does not restart the agent";
    HostFile::new(NEEDRESTART_FILE, NEEDRESTART_TEXT, purpose).unless_present()
}

/// Creates the account of an agent that needs no other's files, unless it exists.
pub(crate) fn create_default_user() -> Result<()> {
    if Account::find(USER_DEFAULT)
        .map_err(about("getent".as_ref()))?
        .is_none()
    {
        let home = "--home-dir=/var/lib/basic-agent";
        let shell = "--shell=/usr/sbin/nologin";
        run(&[
            "useradd",
            "--system",
            "--user-group",
            home,
            shell,
            USER_DEFAULT,
        ])?;
    }
    Ok(())
}

fn own_unit() -> HostFile {
    let text = format!("{OWN_UNIT_HEADER}{UNIT_TEXT}");
    HostFile {
        reload: super::service::daemon_reload(),
        ..HostFile::new(OWN_UNIT, text, "the agent's unit")
    }
}

fn installed_binary() -> Option<PathBuf> {
    let candidates = SEARCH_PATH.map(|directory| Path::new(directory).join("basic-agent"));
    candidates.into_iter().find(|path| path.is_file())
}

fn is_own_binary(path: &Path) -> Result<bool> {
    let compare = || {
        let own = basic_os::process::own_binary()?;
        let (ours, theirs) = (own.metadata()?, path.metadata()?);
        let is_same_file = (ours.dev(), ours.ino()) == (theirs.dev(), theirs.ino());
        Ok(is_same_file || ours.len() == theirs.len() && fs::read(own)? == paths::read(path)?)
    };
    compare().map_err(about(path))
}
