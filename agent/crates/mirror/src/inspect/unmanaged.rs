//! Names the units, crontab lines and services of the app that run outside the agent.

use std::collections::BTreeSet;

use basic_agent_config::Config;
use basic_agent_types::finding::{Finding, Kind};

use super::crontab::Line;
use super::marks::{Evidence, Marks, runs_in_project};
use super::neighbors::Neighbor;
use super::units::Unit;
use basic_agent_cluster::advice::configure;
use basic_os::host::units::property;

const CAUSE: &str =
    "it runs on each host that has it, whichever is the writer, and does not move in a failover";

/// The evidence about a crontab line of a host with a Compose project.
pub const IN_PROJECT: &str = "it runs a command in a container of the project, which may not run while this host is a standby";

/// The setting that lets the agent run a unit.
pub fn advice_for_unit(unit: &str) -> String {
    let stem = unit.rsplit_once('.').map_or(unit, |(stem, _)| stem);
    let name = stem.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
    format!(
        "run {}",
        configure("--set", &format!("services.{name}.unit={unit}"))
    )
}

/// The command that replicates a directory.
pub(crate) fn advice_for_directory(path: &std::path::Path) -> String {
    let command = configure("--add", &format!("app.directories={}", path.display()));
    format!("add it to [app] directories with {command}")
}

/// The setting that replaces a crontab line. cron's search path lacks the directory of an agent without a package.
pub const ADVICE_FOR_LINE: &str = "replace it with [jobs.NAME], by `sudo basic-agent configure --set jobs.NAME.command=PROGRAM --set jobs.NAME.schedule=SCHEDULE`, or begin its command with `PATH=$PATH:/usr/local/bin basic-agent database writer --check &&`";

/// The setting that lets the agent run a program that was started by hand.
pub const ADVICE_FOR_PROCESS: &str = "stop it, and add [services.NAME] with `sudo basic-agent configure --set services.NAME.command=PROGRAM`, or with a systemd unit as services.NAME.unit";

/// Only certain evidence counts, because nobody confirms this list.
pub(crate) fn findings(
    settings: &Config,
    marks: &Marks,
    units: &[Unit],
    lines: &[Line],
    neighbors: &[&Neighbor],
) -> Vec<Finding> {
    let mut managed = settings.units();
    managed.extend(
        settings
            .stores
            .values()
            .flat_map(|store| store.unit.as_deref()),
    );
    let mut findings = Vec::new();
    for unit in units.iter().filter(|unit| !managed.contains(&&*unit.name)) {
        let neighbor = neighbors
            .iter()
            .find(|neighbor| neighbor.unit.as_ref() == Some(&unit.name));
        let why = match (marks.weigh_unit(unit), neighbor) {
            (Some(Evidence::Certain(why)), _) => why,
            (_, Some(neighbor)) => neighbor.why(),
            _ => continue,
        };
        // The agent starts a timer's service itself, while the timer stays inactive.
        let mut timers = managed.iter().filter(|name| name.ends_with(".timer"));
        if timers.any(|timer| property(timer, "Unit") == unit.name) {
            continue;
        }
        let finding = outside(format!("the app's unit {}", unit.name)).subject(&unit.name);
        findings.push(finding.evidence(why).next(advice_for_unit(&unit.name)));
    }
    let mut files = BTreeSet::new();
    for line in lines {
        let of_project = (settings.compose.as_ref())
            .filter(|project| runs_in_project(&line.mentions(), project))
            .map(|_| Evidence::Certain(IN_PROJECT.to_owned()));
        if let Some(Evidence::Certain(why)) = of_project.or_else(|| marks.weigh_line(line))
            && files.insert(&line.file)
        {
            let finding = outside(format!("the app's crontab line {}", line.place()));
            findings.push(
                finding
                    .subject(line.file.display())
                    .evidence(why)
                    .next(ADVICE_FOR_LINE),
            );
        }
    }
    for neighbor in neighbors.iter().filter(|neighbor| neighbor.unit.is_none()) {
        let main = &neighbor.app.main;
        let is_launched = main
            .ancestors()
            .any(|ancestor| ancestor.name == "basic-agent");
        if let Some(address) = neighbor.listens_at.as_ref().filter(|_| !is_launched) {
            let finding =
                outside(format!("the app's service at {address}, {main},")).subject(address);
            findings.push(finding.evidence(neighbor.why()).next(ADVICE_FOR_PROCESS));
        }
    }
    findings
}

pub(super) fn outside(what: String) -> Finding {
    Finding::warning(
        Kind::TaskUnmanaged,
        format!("{what} runs outside the agent"),
    )
    .cause(CAUSE)
}
