//! This node's record of the version that it has installed.

use std::path::PathBuf;

use basic_agent_config::VERSION_FILE_NAME;
use basic_agent_types::deploy::Deployment;
use basic_os::atomic;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::Deployments;
use super::history::Disk;

/// `DATA_DIR/deployed.json`.
#[derive(Debug, Serialize, Deserialize)]
struct Installed {
    deployment: String,
    is_complete: bool,
    /// A script overwrites the node's own code. Earlier releases do not record this, and a node that has been serving
    /// such code under one of them goes on doing so.
    #[serde(default)]
    is_in_place: bool,
    #[serde(default)]
    needs_migration: bool,
}

impl Deployments {
    fn file(&self) -> PathBuf {
        self.parts.settings.node.data_dir.join("deployed.json")
    }

    /// The backups store this file whenever it changes.
    pub(super) fn version_file(&self) -> PathBuf {
        self.parts.settings.node.data_dir.join(VERSION_FILE_NAME)
    }

    pub(super) async fn installed_id(&self) -> Option<String> {
        self.disk().await.installed().map(str::to_owned)
    }

    /// A file that cannot be read shows no installed version, so the node installs the current one again.
    pub(super) async fn disk(&self) -> Disk {
        let content = tokio::fs::read(self.file()).await.ok();
        let Some(installed) =
            content.and_then(|json| serde_json::from_slice::<Installed>(&json).ok())
        else {
            return Disk::Own;
        };
        match installed {
            Installed {
                is_complete: false,
                is_in_place: false,
                ..
            } => Disk::Own,
            Installed {
                is_complete: false,
                deployment,
                ..
            } => Disk::Partial(deployment),
            Installed {
                needs_migration: true,
                is_in_place: true,
                deployment,
                ..
            } => Disk::Unmigrated(deployment),
            Installed { deployment, .. } => Disk::Complete(deployment),
        }
    }

    pub(super) async fn note_installed(
        &self,
        deployment: &Deployment,
        is_complete: bool,
    ) -> Result<(), String> {
        let installed = Installed {
            deployment: deployment.id.clone(),
            is_complete,
            is_in_place: self.deploys_tags().is_none(),
            needs_migration: !self.config()?.migrate.words().is_empty(),
        };
        let path = self.file();
        let version_file = self.version_file();
        let version = deployment.version.clone();
        let writing = spawn_blocking(move || {
            if is_complete {
                atomic::replace(&version_file, version.as_bytes())?;
            }
            atomic::replace(&path, &serde_json::to_vec(&installed)?)
        });
        let written = writing.await;
        let written = written.unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| format!("cannot write {}: {error}", self.file().display()))
    }
}
