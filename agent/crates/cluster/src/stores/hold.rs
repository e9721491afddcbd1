//! Holds responses until their files and SQLite commits are replicated.
//!
//! The node that has served a response decides. Its own proxy asks it directly. Another node's proxy gets the decision
//! with the response's bytes (`tunnel/marks.rs`), and asks in a second round trip only if that is not a release.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_config::Config;
use basic_balancer::{EndpointId, GateFuture, ResponseGate};
use basic_database::Primary;
use basic_database_types::Barrier;
use basic_directories::{Directories, Outcome};
use basic_membership::Cluster;
use basic_writer::{Quorum, Voter};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::settings::placement::runs_on_all_nodes;

const VOTE_WAIT: Duration = Duration::from_secs(10);

/// What the local app has changed since some time.
pub(crate) trait Changes: Send + Sync {
    fn are_replicated(&self, since: Instant) -> bool;

    /// Waits for the changes so far. Returns false if only the proxy can do that.
    fn replicated(&self, since: Instant) -> GateFuture<'_, bool>;
}

/// Everything that a response may have to wait for.
#[derive(Debug)]
pub struct Holds {
    own: EndpointId,
    directories: Option<Directories>,
    pages: Option<Primary>,
    quorum: Option<watch::Receiver<Quorum>>,
}

impl Holds {
    /// With a voter, a write whose files are on no other node is not acknowledged, unless the writer has no standby.
    pub fn new(
        cluster: &Cluster,
        voter: Option<&Voter>,
        directories: Option<Directories>,
        primary: Option<Primary>,
    ) -> Arc<Self> {
        Arc::new(Self {
            own: EndpointId::new(cluster.identity().id.as_str()),
            directories,
            pages: primary.filter(Primary::holds_responses),
            quorum: voter.map(Voter::quorum),
        })
    }

    /// Whether no response ever waits.
    pub fn is_empty(&self) -> bool {
        self.directories.is_none() && self.pages.is_none()
    }

    /// Holds the bytes of a connection that is passed on unread. They may acknowledge a write, so they wait as its response
    /// would, for the files and the commits `since` that time. The client has sent `received` bytes since the last response.
    ///
    /// # Errors
    /// Those may be lost.
    pub async fn hold_unread(&self, since: Instant, received: u64) -> Result<(), String> {
        if self.is_released(since, true) {
            return Ok(());
        }
        if let Some(files) = &self.directories
            && !files.is_untouched(since, true)
        {
            // An idle connection must not carry the memory of these waits.
            let outcome = Box::pin(files.hold_sized(since, received)).await;
            Box::pin(self.judge(outcome, &self.own, true)).await?;
        }
        match self.pages.as_ref().filter(|pages| !pages.is_durable(since)) {
            Some(pages) => Box::pin(pages.hold(self.own.as_str(), since))
                .await
                .map_err(crate::stores::for_client),
            None => Ok(()),
        }
    }

    /// Returns whether every serving node has the files.
    async fn hold_files(
        &self,
        served_by: &EndpointId,
        sent: Instant,
        is_write: bool,
    ) -> Result<bool, String> {
        let outcome = match &self.directories {
            None => Outcome::Replicated,
            Some(_) if *served_by == self.own && self.has_same_files(sent, is_write) => {
                Outcome::Replicated
            }
            Some(files) if *served_by == self.own => files.hold_here(sent, is_write).await,
            Some(files) => files.hold_on(served_by.as_str(), sent, is_write).await,
        };
        self.judge(outcome, served_by, is_write).await
    }

    /// Fails for a write whose files may be lost. Otherwise returns whether every serving node has them.
    async fn judge(
        &self,
        outcome: Outcome,
        served_by: &EndpointId,
        is_write: bool,
    ) -> Result<bool, String> {
        match outcome {
            Outcome::Isolated if is_write && !self.may_write_alone().await => Err(format!(
                "{served_by} could not copy the request's files to another node; they may be lost"
            )),
            Outcome::Unknown if is_write => Err(format!(
                "{served_by} was lost, or its directory wiped, before the request's files were replicated"
            )),
            outcome => Ok(outcome == Outcome::Replicated),
        }
    }

    fn has_same_files(&self, since: Instant, is_write: bool) -> bool {
        (self.directories.iter()).all(|files| files.is_untouched(since, is_write))
    }

    fn is_released(&self, since: Instant, is_write: bool) -> bool {
        self.has_same_files(since, is_write)
            && self.pages.iter().all(|primary| primary.is_durable(since))
    }

    /// Whether no other node can take over, if need be after the vote that drops a lost standby.
    async fn may_write_alone(&self) -> bool {
        let Some(mut quorum) = self.quorum.clone() else {
            return true;
        };
        let is_alone = |quorum: &Quorum| {
            quorum
                .record
                .iter()
                .all(|record| record.standbys.is_empty())
        };
        let decided = quorum.wait_for(|quorum| is_alone(quorum) || !quorum.has_majority());
        matches!(timeout(VOTE_WAIT, decided).await, Ok(Ok(quorum)) if is_alone(&quorum))
    }
}

/// What a node's writes to the database and to Redis wait for, so that no process on another node learns of a file
/// before it is there. `None` if there are no files, or all processes run on one node.
pub fn barrier(settings: &Config, directories: Option<&Directories>) -> Option<Barrier> {
    let directories = directories.filter(|_| runs_on_all_nodes(settings))?.clone();
    Some(Arc::new(move || directories.publish()))
}

impl ResponseGate for Holds {
    fn hold<'a>(
        &'a self,
        served_by: &'a EndpointId,
        sent: Instant,
        is_write: bool,
    ) -> Option<GateFuture<'a, Result<bool, String>>> {
        if is_write && let Some(pages) = &self.pages {
            pages.count_write();
        }
        if *served_by == self.own && self.is_released(sent, is_write) {
            return None;
        }
        Some(Box::pin(async move {
            // The files come first, because a new database is found among them.
            let is_replicated = self.hold_files(served_by, sent, is_write).await?;
            if let Some(pages) = &self.pages {
                let held = pages.hold(served_by.as_str(), sent).await;
                held.map_err(crate::stores::for_client)?;
            }
            Ok(is_replicated)
        }))
    }
}

/// Only the proxy knows whether a request is a write, which the wait for files depends on. So that wait is left to it.
impl Changes for Holds {
    fn are_replicated(&self, since: Instant) -> bool {
        self.is_released(since, true)
    }

    fn replicated(&self, since: Instant) -> GateFuture<'_, bool> {
        Box::pin(async move {
            match &self.pages {
                _ if !self.has_same_files(since, true) => false,
                Some(pages) => pages.hold(self.own.as_str(), since).await.is_ok(),
                None => true,
            }
        })
    }
}
