//! Events derived from member metadata: app health, keys and other settings.
//!
//! Membership reports only that metadata changed, so this module compares it with the previous value. An unprobed
//! app is neither healthy nor unhealthy, so a starting node produces no events. Nor does the first view of healthy
//! members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use basic_agent_types::event_kind::Kind;
use basic_membership::{Member, MemberState, Metadata, NodeId};

use super::record::{Cause, CauseCode, Fact, text};
use basic_agent_config::Printable;

/// Maximum number of changes listed in one event; the rest are only counted.
const CHANGES_MAX: usize = 6;

/// What the members announced last.
#[derive(Debug, Default)]
pub(super) struct Announced {
    known: BTreeMap<NodeId, Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The last verdict of the probe, if there was one.
    healthy: Option<bool>,
    keys: Vec<String>,
    /// The member's last address and metadata.
    last: Option<(SocketAddr, Arc<Metadata>)>,
}

impl Announced {
    /// Compares a membership view with the previous one, and returns the changes.
    pub(super) fn observe<'a>(
        &mut self,
        members: impl IntoIterator<Item = &'a Member>,
        now: SystemTime,
    ) -> Vec<Fact> {
        let mut before = std::mem::take(&mut self.known);
        let mut facts = Vec::new();
        for member in members {
            // Nodes that are no longer members are dropped.
            let mut known = before.remove(&member.id).unwrap_or_default();
            facts.extend(known.health(member, now));
            facts.extend(known.keys(member, now));
            facts.extend(known.settings(member, now));
            self.known.insert(member.id.clone(), known);
        }
        facts
    }
}

impl Known {
    fn health(&mut self, member: &Member, now: SystemTime) -> Option<Fact> {
        let app = &member.metadata.app;
        let healthy = match (app.healthy, &app.reason) {
            (true, _) => true,
            // A starting node launches its app last.
            _ if matches!(member.state, MemberState::Joining | MemberState::CatchingUp) => {
                return None;
            }
            (false, Some(_)) => false,
            // Not probed yet.
            (false, None) => return None,
        };
        let before = self.healthy.replace(healthy);
        let node = &member.id;
        let mut fact = if healthy {
            // An app that is healthy when first seen produces no event.
            before.filter(|before| !before)?;
            Fact::new(
                now,
                Kind::AppHealthy,
                node.clone(),
                Cause::new(CauseCode::Probe, "its server passes the health checks"),
                format!("the server of {node} is healthy again"),
            )
        } else {
            if before == Some(false) {
                return None;
            }
            let reason = app.description().as_deref().map(text).unwrap_or_default();
            let mut fact = Fact::new(
                now,
                Kind::AppUnhealthy,
                node.clone(),
                Cause::new(CauseCode::Probe, "its server fails the health checks"),
                format!("the server of {node} is unhealthy: {reason}"),
            );
            fact.evidence.reason = Some(reason);
            fact
        };
        fact.incarnation = Some(member.incarnation);
        Some(fact)
    }

    fn keys(&mut self, member: &Member, now: SystemTime) -> Option<Fact> {
        let keys: Vec<String> = member
            .metadata
            .keys
            .iter()
            .map(ToString::to_string)
            .collect();
        // No keys are announced yet, or they are unchanged.
        if keys.is_empty() || keys == self.keys {
            return None;
        }
        let before = std::mem::replace(&mut self.keys, keys);
        let in_use = self.keys.first().filter(|_| !before.is_empty())?;
        let node = &member.id;
        let message = if before.first() == Some(in_use) {
            format!(
                "{node} uses key {in_use} and has {} installed",
                self.keys.len()
            )
        } else {
            format!("{node} uses key {in_use} now")
        };
        let cause = Cause::new(CauseCode::Announced, "it announced different keys");
        let mut fact = Fact::new(now, Kind::KeysChanged, node.clone(), cause, message);
        fact.incarnation = Some(member.incarnation);
        fact.evidence.keys = self.keys.clone();
        Some(fact)
    }

    /// Changes across a restart are reported too, because that is how most settings change.
    fn settings(&mut self, member: &Member, now: SystemTime) -> Option<Fact> {
        let present = (member.peer, Arc::clone(&member.metadata));
        let before = self.last.replace(present.clone())?;
        if before == present {
            return None;
        }
        let changes = changes(&settings(&before), &settings(&present))?;
        let node = &member.id;
        let cause = Cause::new(
            CauseCode::Announced,
            format!("its settings changed: {changes}"),
        );
        let message = format!("{node} changed its settings: {changes}");
        let mut fact = Fact::new(now, Kind::Updated, node.clone(), cause, message);
        fact.incarnation = Some(member.incarnation);
        Some(fact)
    }
}

/// A member's announced settings by name. Excludes its state, keys and app health, which have their
/// own events.
fn settings((peer, metadata): &(SocketAddr, Arc<Metadata>)) -> BTreeMap<String, String> {
    let clock = if metadata.clock_ahead {
        "ahead"
    } else {
        "fine"
    };
    let known = [
        ("address", Some(peer.to_string())),
        ("API address", metadata.api.map(|api| api.to_string())),
        ("app address", metadata.app.address.clone()),
        ("clock", Some(clock.to_owned())),
        ("protocol", Some(metadata.protocol.to_string())),
        ("weight", Some(metadata.weight.to_string())),
    ];
    let known = known.into_iter();
    let known = known.filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let labels = metadata.labels.iter();
    let labels = labels.map(|(name, value)| (format!("label {name}"), value.clone()));
    known.chain(labels).collect()
}

/// Describes the differences, such as `weight 100 → 300`. The text is bounded and printable,
/// whatever a member announces.
fn changes(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Option<String> {
    let shown = |value: Option<&String>| {
        let value = value.map_or("none", String::as_str);
        Printable::short(value).to_string()
    };
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let changed = |name: &&String| before.get(*name) != after.get(*name);
    let mut changes: Vec<String> = names
        .into_iter()
        .filter(changed)
        .map(|name| {
            let (was, is) = (shown(before.get(name)), shown(after.get(name)));
            format!("{} {was} → {is}", Printable::short(name))
        })
        .collect();
    let more = changes.len().saturating_sub(CHANGES_MAX);
    if more > 0 {
        changes.truncate(CHANGES_MAX);
        changes.push(format!("and {more} more"));
    }
    (!changes.is_empty()).then(|| changes.join(", "))
}

#[cfg(test)]
mod tests;
