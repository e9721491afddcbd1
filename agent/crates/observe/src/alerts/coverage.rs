//! Lists what is monitored. The findings' descriptions come from the manual, so the two cannot differ.

use basic_agent_api_types::alerts::AlertRuleStatus;
use basic_agent_config::AlertsConfig;

use super::thresholds;

const RUNBOOK: &str = include_str!("../../runbook.md");

pub(super) fn rules(config: &AlertsConfig, exposition: &str) -> Vec<AlertRuleStatus> {
    let status = |name: &str, condition, runbook: &str| {
        let rule = config.rules.get(name);
        let duration = rule
            .and_then(|rule| rule.fire_after)
            .unwrap_or(config.fire_after);
        AlertRuleStatus {
            name: name.to_owned(),
            condition,
            duration: humantime::format_duration(duration).to_string(),
            enabled: rule.is_none_or(|rule| rule.enabled),
            runbook: runbook.to_owned(),
        }
    };
    let thresholds = config
        .rules
        .iter()
        .filter(|(_, rule)| rule.metric.is_some())
        .map(|(name, rule)| {
            let series = thresholds::samples(rule, exposition).count();
            status(
                name,
                format!("{} ({series} series)", thresholds::condition(rule)),
                thresholds::RUNBOOK,
            )
        });
    rows()
        .map(|(name, condition, command)| status(name, condition.to_owned(), command))
        .chain(thresholds)
        .collect()
}

/// The code, condition and command in each row of the runbook.
fn rows() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    RUNBOOK.lines().filter_map(|line| {
        let mut cells = line
            .strip_prefix("| `")?
            .split('|')
            .map(|cell| cell.trim_matches([' ', '`']));
        Some((cells.next()?, cells.next()?, cells.next()?))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use basic_agent_api_types::finding::Code;
    use utoipa::PartialSchema as _;

    #[test]
    fn the_runbook_has_a_row_for_every_finding() {
        let schema = serde_json::json!(Code::schema());
        let codes: BTreeSet<_> = schema["enum"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|code| code.as_str())
            .collect();
        let rows: BTreeSet<_> = super::rows().map(|row| row.0).chain(["unknown"]).collect();
        assert_eq!(&codes ^ &rows, BTreeSet::new(), "update docs/runbook.md");
    }
}
