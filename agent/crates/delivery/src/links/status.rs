//! The status, findings and metrics of links. Every node derives them from the replicated records.

use std::fmt;

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::links::{LinkList, LinkRole, LinkState, LinkStatus};
use basic_agent_types::rfc3339_of_ms;

use super::record::{NodeState, Stream};
use super::registry::Carrier;
use super::{Links, Result, now};

/// A session whose state has not been stored for this long counts as ended.
const SESSION_EXPIRY_MS: u64 = 15_000;
const LAG_REPORTED_MS: u64 = 60_000;
const PAUSED_BY_OPERATOR: &str = "an operator paused it";
/// A link may take this long to move to another node before it is reported as down.
const OUTAGE_REPORTED_MS: u64 = 5000;

impl Links {
    /// All links, by name.
    pub fn list(&self) -> Result<LinkList> {
        let carriers = self.carriers();
        let mut items = carriers
            .iter()
            .map(|carrier| self.status_of(carrier))
            .collect::<Result<Vec<_>>>()?;
        items.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(LinkList {
            cluster: self.cluster().to_owned(),
            items,
        })
    }

    /// One link.
    pub fn status(&self, name: &str) -> Result<LinkStatus> {
        self.status_of(&*self.named(name)?)
    }

    /// The nodes that have a session, each with its id.
    pub(super) fn sessions<'s>(
        &self,
        states: &'s [(String, NodeState)],
    ) -> impl Iterator<Item = (&'s str, u64)> {
        let members = self.parts.cluster.members();
        states.iter().filter_map(move |(node, state)| {
            let is_running = members
                .iter()
                .any(|member| member.id.as_str() == node && member.is_present());
            let is_fresh = now().saturating_sub(state.connected_at) < SESSION_EXPIRY_MS;
            Some((
                node.as_str(),
                state.session.filter(|_| is_running && is_fresh)?,
            ))
        })
    }

    pub(super) fn carrier_node(&self, carrier: &Carrier) -> Option<String> {
        self.status_of(carrier).ok()?.carrier
    }

    pub(super) fn status_of(&self, carrier: &Carrier) -> Result<LinkStatus> {
        let (link, control) = (&carrier.opened().link, carrier.control());
        let mut states = self.states(&carrier.id)?;
        states.retain(|(node, _)| node != self.node());
        states.push((self.node().to_owned(), carrier.state.lock().clone()));
        let node = self
            .sessions(&states)
            .min_by_key(|(_, session)| *session)
            .map(|(node, _)| node);
        let all = || states.iter().map(|(_, state)| state);
        let latest = states
            .iter()
            .max_by_key(|(name, state)| (Some(name.as_str()) == node, state.connected_at));
        let latest = NodeState {
            received_until: all().map(|state| state.received_until).max().flatten(),
            delivered_until: all().map(|state| state.delivered_until).max().flatten(),
            ..latest.map(|(_, state)| state.clone()).unwrap_or_default()
        };
        // After the first promotion, the new direction has no time yet.
        let synced = link.synced_until(control.role, &latest);
        let synced = synced.or(latest
            .received_until
            .max(latest.delivered_until)
            .filter(|_| control.role.term > 0));
        let failure = all().filter_map(|state| state.failure.clone()).max();
        let failure = failure
            .filter(|(at, ..)| *at >= latest.connected_at)
            .map(|(_, cause, _)| cause);
        let (state, cause) = match (node, latest.problem) {
            _ if !link.established && now() > link.expires => (LinkState::Expired, None),
            _ if !link.established => (LinkState::Invited, failure),
            (None, _) => (LinkState::Disconnected, failure),
            _ if control.paused.1 => (LinkState::Paused, Some(PAUSED_BY_OPERATOR.to_owned())),
            (_, Some(problem)) => (LinkState::Paused, Some(problem)),
            _ if synced.is_none() => (LinkState::Copying, None),
            _ => (LinkState::Connected, None),
        };
        let measured_at = node.map_or_else(now, |_| latest.connected_at);
        Ok(LinkStatus {
            name: link.name.clone(),
            cluster: link.remote.clone(),
            state,
            cause,
            role: match link.is_primary(control.role) {
                _ if !link.has_roles(Stream::Documents) && !link.has_roles(Stream::Rows) => {
                    LinkRole::Peer
                }
                _ if !control.role.settled => LinkRole::Switching,
                true => LinkRole::Primary,
                false => LinkRole::Standby,
            },
            forced: control.role.forced,
            grant: link.grant.clone(),
            carrier: node.map(str::to_owned),
            connected_at: Some(latest.connected_at)
                .filter(|at| *at > 0)
                .map(rfc3339_of_ms),
            lag_ms: synced.map(|synced| measured_at.saturating_sub(synced)),
            recovery_point: latest.received_until.map(rfc3339_of_ms),
            delivered_until: latest.delivered_until.map(rfc3339_of_ms),
            remote: latest.remote,
            sent_bytes: all().map(|state| state.sent.0).sum(),
            received_bytes: all().map(|state| state.received.0).sum(),
            sent_changes: all().map(|state| state.sent.1).sum(),
            received_changes: all().map(|state| state.received.1).sum(),
        })
    }
}

impl Monitored for Links {
    fn findings(&self) -> Vec<Finding> {
        let recent = rfc3339_of_ms(now().saturating_sub(OUTAGE_REPORTED_MS));
        let finding = |link: LinkStatus| {
            let (name, cluster) = (&link.name, link.cluster?);
            let finding = match link.state {
                LinkState::Disconnected if link.connected_at.as_ref() < Some(&recent) => {
                    Finding::error(Kind::LinkDown, format!("the link {name} to {cluster} is down"))
                        .next("restore the connection; deletions are retained until then. If the other cluster is lost, run `basic-agent link promote --force` or `link remove`")
                }
                LinkState::Paused => {
                    let kind = match link.cause.as_deref() {
                        Some(PAUSED_BY_OPERATOR) => Kind::LinkPaused,
                        _ => Kind::LinkBlocked,
                    };
                    Finding::warning(kind, format!("the link {name} to {cluster} is paused"))
                        .next(format!("remove the cause, or run `basic-agent link resume {name}` where it was paused"))
                }
                LinkState::Connected if link.lag_ms > Some(LAG_REPORTED_MS) => {
                    Finding::warning(Kind::LinkLagging, format!("the link {name} to {cluster} is more than a minute behind"))
                        .next("check the bandwidth, and `basic-agent database status` in both clusters")
                }
                _ => return None,
            };
            let evidence = match link.lag_ms {
                Some(lag) => format!("it is {} s behind", lag / 1000),
                None => "the initial copy is incomplete".to_owned(),
            };
            let cause = link
                .cause
                .unwrap_or_else(|| "changes do not arrive".to_owned());
            Some(finding.subject(name).cause(cause).evidence(evidence))
        };
        let links = self.list().unwrap_or_default().items;
        links.into_iter().filter_map(finding).collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let links = self.list().unwrap_or_default().items;
        let series = |value: fn(&LinkStatus) -> Option<f64>| {
            links
                .iter()
                .filter_map(move |link| Some(([("link", link.name.as_str())], value(link)?)))
        };
        encoder.gauges(
            "link_connected",
            "Whether a link has a connection.",
            series(|link| Some(link.carrier.is_some().into())),
        )?;
        encoder.gauges(
            "link_standby",
            "Whether this cluster is the standby of a link.",
            series(|link| Some((link.role == LinkRole::Standby).into())),
        )?;
        encoder.gauges(
            "link_lag_seconds",
            "How far the slower direction of a link is behind.",
            series(|link| Some(link.lag_ms? as f64 / 1000.0)),
        )?;
        encoder.gauges(
            "link_remote_serving_nodes",
            "Healthy nodes that a linked cluster last reported.",
            series(|link| Some(link.remote?.serving as f64)),
        )?;
        let own: Vec<_> = (self.carriers().iter())
            .map(|carrier| {
                (
                    carrier.opened().link.name.clone(),
                    carrier.state.lock().clone(),
                )
            })
            .collect();
        let counts = |value: fn((u64, u64)) -> u64| {
            own.iter().flat_map(move |(name, state)| {
                [("sent", state.sent), ("received", state.received)].map(|(direction, counts)| {
                    (
                        [("link", name.as_str()), ("direction", direction)],
                        value(counts),
                    )
                })
            })
        };
        encoder.counters(
            "link_bytes",
            "Compressed bytes that this node has carried.",
            counts(|counts| counts.0),
        )?;
        encoder.counters(
            "link_changes",
            "Document writes that this node has carried.",
            counts(|counts| counts.1),
        )
    }
}
