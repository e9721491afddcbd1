//! Restores a backup file into a running cluster.
//!
//! With `--merge`, the agent merges the backup as if a peer had sent it: lost data returns with its original versions,
//! and newer writes and deletions are kept. With `--as-new`, the backup overwrites the current data
//! ([`super::rollback`]). `--all` merges too, but only into a new cluster, and with the whole database. Without a mode,
//! the restore is a merge that is refused if it could skip a part of the backup.
//!
//! Every mode verifies the whole file before sending anything. The database goes first, because it is the part that
//! the agent may refuse.

use std::pin::pin;
use std::time::Duration;

use basic_agent_cluster::client::{Client, ClientError, Response, Target};
use basic_agent_cluster::console::Console;
use basic_agent_types::{Attribution, BACKUP_TYPE};
use basic_database_types::Omission;
use basic_sync::backup::Sealer;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::attachments::{Attachments, Report};
use super::preflight::{Receiver, Unfit, check_collections};
use super::progress::Progress;
use super::rollback::{self, Done};
use crate::Error;
use crate::file::{ArchiveError, Located, Survey};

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
/// Reserved collections that only a merge brings back.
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

/// A backup file, the agent that receives it, and the flags of `restore`.
pub struct FileRestore<'a> {
    pub file: &'a Located,
    pub mode: Mode,
    pub force: bool,
    /// Whether to go on although the backup lacks a database, or anything that it has failed to read.
    pub accepts_missing_data: bool,
    pub words: &'a Attribution,
    pub client: &'a Client,
}

/// What becomes of the data that the cluster already has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The operator has not chosen, so there must be none in the way.
    Unnamed,
    /// It stays, and the parts of the backup that it is in the way of are skipped.
    Merge,
    /// It is overwritten.
    AsNew { delete_newer: bool },
    /// There must be none, unless the restore is forced.
    All,
}

/// What the backup held, and what the restore did with it.
pub struct Outcome {
    pub survey: Survey,
    pub report: Report,
    pub documents: Documents,
}

/// What the restore did to the documents.
pub enum Documents {
    /// The agent has merged them, and this is its response.
    Merged(Response),
    RolledBack(Done),
}

impl Mode {
    fn overwrites(self) -> bool {
        matches!(self, Self::AsNew { .. } | Self::All)
    }

    fn deletes_newer(self) -> bool {
        self == Self::AsNew { delete_newer: true }
    }
}

impl FileRestore<'_> {
    pub async fn run(&self, output: &mut dyn Console) -> Result<Outcome, Error> {
        let as_new = matches!(self.mode, Mode::AsNew { .. });
        let (survey, unpacked) = if as_new {
            let (survey, unpacked) = rollback::unpack(self.file.open()?, output)?;
            (survey, Some(unpacked))
        } else {
            (self.file.verify(output)?, None)
        };
        let attachments = Attachments {
            file: &self.file.file.path,
            key: self.file.key.as_ref(),
            words: self.words,
            client: self.client,
        };
        let unrestored = self.check_complete(&survey).await?;
        let mut report = Report::default();
        let mut progress = Progress::UNTRACKED;
        if self.mode == Mode::Unnamed {
            check_collections(&survey, self.client).await?;
        }
        if self.mode == Mode::All || survey.database || survey.directories || survey.redis {
            (report, progress) = self.restore_app(&survey, &attachments, output).await?;
        }
        let describe = |what| format!("{what}: the backup does not have it");
        report.omitted.extend(unrestored.iter().map(describe));
        let skipped = NEVER_RESTORED.iter().filter(|_| self.mode.overwrites());
        let skipped = skipped.chain(ONLY_MERGED.iter().filter(|_| as_new));
        let skipped = skipped.filter(|(name, _)| survey.collections.contains_key(*name));
        (report.omitted).extend(skipped.map(|(_, what)| (*what).to_owned()));
        survey.print_omitted(output);
        let documents = if let Some(unpacked) = unpacked {
            let done = rollback::execute(
                &unpacked,
                &survey.manifest,
                self.mode.deletes_newer(),
                self.words,
                self.client,
                output,
            );
            Documents::RolledBack(done.await?)
        } else {
            let sent = self.send(output).await;
            output.end_progress();
            Documents::Merged(sent?)
        };
        progress.finish().await?;
        Ok(Outcome {
            survey,
            report,
            documents,
        })
    }

    /// Refuses a backup that lacks data, unless the operator accepts that. Returns the cluster's databases that it lacks.
    async fn check_complete(&self, survey: &Survey) -> Result<Vec<String>, Error> {
        // A merge leaves the cluster's databases alone in any case, and a backup of some collections is not about them.
        let unrestored = if self.mode == Mode::Merge || survey.manifest.collections.is_some() {
            Vec::new()
        } else {
            Receiver::read(self.client).await?.databases_beyond(survey)
        };
        let mut missing = Omission::sentences(&survey.missing());
        missing.extend_from_slice(&unrestored);
        if !missing.is_empty() && !self.accepts_missing_data {
            return Err(Unfit::lacking(missing.join("; ")).into());
        }
        Ok(unrestored)
    }

    /// Checks the cluster, and restores the database, Redis and the files.
    async fn restore_app(
        &self,
        survey: &Survey,
        attachments: &Attachments<'_>,
        output: &mut dyn Console,
    ) -> Result<(Report, Progress<'_>), Error> {
        let receiver = Receiver::read(attachments.client).await?;
        let mut report = Report::default();
        let all = self.mode == Mode::All;
        let overwrites = self.mode.overwrites();
        if !self.force {
            receiver.check_directories(survey)?;
        }
        if self.mode == Mode::Unnamed {
            receiver.check_merge(survey)?;
        }
        if overwrites && !self.force {
            receiver.check_stores(survey)?;
        }
        if all && !self.force {
            receiver.check_new(survey, attachments.client).await?;
        }
        if receiver.lacks_secret(survey) {
            let what = "the content of secret files, which needs the old cluster's secret";
            report.omitted.push(what.to_owned());
        }
        // Here `--force` may only have been meant to replace the cluster's data.
        report.has_skipped = all
            && (receiver.check_directories(survey).is_err()
                || receiver.check_stores(survey).is_err());
        let deletes = self.mode.deletes_newer() || (all && self.force);
        // A merge replaces nothing.
        let progress = if overwrites {
            let source = format!(
                "the backup {}",
                self.file
                    .file
                    .path
                    .file_name()
                    .unwrap_or_default()
                    .display()
            );
            Progress::begin(self.client, source).await?
        } else {
            Progress::UNTRACKED
        };
        let mut further = Vec::new();
        for (index, name) in survey.notes.databases.iter().enumerate() {
            if !receiver.databases.contains(name) {
                report
                    .omitted
                    .push(format!("the database {name}: this node has none"));
            } else if overwrites {
                further.push((index, name));
            } else {
                report.omitted.push(format!(
                    "the database {name}: its rows are not merged; --as-new restores them"
                ));
            }
        }
        // An exact copy makes this node the writer. It then takes the further servers' roles too, which would interrupt
        // their restore. So they go first, unless the agent may refuse the database for its data.
        for (index, name) in further.extract_if(.., |_| deletes) {
            let mut restored = attachments
                .further_database(index, name, all, deletes)
                .await;
            if report.databases.is_empty() {
                restored = progress.first(restored).await;
            }
            report.note_further(name, restored?, output);
        }
        if survey.database && overwrites {
            let mut restored = attachments.database(all, deletes).await;
            if report.databases.is_empty() {
                restored = progress.first(restored).await;
            } else if restored.is_err() {
                // The error's own advice knows only the main server.
                output.remark("The further database servers have already been restored, whatever the next message says. Repeat the restore.");
            }
            report.note_database(restored?, output);
        } else if survey.database {
            // A merge fills an empty database, and does not fail for any other.
            let restored = match &receiver.status.database {
                Some(database) if database.tables == 0 => {
                    let restored = attachments.database(true, false).await;
                    report.has_failed = restored.as_ref().is_err_and(|it| !is_refusal(it));
                    restored.map_err(|error| error.to_string())
                }
                Some(_) => Err("it has tables, and rows are not merged".to_owned()),
                None => Err("this node has none".to_owned()),
            };
            match restored {
                Ok(restored) => report.note_database(restored, output),
                Err(cause) if self.mode == Mode::Unnamed && !report.has_failed => {
                    return Err(Unfit::skipping(format!("the database: {cause}")).into());
                }
                Err(cause) => report.omitted.push(format!("the database: {cause}")),
            }
        }
        for (index, name) in further {
            let restored = attachments.further_database(index, name, all, deletes);
            report.note_further(name, restored.await?, output);
        }
        if survey.redis && !overwrites {
            let what = "the data in Redis, which is not merged; --as-new restores it";
            report.omitted.push(what.to_owned());
        } else if survey.redis && !receiver.has_redis {
            (report.omitted).push("the data in Redis: this node has no [redis]".to_owned());
        } else if survey.redis {
            report.note_redis(attachments.redis(all, deletes).await?, output);
        }
        if survey.directories && !receiver.takes_files {
            (report.omitted).push("the files: this node has no directories".to_owned());
        } else if survey.directories {
            let files = attachments.files(overwrites).await?;
            // An empty directory may remember that its files were deleted, which no check shows beforehand.
            report.has_skipped |= self.mode == Mode::Unnamed && files.superseded > 0;
            report.note_files(files, output);
            if self.mode.deletes_newer() {
                output.remark("--delete-newer does not delete files in directories");
            }
        }
        Ok((report, progress))
    }

    /// Decrypts the file and uploads it.
    async fn send(&self, output: &mut dyn Console) -> Result<Response, Error> {
        let mut source = self.file.open()?;
        let mut sealer = Sealer::plain();
        let (bytes, taken) = mpsc::channel(2);
        let client = self.client;
        let target = Target::new("/v1/restore")
            .optional("by", self.words.by.as_deref())
            .optional("why", self.words.why.as_deref());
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
                    Some(frame.map_err(ArchiveError::Stream)?)
                }
                None => None,
            };
        }
        drop(bytes);
        let waited = timeout(IDLE_TIMEOUT, response).await;
        let silent = |_| Err::<Response, ClientError>(client.gave_up(IDLE_TIMEOUT));
        Ok(waited.unwrap_or_else(silent)?)
    }
}

/// Whether the agent has left the database alone on purpose, as it does if that has rows.
fn is_refusal(error: &Error) -> bool {
    matches!(error, Error::Client(ClientError::Refused { refusal }) if refusal.code() == "invalid")
}
