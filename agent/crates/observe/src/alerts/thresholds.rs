//! Compares metrics with thresholds. It reads the agent's own exposition, so a rule can name any metric.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use basic_agent_config::AlertRule;
use basic_agent_types::finding::{Finding, Severity};

/// The period over which a counter's rate is taken.
const RATE_WINDOW: Duration = Duration::from_secs(60);
pub(super) const RUNBOOK: &str = "basic-agent status";

/// The recent values of counters, by rule, metric and labels.
#[derive(Default)]
pub(super) struct Rates(BTreeMap<String, VecDeque<(Instant, f64)>>);

impl Rates {
    /// A finding for each series beyond a threshold.
    pub(super) fn exceeded(
        &mut self,
        rules: &BTreeMap<String, AlertRule>,
        exposition: &str,
        node: &str,
        now: Instant,
    ) -> Vec<Finding> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut exceeded = Vec::new();
        for (name, rule) in rules {
            for Sample {
                metric,
                labels,
                mut value,
                is_counter,
            } in samples(rule, exposition)
            {
                if is_counter {
                    let key = format!("{name} {metric}{labels}");
                    let mut history = earlier.remove(&key).unwrap_or_default();
                    let oldest = history.front().copied();
                    history.retain(|(time, count)| now - *time < RATE_WINDOW && *count <= value);
                    history.push_back((now, value));
                    self.0.insert(key, history);
                    let Some((time, count)) = oldest else {
                        continue;
                    };
                    value = (value - count).max(0.0) / (now - time).as_secs_f64();
                }
                if rule.above.is_some_and(|limit| value > limit)
                    || rule.below.is_some_and(|limit| value < limit)
                {
                    let (value, unit) = (
                        (value * 1e4).round() / 1e4,
                        if is_counter { " per second" } else { "" },
                    );
                    let fact = format!("{metric}{labels} is {value}{unit}");
                    let mut finding = Finding::named(Severity::Warning, name, fact)
                        .about(node)
                        .cause(condition(rule))
                        .next(RUNBOOK);
                    finding.subject = (!labels.is_empty()).then(|| labels.to_owned());
                    exceeded.push(finding);
                }
            }
        }
        exceeded
    }
}

pub(super) fn condition(rule: &AlertRule) -> String {
    let limits = [("above", rule.above), ("below", rule.below)];
    let limits: Vec<_> = limits
        .into_iter()
        .filter_map(|(side, limit)| Some(format!("{side} {}", limit?)))
        .collect();
    format!(
        "{} is {}",
        rule.metric.as_deref().unwrap_or_default(),
        limits.join(" or ")
    )
}

pub(super) struct Sample<'a> {
    metric: &'a str,
    /// With their braces.
    labels: &'a str,
    value: f64,
    is_counter: bool,
}

/// The series that a rule selects.
pub(super) fn samples<'a>(
    rule: &'a AlertRule,
    exposition: &'a str,
) -> impl Iterator<Item = Sample<'a>> {
    let mut is_counter = false;
    exposition.lines().filter_map(move |line| {
        let metric = rule.metric.as_deref()?;
        let (series, value) = line.rsplit_once(' ')?;
        if series.starts_with("# TYPE ") {
            is_counter = matches!(value, "counter" | "histogram");
        }
        let labels = series
            .strip_prefix(metric)
            .or_else(|| series.strip_prefix("basic_agent_")?.strip_prefix(metric))?;
        let has = |(name, value)| {
            ['{', ',']
                .iter()
                .any(|before| labels.contains(&format!("{before}{name}={value:?}")))
        };
        let selected =
            (labels.is_empty() || labels.starts_with('{')) && rule.labels.iter().all(has);
        selected.then_some(Sample {
            metric,
            labels: labels.trim_start_matches("{}"),
            value: value.parse().ok()?,
            is_counter,
        })
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn a_counter_is_selected_by_name_and_label_and_compared_by_rate(label in "[ -~]{0,12}", increase in 0..40_u32) {
            let rule = AlertRule {
                metric: Some("a_total".into()),
                labels: [("k".into(), label.clone())].into(),
                above: Some(2.0),
                below: None,
                fire_after: None,
                severity: None,
                enabled: true,
            };
            let (rules, mut rates, start) = ([("r".into(), rule)].into(), Rates::default(), Instant::now());
            let counts = [(0, 100), (10, 100 + increase)].map(|(second, count)| {
                let lines = ["a_total{k", "a_total{kk", "a_totals{k"]
                    .map(|start| format!("basic_agent_{start}={label:?}}} {count}\n"));
                let text = format!("# TYPE basic_agent_a_total counter\n{}", lines.concat());
                rates.exceeded(&rules, &text, "n1", start + Duration::from_secs(second)).len()
            });
            prop_assert_eq!(counts, [0, usize::from(increase > 20)]);
        }
    }
}
