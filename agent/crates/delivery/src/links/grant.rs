//! Validates what a link may carry, and translates it into scopes of the store.

use basic_agent_config::SHARED_SETTINGS;
use basic_agent_types::RESERVED_PREFIX;
use basic_agent_types::access::{TENANT_PREFIX, Tenant};
use basic_agent_types::files::FileId;
use basic_agent_types::links::LinkGrant;
use basic_sync::link::Filter;
use basic_sync::model::Collection;

use super::{LinkError, Result};

/// The prefix of the scopes of shared files.
pub(super) const CONFIG: &str = "agent.config/";
const NAMES_MAX: usize = 100;
/// Heartbeats alone take a few kilobytes per second.
const BANDWIDTH_MIN: u64 = 16 << 10;

/// The scopes of a valid grant. Of the agents' own records, only shared files can be linked.
pub(super) fn filter(grant: &LinkGrant) -> Result<Filter> {
    let invalid = |rule: String| Err(LinkError::Invalid(rule));
    let names = grant.collections.len() + grant.tenants.len() + grant.config.len();
    if names == 0 && !grant.database {
        return invalid("name the collections, tenants, namespaces or database to link".into());
    }
    if names > NAMES_MAX {
        return invalid(format!("a link can have at most {NAMES_MAX} names"));
    }
    if grant.bandwidth.is_some_and(|rate| rate < BANDWIDTH_MIN) {
        return invalid("the bandwidth must be at least 16 KiB per second".into());
    }
    let mut rules = vec![format!("!{RESERVED_PREFIX}*")];
    for name in &grant.collections {
        match Collection::new(name) {
            Err(error) if name != "*" => return invalid(error.to_string()),
            _ if name.starts_with(RESERVED_PREFIX) => {
                return invalid(format!("the collection {name} is reserved for the agents"));
            }
            _ => rules.push(name.clone()),
        }
    }
    for name in &grant.tenants {
        let tenant = tenant(name)?;
        rules.push(format!("{CONFIG}{tenant}/*"));
        if tenant.is_default() {
            // The agents' settings hold addresses of one site. They are linked only by name.
            let settings = SHARED_SETTINGS.split('/').next().unwrap_or_default();
            rules.extend(["*".to_owned(), format!("!{CONFIG}{tenant}/{settings}")]);
        } else {
            rules.push(format!("{TENANT_PREFIX}{tenant}.*"));
        }
    }
    for name in &grant.config {
        let (owner, namespace) = match name.split_once('/') {
            Some((owner, namespace)) => (tenant(owner)?, namespace),
            None => (Tenant::default(), name.as_str()),
        };
        if FileId::new(owner.as_str(), namespace, "file").is_err() {
            return invalid(format!("{name:?} is not a namespace"));
        }
        rules.push(format!("{CONFIG}{owner}/{namespace}"));
    }
    Ok(Filter(rules))
}

fn tenant(name: &str) -> Result<Tenant> {
    name.parse()
        .map_err(|error| LinkError::Invalid(format!("{name:?}: {error}")))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn no_grant_includes_the_agents_own_records() {
        let all =
            json!({"collections": ["*"], "tenants": ["default", "acme"], "config": ["b/web"]});
        let all = filter(&from_value(all).unwrap()).unwrap();
        for scope in ["users", "agent.t.acme.users", "agent.config/b/web"] {
            assert!(all.includes(scope), "{scope}");
        }
        for scope in [
            "agent.keys",
            "agent.state.links",
            "agent.t.b.users",
            "agent.config/b/db",
            "agent.config/default/agent",
        ] {
            assert!(!all.includes(scope), "{scope}");
        }
        for grant in [
            json!({}),
            json!({"collections": ["agent.keys"]}),
            json!({"collections": ["agent*"]}),
            json!({"tenants": ["*"]}),
            json!({"config": ["*"]}),
            json!({"database": true, "bandwidth": 1}),
        ] {
            assert!(
                filter(&from_value(grant.clone()).unwrap()).is_err(),
                "{grant}"
            );
        }
    }
}
