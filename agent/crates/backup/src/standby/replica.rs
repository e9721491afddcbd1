//! One database server's log, as far as a standby site has applied it.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;

use basic_agent_config::Config;
use basic_database::{LogCursor, Replay};
use jiff::Timestamp;
use tracing::info;

use super::watchdog::watched;
use crate::continuous::{Fetched, Position, Run, Storage};
use crate::restore::{Failure, begin_replay};

pub(super) struct Replica {
    pub(super) replay: Replay,
    pub(super) position: Position,
    pub(super) end: LogCursor,
    pub(super) moment: Timestamp,
}

/// A run that has been downloaded. The replica that it continues or replaces is unchanged so far.
pub(super) struct Download {
    /// The replay of the run's base copy, if it has one.
    new: Option<Replay>,
    log: File,
    moment: Timestamp,
    /// The frames of the files, which still refer to their contents.
    pub(super) files: Option<File>,
    pub(super) omitted: Vec<String>,
}

impl Download {
    /// The server is `[database]` of `settings`. No failure of the storage harms the present replica.
    pub(super) async fn of(
        run: &Run,
        storage: &Storage,
        settings: &Config,
        scratch: &Path,
    ) -> Result<Self, Failure> {
        let mut new = None;
        let mut log = tempfile::tempfile_in(scratch)?;
        let sink: &mut dyn io::Write = if run.has_base() {
            let replay = new.insert(begin_replay(settings, scratch).await?);
            replay.require_fit(run.end()).map_err(Failure::Unfit)?;
            replay
        } else {
            &mut log
        };
        let download = storage.fetch_run(run, sink, scratch, |_| {});
        match watched(storage, download).await? {
            Ok(Fetched {
                moment,
                files,
                omitted,
                ..
            }) => Ok(Self {
                new,
                log,
                moment,
                files,
                omitted,
            }),
            Err(error) => Err(match &mut new {
                Some(replay) => Failure::of_download(error, replay).await,
                None => error.into(),
            }),
        }
    }

    /// Returns the replica with the run applied. `present` stays only if a new base copy fails.
    pub(super) async fn apply(
        mut self,
        run: &Run,
        present: &mut Option<Replica>,
    ) -> Result<Replica, Failure> {
        let Some(mut replay) = self.new.or_else(|| Some(present.take()?.replay)) else {
            return Err(io::Error::other("the log has no base copy").into());
        };
        self.log.rewind()?;
        io::copy(&mut self.log, &mut replay)?;
        replay.advance(run.end()).await.map_err(Failure::Replay)?;
        *present = None;
        if run.has_base() {
            info!("this standby site has replayed a base copy");
        }
        Ok(Replica {
            replay,
            position: run.position(),
            end: run.end().clone(),
            moment: self.moment,
        })
    }
}

/// A server of `[databases.NAME]`, whose log has no files.
pub(super) struct FurtherReplica {
    pub(super) name: String,
    /// The settings in which it is `[database]`.
    settings: Config,
    pub(super) replica: Option<Replica>,
}

impl FurtherReplica {
    pub(super) fn all(settings: &Config) -> Vec<Self> {
        let new = |(name, settings): (&str, Config)| Self {
            name: name.to_owned(),
            settings,
            replica: None,
        };
        settings.further_databases().map(new).collect()
    }

    /// Applies what is new in the storage. Returns whether there was anything.
    pub(super) async fn catch_up(
        &mut self,
        storage: &Storage,
        lists_chains: bool,
        scratch: &Path,
    ) -> Result<bool, Failure> {
        let storage = storage.of_database(Some(&self.name));
        let position = self.replica.as_ref().map(|replica| &replica.position);
        let Some(run) = watched(&storage, storage.run_after(position, lists_chains)).await?? else {
            return Ok(false);
        };
        let download = Download::of(&run, &storage, &self.settings, scratch).await?;
        self.replica = Some(download.apply(&run, &mut self.replica).await?);
        Ok(true)
    }
}
