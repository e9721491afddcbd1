//! The periodic work of a directory: checkpoints, retries, scans for changes without events, and garbage collection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use basic_os::pace;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::Members;
use crate::entry::{Content, now};
use crate::report::ProblemKind;
use crate::tree::Tree;

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);
/// Between two attempts to read a path, and two scans of a directory that lacks watches.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A change that could not be stored is tried again sooner than this, unless no node offers it any more.
const FAILURE_RETENTION: Duration = Duration::from_secs(120);
/// How long a replicated mass deletion is reported.
const EMPTIED_RETENTION: Duration = Duration::from_secs(3600);
/// Finds writes through memory maps and through hard links elsewhere.
const SURVEY_INTERVAL: Duration = Duration::from_secs(3600);
/// How long a tombstone stays after every member has it, in nanoseconds.
const TOMBSTONE_RETENTION: u64 = 7 * 24 * 3600 * 1_000_000_000;

pub(crate) async fn run(tree: Arc<Tree>, members: watch::Receiver<Members>) {
    let saving = async {
        loop {
            pace::tick(CHECKPOINT_INTERVAL).await;
            let tree = tree.clone();
            // A failure is reported as a problem of the index or of the directory.
            let _ = spawn_blocking(move || {
                tree.release_displaced();
                tree.readings.expire();
                tree.watcher.touches().expire(Instant::now());
                let _ = tree.check_storage();
                tree.checkpoint()
            })
            .await;
        }
    };
    let surveying = async {
        let mut surveyed = Instant::now();
        loop {
            sleep(RETRY_INTERVAL).await;
            for key in tree.paths_with(ProblemKind::Unreadable) {
                tree.watcher.touch(&key, true);
            }
            if let Some(time) = Instant::now().checked_sub(FAILURE_RETENTION) {
                tree.expire(ProblemKind::Full, time);
                tree.expire(ProblemKind::Unwritable, time);
            }
            if let Some(time) = Instant::now().checked_sub(EMPTIED_RETENTION) {
                tree.expire(ProblemKind::Emptied, time);
                tree.expire(ProblemKind::Refilled, time);
            }
            let is_due = surveyed.elapsed() >= SURVEY_INTERVAL;
            if !tree.is_scanned() || !(is_due || tree.lacks_watches()) {
                continue;
            }
            let (tree, members) = (tree.clone(), members.borrow().clone());
            let _ = spawn_blocking(move || {
                tree.survey()?;
                if is_due {
                    tree.trash.trim();
                    collect_tombstones(&tree, &members)?;
                }
                io::Result::Ok(())
            })
            .await;
            if is_due {
                surveyed = Instant::now();
            }
        }
    };
    tokio::join!(saving, surveying);
}

impl Tree {
    /// Hands every path that differs from its record to the scanner.
    pub(crate) fn survey(&self) -> io::Result<()> {
        let started = Instant::now();
        self.walk(b"", |key, stat| {
            if !self.is_recorded(key, stat) {
                self.watcher.touch(key, false);
            }
        })?;
        self.expire(ProblemKind::Unwatched, started);
        let is_unwatched = self.has_problem(ProblemKind::Unwatched);
        self.is_unwatched.store(is_unwatched, Relaxed);
        self.each_below(b"", |key, record| {
            if self.is_missing(key, &record) {
                self.watcher.touch(key, false);
            }
            Ok(())
        })
    }
}

fn collect_tombstones(tree: &Tree, members: &Members) -> io::Result<()> {
    let applied = members.keys().map(|node| {
        let progress = tree.progress.borrow();
        let follower = progress.followers.get(node);
        follower.map_or(0, |it| if it.failed.is_some() { 0 } else { it.applied })
    });
    let horizon = applied.fold(now().saturating_sub(TOMBSTONE_RETENTION), u64::min);
    tree.each_below(b"", |key, record| {
        let mut index = tree.index();
        if record.entry.content == Content::Deleted
            && record.position < horizon
            && index.get(key)? == Some(record)
        {
            index.set(key, None)?;
        }
        Ok(())
    })
}
