//! Keeps a planned handover from losing what a newly adopted path has, or what a command of cron or of a timer writes.
//!
//! Such a command's queries to a database server follow the writer, but a SQLite file on a standby does not keep its commits.
//! So a handover waits for a command that may write such a file, and any other move of the writer stops it with the app.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_directories::AdoptedPath;
use basic_os::host::process::Process;
use basic_os::paths::if_present;
use basic_os::process::stop_all;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::FLUSH_TIMEOUT;
use super::Mirror;
use crate::blocking;
use crate::error::{Error, Result, about};
use crate::system::schedulers;

pub(super) const AWAIT_COMMANDS: &str = "mirror.await-commands.1";
/// The operator who has asked for the handover waits meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Mirror {
    /// Returns once a standby has each of the writer's adopted paths, and no such command may write a replicated SQLite file. It
    /// fails if that takes long.
    pub(crate) async fn await_commands(&self) -> Result<()> {
        match self.writer() {
            Ok(writer) if self.has_whole_server() => {
                self.call(&writer, AWAIT_COMMANDS, (), FLUSH_TIMEOUT).await
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn await_own_commands(self: Arc<Self>) -> Result<()> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let this = self.clone();
            match blocking(move || this.require_no_loss()).await {
                Err(Error::Adopting(_) | Error::CommandWrites { .. })
                    if Instant::now() < deadline =>
                {
                    sleep(POLL_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Waits until a standby has caught up with each adopted path. The caller limits the time.
    pub(super) async fn await_adoptions(&self) {
        while self.uncopied_adoption().is_some() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn uncopied_adoption(&self) -> Option<PathBuf> {
        self.parts.directories.as_ref()?.uncopied_adoption()
    }

    /// Stops the commands whose further commits would be lost.
    pub(super) async fn stop_writing_commands(self: Arc<Self>) {
        let stopping = blocking(move || {
            let commands = self.writing_commands()?;
            for (process, database) in &commands {
                warn!(%process, ?database, "stopping a scheduled command, because this host is no longer the writer");
            }
            stop_all(&Vec::from_iter(commands.iter().map(|(process, _)| process)));
            Ok(())
        });
        if let Err(error) = stopping.await {
            warn!(%error, "a scheduled command may go on writing to this host's SQLite files");
        }
    }

    fn require_no_loss(&self) -> Result<()> {
        if let Some(path) = self.uncopied_adoption() {
            return Err(Error::Adopting(path));
        }
        match self.writing_commands()?.pop() {
            Some((process, database)) => Err(Error::CommandWrites {
                process: process.to_string(),
                database,
            }),
            None => Ok(()),
        }
    }

    /// The scheduled processes that have a replicated SQLite database open, or run as its owner, each with that database. Root
    /// could open any file, so its commands count only once they have. It blocks.
    fn writing_commands(&self) -> Result<Vec<(Process, PathBuf)>> {
        let mut databases = Vec::new();
        for file in self.sqlite_files() {
            if let Some(real) = if_present(file.canonicalize()).map_err(about(&file))? {
                let owner = real.metadata().map_err(about(&real))?.uid();
                databases.push((real, owner));
            }
        }
        let units = schedulers();
        if databases.is_empty() || units.is_empty() {
            return Ok(Vec::new());
        }
        let mut commands = Vec::new();
        for process in Process::all() {
            if !process.unit().is_some_and(|unit| units.contains(&unit)) {
                continue;
            }
            let descriptors = if_present(process.descriptors()).map_err(about("/proc"))?;
            let is_open =
                |file: &Path| descriptors.iter().flatten().any(|open| open.target == file);
            let user = process.user().filter(|user| *user != 0);
            let used = databases
                .iter()
                .find(|(file, owner)| user == Some(*owner) || is_open(file));
            commands.extend(used.map(|(file, _)| (process, file.clone())));
        }
        Ok(commands)
    }

    /// The databases that are replicated by pages.
    fn sqlite_files(&self) -> Vec<PathBuf> {
        let settings = self.settings();
        if !settings.replicates_sqlite_files() {
            return Vec::new();
        }
        let located = |(name, file): (String, PathBuf)| match settings.directories.paths.get(&name)
        {
            Some(directory) => Some(directory.join(file)),
            None => Some(AdoptedPath::from_name(&name)?.root().join(file)),
        };
        let directories = self.parts.directories.iter();
        let found = directories.flat_map(|directories| directories.databases().borrow().clone());
        let main = settings.database.sqlite_file().map(Path::to_owned);
        found.filter_map(located).chain(main).collect()
    }
}
