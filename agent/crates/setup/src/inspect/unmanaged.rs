//! Names the units, crontab lines and services of the app that run outside the agent.

use std::collections::BTreeSet;

use basic_agent_api_types::finding::{Code, Finding};
use basic_agent_config::Settings;

use super::crontab::Line;
use super::marks::{Evidence, Marks};
use super::neighbors::Neighbor;
use super::units::Unit;
use crate::systemd::units::property;

/// It tells these findings from the inspection's others.
pub(super) const CAUSE: &str =
    "it runs on each host that has it, whichever is the writer, and does not move in a failover";

/// The setting that lets the agent run a unit.
pub(crate) fn advice_for_unit(unit: &str) -> String {
    format!("disable it, and add [services.NAME] unit = {unit:?} on every node")
}

/// The setting that replaces a crontab line. cron's search path lacks the directory of an agent without a package.
pub(crate) const ADVICE_FOR_LINE: &str = "replace it with [jobs.NAME] command and schedule on every node, or begin its command with `PATH=$PATH:/usr/local/bin basic-agent database writer --check &&`";

/// The setting that lets the agent run a program that was started by hand.
pub(crate) const ADVICE_FOR_PROCESS: &str = "stop it, and add [services.NAME] command, or a systemd unit and [services.NAME] unit, on every node";

/// Only certain evidence counts, because nobody confirms this list.
pub(super) fn findings(
    settings: &Settings,
    marks: &Marks,
    units: &[Unit],
    lines: &[Line],
    neighbors: &[&Neighbor],
) -> Vec<Finding> {
    let managed = settings.units();
    let mut findings = Vec::new();
    for unit in units.iter().filter(|it| !managed.contains(&&*it.name)) {
        let neighbor = neighbors
            .iter()
            .find(|it| it.unit.as_ref() == Some(&unit.name));
        let why = match (marks.weigh_unit(unit), neighbor) {
            (Some(Evidence::Certain(why)), _) => why,
            (_, Some(neighbor)) => neighbor.why(),
            _ => continue,
        };
        // The agent starts a timer's service itself, while the timer stays inactive.
        let mut timers = managed.iter().filter(|it| it.ends_with(".timer"));
        if timers.any(|timer| property(timer, "Unit") == unit.name) {
            continue;
        }
        let finding = outside(format!("the app's unit {}", unit.name)).subject(&unit.name);
        findings.push(finding.evidence(why).next(advice_for_unit(&unit.name)));
    }
    let mut files = BTreeSet::new();
    for line in lines {
        if let Some(Evidence::Certain(why)) = marks.weigh_line(line)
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
    for neighbor in neighbors.iter().filter(|it| it.unit.is_none()) {
        let main = &neighbor.app.main;
        let is_launched = main.ancestors().any(|it| it.name == "basic-agent");
        if let Some(address) = neighbor.listens_at.as_ref().filter(|_| !is_launched) {
            let finding =
                outside(format!("the app's service at {address}, {main},")).subject(address);
            findings.push(finding.evidence(neighbor.why()).next(ADVICE_FOR_PROCESS));
        }
    }
    findings
}

pub(super) fn outside(what: String) -> Finding {
    Finding::warning(Code::DataDiffers, format!("{what} runs outside the agent")).cause(CAUSE)
}
