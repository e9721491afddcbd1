//! Probes the servers that this agent owns, and publishes the results.
//!
//! The inputs are the servers, the members and resolved names. The output is one verdict per server in
//! `agent.probes`, used by all agents. A new owner probes immediately and overwrites the previous verdict; a former
//! owner stops and leaves its verdict in place. Agents that cannot write are skipped as owners. A server is
//! unhealthy if its name does not resolve or resolves to a forbidden address. Failed verdict writes are retried.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use basic_balancer::Target;
use basic_balancer::probe::{AppHealth, AppState, Probe, ProbeConfig};
use basic_membership::{Cluster, Members, NodeId};
use http::uri::PathAndQuery;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{info, warn};

use super::address::AddressFault;
use super::attendance::{self, Attendance, Sign};
use super::owner;
use super::registry::{self, Registry};
use super::server::{Server, Servers};
use super::verdict::Verdict;
use crate::os::dns::{Lookup, Names};
use crate::records::{RecordError, Records, System};

/// How often the published verdict is compared with the probe's result. This bounds how long
/// another agent's stale verdict lasts, and how often two agents that both consider themselves the
/// owner can write.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check which agents can write.
const ATTENDANCE_INTERVAL: Duration = Duration::from_secs(2);

/// The timing and thresholds of health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// Time from one check to the next.
    pub interval: Duration,
    /// How long a check may take.
    pub timeout: Duration,
    /// Consecutive successes that mark a server healthy.
    pub up: u16,
    /// Consecutive failures that mark it unhealthy.
    pub down: u16,
}

impl Pace {
    /// The configuration of a probe that requests `path` from `target`.
    pub fn probe(self, target: impl Into<Target>, path: PathAndQuery) -> ProbeConfig {
        ProbeConfig {
            interval: self.interval,
            timeout: self.timeout,
            healthy_threshold: self.up.into(),
            unhealthy_threshold: self.down.into(),
            ..ProbeConfig::new(target, path)
        }
    }
}

/// Probes for as long as the agent runs.
pub async fn run(registry: Registry, cluster: Cluster, pace: Pace) {
    let own = cluster.identity().id.clone();
    let records = registry.records().clone();
    // Runs separately from probing, which must not wait for the disk.
    let giving_signs = attendance::give_signs(records, own.clone(), registry.watch());
    tokio::join!(giving_signs, probe(registry, cluster, own, pace));
}

async fn probe(registry: Registry, cluster: Cluster, own: NodeId, pace: Pace) {
    let mut servers = registry.watch();
    let mut members = cluster.watch();
    let mut prober = Prober {
        records: registry.records().clone(),
        registry,
        own,
        pace,
        names: Names::default(),
        attendance: Attendance::default(),
        probing: HashMap::new(),
        tasks: JoinSet::new(),
    };
    let mut look = interval(ATTENDANCE_INTERVAL);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let known = servers.borrow_and_update().clone();
        let seen = members.borrow_and_update().clone();
        prober.look_for_signs(&known, &seen);
        prober.reconcile_probes(&known, &seen);
        tokio::select! {
            Ok(()) = servers.changed() => prober.forget_unregistered(&seen).await,
            Ok(()) = members.changed() => {}
            () = prober.names.resolved() => {}
            _ = look.tick(), if !known.is_empty() => {}
            Some(_) = prober.tasks.join_next() => {}
        }
    }
}

struct Prober {
    registry: Registry,
    records: Records,
    own: NodeId,
    pace: Pace,
    names: Names,
    attendance: Attendance,
    probing: HashMap<NodeId, (ProbeTarget, AbortHandle)>,
    tasks: JoinSet<()>,
}

/// A server that this agent must probe. If any field changes, the probe is restarted.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProbeTarget {
    server: NodeId,
    /// As registered.
    address: String,
    health: String,
    /// The resolved address, or why it cannot be probed.
    target: Result<SocketAddr, String>,
}

impl Prober {
    /// Reads the agents' heartbeats. Without servers, none are written or expected.
    fn look_for_signs(&mut self, servers: &Servers, members: &Members) {
        if servers.is_empty() {
            self.attendance = Attendance::default();
            return;
        }
        match self.records.all::<Sign>(System::Probers) {
            Ok(signs) => {
                let agents = owner::agents(members);
                self.attendance.observe(agents, &signs, Instant::now());
            }
            Err(error) => warn!(%error, "cannot determine which agents can write"),
        }
    }

    /// Whether this agent must probe the server.
    fn owns(&self, server: &NodeId, members: &Members) -> bool {
        let now = Instant::now();
        let is_able = |agent: &NodeId| self.attendance.is_able(agent, now);
        owner::of(server, members, is_able) == Some(&self.own)
    }

    /// Starts probes for newly owned servers, and stops those of servers that it no longer owns.
    fn reconcile_probes(&mut self, servers: &Servers, members: &Members) {
        let own = servers.iter().filter(|server| {
            // A node with an agent that has taken the name meanwhile keeps it.
            members.find(&server.id).is_none() && self.owns(&server.id, members)
        });
        let own: Vec<&Server> = own.collect();
        let mut duties: HashMap<NodeId, ProbeTarget> = HashMap::new();
        for server in &own {
            if let Some(duty) = duty(server, &mut self.names, |target| {
                self.registry.judge(target, members)
            }) {
                duties.insert(server.id.clone(), duty);
            }
        }
        self.names.retain(|name| {
            own.iter()
                .any(|server| server.registration.address.to_string() == name)
        });
        self.probing.retain(|id, (duty, task)| {
            let stays = duties.get(id) == Some(duty) && !task.is_finished();
            if !stays {
                task.abort();
            }
            stays
        });
        for (id, duty) in duties {
            if self.probing.contains_key(&id) {
                continue;
            }
            let attention = probe_server(
                self.records.clone(),
                self.own.clone(),
                duty.clone(),
                self.pace,
            );
            let task = self.tasks.spawn(attention);
            self.probing.insert(id, (duty, task));
        }
    }

    /// Deletes the verdicts of unregistered servers that this agent would own.
    async fn forget_unregistered(&self, members: &Members) {
        if let Err(error) = self.try_forget_unregistered(members).await {
            warn!(%error, "cannot delete the health records of unregistered servers");
        }
    }

    async fn try_forget_unregistered(&self, members: &Members) -> Result<(), RecordError> {
        let verdicts = self.records.all::<Verdict>(System::Probes)?;
        let ids = verdicts
            .iter()
            .filter_map(|(key, _)| key.parse::<NodeId>().ok());
        for id in ids.filter(|id| self.owns(id, members)) {
            if !self.registry.is_registered(&id)? {
                self.records.delete(System::Probes, id.as_str()).await?;
            }
        }
        Ok(())
    }
}

/// The probe to run for a server; `None` while its name is being resolved.
fn duty(
    server: &Server,
    names: &mut Names,
    judge: impl Fn(SocketAddr) -> Result<(), AddressFault>,
) -> Option<ProbeTarget> {
    let registration = &server.registration;
    let address = registration.address.to_string();
    let target = match names.look_up(&address) {
        Lookup::Pending => return None,
        Lookup::Failed => Err("its host does not resolve".to_owned()),
        Lookup::Found(target) => match judge(target) {
            // An agent has since announced this address as its app, but it is still a valid server.
            Ok(()) | Err(AddressFault::App { .. }) => Ok(target),
            Err(fault) => Err(fault.to_string()),
        },
    };
    Some(ProbeTarget {
        server: server.id.clone(),
        address,
        health: registration.health.as_str().to_owned(),
        target,
    })
}

/// Probes a server and publishes each new verdict, until the task is aborted.
async fn probe_server(records: Records, own: NodeId, duty: ProbeTarget, pace: Pace) {
    let mut compare = interval(COMPARE_INTERVAL);
    compare.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut publisher = Publisher {
        records,
        own,
        duty,
        was_refused: false,
    };
    let target = match &publisher.duty.target {
        Ok(target) => *target,
        Err(reason) => {
            let found = unprobeable(reason);
            loop {
                compare.tick().await;
                publisher.publish(&found).await;
            }
        }
    };
    // Checked when it was registered: it begins with a slash and has no spaces.
    let path = PathAndQuery::try_from(publisher.duty.health.as_str())
        .unwrap_or_else(|_| PathAndQuery::from_static("/health"));
    let probe = Probe::spawn(pace.probe(target, path));
    let mut health = probe.watch();
    loop {
        let found = health.borrow_and_update().clone();
        publisher.publish(&found).await;
        tokio::select! {
            changed = health.changed() => if changed.is_err() { return },
            _ = compare.tick() => {}
        }
    }
}

/// The health of a server that cannot be probed at all. Further checks would not change it.
fn unprobeable(reason: &str) -> AppHealth {
    AppHealth {
        state: AppState::Unhealthy,
        since: SystemTime::now(),
        consecutive_failures: u32::MAX,
        last_error: Some(reason.to_owned()),
        latency: None,
    }
}

struct Publisher {
    records: Records,
    own: NodeId,
    duty: ProbeTarget,
    /// Whether the last write was refused, so that the failure is logged only once.
    was_refused: bool,
}

impl Publisher {
    /// Writes the verdict if there is a new one.
    async fn publish(&mut self, found: &AppHealth) {
        let result = self.try_publish(found).await;
        if let Err(error) = &result
            && !self.was_refused
        {
            let node = &self.duty.server;
            warn!(%node, %error, "cannot store a server's probe result; other agents use its previous health record");
        }
        self.was_refused = result.is_err();
    }

    async fn try_publish(&self, found: &AppHealth) -> Result<(), RecordError> {
        let ProbeTarget {
            server, address, ..
        } = &self.duty;
        if !self.is_registered()? {
            return Ok(());
        }
        let known = match self.records.get::<Verdict>(System::Probes, server.as_str()) {
            Err(RecordError::Unintelligible { .. }) => None,
            known => known?,
        };
        let Some(verdict) = Verdict::after(known.as_ref(), found, &self.own, address) else {
            return Ok(());
        };
        self.records
            .put(System::Probes, server.as_str(), &verdict)
            .await?;
        let Verdict {
            healthy, reason, ..
        } = verdict;
        info!(node = %server, address, healthy, reason, "health of a registered server changed");
        Ok(())
    }

    /// Whether the server is still registered at this address. Its probe stops slightly after it is
    /// unregistered.
    fn is_registered(&self) -> Result<bool, RecordError> {
        let registration = registry::registration(&self.records, &self.duty.server)?;
        Ok(registration
            .is_some_and(|registration| registration.address.to_string() == self.duty.address))
    }
}

#[cfg(test)]
mod tests;
