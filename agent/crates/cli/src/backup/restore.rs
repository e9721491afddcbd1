//! `restore`: restores a backup into a running cluster.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use basic_agent_backup::restore::{
    Cluster, Documents, FileRestore, Mode, PointInTime, Report, Target,
};
use basic_agent_backup::unusable;
use basic_agent_config::{Environment, Printable};
use basic_agent_types::Attribution;
use basic_agent_types::restore::RestoreProgress;
use clap::Args;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::at::At;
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
    #[arg(value_name = "FILE", required_unless_present_any = ["at", "dismiss"])]
    file: Option<PathBuf>,
    /// Roll the database and the files back to this time, from the continuous backup: such as 2026-03-01T14:30:00Z,
    /// "2026-03-01 22:30 +0800", "10m ago" or latest.
    #[arg(long, value_name = "TIME", value_parser = At::parse, conflicts_with_all = MODES)]
    at: Option<At>,
    /// With --at: write that state into this empty directory, and leave the cluster alone. Needs no agent.
    #[arg(long, value_name = "DIR", requires = "at", conflicts_with_all = MODES)]
    to: Option<PathBuf>,
    /// With --at: do not ask for confirmation.
    #[arg(long, requires = "at", conflicts_with_all = MODES)]
    yes: bool,
    /// With --at: also roll back the database server's other databases. Without it, a server that has any gets only the
    /// app's back, from a dump.
    #[arg(long, requires = "at", conflicts_with_all = ["to", "all", "merge", "as_new", "delete_newer"])]
    whole_server: bool,
    /// The file with the backup's key, or with the recovery key [default: the key that the agent has generated]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Recover on new hosts: restore the whole database, the files, the configuration and the documents. Refuses a
    /// cluster that already has data.
    #[arg(long, conflicts_with_all = ["merge", "as_new", "delete_newer"])]
    all: bool,
    /// Go on although the cluster lacks a directory or a store of the backup or, with --all, has data or another secret.
    /// Its database and files are saved before they are replaced.
    #[arg(long)]
    force: bool,
    /// Go on although the backup lacks one of the cluster's databases, or anything that it has failed to read. That data
    /// is not restored.
    #[arg(long, conflicts_with_all = ["to", "dismiss"])]
    accept_missing_data: bool,
    /// Merge: restore missing data without overwriting newer data, and skip Redis and a database that has data. Without
    /// --merge, --as-new or --all, the command refuses if it could skip a part of the backup.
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
    /// Restore nothing, and end the finding of a restore that was interrupted. The data stays as that has left it.
    #[arg(long, conflicts_with_all = ["file", "at", "all", "merge", "as_new", "delete_newer", "force"])]
    dismiss: bool,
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
        if self.dismiss {
            return self.dismiss_unfinished(client, output).await;
        }
        // A dropped SSH connection must not leave the old rows with the new files.
        let _hangups = signal(SignalKind::hangup()).map_err(CliError::Runtime)?;
        let report = match self.at {
            Some(at) => self.restore_at(at, client, environment, output).await?,
            None => self.restore_file(client, environment, output).await?,
        };
        if !report.is_complete() {
            return Err(CliError::Attention);
        }
        Ok(())
    }

    async fn dismiss_unfinished(
        &self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let words = self.words();
        let target = crate::client::Target::new("/v1/restore/unfinished")
            .parameter("dismiss", "true")
            .optional("by", words.by.as_deref())
            .optional("why", words.why.as_deref());
        let response = client.delete(target).await?;
        if self.format.json {
            return output.document(&response.body);
        }
        output.text(if response.json::<RestoreProgress>()?.was_unfinished {
            "the unfinished restore is dismissed\n"
        } else {
            "no restore is unfinished\n"
        })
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
            mode: self.mode(),
            force: self.force,
            accepts_missing_data: self.accept_missing_data,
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
        at: At,
        client: &Client,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<Report, CliError> {
        let words = self.words();
        let sources = sources(self.client.config.clone(), environment);
        let place = self.file.as_deref();
        let restore =
            PointInTime::open(at.time(), place, self.key_file.as_deref(), &sources).await?;
        let target = match &self.to {
            Some(directory) => Target::Directory(directory),
            None => {
                let mut cluster = Cluster::examine(&restore, client, &words).await?;
                cluster.force = self.force;
                cluster.accepts_missing_data = self.accept_missing_data;
                cluster.whole_server = self.whole_server;
                cluster.check()?;
                if !self.yes {
                    confirm(&restore, &mut cluster, output)?;
                }
                Target::Cluster(cluster.into())
            }
        };
        let mut terminate = signal(SignalKind::terminate()).map_err(CliError::Runtime)?;
        let reached = tokio::select! {
            reached = restore.run(target, output) => Some(reached?),
            _ = tokio::signal::ctrl_c() => None,
            _ = terminate.recv() => None,
        };
        let interrupted = match &self.to {
            Some(_) => "the restore was interrupted",
            None => {
                "the restore was interrupted; the database may already be rolled back without the files, so repeat it with the same moment"
            }
        };
        let reached = reached.ok_or_else(|| CliError::Agent(interrupted.into()))?;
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
        if (self.to.as_ref()).is_some_and(|it| it.join("database.sql").exists()) {
            output.remark("warning: load database.sql only outside the cluster. On a node, the database's port leads to the live data, which the dump would overwrite");
        }
        render::print_report(&reached.report, summary, output)?;
        Ok(reached.report)
    }

    fn mode(&self) -> Mode {
        if self.all {
            Mode::All
        } else if self.as_new {
            Mode::AsNew {
                delete_newer: self.delete_newer,
            }
        } else if self.merge {
            Mode::Merge
        } else {
            Mode::Unnamed
        }
    }

    fn words(&self) -> Attribution {
        Attribution {
            by: self.by.clone().or_else(user),
            why: self.why.clone(),
        }
    }
}

/// Asks first whether the other databases go back too, if there are any.
fn confirm(
    restore: &PointInTime,
    cluster: &mut Cluster<'_>,
    output: &mut Output,
) -> Result<(), CliError> {
    let can_ask = io::stdin().is_terminal();
    let others = Vec::from_iter(cluster.other_databases.iter().map(String::as_str)).join(", ");
    let others = Printable::plain(&others).to_string();
    if !others.is_empty() && !cluster.whole_server {
        output.remark(format_args!(
            "The server also has the databases {others}. A rollback of the whole server (--whole-server) is exact, and takes them back too. Otherwise the app's database comes from a dump."
        ));
        if can_ask {
            output.remark("Roll back the whole server?");
            cluster.whole_server = output.confirms();
        }
    }
    let scope = if cluster.whole_server && !others.is_empty() {
        format!(", and the databases {others},")
    } else {
        String::new()
    };
    output.remark(format_args!(
        "This replaces the cluster's database and files{scope} with those of {:.0}. Newer files go to the trash.",
        restore.time
    ));
    if can_ask && output.confirms() {
        Ok(())
    } else {
        Err(unusable("the rollback was not confirmed; repeat it with --yes").into())
    }
}
