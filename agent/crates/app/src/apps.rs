//! The supervised apps and services of all nodes: their state, and restarts that fail no request.

mod interrupted;

use std::fmt;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::operations::{Actor, OperationError, Operations};
use basic_agent_cluster::records::Batch;
use basic_agent_cluster::rpc::{Rpc, running};
use basic_agent_types::audit::AuditEntry;
use basic_agent_types::autopilot::{
    AppList, AppProcess, Phase, ProcessState, ServiceKind, ServiceProcess,
};
use basic_agent_types::condition::{Condition, SERVICES_METHOD as SERVICES};
use basic_agent_types::finding::{Finding, Kind};
use basic_balancer::Balancer;
use basic_database_types::Topology;
use basic_membership::{Cluster, Member};
use basic_rows::Database;
use futures_util::future::join_all;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::warn;

use crate::CALL_TIMEOUT;
use crate::proxies::{DRAIN_MAX, LocalProxy, Proxies, Traffic};
use crate::supervisor::{Restarting, Supervisor};
use crate::turn::{Cover, END_TURN, Purpose, TAKE_TURN, TurnRequest};

const STATUS: &str = "app.status";
const LAUNCH: &str = "app.launch";
/// Exceeds the largest `stop_timeout`.
const STOP_MAX: Duration = Duration::from_secs(660);

/// The apps of the cluster, seen from this agent.
#[derive(Debug)]
pub struct Apps {
    supervisor: Arc<Supervisor>,
    cluster: Cluster,
    rpc: Rpc,
    operations: Operations,
    proxy: LocalProxy,
    pub proxies: Proxies,
    /// Its one permit is held during a restart.
    restarting: Arc<Semaphore>,
}

/// How a node whose app runs on all nodes leaves the rotation for a restart.
#[derive(Clone, Copy, PartialEq)]
enum Departure {
    /// Its weight is 0 meanwhile, which works for another node, and with any release.
    ByWeight { force: bool },
    /// This node itself announces that it is restarting.
    ByCondition,
    /// No other node serves, so the launch drains it only briefly, while new requests wait.
    Held,
}

/// What a node's agent launches.
struct Supervised {
    member: Member,
    app: AppProcess,
    services: Vec<ServiceProcess>,
}

/// Why an app was not restarted. Only after `Failed` has its process been replaced.
#[derive(Debug, thiserror::Error)]
pub enum RestartError {
    /// There is no such node.
    #[error("unknown node {0:?}")]
    Unknown(String),
    /// Its agent launches nothing.
    #[error("{0} has no [app] command, [app] unit or [services]")]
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
        let proxy = LocalProxy {
            cluster: cluster.clone(),
            balancer,
            database,
            sampled: supervisor.context.sampled.subscribe(),
        };
        let proxies = Proxies::new(rpc.clone(), &proxy);
        let _ = supervisor.context.proxies.set(proxies.clone());
        // The supervisor now has the handlers, so they must not keep it alive in turn.
        let asked = Arc::downgrade(&supervisor);
        rpc.handle(STATUS, move |()| {
            ready(running(&asked).map(|supervisor| supervisor.status()))
        });
        let asked = Arc::downgrade(&supervisor);
        rpc.handle(SERVICES, move |()| {
            ready(running(&asked).map(|supervisor| supervisor.describe()))
        });
        let asked = Arc::downgrade(&supervisor);
        rpc.handle(LAUNCH, move |limit| {
            let supervisor = running(&asked);
            async move { Ok(supervisor?.launch(limit).await) }
        });
        let restarting = Arc::new(Semaphore::new(1));
        let asked = restarting.clone();
        rpc.handle(interrupted::IS_RESTARTING, move |()| {
            ready(Ok(asked.available_permits() == 0))
        });
        Arc::new(Self {
            supervisor,
            cluster,
            rpc,
            operations,
            proxy,
            proxies,
            restarting,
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
            serving: self.proxy.traffic(node.as_str()).serving,
            ..response.unwrap_or_else(|error| AppProcess {
                error: Some(error.to_string()),
                ..AppProcess::default()
            })
        });
        apps.collect()
    }

    /// Like [`Apps::list`], with the services and jobs.
    pub async fn list_all(&self) -> AppList {
        let asking = self
            .rpc
            .call_all::<Vec<ServiceProcess>>(SERVICES, &(), CALL_TIMEOUT);
        let (nodes, services) = tokio::join!(self.list(), asking);
        AppList {
            nodes,
            services: services
                .into_iter()
                .flat_map(|(_, response)| response.unwrap_or_default())
                .collect(),
        }
    }

    /// Lets the app of this node, which is draining, finish the requests that other proxies have sent straight to it.
    pub async fn finish_requests(&self, limit: Duration) {
        if !self.supervisor.is_running() {
            return;
        }
        let node = &self.supervisor.context.node;
        if self.supervisor.follows_writer() {
            (self.proxies)
                .await_all(node, limit.min(DRAIN_MAX), |traffic| traffic.in_flight == 0)
                .await;
        } else {
            self.await_idle(node, limit).await;
        }
    }

    /// When all nodes stop together, lets the other nodes' apps finish their requests too.
    pub async fn finish_all_requests(&self, limit: Duration) {
        let members = self.cluster.members();
        let present = members.iter().filter(|member| member.is_present());
        join_all(present.map(|member| {
            self.proxies
                .await_all(member.id.as_str(), limit, |traffic| traffic.in_flight == 0)
        }))
        .await;
    }

    /// Stops the app and the services of this node, which is draining, once it is idle or `limit` has passed.
    pub async fn stop_local(&self, limit: Duration) {
        if self.supervisor.is_running() && !self.supervisor.follows_writer() {
            self.await_idle(&self.supervisor.context.node, limit).await;
        }
        self.supervisor.stop().await;
    }

    /// Takes a node's app out of rotation, replaces its processes and those of its services, and waits until every
    /// proxy uses it again. Each step may take `limit`.
    ///
    /// If this is cancelled, the node returns to the rotation by itself.
    pub async fn restart(
        &self,
        node: &str,
        actor: &Actor,
        limit: Duration,
        force: bool,
    ) -> Result<AppProcess, RestartError> {
        let member = self.supervised(node).await?.member;
        let _restarting = self
            .restarting
            .try_acquire()
            .map_err(|_| RestartError::Busy)?;
        let turn = TurnRequest::new(Purpose::Restart, limit);
        let cover = match self
            .rpc
            .call::<Cover>(&member, TAKE_TURN, &turn, limit + 2 * CALL_TIMEOUT)
            .await
        {
            Ok(cover) => cover,
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                return Err(RestartError::Busy);
            }
            Err(error) => return Err(RestartError::NotReady(node.to_owned(), error.to_string())),
        };
        // Without `force`, the change of the weight refuses to take the last node out.
        let departure = if cover == Cover::Held && force {
            Departure::Held
        } else {
            Departure::ByWeight { force }
        };
        let outcome = self.restart_in_turn(node, actor, limit, departure).await;
        // The turn also ends by itself.
        let _ = self
            .rpc
            .call::<Option<String>>(&member, END_TURN, &turn, CALL_TIMEOUT)
            .await;
        outcome
    }

    /// Restarts what this node runs. The caller has its turn.
    pub async fn restart_here(
        &self,
        actor: &Actor,
        limit: Duration,
        cover: Cover,
    ) -> Result<(), RestartError> {
        let node = &self.supervisor.context.node;
        let departure = match cover {
            Cover::Another => Departure::ByCondition,
            Cover::Held => Departure::Held,
        };
        self.restart_in_turn(node, actor, limit, departure)
            .await
            .map(drop)
    }

    async fn restart_in_turn(
        &self,
        node: &str,
        actor: &Actor,
        limit: Duration,
        departure: Departure,
    ) -> Result<AppProcess, RestartError> {
        let Supervised {
            member,
            app: before,
            services,
        } = self.supervised(node).await?;
        // Requests for an app on the writer wait instead, which that node arranges itself.
        let in_place = self.supervisor.context.is_app_on_writer();
        let has_app = before.state != ProcessState::Unsupervised;
        let leaves_rotation =
            !in_place && (has_app || services.iter().any(|service| service.is_checked));
        let was_used = member.weight() > 0 && !member.directive.drain;
        // A drain would also move the writers of the database and of Redis, and so break their connections.
        let is_taken_out =
            leaves_rotation && was_used && matches!(departure, Departure::ByWeight { .. });
        let force = departure == Departure::ByWeight { force: true };
        let restarting = (leaves_rotation && departure == Departure::ByCondition)
            .then(|| Restarting::new(&self.supervisor));
        if is_taken_out {
            self.withdraw(node, member.directive.weight, actor, force)
                .await?;
        }
        if leaves_rotation && departure != Departure::Held {
            self.await_idle(node, limit).await;
        }
        let is_standby = in_place && before.state == ProcessState::Stopped;
        let outcome = self.launch(&member, limit, is_standby).await;
        drop(restarting);
        if !is_standby
            || services
                .iter()
                .any(|service| service.phase != Phase::Stopped)
        {
            self.record(&before, outcome.as_ref().ok(), actor).await;
        }
        let failure = self.failed_service(&member).await;
        if is_taken_out {
            if outcome.is_err() {
                self.await_unhealthy(&member).await;
            }
            self.reinstate(node, member.directive.weight, actor, force)
                .await?;
        }
        let failed = |reason| RestartError::Failed(node.to_owned(), reason);
        let app = outcome.map_err(failed)?;
        if let Some(reason) = failure {
            return Err(failed(reason));
        }
        let runs_in_place = in_place && app.state == ProcessState::Running;
        let serving = (leaves_rotation || runs_in_place) && was_used && !member.directive.failed;
        if serving
            && !self
                .proxies
                .await_all(node, limit, |traffic| traffic.serving)
                .await
        {
            return Err(failed(format!(
                "it is not back in rotation after {limit:?}"
            )));
        }
        Ok(AppProcess { serving, ..app })
    }

    async fn supervised(&self, node: &str) -> Result<Supervised, RestartError> {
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
        let services = self.services(member).await;
        let services = services.map_err(|error| not_ready(error.to_string()))?;
        match app.state {
            ProcessState::Unsupervised if services.is_empty() => {
                Err(RestartError::Unsupervised(node.to_owned()))
            }
            ProcessState::Stopped if !self.supervisor.context.is_app_on_writer() => {
                Err(not_ready(format!("it is {}", member.state)))
            }
            _ => Ok(Supervised {
                member: member.clone(),
                app,
                services,
            }),
        }
    }

    pub async fn launch(
        &self,
        member: &Member,
        limit: Duration,
        is_standby: bool,
    ) -> Result<AppProcess, String> {
        let launching = self
            .rpc
            .call::<AppProcess>(member, LAUNCH, &limit, limit + STOP_MAX);
        let began = Instant::now();
        let app = launching.await.map_err(|error| error.to_string())?;
        let waited = limit.min(Duration::from_secs(began.elapsed().as_secs()));
        match app.state {
            ProcessState::Running | ProcessState::Unsupervised => Ok(app),
            ProcessState::Stopped if is_standby => Ok(app),
            _ => Err(app
                .failure()
                .unwrap_or_else(|| format!("it is not healthy after {waited:?}"))),
        }
    }

    pub async fn services(&self, member: &Member) -> io::Result<Vec<ServiceProcess>> {
        self.rpc.call(member, SERVICES, &(), 2 * CALL_TIMEOUT).await
    }

    /// Describes a service or a worker that has not come back from its restart.
    pub async fn failed_service(&self, member: &Member) -> Option<String> {
        let services = match self.services(member).await {
            Ok(services) => services,
            Err(error) => return Some(format!("its services cannot be checked: {error}")),
        };
        let mut services = services
            .iter()
            .filter(|service| service.kind != ServiceKind::App);
        services.find_map(|service| {
            let cause = match Condition::of(service) {
                Condition::Crashed(crash) => crash.cause,
                Condition::Starting => "it is not ready: it does not pass its health check, or has not opened its ports".to_owned(),
                Condition::Stopped | Condition::Ready => return None,
            };
            Some(format!("its service {} fails: {cause}", service.name))
        })
    }

    /// Whether this node's proxy sends requests to the app of `node`.
    pub fn is_serving(&self, node: &str) -> bool {
        self.proxy.traffic(node).serving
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

    pub async fn await_idle(&self, node: &str, limit: Duration) {
        // The role of a database server does not depend on the app.
        let report = self.proxy.database.as_ref().map(Database::report);
        let is_idle: fn(&Traffic) -> bool =
            if report.is_some_and(|report| report.mode == Topology::Primary) {
                |traffic| traffic.idle || traffic.unused
            } else {
                |traffic| traffic.idle
            };
        if !self.proxies.await_all(node, limit, is_idle).await {
            warn!(node, "stopping the app although it still has requests");
        }
        // By now the peers know, and do not send these connections' clients back here.
        let context = &self.supervisor.context;
        let is_passthrough = context.settings.borrow().public.is_passthrough();
        if node == context.node && is_passthrough {
            drop(context.forwarded.drain().await);
        }
    }
}

impl Monitored for Apps {
    fn findings(&self) -> Vec<Finding> {
        let endpoints = self.proxy.balancer.snapshot(Instant::now());
        // The writer's app gets its requests whatever its weight.
        if self.supervisor.context.is_app_on_writer()
            || endpoints.is_empty()
            || endpoints.iter().any(|known| known.endpoint.weight > 0)
        {
            return Vec::new();
        }
        let finding = Finding::error(
            Kind::AllWeightsZero,
            "no node receives requests, so the proxy responds with 503",
        )
        .cause("every node has the weight 0")
        .evidence("`basic-agent proxy` shows the weights")
        .next(
            "raise [app] weight and run `basic-agent reload`, or run `basic-agent weight NODE 100`",
        );
        vec![finding]
    }

    fn metrics(&self, _: &mut Encoder<'_>) -> fmt::Result {
        Ok(())
    }
}
