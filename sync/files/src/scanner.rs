//! The thread that turns a directory's events into records.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::differences::Differences;
use crate::entry::{Content, Key, now};
use crate::report::ProblemKind;
use crate::root::Stat;
use crate::scan::Reason;
use crate::tree::Tree;
use crate::watcher::{Change, PROBE_AFTER};
use crate::wipes::{Burst, is_rolled_back};

/// How often the directory is checked for a replacement, and open files for a SQLite header.
const TICK: Duration = Duration::from_secs(1);
/// A file in a new directory that is younger than this may still be open.
const NEW_FILE_AGE: Duration = Duration::from_millis(40);
/// Searches of `/proc` are this many times as far apart as they take.
const PROBE_BACKOFF: u32 = 10;
/// Checks of all known databases are this far apart for each database, up to a limit.
const SWEEP_INTERVAL_PER_DATABASE: Duration = Duration::from_millis(20);
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Runs until the agent stops.
pub(crate) fn run(tree: &Tree) {
    while !tree.stop.is_cancelled() {
        let started = start(tree);
        if let Some(adoption) = &tree.adoption {
            adoption.end_first_scan();
        }
        let ended = started.and_then(|()| follow(tree));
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
    let scan = |differences: &Differences, reason| {
        differences.each_changed(tree, |key| {
            tree.examine_or_report(key, reason);
        })
    };
    let differences = Differences::find(tree)?;
    let is_rolled_back = is_rolled_back(tree, &differences)?;
    let is_first = former.is_none() && tree.begin_first_scan()?;
    if !is_rolled_back {
        let is_new = tree.index().summary.cursors.is_empty();
        scan(
            &differences,
            if is_new { Reason::Merge } else { Reason::Start },
        )?;
    }
    let mut missing = 0;
    differences.each_record(tree, |key, record| {
        missing += u64::from(record.entry.content.has_data() && tree.is_missing(key, &record));
        Ok(())
    })?;
    let lacks_most = missing * 2 > tree.index().summary.files;
    if lacks_most {
        refill(tree, "most of its files are missing")?;
        scan(&Differences::default(), Reason::Merge)?;
    } else if is_rolled_back {
        refill(tree, "it was rolled back to an older state")?;
        scan(&Differences::default(), Reason::Start)?;
    }
    if missing > 0 && (lacks_most || is_rolled_back) {
        // The files may have been deleted on purpose, as when a queue is drained.
        let cause = format!("{missing} files were missing when the agent started");
        tree.report(ProblemKind::Refilled, b"", Some(cause));
    }
    tree.journal.lock().recovered = Default::default();
    // The time of these deletions is unknown, so they lose to every concurrent change.
    differences.each_record(tree, |key, _| tree.record_deletion(key, 0))?;
    tree.begin_addition()?;
    if !is_first {
        // The directory has lacked its watches.
        tree.watcher.touches().forget(Instant::now());
    }
    tree.sessions.send_replace(tree.stop.child_token());
    Ok(())
}

/// Returns when the directory must be rescanned.
fn follow(tree: &Tree) -> io::Result<()> {
    let mut burst: Option<Burst> = None;
    let (mut limit, mut probed) = (TICK, Instant::now());
    let (mut next_probe, mut next_sweep) = (Instant::now(), Instant::now());
    while !tree.stop.is_cancelled() {
        if tree.watcher.has_unprobed() {
            let began = Instant::now();
            if began >= next_probe {
                tree.probe_open_files();
                next_probe = began + PROBE_BACKOFF * began.elapsed();
            }
            limit = limit.min(PROBE_AFTER);
        }
        let work = tree.watcher.take(limit);
        let is_replaced = match tree.root.open() {
            // A lack of descriptors, for example, is no reason to forget the index.
            Err(error) if error.raw_os_error().is_some() => return Err(error),
            opened => opened.is_err(),
        };
        if work.is_root_gone || is_replaced {
            return refill(tree, "the directory was removed, unmounted or replaced");
        }
        // After an error, responses wait for the whole scan, which reports it.
        let mut trees = work.changes.iter().filter(|(_, change)| change.is_tree);
        if trees.all(|(key, _)| tree.watch_below(key).is_ok()) {
            tree.watcher.record_watched(work.ticket);
        }
        let (files_before, head_before) = (tree.index().summary.files, *tree.head.borrow());
        let mut is_complete = true;
        for (key, _) in &work.changes {
            tree.databases.examine_journal(&tree.root, key);
        }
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
            probe_databases(tree, &tree.watcher.open_files());
            if probed >= next_sweep {
                next_sweep = probed + sweep_databases(tree, burst.is_some());
            }
        }
        if let Some(ended) = burst.take_if(|burst| burst.time_left(&work).is_zero())
            && !ended.record(tree, &work)?
        {
            return refill(tree, "all of its files were deleted at once");
        }
        tree.express.note_round_ended();
        limit = burst.as_ref().map_or(TICK, |burst| burst.time_left(&work));
        match &burst {
            _ if !is_complete => {}
            Some(burst) => tree.watcher.record_purge(burst.purge(work.ticket)),
            None => tree.watcher.finish(work.ticket),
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
        tree.watcher.postpone(key, true);
        return Ok(false);
    }
    let forced = if change.is_overdue {
        Some(Reason::Overdue)
    } else {
        change.is_demanded.then_some(Reason::Demand)
    };
    let began = Instant::now();
    if let Err(error) = tree.recover_displaced(key, forced) {
        // If another process is writing the file at the path, its version is the later one.
        if error.kind() != io::ErrorKind::ResourceBusy {
            tree.record_dropped();
        }
        tree.report(ProblemKind::Unwritable, key, Some(error));
    }
    // If the app writes only a displaced file, the one at the path need not be read.
    if forced.is_some()
        && tree.has_written_displaced(key)
        && matches!(tree.root.stat_of(key), Ok(Some(stat)) if tree.is_recorded(key, stat))
    {
        tree.watcher.record_examined(key, began);
        return Ok(false);
    }
    let known = tree.index().get(key)?;
    let reason = forced.unwrap_or(match &known {
        _ if change.is_written => Reason::Write,
        Some(known) if known.is_owed => Reason::Doubt,
        _ => Reason::Event,
    });
    if !key.is_empty() && tree.examine_or_report(key, reason) {
        let known = tree.index().get(key)?;
        tree.databases.record_removal(key);
        let is_known = known.is_some_and(|known| known.entry.content != Content::Deleted);
        return Ok(is_known || tree.databases.contains(key));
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
fn probe_databases(tree: &Tree, keys: &[Key]) {
    for key in keys {
        if let Ok(stat) = tree.root.stat_of(key) {
            let _ = tree.databases.covers(&tree.root, key, stat);
        }
    }
}

/// Returns the time until the next sweep.
fn sweep_databases(tree: &Tree, is_deleting: bool) -> Duration {
    if !is_deleting {
        for key in tree.databases.missing(&tree.root) {
            tree.watcher.touch(&key, false);
        }
    }
    let found = tree.databases.found();
    probe_databases(tree, &found);
    let count = found.len().try_into().unwrap_or(u32::MAX);
    SWEEP_INTERVAL_MAX.min(SWEEP_INTERVAL_PER_DATABASE * count)
}

fn refill(tree: &Tree, cause: &str) -> io::Result<()> {
    if !*tree.is_refilling.borrow() {
        let directory = &tree.name;
        warn!(directory, cause, "refilling from the other nodes");
    }
    tree.databases.forget_lost(&tree.root);
    tree.forget()
}
