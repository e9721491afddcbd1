//! Lists what is monitored. The findings' descriptions come from the manual, so the two cannot differ.

use basic_agent_config::AlertsConfig;
use basic_agent_types::alerts::AlertRuleStatus;
use basic_agent_types::finding::Kind;

use super::rules::Rule;
use super::thresholds;

const RUNBOOK: &str = include_str!("../../runbook.md");

pub(super) fn rules(config: &AlertsConfig, exposition: &str) -> Vec<AlertRuleStatus> {
    let status = |name: &str, rule: Rule, condition, runbook: &str| AlertRuleStatus {
        name: name.to_owned(),
        condition,
        duration: humantime::format_duration(rule.fire_after).to_string(),
        enabled: rule.enabled,
        runbook: runbook.to_owned(),
    };
    let thresholds = config
        .rules
        .iter()
        .filter(|(_, rule)| rule.metric.is_some())
        .map(|(name, rule)| {
            let series = thresholds::samples(rule, exposition).count();
            status(
                name,
                Rule::of_threshold(config, name),
                format!("{} ({series} series)", thresholds::condition(rule)),
                thresholds::RUNBOOK,
            )
        });
    let findings = rows().map(|row| {
        let name = row.kind.to_string();
        status(
            &name,
            Rule::of_kind(config, &name),
            row.condition.to_owned(),
            row.command,
        )
    });
    findings.chain(thresholds).collect()
}

struct Row {
    kind: Kind,
    condition: &'static str,
    command: &'static str,
}

/// The rows of the runbook that begin with a kind.
fn rows() -> impl Iterator<Item = Row> {
    RUNBOOK.lines().filter_map(|line| {
        let mut cells = line
            .strip_prefix('|')?
            .split('|')
            .map(|cell| cell.trim_matches([' ', '`', '↳']));
        Some(Row {
            kind: Kind::named(cells.next()?)?,
            condition: cells.next()?,
            command: cells.next()?,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runbook_has_one_row_with_a_command_for_every_kind() {
        for &kind in Kind::ALL {
            let own = Vec::from_iter(rows().filter(|row| row.kind == kind));
            assert_eq!(own.len(), 1, "{kind} needs one row in docs/runbook.md");
            assert!(own[0].command.starts_with("basic-agent "), "{kind}");
        }
        assert_eq!(RUNBOOK.matches("| `basic-agent ").count(), Kind::ALL.len());
    }

    #[test]
    fn the_runbook_lists_the_kinds_of_a_group_below_it() {
        let mut heading = None;
        for Row { kind, .. } in rows() {
            if RUNBOOK.contains(&format!("| ↳`{kind}` |")) {
                assert_eq!(kind.group(), heading, "{kind}");
            } else {
                assert!(kind.group().is_none_or(|group| group == kind), "{kind}");
                heading = Some(kind);
            }
        }
    }
}
