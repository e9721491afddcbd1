//! Lets the team's own timers fire on every host, while only the writer runs their services.
//!
//! Each such service gets a drop-in that asks `basic-agent cron-gate`, as cron does. The drop-in is named after the timer, so
//! the drop-ins are also the record of which timers the mirror has enabled.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use basic_os::atomic::directory_of;
use basic_os::host::listing::{entries, matching};
use basic_os::host::names::file_name;
use basic_os::paths::{self, if_present};
use basic_os::unit::systemctl;

use crate::error::{Result, about, run};
use crate::programs::UNIT_DIRECTORY;

pub(crate) const ENABLED: &str = "/etc/systemd/system/timers.target.wants";
/// systemd reads drop-ins here too. It belongs to the host, so a new gate changes no snapshot.
pub(super) const DROP_INS: &str = "/etc/systemd/system.control";
const TEAM_DIRECTORIES: [&str; 3] = [
    UNIT_DIRECTORY,
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
];
const PREFIX: &str = "basic-agent-";
const GATE: &str = "# Written by basic-agent: this service runs only on the cluster's writer.
[Service]
ExecCondition=+/usr/bin/env -i PATH=/usr/local/bin:/usr/bin basic-agent cron-gate
";

/// Each timer with the service that it starts.
pub(crate) type Timers = BTreeMap<String, String>;

/// The enabled timers whose own file and whose service's are the team's. `is_teams` gets the paths of those files.
pub(crate) fn enabled(is_teams: impl Fn(&Path) -> bool) -> Result<Timers> {
    let mut timers = Timers::new();
    for link in entries(ENABLED.as_ref()) {
        let timer = file_name(&link);
        if timer.ends_with(".timer") && is_teams_unit(timer, &is_teams) {
            let service = run(&systemctl(&[
                "show",
                "--property=Unit",
                "--value",
                "--",
                timer,
            ]))?;
            let service = service.trim();
            if service.ends_with(".service") && is_teams_unit(service, &is_teams) {
                timers.insert(timer.to_owned(), service.to_owned());
            }
        }
    }
    Ok(timers)
}

/// The timers whose services have the gate on this host.
pub fn gated() -> BTreeMap<String, String> {
    let pattern = Path::new(DROP_INS).join(format!("*.service.d/{PREFIX}*.timer.conf"));
    let named = |path: &PathBuf| {
        let timer = file_name(path)
            .strip_prefix(PREFIX)?
            .strip_suffix(".conf")?;
        let service = file_name(path.parent()?).strip_suffix(".d")?;
        Some((timer.to_owned(), service.to_owned()))
    };
    matching(&pattern).iter().filter_map(named).collect()
}

/// A standby's side, once it has the units' files: has exactly these of the team's timers enabled.
pub(crate) fn follow(wanted: &Timers) -> Result<()> {
    for timer in gated().keys().filter(|timer| !wanted.contains_key(*timer)) {
        // `systemctl disable` fails for a unit whose file is gone, and `stop` for one that is no longer loaded.
        let link = Path::new(ENABLED).join(timer);
        if_present(fs::remove_file(&link)).map_err(about(&link))?;
        let state = run(&systemctl(&[
            "show",
            "--property=ActiveState",
            "--value",
            "--",
            timer,
        ]))?;
        if state.trim() == "active" {
            run(&systemctl(&["stop", "--", timer]))?;
        }
    }
    set_gates(wanted)?;
    for timer in wanted.keys() {
        if !Path::new(ENABLED).join(timer).is_symlink() {
            run(&systemctl(&["add-wants", "--", "timers.target", timer]))?;
            run(&systemctl(&["start", "--no-block", "--", timer]))?;
        }
    }
    Ok(())
}

/// Gives the gate to the services of exactly these timers.
pub fn set_gates(wanted: &BTreeMap<String, String>) -> Result<()> {
    let present = gated();
    if present == *wanted {
        return Ok(());
    }
    for (timer, service) in wanted {
        let path = drop_in(timer, service);
        paths::create_dir_all(directory_of(&path), 0o755)
            .and_then(|()| paths::write(&path, GATE, 0o644))
            .map_err(about(&path))?;
    }
    for (timer, service) in present
        .iter()
        .filter(|(timer, service)| wanted.get(*timer) != Some(service))
    {
        let path = drop_in(timer, service);
        fs::remove_file(&path).map_err(about(&path))?;
    }
    run(&systemctl(&["daemon-reload"])).map(drop)
}

fn drop_in(timer: &str, service: &str) -> PathBuf {
    Path::new(DROP_INS).join(format!("{service}.d/{PREFIX}{timer}.conf"))
}

/// Whether the team has written a unit. A snapshot has the files in `/usr` only if no package owns them.
pub(super) fn is_teams_unit(unit: &str, is_teams: impl Fn(&Path) -> bool) -> bool {
    let name = file_name_of(unit);
    (TEAM_DIRECTORIES.iter()).any(|directory| is_teams(&Path::new(directory).join(&name)))
}

/// An instance such as `dump@shop.timer` has its template's file.
pub(super) fn file_name_of(unit: &str) -> String {
    match unit.split_once('@').zip(unit.rsplit_once('.')) {
        Some(((template, _), (_, kind))) => format!("{template}@.{kind}"),
        None => unit.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_has_the_file_of_its_template() {
        assert_eq!(file_name_of("dump@shop.db.timer"), "dump@.timer");
        assert_eq!(file_name_of("report.service"), "report.service");
    }
}
