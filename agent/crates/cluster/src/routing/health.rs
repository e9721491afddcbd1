//! Publishes the app's probe result as member metadata for every node's proxy.

use std::time::Duration;

use basic_agent_types::candidacy::ConditionKind;
use basic_agent_types::millis;
use basic_membership::metadata::describe_app;
use basic_membership::{AnnouncedState, Cluster, Hold, Member};
use basic_os::pace;
use basic_sync::net::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use crate::conditions::Conditions;
use crate::health::LocalHealth;

/// How often to look for changes that send no notification.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Announces the health of the app as it changes.
pub async fn announce(cluster: Cluster, mut health: watch::Receiver<LocalHealth>) {
    loop {
        let found = health.borrow_and_update().clone();
        let since_ms = millis(found.since);
        let announced = cluster.set_metadata(|metadata| {
            metadata
                .app
                .set_health(found.is_healthy(), since_ms, found.reason.as_deref());
            metadata.app.hold = found.hold;
        });
        if let Err(error) = announced.await {
            warn!(%error, "the health of the app could not be announced");
        }
        // The probe only signals a new verdict, but the cause can change under the same one.
        let interval = if found.is_healthy() {
            Duration::MAX
        } else {
            POLL_INTERVAL
        };
        loop {
            match pace::until_tick(interval, health.changed()).await {
                Ok(Err(_)) => std::future::pending().await,
                Err(_) if health.borrow().reason == found.reason => {}
                _ => break,
            }
        }
    }
}

/// Why a request that only `node` may serve must wait, if it must.
///
/// A web server in front of the app accepts connections while the app is down, and keeps them open while its agent
/// stops. So the proxies go by what that agent announces. A standby announces it in advance, which makes the delay of
/// gossip harmless.
pub fn delay(cluster: &Cluster, node: &str) -> Option<String> {
    let members = cluster.members();
    let writer = members
        .iter()
        .find(|member| member.id.as_str() == node && member.live)?;
    let is_stopping = |member: &Member| {
        matches!(
            member.metadata.announced,
            AnnouncedState::Draining | AnnouncedState::Leaving
        )
    };
    let app = &writer.metadata.app;
    if let Some(hold) = app.hold {
        return Some(describe_delay(
            node,
            hold,
            app.reason.as_deref().unwrap_or_default(),
        ));
    }
    // A proxy that is stopping too finishes its requests while it can.
    let stops_too = members
        .iter()
        .any(|member| member.is_self && is_stopping(member));
    (is_stopping(writer) && !stops_too).then(|| format!("the agent on {node} is stopping"))
}

/// Like [`delay`], and also if only the peer connection to `node` works, and not gossip.
pub(crate) fn reported_delay(conditions: &Conditions, node: &str) -> Option<String> {
    let members = conditions.cluster().members();
    let member = members.iter().find(|member| member.id.as_str() == node)?;
    if member.live {
        return delay(conditions.cluster(), node);
    }
    let reported = conditions.of(member);
    let wait = reported
        .iter()
        .find(|condition| condition.kind == ConditionKind::AppWaiting)?;
    Some(describe_delay(node, Hold::Start, &wait.reason))
}

fn describe_delay(node: &str, hold: Hold, reason: &str) -> String {
    format!("the app on {node} is {}", describe_app(Some(hold), reason))
}

/// Waits, for a few probes at most, until the app is announced as healthy.
pub async fn announced_healthy(cluster: &Cluster) {
    let mut members = cluster.watch();
    let own = |member: &Member| member.is_self && member.metadata.app.healthy;
    let _ = timeout(
        ANNOUNCEMENT_TIMEOUT,
        members.wait_for(|members| members.iter().any(own)),
    )
    .await;
}

/// Announces whether this node refuses writes, for `status` on the other nodes.
pub async fn announce_writes(cluster: Cluster, replica: Handle) {
    loop {
        pace::tick(POLL_INTERVAL).await;
        let disk = replica.disk();
        let refused =
            disk.stuck.is_some() || disk.failure.is_some() || replica.writes_refused().is_some();
        let known = cluster.metadata();
        if known.announced == AnnouncedState::Active
            && refused != known.writes_refused
            && let Err(error) = cluster
                .set_metadata(|metadata| metadata.writes_refused = refused)
                .await
        {
            warn!(%error, "could not announce whether this node accepts writes");
        }
    }
}
