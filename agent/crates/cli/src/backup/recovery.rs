//! `backup recovery-key`, and the flags of `init --recover`.

use std::path::PathBuf;

use basic_agent_backup::continuous::Location;
use basic_agent_backup::generated_key::note_printed;
use basic_agent_backup::restore::{Purpose, Recovery, RecoveryKey};
use basic_agent_config::{Environment, FlagValue};
use clap::Args;

use super::at::At;
use super::storage::{offsite, sources};
use crate::CliError;
use crate::output::Output;

/// Flags of `backup recovery-key`.
#[derive(Debug, Args)]
pub(super) struct PrintKey {
    /// The configuration file with the settings of the backups.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// The flags of `init` for a recovery.
#[derive(Debug, Args)]
pub(crate) struct RecoveryArgs {
    /// Replace a cluster whose hosts are all lost: take the settings and the data from the newest backup in this
    /// directory or s3://BUCKET/PREFIX, or from this backup.
    #[arg(long, value_name = "PLACE", group = "planned", requires = "key_file")]
    recover: Option<PathBuf>,
    /// With --recover, the file with the output of `backup recovery-key`, or with the backup key.
    #[arg(long, value_name = "FILE", requires = "recover")]
    key_file: Option<PathBuf>,
    /// With --recover, the time to restore from the continuous backup, as for `restore` [default: latest]
    #[arg(long, value_name = "TIME", value_parser = At::parse, requires = "recover")]
    at: Option<At>,
    /// With --recover, try it beside a cluster that runs: the node gets no backups, workers, jobs, sinks, alert receivers
    /// or certificates, and neither the app's variables nor its shared files.
    #[arg(long, requires = "recover")]
    rehearse: bool,
    /// With --rehearse, give the app the cluster's variables and shared files. It can then send mail and take payments
    /// as production does.
    #[arg(long, requires = "rehearse")]
    with_secrets: bool,
    /// With --recover, make this host a standby site: it applies the continuous backup as that grows, and runs no app until
    /// `backup promote`.
    #[arg(long, requires = "recover", conflicts_with_all = ["at", "rehearse"])]
    follow: bool,
}

impl PrintKey {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let sources = sources(self.config, environment);
        let config = offsite(&sources)?;
        let key = RecoveryKey::of(&config)?;
        let bucket = config.url.clone().map(Location::Bucket);
        let is_proven = match bucket.or(sources.backup_dir().map(Location::Directory)) {
            Some(place) => crate::block_on(async { Ok(key.prove(&place, &config).await?) })?,
            None => false,
        };
        if !is_proven {
            output.remark("there is no backup yet with which to test this key");
        }
        print_key(&key, output)?;
        if let Some(Err(error)) = config.key_file.as_deref().map(note_printed) {
            output.remark(format_args!(
                "`status` will go on asking for this key to be saved: {error}"
            ));
        }
        Ok(())
    }
}

pub(super) fn print_key(key: &RecoveryKey, output: &mut Output) -> Result<(), CliError> {
    output.remark("keep this outside the cluster; it can read and delete all backups");
    output.text(&format!("{}\n", key.encode()))
}

impl RecoveryArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.recover.is_some()
    }

    pub(crate) fn follows(&self) -> bool {
        self.follow
    }

    /// Returns `None` without `--recover`.
    pub(crate) async fn open(
        &self,
        flags: &[FlagValue],
        output: &mut Output,
    ) -> Result<Option<Recovery>, CliError> {
        let Some((place, key)) = self.recover.as_ref().zip(self.key_file.as_ref()) else {
            return Ok(None);
        };
        let at = self.at.and_then(At::time);
        let mut recovery = Recovery::open(place, key, at, flags, output).await?;
        if self.rehearse {
            recovery.purpose = Purpose::Rehearsal;
            recovery.with_secrets = self.with_secrets;
        } else if self.follow {
            recovery.purpose = Purpose::StandbySite;
        }
        Ok(Some(recovery))
    }
}
