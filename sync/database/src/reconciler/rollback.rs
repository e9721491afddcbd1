//! Makes a replayed data directory the writer's.
//!
//! The writer has first appointed itself as the only holder of the data, so no standby takes over while its server is
//! down. A crash leaves it with one of the two directories, and it leads with that.

use std::sync::Arc;

use basic_database_types::{Code, Error};
use tokio::time::timeout;
use tracing::info;

use super::control_loop::{FOUNDING_TIMEOUT, Reconcile as _};
use super::{Reconciler, delete};
use crate::Result;
use crate::data::directory::Member;
use crate::engine::Engine;
use crate::state::view::{Rollback, View};

impl Reconciler {
    pub(super) async fn roll_back(
        &mut self,
        engine: Arc<dyn Engine>,
        rollback: Rollback,
    ) -> Result<()> {
        let outcome = self.exchange(engine, &rollback).await;
        self.primary.update(|view| view.adoption = None);
        // The operator may have stopped waiting.
        let _ = rollback.outcome.send(outcome);
        Ok(())
    }

    async fn exchange(&mut self, engine: Arc<dyn Engine>, rollback: &Rollback) -> Result<()> {
        let replayed = &rollback.replayed;
        let directory = engine.directory().clone();
        self.stop().await;
        let old = match self.prepare(rollback).await {
            Ok(old) => old,
            Err(error) => return delete(replayed.clone()).await.and(Err(error)),
        };
        directory.exchange(replayed)?;
        let member = directory.member()?;
        self.primary.update(|view| view.local.member = member);
        engine.use_standby_account("");
        let Err(error) = self.start(engine, false).await else {
            info!(saved = ?replayed.path, "the database was rolled back");
            return Ok(());
        };
        self.stop().await;
        directory.exchange(replayed)?;
        self.primary.update(|view| view.local.member = Some(old));
        delete(replayed.clone()).await?;
        let message = format!("the restored server does not start: {error}");
        Err(Error::new(error.code, message)
            .next("correct that, and repeat the restore; the database is as it was"))
    }

    /// Waits for the new record, and makes the replayed directory a member. Returns the old directory's membership.
    async fn prepare(&self, rollback: &Rollback) -> Result<Member> {
        let node = self.primary.view().quorum.node.clone();
        let is_only_holder = |view: &View| {
            let is_own =
                |record: &basic_writer::Record| record.writer == node && record.standbys.is_empty();
            view.term != rollback.term && view.record().is_some_and(is_own)
        };
        let stored = timeout(FOUNDING_TIMEOUT, self.primary.until(is_only_holder)).await;
        let old = stored
            .ok()
            .and_then(|()| self.primary.view().member().cloned());
        let old = old.ok_or_else(|| {
            Error::new(Code::NoWriter, "the writer has changed meanwhile")
                .next("repeat the restore; the database is as it was")
        })?;
        let mut member = Member::new(node.id, old.lineage.after_rollback());
        member.intact = true;
        member.led = true;
        rollback.replayed.set_member(Some(&member))?;
        Ok(old)
    }
}
