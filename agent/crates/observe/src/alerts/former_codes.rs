//! Upgrade from 0.2.0: its nodes merge, silence and record findings and alerts by their code.
//!
//! Nodes therefore exchange both under the former code, with the kind beside it, and the receiving node restores
//! the kind. So either version lists a problem once, whichever versions report it.

use basic_agent_types::alerts::Alert;
use basic_agent_types::finding::{Finding, Kind};

use super::rules::identity;

/// The code of a kind in 0.2.0. A threshold has none.
pub(super) fn of(kind: &str) -> Option<String> {
    Kind::named(kind).map(|kind| kind.former_code().to_string())
}

pub(super) fn encode_finding(finding: &mut Finding) {
    if let Some(code) = of(&finding.kind) {
        finding.code = code;
    }
}

pub(super) fn decode_finding(finding: &mut Finding) {
    finding.code.clone_from(&finding.kind);
}

pub(super) fn encode_alert(alert: &mut Alert) {
    if let Some(code) = of(&alert.kind) {
        rename(alert, code);
    }
}

pub(super) fn decode_alert(alert: &mut Alert) {
    let kind = alert.kind.clone();
    rename(alert, kind);
}

fn rename(alert: &mut Alert, name: String) {
    alert.id = identity(&name, alert);
    alert.name = name;
}
