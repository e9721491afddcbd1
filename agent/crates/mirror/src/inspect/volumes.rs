//! Where the services of a Compose project keep files, by this host's paths.

use std::io::{self};
use std::path::{Path, PathBuf};

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::project::Project;
use basic_os::host::files::{Format, Kind, PathFacts as _, format, list};
use basic_os::host::names;
use basic_os::paths;

/// A walk ends after this many entries.
const ENTRIES_MAX: usize = 20_000;

/// The directory of a volume, which need not exist yet. `None` unless it is on this host's own disk.
pub async fn volume_path(
    compose: &Compose,
    project: &Project,
    key: &str,
) -> io::Result<Option<PathBuf>> {
    let Some(definition) = project.volumes.get(key) else {
        return Ok(None);
    };
    if let Some(volume) = compose.engine.volume(&definition.name).await? {
        return Ok(volume.is_plain().then_some(volume.mountpoint));
    } else if !definition.is_plain() {
        return Ok(None);
    }
    let root = compose.engine.information().await?.docker_root_dir;
    Ok(Some(
        root.join("volumes").join(&definition.name).join("_data"),
    ))
}

/// The files below a directory, nearest first, without the entries that `is_skipped`.
pub fn files_in(directory: &Path, is_skipped: &dyn Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut directories = vec![directory.to_owned()];
    let mut files = Vec::new();
    let mut next = 0;
    while let Some(directory) = directories.get(next).cloned() {
        next += 1;
        for (path, kind) in list(&directory, ENTRIES_MAX) {
            match kind {
                _ if directories.len() + files.len() >= ENTRIES_MAX => return files,
                _ if is_skipped(&path) => {}
                Kind::Directory => directories.push(path),
                Kind::File => files.push(path),
                _ => {}
            }
        }
    }
    files
}

/// Whether nothing there is the app's state.
pub fn is_disposable(path: &Path) -> bool {
    names::is_disposable_file(path) || path.is_directory() && names::is_disposable_directory(path)
}

pub fn is_sqlite(path: &Path) -> bool {
    path.resolved_for(paths::Intent::Read)
        .and_then(|resolved| format(&resolved))
        == Some(Format::Sqlite)
}
