//! Looks for state of the app that no setting covers.

use basic_agent_config::Config;
use basic_agent_mirror::coverage::{Inspector, is_dismissed};
use basic_agent_mirror::inspect::app::Hidden;
use basic_agent_types::finding::Finding;

use super::report::Check;
use super::{Subject, blocking};

const NAME: &str = "app's state";

/// Inspects the app with this user's permissions. A running agent also remembers what it has seen earlier.
pub(super) async fn examine(subject: &Subject, settings: &Config) -> Vec<Check> {
    if subject.config.node.is_witness() {
        return Vec::new();
    }
    let mut inspector = Inspector::of(settings.clone());
    let own = blocking(move || inspector.inspect()).await;
    let reported = subject
        .own_agent()
        .and_then(|agent| agent.inspection.clone());
    let reported = reported.unwrap_or_default();
    let mut findings = reported.findings;
    match own {
        Ok(own) => {
            let is_new = |finding: &Finding| {
                !is_dismissed(finding, &settings.dismiss)
                    && !(findings.iter().chain(&reported.dismissed))
                        .any(|known| known.subject == finding.subject)
            };
            let new = Vec::from_iter(own.into_iter().filter(is_new));
            findings.extend(new);
        }
        Err(_) if reported.at.is_some() && reported.skipped.is_none() => {}
        // The agent also finds the app's units and crontab lines on a standby.
        Err(_) if !findings.is_empty() => {}
        // The check of the app reports that, unless this is a standby.
        Err(Hidden::NotRunning) => return Vec::new(),
        Err(hidden) => {
            let remedy = hidden
                .remedy()
                .map(|remedy| format!("; {remedy}"))
                .unwrap_or_default();
            return vec![Check::unknown(
                NAME,
                format!("the app cannot be inspected: {hidden}{remedy}"),
            )];
        }
    }
    if findings.is_empty() {
        let basis = reported.basis.unwrap_or_else(|| {
            "only the app's own directories were searched, because no agent watches it".to_owned()
        });
        let text =
            format!("no file or connection was seen that the settings do not cover; {basis}");
        return vec![Check::ok(NAME, text)];
    }
    let check = |it: Finding| Check::warning(NAME, it.fact, it.next).seen(it.evidence);
    findings.into_iter().map(check).collect()
}
