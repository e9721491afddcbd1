//! `restore --at`: replays the continuous backup up to a moment on this host, and then restores or keeps the result.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufReader, BufWriter};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use basic_agent_api_types::Attribution;
use basic_agent_client::Client;
use basic_agent_config::{Config, Printable, Sources};
use basic_agent_wiring::primary;
use basic_directories::ReplayedFiles;
use jiff::Timestamp;

use super::attachments::{Report, Uploads};
use super::preflight::Receiver;
use crate::continuous::{Location, Storage};
use crate::file::{ArchiveError, url};
use crate::{Console, Error, unusable};

/// The data as it was, in a scratch directory.
struct State {
    moment: Timestamp,
    database: Option<PathBuf>,
    /// The settings have a database.
    needs_database: bool,
    files: Option<ReplayedFiles>,
    omitted: Vec<String>,
}

/// The moment to restore, and where its backup is.
pub struct PointInTime<'a> {
    pub time: Timestamp,
    /// A backup directory or an `s3://` URL. The default is the configured one.
    pub place: Option<&'a Path>,
    pub key_file: Option<&'a Path>,
    pub sources: Sources,
    /// Whether to go on although the cluster lacks a directory of the backup.
    pub force: bool,
}

/// Where the replayed state goes.
pub enum Target<'a> {
    Cluster(Box<Receiver>, Uploads<'a>),
    Directory(&'a Path),
}

/// The result of a restore to a moment.
pub struct Reached {
    pub moment: Timestamp,
    /// What the backup lacks.
    pub omitted: Vec<String>,
    pub report: Report,
}

impl<'a> Target<'a> {
    pub async fn cluster(client: &'a Client, words: &'a Attribution) -> Result<Self, Error> {
        let receiver = Receiver::read(client).await?;
        Ok(Self::Cluster(receiver.into(), Uploads { words, client }))
    }

    /// Fails unless the directory is empty or missing.
    pub fn directory(path: &'a Path) -> Result<Self, Error> {
        if fs::read_dir(path).is_ok_and(|mut it| it.next().is_some()) {
            return Err(unusable(format!("{} is not empty", path.display())));
        }
        Ok(Self::Directory(path))
    }
}

impl PointInTime<'_> {
    /// Dropping the future stops the scratch server, and then removes its directory.
    pub async fn run(
        &self,
        target: Target<'_>,
        output: &mut dyn Console,
    ) -> Result<Reached, Error> {
        // The database's user must reach its own directory in there. The others are private.
        let mut scratch = tempfile::Builder::new();
        let scratch = scratch.permissions(Permissions::from_mode(0o711));
        let scratch = (scratch.prefix("basic-agent-").tempdir()).map_err(no_space)?;
        let mut state = self.replay(scratch.path(), output).await?;
        for what in &state.omitted {
            output.remark(&format!("not in the backup: {}", Printable::plain(what)));
        }
        let report = match target {
            Target::Cluster(receiver, uploads) => {
                self.roll_back(&state, &receiver, &uploads, scratch.path(), output)
                    .await?
            }
            Target::Directory(path) => {
                state
                    .write_to(path)
                    .map_err(|source| ArchiveError::Unwritable {
                        path: path.to_owned(),
                        source,
                    })?;
                Report::default()
            }
        };
        Ok(Reached {
            moment: state.moment,
            omitted: state.omitted,
            report,
        })
    }

    async fn replay(&self, scratch: &Path, output: &mut dyn Console) -> Result<State, Error> {
        let settings = Config::load(&self.sources)?.settings();
        let mut offsite = settings.offsite.clone();
        offsite.key_file = self.key_file.map(Path::to_owned).or(offsite.key_file);
        let location = match self.place.map(|path| (path, path.to_str())) {
            Some((_, Some(text))) if text.starts_with("s3://") => {
                Location::Bucket(url(text).map_err(unusable)?)
            }
            Some((path, _)) if path.is_dir() => Location::Directory(path.to_owned()),
            Some(_) => {
                return Err(unusable(
                    "--at needs a backup directory or an s3:// URL, not a file",
                ));
            }
            None => Location::of(&settings, &offsite).ok_or_else(|| {
                unusable(
                    "[backup] has neither dir nor url; name the backup's place, or pass --config",
                )
            })?,
        };
        let storage = Storage::open(&location, &offsite).map_err(unusable)?;
        let progress = |bytes| output.progress("downloaded", bytes, None);
        let fetched = storage.fetch(self.time, scratch, progress).await;
        output.end_progress();
        let mut fetched = fetched.map_err(|error| unusable(format!("{location}: {error}")))?;
        let primary = primary::settings(&settings, "");
        let replayed =
            basic_primary::replay(primary, fetched.database, &fetched.end, scratch).await;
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
            needs_database: settings.database.url().is_some(),
            files: fetched.files.map(read).transpose().map_err(no_space)?,
            omitted: fetched.omitted,
        })
    }

    async fn roll_back(
        &self,
        state: &State,
        receiver: &Receiver,
        uploads: &Uploads<'_>,
        scratch: &Path,
        output: &mut dyn Console,
    ) -> Result<Report, Error> {
        let mut report = Report::default();
        let mut archive = None;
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
            output.remark(&format!(
                "{deleted} newer files were moved to the trash; newer SQLite databases in directories remain"
            ));
        }
        output.remark("documents and shared configuration are not part of the continuous backup");
        Ok(report)
    }
}

impl State {
    fn write_to(&mut self, target: &Path) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(target)?;
        if let Some(path) = &self.database {
            let name =
                Path::new("database").with_extension(path.extension().unwrap_or("sqlite".as_ref()));
            fs::copy(path, target.join(name))?;
        }
        match self.files.take() {
            Some(files) => files.copy_to(&target.join("directories")),
            None => Ok(()),
        }
    }
}

pub(super) fn no_space(error: io::Error) -> Error {
    unusable(format!(
        "the backup cannot be unpacked: {error}; set TMPDIR to use another directory"
    ))
}
