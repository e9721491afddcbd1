//! The writer's side: makes snapshots while the site works.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_agent_types::candidacy::ConditionKind;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Mirror;
use super::capture::Extent;
use super::report::Role;
use crate::error::{Error, Result};
use crate::snapshot::{Blob, Head, Index, Retained, State};

/// How long the health checks get to notice that a change has broken the site.
pub(super) const OBSERVATION: Duration = Duration::from_secs(8);
const FAILURES: [ConditionKind; 4] = [
    ConditionKind::AppFailedHere,
    ConditionKind::AppCannotStart,
    ConditionKind::PagesFail,
    ConditionKind::WebServerDown,
];

/// This host's files at one time.
pub(super) struct Capture {
    pub(super) index: Blob,
    pub(super) state: State,
    deployment: Option<String>,
    /// The count of changes before the scan.
    changes: u64,
}

/// Whether the site must work with the files that are published.
#[derive(PartialEq)]
pub(super) enum Proof {
    Required,
    Waived,
}

impl Mirror {
    pub(super) async fn publish_observed(self: &Arc<Self>) -> Result<()> {
        self.require_working_site()?;
        self.complete_packages().await?;
        // A scan that cannot be published would only delay the one that an operator asks for.
        if self.awaits_first_snapshot(&self.state().await?) {
            return Err(Error::NoSnapshot);
        }
        let capture = self.capture(Extent::AsBefore).await?;
        let current = capture.state.current();
        if current.is_some_and(|head| head.index != capture.index) || self.parts.files.has_edits() {
            tokio::select! {
                () = sleep(OBSERVATION) => {}
                () = self.until(|| self.role() != Role::Writer) => return Ok(()),
            }
            // A health check may pass while the pages fail, and the regular request for those may be minutes away.
            if self.parts.deployments.front_page_fails().await {
                return Err(Error::SiteFails);
            }
        }
        let _turn = self.turn.lock().await;
        self.publish(capture, Proof::Required).await
    }

    /// Publishes what is outstanding, unless the site fails or a deployment runs. Returns the host's snapshot.
    pub(super) async fn publish_now(self: &Arc<Self>) -> Result<Option<Head>> {
        let _turn = self.turn.lock().await;
        let publishing = async {
            self.require_working_site()?;
            self.publish(self.capture(Extent::AsBefore).await?, Proof::Required)
                .await
        };
        match publishing.await {
            Ok(()) => Ok(self.own.borrow().head.clone()),
            Err(
                error @ (Error::SiteFails
                | Error::Deploying
                | Error::Installing
                | Error::NoSnapshot),
            ) => {
                if self.own.borrow().is_outstanding {
                    warn!(%error, "the last changes of the code and the settings stay on this host");
                }
                Ok(self.own.borrow().head.clone())
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until a running node has a snapshot, or has failed to install it.
    pub(super) async fn await_installed(
        &self,
        node: &str,
        head: &Head,
        limit: Duration,
    ) -> Result<()> {
        let behind = |cause: &str| Error::Behind {
            node: node.to_owned(),
            cause: cause.to_owned(),
        };
        let outcome = || {
            let Some(report) = self
                .reports
                .all()
                .remove(node)
                .filter(|_| node != self.node())
            else {
                return Some(Ok(()));
            };
            let includes =
                |other: &Option<Head>| other.as_ref().is_some_and(|other| other.includes(head));
            if includes(&report.head) {
                return Some(
                    report
                        .restart_failure
                        .as_deref()
                        .map(behind)
                        .map_or(Ok(()), Err),
                );
            }
            report
                .failure
                .as_ref()
                .filter(|failure| includes(&failure.wanted))
                .map(|failure| Err(behind(&failure.cause)))
        };
        let _ = timeout(limit, self.until(|| outcome().is_some())).await;
        outcome().unwrap_or_else(|| Err(behind("it is still being copied")))
    }

    pub(super) async fn capture(self: &Arc<Self>, extent: Extent) -> Result<Capture> {
        let deployment = self.deployment()?;
        self.locked(move |this| {
            let changes = *this.changes.borrow();
            let state = this.store.state()?;
            let index = this.read_host(&state, extent)?.store(&this.store)?;
            Ok(Capture {
                index,
                state,
                deployment,
                changes,
            })
        })
        .await
    }

    /// The caller holds the turn.
    pub(super) async fn publish(self: &Arc<Self>, capture: Capture, proof: Proof) -> Result<()> {
        let state = self.state().await?;
        let current = state.current();
        if state.pending.is_some() || self.awaits_first_snapshot(&state) {
            return Err(Error::NoSnapshot);
        } else if self.deployment()? != capture.deployment {
            return Err(Error::Deploying);
        } else if current != capture.state.current() || self.role() == Role::Standby {
            return Ok(());
        } else if proof == Proof::Required {
            self.require_working_site()?;
        }
        if current.is_none_or(|head| {
            head.index != capture.index
                || head.node != self.node()
                || head.deployment != capture.deployment
        }) {
            self.record(self.next_head(&state, capture.index).await?)
                .await?;
        }
        // Where the app runs on all nodes, a new version would restart it there, and only an operator may order that.
        if !self.runs_on_all() {
            self.parts.files.publish_edits().await?;
        }
        self.update(|own| own.is_outstanding = *self.changes.borrow() != capture.changes);
        Ok(())
    }

    /// Only an operator knows which of several hosts has the right files.
    fn awaits_first_snapshot(&self, state: &State) -> bool {
        let roster = self.cluster().roster();
        let is_alone = roster.iter().all(|entry| entry.id.as_str() == self.node());
        state.current().is_none() && !is_alone && !self.is_founder
    }

    pub(super) async fn next_head(self: &Arc<Self>, state: &State, index: Blob) -> Result<Head> {
        let trees = self.locked(move |this| {
            let index = Index::read(&this.store, index)?;
            Ok(index.scope.is_whole().then(|| index.digest_of_trees()))
        });
        let trees = trees.await?;
        let mut head = Head::after(
            state.current(),
            index,
            self.node(),
            basic_agent_types::millis(SystemTime::now()),
            self.deployment()?,
        );
        head.trees = trees;
        Ok(head)
    }

    /// Publishes a snapshot of the files that this host has already.
    pub(super) async fn record(self: &Arc<Self>, head: Head) -> Result<()> {
        info!(snapshot = head.id(), "publishing a snapshot of the mirror");
        // The next writer will run this host's crontab lines, timers and services.
        let index = head.index;
        let scope = self
            .locked(move |this| Index::scope_of(&this.store, index))
            .await?;
        if let Some(system) = scope.system {
            self.gate(system).await?;
        }
        self.locked(|this| {
            if head.trees.is_some() {
                Retained::of_writer(&this.store)?.write(&this.store)?;
            }
            this.store.advance(this.store.state()?, head)
        })
        .await?;
        self.state().await.map(drop)
    }

    pub(super) fn require_working_site(&self) -> Result<()> {
        let has = |kind| self.parts.conditions.has(kind);
        let is_unproven = self.role() == Role::Writer
            && (has(ConditionKind::AppWaiting)
                || has(ConditionKind::AppUnchecked)
                || self.parts.deployments.is_app_starting());
        if is_unproven
            || FAILURES.into_iter().any(has)
            || has(ConditionKind::AppFailing) && !has(ConditionKind::OnlyCheckFails)
        {
            return Err(Error::SiteFails);
        }
        Ok(())
    }
}
