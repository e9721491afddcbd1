//! A [`Database`] whose engine replicates by itself. Status and commands go to a [`Primary`], and
//! only the tables that feed sinks are captured, as in a shared database.

use std::collections::BTreeSet;
use std::io::{Read, Seek};

use basic_database_types::{Code, Error, Omission, Primary, Report, Restored};
use tempfile::SpooledTempFile;

use super::Database;
use crate::error::Result;

impl Database {
    /// Sets the tables that feed sinks. With a [`Primary`], only they are captured.
    pub fn set_sink_tables(&self, tables: BTreeSet<String>) {
        if self.primary().is_some() && self.0.config.url.sqlite_path().is_none() {
            self.update(|view| view.sink_tables = Some(tables));
            self.wake_worker();
        }
    }

    /// The logical replication slots that a change of the writer would lose, as the writer has last reported them.
    pub fn logical_slots(&self) -> Vec<String> {
        self.primary().map_or_else(Vec::new, Primary::logical_slots)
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
