//! Links to other clusters.

use basic_agent_api::{self as api, Features};

use super::Context;

/// The links themselves are opened before the proxy, so that a standby never accepts a write.
pub(super) fn start(context: &Context<'_>, features: &mut Features) {
    let (links, monitor) = (context.links, context.monitor.clone());
    links.count_errors_with(move || {
        let findings = monitor.findings();
        findings.iter().filter(|finding| finding.is_error()).count()
    });
    features.routes.push(api::links::routes(links.clone()));
    features.monitored.push(links.clone());
}
