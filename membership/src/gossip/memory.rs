//! The driver's use of the roster: updating it, contacting its nodes and persisting it.
//!
//! The handles read the shared roster; only the driver writes it. Without a configured path, the
//! roster is kept in memory only.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::time::Instant;

use super::Shared;
use crate::directive::Directives;
use crate::heartbeat::Moment;
use crate::member::Members;
use crate::name::ClusterName;
use crate::roster::reconnector::Reconnector;
use crate::roster::writer::RosterWriter;

/// Maintains the roster for the driver.
#[derive(Debug)]
pub(super) struct Memory {
    shared: Arc<Shared>,
    writer: Option<RosterWriter>,
    reconnector: Reconnector,
    changed: bool,
}

impl Memory {
    /// Loads the roster from `path`, if one is configured.
    pub(super) fn open(path: Option<PathBuf>, cluster: ClusterName, shared: Arc<Shared>) -> Memory {
        let writer = path.map(|path| {
            let (writer, roster) = RosterWriter::open(path, cluster);
            *shared.roster() = roster;
            writer
        });
        Memory {
            shared,
            writer,
            reconnector: Reconnector::default(),
            changed: false,
        }
    }

    /// Updates the roster from the current members, and returns whether more than a last-seen time has changed.
    pub(super) fn record(
        &mut self,
        members: &Members,
        directives: &Directives,
        now: Moment,
    ) -> bool {
        let has_changed = self.shared.roster().record(members, directives, now.wall);
        self.changed |= has_changed;
        has_changed
    }

    /// The address to contact on this tick, if any.
    pub(super) fn call(&mut self, members: &Members, now: Instant) -> Option<SocketAddr> {
        self.reconnector.next(&self.shared.roster(), members, now)
    }

    /// Starts a background write if one is due. Never waits for the disk.
    pub(super) async fn keep(&mut self, now: Instant) {
        let Some(writer) = &mut self.writer else {
            return;
        };
        if writer.is_due(self.changed, now).await {
            let roster = self.shared.roster().clone();
            writer.begin(roster, now);
            self.changed = false;
        }
    }

    /// Writes the roster one last time and waits for the write.
    pub(super) async fn finish(&mut self, now: Instant) {
        let Some(writer) = &mut self.writer else {
            return;
        };
        let roster = self.shared.roster().clone();
        writer.finish(roster, now).await;
    }

    /// A description of the problem with the roster file, if any.
    pub(super) fn problem(&self) -> Option<String> {
        self.writer.as_ref().and_then(RosterWriter::problem)
    }
}
