//! What operators and other nodes ask of a node's mirror.
//!
//! All of it goes through the peer port, and none through the API. A snapshot has root's files, so it takes the cluster's
//! secret to read or to choose one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::rpc;
use basic_agent_config::{Installation, WITNESS_LABEL};
use basic_membership::{Member, MemberState};
use basic_peer::Connector;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::capture::{Extent, require_idle_dpkg};
use super::report::Role;
use super::{FLUSH_TIMEOUT, Mirror, Source};
use crate::blueprint::Blueprint;
use crate::error::{Error, Result, about};
use crate::inventory::Inventory;
use crate::snapshot::{Blob, Head, Index, Listing, Wanted};

pub(super) const FINISH: &str = "mirror.finish.1";
pub(super) const RELEASE: &str = "mirror.release.1";
const FLUSH: &str = "mirror.flush.1";
const HISTORY: &str = "mirror.history.1";
const PROPOSE: &str = "mirror.propose.1";
const PROPOSE_EARLIER: &str = "mirror.propose-earlier.1";
const COMPARE: &str = "mirror.compare.1";
const ADOPT: &str = "mirror.adopt.1";
const BLUEPRINT: &str = "mirror.blueprint.1";
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the nodes may take to hear of a writer, as just after the mirror was turned on.
const WRITER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new cluster may take to begin its first snapshot.
const FIRST_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);
/// A first snapshot reads and copies every file.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// A command's connection to an agent.
pub struct Client {
    pub connector: Connector,
    pub address: SocketAddr,
}

/// Files that an operator may give to all hosts.
#[derive(Debug, Serialize, Deserialize)]
pub struct Proposal {
    /// The node whose store has them.
    node: String,
    index: Blob,
    /// For a standby's files, the index that the writer had published when they were read.
    base: Option<Blob>,
    pub writer: String,
    /// Set for a rollback.
    pub earlier: Option<Head>,
    /// The rollback leads to the current snapshot, so it takes back only changes that were never published.
    pub is_current: bool,
    /// What a rollback leaves as it is in the app's trees, because the app has stored it.
    #[serde(default)]
    pub kept: BTreeSet<PathBuf>,
    /// The app's trees.
    pub roots: Vec<PathBuf>,
    /// The files are those of the whole server, with its packages and its accounts.
    #[serde(default)]
    pub is_whole: bool,
    /// The cluster's snapshots have had only the app's trees so far.
    #[serde(default)]
    pub widens: bool,
    /// How each node's files differ from them, or why that is unknown.
    pub differences: BTreeMap<String, Result<Listing, String>>,
}

impl Client {
    /// The newest comes first.
    pub async fn history(&self) -> io::Result<Vec<Head>> {
        self.call(HISTORY, ()).await
    }

    /// Proposes the files that the agent's host has now.
    pub async fn propose(&self) -> io::Result<Proposal> {
        self.call(PROPOSE, ()).await
    }

    /// Proposes the snapshot with this id, or else the one before the last change.
    pub async fn propose_earlier(&self, id: Option<&str>) -> io::Result<Proposal> {
        self.call(PROPOSE_EARLIER, id).await
    }

    /// Makes the proposal the cluster's snapshot. Returns the failures of the standbys.
    pub async fn adopt(&self, proposal: &Proposal) -> io::Result<Vec<String>> {
        self.call(ADOPT, proposal).await
    }

    pub async fn blueprint(&self) -> io::Result<Blueprint> {
        self.call(BLUEPRINT, ()).await
    }

    pub async fn source(&self) -> Result<Source> {
        Source::at(&self.connector, self.address).await
    }

    async fn call<R: DeserializeOwned>(
        &self,
        method: &str,
        request: impl Serialize,
    ) -> io::Result<R> {
        timeout(
            COMMAND_TIMEOUT,
            rpc::call_at(&self.connector, self.address, method, &request),
        )
        .await?
    }
}

impl Mirror {
    /// Has the writer publish what is outstanding, and waits until `node` has it, or every running node.
    /// Returns false if changes stay behind, because the site does not work.
    pub async fn flush(&self, node: Option<&str>) -> Result<bool> {
        self.flush_within(node, 2 * FLUSH_TIMEOUT).await
    }

    /// Like [`Mirror::flush`], before a deployment moves the writer. A node that was behind already does not hold that up, because
    /// `status` reports it.
    pub async fn flush_before_deployment(&self) -> Result<()> {
        let reports = self.reports.all();
        let was_well = reports
            .values()
            .all(|report| report.head.is_some() && report.failure.is_none());
        match self.flush(None).await {
            Err(error) if was_well => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "a node lacks the writer's last changes before a deployment");
            }
            Ok(_) => {}
        }
        Ok(())
    }

    async fn flush_within(&self, node: Option<&str>, limit: Duration) -> Result<bool> {
        match self.writer() {
            Ok(writer) if self.is_on() && self.deployment().is_ok() => {
                self.call(&writer, FLUSH, node, limit).await
            }
            _ => Ok(true),
        }
    }

    /// Like [`Mirror::flush`], for a writer that is about to stop whatever the outcome.
    pub async fn flush_before_stop(&self) {
        let flushing = async { tokio::join!(self.flush(None), self.await_adoptions()).0 };
        if self.role() == Role::Writer
            && let outcome @ (Err(_) | Ok(Err(_))) = timeout(STOP_TIMEOUT, flushing).await
        {
            tracing::warn!(
                ?outcome,
                "a standby may lack the last changes of the code and the settings"
            );
        }
    }

    pub(super) fn serve_requests(self: &Arc<Self>) {
        self.handle(FINISH, |this, ()| async move { this.publish_now().await });
        self.handle(RELEASE, |this, ()| this.release_withheld());
        self.handle(FLUSH, Self::send_outstanding);
        self.handle(super::commands::AWAIT_COMMANDS, |this, ()| {
            this.await_own_commands()
        });
        self.handle(HISTORY, |this, ()| async move {
            Ok(this.state().await?.history)
        });
        self.handle(PROPOSE, |this, ()| this.propose());
        self.handle(PROPOSE_EARLIER, Self::propose_earlier);
        self.handle(COMPARE, |this, (node, index): (String, Blob)| async move {
            if node != this.node() && this.is_on() {
                this.source(&node)
                    .await?
                    .fetch(&this.store, vec![index], |_, _| {})
                    .await?;
            }
            this.differences(index).await
        });
        self.handle(ADOPT, Self::adopt);
        self.handle(BLUEPRINT, |this, ()| async move {
            // Just after the set-up, the first snapshot waits until this node leads and its app has passed a check, ...
            let mut own = this.own.subscribe();
            let has_snapshot = own.wait_for(|own| own.head.is_some() || !this.is_on());
            drop(timeout(FIRST_SNAPSHOT_TIMEOUT, has_snapshot).await);
            // ... and may then be reading large trees or images.
            this.flush_within(Some(this.node()), COMMAND_TIMEOUT)
                .await?;
            this.blueprint().await
        });
    }

    async fn send_outstanding(self: Arc<Self>, only: Option<String>) -> Result<bool> {
        let deployment = self.deployment()?;
        // A planned move must not leave half of an installation behind.
        if self.has_whole_server() {
            require_idle_dpkg()?;
        }
        let is_sent = self.require_working_site().is_ok() || !self.own.borrow().is_outstanding;
        // The standbys follow no other snapshot than such a one. Where they run the app, only a new writer installs it.
        let Some(head) = self.publish_now().await?.filter(|head| {
            head.node == self.node() && head.deployment == deployment && !self.runs_on_all()
        }) else {
            return Ok(is_sent);
        };
        for node in self
            .reports
            .all()
            .into_keys()
            .filter(|node| only.as_ref().is_none_or(|only| only == node))
        {
            self.await_installed(&node, &head, FLUSH_TIMEOUT).await?;
        }
        Ok(is_sent)
    }

    async fn propose(self: Arc<Self>) -> Result<Proposal> {
        // A standby's proposal must not take the writer's last changes back.
        if self.await_writer().await? != self.node() {
            self.flush(Some(self.node())).await?;
        }
        let base = self.situation().1.map(|head| head.index);
        let index = self.capture(Extent::Widest).await?.index;
        let proposal = self.proposal(index, None).await?;
        Ok(Proposal { base, ..proposal })
    }

    async fn propose_earlier(self: Arc<Self>, id: Option<String>) -> Result<Proposal> {
        let writer = self.await_writer().await?;
        // Only the writer knows what the app has stored in its trees.
        if writer != self.node() {
            return self
                .call(&writer, PROPOSE_EARLIER, id, COMMAND_TIMEOUT)
                .await;
        }
        let history = self.state().await?.history;
        let current = history.first().cloned();
        let kept = match &current {
            Some(head) if head.trees.is_some() => self.locked(Self::stored_by_app).await?,
            _ => BTreeSet::new(),
        };
        let earlier = match id {
            Some(id) => history.into_iter().find(|head| head.id() == id),
            None => self.first_different(history, &kept).await?,
        };
        let earlier = earlier.ok_or(Error::UnknownSnapshot)?;
        if earlier.deployment != self.deployment()? {
            return Err(Error::BeforeDeployment);
        }
        let is_current = current
            .as_ref()
            .is_some_and(|head| head.has_trees_of(&earlier));
        let trees = self.trees_of(&earlier, &kept).await?;
        let index = match current.filter(|head| head.trees.is_some()) {
            Some(current) => {
                let combining = self.locked(move |this| {
                    let server = Index::read(&this.store, current.index)?;
                    server
                        .with_trees_of(Index::read(&this.store, trees)?)
                        .store(&this.store)
                });
                combining.await?
            }
            None if earlier.trees.is_some() => trees,
            None => earlier.index,
        };
        Ok(Proposal {
            index,
            is_current,
            kept,
            ..self.proposal(trees, Some(earlier)).await?
        })
    }

    /// An index of the part of a snapshot that a rollback brings back.
    async fn trees_of(self: &Arc<Self>, head: &Head, kept: &BTreeSet<PathBuf>) -> Result<Blob> {
        let (index, kept) = (head.index, kept.clone());
        self.locked(move |this| {
            let mut trees = Index::read(&this.store, index)?.into_trees();
            trees.exclude(&kept);
            trees.store(&this.store)
        })
        .await
    }

    /// The places inside the app's trees at which the inventory has found its data. It blocks.
    fn stored_by_app(&self) -> Result<BTreeSet<PathBuf>> {
        let settings = self.settings();
        let data_dir = &settings.node.data_dir;
        let installation = Installation::read(data_dir).map_err(about(data_dir))?;
        let mut places = Inventory::open(&settings, &installation).open_places();
        places.extend(self.adopted().iter().map(|adopted| adopted.path()));
        let scope = self.scope.lock();
        places.retain(|place| scope.is_apps(place) && !scope.roots.contains(place));
        Ok(places)
    }

    async fn first_different(
        self: &Arc<Self>,
        history: Vec<Head>,
        kept: &BTreeSet<PathBuf>,
    ) -> Result<Option<Head>> {
        // A change that breaks the site moves the writer, and stays on the former one without having been published.
        // If the writer has fetched that change since, it is the current snapshot.
        let author = history.first().map(|head| &head.node);
        let has_unpublished = !self.runs_on_all()
            && self.reports.all().iter().any(|(node, report)| {
                report.has_other_trees() && author != Some(node)
                    || report.role == Role::FormerWriter && report.is_outstanding
            });
        for head in Head::without_rejected(&history) {
            if has_unpublished
                || self
                    .differences(self.trees_of(&head, kept).await?)
                    .await?
                    .count
                    > 0
            {
                return Ok(Some(head));
            }
        }
        Ok(None)
    }

    async fn proposal(self: &Arc<Self>, index: Blob, earlier: Option<Head>) -> Result<Proposal> {
        let scope = self
            .locked(move |this| Index::scope_of(&this.store, index))
            .await?;
        let mut differences = BTreeMap::new();
        for member in self.cluster().members().iter() {
            if member.state != MemberState::Removed
                && !member.metadata.labels.contains_key(WITNESS_LABEL)
                && (earlier.is_some() || !member.is_self)
            {
                let listing = self
                    .call(
                        member.id.as_str(),
                        COMPARE,
                        (self.node(), index),
                        COMMAND_TIMEOUT,
                    )
                    .await;
                differences.insert(
                    member.id.to_string(),
                    listing.map_err(|error| error.to_string()),
                );
            }
        }
        let is_whole = scope.is_whole();
        let was_narrow = self
            .own
            .borrow()
            .head
            .as_ref()
            .is_none_or(|head| head.trees.is_none());
        let roots = scope
            .roots
            .into_iter()
            .filter(|root| root.exists())
            .collect();
        Ok(Proposal {
            node: self.node().to_owned(),
            index,
            base: None,
            writer: self.writer()?,
            earlier,
            is_current: false,
            kept: BTreeSet::new(),
            roots,
            is_whole,
            widens: is_whole && was_narrow,
            differences,
        })
    }

    async fn adopt(self: Arc<Self>, proposal: Proposal) -> Result<Vec<String>> {
        if proposal.writer != self.node() {
            return self
                .call(&proposal.writer, ADOPT, &proposal, COMMAND_TIMEOUT)
                .await;
        } else if proposal.node != self.node() {
            self.fetch(&proposal.node, proposal.index).await?;
        }
        let turn = self.turn.lock().await;
        if self.role() != Role::Writer {
            return Err(Error::WriterMoved);
        }
        let index = proposal.index;
        // While the operator was asked, the objects may have been collected, and the writer may have published more.
        let is_stored = self
            .locked(move |this| {
                Ok(this.store.has(index)?
                    && this
                        .store
                        .missing(Index::blobs_of(&this.store, index)?)?
                        .is_empty())
            })
            .await?;
        let state = self.state().await?;
        let has_moved = proposal.node != self.node()
            && proposal.base.is_some()
            && proposal.base != state.current().map(|head| head.index);
        if !is_stored || has_moved {
            return Err(Error::ProposalOutdated);
        }
        let mut head = self.next_head(&state, index).await?;
        head.equalized = head.time;
        // The next rollback must recognize this one, whatever the app has stored in between.
        if let Some(earlier) = proposal.earlier.as_ref().filter(|_| head.trees.is_some()) {
            head.trees = earlier.trees.or(head.trees);
        }
        if proposal.is_whole {
            head.wholly_equalized = Some(head.time);
        }
        if proposal.node == self.node() && proposal.earlier.is_none() {
            self.record(head.clone()).await?;
        } else {
            // The app restarts with the files, and may need their packages.
            if proposal.earlier.is_none() {
                self.follow_packages(index, Wanted::All).await?;
            }
            self.install(head.clone()).await?;
        }
        drop(turn);
        self.update(|own| own.failure = None);
        // The writer's files may have changed since the proposal.
        self.changes.send_modify(|count| *count += 1);
        let mut failures = Vec::new();
        for node in self.reports.all().into_keys() {
            failures.extend(
                self.await_installed(&node, &head, COMMAND_TIMEOUT)
                    .await
                    .err()
                    .map(|error| error.to_string()),
            );
        }
        Ok(failures)
    }

    async fn await_writer(&self) -> Result<String> {
        if !self.is_on() {
            return Err(Error::Off);
        }
        let _ = timeout(WRITER_TIMEOUT, self.until(|| self.writer().is_ok())).await;
        self.writer()
    }

    /// The work goes on if the caller disconnects, because it may hold the turn for the helper.
    fn handle<Q, R, F>(self: &Arc<Self>, method: &'static str, work: fn(Arc<Self>, Q) -> F)
    where
        Q: DeserializeOwned + 'static,
        R: Serialize + Send + 'static,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        let asked = Arc::downgrade(self);
        self.parts.rpc.handle(method, move |request| {
            let task = asked
                .upgrade()
                .map(|this| tokio::spawn(work(this, request)));
            async {
                task.ok_or("the agent is stopping")?
                    .await
                    .map_err(Error::from)
                    .flatten()
                    .map_err(|error| error.to_string())
            }
        });
    }

    pub(super) async fn call<R: DeserializeOwned>(
        &self,
        node: &str,
        method: &str,
        request: impl Serialize,
        limit: Duration,
    ) -> Result<R> {
        self.parts
            .rpc
            .call(&self.member(node)?, method, &request, limit)
            .await
            .map_err(|error| Error::Peer(node.to_owned(), error))
    }

    pub(super) fn member(&self, node: &str) -> Result<Member> {
        let members = self.cluster().members();
        let member = members.iter().find(|member| member.id.as_str() == node);
        member
            .cloned()
            .ok_or_else(|| Error::Peer(node.to_owned(), io::ErrorKind::HostUnreachable.into()))
    }
}
