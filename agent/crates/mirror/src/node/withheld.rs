//! Brings a former writer's withheld changes to the new writer, once the site has failed there too.
//!
//! A writer publishes nothing while its site fails, so that a broken release spoils no standby. If the site also fails
//! without those changes, they were not the cause. They may be the repair, as a database's new password is.
//! The site may also work without them for a while, as when the settings get that password before the database does.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_agent_types::candidacy::{ConditionKind, Duty, NodeCondition, Rank, candidacy};
use basic_agent_types::millis;
use tokio::time::sleep;
use tracing::{info, warn};

use super::FLUSH_TIMEOUT;
use super::Mirror;
use super::capture::Extent;
use super::publish::{OBSERVATION, Proof};
use super::report::{self, Role};
use super::requests::RELEASE;
use crate::RETRY_INTERVAL;
use crate::error::{Error, Result};
use crate::snapshot::{Head, Wanted};

/// How long the site may work on the new writer before its next failure no longer counts as the second half of a change.
const GRACE_PERIOD: Duration = Duration::from_secs(30 * 60);

/// The end of a grace period that begins now.
fn deadline() -> u64 {
    millis(SystemTime::now() + GRACE_PERIOD)
}

impl Mirror {
    pub(super) async fn keep_fetching_withheld(self: &Arc<Self>) {
        loop {
            self.await_holder().await;
            // A failure that passes must not bring a broken release here.
            sleep(OBSERVATION).await;
            if let Some(node) = self.holder()
                && let Err(error) = self.fetch_withheld(&node).await
            {
                warn!(%error, node, "the former writer's last changes have not repaired the site");
                // The site is down, and the former writer may be back or have a further edit in a moment.
                if !matches!(error, Error::Restart(_) | Error::Peer(..)) {
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Starts the grace period if this host may have changes that it did not publish as the writer. `wanted` is the
    /// snapshot of a later writer, against which the caller goes on to compare the files.
    pub(super) async fn note_withheld(self: &Arc<Self>, wanted: Option<&Head>) -> Result<()> {
        let own = self.own.borrow().clone();
        // After a restart, only the author of its snapshot tells the agent that it was the last writer that has worked.
        let authored = own.head.filter(|head| head.node == self.node());
        let may_have_changes = match (own.role, authored) {
            (Role::FormerWriter, _) => wanted.is_some() && own.is_outstanding,
            (Role::Standby, Some(head)) if !self.runs_on_all() => {
                head.deployment == self.deployment()?
                    && (wanted.is_some() || self.differences(head.index).await?.count > 0)
            }
            _ => false,
        };
        if may_have_changes {
            self.set_withheld_until(Some(deadline())).await?;
        }
        Ok(())
    }

    /// The store keeps the deadline, so that it outlasts a restart of the agent or the host.
    pub(super) async fn set_withheld_until(self: &Arc<Self>, until: Option<u64>) -> Result<()> {
        if self.own.borrow().withheld_until == until {
            return Ok(());
        }
        self.locked(move |this| {
            let mut state = this.store.state()?;
            state.withheld_until = until;
            this.store.set_state(&state)
        })
        .await?;
        self.state().await.map(drop)
    }

    /// The former writer's side: makes a snapshot although the site has never worked with it. No standby follows that.
    pub(super) async fn release_withheld(self: Arc<Self>) -> Result<Option<Head>> {
        let _turn = self.turn.lock().await;
        if self.role() == Role::Standby && self.own.borrow().withheld_until.is_some() {
            // A standby's own snapshot stays the writer's, so that no later writer takes this one for the newest.
            let capture = self.capture(Extent::AsBefore).await?;
            return match capture.state.pending {
                Some(_) => Err(Error::NoSnapshot),
                None => self
                    .next_head(&capture.state, capture.index)
                    .await
                    .map(Some),
            };
        } else if self.role() != Role::FormerWriter {
            return Ok(None);
        }
        // Once the files are this host's snapshot, a restarted agent would find no changes in them.
        self.set_withheld_until(Some(deadline())).await?;
        self.publish(self.capture(Extent::AsBefore).await?, Proof::Waived)
            .await?;
        Ok(self.own.borrow().head.clone())
    }

    async fn fetch_withheld(self: &Arc<Self>, node: &str) -> Result<()> {
        let released: Option<Head> = self.call(node, RELEASE, (), FLUSH_TIMEOUT).await?;
        let Some(head) = released else { return Ok(()) };
        self.fetch(node, head.index).await?;
        let _turn = self.turn.lock().await;
        let own = self.own.borrow().head.clone();
        let is_new = own.is_some_and(|own| own.index != head.index && head.includes(&own));
        if self.role() != Role::Writer || !is_new {
            return Ok(());
        } else if self.deployment()? != head.deployment {
            return Err(Error::Deploying);
        }
        info!(
            node,
            "the site fails here too, so the former writer's last changes follow it"
        );
        self.follow_packages(head.index, Wanted::All).await?;
        self.install(head).await
    }

    /// The node to ask now.
    fn holder(&self) -> Option<String> {
        let conditions = &self.parts.conditions;
        let reports = self.reports.all();
        let holder = report::holder_of_withheld(&reports, self.node())
            .or_else(|| report::standby_with_withheld(&reports, millis(SystemTime::now())))
            .filter(|_| self.role() == Role::Writer)?;
        let others = reports.keys().filter(|node| *node != self.node());
        let others = Vec::from_iter(others.map(|node| conditions.of_node(node)));
        fails_everywhere(&conditions.own(), &others).then_some(holder)
    }

    async fn await_holder(&self) {
        let mut own = self.parts.conditions.changes();
        let mut peers = self.parts.conditions.peer_changes();
        loop {
            tokio::select! {
                () = self.until(|| self.holder().is_some()) => return,
                _ = own.changed() => {}
                _ = peers.changed() => {}
            }
        }
    }
}

/// Whether the writer's app fails, and no move to another node is to come. `own` are the writer's conditions. No IO.
fn fails_everywhere(own: &[NodeCondition], others: &[Vec<NodeCondition>]) -> bool {
    let has = |kind| own.iter().any(|condition| condition.kind == kind);
    let is_excused = own.iter().any(|condition| condition.kind.excuses_host());
    // A second choice is elected when the writer is lost, but a writer that still runs hands over only to a fit node.
    let has_successor = others
        .iter()
        .any(|other| candidacy(other, Duty::Site).rank == Rank::Fit);
    has(ConditionKind::AppFailing)
        && (has(ConditionKind::SharedSymptom) || !is_excused && !has_successor)
}

#[cfg(test)]
mod tests {
    use super::ConditionKind::*;
    use super::*;

    #[test]
    fn changes_stay_withheld_while_the_site_may_still_work_without_them() {
        let of = |kinds: &[ConditionKind]| {
            Vec::from_iter(kinds.iter().map(|kind| NodeCondition::new(*kind, "")))
        };
        let cases: [(&[ConditionKind], &[ConditionKind], bool); 8] = [
            (&[AppFailing, SharedSymptom], &[], true),
            (&[AppFailing], &[AppCannotStart], true),
            (&[AppFailing], &[Unreachable], true),
            (&[AppFailing], &[], false),
            (&[AppFailing], &[HostDiffers], true),
            (&[AppWaiting, SharedSymptom], &[AppCannotStart], false),
            (&[AppFailing, LockWait], &[AppCannotStart], false),
            (&[AppFailing, OnlyCheckFails], &[AppCannotStart], false),
        ];
        for (own, third, expected) in cases {
            let others = [of(&[AppFailedHere]), of(third)];
            assert_eq!(
                fails_everywhere(&of(own), &others),
                expected,
                "{own:?}, {third:?}"
            );
        }
    }
}
