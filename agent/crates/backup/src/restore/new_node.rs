//! `init --recover`: puts a backup's data into a node that has never served.
//!
//! A server's data directory is put in place before an agent starts. The [`Remainder`] needs a temporary agent.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use basic_agent_cluster::client::Client;
use basic_agent_cluster::console::Console;
use basic_agent_cluster::stores::primary;
use basic_agent_config::{Config, HttpUrl, Printable};
use basic_agent_types::Attribution;
use basic_database::Replay;
use basic_directories::ReplayedFiles;

use super::attachments::{Report, Uploads};
use super::directory::require_space;
use super::moment::explain;
use super::source::{Failure, State};
use super::{FileRestore, Mode, Recovery};
use crate::continuous::Storage;
use crate::file::{Located, key};
use crate::storage::Parts;
use crate::{Error, unusable};

/// The names of a [`Remainder`]'s files, each of which may be missing.
pub(super) const DOCUMENTS: &str = "documents.backup";
pub(super) const SHARED_FILES: &str = "shared-files.backup";
pub(super) const REDIS: &str = "redis.rdb";
const SQLITE: &str = "database.sqlite";
const FILES: &str = "files.archive";

/// The parts of a backup that only an agent can restore, in a private directory on the disk of the agent's data.
#[derive(Clone, Debug)]
pub struct Remainder(pub PathBuf);

impl Recovery {
    /// Replays the continuous backup, installs a server's data directory, and leaves the rest in `remainder`. Returns
    /// false, and does nothing, if there is no moment to restore.
    pub async fn replay(
        &self,
        settings: &Config,
        remainder: &Remainder,
        output: &mut dyn Console,
    ) -> Result<bool, Error> {
        let Some(time) = self.moment else {
            return Ok(false);
        };
        let storage = Storage::open(&self.location, &self.offsite).map_err(unusable)?;
        let scratch = tempfile::tempdir_in(&remainder.0).map_err(unusable)?;
        let replay = begin_replay(settings, scratch.path()).await;
        let replay = replay.map_err(unusable)?;
        let state = State::read(&storage, time, replay, scratch.path(), output).await;
        let mut state = state.map_err(|failure| explain(failure, &self.location))?;
        state.print_omitted(output);
        if settings.database.is_primary() {
            state.require_database()?;
        }
        let files = state.files.take();
        let kept = remainder.keep_data(state.sqlite.as_deref(), files.as_ref());
        kept.and_then(|()| remainder.keep_documents(self))
            .map_err(unusable)?;
        if state.replay.has_server() {
            state.replay.install().await.map_err(unusable)?;
        }
        for (name, own) in settings.further_databases() {
            let replay = begin_replay(&own, scratch.path()).await.map_err(unusable)?;
            let reading =
                State::read_further(&storage, name, self.wanted, replay, scratch.path(), output);
            reading.await?.replay.install().await.map_err(unusable)?;
        }
        output.remark(&format!("restored the state of {:.3}", state.moment));
        if self.has_clean_end {
            output.remark("the cluster stopped cleanly at that time, so no write is missing. If it was uninstalled then, the backups lack what the plain server has written since");
        }
        Ok(true)
    }

    /// Restores the scheduled backup through the temporary agent. A shared database may have outlived the hosts.
    pub async fn restore_backup(
        &self,
        api: SocketAddr,
        is_shared: bool,
        output: &mut dyn Console,
    ) -> Result<(), Error> {
        let name = self
            .backup
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        let progress = |bytes, total| output.progress("downloaded", bytes, Some(total));
        let scratch = self.scratch.path();
        let file = (self.location).file(&self.offsite, &name, Parts::All, scratch, progress);
        let file = file.await;
        output.end_progress();
        let file = Located {
            file: file.map_err(unusable)?,
            key: self
                .offsite
                .key_file
                .as_deref()
                .map(key::read)
                .transpose()?,
        };
        let client = client_at(api);
        restore_file(&file, !is_shared, &client, output).await?;
        let remainder = Remainder(scratch.to_owned());
        remainder.load_shared_files(&client, output).await
    }
}

impl Remainder {
    /// Copies the documents of a recovery, its shared files and its snapshot of Redis.
    pub(crate) fn keep_documents(&self, recovery: &Recovery) -> io::Result<()> {
        for name in [DOCUMENTS, SHARED_FILES, REDIS] {
            let mut source = File::open(recovery.scratch.path().join(name))?;
            self.replace(name, |file| io::copy(&mut source, file).map(drop))?;
        }
        Ok(())
    }

    /// Takes the SQLite file of `[database] url`, which must be on the same disk, and archives the files.
    pub(crate) fn keep_data(
        &self,
        sqlite: Option<&Path>,
        files: Option<&ReplayedFiles>,
    ) -> io::Result<()> {
        if let Some(files) = files {
            require_space(&self.0, files.bytes())?;
            self.replace(FILES, |file| files.write_archive(BufWriter::new(file)))?;
        }
        if let Some(path) = sqlite {
            basic_os::atomic::sync_file(path)?;
            fs::rename(path, self.0.join(SQLITE))?;
        }
        Ok(())
    }

    /// Sends the database, the files and the documents to the temporary agent. That can be repeated.
    pub async fn load(&self, api: SocketAddr, output: &mut dyn Console) -> Result<(), Error> {
        let client = client_at(api);
        let uploads = Uploads {
            words: &Attribution::default(),
            client: &client,
        };
        let mut report = Report::default();
        if let Some(file) = self.open(SQLITE)? {
            report.note_database(uploads.database(None, file).await?, output);
        }
        if let Some(archive) = self.open(FILES)? {
            report.note_files(uploads.files(archive).await?, output);
        }
        require_complete(&report, output)?;
        let documents = Located {
            file: self.0.join(DOCUMENTS).into(),
            key: None,
        };
        restore_file(&documents, false, &client, output).await?;
        self.load_shared_files(&client, output).await
    }

    /// Merges the shared files that were stored apart from the documents, if there are any.
    async fn load_shared_files(
        &self,
        client: &Client,
        output: &mut dyn Console,
    ) -> Result<(), Error> {
        if self.open(SHARED_FILES)?.is_none() {
            return Ok(());
        }
        let files = Located {
            file: self.0.join(SHARED_FILES).into(),
            key: None,
        };
        restore_file(&files, false, client, output).await
    }

    /// Sends the snapshot of Redis to the temporary agent, if there is one.
    pub async fn load_redis(&self, api: SocketAddr, output: &mut dyn Console) -> Result<(), Error> {
        if let Some(snapshot) = self.open(REDIS)? {
            let uploads = Uploads {
                words: &Attribution::default(),
                client: &client_at(api),
            };
            Report::default().note_redis(uploads.redis(snapshot).await?, output);
        }
        Ok(())
    }

    /// `None` if the file is missing or empty.
    fn open(&self, name: &str) -> Result<Option<File>, Error> {
        let path = self.0.join(name);
        let metadata = basic_os::paths::if_present(path.metadata())
            .map_err(|error| Error::Failed(error.into()))?;
        if metadata.is_none_or(|it| it.len() == 0) {
            return Ok(None);
        }
        File::open(path)
            .map(Some)
            .map_err(|error| Error::Failed(error.into()))
    }

    fn replace(
        &self,
        name: &str,
        write: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(&self.0)?;
        write(file.as_file_mut())?;
        basic_os::atomic::persist(file, &self.0.join(name))
    }
}

/// A replay whose result can become this node's data: beside a server's directory, and otherwise in `scratch`.
pub(crate) async fn begin_replay(settings: &Config, scratch: &Path) -> Result<Replay, Failure> {
    let server = settings.database.server.as_ref();
    let replay = match server.and_then(|_| primary::settings(settings, "")) {
        Some(server) => Replay::beside(server).await,
        None => Replay::inside(None, scratch).await,
    };
    replay.map_err(Failure::Unfit)
}

/// A client of the temporary agent.
pub(super) fn client_at(api: SocketAddr) -> Client {
    Client::new(HttpUrl::of_listener(api))
}

async fn restore_file(
    file: &Located,
    all: bool,
    client: &Client,
    output: &mut dyn Console,
) -> Result<(), Error> {
    let restore = FileRestore {
        file,
        mode: if all { Mode::All } else { Mode::Merge },
        force: all,
        // The recovery has checked the backup, and printed what it lacks.
        accepts_missing_data: true,
        words: &Attribution::default(),
        client,
    };
    let outcome = restore.run(output).await?;
    require_complete(&outcome.report, output)
}

fn require_complete(report: &Report, output: &mut dyn Console) -> Result<(), Error> {
    if let Some(database) = &report.database {
        output.remark(&format!(
            "{} database tables restored",
            database.tables.len()
        ));
    }
    for what in &report.omitted {
        output.remark(&format!("not restored: {}", Printable::plain(what)));
    }
    if report.has_succeeded() {
        Ok(())
    } else {
        Err(Error::Failed(
            "a part of the backup cannot be restored".into(),
        ))
    }
}
