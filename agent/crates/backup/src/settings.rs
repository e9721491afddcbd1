//! Stores a node's settings and secrets whenever they change, because a recovery fails with yesterday's password.
//!
//! ```text
//! settings/TIME-SERIES   Choices in JSON. The times in milliseconds only grow, whatever the clock does
//! ```

use std::convert::Infallible;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use basic_agent_config::{KEYS_FILE_NAME, Loaded};
use basic_agent_wiring::choices::{self, Choices};
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use toml_edit::DocumentMut;
use tracing::info;

use crate::place::Place;
use crate::storage::{Result, Storage};

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Whose settings are meant.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Series<'a> {
    /// Those of whichever node ships the log. A standby's may be outdated without harm.
    Writer,
    /// Those of one node, without a continuous backup.
    Node(&'a str),
}

/// One stored version.
struct Version {
    time: i64,
    name: String,
}

/// Changes when a file is written or replaced.
#[derive(PartialEq)]
struct Stamp {
    inode: u64,
    changed: i64,
    nanoseconds: i64,
}

impl Series<'_> {
    fn suffix(self) -> String {
        match self {
            Self::Writer => "writer".to_owned(),
            Self::Node(node) => format!("node-{node}"),
        }
    }
}

/// Keeps the stored settings current. `report` gets the error of each attempt, if it has one.
pub(crate) async fn keep(
    place: &Place,
    series: Series<'_>,
    mut settings: watch::Receiver<Loaded>,
    report: impl Fn(Option<String>),
) -> Infallible {
    loop {
        let loaded = settings.borrow_and_update().clone();
        let files = files_of(&loaded);
        let before = stamps(&files).await;
        let outcome = store(place, series, loaded).await;
        report(outcome.as_ref().err().map(ToString::to_string));
        if outcome.is_err() {
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        while !settings.has_changed().unwrap_or(false) && stamps(&files).await == before {
            sleep(INTERVAL).await;
        }
    }
}

async fn store(place: &Place, series: Series<'_>, loaded: Loaded) -> Result<()> {
    let reading = spawn_blocking(move || choices::for_recovery(&loaded));
    let choices = reading.await.map_err(io::Error::from)??;
    let json = serde_json::to_vec(&choices).map_err(io::Error::from)?;
    let storage = place.enter().await?.require_claim()?.storage;
    let versions = storage.versions(series).await?;
    if let Some(last) = versions.last()
        && (storage.get(last.name.clone()).await).is_ok_and(|stored| stored == json)
    {
        return Ok(());
    }
    let now = Timestamp::now().as_millisecond();
    let time = now.max(versions.last().map_or(0, |last| last.time + 1));
    let name = format!("settings/{time:013}-{}", series.suffix());
    storage.put(name, json).await?;
    info!("the settings are stored with the backups");
    let retention = place.access.config.retention.as_millis();
    let limit = now.saturating_sub(retention.try_into().unwrap_or(i64::MAX));
    for pair in versions.windows(2) {
        if pair[1].time < limit {
            // Credentials that cannot delete are reported for the backups.
            let _ = storage.delete(pair[0].name.clone()).await;
        }
    }
    Ok(())
}

impl Storage {
    /// The settings that were in force at a time, or else the newest. `None` if none were stored by then.
    pub(crate) async fn settings(
        &self,
        series: Series<'_>,
        at: Option<Timestamp>,
    ) -> Result<Option<Choices>> {
        // A change is stored a little later.
        let limit = at.map_or(i64::MAX, |at| (at + 2 * INTERVAL).as_millisecond());
        let versions = self.versions(series).await?;
        let Some(version) = versions.into_iter().rfind(|it| it.time <= limit) else {
            return Ok(None);
        };
        let json = self.get(version.name).await?;
        Ok(Some(
            serde_json::from_slice(&json).map_err(io::Error::from)?,
        ))
    }

    /// Oldest first.
    async fn versions(&self, series: Series<'_>) -> Result<Vec<Version>> {
        let wanted = series.suffix();
        let parse = |name: &String| {
            let (time, _) = name.split_once('-').filter(|(_, it)| *it == wanted)?;
            Some(Version {
                time: time.parse().ok()?,
                name: format!("settings/{name}"),
            })
        };
        let names = self.list("settings".to_owned()).await?;
        Ok(names.iter().filter_map(parse).collect())
    }
}

/// The files whose content [`choices::for_recovery`] includes.
fn files_of(loaded: &Loaded) -> Vec<PathBuf> {
    let mut document: DocumentMut = loaded.to_file().parse().unwrap_or_default();
    let named = choices::named_files(&mut document).into_iter();
    let named = named.filter_map(|item| item.as_str().map(PathBuf::from));
    let keys = loaded.config.node.data_dir.join(KEYS_FILE_NAME);
    named.chain([keys]).collect()
}

async fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    let files = files.to_owned();
    let stamp = |path: &PathBuf| {
        let metadata = path.metadata().ok()?;
        Some(Stamp {
            inode: metadata.ino(),
            changed: metadata.ctime(),
            nanoseconds: metadata.ctime_nsec(),
        })
    };
    let reading = spawn_blocking(move || Vec::from_iter(files.iter().map(stamp)));
    reading.await.unwrap_or_default()
}
