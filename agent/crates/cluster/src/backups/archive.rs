//! The mirror's share of a backup repository. The backups store its objects, and the mirror decides what they hold.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use basic_agent_config::Config;

use crate::console::Console;

type Result<T> = std::result::Result<T, ArchiveError>;

/// One series of versions in an open repository, and the parts to which they refer.
#[async_trait]
pub trait Archive: Send + Sync {
    /// The version of the time that a recovery wants, and otherwise the newest.
    async fn version(&self) -> Result<Option<Vec<u8>>>;

    /// The name changes with each version, and costs no download.
    async fn newest_name(&self) -> Result<Option<String>>;

    async fn oldest_version(&self) -> Result<Option<Vec<u8>>>;

    /// Also deletes the expired versions.
    async fn add_version(&self, content: Vec<u8>, retention: Duration) -> Result<()>;

    /// The names of the parts. They must have no hyphen.
    async fn parts(&self) -> Result<Vec<String>>;

    async fn get(&self, part: &str) -> Result<Vec<u8>>;

    async fn put(&self, part: &str, content: Vec<u8>) -> Result<()>;

    async fn delete(&self, part: &str) -> Result<()>;
}

/// Where this node stores the mirror.
#[async_trait]
pub trait Destination: Send + Sync {
    /// Fails unless the repository is still this cluster's.
    async fn enter(&self) -> Result<Box<dyn Archive + '_>>;

    fn retention(&self) -> Duration;
}

/// The mirror, as the backups see it.
#[async_trait]
pub trait Keeper: fmt::Debug + Send + Sync {
    /// Keeps the stored version current.
    async fn keep(self: Arc<Self>, destination: &dyn Destination) -> !;

    /// Waits until [`Self::keep`] has made an attempt, whatever its result. Returns at once while the mirror is off.
    async fn first_attempt(&self);
}

/// The mirror's part of a standby site.
#[async_trait(?Send)]
pub trait Follow: Send {
    /// Gives this host the newest version. Returns what it still lacks, such as packages, as clauses.
    async fn follow(
        &mut self,
        archive: &dyn Archive,
        settings: &Config,
        output: &mut dyn Console,
    ) -> io::Result<Vec<String>>;
}

/// Why an [`Archive`] cannot be used. Each variant has the repository's own error.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// An object is corrupt or has another key, so another attempt would not help.
    #[error(transparent)]
    Undecryptable(Box<dyn Error + Send + Sync>),
    /// An object does not exist.
    #[error(transparent)]
    Missing(Box<dyn Error + Send + Sync>),
    #[error(transparent)]
    Other(Box<dyn Error + Send + Sync>),
}

impl From<io::Error> for ArchiveError {
    fn from(error: io::Error) -> Self {
        Self::Other(error.into())
    }
}
