//! Reaches off-site backups without an agent, with the settings of `[backup]`.

use std::path::{Path, PathBuf};

use basic_agent_backup::continuous::{Location, Storage};
use basic_agent_backup::file::{Access, url};
use basic_agent_backup::{generated_key, unusable};
use basic_agent_config::{Environment, OffsiteConfig, Sources, StorageUrl};
use basic_agent_types::autopilot::BackupReport;
use clap::Args;

use crate::autopilot::{Show, backups};
use crate::flags::file_or_installed;
use crate::output::Output;
use crate::{CliError, block_on};

/// Flags of `backup list`.
#[derive(Debug, Args)]
pub(super) struct List {
    /// List the backups in this storage instead, such as s3://bucket/prefix. Needs no agent.
    #[arg(value_name = "URL", value_parser = url)]
    url: Option<StorageUrl>,
    #[command(flatten)]
    pub(super) show: Show,
}

/// Flags of `backup release`.
#[derive(Debug, Args)]
pub(super) struct Release {
    /// The storage, such as s3://bucket/prefix, or a backup directory.
    #[arg(value_name = "URL", value_parser = location)]
    url: Location,
    /// The configuration file with the storage's settings.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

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
        let access = access(self.show.client.config, None, environment);
        block_on(async {
            let storage = access.open(&url)?;
            let catalog = storage.catalog().await.map_err(unusable)?;
            let mut report = BackupReport::default();
            let spans = storage.restorable_together().await;
            report.restorable = Some(spans.map_err(unusable)?).filter(|spans| !spans.is_empty());
            report.directory = url.to_string();
            report.encrypted = true;
            report.files = catalog.files();
            if self.show.format.json {
                output.document(serde_json::json!(report).to_string().as_bytes())?;
            } else {
                output.text(&backups(report, output))?;
            }
            catalog
                .unreadable
                .into_iter()
                .next()
                .map_or(Ok(()), |error| Err(unusable(error).into()))
        })
    }
}

impl Release {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let config = offsite(&sources(self.config, environment))?;
        let storage = Storage::open(&self.url, &config).map_err(unusable)?;
        block_on(async {
            let was_owned = storage.release().await.map_err(unusable)?;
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

/// The settings of this configuration file, of the usual one, or of the service's.
pub(super) fn sources(config: Option<PathBuf>, environment: &Environment) -> Sources {
    Sources {
        file: file_or_installed(config, environment),
        environment: environment.clone(),
        flags: Vec::new(),
    }
}

/// `[backup]`, with the generated key if it names none.
pub(super) fn offsite(sources: &Sources) -> Result<OffsiteConfig, CliError> {
    let mut config = sources.offsite()?;
    config.key_file = config.key_file.or_else(|| generated_key::find(sources));
    Ok(config)
}

pub(super) fn access(
    config: Option<PathBuf>,
    key_file: Option<PathBuf>,
    environment: &Environment,
) -> Access {
    Access {
        sources: sources(config, environment),
        key_file,
    }
}

fn location(text: &str) -> Result<Location, String> {
    if Path::new(text).is_dir() {
        Ok(Location::Directory(text.into()))
    } else {
        url(text).map(Location::Bucket)
    }
}
