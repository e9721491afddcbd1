//! Turns an operator's edit of a delivered file into its next version.
//!
//! A cluster with the mirror does this on the writer. There, the operator may change any file by hand, and expects a
//! failover to have it. The writer's file equals the new version already, so its app is not restarted.

use std::path::PathBuf;

use basic_agent_cluster::operations::Actor;
use basic_agent_types::files::{Audience, FileId};
use tracing::info;

use super::swap::Swap;
use super::{Draft, FileError, Files, Precondition};

/// A delivered file whose edit could not become a version.
#[derive(Debug, thiserror::Error)]
pub enum EditError {
    /// The file is missing, or cannot be read.
    #[error("cannot read {path}: {1}", path = .0.display())]
    Read(PathBuf, std::io::Error),
    /// The content is invalid, or the store refuses it.
    #[error("the edit of {path} cannot become the next version of its shared file: {1}", path = .0.display())]
    Publish(PathBuf, FileError),
}

impl Files {
    /// Whether a delivered file differed from its version when it was last compared.
    pub fn has_edits(&self) -> bool {
        !self.0.edited.is_empty()
    }

    /// Returns when a comparison has found a new edit.
    pub async fn edit_found(&self) {
        self.0.edit_found.notified().await;
    }

    /// Publishes each delivered file that differs from its version. It leaves a file alone during a gray release, and
    /// while this node has yet to get the current version.
    pub async fn publish_edits(&self) -> Result<(), EditError> {
        let delivered = self.0.delivered.iter();
        let delivered =
            Vec::from_iter(delivered.map(|file| (file.key().clone(), file.value().clone())));
        for (id, path) in delivered {
            self.publish_edit(&id, path).await?;
        }
        Ok(())
    }

    async fn publish_edit(&self, id: &FileId, path: PathBuf) -> Result<(), EditError> {
        let Some(applied) = self.0.applied.get(id).map(|applied| applied.clone()) else {
            return Ok(());
        };
        let file = path.clone();
        let read = tokio::task::spawn_blocking(move || Swap::new(&file)?.content()).await;
        let content = read
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| EditError::Read(path.clone(), error))?;
        let failed = |error| EditError::Publish(path.clone(), error);
        let history = self.load(id).map_err(|error| failed(error.into()))?;
        let is_current = history
            .current()
            .is_some_and(|current| current.version == applied.version);
        if content == applied.content || !is_current || history.gray().is_some() {
            return Ok(());
        }
        let draft = Draft {
            content: content.into(),
            format: None,
            format_hint: None,
            secret: None,
            schema: None,
        };
        let actor = Actor::new(
            Some("basic-agent"),
            None,
            Some("it was edited on the writer"),
        )
        .expect("the texts are short");
        let expected = Precondition::Current(vec![applied.version.clone()]);
        self.publish(id, draft, &Audience::default(), &expected, &actor)
            .await
            .map_err(failed)?;
        info!(file = %id, "published an edit of a shared file");
        Ok(())
    }
}
