//! `restore`: restores a backup into a running cluster.
//!
//! By default the agent merges the backup as if a peer had sent it: lost data returns with its original versions,
//! and newer writes and deletions are kept. With `--as-new`, the backup overwrites the current data
//! ([`super::rollback`]). `--all` merges too, but only into a new cluster, and with the whole database.
//!
//! Every mode verifies the whole file before sending anything. The database goes first, because it is the part that
//! the agent may refuse.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use basic_agent_api_types::Attribution;
use basic_agent_api_types::restore::Restored;
use basic_sync::backup::Sealer;
use bytes::Bytes;
use clap::Args;
use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::super::CliError;
use super::super::client::{Client, ClientError, Response, Target};
use super::super::flags::{ClientArgs, FormatArgs};
use super::super::output::Output;
use super::super::user::user;
use super::attachments::{Attachments, Report, Summary};
use super::preflight::Receiver;
use super::rollback;
use super::source::Source;
use super::storage::{Located, Settings};
use super::survey::Survey;
use basic_agent_api_types::BACKUP_TYPE;
use basic_agent_config::{Environment, Printable};

/// The timeout for sending one frame, and for the response after the last.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Reserved collections that no restore brings back.
const NEVER_RESTORED: [(&str, &str); 6] = [
    ("agent.state.tokens", "access tokens; create new ones"),
    ("agent.state.links", "links to other clusters"),
    ("agent.state.splits", "traffic splits"),
    ("agent.state.silences", "alert silences"),
    (
        "agent.state.acme",
        "certificates; a new cluster orders its own",
    ),
    (
        "agent.members",
        "registered servers and operator actions on nodes",
    ),
];
/// Those that only a merge brings back.
const ONLY_MERGED: [(&str, &str); 2] = [
    (
        "agent.proxy",
        "load-balancing overrides; --merge restores missing ones",
    ),
    (
        "agent.tenants",
        "tenants' limits; --merge restores missing ones",
    ),
];

/// The flags that choose how a backup file is restored.
const MODES: [&str; 4] = ["all", "merge", "as_new", "delete_newer"];

/// Flags of `restore`.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The backup file; or s3://BUCKET/PREFIX for the newest off-site backup, with /backups/NAME for another. With
    /// --at, the backup directory or s3://BUCKET/PREFIX [default: the configured one]
    #[arg(value_name = "FILE", required_unless_present = "at")]
    pub(super) file: Option<PathBuf>,
    /// Roll the database and the files back to this time, such as 2026-03-01T14:30:00Z, from the continuous backup.
    #[arg(long, value_name = "TIME", value_parser = super::moment::parse, conflicts_with_all = MODES)]
    at: Option<Timestamp>,
    /// With --at: write that state into this empty directory, and leave the cluster alone. Needs no agent.
    #[arg(long, value_name = "DIR", requires = "at", conflicts_with_all = MODES)]
    pub(super) to: Option<PathBuf>,
    /// With --at: do not ask for confirmation.
    #[arg(long, requires = "at", conflicts_with_all = MODES)]
    pub(super) yes: bool,
    /// The key file that the backup was encrypted with.
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: Option<PathBuf>,
    /// Recover on new hosts: restore the whole database, the files, the configuration and the documents. Refuses a
    /// cluster that already has data.
    #[arg(long, conflicts_with_all = ["merge", "as_new", "delete_newer"])]
    all: bool,
    /// Go on although the cluster lacks a directory of the backup or, with --all, has data or another secret. Its
    /// database and files are saved before they are replaced.
    #[arg(long)]
    pub(super) force: bool,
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
    pub(super) format: FormatArgs,
}

impl Restore {
    pub(crate) async fn execute(
        self,
        client: &Client,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if let Some(time) = self.at {
            return self.restore_at(time, client, environment, output).await;
        }
        let settings = Settings {
            config: self.client.config.clone(),
            key_file: self.key_file.as_deref(),
            environment,
        };
        let file = settings.locate(self.path(), output).await?;
        let key = &file.key;
        let source = Source::open(&file.path, key.as_ref())?;
        let words = self.words();
        let (survey, unpacked) = if self.as_new {
            let (survey, unpacked) = rollback::unpack(source, output)?;
            (survey, Some(unpacked))
        } else {
            let checked = source.survey(key.is_some(), |_, source| {
                output.progress("checked", source.position(), Some(source.length()));
                Ok(())
            });
            output.end_progress();
            (checked?, None)
        };
        let attachments = Attachments {
            file: &file.path,
            key: key.as_ref(),
            words: &words,
            client,
        };
        let mut report = Report::default();
        if self.all || survey.database || survey.directories || survey.redis {
            report = self.restore_app(&survey, &attachments, output).await?;
        }
        let skipped = NEVER_RESTORED.iter().filter(|_| self.all || self.as_new);
        let skipped = skipped.chain(ONLY_MERGED.iter().filter(|_| self.as_new));
        let skipped = skipped.filter(|(name, _)| survey.collections.contains_key(*name));
        (report.omitted).extend(skipped.map(|(_, what)| (*what).to_owned()));
        survey.print_omitted(output);
        if let Some(unpacked) = unpacked {
            let (manifest, delete_newer) = (&survey.manifest, self.delete_newer);
            let done = rollback::execute(&unpacked, manifest, delete_newer, &words, client, output)
                .await?;
            report.print(done.summary(self.format.json), output)?;
            done.check()?;
        } else {
            let sent = self.send(&file, client, output).await;
            output.end_progress();
            self.print(&sent?, &survey, &report, output)?;
        }
        report.outcome()
    }

    /// Without --at, it is required.
    fn path(&self) -> &Path {
        self.file.as_deref().unwrap_or(Path::new(""))
    }

    pub(super) fn words(&self) -> Attribution {
        Attribution {
            by: self.by.clone().or_else(user),
            why: self.why.clone(),
        }
    }

    /// Checks the cluster, and restores the database, Redis and the files.
    async fn restore_app(
        &self,
        survey: &Survey,
        attachments: &Attachments<'_>,
        output: &mut Output,
    ) -> Result<Report, CliError> {
        let (receiver, mut report) = (Receiver::read(attachments.client).await?, Report::default());
        if !self.force {
            receiver.check_directories(survey)?;
        }
        if self.all && !self.force {
            receiver.check_new(survey, attachments.client).await?;
        }
        if receiver.lacks_secret(survey) {
            let what = "the content of secret files, which needs the old cluster's secret";
            report.omitted.push(what.to_owned());
        }
        let overwrites = self.all || self.as_new;
        let deletes = self.delete_newer || (self.all && self.force);
        if survey.database && overwrites {
            report.note_database(attachments.database(self.all, deletes).await?, output);
        } else if survey.database {
            // A merge fills an empty database, and does not fail for any other.
            let restored = match &receiver.status.database {
                Some(database) if database.tables == 0 => {
                    let restored = attachments.database(true, false).await;
                    report.has_failed = restored.as_ref().is_err_and(|it| !is_refusal(it));
                    restored.map_err(|error| error.to_string())
                }
                Some(_) => Err("its rows are not merged; --as-new restores them".to_owned()),
                None => Err("this node has none".to_owned()),
            };
            match restored {
                Ok(restored) => report.note_database(restored, output),
                Err(cause) => report.omitted.push(format!("the database: {cause}")),
            }
        }
        if survey.redis && !overwrites {
            let what = "the data in Redis, which is not merged; --as-new restores it";
            report.omitted.push(what.to_owned());
        } else if survey.redis && !Receiver::has_redis(attachments.client).await? {
            (report.omitted).push("the data in Redis: this node has no [redis]".to_owned());
        } else if survey.redis {
            report.note_redis(attachments.redis(self.all, deletes).await?, output);
        }
        if survey.directories && receiver.directories.is_empty() {
            (report.omitted).push("the files: this node has no directories".to_owned());
        } else if survey.directories {
            report.note_files(attachments.files(overwrites).await?, output);
            if self.delete_newer {
                output.remark("--delete-newer does not delete files in directories");
            }
        }
        Ok(report)
    }

    /// Decrypts the file and uploads it.
    async fn send(
        &self,
        file: &Located,
        client: &Client,
        output: &mut Output,
    ) -> Result<Response, CliError> {
        let mut source = Source::open(&file.path, file.key.as_ref())?;
        let mut sealer = Sealer::plain();
        let (bytes, taken) = mpsc::channel(2);
        let by = self.by.clone().or_else(user);
        let target = Target::new("/v1/restore")
            .optional("by", by.as_deref())
            .optional("why", self.why.as_deref());
        let mut response = pin!(client.upload(target, BACKUP_TYPE, taken));
        let mut next = Some(Bytes::copy_from_slice(&sealer.header()));
        while let Some(piece) = next {
            tokio::select! {
                // The agent responded early, so stop sending.
                response = &mut response => return Ok(response?),
                sent = timeout(IDLE_TIMEOUT, bytes.send(piece)) => match sent {
                    Ok(Ok(())) => {}
                    // The connection has closed; the response explains why.
                    Ok(Err(_)) => break,
                    Err(_) => return Err(client.gave_up(IDLE_TIMEOUT).into()),
                },
            }
            output.progress("sent", source.position(), Some(source.length()));
            next = match source.next_piece()? {
                Some(piece) => {
                    let frame = sealer.frame(piece.frame.kind, piece.frame.packed());
                    Some(frame.map_err(super::ArchiveError::Stream)?)
                }
                None => None,
            };
        }
        drop(bytes);
        let waited = timeout(IDLE_TIMEOUT, response).await;
        let silent = |_| Err::<Response, ClientError>(client.gave_up(IDLE_TIMEOUT));
        Ok(waited.unwrap_or_else(silent)?)
    }

    fn print(
        &self,
        response: &Response,
        survey: &Survey,
        report: &Report,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if self.format.json {
            return report.print(
                Summary::Json(serde_json::Value::Object(response.json()?)),
                output,
            );
        }
        let Restored {
            writes,
            taken_in,
            superseded,
            known,
            deleted,
            exported,
            left_out,
            ..
        } = response.json()?;
        if survey.database && report.database.is_none() {
            let why = match report.has_failed {
                true => "the cause follows",
                false => {
                    "a merge leaves it as it is. To replace it with the backup's, use `restore --as-new --delete-newer`, or on new hosts `restore --all`"
                }
            };
            output.text(&format!("THE DATABASE WAS NOT RESTORED: {why}\n"))?;
        }
        let text = format!(
            "{}: {writes} writes: {taken_in} restored, {known} already applied, {superseded} superseded by newer writes\n",
            Printable::plain(&self.path().to_string_lossy())
        );
        report.print(Summary::Text(text), output)?;
        if deleted > 0 {
            output.remark(format!(
                "{deleted} already applied writes belong to documents that were deleted since and remain deleted; --as-new restores them"
            ));
        }
        if exported > 0 {
            output.remark(format!(
                "{exported} writes from a fenced node are quarantined because their documents may have been deleted since; `basic-agent sync exported` lists them"
            ));
        }
        if left_out > 0 {
            output.remark(format!(
                "{left_out} node and key records of cluster {} were skipped",
                Printable::plain(&survey.manifest.cluster)
            ));
        }
        if taken_in == 0
            && superseded == 0
            && !survey.directories
            && report.database.is_none()
            && report.redis.is_none()
        {
            output.remark(
                "nothing was changed; --as-new overwrites the current data with the backup",
            );
        }
        Ok(())
    }
}

/// Whether the agent has left the database alone on purpose, as it does if that has rows.
fn is_refusal(error: &CliError) -> bool {
    matches!(error, CliError::Client(ClientError::Refused { refusal }) if refusal.code() == "invalid")
}
