//! Stores the mirror's objects in a repository. The mirror's own crate decides what they hold.
//!
//! ```text
//! mirror/TIME-SERIES         a version
//! mirror-parts/NAME-SERIES   an object to which versions refer
//! ```

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basic_agent_cluster::backups::archive::{Archive, ArchiveError, Destination, Keeper};
use jiff::Timestamp;

use crate::place::Place;
use crate::series::{Folder, Series};
use crate::storage::{Error, Storage};

type Result<T> = std::result::Result<T, ArchiveError>;

const PARTS: &str = "mirror-parts";

/// One series of versions in an open storage.
pub struct StoredArchive<'a> {
    pub(crate) storage: Storage,
    pub(crate) series: Series<'a>,
    /// A recovery wants the version of this time, and otherwise the newest.
    pub(crate) until: Option<Timestamp>,
}

struct OwnSeries<'a> {
    place: &'a Place,
    series: Series<'a>,
}

/// The mirror has secrets, so the place must have a key.
pub(crate) async fn keep(place: &Place, series: Series<'_>, keeper: Option<&Arc<dyn Keeper>>) -> ! {
    match keeper {
        Some(keeper) => keeper.clone().keep(&OwnSeries { place, series }).await,
        None => std::future::pending().await,
    }
}

#[async_trait]
impl Destination for OwnSeries<'_> {
    async fn enter(&self) -> Result<Box<dyn Archive + '_>> {
        Ok(Box::new(StoredArchive {
            storage: self.place.enter().await?.require_claim()?.storage,
            series: self.series,
            until: None,
        }))
    }

    fn retention(&self) -> Duration {
        self.place.access.config.retention
    }
}

impl StoredArchive<'_> {
    pub fn of_writer(storage: Storage) -> Self {
        Self {
            storage,
            series: Series::Writer,
            until: None,
        }
    }

    fn object(&self, part: &str) -> String {
        format!("{PARTS}/{part}-{}", self.series.suffix())
    }
}

#[async_trait]
impl Archive for StoredArchive<'_> {
    async fn version(&self) -> Result<Option<Vec<u8>>> {
        let reading = self
            .storage
            .version(Folder::Mirror, self.series, self.until);
        Ok(reading.await?)
    }

    async fn newest_name(&self) -> Result<Option<String>> {
        let listing = self.storage.newest_name(Folder::Mirror, self.series);
        Ok(listing.await?)
    }

    async fn oldest_version(&self) -> Result<Option<Vec<u8>>> {
        let reading = self.storage.oldest_version(Folder::Mirror, self.series);
        Ok(reading.await?)
    }

    async fn add_version(&self, content: Vec<u8>, retention: Duration) -> Result<()> {
        let storage = &self.storage;
        let adding = storage.add_version(Folder::Mirror, self.series, content, retention);
        Ok(adding.await?)
    }

    async fn parts(&self) -> Result<Vec<String>> {
        let names = self.storage.list(PARTS.to_owned()).await?;
        let own = names
            .iter()
            .filter_map(|name| name.split_once('-'))
            .filter(|(_, suffix)| *suffix == self.series.suffix());
        Ok(own.map(|(name, _)| name.to_owned()).collect())
    }

    async fn get(&self, part: &str) -> Result<Vec<u8>> {
        Ok(self.storage.get(self.object(part)).await?)
    }

    async fn put(&self, part: &str, content: Vec<u8>) -> Result<()> {
        Ok(self.storage.put(self.object(part), content).await?)
    }

    async fn delete(&self, part: &str) -> Result<()> {
        Ok(self.storage.delete(self.object(part)).await?)
    }
}

impl From<Error> for ArchiveError {
    fn from(error: Error) -> Self {
        match error {
            Error::WrongKey | Error::Corrupt(_) => Self::Undecryptable(error.into()),
            Error::Missing(_) => Self::Missing(error.into()),
            _ => Self::Other(error.into()),
        }
    }
}
