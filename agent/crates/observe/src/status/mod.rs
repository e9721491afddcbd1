//! Builds the status documents of the API from the running parts.

pub(crate) mod jobfirst;
mod members;
mod proxy;
mod reachable;
pub(crate) mod replication;
mod sqlite_access;
mod vitals;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Instant, SystemTime};

use basic_agent_cluster::os::resources::{DiskSpace, OpenFiles};
use basic_agent_cluster::records::System;
use basic_agent_types::audit::Order;
use basic_agent_types::candidacy::{self, ConditionKind, Duty, NodeCondition};
use basic_agent_types::database::DatabaseStatus;
use basic_agent_types::status::{self, App, Peer, Replication, Status};
use basic_agent_types::{duration_ms, rfc3339};
use basic_database_types::Report;
use basic_membership::{AnnouncedState, Member};
use basic_rows::Database;
use basic_sync::storage::DatedAhead;

use crate::findings;
use crate::monitor::{Monitor, Sources};
use basic_agent_types::finding::{Finding, Kind};
use replication::trust_name;

impl Monitor {
    /// Whether the node accepts traffic.
    ///
    /// # Errors
    /// The reason why not, for an operator.
    pub fn readiness(&self) -> Result<(), String> {
        let sources = self.sources();
        let state = sources.cluster.metadata().announced;
        let mut conditions = Vec::from_iter(candidacy::of_state(state));
        for condition in &mut conditions {
            condition.reason = format!(
                "this node is {}; `basic-agent status` shows what it is waiting for",
                state.as_str()
            );
        }
        let mut add = |kind, reason: &str| conditions.push(NodeCondition::new(kind, reason));
        if sources.config.node.is_replaced() {
            add(
                ConditionKind::Dormant,
                "a recovery has replaced this cluster; see `basic-agent status`",
            );
        } else if sources.config.node.is_standby_site() {
            add(
                ConditionKind::Dormant,
                "this node is a standby site, and serves only after `basic-agent backup promote`",
            );
        }
        if !sources.database.as_ref().is_none_or(Database::is_ready) {
            add(
                ConditionKind::NotInSync,
                "this node's database is not ready; see `basic-agent database status`",
            );
        }
        let verdict = candidacy::candidacy(&conditions, Duty::Traffic);
        verdict
            .reason
            .map_or(Ok(()), |condition| Err(condition.reason))
    }

    /// The status of database replication.
    pub fn database(&self) -> Report {
        self.sources()
            .database
            .as_ref()
            .map(Database::report)
            .unwrap_or_default()
    }

    /// The status of database replication, with the writer record.
    pub fn database_status(&self) -> DatabaseStatus {
        let failover = self.sources().database.as_ref().map(Database::failover);
        DatabaseStatus::new(self.database(), failover.unwrap_or_default())
    }

    /// The full status. Reads the disk.
    pub fn status(&self) -> Status {
        let sources = self.sources();
        let members: Vec<Member> = sources.cluster.members().iter().cloned().collect();
        let known = sources.cluster.roster();
        let mut counts = BTreeMap::from([("total".into(), members.len())]);
        for member in &members {
            *counts.entry(member.state.as_str().to_owned()).or_default() += 1;
        }
        let health = sources.app_health.borrow().clone();
        let endpoints = sources.balancer.snapshot(Instant::now());
        let replica = sources.replica.status().borrow().clone();
        let links = sources.replica.links();
        // A store that cannot be read is reported elsewhere.
        let exported = sources.replica.exported_count().unwrap_or(0);
        let announced = sources.cluster.metadata().announced;
        let gossip = sources.cluster.diagnostics();
        let own = members.iter().find(|member| member.is_self);
        let own_address = own.map_or(sources.config.peer.listen, |own| own.peer);
        let conflict = sources.latch.closed();
        let config = sources.settings.borrow().clone();
        let disk = DiskSpace::at(&sources.config.node.data_dir).ok();
        let store = sources.replica.disk();
        let files = OpenFiles::of_this_process();
        let journal = sources.events.journal().status();
        let hooks = sources.events.hooks().status();
        let database = self.database();
        let mut findings = findings::all(&findings::Facts {
            config: &config,
            own_id: &sources.cluster.identity().id,
            own_address,
            announced,
            members: &members,
            known: &known,
            servers: sources.registry.servers().as_slice(),
            health: &health,
            peers: &replica.peers,
            vector: &replica.vector,
            dated_ahead: &replica.dated_ahead,
            roster: &replica.roster,
            filling: replica.filling,
            exported,
            clock_ahead: sources.clock.ahead(),
            scrubbed: sources.scrub.last().as_ref(),
            links: &links,
            endpoints: &endpoints,
            gossip: &gossip,
            peer_port: &sources.peer_port.snapshot(),
            conflict: conflict.as_ref(),
            orders: &orders(sources),
            store: &store,
            corruption: sources.replica.corruption(),
            disk,
            files,
            journal: &journal,
            hooks: &hooks,
            database: Some(&database),
            uptime: sources.began.elapsed(),
            now: SystemTime::now(),
        });
        findings.extend(sqlite_access::finding(&config));
        findings.extend(self.features().flat_map(|feature| feature.findings()));
        // A refused node takes no part in the cluster, so its other findings would be false, and their advice harmful.
        let own_id = sources.cluster.identity().id.as_str();
        let is_refusal = |finding: &Finding| {
            finding.is(Kind::StoresMissing) && finding.node.as_deref() == Some(own_id)
        };
        if findings.iter().any(is_refusal) {
            findings.retain(is_refusal);
        }
        findings::excuse_updates(&mut findings, &members);
        findings = findings::group(findings);
        let is_alone = !members.iter().any(|it| it.live && !it.is_self);
        if is_alone
            && known.iter().any(|it| it.peer != own_address)
            && let Some(lost) = findings::address::lost(&config.node.data_dir, own_address, &known)
        {
            findings = vec![lost.about(&sources.cluster.identity().id)];
        }
        findings.sort_by_cached_key(findings::urgency);
        let peers = sources.replica.lags().into_iter().filter_map(|lag| {
            // In a cluster too large for a full mesh, most peers have no direct link and are
            // omitted.
            let known = lag.status.filter(|known| known.near)?;
            Some(Peer {
                id: known.peer.to_string(),
                connected: known.linked,
                silent_ms: lag.silent_for.map(duration_ms),
                behind: known.behind,
                behind_ms: lag.behind_for.map(duration_ms),
                unacknowledged: known.unacknowledged,
                unacknowledged_ms: lag.unacknowledged_for.map(duration_ms),
                trust: trust_name(known.trust).into(),
                last_error: lag.link.and_then(|link| link.last_error),
            })
        });
        let app = App {
            url: sources.config.app.url.to_string(),
            healthy: match health.state {
                basic_balancer::probe::AppState::Unknown => None,
                _ => Some(health.is_healthy()),
            },
            since: rfc3339(health.since),
            reason: health.description(),
            waiting: health.hold.and(health.reason.clone()),
            latency_ms: health.latency.map(|latency| latency.as_secs_f64() * 1e3),
        };
        let lacks_app = config.node.is_witness() || config.node.is_dormant();
        Status {
            cluster: sources.config.node.cluster.to_string(),
            own_id: sources.cluster.identity().id.to_string(),
            state: announced.as_str().into(),
            ready: self.readiness().is_ok(),
            requests_cut: sources.requests_cut.load(Ordering::Relaxed),
            version: basic_os::version::current().into(),
            uptime_seconds: sources.began.elapsed().as_secs_f64(),
            members: counts,
            app: if lacks_app { App::default() } else { app },
            database: Some(database),
            proxy: self.proxy(),
            sync: Replication {
                caught_up: announced == AnnouncedState::Active
                    && replica.peers.iter().all(|peer| peer.behind == 0)
                    && links.iter().all(|link| link.incompatibility().is_none()),
                origin: replica.origin.to_string(),
                written: replica.written,
                digest: hex(&replica.digest.to_bytes()),
                peers: peers.collect(),
                writes_dated_ahead: replica.counters.dated_ahead,
                dated_ahead: replica.dated_ahead.iter().map(dated_ahead).collect(),
                filling: replica.filling,
                exported,
            },
            process: vitals::process(files),
            disk: disk.map(vitals::disk),
            store: vitals::store(store),
            gossip: vitals::gossip(
                own_address,
                &gossip,
                &members,
                known.len(),
                sources.config.gossip.phi,
            ),
            events: vitals::events(journal, hooks),
            keys: own.map_or_else(Vec::new, |own| {
                own.metadata.keys.iter().map(ToString::to_string).collect()
            }),
            writes_refused: sources.replica.writes_refused().map(|why| why.to_string()),
            identity_conflict: conflict.map(vitals::conflict),
            findings,
        }
    }
}

/// Who made each decision about a member, by the decision's key. A read error is reported
/// elsewhere; here the findings merely lack the names.
fn orders(sources: &Sources) -> BTreeMap<String, Order> {
    let documents = sources.records.all::<Order>(System::Members);
    documents.unwrap_or_default().into_iter().collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn dated_ahead(one: &DatedAhead) -> status::DatedAhead {
    status::DatedAhead {
        origin: one.origin.to_string(),
        writes: one.writes,
        latest_ms: one.latest.millis(),
        collection: one.key.collection().to_string(),
        key: one.key.name().to_owned(),
    }
}
