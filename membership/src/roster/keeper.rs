//! Schedules background writes of the roster.
//!
//! The driver must never wait for the disk: one slow fsync could delay a heartbeat and cause a
//! false positive elsewhere. Writes therefore run in the background, one at a time, on a copy of
//! the roster; later changes go into the next write. Membership changes are written immediately, at
//! most once per [`PAUSE`]. Last-seen times are written every [`INTERVAL`], and everything once
//! more at shutdown. A failed write is logged once and retried. An unreadable file is never
//! overwritten; the roster then stays in memory.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::{Roster, store};
use crate::error::RosterError;
use crate::name::ClusterName;

/// Minimum interval between writes of membership changes. It is short because a node killed within
/// it forgets the peers it just discovered. While a thousand nodes join, each write is a few
/// hundred kilobytes.
const PAUSE: Duration = Duration::from_millis(200);
/// How stale the last-seen times in the file may become.
const INTERVAL: Duration = Duration::from_secs(30);

/// Keeps the file in sync with the roster.
#[derive(Debug)]
pub(crate) struct Keeper {
    path: PathBuf,
    cluster: ClusterName,
    begun: Option<Instant>,
    running: Option<JoinHandle<Result<(), RosterError>>>,
    problem: Option<RosterError>,
}

impl Keeper {
    /// Loads the roster and creates its keeper.
    pub(crate) fn open(path: PathBuf, cluster: ClusterName) -> (Keeper, Roster) {
        let mut problem = None;
        let roster = store::load(&path, &cluster).unwrap_or_else(|error| {
            warn!(error = describe(&error), "continuing without a roster");
            problem = Some(error);
            Roster::default()
        });
        let known = roster.iter().count();
        info!(path = %path.display(), known, "read the roster");
        let keeper = Keeper {
            path,
            cluster,
            begun: None,
            running: None,
            problem,
        };
        (keeper, roster)
    }

    /// Whether to write the roster now. `changed` means that membership changed since the last
    /// write. Always false while a write is in progress or if the file was unreadable.
    pub(crate) async fn is_due(&mut self, changed: bool, now: Instant) -> bool {
        let running = self.running.as_ref();
        if self.is_unread() || running.is_some_and(|task| !task.is_finished()) {
            return false;
        }
        self.settle().await;
        let pause = if changed || self.writing_failed() {
            PAUSE
        } else {
            INTERVAL
        };
        self.begun
            .is_none_or(|begun| now.saturating_duration_since(begun) >= pause)
    }

    /// Starts a background write.
    pub(crate) fn begin(&mut self, roster: Roster, now: Instant) {
        let (path, cluster) = (self.path.clone(), self.cluster.clone());
        self.begun = Some(now);
        self.running = Some(spawn_blocking(move || {
            store::save(&path, &cluster, &roster)
        }));
    }

    /// Writes the roster one last time and waits for the write.
    pub(crate) async fn finish(&mut self, roster: Roster, now: Instant) {
        if self.is_unread() {
            return;
        }
        self.settle().await;
        self.begin(roster, now);
        self.settle().await;
    }

    /// A description of the problem with the file, if any.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.as_ref().map(describe)
    }

    /// Waits for the write in progress, and logs the first failure or a recovery.
    async fn settle(&mut self) {
        let Some(task) = self.running.take() else {
            return;
        };
        match task.await {
            Ok(Ok(())) => {
                if self.writing_failed() {
                    info!(path = %self.path.display(), "the roster is writable again");
                    self.problem = None;
                }
            }
            Ok(Err(error)) => {
                if !self.writing_failed() {
                    error!(
                        error = describe(&error),
                        "cannot write the roster; retrying"
                    );
                }
                self.problem = Some(error);
            }
            Err(panic) => error!(%panic, "the roster was not written"),
        }
    }

    /// Whether the file exists but could not be read.
    fn is_unread(&self) -> bool {
        matches!(self.problem, Some(RosterError::Read { .. }))
    }

    fn writing_failed(&self) -> bool {
        matches!(self.problem, Some(RosterError::Write { .. }))
    }
}

/// The whole chain of causes in one line.
fn describe(error: &RosterError) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::roster::tests::known;

    fn cluster() -> ClusterName {
        "c".parse().unwrap()
    }

    #[tokio::test]
    async fn a_change_of_the_set_is_on_disk_when_the_keeper_finishes_and_read_by_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("roster.json");
        let (mut keeper, roster) = Keeper::open(path.clone(), cluster());
        assert_eq!((roster, keeper.problem()), (Roster::default(), None));
        let now = Instant::now();
        assert!(keeper.is_due(true, now).await);
        keeper.begin(known(&["n1"]), now);
        assert!(
            !keeper.is_due(true, now).await,
            "too soon, but not for the end"
        );
        keeper.finish(known(&["n1", "n2"]), now).await;
        let (_, roster) = Keeper::open(path, cluster());
        assert_eq!(roster, known(&["n1", "n2"]));
    }

    #[tokio::test]
    async fn a_change_of_the_set_is_due_soon_and_mere_sights_now_and_then() {
        let dir = tempfile::tempdir().unwrap();
        let (mut keeper, _) = Keeper::open(dir.path().join("roster.json"), cluster());
        let start = Instant::now();
        keeper.begin(known(&["n1"]), start);
        keeper.settle().await;
        assert!(!keeper.is_due(true, start + PAUSE / 2).await);
        assert!(keeper.is_due(true, start + PAUSE).await);
        assert!(!keeper.is_due(false, start + INTERVAL / 2).await);
        assert!(keeper.is_due(false, start + INTERVAL).await);
    }

    #[tokio::test]
    async fn a_file_that_cannot_be_read_is_not_written_over_and_told_about_to_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("roster.json");
        // A symlink loop: even root cannot read it, but could replace it.
        std::os::unix::fs::symlink("roster.json", &path).unwrap();
        let (mut keeper, roster) = Keeper::open(path.clone(), cluster());
        assert_eq!(roster, Roster::default());
        let now = Instant::now();
        assert!(!keeper.is_due(true, now + INTERVAL).await);
        keeper.finish(known(&["n1"]), now).await;
        assert!(keeper.problem().unwrap().contains("roster.json"));
        assert!(fs::symlink_metadata(&path).unwrap().is_symlink());
    }

    #[tokio::test]
    async fn a_roster_that_cannot_be_written_is_told_about_until_it_can() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("data");
        let (mut keeper, _) = Keeper::open(directory.join("roster.json"), cluster());
        let start = Instant::now();
        keeper.begin(known(&["n1"]), start);
        keeper.settle().await;
        assert!(keeper.problem().unwrap().contains("roster.json"));
        fs::create_dir(&directory).unwrap();
        assert!(keeper.is_due(false, start + PAUSE).await);
        keeper.begin(known(&["n1"]), start + PAUSE);
        keeper.settle().await;
        assert_eq!(keeper.problem(), None);
        assert!(directory.join("roster.json").exists());
    }
}
