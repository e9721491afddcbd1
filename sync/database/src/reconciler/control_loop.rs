//! Pursues the view's goal, and starts over whenever the goal, the term or the voter's id changes.
//!
//! A pursuit owns its replication connections, so dropping it fences this node. Every step must
//! therefore be safe to drop at any point.

use std::path::Path;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use basic_os::backoff::Backoff;
use tokio::time::timeout;
use tracing::{debug, warn};

use crate::data::directory::Member;
use crate::data::history::Lineage;
use crate::state::view::{Adoption, Goal, Shutdown, View};
use crate::{Primary, Result};

/// The delay before a failed server is started again.
pub const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
/// A failure after this long is not part of a crash loop.
pub const STABLE_AFTER: Duration = Duration::from_secs(60);
pub(super) const FOUNDING_TIMEOUT: Duration = Duration::from_secs(5);

/// Brings a server, or a set of SQLite files, to the view's goal. An implementation reports its position and health
/// by storing samples in the view.
pub(crate) trait Reconcile: Send {
    /// Follows a source, or is promoted. Dropping the future fences the store. The loop calls this again if it returns.
    fn pursue(&mut self, goal: &Goal) -> impl Future<Output = Result<()>> + Send;
    /// Takes the database out of use.
    fn stop(&mut self) -> impl Future<Output = ()> + Send;
}

impl Primary {
    /// Returns once the database has stopped for good.
    pub(crate) async fn reconcile(self, mut target: impl Reconcile) {
        let mut backoff = BACKOFF;
        let mut failed_at = Instant::now();
        loop {
            let pursuit = self.update(|view| {
                let term = view.term;
                view.local.restamp(|stamp| stamp.fence = term);
                view.local.interruption = None;
                view.local.warnings = Vec::new();
                view.pursuit()
            });
            let outcome = tokio::select! {
                biased;
                () = self.until(|view| view.is_outdated(&pursuit)) => continue,
                outcome = target.pursue(&pursuit.goal) => outcome,
            };
            if pursuit.goal == Goal::Stop {
                debug!(?outcome, "the database has stopped");
                return self.update(|view| view.shutdown = Some(Shutdown::Done));
            }
            let Err(error) = outcome else {
                continue;
            };
            self.fail(error);
            target.stop().await;
            let is_loop =
                std::mem::replace(&mut failed_at, Instant::now()).elapsed() < STABLE_AFTER;
            if is_loop {
                backoff.double();
            } else {
                backoff.reset();
            }
            let _ = timeout(
                backoff.delay(),
                self.until(|view| view.shutdown.is_some() || view.adoption.is_some()),
            )
            .await;
        }
    }

    pub(crate) fn fail(&self, error: Error) {
        self.update(|view| {
            if view.local.failure.as_ref() != Some(&error) {
                warn!(%error, next = error.next, "this node's database is not available");
            }
            view.local.failure = Some(error);
            view.local.is_copying = false;
            view.adoption = None;
        });
    }

    /// Starts a new writer record. The goal stays the same until the caller has stored the returned
    /// membership and ended the adoption.
    pub(crate) async fn found_record(&self) -> Result<Member> {
        let lineage = Lineage {
            cluster: random()?,
            ..Lineage::default()
        };
        let (node, previous) = self.update(|view| {
            view.adoption = Some(Adoption::AsSource);
            view.found(Instant::now());
            (view.quorum.node.clone(), view.term)
        });
        let is_founded = |view: &View| {
            view.term != previous && view.record().is_some_and(|record| record.writer == node)
        };
        let late = |_| Error::new(Code::Server, "the writer record cannot be stored");
        timeout(FOUNDING_TIMEOUT, self.until(is_founded))
            .await
            .map_err(late)?;
        let mut member = Member::new(node.id, lineage);
        member.intact = true;
        member.led = true;
        Ok(member)
    }
}

pub(crate) fn different_data(path: &Path, source: &str) -> Error {
    let message = format!(
        "{} has tables, but is not a copy of the cluster's database on {source}",
        path.display()
    );
    let next = "`basic-agent database adopt` on that node saves its data and copies the cluster's; with --as-source its data becomes the cluster's";
    Error::new(Code::DifferentRows, message).next(next)
}

pub(crate) fn random() -> Result<u64> {
    getrandom::u64().map_err(|error| Error::new(Code::Other, error.to_string()))
}
