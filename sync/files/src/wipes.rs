//! Distinguishes deletions from lost storage.
//!
//! Deletions are recorded only once their burst has ended. So the removal of the directory itself replicates none of
//! them, and one restore undoes a whole burst. A burst that has emptied the directory is replicated and reported.
//!
//! Without [`Config::replicates_wipes`], a write request or a job must account for such a burst. Otherwise the node
//! forgets its index instead, and so fetches the files again.
//!
//! A directory is emptied when five or more files vanish in one burst, at most one is left for every ten that
//! vanished, and at most two of those are neither hidden at the top nor written again meanwhile.
//!
//! At the agent's start, it is an old snapshot if a file's modification time has gone back, a deleted file has
//! returned with its old time, a file is missing although its directory's time is older than that file, or the
//! five or more newest files are missing.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::info;

use crate::differences::Differences;
use crate::entry::{Content, Key, now, parents};
use crate::hold::START_ERROR;
use crate::kept::TRASH_FILES_MAX;
use crate::report::ProblemKind;
use crate::tree::Tree;
use crate::watcher::{Purge, Work};
use crate::{Config, Directories};

/// The quiet period that ends a burst of deletions, ...
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// ... while a response waits, ...
const QUIET_PERIOD_AWAITED: Duration = Duration::from_millis(200);
/// ... while it waits for fewer than [`WIPE_MIN`] deletions, ...
const QUIET_PERIOD_FEW: Duration = Duration::from_millis(25);
/// ... and while that response is to a write, which has probably made them.
const QUIET_PERIOD_FEW_WRITTEN: Duration = Duration::from_millis(5);
/// The period grows by a millisecond for each deletion, up to this, because a large wipe stalls now and then.
const QUIET_PERIOD_MAX: Duration = Duration::from_secs(2);
/// A burst that lasts longer than [`QUIET_PERIOD`] at a lower rate than this per second is ordinary churn.
const CHURN_RATE: u64 = 200;
/// The fewest files whose deletion can be a wipe while the agent runs.
pub(crate) const WIPE_MIN: u64 = 5;
/// The most visible files that a wipe leaves untouched.
const WIPE_LEFT_MAX: u64 = 2;
/// Beyond this many deleted paths, the whole index is checked.
const BURST_MAX: usize = 100_000;
/// How long after a job's end its deletions may be noticed.
const JOB_DELAY: Duration = Duration::from_millis(500);
/// A job that ended this long ago explains no burst.
const JOB_RETENTION: Duration = Duration::from_secs(600);
/// How far the times of files may lag behind the clock, in nanoseconds.
pub(crate) const TIME_ERROR: i64 = 20_000_000;

/// While it exists, a mass deletion may be a job's, and is replicated.
#[derive(Debug)]
pub struct RunningJob(Arc<Run>);

#[derive(Debug)]
struct Run {
    began: Instant,
    ended: OnceLock<Instant>,
}

/// The state that decides whether a mass deletion in one directory is replicated.
pub(crate) struct Wipes {
    are_replicated: bool,
    trash_max: u64,
    jobs: Mutex<Vec<Arc<Run>>>,
    /// The id of the mass deletion that is reported, which is the time of its tombstones.
    reported: AtomicU64,
}

/// Deletions that are not recorded yet.
pub(crate) struct Burst {
    /// Paths at or below which something is missing.
    tops: BTreeSet<Key>,
    count: u64,
    first: Instant,
    last: Instant,
    last_ticket: u64,
    files_before: u64,
    head_before: u64,
}

impl Directories {
    /// Notes that a job runs on this node until the result is dropped.
    pub fn begin_job(&self) -> RunningJob {
        let run = Arc::new(Run {
            began: Instant::now(),
            ended: OnceLock::new(),
        });
        for tree in self.trees().iter() {
            let mut jobs = tree.wipes.jobs.lock();
            jobs.retain(|it| it.ended.get().is_none_or(|at| at.elapsed() < JOB_RETENTION));
            jobs.push(run.clone());
        }
        RunningJob(run)
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.0.ended.get_or_init(Instant::now);
    }
}

impl Wipes {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            are_replicated: config.replicates_wipes,
            trash_max: config.trash_max,
            jobs: Mutex::default(),
            reported: AtomicU64::new(0),
        }
    }
}

impl Tree {
    /// Ends the report of the mass deletion with this id, or of any. Returns whether there was one.
    pub(crate) fn dismiss_emptied(&self, id: Option<u64>) -> bool {
        let is_reported = self.has_problem(ProblemKind::Emptied)
            && id.is_none_or(|id| id == self.wipes.reported.load(Relaxed));
        if is_reported {
            self.report(ProblemKind::Emptied, b"", None::<&str>);
        }
        is_reported
    }
}

impl Burst {
    pub(crate) fn new(first: Instant, files_before: u64, head_before: u64) -> Self {
        Self {
            tops: BTreeSet::new(),
            count: 0,
            first,
            last_ticket: 0,
            last: Instant::now(),
            files_before,
            head_before,
        }
    }

    pub(crate) fn add(&mut self, key: &[u8], ticket: u64) {
        self.last_ticket = ticket;
        (self.count, self.last) = (self.count + 1, Instant::now());
        self.tops.insert(key.to_vec());
        if self.tops.len() > BURST_MAX {
            self.tops = BTreeSet::from([Key::new()]);
        }
    }

    /// The state of this burst once every other change up to `ticket` is in the index.
    pub(crate) fn purge(&self, ticket: u64) -> Purge {
        Purge {
            ticket,
            first: self.first,
            last: self.last,
            last_ticket: self.last_ticket,
        }
    }

    /// The tops that are not below another.
    fn tops(&self) -> impl DoubleEndedIterator<Item = &Key> {
        let has_root = self.tops.contains(&Key::new());
        self.tops.iter().filter(move |key| {
            key.is_empty() || !(has_root || parents(key).any(|parent| self.tops.contains(parent)))
        })
    }

    pub(crate) fn time_left(&self, work: &Work) -> Duration {
        let age = self.first.elapsed();
        let grown = Duration::from_millis(self.count).min(QUIET_PERIOD_MAX);
        let calm = match work.is_awaited {
            // A slow wipe must not count as churn, piece by piece.
            _ if self.count < age.as_secs() * CHURN_RATE && self.count * 20 < self.files_before => {
                Duration::ZERO
            }
            _ if age > 30 * QUIET_PERIOD && self.count < age.as_secs() * CHURN_RATE => {
                Duration::ZERO
            }
            true if self.count < WIPE_MIN && work.writes.is_empty() => QUIET_PERIOD_FEW,
            true if self.count < WIPE_MIN => QUIET_PERIOD_FEW_WRITTEN,
            true => QUIET_PERIOD_AWAITED.max(grown),
            false => QUIET_PERIOD.max(grown),
        };
        calm.saturating_sub(self.last.elapsed())
    }

    /// Records the deletions, unless they are a wipe. Returns whether it did.
    pub(crate) fn record(&self, tree: &Tree, work: &Work) -> io::Result<bool> {
        let emptied = self.count_if_emptied(tree)?;
        if emptied.is_some() && !self.is_intended(tree, work) {
            return Ok(false);
        }
        tree.databases.forget_deleted(&tree.root);
        let id = now();
        for top in self.tops().rev() {
            tree.record_deletions_below(top, id)?;
            tree.record_deletion(top, id)?;
        }
        if let Some(files) = emptied {
            let directory = &tree.name;
            info!(directory, files, id, "replicating a mass deletion");
            tree.wipes.reported.store(id, Relaxed);
            let cause = format!(
                "{files} files were deleted at once; `basic-agent directories trash --restore {id}` brings back those that other nodes had"
            );
            tree.report(ProblemKind::Emptied, b"", Some(cause));
        }
        Ok(true)
    }

    /// Whether the app may have emptied the directory.
    fn is_intended(&self, tree: &Tree, work: &Work) -> bool {
        let (files, bytes) = *tree.totals.borrow();
        let is_by_request = (work.writes.iter()).any(|write| {
            write.sent <= self.first + START_ERROR && write.ticket >= self.last_ticket
        });
        let is_by_job = tree.wipes.jobs.lock().iter().any(|job| {
            job.began <= self.last
                && job
                    .ended
                    .get()
                    .is_none_or(|at| *at + JOB_DELAY >= self.first)
        });
        // Under load some request overlaps any wipe. So unless it is the only one, the trash must be able to undo it.
        let is_certain = is_by_request && work.writes.len() == 1 && files <= self.files_before;
        // The totals exclude databases.
        let can_be_undone = bytes <= tree.wipes.trash_max
            && files <= TRASH_FILES_MAX as u64
            && tree.databases.missing(&tree.root).is_empty();
        tree.wipes.are_replicated || is_certain || (is_by_request || is_by_job) && can_be_undone
    }

    /// The number of deleted files, if the burst has emptied the directory.
    fn count_if_emptied(&self, tree: &Tree) -> io::Result<Option<u64>> {
        let added = tree.index().summary.files.saturating_sub(self.files_before);
        let mut missing = tree.databases.missing(&tree.root).len() as u64;
        let databases = tree.databases.found().len() as u64;
        for top in self.tops() {
            missing += count_missing(tree, top)?;
        }
        // A rename adds as many files as it removes.
        let left = (self.files_before + databases).saturating_sub(missing);
        if missing < WIPE_MIN || left > missing / 10 || added * 2 >= missing {
            return Ok(None);
        }
        // `rm -r *` leaves the hidden files, and a running app writes some files again at once.
        let mut untouched = 0;
        tree.each_below(b"", |key, record| {
            let is_old = record.entry.content.has_data() && record.position <= self.head_before;
            let is_same = || tree.root.stat_of(key).is_ok_and(|stat| stat == record.stat);
            untouched += u64::from(is_old && !key.starts_with(b".") && is_same());
            Ok(())
        })?;
        Ok((untouched <= WIPE_LEFT_MAX).then_some(missing))
    }
}

/// Whether the directory is an older state of what the index describes. It must not have been scanned yet.
pub(crate) fn is_rolled_back(tree: &Tree, differences: &Differences) -> io::Result<bool> {
    let (mut is_older, mut missing) = (false, 0);
    let mut oldest_missing = i64::MAX;
    let mut newest_left = differences.newest_intact;
    differences.each_record(tree, |key, record| {
        let is_outdated = tree.journal.lock().recovered.contains_key(key);
        let (Ok(stat), false) = (tree.root.stat_of(key), is_outdated) else {
            return Ok(());
        };
        let entry = &record.entry;
        match (record.stat.filter(|_| entry.content.has_data()), stat) {
            (_, Some(stat)) if stat.kind().is_dir() => {}
            (Some(recorded), Some(stat)) => {
                // Some caches store an expiry as the modification time.
                is_older |= stat.modified < recorded.modified.min(recorded.changed);
                newest_left = newest_left.max(Some(entry.modified));
            }
            // A deletion would have updated the time of its directory.
            (Some(recorded), None) => {
                is_older |=
                    parent_modified(tree, key).is_some_and(|it| it < recorded.changed - TIME_ERROR);
                (missing, oldest_missing) = (missing + 1, oldest_missing.min(entry.modified));
            }
            (None, Some(stat)) if entry.content == Content::Deleted => {
                is_older |=
                    stat.modified < entry.stamp.time.cast_signed().saturating_sub(TIME_ERROR);
            }
            (None, _) => {}
        }
        Ok(())
    })?;
    let lacks_newest = missing >= WIPE_MIN && newest_left.is_some_and(|it| it <= oldest_missing);
    Ok(is_older || lacks_newest)
}

/// The files and links at or below `top` that no longer exist.
fn count_missing(tree: &Tree, top: &[u8]) -> io::Result<u64> {
    let own = tree.index().get(top)?;
    let mut count = 0;
    let mut visit = |key: &[u8], record: crate::index::Record| {
        count += u64::from(record.entry.content.has_data() && tree.is_missing(key, &record));
        Ok(())
    };
    own.map_or(Ok(()), |record| visit(top, record))?;
    tree.each_below(top, visit)?;
    Ok(count)
}

/// The modification time of the nearest directory above `key` that exists.
fn parent_modified(tree: &Tree, key: &[u8]) -> Option<i64> {
    let path = tree.root.path.join(OsStr::from_bytes(key));
    let parent = path.ancestors().skip(1).find_map(|it| it.metadata().ok())?;
    (parent.mtime().checked_mul(1_000_000_000)?).checked_add(parent.mtime_nsec())
}
