//! Members become endpoints of the balancer and peers of replication.
//!
//! Active nodes with a healthy app receive requests, even while suspect. Draining, unreachable and unhealthy nodes
//! are a last resort. A node that is catching up is never used, because it would serve stale data, nor is one that
//! an operator took out. A node that returns without a restart is a last resort until it has caught up
//! (`routing/returns.rs`).
//!
//! Replication includes every node that is online or may soon return. It includes a removed node while that is
//! running, so that it learns of its removal.
//!
//! - `servers`: registered servers become endpoints too.
//! - [`targets`]: the addresses to which an app's requests may go.
//! - [`health`]: announces probe results as gossip metadata. [`probes`] applies changed settings to the probes.
//! - [`locality`]: makes the proxy prefer the writer's node when the hosts are apart.
//! - [`budget`]: the proxy's share of memory, descriptors and disk space.
//! - [`forwarding`]: reports a load balancer that the proxy does not trust.
//! - [`maintenance_page`]: serves that page on a port whose connections are otherwise passed on unread.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basic_agent_config::RunOn;
use basic_agent_types::candidacy::ConditionKind;
use basic_balancer::{Admission, Balancer, Endpoint, EndpointId, Refusal};
use basic_membership::{AnnouncedState, Cluster, Hold, Member, MemberState, Members};
use basic_rows::Database;
use basic_sync::model::PeerId;
use basic_sync::net::{Handle, Peer};

use tokio::sync::watch;
use tokio::time::sleep;

use self::returns::Returns;
use crate::conditions::Conditions;
use crate::routing::targets::Targets;
use crate::servers::Registry;
use basic_agent_config::WITNESS_LABEL;

pub mod budget;
pub mod forwarding;
pub mod health;
pub mod locality;
pub mod maintenance_page;
pub mod probes;
mod returns;
pub(crate) mod servers;
pub mod targets;

/// How often a returning node is checked until it has caught up.
const LOOK: Duration = Duration::from_millis(50);
/// For this long after the agent's start, requests wait while it has yet to learn whose database is current.
const START_HOLD: Duration = Duration::from_secs(10);

/// Keeps the balancer's endpoints in sync with the members and the servers without an agent.
///
/// It refuses the nodes whose database is not current. `run_on` is this node's setting, which differs from that of
/// others while it is being changed.
pub async fn feed_balancer(
    conditions: Conditions,
    registry: Registry,
    balancer: Balancer,
    replica: Handle,
    mut targets: Targets,
    database: Option<Database>,
    run_on: RunOn,
) {
    let mut serving = database
        .as_ref()
        .map_or_else(|| watch::channel(None).1, Database::serving);
    let mut changes = conditions.cluster().watch();
    let mut own_conditions = conditions.changes();
    let replicated = replica.status();
    let mut returns = Returns::default();
    let mut registered = registry.watch();
    let began = Instant::now();
    loop {
        let members = changes.borrow_and_update().clone();
        let known = registered.borrow_and_update().clone();
        let status = replicated.borrow().clone();
        returns.look(Instant::now(), members.iter().as_slice(), &*status);
        let endpoints = members.iter().filter_map(|member| {
            let mut admission = admission(member)
                .filter(|_| !member.metadata.labels.contains_key(WITNESS_LABEL))?;
            if admission == Admission::Accepting && returns.is_behind(member) {
                admission = Admission::Refusing(Refusal::Returning);
            }
            if admission == Admission::Accepting && runs_no_app(member, run_on) {
                // An unhealthy node would be a last resort, beside this one while it drains.
                admission = Admission::Refusing(Refusal::CatchingUp);
            }
            Some(Endpoint {
                id: EndpointId::new(member.id.as_str()),
                target: targets.of(member)?,
                weight: member.weight(),
                local: member.is_self,
                near: is_near(&member.metadata.labels, members.iter().as_slice()),
                admission,
            })
        });
        let mut endpoints: Vec<Endpoint> = endpoints.collect();
        endpoints.extend(servers::endpoints(
            &known,
            &members,
            &registry,
            &mut targets,
        ));
        // Without the cluster's stores, this proxy can neither find the writer nor hold a response for its writes.
        if conditions.has(ConditionKind::StoresMissing) {
            endpoints.clear();
        }
        let is_accepting = |endpoint: &Endpoint| endpoint.admission == Admission::Accepting;
        let is_starting = began.elapsed() < START_HOLD
            && endpoints
                .iter()
                .any(|endpoint| is_accepting(endpoint) && !endpoint.local);
        if let Some(serving) = &*serving.borrow_and_update() {
            for endpoint in &mut endpoints {
                if !serving.contains(endpoint.id.as_str())
                    && endpoint.admission != Admission::Refusing(Refusal::Administrative)
                {
                    endpoint.admission = Admission::Refusing(Refusal::CatchingUp);
                }
            }
        }
        let is_holding = run_on == RunOn::All
            && !endpoints.iter().any(is_accepting)
            && (is_starting || members.iter().any(is_restarting));
        // No request may find the endpoints of a restart without the hold.
        if is_holding {
            balancer.set_holding(true);
        }
        balancer.set_endpoints(endpoints);
        balancer.set_holding(is_holding);
        targets.forget_all_but(&members, &known);
        tokio::select! {
            changed = changes.changed() => if changed.is_err() {
                // Gossip has stopped; the last endpoints stay.
                std::future::pending::<()>().await;
            },
            Ok(()) = registered.changed() => {}
            Ok(()) = own_conditions.changed() => {}
            Ok(()) = serving.changed() => {}
            () = targets.resolved() => {}
            () = sleep(LOOK), if returns.is_waiting() || is_holding && is_starting => {}
        }
    }
}

/// Keeps the replication peers in sync with the members.
pub async fn feed_replication(cluster: Cluster, replica: Handle) {
    let mut changes = cluster.watch();
    loop {
        let peers = replication_peers(&changes.borrow_and_update());
        replica.set_peers(peers).await;
        if changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Everyone to replicate with.
fn replication_peers(members: &Members) -> Vec<Peer> {
    let gone = |member: &Member| match member.state {
        MemberState::Left => true,
        MemberState::Removed => !member.live,
        _ => false,
    };
    let others = members
        .iter()
        .filter(|member| !member.is_self && !gone(member));
    others
        .map(|member| Peer {
            id: PeerId::new(member.id.as_str()),
            address: member.peer,
        })
        .collect()
}

/// Whether `labels` has the same `zone` label as this node.
pub fn is_near(labels: &BTreeMap<String, String>, members: &[Member]) -> bool {
    let own = members.iter().find(|member| member.is_self);
    let own_zone = own.and_then(|own| own.metadata.labels.get("zone"));
    own_zone.is_some() && labels.get("zone") == own_zone
}

/// Whether a member accepts requests; `None` if it must not be an endpoint at all.
fn admission(member: &Member) -> Option<Admission> {
    let announced = member.metadata.announced;
    Some(match member.state {
        MemberState::Left | MemberState::Removed => return None,
        MemberState::Maintenance => Admission::Refusing(Refusal::Administrative),
        MemberState::Failed if member.directive.failed => {
            Admission::Refusing(Refusal::Administrative)
        }
        MemberState::Failed => Admission::Refusing(Refusal::Unreachable),
        MemberState::Joining | MemberState::CatchingUp => Admission::Refusing(Refusal::CatchingUp),
        // The member is alive. Its announced state still applies beneath suspicion or an operator's
        // decision.
        MemberState::Active
        | MemberState::Suspect
        | MemberState::Draining
        | MemberState::Leaving => match announced {
            AnnouncedState::Joining | AnnouncedState::CatchingUp => {
                Admission::Refusing(Refusal::CatchingUp)
            }
            AnnouncedState::Draining | AnnouncedState::Leaving | AnnouncedState::Left => {
                Admission::Draining
            }
            AnnouncedState::Active if member.directive.drain => Admission::Draining,
            AnnouncedState::Active => active_admission(member),
        },
    })
}

/// Whether this node expects an app on every node, and `member` stands by without one.
fn runs_no_app(member: &Member, run_on: RunOn) -> bool {
    run_on == RunOn::All && member.metadata.app.hold.is_some()
}

/// Whether the member will take requests again when a planned restart of its app has ended.
fn is_restarting(member: &Member) -> bool {
    member.live && member.metadata.app.hold == Some(Hold::Restart)
}

/// The admission of a member that announces itself as active and that no operator has taken out.
fn active_admission(member: &Member) -> Admission {
    if member.weight() == 0 {
        Admission::Refusing(Refusal::Administrative)
    } else if member.metadata.app.healthy {
        Admission::Accepting
    } else {
        Admission::Refusing(Refusal::Unhealthy)
    }
}

#[cfg(test)]
mod tests;
