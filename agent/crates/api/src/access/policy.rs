//! Who may call each route. A route that is not listed needs a cluster-wide admin.
//!
//! Paths are compared as sent, without decoding, exactly as the router compares them.

use basic_agent_types::access::Role::{self, Admin, Read, Write};
use hyper::Method;
use serde_json::{Value, json};

use super::accounts::Class;

/// What a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Public,
    /// This role for the request's tenant. The handler must confine itself to `Caller::tenant`.
    Tenant(Role),
    /// This role in a cluster-wide token.
    Cluster(Role),
}

/// The rule for a request, or for a path template. `reads` is true for GET and HEAD.
pub(super) fn rule(reads: bool, path: &str) -> Rule {
    let Some(rest) = path.strip_prefix("/v1/") else {
        return match path {
            _ if !reads => Rule::Cluster(Admin),
            "/" | "/favicon.ico" | "/healthz" | "/readyz" | "/openapi.json" => Rule::Public,
            _ if path.starts_with("/assets/") => Rule::Public,
            "/metrics" | "/api/v1/cluster/status" | "/api/v1/cluster/nodes" => Rule::Cluster(Read),
            _ => Rule::Cluster(Admin),
        };
    };
    let subject = rest.split('/').next().unwrap_or(rest);
    if matches!(subject, "data" | "data:batch" | "watch" | "config") {
        return Rule::Tenant(if reads { Read } else { Write });
    }
    let listed = |patterns: &[&str]| patterns.iter().any(|pattern| fits(pattern, rest));
    match reads {
        true if rest == "access/self" => Rule::Public,
        true if listed(CLUSTER_READS) => Rule::Cluster(Read),
        false if listed(CLUSTER_WRITES) => Rule::Cluster(Write),
        _ => Rule::Cluster(Admin),
    }
}

/// Paths below `/v1/` that show no database rows or secrets. A final `*` is one segment.
const CLUSTER_READS: &[&str] = &[
    "addresses",
    "alerts",
    "alerts/rules",
    "apps",
    "audit",
    "backups",
    "backups/nodes",
    "backups/standby",
    "certificates",
    "database",
    "database/writer",
    "databases",
    "databases/*",
    "deployments",
    "directories",
    "discovery/prometheus",
    "events",
    "findings",
    "jobs",
    "keys",
    "links",
    "links/*",
    "logs",
    "members",
    "members/*",
    "migration",
    "nodes",
    "proxy",
    "safety",
    "scaling",
    "series",
    "settings",
    "status",
    "sync/dead-letters",
    "sync/dead-letters/*",
    "sync/peers",
    "sync/stats",
    "sync/targets",
    "writer",
    "writer/proofs",
    "sync/tasks",
    "sync/tasks/*",
    "sync/verify",
    "tenants",
    "tenants/*",
];
const CLUSTER_WRITES: &[&str] = &["alerts/silences", "alerts/silences/*", "sync/tasks"];

/// The least class of local account that may make a request without a token, when the API goes by accounts.
pub(super) fn class(method: &Method, path: &str) -> Class {
    let reads = matches!(*method, Method::GET | Method::HEAD);
    let Some(rest) = path.strip_prefix("/v1/") else {
        let is_admin = rule(reads, path) == Rule::Cluster(Admin);
        return if is_admin { Class::Admin } else { Class::Other };
    };
    let segments = Vec::from_iter(rest.split('/'));
    match (method.as_str(), segments.as_slice()) {
        (
            _,
            ["status" | "safety"]
            | ["backups", "standby"]
            | ["access", "self"]
            | ["discovery", "prometheus"],
        ) if reads => Class::Other,
        (_, ["data" | "data:batch" | "watch", ..] | ["sync", "tasks"]) => Class::App,
        // Root delivers shared files and runs their commands, so the app does not publish any.
        (_, ["config" | "members", ..] | ["sync", "tasks", _]) if reads => Class::App,
        // The app's crontab runs `database writer --check`.
        (_, ["writer"]) if reads => Class::App,
        ("POST", ["members"] | ["members", _, "fail"]) | ("DELETE", ["members", _]) => Class::App,
        _ => Class::Admin,
    }
}

/// Whether a request that is no read changes the records that an operator relies on, so that its response waits for a
/// second node. Documents and sync tasks have `acks` instead, and the writer's record has its vote.
pub(super) fn changes_records(method: &Method, path: &str, own_id: &str) -> bool {
    let Some(rest) = path.strip_prefix("/v1/") else {
        return false;
    };
    let mut segments = rest.split('/');
    let segments: [_; 4] = std::array::from_fn(|_| segments.next().unwrap_or_default());
    match segments {
        ["config", _, _, "diff"] | ["links", _, "verify", _] => false,
        ["sync", "targets", _, "test" | "verify"] => false,
        // A node that leaves flushes its writes while it stops.
        ["members", id, "", _] if id == own_id && method == Method::DELETE => false,
        [
            "access" | "tenants" | "keys" | "links" | "link-invitations",
            ..,
        ]
        | [
            "members" | "proxy" | "migration" | "certificates" | "config",
            ..,
        ]
        | ["alerts", "silences", ..]
        | ["writer", "pause", ..]
        | ["restore", "config", ..]
        | [
            "sync",
            "targets" | "dead-letters:retry" | "dead-letters:drop",
            ..,
        ] => true,
        _ => false,
    }
}

/// Whether the route handles documents but cannot be confined to a tenant, so that selecting one would mislead.
pub(super) fn rejects_tenant(path: &str) -> bool {
    matches!(path, "/v1/backup" | "/v1/sync/tasks") || path.starts_with("/v1/restore")
}

/// Adds the rule to an operation of the OpenAPI document.
pub(crate) fn describe(method: &str, path: &str, operation: &mut Value) {
    let (scope, role) = match rule(method == "get", path) {
        Rule::Public => return,
        Rule::Tenant(role) => ("tenant", role),
        Rule::Cluster(role) => ("cluster", role),
    };
    // The empty alternative stands for clients that need no token.
    operation["security"] = json!([{ "token": [] }, {}]);
    operation["x-access"] = json!({ "scope": scope, "role": role });
    if scope == "tenant" {
        let mut parameters = operation["parameters"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        parameters.push(json!({
            "name": "Basic-Tenant",
            "in": "header",
            "description": "The tenant; by default the token's, or `default`.",
            "schema": { "type": "string", "pattern": "^[a-z0-9_-]{1,24}$" },
        }));
        operation["parameters"] = parameters.into();
    }
}

fn fits(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(parent) => path
            .strip_prefix(parent)
            .is_some_and(|last| !last.contains('/')),
        None => pattern == path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_an_operators_records_waits_for_a_second_node() {
        let waits = |request: &str| {
            let (method, path) = request.split_once(' ').unwrap();
            changes_records(&method.parse().unwrap(), &format!("/v1/{path}"), "n1")
        };
        for request in [
            "POST access/tokens",
            "PUT tenants/shop",
            "POST link-invitations",
            "DELETE links/verify",
            "PUT config/web/diff",
            "POST members/n1/drain",
            "DELETE members/n2",
        ] {
            assert!(waits(request), "{request}");
        }
        for request in [
            "PUT data/users/1",
            "POST sync/tasks",
            "POST config/web/site.conf/diff",
            "POST links/dr/verify",
            "PUT writer",
            "DELETE members/n1",
        ] {
            assert!(!waits(request), "{request}");
        }
    }
}
