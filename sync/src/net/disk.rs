//! Disk health, recorded by the driver and read by callers.
//!
//! A disk can fail without an error: a sync may hang on a dying drive, an unreachable network file
//! system or a throttled volume. The blocked driver cannot report that. It therefore records when
//! each commit starts and ends, and waiters consider the disk stuck once a commit exceeds
//! [`Options::disk_patience`](super::Options::disk_patience). This needs no background work, and a
//! commit wakes only its own waiters.
//!
//! Disk errors are also recorded here, until a write succeeds again.

use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use basic_os::causes::with_causes;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::storage::StoreError;

/// The health of the store's disk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskStatus {
    /// How long the disk has been unresponsive, once that exceeds the timeout.
    pub stuck: Option<Duration>,
    /// Why the last attempt to write failed, if it did.
    pub failure: Option<DiskFailure>,
}

/// A disk error that may be ongoing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskFailure {
    /// Whether the disk is full, as opposed to failing in another way.
    pub full: bool,
    /// The error message from the operating system or the store.
    pub reason: String,
    /// When it was first seen.
    pub since: SystemTime,
    /// When it was last seen.
    pub last: SystemTime,
}

/// How long the disk has been unresponsive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stuck(pub(super) Duration);

/// Disk health, shared by the driver and its callers.
#[derive(Debug)]
pub(super) struct Disk {
    limit: Duration,
    started: Instant,
    /// The start of the current commit, in milliseconds since `started`, plus one. 0 means idle.
    entered: AtomicU64,
    failure: Mutex<Option<DiskFailure>>,
}

impl Disk {
    pub(super) fn new(limit: Duration) -> Self {
        Self {
            // With a zero timeout, a waiter would never yield.
            limit: limit.max(Duration::from_millis(1)),
            started: Instant::now(),
            entered: AtomicU64::new(0),
            failure: Mutex::default(),
        }
    }

    /// Runs and times work that may block on the disk.
    pub(super) fn within<T>(&self, work: impl FnOnce() -> T) -> T {
        let outer = self.enter();
        let outcome = work();
        self.entered.store(outer, Ordering::SeqCst);
        outcome
    }

    /// Like `within`, for a future that completes when another thread's disk work does.
    pub(super) async fn while_awaiting<F: Future>(&self, work: F) -> F::Output {
        let outer = self.enter();
        let outcome = work.await;
        self.entered.store(outer, Ordering::SeqCst);
        outcome
    }

    /// Records the start time unless the call is nested. Returns the previous value.
    fn enter(&self) -> u64 {
        let outer = self.entered.load(Ordering::SeqCst);
        if outer == 0 {
            self.entered.store(self.millis() + 1, Ordering::SeqCst);
        }
        outer
    }

    /// Records a failed transaction. Returns whether the disk was healthy until now.
    pub(super) fn failed(&self, error: &StoreError) -> bool {
        let now = SystemTime::now();
        let mut failure = self.failure.lock();
        let since = failure.as_ref().map(|failure| failure.since);
        *failure = Some(DiskFailure {
            full: match error {
                // A full disk is reported as `Io` if it was detected too late to reject the write
                // cleanly. The remedy is the same.
                StoreError::Io(error) => matches!(error.kind(), StorageFull | QuotaExceeded),
                other => matches!(other, StoreError::Full(_)),
            },
            reason: with_causes(error),
            since: since.unwrap_or(now),
            last: now,
        });
        since.is_none()
    }

    /// Records a successful write. Returns whether that ends a failure.
    pub(super) fn works(&self) -> bool {
        self.failure.lock().take().is_some()
    }

    pub(super) fn status(&self) -> DiskStatus {
        DiskStatus {
            stuck: self.stuck().map(|Stuck(waited)| waited),
            failure: self.failure.lock().clone(),
        }
    }

    /// `Some` if the current commit has exceeded the timeout.
    pub(super) fn stuck(&self) -> Option<Stuck> {
        self.waited()
            .filter(|waited| *waited >= self.limit)
            .map(Stuck)
    }

    /// Awaits a future that depends on the disk, and fails if the disk is stuck.
    pub(super) async fn unless_stuck<F: Future>(&self, awaited: F) -> Result<F::Output, Stuck> {
        let mut awaited = pin!(awaited);
        loop {
            let waited = self.waited().unwrap_or_default();
            if waited >= self.limit {
                return Err(Stuck(waited));
            }
            // A commit that starts later cannot time out before this timer fires.
            if let Ok(output) = timeout(self.limit - waited, awaited.as_mut()).await {
                return Ok(output);
            }
        }
    }

    /// How long the current commit has been running.
    fn waited(&self) -> Option<Duration> {
        let entered = self.entered.load(Ordering::SeqCst).checked_sub(1)?;
        Some(Duration::from_millis(self.millis().saturating_sub(entered)))
    }

    fn millis(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_failure_lasts_until_something_is_written() {
        let disk = Disk::new(Duration::from_secs(5));
        assert_eq!(disk.status(), DiskStatus::default());
        assert!(disk.failed(&StoreError::Full(io::ErrorKind::StorageFull.into())));
        let full = disk.status().failure.unwrap();
        assert!(full.full && full.reason.contains("full"), "{full:?}");
        assert!(!disk.failed(&StoreError::Io(io::Error::other("lost"))));
        let broken = disk.status().failure.unwrap();
        assert!(
            !broken.full && broken.reason.ends_with("lost"),
            "{broken:?}"
        );
        assert_eq!(broken.since, full.since);
        assert!(disk.works());
        assert!(!disk.works());
        assert_eq!(disk.status(), DiskStatus::default());
    }

    #[tokio::test]
    async fn only_a_commit_that_takes_too_long_ends_a_wait() {
        let disk = Disk::new(Duration::from_millis(1));
        // No commit is running, so a slow future does not time out.
        let slow = tokio::time::sleep(Duration::from_millis(20));
        assert_eq!(disk.unless_stuck(slow).await, Ok(()));
        disk.entered.store(1, Ordering::SeqCst);
        let Err(Stuck(waited)) = disk.unless_stuck(std::future::pending::<()>()).await else {
            panic!("it waited for a stuck disk");
        };
        assert!(waited >= Duration::from_millis(1), "{waited:?}");
        // The commit finally ends, and so does the next one. The disk is idle.
        disk.entered.store(0, Ordering::SeqCst);
        disk.within(|| ());
        assert_eq!(disk.stuck(), None);
        let lenient = Disk::new(Duration::from_secs(3_600));
        assert!(lenient.within(|| lenient.status()).stuck.is_none());
    }

    #[tokio::test]
    async fn nested_work_does_not_end_the_outer_work() {
        let disk = Disk::new(Duration::from_millis(1));
        let whole = async {
            disk.within(|| ());
            tokio::time::sleep(Duration::from_millis(20)).await;
            disk.stuck()
        };
        assert!(disk.while_awaiting(whole).await.is_some());
        assert_eq!(disk.stuck(), None);
    }
}
