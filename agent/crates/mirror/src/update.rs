//! When a deployment has last changed the app's files, and in which replicated directories.
//!
//! The update script writes as the app's user while the old version runs, so its files would pass for the app's data.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_os::{atomic, paths};
use serde::de::DeserializeOwned;

/// The transient unit in which a deployment's scripts run.
pub const UNIT: &str = "basic-agent-deploy.service";
/// These are in the data directory.
const START_FILE: &str = "update-start.json";
const FILE: &str = "update-end.json";
const WRITES_FILE: &str = "update-writes.json";
const EARLIER_FILE: &str = "update-earlier.json";
/// The watcher reports a write some seconds late, and by then further updates may have begun.
const EARLIER_RUNS_MAX: usize = 32;

/// From the start of an update script to its end.
type Run = RangeInclusive<SystemTime>;

/// Notes when an update script begins, and forgets where the previous one has written. It blocks.
pub fn note_start(data_dir: &Path, time: SystemTime) -> io::Result<()> {
    let kept = keep_last_run(data_dir, time);
    atomic::replace(&data_dir.join(START_FILE), &serde_json::to_vec(&time)?)?;
    paths::if_present(std::fs::remove_file(data_dir.join(WRITES_FILE)))?;
    kept
}

/// Adds the last run to the earlier ones, before the next one replaces it.
fn keep_last_run(data_dir: &Path, next_start: SystemTime) -> io::Result<()> {
    let Some((start, end)) = last_run(data_dir)?.map(Run::into_inner) else {
        return Ok(());
    };
    let mut runs = earlier_runs(data_dir)?;
    // The end of a run that a crash has interrupted is still its timeout.
    runs.insert(0, start..=end.min(next_start));
    runs.truncate(EARLIER_RUNS_MAX);
    atomic::replace(&data_dir.join(EARLIER_FILE), &serde_json::to_vec(&runs)?)
}

fn last_run(data_dir: &Path) -> io::Result<Option<Run>> {
    let start = read(data_dir, START_FILE)?;
    let end = read(data_dir, FILE)?;
    Ok(start.zip(end).map(|(start, end)| start..=end))
}

/// The runs before the last one, the newest first.
fn earlier_runs(data_dir: &Path) -> io::Result<Vec<Run>> {
    Ok(read(data_dir, EARLIER_FILE)?.unwrap_or_default())
}

fn read<T: DeserializeOwned>(data_dir: &Path, name: &str) -> io::Result<Option<T>> {
    let text = paths::if_present(paths::read(data_dir.join(name)))?;
    Ok(text.map(|json| serde_json::from_slice(&json)).transpose()?)
}

/// Notes that a script has written a file in a replicated directory. Returns whether it is the first there.
pub(crate) fn note_replicated(
    data_dir: &Path,
    directory: &Path,
    file: &Path,
    time: SystemTime,
) -> io::Result<bool> {
    let mut writes = replicated(data_dir)?;
    let start: Option<SystemTime> = read(data_dir, START_FILE)?;
    // A migration runs in the same unit after the update has ended, and it may well change the app's files. The watcher's
    // report of that can arrive during the next update, which takes the deployment back.
    let is_by_update = start.is_some_and(|start| start <= time) && changes(data_dir)(file);
    if writes.contains_key(directory) || !is_by_update {
        return Ok(false);
    }
    writes.insert(directory.to_owned(), file.to_owned());
    atomic::replace(&data_dir.join(WRITES_FILE), &serde_json::to_vec(&writes)?).map(|()| true)
}

/// The replicated directories to which the last update has written, each with one of its files. It blocks.
pub fn replicated(data_dir: &Path) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
    Ok(read(data_dir, WRITES_FILE)?.unwrap_or_default())
}

/// Notes when the update script has ended, or when it will have ended at the latest. It blocks.
pub fn note_end(data_dir: &Path, time: SystemTime) -> io::Result<()> {
    atomic::replace(&data_dir.join(FILE), &serde_json::to_vec(&time)?)
}

/// Whether an update script was running at this time. It blocks.
pub(crate) fn was_running_at(data_dir: &Path, time: SystemTime) -> io::Result<bool> {
    // The last run is read first, because an update that begins meanwhile moves it to the earlier ones.
    Ok(last_run(data_dir)?.is_some_and(|run| run.contains(&time))
        || earlier_runs(data_dir)?
            .iter()
            .any(|run| run.contains(&time)))
}

/// Returns a test of whether an update may have made a file's last change.
pub fn changes(data_dir: &Path) -> impl Fn(&Path) -> bool + use<> {
    let noted = paths::read(data_dir.join(FILE)).unwrap_or_default();
    let end = serde_json::from_slice::<SystemTime>(&noted).ok();
    move |path| {
        // A huge directory stands for its files.
        let huge = path.parent().filter(|_| path.ends_with("*"));
        let modified = || huge.unwrap_or(path).symlink_metadata()?.modified();
        // The script may be replacing the file just now.
        end.is_some_and(|end| !modified().is_ok_and(|time| time > end))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: usize) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds as u64)
    }

    fn note_run(data_dir: &Path, start: usize, end: usize) {
        note_start(data_dir, at(start)).unwrap();
        note_end(data_dir, at(end)).unwrap();
    }

    #[test]
    fn the_recent_runs_are_known_and_the_pauses_between_them_are_not_part_of_them() {
        let directory = tempfile::tempdir().unwrap();
        let was_running = |time| was_running_at(directory.path(), at(time)).unwrap();
        assert!(!was_running(1));
        let starts = Vec::from_iter((0..EARLIER_RUNS_MAX + 2).map(|index| 10 * index));
        for start in &starts {
            note_run(directory.path(), *start, start + 2);
        }
        for start in starts {
            assert_eq!(was_running(start + 1), start > 0, "{start}");
            assert!(!was_running(start + 3), "{start}");
        }
    }

    #[test]
    fn an_interrupted_run_has_ended_when_the_next_one_begins() {
        let directory = tempfile::tempdir().unwrap();
        note_run(directory.path(), 10, 1000);
        note_run(directory.path(), 20, 30);
        let were_running = [15, 40].map(|time| was_running_at(directory.path(), at(time)).unwrap());
        assert_eq!(were_running, [true, false]);
    }

    #[test]
    fn a_damaged_list_of_runs_is_an_error_and_the_new_run_is_still_noted() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path();
        note_run(data_dir, 10, 20);
        std::fs::write(data_dir.join(EARLIER_FILE), "[").unwrap();
        assert!(note_start(data_dir, at(30)).is_err());
        note_end(data_dir, at(40)).unwrap();
        assert!(was_running_at(data_dir, at(35)).unwrap());
        assert!(was_running_at(data_dir, at(15)).is_err());
    }
}
