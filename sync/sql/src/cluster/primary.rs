//! A [`Database`] whose engine replicates by itself. Status and commands go to a [`Primary`], and
//! only the tables that feed sinks are captured, as in a shared database.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Seek};

use async_trait::async_trait;
use tempfile::SpooledTempFile;
use tokio::sync::watch;

use super::backup::Restored;
use super::{Consent, Database, Failover, Report, Verification};
use crate::Omission;
use crate::error::{Code, Error, Result};
use crate::replica::{Outcome, Plan};

/// Topology `primary`. Each method stands in for that of [`Database`] with the same name.
#[async_trait]
pub trait Primary: Send + Sync {
    fn report(&self) -> Report;
    fn failover(&self) -> Failover;
    fn is_ready(&self) -> bool;
    fn serving(&self) -> watch::Receiver<Option<BTreeSet<String>>>;
    fn writer_changes(&self) -> watch::Receiver<Option<String>>;
    /// Identifies the writer's database among all that were ever founded.
    fn cluster(&self) -> Option<u64>;
    async fn started(&self);
    async fn leave(&self);
    async fn stop(&self);
    async fn plan(&self) -> Result<Plan>;
    async fn change_writer(&self, node: &str, consent: Consent) -> Result<()>;
    fn may_hold_only_copy(&self, node: &str) -> bool;
    fn successors(&self) -> Vec<String>;
    async fn verify(&self) -> Verification;
    async fn adopt(&self, as_source: bool) -> Result<Outcome>;
    /// Appends a dump to `file`, and returns what it lacks.
    async fn backup(&self, file: &File) -> Result<Vec<Omission>>;
    async fn restore(&self, dump: File, delete_newer: bool) -> Result<Restored>;
}

impl Database {
    /// Sets the tables that feed sinks. With a [`Primary`], only they are captured.
    pub fn set_sink_tables(&self, tables: BTreeSet<String>) {
        if self.primary().is_some() && self.0.config.url.sqlite_path().is_none() {
            self.update(|view| view.sink_tables = Some(tables));
            self.wake_worker();
        }
    }

    /// Stops the database server, if the agent runs one.
    pub async fn stop(&self) {
        if let Some(primary) = self.primary() {
            primary.stop().await;
        }
    }

    pub(super) fn primary(&self) -> Option<&dyn Primary> {
        self.0.primary.as_deref()
    }

    pub(super) fn captures_nothing(&self) -> bool {
        self.primary().is_some()
            && self
                .view()
                .sink_tables
                .as_ref()
                .is_none_or(BTreeSet::is_empty)
    }

    /// Whether this node's relay has led to a writer, and is not cut off.
    pub(super) fn is_relaying(&self) -> bool {
        let serving = self.serving().borrow().clone();
        serving.is_some_and(|nodes| nodes.contains(&self.0.config.node))
    }

    /// Refuses a command that only row replication has.
    pub(super) fn require_rows(&self) -> Result<()> {
        let Some(_) = self.primary() else {
            return Ok(());
        };
        let message = "the command does not apply to topology \"primary\"";
        let next = "`basic-agent database verify` compares the nodes, and `adopt` gives this node a new copy";
        Err(Error::new(Code::Invalid, message).next(next))
    }

    /// Adds what the capture for sinks has to report.
    pub(super) fn with_capture(&self, mut report: Report) -> Report {
        if !self.captures_nothing() {
            let view = self.view();
            report.tables = view.own.tables;
            let mut nodes = report.nodes.iter_mut();
            if let Some(own) = nodes.find(|own| own.node == view.config.node) {
                own.problems.extend(view.own.problems.iter().cloned());
            }
        }
        report
    }

    pub(super) async fn dump(
        &self,
        primary: &dyn Primary,
    ) -> Result<(Box<dyn Read + Send + Sync>, Vec<Omission>)> {
        self.0.config.create_directory()?;
        let mut file = tempfile::tempfile_in(&self.0.config.directory)?;
        let omitted = primary.backup(&file).await?;
        file.rewind()?;
        Ok((Box::new(file), omitted))
    }

    pub(super) async fn load(
        &self,
        primary: &dyn Primary,
        dump: SpooledTempFile,
        delete_newer: bool,
    ) -> Result<Restored> {
        let outcome = primary.restore(dump.into_file()?, delete_newer).await?;
        // The dump may hold an earlier state of the capture, which the sinks have passed.
        if self.0.config.url.sqlite_path().is_none() {
            self.on_worker(|worker| worker.remove_capture()).await?;
        }
        Ok(outcome)
    }
}
