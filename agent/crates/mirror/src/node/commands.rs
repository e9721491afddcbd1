//! Keeps a planned handover from losing what a newly adopted path has, or what a command of cron or of a timer writes.
//!
//! Such a command is never stopped. Its queries to a database server follow the writer, but a SQLite file on a standby does not
//! keep its commits.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::Config;
use basic_os::host::process::Process;
use basic_os::paths::if_present;
use tokio::time::{Instant, sleep};

use super::FLUSH_TIMEOUT;
use super::Mirror;
use crate::error::{Error, Result, about};
use crate::system::{cron, timers};
use crate::{blocking, snapshot};

pub(super) const AWAIT_COMMANDS: &str = "mirror.await-commands.1";
/// The operator who has asked for the handover waits meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Mirror {
    /// Returns once a standby has each of the writer's adopted paths, and no such command has a replicated SQLite file open. It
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

    fn require_no_loss(&self) -> Result<()> {
        let settings = self.settings();
        match self.uncopied_adoption() {
            Some(path) => Err(Error::Adopting(path)),
            None if settings.replicates_sqlite_files() => require_no_command(&settings),
            None => Ok(()),
        }
    }
}

fn require_no_command(settings: &Config) -> Result<()> {
    let mut units = Vec::from_iter(timers::gated().into_values());
    units.push(cron::UNIT.to_owned());
    let mut replicated = snapshot::protected(settings)?;
    replicated.retain(|path| !settings.dismissed_paths().contains(path));
    for process in Process::all() {
        if !process.unit().is_some_and(|unit| units.contains(&unit)) {
            continue;
        }
        let descriptors = if_present(process.descriptors()).map_err(about("/proc"))?;
        // Every replicated database is in WAL mode, and each connection keeps the log open.
        for descriptor in descriptors.into_iter().flatten() {
            let database = descriptor
                .target
                .to_str()
                .and_then(|log| log.strip_suffix("-wal"));
            if let Some(database) = database.map(PathBuf::from)
                && database.ancestors().any(|path| replicated.contains(path))
            {
                return Err(Error::CommandWrites {
                    process: process.to_string(),
                    database,
                });
            }
        }
    }
    Ok(())
}
