//! The mirror's share of a backup place. The mirror's own crate decides what the objects hold.
//!
//! ```text
//! mirror/TIME-SERIES         a version
//! mirror-parts/NAME-SERIES   an object to which versions refer
//! ```

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use jiff::Timestamp;

use crate::place::Place;
use crate::series::{Folder, Series};
use crate::storage::{Result, Storage};

const PARTS: &str = "mirror-parts";

/// The mirror, whose crate depends on this one.
pub trait Keeper: std::fmt::Debug + Send + Sync {
    /// Keeps the stored version current.
    fn keep(self: Arc<Self>, destination: Destination<'_>) -> BoxFuture<'_, Infallible>;

    /// Waits until [`Self::keep`] has made an attempt, whatever its result. Returns at once while the mirror is off.
    fn first_attempt(&self) -> BoxFuture<'_, ()>;
}

/// The mirror's part of a standby site.
pub trait Follow: Send {
    /// Gives this host the newest version. Returns what it still lacks, such as packages, as clauses.
    fn follow<'a>(
        &'a mut self,
        archive: Archive<'a>,
        settings: &'a basic_agent_config::Config,
        output: &'a mut dyn crate::Console,
    ) -> futures_util::future::LocalBoxFuture<'a, std::io::Result<Vec<String>>>;
}

/// Where this node stores the mirror.
pub struct Destination<'a> {
    place: &'a Place,
    series: Series<'a>,
}

/// One series of versions in an open storage.
pub struct Archive<'a> {
    pub(crate) storage: Storage,
    pub(crate) series: Series<'a>,
    /// A recovery wants the version of this time, and otherwise the newest.
    pub(crate) until: Option<Timestamp>,
}

/// The mirror has secrets, so the place must have a key.
pub(crate) async fn keep(
    place: &Place,
    series: Series<'_>,
    keeper: Option<&Arc<dyn Keeper>>,
) -> Infallible {
    match keeper {
        Some(keeper) => keeper.clone().keep(Destination { place, series }).await,
        None => std::future::pending().await,
    }
}

impl Destination<'_> {
    /// Fails unless the place is still this cluster's.
    pub async fn enter(&self) -> Result<Archive<'_>> {
        Ok(Archive {
            series: self.series,
            ..Archive::of_writer(self.place.enter().await?.require_claim()?.storage)
        })
    }

    pub fn retention(&self) -> Duration {
        self.place.access.config.retention
    }
}

impl Archive<'_> {
    pub fn of_writer(storage: Storage) -> Self {
        Self {
            storage,
            series: Series::Writer,
            until: None,
        }
    }

    pub async fn version(&self) -> Result<Option<Vec<u8>>> {
        self.storage
            .version(Folder::Mirror, self.series, self.until)
            .await
    }

    /// It changes with each version, and costs no download.
    pub async fn newest_name(&self) -> Result<Option<String>> {
        self.storage.newest_name(Folder::Mirror, self.series).await
    }

    pub async fn oldest_version(&self) -> Result<Option<Vec<u8>>> {
        self.storage
            .oldest_version(Folder::Mirror, self.series)
            .await
    }

    /// Also deletes the expired versions.
    pub async fn add_version(&self, content: Vec<u8>, retention: Duration) -> Result<()> {
        self.storage
            .add_version(Folder::Mirror, self.series, content, retention)
            .await
    }

    /// The names of the parts. They must have no hyphen.
    pub async fn parts(&self) -> Result<Vec<String>> {
        let names = self.storage.list(PARTS.to_owned()).await?;
        let own = names
            .iter()
            .filter_map(|name| name.split_once('-'))
            .filter(|(_, suffix)| *suffix == self.series.suffix());
        Ok(own.map(|(name, _)| name.to_owned()).collect())
    }

    pub async fn get(&self, part: &str) -> Result<Vec<u8>> {
        self.storage.get(self.object(part)).await
    }

    pub async fn put(&self, part: &str, content: Vec<u8>) -> Result<()> {
        self.storage.put(self.object(part), content).await
    }

    pub async fn delete(&self, part: &str) -> Result<()> {
        self.storage.delete(self.object(part)).await
    }

    fn object(&self, part: &str) -> String {
        format!("{PARTS}/{part}-{}", self.series.suffix())
    }
}
