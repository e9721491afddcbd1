//! `restore`: restores a backup into a running cluster.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use basic_agent_api_types::Attribution;
use basic_agent_backup::restore::{Documents, FileRestore, PointInTime, Report, Target};
use basic_agent_backup::unusable;
use basic_agent_config::{Environment, Printable};
use clap::Args;
use jiff::Timestamp;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::render::{self, Summary};
use super::storage::{access, sources};
use crate::CliError;
use crate::client::Client;
use crate::flags::{ClientArgs, FormatArgs};
use crate::output::Output;
use crate::user::user;

/// The flags that choose how a backup file is restored.
const MODES: [&str; 4] = ["all", "merge", "as_new", "delete_newer"];

/// Flags of `restore`.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The backup file; or s3://BUCKET/PREFIX for the newest off-site backup, with /backups/NAME for another. With
    /// --at, the backup directory or s3://BUCKET/PREFIX [default: the configured one]
    #[arg(value_name = "FILE", required_unless_present = "at")]
    file: Option<PathBuf>,
    /// Roll the database and the files back to this time, such as 2026-03-01T14:30:00Z, from the continuous backup.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = MODES)]
    at: Option<Timestamp>,
    /// With --at: write that state into this empty directory, and leave the cluster alone. Needs no agent.
    #[arg(long, value_name = "DIR", requires = "at", conflicts_with_all = MODES)]
    to: Option<PathBuf>,
    /// With --at: do not ask for confirmation.
    #[arg(long, requires = "at", conflicts_with_all = MODES)]
    yes: bool,
    /// The key file that the backup was encrypted with.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Recover on new hosts: restore the whole database, the files, the configuration and the documents. Refuses a
    /// cluster that already has data.
    #[arg(long, conflicts_with_all = ["merge", "as_new", "delete_newer"])]
    all: bool,
    /// Go on although the cluster lacks a directory of the backup or, with --all, has data or another secret. Its
    /// database and files are saved before they are replaced.
    #[arg(long)]
    force: bool,
    /// Merge: restore missing data without overwriting newer data (the default). A database that has tables is not restored.
    #[arg(long, conflicts_with = "as_new")]
    merge: bool,
    /// Roll back: overwrite every document, database row and file with its version in the backup. Data deleted since the
    /// backup is restored; data created since is kept.
    #[arg(long)]
    as_new: bool,
    /// With --as-new: delete data created since the backup, in the collections and tables that it contains.
    // clap skips `requires` when a flag that conflicts with --as-new is present, so the conflict is
    // declared here too.
    #[arg(long, requires = "as_new", conflicts_with = "merge")]
    delete_newer: bool,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl Restore {
    pub(crate) async fn execute(
        self,
        client: &Client,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let report = match self.at {
            Some(time) => self.restore_at(time, client, environment, output).await?,
            None => self.restore_file(client, environment, output).await?,
        };
        if !report.is_complete() {
            return Err(CliError::Attention);
        }
        Ok(())
    }

    async fn restore_file(
        &self,
        client: &Client,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<Report, CliError> {
        // clap requires the file without --at.
        let path = self.file.as_deref().unwrap_or(Path::new(""));
        let access = access(
            self.client.config.clone(),
            self.key_file.clone(),
            environment,
        );
        let file = access.locate(path, output).await?;
        let restore = FileRestore {
            file: &file,
            all: self.all,
            force: self.force,
            as_new: self.as_new,
            delete_newer: self.delete_newer,
            words: &self.words(),
            client,
        };
        let outcome = restore.run(output).await?;
        match &outcome.documents {
            Documents::RolledBack(done) => {
                let summary = render::rollback(done, self.format.json);
                render::print_report(&outcome.report, summary, output)?;
                done.check()?;
            }
            Documents::Merged(response) => {
                render::print_merge(
                    path,
                    self.format.json,
                    response,
                    &outcome.survey,
                    &outcome.report,
                    output,
                )?;
            }
        }
        Ok(outcome.report)
    }

    async fn restore_at(
        &self,
        time: Timestamp,
        client: &Client,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<Report, CliError> {
        let words = self.words();
        let target = match &self.to {
            Some(directory) => Target::directory(directory)?,
            None => Target::cluster(client, &words).await?,
        };
        if self.to.is_none() && !self.yes {
            output.remark(format_args!(
                "This replaces the cluster's database and files with those of {time}. Newer files go to the trash."
            ));
            if !io::stdin().is_terminal() || !output.confirms() {
                return Err(
                    unusable("the rollback was not confirmed; repeat it with --yes").into(),
                );
            }
        }
        let restore = PointInTime {
            time,
            place: self.file.as_deref(),
            key_file: self.key_file.as_deref(),
            sources: sources(self.client.config.clone(), environment),
            force: self.force,
        };
        let mut terminate = signal(SignalKind::terminate()).map_err(CliError::Runtime)?;
        let reached = tokio::select! {
            reached = restore.run(target, output) => Some(reached?),
            _ = tokio::signal::ctrl_c() => None,
            _ = terminate.recv() => None,
        };
        let reached =
            reached.ok_or_else(|| CliError::Agent("the restore was interrupted".into()))?;
        let moment = reached.moment;
        let summary = match &self.to {
            _ if self.format.json => {
                Summary::Json(json!({ "moment": moment, "not_in_backup": reached.omitted }))
            }
            Some(directory) => Summary::Text(format!(
                "wrote the state of {moment:.3} to {}\n",
                Printable::plain(&directory.to_string_lossy())
            )),
            None => Summary::Text(format!("restored the state of {moment:.3}\n")),
        };
        render::print_report(&reached.report, summary, output)?;
        Ok(reached.report)
    }

    fn words(&self) -> Attribution {
        Attribution {
            by: self.by.clone().or_else(user),
            why: self.why.clone(),
        }
    }
}

pub(super) fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    let expected = "expected a date and a time with its zone, such as 2026-03-01T14:30:00Z or 2026-03-01T15:30:00+01:00";
    text.parse().map_err(|_| expected)
}
