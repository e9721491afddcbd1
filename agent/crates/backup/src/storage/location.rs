//! The place of the backups, and the scheduled backups there. Each is named `NODE-TIME`, in a directory with `.backup`.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use basic_agent_config::{Config, OffsiteConfig, StorageUrl};
use basic_os::paths;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use super::{MARKER_FILE, Result, Storage};

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const CLOCK_OFFSET_MAX: SignedDuration = SignedDuration::from_secs(5);

/// Where the backups are.
#[derive(Clone, Debug)]
pub enum Location {
    /// A bucket and a prefix, as in `[backup] url`.
    Bucket(StorageUrl),
    /// A directory, as in `[backup] dir`.
    Directory(PathBuf),
}

/// The parts of a backup that its reader needs.
pub(crate) enum Parts {
    All,
    /// The database and the files may be left out.
    Documents,
}

/// A backup file on this host.
pub(crate) struct StoredFile {
    pub(crate) path: PathBuf,
    /// A download has no name in the file system, so that it vanishes with the process.
    pub(crate) _download: Option<File>,
}

impl Location {
    /// The one in the settings.
    pub fn of(config: &Config, offsite: &OffsiteConfig) -> Option<Self> {
        let directory = config.backup.dir.clone().map(Self::Directory);
        offsite.url.clone().map(Self::Bucket).or(directory)
    }

    /// The name of the newest backup, of any node.
    pub(crate) async fn newest(&self, config: &OffsiteConfig) -> Result<String> {
        let newest = match self {
            Self::Bucket(url) => {
                let catalog = Storage::open(self, config)?.catalog().await?;
                let advise = |error| format!("{error}; choose a backup as {url}/backups/NAME");
                catalog.newest().map_err(advise)
            }
            Self::Directory(path) => {
                newest_file(path).map_err(|error| format!("cannot read {self}: {error}"))
            }
        };
        let newest =
            newest.and_then(|name| name.ok_or_else(|| format!("there is no backup in {self}")));
        Ok(newest.map_err(io::Error::other)?)
    }

    /// A backup's path or URL, as `restore` takes it.
    pub(crate) fn place_of(&self, name: &str) -> PathBuf {
        match self {
            Self::Bucket(url) => format!("{url}/backups/{name}").into(),
            Self::Directory(path) => path.join(name),
        }
    }

    /// Makes a backup readable as a file. A download goes to `scratch`, and `progress` gets its bytes and their total.
    pub(crate) async fn file(
        &self,
        config: &OffsiteConfig,
        name: &str,
        parts: Parts,
        scratch: &Path,
        progress: impl FnMut(u64, u64),
    ) -> Result<StoredFile> {
        if let Self::Directory(_) = self {
            return Ok(self.place_of(name).into());
        }
        let storage = Storage::open(self, config)?;
        let file = tempfile::tempfile_in(scratch)?;
        storage.download(name, parts, &file, progress).await?;
        Ok(StoredFile {
            path: format!("/proc/self/fd/{}", file.as_raw_fd()).into(),
            _download: Some(file),
        })
    }
}

impl From<PathBuf> for StoredFile {
    fn from(path: PathBuf) -> Self {
        Self {
            path,
            _download: None,
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket(url) => url.fmt(f),
            Self::Directory(path) => path.display().fmt(f),
        }
    }
}

pub(crate) fn backup_name(node: &str, taken: Timestamp) -> String {
    format!("{node}-{}", taken.strftime(TIME_FORMAT))
}

/// When a scheduled backup began, by its name.
pub(crate) fn time_of(name: &str) -> Option<Timestamp> {
    let time = name.trim_end_matches(".backup").rsplit('-').next()?;
    TimeZone::UTC
        .to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?)
        .ok()
}

/// The backups in a directory that are dated after one that was taken later. They count as the oldest.
pub(crate) fn misdated(directory: &Path) -> Vec<String> {
    let text = paths::read_to_string(directory.join(MARKER_FILE)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Notes the backups that are dated after the one that was just stored.
pub(crate) fn note_misdated(directory: &Path, newest: Timestamp) -> io::Result<()> {
    let known = misdated(directory);
    // Another node may have stored one in the same moment.
    let limit = newest + CLOCK_OFFSET_MAX;
    let mut names = file_names(directory)?;
    names.retain(|name| known.contains(name) || time_of(name).is_some_and(|time| time > limit));
    if names.iter().all(|name| known.contains(name)) {
        return Ok(());
    }
    paths::write(directory.join(MARKER_FILE), names.join("\n"), 0o666)
}

fn newest_file(directory: &Path) -> io::Result<Option<String>> {
    let misdated = misdated(directory);
    let rank = |name: String| Some((!misdated.contains(&name), time_of(&name)?, name));
    let newest = file_names(directory)?.into_iter().filter_map(rank).max();
    Ok(newest.map(|(.., name)| name))
}

fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let names = paths::names(directory)?;
    Ok(names
        .iter()
        .map(|name| name.display().to_string())
        .collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn the_newest_backup_in_a_directory_is_chosen_by_its_time_and_never_a_partial_one() {
        let directory = tempfile::tempdir().unwrap();
        let location = Location::Directory(directory.path().to_owned());
        let config = OffsiteConfig::default();
        let error = location.newest(&config).await.unwrap_err();
        assert!(error.to_string().starts_with("there is no backup in"));
        for name in [
            "web-2-20260301T020000Z.backup",
            "web-1-20260302T020000Z.backup",
            "web-1.backup.partial",
            "notes.txt",
        ] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        assert_eq!(
            location.newest(&config).await.unwrap(),
            "web-1-20260302T020000Z.backup"
        );
        // The clock was a day ahead.
        let corrected = "web-1-20260301T030000Z.backup";
        fs::write(directory.path().join(corrected), "").unwrap();
        note_misdated(directory.path(), time_of(corrected).unwrap()).unwrap();
        assert_eq!(location.newest(&config).await.unwrap(), corrected);
    }
}
