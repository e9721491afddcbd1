//! The supervised apps of all nodes: their state, and restarts that fail no request.
//!
//! Proxies may connect straight to another node's app, so only all of them together know when it is idle.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_api_types::autopilot::{AppProcess, ProcessState};
use basic_agent_control::operations::{Action, Actor, AuditEntry, OperationError, Operations};
use basic_agent_control::records::Batch;
use basic_agent_control::rpc::Rpc;
use basic_balancer::{Admission, Balancer, EndpointSnapshot};
use basic_membership::{Cluster, Member};
use basic_sql::{Database, Topology};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::CALL_TIMEOUT;
use crate::supervisor::Supervisor;

const STATUS: &str = "app.status";
const LAUNCH: &str = "app.launch";
const TRAFFIC: &str = "app.traffic";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Exceeds the largest `[app] stop_timeout`.
const STOP_MAX: Duration = Duration::from_secs(660);

/// The apps of the cluster, seen from this agent.
#[derive(Debug)]
pub struct Apps {
    supervisor: Arc<Supervisor>,
    cluster: Cluster,
    rpc: Rpc,
    operations: Operations,
    traffic: LocalTraffic,
    restarting: Mutex<()>,
}

/// Why an app was not restarted. Only after `Failed` has its process been replaced.
#[derive(Debug, thiserror::Error)]
pub enum RestartError {
    /// There is no such node.
    #[error("unknown node {0:?}")]
    Unknown(String),
    /// Its agent does not launch the app.
    #[error("{0} has no [app] command")]
    Unsupervised(String),
    /// Its agent does not respond, or is starting or stopping.
    #[error("the agent on {0} is not ready: {1}")]
    NotReady(String, String),
    /// This agent is restarting an app already.
    #[error("another restart is in progress")]
    Busy,
    /// The new process does not serve.
    #[error("the app on {0} did not come back: {1}")]
    Failed(String, String),
    /// The node could not be drained or undrained.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

impl Apps {
    /// Also begins to serve other agents' calls.
    pub fn new(
        supervisor: Arc<Supervisor>,
        cluster: Cluster,
        rpc: Rpc,
        operations: Operations,
        balancer: Balancer,
        database: Option<Database>,
    ) -> Arc<Self> {
        let traffic = LocalTraffic { balancer, database };
        let (reporter, launcher, local) = (supervisor.clone(), supervisor.clone(), traffic.clone());
        rpc.handle(STATUS, move |()| std::future::ready(Ok(reporter.status())));
        rpc.handle(TRAFFIC, move |node: String| {
            std::future::ready(Ok(local.to(&node)))
        });
        rpc.handle(LAUNCH, move |limit| {
            let launcher = launcher.clone();
            async move { Ok(launcher.launch(limit).await) }
        });
        Arc::new(Self {
            supervisor,
            cluster,
            rpc,
            operations,
            traffic,
            restarting: Mutex::default(),
        })
    }

    /// This node's app.
    pub fn supervisor(&self) -> &Arc<Supervisor> {
        &self.supervisor
    }

    /// The app of every node, in the order of their ids.
    pub async fn list(&self) -> Vec<AppProcess> {
        let responses = self.rpc.call_all(STATUS, &(), CALL_TIMEOUT).await;
        let apps = responses.into_iter().map(|(node, response)| AppProcess {
            node: node.to_string(),
            serving: self.traffic.to(node.as_str()).serving,
            ..response.unwrap_or_else(|error| AppProcess {
                error: Some(error.to_string()),
                ..AppProcess::default()
            })
        });
        apps.collect()
    }

    /// Stops the app of this node, which is draining, once it is idle or `limit` has passed.
    pub async fn stop_local(&self, limit: Duration) {
        let app = self.supervisor.status();
        if app.state == ProcessState::Running && !self.supervisor.follows_writer() {
            // A database server's role moves only afterwards, and does not depend on the app.
            let report = self.traffic.database.as_ref().map(Database::report);
            match report.is_some_and(|report| report.mode == Topology::Primary) {
                true => {
                    self.await_idle(&app.node, limit, |it| it.idle || it.unused)
                        .await;
                }
                false => self.await_idle(&app.node, limit, |it| it.idle).await,
            }
        }
        self.supervisor.stop().await;
    }

    /// Drains a node, replaces its app, and waits until every proxy uses it again. Each step may take `limit`.
    ///
    /// Cancelling this leaves the node drained.
    pub async fn restart(
        &self,
        node: &str,
        actor: &Actor,
        limit: Duration,
        force: bool,
    ) -> Result<AppProcess, RestartError> {
        let (member, before) = self.supervised(node).await?;
        let _restarting = self.restarting.try_lock().map_err(|_| RestartError::Busy)?;
        // Requests for an app that runs only on the writer wait for it, and a standby has none to restart.
        let in_place = self.supervisor.follows_writer();
        if in_place && before.state == ProcessState::Stopped {
            return Ok(before);
        }
        let drained = !in_place
            && self
                .operations
                .decide(node, Action::Drain, actor, force)
                .await?
                .changed;
        if !in_place {
            self.await_idle(node, limit, |traffic| traffic.idle).await;
        }
        let launched = self
            .rpc
            .call::<AppProcess>(&member, LAUNCH, &limit, limit + STOP_MAX)
            .await;
        let outcome = launched
            .map_err(|error| error.to_string())
            .and_then(|app| match app.state {
                ProcessState::Running => Ok(app),
                _ => Err(app
                    .failure()
                    .unwrap_or_else(|| format!("it is not healthy after {limit:?}"))),
            });
        self.record(&before, outcome.as_ref().ok(), actor).await;
        if drained {
            if outcome.is_err() {
                self.await_unhealthy(&member).await;
            }
            self.operations
                .decide(node, Action::Undrain, actor, force)
                .await?;
        }
        let failed = |reason| RestartError::Failed(node.to_owned(), reason);
        let app = outcome.map_err(failed)?;
        let serving = (drained || in_place) && member.weight() > 0 && !member.directive.failed;
        if serving
            && !self
                .await_proxies(node, limit, |traffic| traffic.serving)
                .await
        {
            return Err(failed(format!(
                "it is not back in rotation after {limit:?}"
            )));
        }
        Ok(AppProcess { serving, ..app })
    }

    async fn supervised(&self, node: &str) -> Result<(Member, AppProcess), RestartError> {
        let members = self.cluster.members();
        let member = members.iter().find(|member| member.id.as_str() == node);
        let member =
            member.ok_or_else(|| RestartError::Unknown(node.chars().take(64).collect()))?;
        let not_ready = |reason| RestartError::NotReady(node.to_owned(), reason);
        let app = self
            .rpc
            .call::<AppProcess>(member, STATUS, &(), CALL_TIMEOUT)
            .await;
        let app = app.map_err(|error| not_ready(error.to_string()))?;
        match app.state {
            ProcessState::Unsupervised => Err(RestartError::Unsupervised(node.to_owned())),
            ProcessState::Stopped if !self.supervisor.follows_writer() => {
                Err(not_ready(format!("it is {}", member.state)))
            }
            _ => Ok((member.clone(), app)),
        }
    }

    async fn record(&self, before: &AppProcess, after: Option<&AppProcess>, actor: &Actor) {
        let audit = self.operations.audit();
        let entry = AuditEntry {
            action: "restart".to_owned(),
            node: before.node.clone(),
            order: audit.order(actor),
            before: json!({ "pid": before.pid }),
            after: json!({ "pid": after.and_then(|app| app.pid) }),
        };
        if let Err(error) = audit.write(Batch::default(), &entry).await {
            warn!(%error, "cannot write a restart to the audit log");
        }
    }

    /// Waits until the member reports its app as unhealthy. From then on, the health check keeps it
    /// out of rotation.
    async fn await_unhealthy(&self, member: &Member) {
        let mut members = self.cluster.watch();
        let unhealthy = members.wait_for(|members| {
            members
                .find(&member.id)
                .is_none_or(|now| !now.metadata.app.healthy)
        });
        let _ = timeout(2 * CALL_TIMEOUT, unhealthy).await;
    }

    async fn await_idle(&self, node: &str, limit: Duration, is_idle: fn(&Traffic) -> bool) {
        if !self.await_proxies(node, limit, is_idle).await {
            warn!(node, "stopping the app although it still has requests");
        }
    }

    /// Whether all reachable proxies met the condition in time.
    async fn await_proxies(
        &self,
        node: &str,
        limit: Duration,
        condition: fn(&Traffic) -> bool,
    ) -> bool {
        let polling = async {
            loop {
                let views = self.rpc.call_all(TRAFFIC, &node, CALL_TIMEOUT).await;
                if views.iter().flat_map(|(_, view)| view).all(condition) {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(limit, polling).await.is_ok()
    }
}

/// One proxy's use of one app.
#[derive(Serialize, Deserialize)]
struct Traffic {
    /// The app is healthy, its node has caught up, and it gets requests.
    serving: bool,
    /// It has no requests and will get none.
    idle: bool,
    /// The same, if being the writer brings it no requests.
    #[serde(default)]
    unused: bool,
}

#[derive(Debug, Clone)]
struct LocalTraffic {
    balancer: Balancer,
    database: Option<Database>,
}

impl LocalTraffic {
    fn to(&self, node: &str) -> Traffic {
        let accepts = |known: &EndpointSnapshot| known.endpoint.admission == Admission::Accepting;
        let writer = self
            .database
            .as_ref()
            .and_then(|database| database.report().writer);
        let endpoints = self.balancer.snapshot(Instant::now());
        let app = endpoints
            .iter()
            .find(|known| known.endpoint.id.as_str() == node);
        let handover_due = writer.as_deref() == Some(node) && endpoints.iter().any(accepts);
        let unused = app.is_none_or(|app| !accepts(app) && app.in_flight == 0);
        Traffic {
            serving: app.is_some_and(|app| accepts(app) && app.ejected_for.is_none()),
            idle: !handover_due && unused,
            unused,
        }
    }
}
