//! Promotion. A planned switchover has three steps:
//!
//! 1. The standby proposes a new, unsettled role. Both clusters then refuse writes.
//! 2. The former primary fences its nodes, and waits until the standby has everything that they had.
//! 3. It settles the role, and the new primary opens for writes.
//!
//! A forced promotion settles the role alone. The former primary steps down when it reconnects, and sends the rest.

use std::time::Duration;

use basic_agent_cluster::operations::Actor;
use basic_agent_types::links::{LinkPromote, LinkState, LinkStatus};
use basic_rows::Position;
use basic_sync::model::VersionVector;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::record::{Role, Stream};
use super::wire::HEARTBEAT;
use super::{LinkError, Links, Result, Session, now, unavailable, until};

pub(super) const FENCE: &str = "link-fence";
const FENCE_TIMEOUT: Duration = Duration::from_secs(30);
const HANDOVER_TIMEOUT_MS: u64 = 60_000;
const FORCED_TIMEOUT_MS: u64 = 3000;

/// What a node has stored.
type Stored = (VersionVector, Option<Position>);

impl Links {
    /// Makes this cluster the primary of a link.
    pub async fn promote(
        &self,
        name: &str,
        request: &LinkPromote,
        actor: &Actor,
    ) -> Result<LinkStatus> {
        let refuse = |cause: String| Err(LinkError::Refused(cause));
        let carrier = self.named(name)?;
        let (link, role) = (&carrier.opened().link, carrier.control().role);
        let before = self.status_of(&carrier)?;
        if link.grant.no_promote
            || !(link.has_roles(Stream::Documents) || link.has_roles(Stream::Rows))
        {
            return refuse(format!(
                "the link {name} is two-way or does not allow promotion"
            ));
        }
        if !link.established || (role.settled && link.is_primary(role)) {
            return refuse(format!(
                "this cluster is not the standby of the link {name}"
            ));
        }
        let is_connected = before.state == LinkState::Connected;
        if !is_connected && !request.force {
            return refuse(format!(
                "the primary cannot hand over, because the link is not connected and up to date; with --force, its writes after {} stay missing until it returns",
                before
                    .recovery_point
                    .as_deref()
                    .unwrap_or("the incomplete initial copy")
            ));
        }
        let after =
            json!({"link": name, "force": request.force, "recovery_point": before.recovery_point});
        self.parts.audit.note("link-promote", actor, after).await?;
        let next = |role: Role, forced| Role {
            term: role.term.saturating_add(1),
            settled: forced,
            inviter_is_primary: link.inviter,
            forced,
        };
        let mut control = carrier.control.subscribe();
        // After a forced promotion both clusters may think they lead, so a handover is tried first.
        if is_connected {
            if !link.is_primary(role) {
                self.decide(&carrier, |control| control.role = next(control.role, false))
                    .await?;
            }
            let default = if request.force {
                FORCED_TIMEOUT_MS
            } else {
                HANDOVER_TIMEOUT_MS
            };
            let limit = Duration::from_millis(request.timeout_ms.unwrap_or(default));
            let _ = timeout(limit, control.wait_for(|control| control.role.settled)).await;
        }
        let role = carrier.control().role;
        if !(role.settled && link.is_primary(role)) {
            if !request.force {
                return Err(unavailable(
                    "the primary has not handed over yet. The switchover goes on, and both clusters refuse writes meanwhile; `basic-agent link promote --force` in either cluster ends it",
                ));
            }
            self.decide(&carrier, |control| control.role = next(control.role, true))
                .await?;
        }
        // Nodes that do not respond learn the role by replication.
        let request = Some((&carrier.id, carrier.control().role));
        let limit = Duration::from_millis(FORCED_TIMEOUT_MS);
        self.parts
            .rpc
            .call_all::<Stored>(FENCE, &request, limit)
            .await;
        self.status_of(&carrier)
    }

    /// Waits until this node has applied a role, and returns what it has stored by then. A request
    /// of `None` only checks that the node supports the call.
    pub(super) async fn fence(&self, request: Option<(String, Role)>) -> Result<Stored> {
        let Some((id, role)) = request else {
            return Ok(Stored::default());
        };
        let known = || self.carriers.lock().get(&id).cloned();
        until(|| known().is_some_and(|carrier| carrier.control().role >= role)).await;
        let has_rows = known().is_some_and(|carrier| carrier.opened().link.grant.database);
        let database = self
            .parts
            .database
            .as_ref()
            .filter(|_| has_rows && !role.settled);
        if let Some(database) = database {
            database.quiesce().await;
        }
        self.parts.replica.refresh_status().await;
        let vector = self.parts.replica.status().borrow().vector.clone();
        Ok((vector, database.and_then(basic_rows::Database::position)))
    }

    /// Calls [`Links::fence`] on every running node.
    pub(super) async fn fence_all(&self, request: Option<(&str, Role)>) -> Result<Vec<Stored>> {
        let responses = self
            .parts
            .rpc
            .call_all(FENCE, &request, FENCE_TIMEOUT)
            .await;
        let members = self.parts.cluster.members();
        let running = responses
            .into_iter()
            .filter(|(node, _)| members.find(node).is_some_and(|member| member.is_present()));
        running
            .map(|(node, response)| {
                response.map_err(|error| unavailable(format!("node {node}: {error}")))
            })
            .collect()
    }
}

impl Session<'_> {
    /// The former primary's part of every switchover.
    pub(super) async fn hand_over(&self) -> Result<()> {
        let mut control = self.carrier.control.subscribe();
        loop {
            let is_asked = |role: Role| !role.settled && !self.link.is_primary(role);
            let asked = control.wait_for(|control| is_asked(control.role)).await;
            let role = asked.map_err(unavailable)?.role;
            match timeout(FENCE_TIMEOUT * 4, self.drain(role)).await {
                Ok(Ok(())) => {
                    self.adopt(Role {
                        settled: true,
                        ..role
                    })
                    .await?;
                }
                Ok(Err(error)) => {
                    tracing::warn!(link = self.link.name, %error, "the switchover is waiting for a node");
                    sleep(HEARTBEAT * 5).await;
                }
                // A node that it was waiting for may have failed since.
                Err(_) => {}
            }
        }
    }

    async fn drain(&self, role: Role) -> Result<()> {
        let (links, request) = (self.links, Some((self.carrier.id.as_str(), role)));
        // The first round ends all writes, some of which commit on other nodes. The second sees their results.
        links.fence_all(request).await?;
        let (replica, database) = (links.parts.replica.status(), &links.parts.database);
        for (vector, position) in links.fence_all(request).await? {
            let has = |theirs: &Position| {
                let own = database.as_ref().and_then(basic_rows::Database::position);
                own.is_some_and(|own| own.covers(theirs))
            };
            until(|| replica.borrow().vector.covers(&vector) && position.as_ref().is_none_or(has))
                .await;
        }
        let fenced = now();
        until(|| self.remote.borrow().received_until > Some(fenced)).await;
        Ok(())
    }
}
