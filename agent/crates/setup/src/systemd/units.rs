//! Takes systemd units away from systemd's own start-up.

use std::fs;
use std::path::{Path, PathBuf};

use crate::inspect::names::file_name;
use crate::inspect::process::Process;

use super::service::{self, CONFIG};
use crate::error::{Result, about};
use crate::undo::{Undo, line};

const MYSQL_UNITS: [&str; 5] = [
    "mariadb.socket",
    "mariadb-extra.socket",
    "mariadb.service",
    "mysql.service",
    "mysqld.service",
];

/// A unit's property, which is empty if there is no systemd.
pub(crate) fn property(unit: &str, name: &str) -> String {
    basic_os::unit::property(unit, name).unwrap_or_default()
}

pub(crate) fn exists(unit: &str) -> bool {
    property(unit, "LoadState") == "loaded"
}

/// The name under which a service's processes run, for a short name or an alias.
pub(crate) fn full_name(given: &str) -> String {
    let name = format!("{}.service", given.trim_end_matches(".service"));
    Some(property(&name, "Id"))
        .filter(|id| !id.is_empty())
        .unwrap_or(name)
}

/// The service that has launched a process, unless that cannot be started again or also runs this command.
pub(crate) fn unit_of(process: &Process) -> Option<String> {
    let own = Process::current().and_then(|own| own.unit());
    let unit = process.unit().filter(|unit| Some(unit) != own.as_ref())?;
    // What cron or a login has left in the background stays in their unit.
    let has_launched = match property(&unit, "MainPID").parse().ok()? {
        0 => property(&unit, "Type") == "forking" && unit != "rc-local.service",
        main => process.pid == main || process.ancestors().any(|it| it.pid == main),
    };
    (has_launched && property(&unit, "Transient") == "no").then_some(unit)
}

/// Whether a package or a generator has made the unit with this file, rather than an administrator.
pub(crate) fn is_packaged(fragment: &str) -> bool {
    ["/lib/", "/usr/lib/", "/run/"]
        .iter()
        .any(|tree| fragment.starts_with(tree))
}

pub(crate) fn environment_files(unit: &str) -> Vec<PathBuf> {
    let files = property(unit, "EnvironmentFiles");
    files
        .lines()
        .filter_map(|line| Some(line.rsplit_once(" (")?.0.into()))
        .collect()
}

/// A service, after the sockets that would start it.
pub(crate) fn with_sockets(unit: &str) -> Vec<String> {
    let triggers = property(unit, "TriggeredBy");
    let sockets = triggers
        .split_whitespace()
        .filter(|name| name.ends_with(".socket"));
    sockets.chain([unit]).map(str::to_owned).collect()
}

/// The units that can start a server on a data directory: the one that runs it, and the distribution's.
pub(crate) fn of_server(data_dir: &Path, running: Option<String>) -> Vec<String> {
    let mut units = running.as_deref().map(with_sockets).unwrap_or_default();
    if data_dir == Path::new("/var/lib/mysql") {
        units.splice(..0, MYSQL_UNITS.map(str::to_owned));
    } else if let Some(version) = data_dir
        .parent()
        .filter(|it| it.parent() == Some("/var/lib/postgresql".as_ref()))
    {
        units.push(format!(
            "postgresql@{}-{}.service",
            file_name(version),
            file_name(data_dir)
        ));
    }
    let mut found = Vec::new();
    for id in units
        .iter()
        .filter(|unit| exists(unit))
        .map(|unit| property(unit, "Id"))
    {
        if !found.contains(&id) {
            found.push(id);
        }
    }
    found
}

/// Stops a unit, and keeps it from starting at boot.
pub(crate) fn disable(unit: &str, undo: &mut Undo) -> Result<()> {
    stop(unit, undo)?;
    if service::run(&["systemctl", "is-enabled", "--", unit]).is_ok_and(|state| state == "enabled")
    {
        undo.push(line(&["systemctl", "enable", "--quiet", "--", unit]))?;
        undo.run(&["systemctl", "disable", "--", unit])?;
    }
    Ok(())
}

/// Whether another unit requires a server's. systemd unloads units that are stopped and disabled, so ask before that.
pub(crate) fn is_required(unit: &str, managed: &[String]) -> bool {
    managed.iter().any(|other| depends(other, "Requires", unit))
        || (property(unit, "RequiredBy").split_whitespace())
            .any(|other| !MYSQL_UNITS.contains(&other))
}

/// Whether a unit has another among its dependencies of some kinds.
pub(crate) fn depends(unit: &str, kinds: &str, other: &str) -> bool {
    (property(unit, kinds).split_whitespace()).any(|name| property(name, "Id") == other)
}

/// Stops a unit, and keeps it from starting at all.
pub(crate) fn mask(unit: &str, is_required: bool, undo: &mut Undo) -> Result<()> {
    // A masked unit would be stopped without its own commands.
    stop(unit, undo)?;
    if !is_required && !property(unit, "FragmentPath").starts_with("/etc") {
        // MariaDB's package stops `mysql.service` before an upgrade, and fails if that leads to a mask.
        let names = property(unit, "Names");
        for name in names
            .split_whitespace()
            .filter(|name| *name != unit)
            // An alias that `enable` has made cannot be masked, and follows its unit.
            .filter(|name| !Path::new("/etc/systemd/system").join(name).is_symlink())
            .chain([unit])
        {
            undo.push(line(&["systemctl", "unmask", "--quiet", "--", name]))?;
            undo.run(&["systemctl", "mask", "--", name])?;
        }
        return Ok(());
    }
    // A unit in /etc cannot be masked, and a masked one fails the units that require it. One that is skipped does not.
    let directory = PathBuf::from(format!("/etc/systemd/system/{unit}.d"));
    let drop_in = directory.join("basic-agent.conf");
    undo.push(format!(
        "{}; systemctl daemon-reload",
        line(&["rm", "-f", &drop_in.to_string_lossy()])
    ))?;
    let text = format!("# The agent runs this server.\n[Unit]\nConditionPathExists=!{CONFIG}\n");
    fs::create_dir_all(&directory)
        .and_then(|()| fs::write(&drop_in, text))
        .map_err(about(&drop_in))?;
    undo.run(&["systemctl", "daemon-reload"])
}

fn stop(unit: &str, undo: &mut Undo) -> Result<()> {
    if !matches!(&*property(unit, "ActiveState"), "inactive" | "failed") {
        // Stopping it also stops these.
        let dependents = property(unit, "RequiredBy,BoundBy,ConsistsOf");
        for unit in dependents
            .split_whitespace()
            .filter(|it| property(it, "ActiveState") == "active")
            .chain([unit])
        {
            undo.push(
                format!(
                    "{} 2>/dev/null",
                    line(&["systemctl", "reset-failed", "--", unit])
                ) + "; "
                    + &line(&["systemctl", "start", "--", unit]),
            )?;
        }
        undo.run(&["systemctl", "stop", "--", unit])?;
    }
    Ok(())
}
