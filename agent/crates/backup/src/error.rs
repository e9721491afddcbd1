//! The errors of reading and restoring a backup in a command's process.

use basic_agent_cluster::client::ClientError;
use basic_agent_config::{ConfigErrors, Printable};

use crate::ArchiveError;

/// Why a backup was not read or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The backup file cannot be used.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// A request to the agent failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The settings are wrong.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// The storage, the replay or a check of the cluster failed.
    #[error(transparent)]
    Failed(Box<dyn std::error::Error + Send + Sync>),
}

/// A failure that came before any change.
pub fn unusable(cause: impl ToString) -> Error {
    let cause = cause.to_string();
    Error::Failed(format!("{}; nothing was changed", Printable::plain(&cause)).into())
}
