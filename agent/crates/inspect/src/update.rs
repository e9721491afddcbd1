//! When a deployment has last changed the app's files, and in which replicated directories.
//!
//! The update script writes as the app's user while the old version runs, so its files would pass for the app's data.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use basic_os::{atomic, paths};

/// The transient unit in which a deployment's scripts run.
pub const UNIT: &str = "basic-agent-deploy.service";
/// These are in the data directory.
const START_FILE: &str = "update-start.json";
const FILE: &str = "update-end.json";
const WRITES_FILE: &str = "update-writes.json";

/// Notes when an update script begins, and forgets where the previous one has written. It blocks.
pub fn note_start(data_dir: &Path, time: SystemTime) -> io::Result<()> {
    atomic::replace(&data_dir.join(START_FILE), &serde_json::to_vec(&time)?)?;
    paths::if_present(std::fs::remove_file(data_dir.join(WRITES_FILE))).map(drop)
}

/// Notes that a script has written a file in a replicated directory. Returns whether it is the first there.
pub(crate) fn note_replicated(
    data_dir: &Path,
    directory: &Path,
    file: &Path,
    time: SystemTime,
) -> io::Result<bool> {
    let mut writes = replicated(data_dir)?;
    let start = paths::if_present(paths::read(data_dir.join(START_FILE)))?;
    let start: Option<SystemTime> = start.map(|it| serde_json::from_slice(&it)).transpose()?;
    // A migration runs in the same unit after the update has ended, and it may well change the app's files. The watcher's
    // report of that can arrive during the next update, which takes the deployment back.
    let is_by_update = start.is_some_and(|it| it <= time) && changes(data_dir)(file);
    if writes.contains_key(directory) || !is_by_update {
        return Ok(false);
    }
    writes.insert(directory.to_owned(), file.to_owned());
    atomic::replace(&data_dir.join(WRITES_FILE), &serde_json::to_vec(&writes)?).map(|()| true)
}

/// The replicated directories to which the last update has written, each with one of its files. It blocks.
pub fn replicated(data_dir: &Path) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
    match paths::if_present(paths::read(data_dir.join(WRITES_FILE)))? {
        Some(text) => Ok(serde_json::from_slice(&text)?),
        None => Ok(BTreeMap::new()),
    }
}

/// Notes when the update script has ended, or when it will have ended at the latest. It blocks.
pub fn note_end(data_dir: &Path, time: SystemTime) -> io::Result<()> {
    atomic::replace(&data_dir.join(FILE), &serde_json::to_vec(&time)?)
}

/// Whether a file's last change is known to lie within the last run of the update script. It blocks.
pub(crate) fn was_running_at_change(data_dir: &Path, file: &Path) -> bool {
    let noted =
        |name| serde_json::from_slice::<SystemTime>(&paths::read(data_dir.join(name)).ok()?).ok();
    // An archive restores the time of modification, but not that of the inode's change.
    let changed = file.symlink_metadata().ok().and_then(|it| {
        let age = Duration::new(
            it.ctime().try_into().ok()?,
            it.ctime_nsec().try_into().ok()?,
        );
        Some(SystemTime::UNIX_EPOCH + age)
    });
    match (noted(START_FILE), noted(FILE), changed) {
        (Some(start), Some(end), Some(changed)) => (start..=end).contains(&changed),
        _ => false,
    }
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
