//! `restore --at`: replays the continuous backup up to a moment on this host, and then restores or keeps the result.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufReader, BufWriter, IsTerminal as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use basic_agent_autopilot::continuous::{Location, Storage};
use basic_agent_config::{Config, Environment, Printable, Sources};
use basic_agent_wiring::primary;
use basic_directories::ReplayedFiles;
use jiff::Timestamp;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::attachments::{Report, Summary, Uploads};
use super::preflight::Receiver;
use super::restore::Restore;
use super::storage::{unusable, url};
use crate::CliError;
use crate::client::Client;
use crate::flags::file_or_default;
use crate::output::Output;

/// The data as it was, in a scratch directory.
struct State {
    moment: Timestamp,
    database: Option<PathBuf>,
    /// The settings have a database.
    needs_database: bool,
    files: Option<ReplayedFiles>,
    omitted: Vec<String>,
}

pub(super) fn parse(text: &str) -> Result<Timestamp, &'static str> {
    let expected = "expected a date and a time with its zone, such as 2026-03-01T14:30:00Z or 2026-03-01T15:30:00+01:00";
    text.parse().map_err(|_| expected)
}

impl Restore {
    pub(super) async fn restore_at(
        &self,
        time: Timestamp,
        client: &Client,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let receiver = match &self.to {
            Some(target) if fs::read_dir(target).is_ok_and(|mut it| it.next().is_some()) => {
                return Err(unusable(format!("{} is not empty", target.display())));
            }
            Some(_) => None,
            None => Some(Receiver::read(client).await?),
        };
        if receiver.is_some() && !self.yes {
            output.remark(format_args!(
                "This replaces the cluster's database and files with those of {time}. Newer files go to the trash."
            ));
            if !io::stdin().is_terminal() || !output.confirms() {
                return Err(unusable(
                    "the rollback was not confirmed; repeat it with --yes",
                ));
            }
        }
        // The database's user must reach its own directory in there. The others are private.
        let mut scratch = tempfile::Builder::new();
        let scratch = scratch.permissions(Permissions::from_mode(0o711));
        let scratch = (scratch.prefix("basic-agent-").tempdir()).map_err(no_space)?;
        let work = async {
            let state = self
                .replay(time, scratch.path(), environment, output)
                .await?;
            for what in &state.omitted {
                output.remark(format_args!(
                    "not in the backup: {}",
                    Printable::plain(what)
                ));
            }
            match (&receiver, &self.to) {
                (Some(receiver), _) => {
                    let uploads = Uploads {
                        words: &self.words(),
                        client,
                    };
                    self.roll_back(state, receiver, &uploads, scratch.path(), output)
                        .await
                }
                (None, target) => {
                    self.keep(state, target.as_deref().unwrap_or(Path::new(".")), output)
                }
            }
        };
        // Dropping the work stops the scratch server, and its directory is then removed.
        let mut terminate = signal(SignalKind::terminate()).map_err(CliError::Runtime)?;
        tokio::select! {
            outcome = work => return outcome,
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
        Err(CliError::Agent("the restore was interrupted".into()))
    }

    async fn replay(
        &self,
        time: Timestamp,
        scratch: &Path,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<State, CliError> {
        let loaded = Config::load(&Sources {
            file: file_or_default(self.client.config.clone(), environment),
            environment: environment.clone(),
            flags: Vec::new(),
        })?;
        let mut offsite = loaded.application().offsite.clone();
        offsite.key_file = self.key_file.clone().or(offsite.key_file);
        let location = match self.file.as_ref().map(|path| (path, path.to_str())) {
            Some((_, Some(text))) if text.starts_with("s3://") => {
                Location::Bucket(url(text).map_err(unusable)?)
            }
            Some((path, _)) if path.is_dir() => Location::Directory(path.clone()),
            Some(_) => {
                return Err(unusable(
                    "--at needs a backup directory or an s3:// URL, not a file",
                ));
            }
            None => Location::of(&loaded.config, &offsite).ok_or_else(|| {
                unusable(
                    "[backup] has neither dir nor url; name the backup's place, or pass --config",
                )
            })?,
        };
        let storage = Storage::open(&location, &offsite).map_err(unusable)?;
        let progress = |bytes| output.progress("downloaded", bytes, None);
        let fetched = storage.fetch(time, scratch, progress).await;
        output.end_progress();
        let mut fetched = fetched.map_err(|error| unusable(format!("{location}: {error}")))?;
        let settings = primary::settings(&loaded.config, "");
        let replayed =
            basic_primary::replay(settings, fetched.database, &fetched.end, scratch).await;
        let mut replayed =
            replayed.map_err(|error| unusable(format!("the log cannot be replayed: {error}")))?;
        fetched.omitted.append(&mut replayed.omitted);
        let read = |stream| {
            let contents = scratch.join("files");
            DirBuilder::new().mode(0o700).create(&contents)?;
            ReplayedFiles::read(BufReader::new(stream), replayed.sqlite_files, &contents)
        };
        Ok(State {
            moment: fetched.moment,
            database: replayed.database,
            needs_database: loaded.config.database.url.is_some(),
            files: fetched.files.map(read).transpose().map_err(no_space)?,
            omitted: fetched.omitted,
        })
    }

    async fn roll_back(
        &self,
        state: State,
        receiver: &Receiver,
        uploads: &Uploads<'_>,
        scratch: &Path,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let (mut report, mut archive) = (Report::default(), None);
        if let Some(files) = &state.files {
            if !self.force {
                receiver.require_directories(files.directories())?;
            }
            let file = tempfile::tempfile_in(scratch).map_err(no_space)?;
            files
                .write_archive(BufWriter::new(&file))
                .map_err(no_space)?;
            archive = Some(file).filter(|_| !receiver.directories.is_empty());
        }
        match &state.database {
            Some(path) => {
                let dump = File::open(path).map_err(no_space)?;
                report.note_database(uploads.database(dump).await?, output);
            }
            None if state.needs_database => {
                return Err(unusable("the backup has no database at that time"));
            }
            None => {}
        }
        if let Some(archive) = archive {
            let files = uploads.files(archive).await?;
            let deleted = files.deleted;
            report.note_files(files, output);
            output.remark(format_args!(
                "{deleted} newer files were moved to the trash; newer SQLite databases in directories remain"
            ));
        }
        output.remark("documents and shared configuration are not part of the continuous backup");
        let text = format!("restored the state of {:.3}\n", state.moment);
        report.print(self.summary(&state, text), output)?;
        report.outcome()
    }

    fn keep(&self, state: State, target: &Path, output: &mut Output) -> Result<(), CliError> {
        let text = format!(
            "wrote the state of {:.3} to {}\n",
            state.moment,
            Printable::plain(&target.to_string_lossy())
        );
        let summary = self.summary(&state, text);
        let write = || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(target)?;
            if let Some(path) = &state.database {
                let name = Path::new("database")
                    .with_extension(path.extension().unwrap_or("sqlite".as_ref()));
                fs::copy(path, target.join(name))?;
            }
            (state.files).map_or(Ok(()), |files| files.copy_to(&target.join("directories")))
        };
        write().map_err(|source| super::ArchiveError::Unwritable {
            path: target.to_owned(),
            source,
        })?;
        Report::default().print(summary, output)
    }

    fn summary(&self, state: &State, text: String) -> Summary {
        match self.format.json {
            true => {
                Summary::Json(json!({ "moment": state.moment, "not_in_backup": state.omitted }))
            }
            false => Summary::Text(text),
        }
    }
}

pub(super) fn no_space(error: io::Error) -> CliError {
    unusable(format!(
        "the backup cannot be unpacked: {error}; set TMPDIR to use another directory"
    ))
}
