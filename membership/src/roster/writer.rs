//! Schedules background writes of the roster.
//!
//! The driver must never wait for the disk: one slow fsync could delay a heartbeat and cause a
//! false positive elsewhere. Writes therefore run in the background, one at a time, on a copy of
//! the roster; later changes go into the next write. Membership changes are written immediately, at
//! most once per [`WRITE_INTERVAL_MIN`]. Last-seen times are written every [`INTERVAL`], and everything once
//! more at shutdown. A failed write is logged once and retried. An unreadable file is never
//! overwritten; the roster then stays in memory.

use std::path::PathBuf;
use std::time::Duration;

use basic_os::causes::with_causes;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::{Roster, store};
use crate::error::RosterError;
use crate::name::ClusterName;

/// Minimum interval between writes of membership changes. It is short because a node killed within
/// it forgets the peers it just discovered. While a thousand nodes join, each write is a few
/// hundred kilobytes.
const WRITE_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// How stale the last-seen times in the file may become.
const INTERVAL: Duration = Duration::from_secs(30);

/// Keeps the file in sync with the roster.
#[derive(Debug)]
pub(crate) struct RosterWriter {
    path: PathBuf,
    cluster: ClusterName,
    started: Option<Instant>,
    running: Option<JoinHandle<Result<(), RosterError>>>,
    problem: Option<RosterError>,
}

impl RosterWriter {
    /// Loads the roster and creates its writer.
    pub(crate) fn open(path: PathBuf, cluster: ClusterName) -> (RosterWriter, Roster) {
        let mut problem = None;
        let roster = store::load(&path, &cluster).unwrap_or_else(|error| {
            warn!(error = with_causes(&error), "continuing without a roster");
            problem = Some(error);
            Roster::default()
        });
        let known = roster.iter().count();
        info!(path = %path.display(), known, "read the roster");
        let writer = RosterWriter {
            path,
            cluster,
            started: None,
            running: None,
            problem,
        };
        (writer, roster)
    }

    /// Whether to write the roster now. `changed` means that membership changed since the last
    /// write. Always false while a write is in progress or if the file was unreadable.
    pub(crate) async fn is_due(&mut self, changed: bool, now: Instant) -> bool {
        let running = self.running.as_ref();
        if self.is_unread() || running.is_some_and(|task| !task.is_finished()) {
            return false;
        }
        self.await_write().await;
        let interval = if changed || self.writing_failed() {
            WRITE_INTERVAL_MIN
        } else {
            INTERVAL
        };
        self.started
            .is_none_or(|started| now.saturating_duration_since(started) >= interval)
    }

    /// Starts a background write.
    pub(crate) fn begin(&mut self, roster: Roster, now: Instant) {
        let (path, cluster) = (self.path.clone(), self.cluster.clone());
        self.started = Some(now);
        self.running = Some(spawn_blocking(move || {
            store::save(&path, &cluster, &roster)
        }));
    }

    /// Writes the roster one last time and waits for the write.
    pub(crate) async fn finish(&mut self, roster: Roster, now: Instant) {
        if self.is_unread() {
            return;
        }
        self.await_write().await;
        self.begin(roster, now);
        self.await_write().await;
    }

    /// A description of the problem with the file, if any.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.as_ref().map(|error| with_causes(error))
    }

    /// Waits for the write in progress, and logs the first failure or a recovery.
    async fn await_write(&mut self) {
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
                        error = with_causes(&error),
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

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::roster::tests::known;

    fn cluster() -> ClusterName {
        "c".parse().unwrap()
    }

    #[tokio::test]
    async fn a_membership_change_is_on_disk_when_the_writer_finishes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("roster.json");
        let (mut writer, roster) = RosterWriter::open(path.clone(), cluster());
        assert_eq!((roster, writer.problem()), (Roster::default(), None));
        let now = Instant::now();
        assert!(writer.is_due(true, now).await);
        writer.begin(known(&["n1"]), now);
        assert!(
            !writer.is_due(true, now).await,
            "too soon, but not for the end"
        );
        writer.finish(known(&["n1", "n2"]), now).await;
        let (_, roster) = RosterWriter::open(path, cluster());
        assert_eq!(roster, known(&["n1", "n2"]));
    }

    #[tokio::test]
    async fn a_membership_change_is_written_soon_and_last_seen_times_rarely() {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, _) = RosterWriter::open(dir.path().join("roster.json"), cluster());
        let start = Instant::now();
        writer.begin(known(&["n1"]), start);
        writer.await_write().await;
        assert!(!writer.is_due(true, start + WRITE_INTERVAL_MIN / 2).await);
        assert!(writer.is_due(true, start + WRITE_INTERVAL_MIN).await);
        assert!(!writer.is_due(false, start + INTERVAL / 2).await);
        assert!(writer.is_due(false, start + INTERVAL).await);
    }

    #[tokio::test]
    async fn an_unreadable_file_is_never_overwritten_and_stays_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("roster.json");
        // A symlink loop: even root cannot read it, but could replace it.
        std::os::unix::fs::symlink("roster.json", &path).unwrap();
        let (mut writer, roster) = RosterWriter::open(path.clone(), cluster());
        assert_eq!(roster, Roster::default());
        let now = Instant::now();
        assert!(!writer.is_due(true, now + INTERVAL).await);
        writer.finish(known(&["n1"]), now).await;
        assert!(writer.problem().unwrap().contains("roster.json"));
        assert!(fs::symlink_metadata(&path).unwrap().is_symlink());
    }

    #[tokio::test]
    async fn a_write_failure_is_reported_until_a_write_succeeds() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("data");
        let (mut writer, _) = RosterWriter::open(directory.join("roster.json"), cluster());
        let start = Instant::now();
        writer.begin(known(&["n1"]), start);
        writer.await_write().await;
        assert!(writer.problem().unwrap().contains("roster.json"));
        fs::create_dir(&directory).unwrap();
        assert!(writer.is_due(false, start + WRITE_INTERVAL_MIN).await);
        writer.begin(known(&["n1"]), start + WRITE_INTERVAL_MIN);
        writer.await_write().await;
        assert_eq!(writer.problem(), None);
        assert!(directory.join("roster.json").exists());
    }
}
