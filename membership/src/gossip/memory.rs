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
use crate::roster::caller::Caller;
use crate::roster::keeper::Keeper;

/// Maintains the roster for the driver.
#[derive(Debug)]
pub(super) struct Memory {
    shared: Arc<Shared>,
    keeper: Option<Keeper>,
    caller: Caller,
    changed: bool,
}

impl Memory {
    /// Loads the roster from `path`, if one is configured.
    pub(super) fn open(path: Option<PathBuf>, cluster: ClusterName, shared: Arc<Shared>) -> Memory {
        let keeper = path.map(|path| {
            let (keeper, roster) = Keeper::open(path, cluster);
            *shared.roster() = roster;
            keeper
        });
        Memory {
            shared,
            keeper,
            caller: Caller::default(),
            changed: false,
        }
    }

    /// Updates the roster from the current members.
    pub(super) fn note(&mut self, members: &Members, directives: &Directives, now: Moment) {
        let mut roster = self.shared.roster();
        self.changed |= roster.note(members, directives, now.wall);
    }

    /// The address to contact on this tick, if any.
    pub(super) fn call(&mut self, members: &Members, now: Instant) -> Option<SocketAddr> {
        self.caller.next(&self.shared.roster(), members, now)
    }

    /// Starts a background write if one is due. Never waits for the disk.
    pub(super) async fn keep(&mut self, now: Instant) {
        let Some(keeper) = &mut self.keeper else {
            return;
        };
        if keeper.is_due(self.changed, now).await {
            let roster = self.shared.roster().clone();
            keeper.begin(roster, now);
            self.changed = false;
        }
    }

    /// Writes the roster one last time and waits for the write.
    pub(super) async fn finish(&mut self, now: Instant) {
        let Some(keeper) = &mut self.keeper else {
            return;
        };
        let roster = self.shared.roster().clone();
        keeper.finish(roster, now).await;
    }

    /// A description of the problem with the roster file, if any.
    pub(super) fn problem(&self) -> Option<String> {
        self.keeper.as_ref().and_then(Keeper::problem)
    }
}
