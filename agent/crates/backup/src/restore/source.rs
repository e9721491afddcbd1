//! The source of every restore of the continuous backup: its state at one moment, replayed on this host.

use std::fs::DirBuilder;
use std::io::{self, BufReader};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use basic_agent_cluster::console::Console;
use basic_agent_config::Printable;
use basic_database::Replay;
use basic_directories::ReplayedFiles;
use jiff::Timestamp;

use crate::continuous::Storage;
use crate::{Error, storage, unusable};

/// The data as it was. A server's database is in the server of `replay`, which still runs.
pub(crate) struct State {
    pub(crate) moment: Timestamp,
    pub(crate) replay: Replay,
    /// The SQLite file of `[database] url`.
    pub(crate) sqlite: Option<PathBuf>,
    /// The directories, with their SQLite files.
    pub(crate) files: Option<ReplayedFiles>,
    /// What the backup lacks.
    pub(crate) omitted: Vec<String>,
}

/// Why there is no [`State`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// This host lacks the engine, or the space.
    #[error("{}; {}", .0.message, .0.next)]
    Unfit(basic_database_types::Error),
    #[error(transparent)]
    Storage(#[from] storage::Error),
    #[error("the log cannot be replayed: {0}")]
    Replay(basic_database_types::Error),
}

impl State {
    /// Downloads and replays the backup up to `time`. The files go to a new private directory in `scratch`.
    pub(crate) async fn read(
        storage: &Storage,
        time: Timestamp,
        mut replay: Replay,
        scratch: &Path,
        output: &mut dyn Console,
    ) -> Result<Self, Failure> {
        let run = storage.run_to(time).await?;
        replay.require_fit(run.end()).map_err(Failure::Unfit)?;
        let progress = |bytes| output.progress("downloaded", bytes, None);
        let fetched = storage
            .fetch_run(&run, &mut replay, scratch, progress)
            .await;
        output.end_progress();
        let fetched = match fetched {
            Ok(fetched) => fetched,
            Err(error) => return Err(Failure::of_download(error, &mut replay).await),
        };
        let stream = match fetched.files {
            Some(raw) => Some(storage.expand_files(raw, scratch).await?),
            None => None,
        };
        let moment = fetched.moment;
        let omitted = fetched.omitted;
        let end = fetched.end;
        replay.complete(&end).await.map_err(Failure::Replay)?;
        let mut databases = replay.sqlite_files();
        let sqlite = databases.remove("");
        let read = |stream| {
            let contents = scratch.join("files");
            DirBuilder::new().mode(0o700).create(&contents)?;
            ReplayedFiles::read(BufReader::new(stream), databases, &contents)
        };
        Ok(Self {
            moment,
            replay,
            sqlite,
            files: stream.map(read).transpose()?,
            omitted,
        })
    }

    /// Like [`State::read`], for the named further database. Without a `time`, it is that log's newest moment.
    pub(super) async fn read_further(
        whole: &Storage,
        name: &str,
        time: Option<Timestamp>,
        replay: Replay,
        scratch: &Path,
        output: &mut dyn Console,
    ) -> Result<Self, Error> {
        let storage = whole.of_database(Some(name));
        let reading = async {
            let time = match time {
                Some(time) => time,
                None => {
                    let missing = || io::Error::other("it has no continuous backup yet");
                    storage.newest_moment().await?.ok_or_else(missing)?.time
                }
            };
            Self::read(&storage, time, replay, scratch, output).await
        };
        let failed = |failure: Failure| unusable(format!("the database {name}: {failure}"));
        let state = reading.await.map_err(failed)?;
        output.remark(&format!(
            "database {name}: replayed up to {:.3}",
            state.moment
        ));
        Ok(state)
    }

    pub(super) fn print_omitted(&self, output: &mut dyn Console) {
        for what in &self.omitted {
            output.remark(&format!("not in the backup: {}", Printable::plain(what)));
        }
    }

    /// Fails unless there is a database.
    pub(super) fn require_database(&self) -> Result<(), Error> {
        if self.replay.has_server() || self.sqlite.is_some() {
            Ok(())
        } else {
            Err(unusable("the backup has no database at that time"))
        }
    }
}

impl Failure {
    /// A broken pipe means that the program which unpacks the base copy has failed.
    pub(crate) async fn of_download(error: storage::Error, replay: &mut Replay) -> Self {
        if matches!(&error, storage::Error::Local(it) if it.kind() == io::ErrorKind::BrokenPipe)
            && let Some(cause) = replay.unpacking_failure().await
        {
            return Self::Replay(cause);
        }
        error.into()
    }

    /// Whether the stored log is at fault, and not this host or its way to the storage.
    pub(crate) fn blames_log(&self) -> bool {
        match self {
            Self::Unfit(_)
            | Self::Storage(storage::Error::Storage(_) | storage::Error::File(..)) => false,
            Self::Storage(storage::Error::Local(it)) => it.kind() != io::ErrorKind::StorageFull,
            Self::Storage(_) => true,
            Self::Replay(error) => error.code != basic_database_types::Code::Full,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Storage(error.into())
    }
}
