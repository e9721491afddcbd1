//! Stores a node's settings and secrets whenever they change, because a recovery fails with yesterday's password.
//!
//! A version is [`Choices`] in JSON.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use basic_agent_cluster::generation::Generation;
use basic_agent_cluster::settings::choices::{self, Choices, SITE_FILE};
use basic_agent_cluster::settings::named_file;
use basic_agent_config::{Installation, KEYS_FILE_NAME, Loaded, VERSION_FILE_NAME};
use basic_os::pace;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use toml_edit::DocumentMut;
use tracing::info;

use crate::place::Place;
use crate::series::{Folder, Series};
use crate::storage::{Result, Storage};

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Changes when a file is written or replaced.
#[derive(PartialEq)]
struct Stamp {
    inode: u64,
    changed: i64,
    nanoseconds: i64,
}

/// Keeps the stored settings current. `report` gets the error of each attempt, if it has one.
pub(crate) async fn keep(
    place: &Place,
    series: Series<'_>,
    mut settings: watch::Receiver<Loaded>,
    report: impl Fn(Option<String>),
) -> ! {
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
            pace::tick(INTERVAL).await;
        }
    }
}

async fn store(place: &Place, series: Series<'_>, loaded: Loaded) -> Result<()> {
    let reading = spawn_blocking(move || choices::for_recovery(&loaded));
    let choices = reading.await.map_err(io::Error::from)??;
    let json = serde_json::to_vec(&choices).map_err(io::Error::from)?;
    let storage = place.enter().await?.require_claim()?.storage;
    let last = storage.version(Folder::Settings, series, None).await;
    if matches!(last, Ok(Some(last)) if last == json) {
        return Ok(());
    }
    let retention = place.access.config.retention;
    (storage.add_version(Folder::Settings, series, json, retention)).await?;
    info!("the settings are stored with the backups");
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
        let until = at.map(|at| at + 2 * INTERVAL);
        let Some(json) = self.version(Folder::Settings, series, until).await? else {
            return Ok(None);
        };
        Ok(Some(
            serde_json::from_slice(&json).map_err(io::Error::from)?,
        ))
    }
}

/// The files whose content [`choices::for_recovery`] includes.
fn files_of(loaded: &Loaded) -> Vec<PathBuf> {
    let mut document: DocumentMut = loaded.to_file().parse().unwrap_or_default();
    let named = choices::named_files(&mut document).into_iter();
    let named = named.filter_map(|item| item.as_str().map(PathBuf::from));
    let data_dir = &loaded.config.node.data_dir;
    let own = [KEYS_FILE_NAME, VERSION_FILE_NAME, SITE_FILE].map(|it| data_dir.join(it));
    let records = [Installation::file_in, Generation::file_in].map(|file_in| file_in(data_dir));
    // An argument may also be a job's output, which changes all the time.
    let commands = named_file::in_commands(loaded).into_iter();
    let scripts = commands.filter_map(|(path, is_argument)| {
        (!is_argument || named_file::is_script(&path)).then_some(path)
    });
    named.chain(own).chain(records).chain(scripts).collect()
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
