//! Turns the mirror on for a service, and says what it copies.

use basic_agent_mirror::system::{apt, cron};

use super::decisions::Plan;
use super::{Origin, Request};
use crate::node::NewNode;

/// Whether the cluster has the mirror, or is going to.
pub(super) fn is_expected(plan: &Plan, request: &Request) -> bool {
    let of_cluster = plan.settings.get("app").and_then(|app| app.get("mirror"));
    match request.value("app.mirror") {
        _ if !request.is_service => false,
        Some(given) => given == "true",
        None if matches!(request.origin, Origin::App) => true,
        None => of_cluster.and_then(toml_edit::Item::as_bool) == Some(true),
    }
}

/// Whether the mirror will copy the crontabs, and let only the writer run their lines.
pub(super) fn takes_crontabs(plan: &Plan, request: &Request) -> bool {
    is_expected(plan, request) && apt::is_present() && cron::is_supported()
}

/// Returns whether it has changed the plan's settings.
pub(super) fn decide(plan: &mut Plan, request: &Request, node: &NewNode) -> bool {
    if !is_expected(plan, request) {
        return false;
    }
    let is_new = node.settings.lacks_mirror();
    if is_new {
        plan.set("app", "mirror", true);
    }
    if is_new || node.settings.mirror {
        describe(plan, request);
    } else {
        plan.note("the mirror stays off, so code, settings and crontab lines stay on their host. It needs an app that the agent runs, and no service on a node without the app");
    }
    is_new
}

fn describe(plan: &mut Plan, request: &Request) {
    let what = if apt::is_present() {
        "the whole server, with its packages, and its logins with their passwords and keys"
    } else {
        "the app's code and settings"
    };
    let consequence = match request.origin {
        Origin::App | Origin::Backup(_) => {
            "a new host keeps its own name, network, kernel and logins"
        }
        Origin::Cluster(_) => {
            "the writer's files replace this host's, which are saved; it keeps its own name, network, kernel and logins"
        }
    };
    plan.found("mirror", what, consequence);
    if takes_crontabs(plan, request) {
        plan.found(
            "cron",
            "the lines of all crontabs, on the writer",
            format!(
                "a line in {} will ask the agent before each command",
                cron::PAM_FILE
            ),
        );
    }
}
