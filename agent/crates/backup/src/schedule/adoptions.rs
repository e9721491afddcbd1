//! Calls for an early backup once the cluster has adopted a path.
//!
//! The mirror's snapshots no longer have an adopted path, and the earlier backups do not have it yet. Until the next backup, a
//! recovery would therefore lack even its old files.

use std::future::pending;
use std::time::{Duration, SystemTime};

use basic_directories::Directories;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// An app often begins to write to several paths at once.
const QUIET_TIME: Duration = Duration::from_secs(10);
/// Each backup expires an older one, so early ones must be rare.
const SPACING: Duration = Duration::from_secs(3600);

pub(super) struct Adoptions {
    last: Option<watch::Receiver<Option<SystemTime>>>,
    /// The adoption for which a backup was last called.
    handled: Option<SystemTime>,
    allowed: Instant,
}

impl Adoptions {
    pub(super) fn of(directories: Option<&Directories>) -> Self {
        Self {
            last: directories.map(Directories::last_adoption),
            handled: None,
            allowed: Instant::now(),
        }
    }

    /// Waits until an early backup is due, and returns the time of the adoption in whole seconds, as a backup has it. It is safe to cancel.
    pub(super) async fn next(&mut self) -> Timestamp {
        let Some(last) = &mut self.last else {
            return pending().await;
        };
        if last.wait_for(|time| *time != self.handled).await.is_err() {
            return pending().await;
        }
        let age = last.borrow().and_then(|time| time.elapsed().ok());
        let quiet = Instant::now() + QUIET_TIME.saturating_sub(age.unwrap_or_default());
        sleep_until(quiet.max(self.allowed)).await;
        self.handled = *last.borrow();
        self.allowed = Instant::now() + SPACING;
        let since_epoch = self
            .handled
            .and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        let second = since_epoch.map_or(0, |since| since.as_secs().cast_signed());
        Timestamp::from_second(second).unwrap_or_default()
    }
}
