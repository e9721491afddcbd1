//! The thread that turns a directory's events into records, and that distinguishes deletions from a wipe.
//!
//! Deletions are recorded only once their burst has ended. If the burst has emptied the directory and no write request
//! accounts for it, the node forgets its index instead, and so fetches the files again.

use std::collections::BTreeSet;
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::entry::{Content, Key, now, parents};
use crate::report::ProblemKind;
use crate::root::Stat;
use crate::scan::Reason;
use crate::tree::Tree;
use crate::watcher::{Change, Work};

/// How often the directory is checked for a replacement, and open files for a SQLite header.
const TICK: Duration = Duration::from_secs(1);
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
const WIPE_MIN: u64 = 5;
/// The most visible files that a wipe leaves untouched.
const WIPE_LEFT_MAX: u64 = 2;
/// Beyond this many deleted paths, the whole index is checked.
const BURST_MAX: usize = 100_000;
/// A file in a new directory that is younger than this may still be open.
const NEW_FILE_AGE: Duration = Duration::from_millis(40);
/// How much later than a request its estimated start may be.
const START_ERROR: Duration = Duration::from_millis(50);

/// Deletions that are not recorded yet.
struct Burst {
    /// Paths at or below which something is missing.
    tops: BTreeSet<Key>,
    count: u64,
    first: Instant,
    last: Instant,
    last_ticket: u64,
    files_before: u64,
    head_before: u64,
}

/// Runs until the agent stops.
pub(crate) fn run(tree: &Tree) {
    while !tree.stop.is_cancelled() {
        let ended = start(tree).and_then(|()| follow(tree));
        tree.sessions.borrow().cancel();
        if let Err(error) = ended {
            tree.report(ProblemKind::Unavailable, b"", Some(error));
        }
        // The process that is replacing the directory gets time to finish.
        if !tree.stop.is_cancelled() {
            sleep(TICK);
        }
    }
}

/// Scans the whole directory, and then admits sessions.
fn start(tree: &Tree) -> io::Result<()> {
    let former = tree.index().summary.root;
    let is_missing = !tree.root.path.exists();
    let root = tree.root.attach(former)?;
    if former.is_some_and(|former| is_missing || former.inode != root.inode) {
        refill(tree, "the directory was removed, unmounted or replaced")?;
    }
    tree.index().summary.root = Some(root);
    tree.problems.lock().clear();
    tree.watcher.clear();
    tree.remove_staged()?;
    let scan = || {
        tree.walk(b"", |key, stat| {
            if !tree.is_recorded(key, stat) {
                tree.examine_or_report(key, Reason::Start);
            }
        })
    };
    scan()?;
    let missing = count_missing(tree, b"")?;
    if missing * 2 > tree.index().summary.files {
        refill(tree, "most of its files are missing")?;
        scan()?;
    }
    // The time of these deletions is unknown, so they lose to every concurrent change.
    tree.record_deletions_below(b"", 0)?;
    tree.sessions.send_replace(tree.stop.child_token());
    Ok(())
}

/// Returns when the directory must be rescanned.
fn follow(tree: &Tree) -> io::Result<()> {
    let mut burst: Option<Burst> = None;
    let (mut limit, mut probed) = (TICK, Instant::now());
    while !tree.stop.is_cancelled() {
        let work = tree.watcher.take(limit);
        let is_replaced = match tree.root.open() {
            // A lack of descriptors, for example, is no reason to forget the index.
            Err(error) if error.raw_os_error().is_some() => return Err(error),
            opened => opened.is_err(),
        };
        if work.is_root_gone || is_replaced {
            return refill(tree, "the directory was removed, unmounted or replaced");
        }
        let (files_before, head_before) = (tree.index().summary.files, *tree.head.borrow());
        let mut is_complete = true;
        for (key, change) in &work.changes {
            if record(tree, key, *change, work.is_awaited, &mut is_complete)? {
                let first = work.first_removal.unwrap_or_else(Instant::now);
                let burst =
                    burst.get_or_insert_with(|| Burst::new(first, files_before, head_before));
                burst.add(key, change.ticket);
            }
        }
        if probed.elapsed() >= TICK {
            probed = Instant::now();
            probe_databases(tree);
        }
        if let Some(ended) = burst.take_if(|burst| burst.time_left(&work).is_zero()) {
            if ended.is_wipe(tree, &work)? {
                return refill(tree, "all of its files were deleted at once");
            }
            for top in ended.tops().rev() {
                tree.record_deletions_below(top, now())?;
                tree.record_deletion(top, now())?;
            }
        }
        limit = burst.as_ref().map_or(TICK, |burst| burst.time_left(&work));
        if burst.is_none() && is_complete {
            tree.watcher.finish(work.ticket);
        }
    }
    Ok(())
}

/// Records one change. Returns whether something at or below the path was deleted.
fn record(
    tree: &Tree,
    key: &[u8],
    change: Change,
    is_awaited: bool,
    is_complete: &mut bool,
) -> io::Result<bool> {
    tree.pace()?;
    let is_empty_file = |stat: Stat| stat.kind().is_file() && stat.size == 0;
    if change.is_only_created && matches!(tree.root.stat_of(key), Ok(Some(it)) if is_empty_file(it))
    {
        tree.watcher.record_open(key);
        return Ok(false);
    }
    let known = tree.index().get(key)?;
    let reason = match &known {
        _ if change.is_written => Reason::Write,
        Some(known) if known.is_owed => Reason::Doubt,
        _ => Reason::Event,
    };
    if !key.is_empty() && tree.examine_or_report(key, reason) {
        let known = tree.index().get(key)?;
        return Ok(known.is_some_and(|known| known.entry.content != Content::Deleted));
    }
    if !change.is_tree {
        return Ok(false);
    }
    tree.walk(key, |key, stat| {
        if tree.is_recorded(key, stat) {
            return;
        }
        let age = now().abs_diff(stat.changed.unsigned_abs());
        if !is_awaited && Duration::from_nanos(age) < NEW_FILE_AGE {
            // Now that its directory is watched, another write will reveal that it is open.
            tree.watcher.touch(key, false);
            *is_complete = false;
        } else {
            tree.examine_or_report(key, Reason::Event);
        }
    })?;
    let mut has_missing = false;
    tree.each_below(key, |key, record| {
        has_missing |= tree.is_missing(key, &record);
        Ok(())
    })?;
    Ok(has_missing)
}

/// A database stays open, so no event ends its writes.
fn probe_databases(tree: &Tree) {
    for key in [tree.watcher.open_files(), tree.databases.found()].concat() {
        if let Ok(stat) = tree.root.stat_of(&key) {
            let _ = tree.databases.covers(&tree.root, &key, stat);
        }
    }
}

fn refill(tree: &Tree, cause: &str) -> io::Result<()> {
    if !*tree.is_refilling.borrow() {
        let directory = &tree.name;
        warn!(directory, cause, "refilling from the other nodes");
    }
    tree.forget()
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

impl Burst {
    fn new(first: Instant, files_before: u64, head_before: u64) -> Self {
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

    fn add(&mut self, key: &[u8], ticket: u64) {
        self.last_ticket = ticket;
        (self.count, self.last) = (self.count + 1, Instant::now());
        self.tops.insert(key.to_vec());
        if self.tops.len() > BURST_MAX {
            self.tops = BTreeSet::from([Key::new()]);
        }
    }

    /// The tops that are not below another.
    fn tops(&self) -> impl DoubleEndedIterator<Item = &Key> {
        let has_root = self.tops.contains(&Key::new());
        self.tops.iter().filter(move |key| {
            key.is_empty() || !(has_root || parents(key).any(|parent| self.tops.contains(parent)))
        })
    }

    fn time_left(&self, work: &Work) -> Duration {
        let age = self.first.elapsed();
        let grown = Duration::from_millis(self.count).min(QUIET_PERIOD_MAX);
        let calm = match work.is_awaited {
            // A slow wipe must not pass as churn piece by piece.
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

    fn is_wipe(&self, tree: &Tree, work: &Work) -> io::Result<bool> {
        let added = tree.index().summary.files.saturating_sub(self.files_before);
        // Under load some request overlaps any wipe, so only a lone one that did nothing else is believed.
        if let [write] = work.writes[..]
            && write.sent <= self.first + START_ERROR
            && write.ticket >= self.last_ticket
            && added == 0
        {
            return Ok(false);
        }
        let mut missing = 0;
        for top in self.tops() {
            missing += count_missing(tree, top)?;
        }
        // A rename adds as many files as it removes.
        let left = self.files_before.saturating_sub(missing);
        if missing < WIPE_MIN || left > missing / 10 || added * 2 >= missing {
            return Ok(false);
        }
        // `rm -r *` leaves the hidden files, and a running app writes some files again at once.
        let mut untouched = 0;
        tree.each_below(b"", |key, record| {
            let is_old = record.entry.content.has_data() && record.position <= self.head_before;
            let is_same = || tree.root.stat_of(key).is_ok_and(|stat| stat == record.stat);
            untouched += u64::from(is_old && !key.starts_with(b".") && is_same());
            Ok(())
        })?;
        Ok(untouched <= WIPE_LEFT_MAX)
    }
}
