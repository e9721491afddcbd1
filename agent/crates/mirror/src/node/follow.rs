//! A standby's side: installs the writer's snapshots, and has a whole one before its own app starts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_types::candidacy::ConditionKind;
use basic_membership::AnnouncedState;
use tokio::time::timeout;
use tracing::{info, warn};

use super::report::{self, Role};
use super::{Mirror, Source, helper, requests, transfer};
use crate::error::{Error, Result};
use crate::snapshot::{self, Blob, Head, Index, Listing, Retained, Wanted, Withdrawal};
use crate::system::shadow;

/// Visitors wait while a new writer asks for the last changes, and the previous writer may be lost.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// While this exists, the app may run on this node.
pub struct Tenure(Arc<Mirror>);

impl Mirror {
    /// Call this once the app has stopped on all other nodes, and start it afterwards. It is safe to cancel.
    pub async fn take_over(self: &Arc<Self>) -> Tenure {
        if self.is_on() {
            let this = self.clone();
            if let Err(error) = tokio::spawn(async move { this.catch_up().await })
                .await
                .map_err(Error::from)
                .flatten()
            {
                warn!(%error, "the app starts without the mirror's last snapshot");
            }
        }
        let turn = self.turn.lock().await;
        // A standby releases any path that the writer's report lacks, so that must name them from its first moment.
        let adopted = self.adopted_anywhere();
        self.update(|own| {
            own.adopted.clone_from(&adopted);
            own.role = Role::Writer;
            own.own_changes = Listing::default();
            own.failure = None;
        });
        let tenure = Tenure(self.clone());
        drop(turn);
        if let Err(error) = self.inherit_adoptions(adopted).await {
            warn!(%error, "the app starts without a path that other nodes have adopted");
        }
        tenure
    }

    async fn catch_up(self: &Arc<Self>) -> Result<()> {
        // Reading the state would wait for any scan. Between installs, the report says the same.
        let is_whole = {
            let _turn = self.turn.lock().await;
            let own = self.own.borrow();
            own.head.is_some() && !own.is_mixed
        };
        if !is_whole {
            self.complete_pending().await?;
        }
        let mut reports = self.reports.all();
        for (node, report) in reports
            .iter_mut()
            .filter(|(node, report)| report.is_outstanding && *node != self.node())
        {
            match self.call(node, requests::FINISH, (), FINISH_TIMEOUT).await {
                Ok(head) => Arc::make_mut(report).head = head,
                Err(error) => warn!(%error, "the previous writer keeps its last changes"),
            }
        }
        let own = self.own.borrow().head.clone();
        let Some((node, head)) = report::newer(&reports, own.as_ref()) else {
            return Ok(());
        };
        timeout(FETCH_TIMEOUT, self.fetch(node, head.index))
            .await
            .map_err(|elapsed| Error::Peer(node.clone(), elapsed.into()))??;
        self.install_as_standby(head).await
    }

    /// Installs the writer's snapshot, and looks for changes by hand.
    pub(super) async fn follow(self: &Arc<Self>, wanted: Option<&Head>) -> Result<()> {
        self.complete_pending()
            .await
            .or_else(|error| if wanted.is_some() { Ok(()) } else { Err(error) })?;
        // A starting agent may yet run a deployment that it has missed.
        if self.cluster().metadata().announced != AnnouncedState::Active {
            return Err(Error::Deploying);
        }
        self.note_withheld(wanted).await?;
        let Some(head) = wanted else { return Ok(()) };
        self.update(|own| {
            if own.role == Role::FormerWriter {
                own.role = Role::Standby;
                own.is_outstanding = false;
            }
        });
        if self.deployment()? != head.deployment {
            return Err(Error::Deploying);
        }
        if !self.has(head) {
            self.fetch(&head.node, head.index).await?;
        }
        // The packages' scripts write files too, and the snapshot has the last word on those.
        if self.follow_packages(head.index, Wanted::All).await? && self.has(head) {
            let _turn = self.turn.lock().await;
            if self.role() != Role::Writer && self.has(head) {
                self.install(head.clone()).await?;
            }
        }
        if !self.has(head)
            && (self.is_ordered(head) || !self.runs_on_all() || self.leaves_app_alone(head).await?)
        {
            self.install_as_standby(head).await?;
        } else if !self.has(head) {
            self.withdraw_access(head.index).await?;
        }
        let changes = self.differences(head.index).await?;
        self.deployment()?;
        if changes.count == 0 {
            self.set_withheld_until(None).await?;
        }
        let awaits_rollout = self.runs_on_all() && !self.has(head);
        self.update(|own| {
            if own.role == Role::Standby && (awaits_rollout || own.head.as_ref() == Some(head)) {
                own.awaits_rollout = awaits_rollout;
                own.own_changes = changes;
            }
        });
        Ok(())
    }

    async fn withdraw_access(self: &Arc<Self>, index: Blob) -> Result<()> {
        let due = self.locked(move |this| Withdrawal::by(&this.store, index));
        if due.await?.is_some() {
            self.ask_helper(helper::Request::Withdraw { index }).await?;
        }
        Ok(())
    }

    /// Whether an operator or a deployment has asked for a snapshot.
    fn is_ordered(&self, head: &Head) -> bool {
        let own = self.own.borrow();
        own.head
            .as_ref()
            .is_none_or(|own| own.equalized < head.equalized)
    }

    /// Whether an app that runs on all nodes can go on serving here, because it would notice no change in its trees.
    async fn leaves_app_alone(self: &Arc<Self>, head: &Head) -> Result<bool> {
        if !self.runs_on_all() || self.is_ordered(head) || head.trees.is_none() {
            return Ok(false);
        }
        let has_trees = (self.own.borrow().head.as_ref()).is_some_and(|own| own.has_trees_of(head));
        let differences = self.differences(head.index).await?;
        Ok(has_trees || differences.count == differences.elsewhere)
    }

    /// The SQLite databases that this host's services had open at the last scan, with their logs.
    fn databases_in_use(&self) -> Vec<PathBuf> {
        let with_logs = |file: PathBuf| {
            ["", "-journal", "-shm", "-wal"].map(|suffix| {
                let mut name = file.clone().into_os_string();
                name.push(suffix);
                PathBuf::from(name)
            })
        };
        self.open_databases()
            .into_keys()
            .flat_map(with_logs)
            .collect()
    }

    async fn complete_pending(self: &Arc<Self>) -> Result<()> {
        let _turn = self.turn.lock().await;
        match self.state().await?.pending {
            Some(head) if self.role() != Role::Writer => self.install(head).await,
            _ => Ok(()),
        }
    }

    async fn install_as_standby(self: &Arc<Self>, head: &Head) -> Result<()> {
        let _turn = self.turn.lock().await;
        let is_outdated = self
            .own
            .borrow()
            .head
            .as_ref()
            .is_some_and(|own| own != head && own.includes(head));
        if self.role() == Role::Writer || is_outdated || self.has(head) {
            return Ok(());
        } else if self.deployment()? != head.deployment {
            return Err(Error::Deploying);
        }
        self.install(head.clone()).await
    }

    /// The caller holds the turn.
    pub(super) async fn install(self: &Arc<Self>, head: Head) -> Result<()> {
        info!(
            snapshot = head.id(),
            writer = head.node,
            "installing a snapshot of the mirror"
        );
        let follows_deployment = head.deployment.is_some()
            && self
                .own
                .borrow()
                .head
                .as_ref()
                .is_none_or(|own| own.deployment != head.deployment);
        let mut protected = self
            .locked(|this| snapshot::protected(&this.settings()))
            .await?;
        let data = snapshot::data_paths(&self.settings())?;
        let restarts = self.has_running_code()
            && !self.leaves_app_alone(&head).await?
            && self.differences(head.index).await?.count > 0;
        if self.runs_on_all() {
            // Each host runs such a service, which would go on writing to the replaced file.
            protected.extend(self.databases_in_use());
        }
        let writing = async {
            self.require_no_casualty(&head)?;
            self.update(|own| own.installing = Some(head.clone()));
            let head = head.clone();
            self.ask_helper(helper::Request::Install {
                head,
                protected,
                data,
            })
            .await
        };
        let outcome = if restarts {
            // The first check spares the visitors, and the second knows of the nodes whose turns came before this one.
            self.require_no_casualty(&head)?;
            self.parts.deployments.replace_code(Box::pin(writing)).await
        } else {
            writing.await
        };
        let restart_failure = outcome
            .as_ref()
            .err()
            .filter(|error| matches!(error, Error::Restart(_)));
        self.update(|own| own.restart_failure = restart_failure.map(ToString::to_string));
        if outcome.is_ok() {
            if follows_deployment {
                self.parts.deployments.accept_files().await;
            }
            self.update(|own| own.failure = None);
        }
        let state = self.state().await;
        self.update(|own| own.installing = None);
        state.and(outcome)
    }

    /// Where the app runs on all nodes, a snapshot with which it fails on one must not reach those that still serve.
    fn require_no_casualty(&self, head: &Head) -> Result<()> {
        let fails = |node: &str| {
            let conditions = self.parts.conditions.of_node(node);
            conditions
                .iter()
                .any(|condition| condition.kind == ConditionKind::AppFailing)
        };
        if !self.runs_on_all() || fails(self.node()) || self.own.borrow().is_mixed {
            return Ok(());
        }
        let has_it = |report: &report::Report| {
            [&report.head, &report.installing]
                .into_iter()
                .flatten()
                .any(|own| own.index == head.index)
        };
        match self
            .reports
            .all()
            .into_iter()
            .find(|(node, report)| has_it(report) && fails(node))
        {
            Some((node, _)) => Err(Error::Halted(node)),
            None => Ok(()),
        }
    }

    /// How this host's files differ from a stored index.
    pub(super) async fn differences(self: &Arc<Self>, index: Blob) -> Result<Listing> {
        self.locked(move |this| {
            let mut target = Index::read(&this.store, index)?.into_fitting()?;
            let mut protected = snapshot::protected(&this.settings())?;
            protected.extend(target.scope.hosts_roots());
            let retained = Retained::beside(&this.store, &target)?;
            let scope = target.scope.clone();
            let scan = this.watching(&scope, |watch| {
                snapshot::scan_beside(&this.store, &mut target, &protected, &retained, watch)
            });
            let local = scan?.index;
            let mut listing = snapshot::differences(&local, &target);
            if let Some(system) = &target.scope.system {
                for name in shadow::differing(&system.accounts, &retained.logins)? {
                    listing.add(format_args!("the account {name} (changed)"));
                    listing.elsewhere += 1;
                }
            }
            if let Some(images) = &target.scope.images {
                for name in images.differing()? {
                    listing.add(format_args!("the image {name} (changed)"));
                }
            }
            Ok(listing)
        })
        .await
    }

    pub(super) async fn fetch(&self, node: &str, index: Blob) -> Result<()> {
        self.source(node)
            .await?
            .fetch_all(&self.store, index, |_, _| {})
            .await
    }

    pub(super) async fn source(&self, node: &str) -> Result<Source> {
        let opened = self
            .parts
            .rpc
            .open(node, self.member(node)?.peer, transfer::METHOD)
            .await;
        Ok(Source {
            node: node.to_owned(),
            stream: opened.map_err(|error| Error::Peer(node.to_owned(), error))?,
        })
    }

    fn has(&self, head: &Head) -> bool {
        let own = self.own.borrow();
        own.head.as_ref() == Some(head) && !own.is_mixed
    }
}

impl Drop for Tenure {
    fn drop(&mut self) {
        self.0.update(|own| own.role = Role::FormerWriter);
    }
}
