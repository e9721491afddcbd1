//! Finds the backup that an operator names, and downloads it from off-site storage without an agent.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use basic_agent_config::{Printable, Sources, StorageUrl};
use basic_sync::backup::BackupKey;

use super::{ArchiveError, Source, Survey, key};
use crate::storage::{self, Repository};
use crate::{Console, Error, unusable};

/// A backup file, and its key.
pub struct Located {
    pub(crate) path: PathBuf,
    pub(crate) key: Option<BackupKey>,
    /// A download has no name in the file system, so that it vanishes with the process.
    _download: Option<File>,
}

/// Where the storage's settings and the key come from.
pub struct Access {
    pub sources: Sources,
    /// Overrides `[backup] key_file`.
    pub key_file: Option<PathBuf>,
}

impl Located {
    pub(crate) fn open(&self) -> Result<Source, ArchiveError> {
        Source::open(&self.path, self.key.as_ref())
    }

    /// Reads the whole file, and checks every frame.
    pub fn verify(&self, output: &mut dyn Console) -> Result<Survey, ArchiveError> {
        let survey = self.open()?.survey(self.key.is_some(), |_, source| {
            output.progress("checked", source.position(), Some(source.length()));
            Ok(())
        });
        output.end_progress();
        survey
    }
}

impl Access {
    /// Downloads `given` if it is `s3://BUCKET/PREFIX`, which means the newest backup, or that with `/backups/NAME`.
    pub async fn locate(self, given: &Path, output: &mut dyn Console) -> Result<Located, Error> {
        let Some(text) = given.to_str().filter(|text| text.starts_with("s3://")) else {
            return Ok(Located {
                path: given.to_owned(),
                key: self.key_file.as_deref().map(key::read).transpose()?,
                _download: None,
            });
        };
        let (prefix, name) = split_name(text);
        let url = url(prefix).map_err(unusable)?;
        let (repository, key) = self.open(&url)?;
        let name = match name {
            Some(name) => name.to_owned(),
            None => newest(&repository, &url).await?,
        };
        output.remark(&format!(
            "reading {url}/backups/{}",
            Printable::plain(&name)
        ));
        let no_space = |error| {
            unusable(format!(
                "the download cannot be stored: {error}; set TMPDIR to use another directory"
            ))
        };
        let file = tempfile::tempfile().map_err(no_space)?;
        let progress = |bytes, total| output.progress("downloaded", bytes, Some(total));
        let downloaded = repository.download(&name, &file, progress).await;
        output.end_progress();
        downloaded.map_err(|error| match error {
            storage::Error::Local(error) => no_space(error),
            error => unusable(error),
        })?;
        Ok(Located {
            path: format!("/proc/self/fd/{}", file.as_raw_fd()).into(),
            key,
            _download: Some(file),
        })
    }

    pub fn open(self, url: &StorageUrl) -> Result<(Repository, Option<BackupKey>), Error> {
        let mut config = self.sources.offsite()?;
        config.key_file = self.key_file.or(config.key_file);
        let repository = Repository::open(&config, url).map_err(unusable)?;
        Ok((
            repository,
            config.key_file.as_deref().map(key::read).transpose()?,
        ))
    }
}

/// An unreadable backup may be the newest, and an older one must not take its place unnoticed.
pub(crate) async fn newest(repository: &Repository, url: &StorageUrl) -> Result<String, Error> {
    let catalog = repository.catalog().await.map_err(unusable)?;
    match (
        catalog.unreadable.first(),
        catalog.files().into_iter().next(),
    ) {
        (Some(error), _) => Err(unusable(format!(
            "{error}; choose a backup as {url}/backups/NAME"
        ))),
        (None, Some(newest)) => Ok(newest.file.name),
        (None, None) => Err(unusable(format!("there is no backup in {url}"))),
    }
}

/// A prefix may contain `/backups/` too, but does not end in a time as `NODE-20260301T020000Z` does.
pub(crate) fn split_name(text: &str) -> (&str, Option<&str>) {
    let is_name = |name: &str| {
        let time = name.rsplit('-').next().unwrap_or_default();
        !name.contains('/') && time.replace(|c: char| c.is_ascii_digit(), "0") == "00000000T000000Z"
    };
    match text.rsplit_once("/backups/") {
        Some((prefix, name)) if is_name(name) => (prefix, Some(name)),
        _ => (text, None),
    }
}

pub fn url(text: &str) -> Result<StorageUrl, String> {
    StorageUrl::parse(text).ok_or_else(|| format!("expected {}", StorageUrl::FORM))
}
