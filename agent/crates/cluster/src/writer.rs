//! The writer, whichever part chooses it, and the proxy's gate for an app that runs only there.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::{Config, RunOn};
use basic_agent_types::candidacy::{ConditionKind, Duty};
use basic_agent_types::database::DatabaseStatus;
use basic_agent_types::finding::{Finding, Kind, Severity};
use basic_agent_types::jobs::WriterStatus;
use basic_balancer::{EndpointId, GateFuture, WriteGate, WritePermit};
use basic_database::{Permit, Primary};
use basic_database_types::{Code, Consent, Error, Primary as _, Topology};
use basic_rows::Database;
use tokio::sync::watch;

use self::candidates::choose_successor;
use crate::conditions::Conditions;
use crate::instrumentation::{Encoder, Monitored};
use crate::settings::placement::duty;
use crate::stores::admission::Admission;
use crate::stores::databases::Databases;
use crate::stores::for_client;
use crate::stores::redis::RedisNode;

mod candidates;
mod removal;

/// A new writer's app starts only once the old one has stopped, and may take long.
const APP_START_MAX: Duration = Duration::from_secs(60);

/// The writer of this node's cluster.
#[derive(Clone, Debug)]
pub struct Writer {
    node: String,
    database: Option<Database>,
    /// It chooses a writer for the app and the jobs, where no replicated database does.
    bare: Option<Primary>,
    app_on_writer: bool,
    redis: RedisNode,
    databases: Databases,
    conditions: Conditions,
    duty: Duty,
}

impl Writer {
    /// With `bare`, that chooses the writer even if there is a `database`. `redis` and `databases` follow the writer.
    pub fn new(
        settings: &Config,
        conditions: Conditions,
        database: Option<Database>,
        bare: Option<Primary>,
        redis: RedisNode,
        databases: Databases,
    ) -> Self {
        Self {
            node: conditions.cluster().identity().id.to_string(),
            database,
            bare,
            app_on_writer: settings.run_on == RunOn::Writer,
            redis,
            databases,
            conditions,
            duty: duty(settings),
        }
    }

    /// This node's name.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// The further database servers.
    pub fn databases(&self) -> &Databases {
        &self.databases
    }

    /// Why a request that only `node` may serve must wait, as far as this node knows.
    pub fn delay(&self, node: &str) -> Option<String> {
        crate::routing::health::reported_delay(&self.conditions, node)
    }

    /// Whether this node loses many packets to the others.
    pub fn is_lossy(&self) -> bool {
        self.conditions.has(ConditionKind::PacketLoss)
    }

    /// The Redis that follows this writer.
    pub fn redis(&self) -> &RedisNode {
        &self.redis
    }

    /// The writer's name, as it changes. `None` if this cluster never has one.
    pub fn changes(&self) -> Option<watch::Receiver<Option<String>>> {
        match &self.bare {
            Some(bare) => Some(bare.writer_changes()),
            None => self.database.as_ref().map(Database::writer_changes),
        }
    }

    /// Who the writer is.
    pub fn status(&self) -> WriterStatus {
        let mut report = self
            .database
            .as_ref()
            .map(Database::report)
            .unwrap_or_default();
        let mut failover = self
            .database
            .as_ref()
            .map(Database::failover)
            .unwrap_or_default();
        if let Some(bare) = &self.bare {
            let own = bare.report();
            (report.writer, report.nodes, failover) = (own.writer, own.nodes, bare.failover());
        }
        let mut status = WriterStatus::new(&self.node, DatabaseStatus::new(report, failover));
        status.app_on_writer = self.app_on_writer;
        status.logical_slots = self.logical_slots();
        status
    }

    /// The logical replication slots that a change of the writer would lose, also in the further servers.
    pub fn logical_slots(&self) -> Vec<String> {
        let own = self.database.iter().flat_map(Database::logical_slots);
        own.chain(self.databases.logical_slots()).collect()
    }

    /// Hands the role to `node` at an operator's request. An override also applies to the SQLite files beside a
    /// server, and to Redis if `node` is this one.
    ///
    /// # Errors
    /// If that node cannot take it, or the cluster has no writer.
    pub async fn appoint(&self, node: &str, consent: Consent) -> Result<(), Error> {
        if let Some(redis) = self.redis.store().filter(|_| node == self.node) {
            redis.follow_override(consent);
        }
        self.change(node, consent).await?;
        self.databases.follow_override(node, consent).await
    }

    /// Hands the role to `node` by a vote, which loses no acknowledged write, and then those of the further servers.
    pub async fn hand_over(&self, node: &str) -> Result<(), Error> {
        self.change(node, Consent::Vote).await?;
        self.databases.hand_over(node).await
    }

    /// Checks that `wanted` would keep the role. Without it, chooses the best such node.
    pub fn successor(&self, wanted: Option<&str>) -> Result<String, Error> {
        let mut able = match (&self.bare, self.replicated()) {
            (Some(bare), _) => bare.successors(),
            (None, Some(database)) => database.successors(),
            (None, None) => return Err(no_writer()),
        };
        able.sort_by_key(|node| self.databases.check_successor(node).is_err());
        let status = self.status().status;
        let node = choose_successor(wanted, &able, &status, &self.candidates(&status))?;
        self.databases.check_successor(&node).map(|()| node)
    }

    async fn change(&self, node: &str, consent: Consent) -> Result<(), Error> {
        match (&self.bare, self.replicated()) {
            (Some(bare), _) => bare.change_writer(node, consent).await,
            (None, Some(database)) => database.change_writer(node, consent).await,
            (None, None) => Err(no_writer()),
        }
    }

    fn replicated(&self) -> Option<&Database> {
        self.database
            .as_ref()
            .filter(|database| database.report().mode != Topology::Shared)
    }

    /// Waits until there is a writer, unless the database does.
    pub async fn started(&self) {
        if let Some(bare) = &self.bare {
            bare.started().await;
        }
    }

    /// Gives up the roles of writer and standby, and waits as long as the others can take them.
    pub async fn leave(&self) {
        match (&self.bare, &self.database) {
            (Some(bare), _) => bare.leave().await,
            (None, Some(database)) => database.leave().await,
            (None, None) => {}
        }
    }

    /// Stops the database server, or closes the SQLite files.
    pub async fn stop(&self) {
        match (&self.bare, &self.database) {
            (Some(bare), _) => bare.stop().await,
            (None, Some(database)) => database.stop().await,
            (None, None) => {}
        }
    }
}

/// A database reports its own problems.
impl Monitored for Writer {
    fn findings(&self) -> Vec<Finding> {
        let nodes = self.bare.iter().flat_map(|bare| bare.report().nodes);
        let problems = nodes.flat_map(|report| {
            report
                .problems
                .into_iter()
                .map(move |problem| (report.node.clone(), problem))
        });
        let finding = |(node, problem): (String, Error)| {
            let severity = if problem.is_warning() {
                Severity::Warning
            } else {
                Severity::Error
            };
            let kind = match problem.code {
                basic_database_types::Code::NoWriter => Kind::WriterMissing,
                basic_database_types::Code::Redundancy => Kind::WriterRedundancy,
                _ => Kind::WriterIneligible,
            };
            Finding::new(
                severity,
                kind,
                format!(
                    "{node} needs attention as a writer or standby ({})",
                    problem.code
                ),
            )
            .about(node)
            .cause(problem.message)
            .evidence("`basic-agent database writer --json` has the writer record")
            .next(problem.next)
        };
        problems
            .map(finding)
            .chain(self.redis.findings())
            .chain(self.databases.findings())
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        self.redis.metrics(encoder)?;
        self.databases.metrics(encoder)?;
        encoder.flag(
            "is_writer",
            "Whether this node is the writer, and accepts writes.",
            self.status().is_writer,
        )
    }
}

/// Sends every request through `gate`, which must pin it to the writer. Requests wait while the writer announces that its
/// app cannot serve.
pub fn only_on_ready_writer(
    gate: Arc<dyn WriteGate>,
    conditions: Conditions,
    admission: Admission,
) -> Arc<dyn WriteGate> {
    Arc::new(OnlyOnWriter {
        gate,
        conditions,
        admission,
    })
}

/// Pins writes to the writer, and leaves their responses to [`crate::stores::hold::Holds`].
pub fn admitting_gate(primary: Primary) -> Arc<dyn WriteGate> {
    Arc::new(Pinning { primary })
}

#[derive(Debug)]
struct OnlyOnWriter {
    gate: Arc<dyn WriteGate>,
    conditions: Conditions,
    admission: Admission,
}

#[derive(Debug)]
struct Pinning {
    primary: Primary,
}

struct Pinned {
    writer: EndpointId,
    /// Counts the request as in flight.
    _permit: Permit,
}

impl WriteGate for OnlyOnWriter {
    fn admit(&self) -> GateFuture<'_, Result<Box<dyn WritePermit>, String>> {
        // No writer would end the wait of such a request.
        if self.admission.is_refused() {
            let message = "this node takes no visitors; `basic-agent status` shows why";
            return Box::pin(std::future::ready(Err(message.to_owned())));
        }
        self.gate.admit()
    }

    fn delay(&self, writer: &EndpointId) -> Option<String> {
        crate::routing::health::reported_delay(&self.conditions, writer.as_str())
    }

    fn covers_reads(&self) -> bool {
        true
    }

    fn failover_timeout(&self) -> Duration {
        APP_START_MAX
    }
}

impl WriteGate for Pinning {
    fn admit(&self) -> GateFuture<'_, Result<Box<dyn WritePermit>, String>> {
        Box::pin(async {
            let permit = self.primary.permit().await.map_err(for_client)?;
            Ok(Box::new(Pinned {
                writer: EndpointId::new(permit.writer()),
                _permit: permit,
            }) as Box<dyn WritePermit>)
        })
    }
}

impl WritePermit for Pinned {
    fn writer(&self) -> Option<&EndpointId> {
        Some(&self.writer)
    }

    fn replicated<'a>(&'a self, served_by: &'a EndpointId) -> GateFuture<'a, bool> {
        Box::pin(async { self.acknowledged(served_by).await.is_ok() })
    }

    fn acknowledged<'a>(&'a self, _: &'a EndpointId) -> GateFuture<'a, Result<bool, String>> {
        Box::pin(async { Ok(true) })
    }

    fn is_fenced(&self) -> bool {
        true
    }
}

fn no_writer() -> Error {
    Error::new(Code::Invalid, "this cluster has no writer").next(
        "it has one with a replicated database, with [jobs], or with [app] run_on = \"writer\". A witness does not know the writer, so on one, use another node",
    )
}
