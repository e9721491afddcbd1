//! Takes the data directory that a command on this host has replayed, and rolls the cluster back to it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use basic_os::{paths, saved};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::replay::COMPLETE;
use super::workspace::Workspace;
use crate::data::directory::Directory;
use crate::state::status::Role;
use crate::state::view::{Adoption, Rollback};
use crate::{Primary, Result};

/// How long the command waits for the restored server to accept clients.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

impl Primary {
    /// Fails unless the [`crate::Replay`] with this id is beside this node's data, and that data is the cluster's.
    pub fn check_rollback(&self, id: &str) -> Result<()> {
        self.workspace(id).map(drop)
    }

    /// Makes this node the writer, with the data of a prepared [`crate::Replay`]. Returns where the old data is. The
    /// standbys then make new copies.
    pub async fn roll_back(&self, id: &str) -> Result<PathBuf> {
        let workspace = self.workspace(id)?;
        if workspace.read(COMPLETE)?.is_none() {
            return Err(Error::new(Code::Invalid, "that replay is not complete"));
        }
        let name = format!(".before-restore-{}", saved::timestamp());
        let replayed = self.server_directory()?.sibling(&name);
        paths::rename(workspace.join("data"), &replayed.path)?;
        let this = self.clone();
        // A client that disconnects must not end the rollback halfway.
        let exchanging = tokio::spawn(async move { this.exchange(replayed).await });
        (exchanging.await).map_err(|error| Error::new(Code::Other, error.to_string()))?
    }

    async fn exchange(&self, replayed: Directory) -> Result<PathBuf> {
        let (outcome, ended) = oneshot::channel();
        let appointed = self.become_only_holder(&replayed, outcome).await;
        if let Err(error) = appointed {
            replayed.delete()?;
            return Err(error.next("repeat the restore; the database is as it was"));
        }
        let interrupted = || {
            let message = "the rollback was interrupted";
            Error::new(Code::Other, message).next("see `basic-agent database status`")
        };
        tokio::select! {
            outcome = ended => outcome.map_err(|_| interrupted())??,
            // The reconciler has failed before it took the request.
            () = self.until(|view| view.rollback.is_some() && view.adoption.is_none()) => {
                if self.update(|view| view.rollback.take()).is_some() {
                    replayed.delete()?;
                }
                return Err(interrupted());
            }
        }
        // The data is replaced either way, and `status` reports a writer that does not open.
        let _ = timeout(OPEN_TIMEOUT, self.until(|view| view.own.role == Role::Open)).await;
        Ok(replayed.path)
    }

    async fn become_only_holder(
        &self,
        replayed: &Directory,
        outcome: oneshot::Sender<Result<()>>,
    ) -> Result<()> {
        self.admit().await?;
        // The directory that is saved must have every commit.
        if !self.is_open_writer() {
            basic_database_types::Primary::change_writer(
                self,
                &self.0.config.node,
                basic_database_types::Consent::Vote,
            )
            .await?;
        }
        self.update(|view| {
            let has_majority = view.quorum.has_majority();
            if view.own.role != Role::Open || view.adoption.is_some() || !has_majority {
                return Err(Error::new(
                    Code::NoWriter,
                    "this node has not become the writer, or lacks a majority",
                ));
            }
            view.rollback = Some(Rollback {
                replayed: replayed.clone(),
                term: view.term,
                outcome,
            });
            view.adoption = Some(Adoption::AsSource);
            view.found(Instant::now());
            Ok(())
        })
    }

    fn workspace(&self, id: &str) -> Result<Directory> {
        let workspace = Workspace::find(&self.server_directory()?, id)?;
        if !workspace.path.is_dir() {
            let message = "the command does not run on this agent's host";
            return Err(Error::new(Code::NotFound, message).next("run it on a node with data"));
        }
        Ok(workspace)
    }

    fn server_directory(&self) -> Result<Directory> {
        let view = self.view();
        let engine = view.local.engine.as_ref();
        let engine = engine.filter(|_| view.own.state == basic_database_types::State::Ready);
        engine.map(|it| it.directory().clone()).ok_or_else(|| {
            Error::new(
                Code::Invalid,
                "this node runs no current copy of the database server",
            )
            .next("see `basic-agent database status`")
        })
    }
}
