//! Operators' commands. Each fails with an [`Error`] that says what to do next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basic_database_types::{Code, Consent, Difference, Error, Outcome, Plan, State, Verification};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::view::View;
use super::view::writer::HANDOVER_TIMEOUT;
use super::wire::Request;
use super::{Database, TICK, blocking};
use crate::engine::HasDialect;
use crate::error::Result;
use crate::replica::{
    self, Audit, Conflict, Conflicts, Delta, Digests, Overwritten, Replica, Resolution,
};
use crate::vector::Vector;

/// How long `verify` holds up replication at a time.
const AUDIT_SLICE: Duration = Duration::from_millis(200);

/// The values that merges have discarded.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
#[schema(as = database::LostValues)]
pub struct LostValues {
    /// By node, oldest first. Nodes that merged at the same time may list the same values.
    pub items: Vec<Overwritten>,
    /// The nodes whose values are missing or incomplete, with the cause.
    pub failed: BTreeMap<String, String>,
}

impl Database {
    /// What an installation consists of.
    pub async fn plan(&self) -> Result<Plan> {
        if let Some(primary) = self.primary() {
            return primary.plan().await;
        }
        let config = self.0.config.clone();
        blocking(move || replica::plan(config, true)).await
    }

    /// Whether the removal of `node` may discard acknowledged writes. Without a fenced writer, that is not known.
    pub fn may_hold_only_copy(&self, node: &str) -> bool {
        match self.primary() {
            Some(primary) => primary.may_hold_only_copy(node),
            None => self.view().may_hold_only_copy(node),
        }
    }

    /// The nodes to which the writer can hand over and which would keep the role, the best first.
    pub fn successors(&self) -> Vec<String> {
        match self.primary() {
            Some(primary) => primary.successors(),
            None => self.view().successors(),
        }
    }

    /// Makes `node` the writer, and waits until it accepts writes.
    pub async fn change_writer(&self, node: &str, consent: Consent) -> Result<()> {
        if let Some(primary) = self.primary() {
            return primary.change_writer(node, consent).await;
        }
        let is_open = |view: &View| {
            view.status(node).is_some_and(|status| status.open)
                && view
                    .record()
                    .is_none_or(|record| record.writer.name == node && view.accepts_writes(record))
        };
        let consent = {
            let view = self.view();
            consent.if_blocked(view.record().is_none() || view.blocked_election().is_some())
        };
        let handover = async {
            loop {
                self.update(|view| view.appoint(node, consent, self.now()))?;
                // Another change of the writer record may have come first.
                let is_dropped = |view: &View| {
                    view.record()
                        .is_some_and(|record| !view.fencing.election.is_designated(node, record))
                };
                self.until(|view| is_open(view) || is_dropped(view)).await;
                if is_open(&self.view()) {
                    return Ok(());
                }
                sleep(TICK).await;
            }
        };
        let late = || {
            Error::new(Code::NoWriter, format!("{node} did not take over"))
                .next("see `basic-agent database status`")
        };
        timeout(HANDOVER_TIMEOUT * 2, handover)
            .await
            .map_err(|_| late())?
    }

    /// The values that merges on any node have discarded. `clear` deletes them after listing them.
    pub async fn overwritten(&self, clear: bool) -> LostValues {
        if self.primary().is_some() {
            return LostValues::default();
        }
        let request = Request::Overwritten { clear };
        let (Verification { mut failed, .. }, found) =
            self.ask_all::<(Vec<_>, Option<String>)>(request).await;
        let mut items = Vec::new();
        for (node, (own, incomplete)) in found {
            items.extend(own);
            failed.extend(incomplete.map(|cause| (node, cause)));
        }
        LostValues { items, failed }
    }

    /// The page of conflicts after a cursor, which is empty at first.
    pub async fn conflicts(&self, after: String) -> Result<Conflicts> {
        if self.primary().is_some() {
            return Ok(Conflicts::default());
        }
        self.on_worker(move |worker| worker.member()?.conflicts(&after))
            .await
    }

    /// One conflict, with the row's values.
    pub async fn conflict(&self, id: String) -> Result<Conflict> {
        self.require_rows()?;
        self.on_worker(move |worker| worker.member()?.conflict(&id))
            .await
    }

    /// The rows and columns with which a withheld row clashes.
    pub async fn clashes(&self, id: String) -> Result<Vec<basic_database_types::Clash>> {
        self.require_rows()?;
        self.on_worker(move |worker| worker.member()?.clashes(&id))
            .await
    }

    /// Discards or restores a withheld row on all nodes.
    pub async fn resolve(&self, id: String, resolution: Resolution) -> Result<Outcome> {
        self.require_rows()?;
        self.change(move |replica| replica.resolve(&id, resolution))
            .await
    }

    /// The tables, columns, indexes and other objects that some nodes lack.
    pub async fn schema_diff(&self) -> Verification {
        if let Some(primary) = self.primary() {
            return primary.verify().await;
        }
        let (mut result, schemas) = self
            .ask_all::<BTreeSet<(String, String)>>(Request::Describe)
            .await;
        let all: BTreeSet<_> = schemas.values().flatten().collect();
        for (node, own) in &schemas {
            for item @ (table, what) in all.iter().filter(|item| !own.contains(item)) {
                if table.is_empty()
                    || what == "the table"
                    || own.contains(&(table.clone(), "the table".to_owned()))
                {
                    let holders = schemas.iter().filter(|(_, other)| other.contains(item));
                    let holders = crate::engine::joined(holders, ", ", |(node, _)| node.clone());
                    result.differences.push(Difference::new(
                        node,
                        table,
                        format!("lacks {what}, found on {holders}"),
                    ));
                }
            }
        }
        result
    }

    /// Rebuilds the tables that have paused any node from `source`'s version of them.
    pub async fn schema_apply(&self, source: &str) -> Result<Outcome> {
        self.require_rows()?;
        let mut outcome: Outcome = self.call(source, Request::Accept).await?;
        let others: Vec<_> = self
            .view()
            .nodes()
            .map(|(node, _)| node.clone())
            .filter(|node| node != source)
            .collect();
        for node in others {
            outcome
                .tables
                .extend(self.call::<Outcome>(&node, Request::Revert).await?.tables);
        }
        self.call::<bool>(source, Request::Flush).await?;
        for report in self
            .report()
            .nodes
            .into_iter()
            .filter(|report| report.state == State::Unavailable)
        {
            let concerned = |problem: &Error| {
                problem
                    .table
                    .as_ref()
                    .is_some_and(|table| outcome.tables.contains(table))
            };
            if let Some(problem) = report.problems.into_iter().find(concerned) {
                return Err(Error {
                    message: format!("accepted, but {} cannot follow yet: {problem}", report.node),
                    ..problem
                });
            }
        }
        Ok(outcome)
    }

    /// Compares every node's tables with its shadow, and the shadows with each other.
    pub async fn verify(&self) -> Verification {
        if let Some(primary) = self.primary() {
            return primary.verify().await;
        }
        let (mut result, found) = self
            .ask_all::<(Vec<Difference>, Digests)>(Request::Verify)
            .await;
        let writer = self
            .view()
            .own
            .writer()
            .and_then(|writer| found.get_key_value(writer));
        let Some((reference, (_, expected))) = writer.or(found.first_key_value()) else {
            return result;
        };
        for (node, (differences, digests)) in &found {
            result.differences.extend(differences.iter().cloned());
            for table in expected
                .tables
                .keys()
                .chain(digests.tables.keys())
                .collect::<BTreeSet<_>>()
            {
                match expected.tables.get(table).zip(digests.tables.get(table)) {
                    Some((wanted, own)) if wanted.0 == own.0 => {}
                    Some((wanted, own))
                        if digests.vector.covers(&wanted.1) && expected.vector.covers(&own.1) =>
                    {
                        let detail = format!(
                            "its replicated state differs from {reference}; run `basic-agent database adopt` on one of them"
                        );
                        result
                            .differences
                            .push(Difference::new(node, table, detail));
                    }
                    _ if self.view().is_serving(node) => {
                        result.in_flight.insert(table.clone());
                    }
                    _ => result.differences.push(Difference::new(
                        node,
                        table,
                        format!("it has not caught up with {reference}"),
                    )),
                }
            }
        }
        result
    }

    /// Rebuilds the tables of this node that differ from the replicated state, or only lists them.
    pub async fn repair(&self, apply: bool) -> Result<Outcome> {
        self.require_rows()?;
        if apply {
            return self.change(|replica| replica.repair(true)).await;
        }
        Ok(Outcome {
            tables: self
                .audit()
                .await?
                .into_iter()
                .map(|difference| difference.table)
                .collect(),
            saved: None,
        })
    }

    /// Replaces this node's rows with the cluster's after saving them, or makes them the cluster's.
    pub async fn adopt(&self, as_source: bool) -> Result<Outcome> {
        if let Some(primary) = self.primary() {
            return primary.adopt(as_source).await;
        }
        self.on_worker(move |worker| worker.adopt(as_source)).await
    }

    /// Removes the agent's tables and triggers from this node's database, until the next start.
    pub async fn uninstall(&self) -> Result<Outcome> {
        self.require_rows().map_err(|error| {
            error.next("stop the agent, and then run `basic-agent database uninstall` again")
        })?;
        self.flush().await;
        self.on_worker(|worker| worker.uninstall()).await
    }

    /// Handles the requests that have a single response.
    pub(super) async fn respond(&self, request: Request) -> Result<serde_json::Value> {
        Ok(match request {
            Request::Flush => json!(self.flush().await),
            Request::Acknowledge(term) => json!(self.acknowledge(term).await?),
            Request::Overwritten { clear } => {
                let listed = self.on_worker(move |worker| {
                    let listed = worker.journal.list()?;
                    // What could not be listed stays in the file.
                    if clear && listed.1.is_none() {
                        worker.journal.clear()?;
                    }
                    Ok(listed)
                });
                json!(listed.await?)
            }
            Request::Describe => json!(self.on_worker(|worker| describe(worker.replica()?)).await?),
            Request::Verify => {
                let (mut differences, dialect) = (self.audit().await?, self.0.config.url.dialect());
                differences.extend(
                    self.on_worker(|worker| worker.member()?.omissions())
                        .await?,
                );
                let file = self.export(Vector::default()).await?;
                json!((
                    differences,
                    blocking(move || Delta::open(file, dialect)?.digests()).await?
                ))
            }
            Request::Accept => json!(self.change(Replica::accept).await?),
            Request::Revert => {
                let revert = self.on_worker(|worker| {
                    if worker.is_paused() {
                        worker.member()?.repair(false)
                    } else {
                        Ok(Outcome::default())
                    }
                });
                json!(revert.await?)
            }
            Request::FollowRestore { adopt } => {
                let following = self.on_worker(move |worker| worker.follow_restore(adopt));
                following.await.map(|()| json!(null))?
            }
            Request::Watch | Request::Pull(_) => {
                return Err(Error::new(Code::Invalid, "the request needs a connection"));
            }
        })
    }

    /// Changes the replica, and gives the peers `apply_wait` to follow.
    pub(super) async fn change(
        &self,
        change: impl FnOnce(&mut Replica) -> Result<Outcome> + Send + 'static,
    ) -> Result<Outcome> {
        let outcome = self.on_worker(|worker| change(worker.member()?)).await?;
        // A round runs between two jobs, and resumes a paused replica.
        self.on_worker(|_| Ok(())).await?;
        self.flush().await;
        Ok(outcome)
    }

    async fn audit(&self) -> Result<Vec<Difference>> {
        let mut audit = Audit::default();
        while !audit.done {
            audit = self
                .on_worker(move |worker| {
                    worker
                        .member()?
                        .audit(&mut audit, AUDIT_SLICE)
                        .map(|()| audit)
                })
                .await?;
        }
        Ok(audit.differences)
    }

    async fn ask_all<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> (Verification, BTreeMap<String, T>) {
        let mut nodes = self.report().nodes;
        if self.0.config.shared {
            // Only the capturing node may touch the outbox.
            nodes.sort_by_key(|report| report.state != State::Ready);
            nodes.truncate(1);
        }
        let responses = join_all(
            nodes
                .iter()
                .map(|report| self.call(&report.node, request.clone())),
        )
        .await;
        let (mut result, mut found) = (Verification::default(), BTreeMap::new());
        for (report, response) in nodes.into_iter().zip(responses) {
            match response {
                Ok(response) => drop(found.insert(report.node, response)),
                Err(error) => drop(result.failed.insert(report.node, error.message)),
            }
        }
        result.nodes = found.keys().cloned().collect();
        (result, found)
    }
}

/// Every element of the local schema, with its table.
fn describe(replica: &mut Replica) -> Result<BTreeSet<(String, String)>> {
    replica.read_catalog()?;
    let mut items: BTreeSet<_> = replica
        .catalog
        .objects
        .keys()
        .chain(
            replica
                .catalog
                .object_names
                .iter()
                .filter(|name| name.starts_with("sequence ")),
        )
        .map(|object| (String::new(), object.clone()))
        .collect();
    for (label, local) in &replica.catalog.tables {
        let columns = local.table.columns.iter().map(|column| {
            format!(
                "column {} {}{}{}",
                column.name,
                column.data_type,
                column
                    .labels
                    .as_ref()
                    .map(|kind| format!(" {:?}", kind.labels))
                    .unwrap_or_default(),
                if column.nullable { "" } else { " NOT NULL" }
            )
        });
        let parts = local
            .table
            .parts
            .iter()
            .map(|part| format!("index or constraint {}", part.name));
        items.extend(
            columns
                .chain(parts)
                .chain(["the table".to_owned()])
                .map(|item| (label.clone(), item)),
        );
    }
    Ok(items)
}
