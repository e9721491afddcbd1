//! Reaches off-site backups without an agent, with the settings of `[backup]`.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use basic_agent_api_types::autopilot::BackupReport;
use basic_agent_autopilot::continuous::Storage;
use basic_agent_autopilot::offsite::{self, Repository};
use basic_agent_config::{Environment, Printable, Sources, StorageUrl};
use basic_sync::backup::BackupKey;
use clap::Args;

use super::key;
use crate::autopilot::{Show, backups};
use crate::flags::file_or_default;
use crate::output::Output;
use crate::{CliError, block_on};

/// Flags of `backup list`.
#[derive(Debug, Args)]
pub(super) struct List {
    /// List the backups in this storage instead, such as s3://bucket/prefix. Needs no agent.
    #[arg(value_name = "URL", value_parser = url)]
    url: Option<StorageUrl>,
    #[command(flatten)]
    show: Show,
}

/// Flags of `backup release`.
#[derive(Debug, Args)]
pub(super) struct Release {
    /// The storage, such as s3://bucket/prefix.
    #[arg(value_name = "URL", value_parser = url)]
    url: StorageUrl,
    /// The configuration file with the storage's settings.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// A backup file, and its key.
pub(super) struct Located {
    pub(super) path: PathBuf,
    pub(super) key: Option<BackupKey>,
    /// A download has no name in the file system, so that it vanishes with the process.
    _download: Option<File>,
}

/// Where the settings come from.
pub(super) struct Settings<'a> {
    pub(super) config: Option<PathBuf>,
    pub(super) key_file: Option<&'a Path>,
    pub(super) environment: &'a Environment,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}; nothing was changed")]
struct Unusable(String);

impl List {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let Some(url) = self.url else {
            return self
                .show
                .execute("/v1/backups", backups, environment, output);
        };
        let settings = Settings {
            config: self.show.client.config,
            key_file: None,
            environment,
        };
        block_on(async {
            let repository = settings.open(&url)?.0;
            let catalog = repository.catalog().await.map_err(unusable)?;
            let mut report = BackupReport::default();
            let spans = Storage::from(repository).restorable().await;
            report.restorable = Some(spans.map_err(unusable)?).filter(|spans| !spans.is_empty());
            (report.directory, report.encrypted, report.files) =
                (url.to_string(), true, catalog.files());
            match self.show.format.json {
                true => output.document(serde_json::json!(report).to_string().as_bytes())?,
                false => output.text(&backups(report, output))?,
            }
            catalog
                .unreadable
                .into_iter()
                .next()
                .map_or(Ok(()), |error| Err(unusable(error)))
        })
    }
}

impl Release {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let settings = Settings {
            config: self.config,
            key_file: None,
            environment,
        };
        block_on(async {
            let was_owned = settings
                .open(&self.url)?
                .0
                .release()
                .await
                .map_err(unusable)?;
            let state = if was_owned {
                "is released"
            } else {
                "belonged to no cluster"
            };
            output.text(&format!(
                "{} {state}; the next cluster that stores a backup there owns it\n",
                self.url
            ))
        })
    }
}

impl Settings<'_> {
    /// Downloads `given` if it is `s3://BUCKET/PREFIX`, which means the newest backup, or that with `/backups/NAME`.
    pub(super) async fn locate(
        self,
        given: &Path,
        output: &mut Output,
    ) -> Result<Located, CliError> {
        let Some(text) = given.to_str().filter(|text| text.starts_with("s3://")) else {
            return Ok(Located {
                path: given.to_owned(),
                key: self.key_file.map(key::read).transpose()?,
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
        output.remark(format_args!(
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
            offsite::Error::Local(error) => no_space(error),
            error => unusable(error),
        })?;
        Ok(Located {
            path: format!("/proc/self/fd/{}", file.as_raw_fd()).into(),
            key,
            _download: Some(file),
        })
    }

    fn open(self, url: &StorageUrl) -> Result<(Repository, Option<BackupKey>), CliError> {
        let sources = Sources {
            file: file_or_default(self.config, self.environment),
            environment: self.environment.clone(),
            flags: Vec::new(),
        };
        let mut config = sources.offsite()?;
        config.key_file = self.key_file.map(Path::to_owned).or(config.key_file);
        let repository = Repository::open(&config, url).map_err(unusable)?;
        Ok((
            repository,
            config.key_file.as_deref().map(key::read).transpose()?,
        ))
    }
}

/// An unreadable backup may be the newest, and an older one must not take its place unnoticed.
pub(super) async fn newest(repository: &Repository, url: &StorageUrl) -> Result<String, CliError> {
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
pub(super) fn split_name(text: &str) -> (&str, Option<&str>) {
    let is_name = |name: &str| {
        let time = name.rsplit('-').next().unwrap_or_default();
        !name.contains('/') && time.replace(|c: char| c.is_ascii_digit(), "0") == "00000000T000000Z"
    };
    match text.rsplit_once("/backups/") {
        Some((prefix, name)) if is_name(name) => (prefix, Some(name)),
        _ => (text, None),
    }
}

pub(super) fn url(text: &str) -> Result<StorageUrl, String> {
    StorageUrl::parse(text).ok_or_else(|| format!("expected {}", StorageUrl::FORM))
}

pub(super) fn unusable(cause: impl ToString) -> CliError {
    CliError::Agent(Box::new(Unusable(
        Printable::plain(&cause.to_string()).to_string(),
    )))
}
