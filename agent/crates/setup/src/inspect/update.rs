//! When a deployment has last changed the app's files.
//!
//! The update script writes as the app's user while the old version runs, so its files would pass for the app's data.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use basic_os::{atomic, paths};

/// In the data directory.
const FILE: &str = "update-end.json";

/// Notes when the update script has ended, or when it will have ended at the latest. It blocks.
pub fn note_end(data_dir: &Path, time: SystemTime) -> io::Result<()> {
    atomic::replace(&data_dir.join(FILE), &serde_json::to_vec(&time)?)
}

/// Returns a test of whether an update may have made a file's last change.
pub(super) fn changes(data_dir: &Path) -> impl Fn(&Path) -> bool + use<> {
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
