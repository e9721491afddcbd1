//! `restore`: restores a backup into a running cluster.
//!
//! By default the agent merges the backup as if a peer had sent it: lost data returns with its original versions,
//! and newer writes and deletions are kept. With `--as-new`, the backup overwrites the current data
//! ([`super::rollback`]). Both modes verify the whole file before sending anything.

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use basic_agent_api_types::Attribution;
use basic_agent_api_types::restore::Restored;
use basic_sync::backup::{BackupKey, Sealer};
use bytes::Bytes;
use clap::Args;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::super::CliError;
use super::super::client::{Client, ClientError, Response, Target};
use super::super::flags::{ClientArgs, FormatArgs};
use super::super::operate::user;
use super::super::output::Output;
use super::source::Source;
use super::survey::Survey;
use super::{directories, key, rollback};
use basic_agent_api_types::BACKUP_TYPE;
use basic_agent_config::Printable;

/// The timeout for sending one frame, and for the response after the last.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Flags of `restore`.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The backup file.
    #[arg(value_name = "FILE")]
    pub(super) file: PathBuf,
    /// The key file that the backup was encrypted with.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Merge: restore missing data without overwriting newer data (the default).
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
        output: &mut Output,
    ) -> Result<(), CliError> {
        let key = self.key_file.as_deref().map(key::read).transpose()?;
        let open = || Source::open(&self.file, key.as_ref());
        let source = open()?;
        let words = Attribution {
            by: self.by.clone().or_else(user),
            why: self.why.clone(),
        };
        if self.as_new {
            let (json, delete_newer) = (self.format.json, self.delete_newer);
            return rollback::execute(
                [source, open()?, open()?],
                delete_newer,
                &words,
                client,
                json,
                output,
            )
            .await;
        }
        let checked = source.survey(key.is_some(), |_, source| {
            output.progress("checked", source.position(), Some(source.length()));
            Ok(())
        });
        output.end_progress();
        let survey = checked?;
        if survey.database {
            output.remark("the backup's database rows are not merged; --as-new restores them");
        }
        let sent = self.send(key.as_ref(), client, output).await;
        output.end_progress();
        self.print(&sent?, &survey, output)?;
        let has_all_files = !survey.directories
            || directories::restore(open()?, false, &words, client, output).await?;
        has_all_files.then_some(()).ok_or(CliError::Attention)
    }

    /// Decrypts the file and uploads it.
    async fn send(
        &self,
        key: Option<&BackupKey>,
        client: &Client,
        output: &mut Output,
    ) -> Result<Response, CliError> {
        let mut source = Source::open(&self.file, key)?;
        let mut sealer = Sealer::plain();
        let (bytes, taken) = mpsc::channel(2);
        let by = self.by.clone().or_else(user);
        let target = Target::new("/v1/restore")
            .optional("by", by.as_deref())
            .optional("why", self.why.as_deref());
        let mut answer = pin!(client.upload(target, BACKUP_TYPE, taken));
        let mut next = Some(Bytes::copy_from_slice(&sealer.header()));
        while let Some(piece) = next {
            tokio::select! {
                // The agent responded early, so stop sending.
                answer = &mut answer => return Ok(answer?),
                sent = timeout(PAUSE_MAX, bytes.send(piece)) => match sent {
                    Ok(Ok(())) => {}
                    // The connection has closed; the response explains why.
                    Ok(Err(_)) => break,
                    Err(_) => return Err(client.gave_up(PAUSE_MAX).into()),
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
        let waited = timeout(PAUSE_MAX, answer).await;
        let silent = |_| Err::<Response, ClientError>(client.gave_up(PAUSE_MAX));
        Ok(waited.unwrap_or_else(silent)?)
    }

    fn print(
        &self,
        answer: &Response,
        survey: &Survey,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if self.format.json {
            return output.document(&answer.body);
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
        } = answer.json()?;
        output.text(&format!(
            "{}: {writes} writes: {taken_in} restored, {known} already applied, {superseded} superseded by newer writes\n",
            Printable::plain(&self.file.to_string_lossy())
        ))?;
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
        if taken_in == 0 && superseded == 0 && !survey.directories {
            output.remark(
                "nothing was changed; --as-new overwrites the current data with the backup",
            );
        }
        Ok(())
    }
}
