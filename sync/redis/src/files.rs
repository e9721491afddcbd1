//! The server's append-only files and its snapshot. All functions block.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use basic_database::data::directory::Directory;
use basic_os::{atomic, paths};
use rustix::fs::OFlags;

use crate::Result;

/// Holds the files that the server must no longer load, until the next ones replace them.
const SET_ASIDE: &str = "basic-agent-set-aside";
/// The append-only file of Redis 6, which later versions convert.
const SINGLE_LOG: &str = "appendonly.aof";
const BLOCK_BYTES: usize = 64 << 10;

/// Whether there is an append-only file, under whatever name the configuration gives it.
pub(super) fn has_log(directory: &Directory) -> Result<bool> {
    Ok(!logs(directory)?.is_empty())
}

/// Whether a running rewrite is the first since the log was turned on or a copy was loaded. The server then appends to a
/// temporary file. During any other rewrite, its log stays complete.
pub(super) fn is_first_rewrite(directory: &Directory) -> Result<bool> {
    let is_temporary = |name: &String| name.starts_with("temp-") && name.ends_with(".incr");
    for name in directory.names()? {
        if entries(directory, &name)?.iter().any(is_temporary) {
            return Ok(true);
        }
    }
    Ok(!has_log(directory)?)
}

/// The append-only files to which the server writes, by their paths in its directory.
pub(super) fn growing_logs(directory: &Directory) -> Result<Vec<String>> {
    let number = |name: &String| -> Option<u64> {
        name.strip_suffix(".incr.aof")?
            .rsplit_once('.')?
            .1
            .parse()
            .ok()
    };
    let mut growing = Vec::new();
    for log in logs(directory)? {
        let names = entries(directory, &log)?.into_iter();
        let last = names
            .filter(|name| number(name).is_some())
            .max_by_key(number);
        growing.extend(last.map(|name| format!("{log}/{name}")));
    }
    Ok(growing)
}

/// Removes the zeros that a power cut leaves in place of an unsynced tail. The server itself drops a partial command.
pub(super) fn trim_log(directory: &Directory) -> Result<()> {
    for log in growing_logs(directory)? {
        let path = directory.join(&log);
        // The server reports a file that it cannot open.
        let Ok(file) = paths::open_with(&path, OFlags::RDWR, 0) else {
            continue;
        };
        let metadata = file.metadata()?;
        let length = length_without_zeros(&file, metadata.len())?;
        if length < metadata.len() {
            let bytes = metadata.len() - length;
            tracing::warn!(
                ?path,
                bytes,
                "removing the unwritten end of Redis's append-only file"
            );
            file.set_len(length)?;
            file.sync_all()?;
        }
    }
    Ok(())
}

/// Moves the logs and the named snapshot to [`SET_ASIDE`]. Returns whether there were any.
pub(super) fn set_aside(directory: &Directory, snapshot: &str) -> Result<bool> {
    let mut names = logs(directory)?;
    names.extend(
        directory
            .names()?
            .into_iter()
            .filter(|name| name == snapshot),
    );
    if names.is_empty() {
        return Ok(false);
    }
    let target = directory.child(SET_ASIDE);
    remove_directory(&target)?;
    target.create()?;
    for name in &names {
        paths::rename(directory.join(name), target.join(name))?;
    }
    atomic::sync_directory(&directory.path)?;
    tracing::warn!(?names, to = ?target.path, "Redis no longer loads these files");
    Ok(true)
}

pub(super) fn remove_directory(directory: &Directory) -> Result<()> {
    match paths::remove_dir_all(&directory.path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// The names of the files and directories that are logs.
fn logs(directory: &Directory) -> Result<Vec<String>> {
    let is_manifest = |name: &String| name.ends_with(".manifest") && !name.starts_with("temp-");
    let mut logs = Vec::new();
    for name in directory.names()? {
        if name == SINGLE_LOG || entries(directory, &name)?.iter().any(is_manifest) {
            logs.push(name);
        }
    }
    Ok(logs)
}

/// A file has none. A directory that cannot be listed is an error, because it may be the log.
fn entries(directory: &Directory, name: &str) -> Result<Vec<String>> {
    let child = directory.child(name);
    match paths::if_present(child.path.metadata())? {
        Some(metadata) if metadata.is_dir() && name != "lost+found" => child.names(),
        _ => Ok(Vec::new()),
    }
}

fn length_without_zeros(file: &File, mut length: u64) -> Result<u64> {
    let mut buffer = vec![0; BLOCK_BYTES];
    while length > 0 {
        let size = usize::try_from(length).map_or(BLOCK_BYTES, |length| length.min(BLOCK_BYTES));
        length -= size as u64;
        file.read_exact_at(&mut buffer[..size], length)?;
        if let Some(last) = buffer[..size].iter().rposition(|byte| *byte != 0) {
            return Ok(length + last as u64 + 1);
        }
    }
    Ok(0)
}
