//! Makes a plan from one snapshot of the host, and decides what its unknown facts mean for that plan.

#[cfg(test)]
mod tests;

use basic_agent_config::{Config, SET};
use basic_os::host::facts::{Purpose, Snapshot, Unknown};
use basic_os::host::redact;
use serde::{Deserialize, Serialize};

use super::{Origin, Request};
use crate::error::{Error, Refusal, Result};
use crate::node::{flag, quoted};
use crate::systemd::service;

/// One cause often makes many facts unknown, so only this many are named.
const NAMED_MAX: usize = 3;

/// What `doctor --snapshot` saves. It holds no secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    version: String,
    /// The arguments of `--set` that say where the app is.
    settings: Vec<String>,
    /// What `init --detect --service` finds with these facts, or its refusal.
    pub plan: Vec<String>,
    facts: Snapshot,
}

/// Runs `decide` on one snapshot. Its result must not be used before [`judge`] has seen that.
pub(crate) fn take<T>(decide: impl FnOnce() -> T) -> (T, Snapshot) {
    Snapshot::record(Purpose::Plan, decide)
}

/// Refuses a plan that lacks a fact. If this user may not see that fact, or the operator has dismissed it, it returns a
/// warning instead. No IO.
pub(crate) fn judge(
    facts: &Snapshot,
    is_dismissed: &dyn Fn(&str) -> bool,
) -> Result<Option<String>> {
    let subject = |unknown: &Unknown| format!("unknown:{}", unknown.subject);
    let is_accepted = |it: &Unknown| it.is_denied || is_dismissed(&subject(it));
    let (accepted, failed): (Vec<_>, Vec<_>) = facts.unknown().into_iter().partition(is_accepted);
    let refusal = |unknown: &Unknown| {
        Refusal::new(
            format!("the plan could lack a part of the app, because {unknown}"),
            format!(
                "correct that, and repeat the command. If it has nothing to do with the app, add {} to [app] dismiss",
                quoted(subject(unknown).as_ref())
            ),
        )
    };
    if !failed.is_empty() {
        return Err(Error::from_refusals(
            failed.iter().take(NAMED_MAX).map(refusal).collect(),
        ));
    }
    let mut named = Vec::from_iter(accepted.iter().take(NAMED_MAX).map(Unknown::to_string));
    if accepted.len() > NAMED_MAX {
        named.push(format!("and {} more", accepted.len() - NAMED_MAX));
    }
    Ok((!named.is_empty()).then(|| {
        format!(
            "the plan lacks whatever the app has in these places: {}",
            named.join("; ")
        )
    }))
}

impl Report {
    /// Examines the app that the settings name. It changes nothing.
    pub fn of_host(settings: &Config) -> Result<Self> {
        let headers = settings.app.probe_options().headers;
        let host = headers
            .get(http::header::HOST)
            .and_then(|it| it.to_str().ok());
        let mut given = vec![format!("app.url={}", settings.app.url)];
        given.extend(host.map(|it| format!("app.probe_host={it}")));
        given.extend(
            settings
                .process
                .unit
                .iter()
                .map(|it| format!("app.unit={it}")),
        );
        let (described, facts) = Snapshot::record(Purpose::Report, || describe(&given));
        let plan = conclude(described, &facts).unwrap_or_else(|error| vec![error.with_causes()]);
        let report = Self {
            version: basic_os::version::current().to_owned(),
            settings: given,
            plan,
            facts,
        };
        let document = serde_json::to_value(report).map(redact::tokens);
        document
            .and_then(serde_json::from_value)
            .map_err(|it| Error::Other(Box::new(it)))
    }
}

fn describe(settings: &[String]) -> Result<Vec<String>> {
    // No agent has run with this directory, even on a host that is a node already.
    let data_dir = flag("--data-dir", format_args!("{}/snapshot", service::DATA_DIR));
    let request = Request {
        file: service::CONFIG.into(),
        flags: settings
            .iter()
            .map(|it| flag(SET, it))
            .chain([data_dir])
            .collect(),
        is_service: true,
        is_public: false,
        is_confirmed: true,
        checks: false,
        origin: Origin::App,
        contact: None,
        kept: None,
    };
    let (mut plan, node) = super::decide(&request)?;
    let obstacles = std::mem::take(&mut plan.obstacles).check();
    super::inventory::describe(&request, &mut plan, &node);
    let mut lines = plan.lines();
    lines.extend(obstacles.err().map(|it| format!("refused: {it}")));
    Ok(lines)
}

fn conclude(described: Result<Vec<String>>, facts: &Snapshot) -> Result<Vec<String>> {
    let warning = judge(facts, &|_| false)?;
    Ok(described?
        .into_iter()
        .chain(warning.map(|it| format!("note: {it}")))
        .collect())
}
