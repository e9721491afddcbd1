//! Finds the backup that an operator names, and downloads it from off-site storage without an agent.

use std::env::temp_dir;
use std::path::{Path, PathBuf};

use basic_agent_cluster::console::Console;
use basic_agent_config::{OffsiteConfig, Printable, Sources, StorageUrl};
use basic_sync::backup::BackupKey;

use super::{ArchiveError, Source, Survey, key};
use crate::storage::{self, Location, Parts, Storage, StoredFile};
use crate::{Error, generated_key, unusable};

/// A backup file, and its key.
pub struct Located {
    pub(crate) file: StoredFile,
    pub(crate) key: Option<BackupKey>,
}

/// Where the storage's settings and the key come from.
pub struct Access {
    pub sources: Sources,
    /// Overrides `[backup] key_file`.
    pub key_file: Option<PathBuf>,
}

impl Located {
    pub(crate) fn open(&self) -> Result<Source, ArchiveError> {
        Source::open(&self.file.path, self.key.as_ref())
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
            let generated =
                || generated_key::find(&self.sources).filter(|_| Source::needs_key(given));
            let key_file = self.key_file.clone().or_else(generated);
            let key = key_file.as_deref().map(key::read).transpose()?;
            return Ok(Located {
                file: given.to_owned().into(),
                key,
            });
        };
        let (prefix, name) = split_name(text);
        let location = Location::Bucket(url(prefix).map_err(unusable)?);
        let config = self.config()?;
        let name = match name {
            Some(name) => name.to_owned(),
            None => location.newest(&config).await.map_err(unusable)?,
        };
        let place = location.place_of(&name);
        output.remark(&format!(
            "reading {}",
            Printable::plain(&place.to_string_lossy())
        ));
        let progress = |bytes, total| output.progress("downloaded", bytes, Some(total));
        let file = location
            .file(&config, &name, Parts::All, &temp_dir(), progress)
            .await;
        output.end_progress();
        let file = file.map_err(|error| match error {
            storage::Error::Local(error) => unusable(format!(
                "the download cannot be stored: {error}; set TMPDIR to use another directory"
            )),
            error => unusable(error),
        })?;
        let key = config.key_file.as_deref().map(key::read).transpose()?;
        Ok(Located { file, key })
    }

    pub fn open(self, url: &StorageUrl) -> Result<Storage, Error> {
        Storage::open(&Location::Bucket(url.clone()), &self.config()?).map_err(unusable)
    }

    fn config(self) -> Result<OffsiteConfig, Error> {
        let mut config = self.sources.offsite()?;
        config.key_file = self.key_file.or(config.key_file);
        Ok(config)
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
