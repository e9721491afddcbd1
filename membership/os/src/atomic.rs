//! Atomic and durable changes to files.
//!
//! New content is written to a temporary file, synced and renamed into place. The path always holds the complete
//! old or new file, even after a crash. The new name is durable only once its directory is synced too.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use tempfile::{NamedTempFile, TempPath};

/// Atomically replaces the file at `path` with `bytes`. Only the owner may read it (mode 0600).
///
/// # Errors
/// Any I/O error. The previous file is kept, unless only the final directory sync failed.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let mut file = draft(temporary.as_ref())?;
    file.as_file_mut().write_all(bytes)?;
    persist(file, path)
}

/// Replaces a file through `temporary`, without a sync. A power cut may leave the file old, or empty.
pub fn replace_unsynced(path: &Path, temporary: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::write(temporary, bytes)?;
    fs::rename(temporary, path)
}

/// Creates a private temporary file with a fixed name, so that crashes leave at most one behind.
pub fn draft(path: &Path) -> io::Result<NamedTempFile> {
    // A file that a crash has left may have different permissions.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    Ok(NamedTempFile::from_parts(
        file,
        TempPath::try_from_path(path)?,
    ))
}

/// Syncs a temporary file, renames it to `path`, and syncs the directory.
pub fn persist(file: NamedTempFile, path: &Path) -> io::Result<()> {
    file.as_file().sync_all()?;
    file.persist(path)?;
    sync_parent(path)
}

/// Like [`persist`], but fails with [`io::ErrorKind::AlreadyExists`] if there is a file at `path`.
pub fn persist_new(file: NamedTempFile, path: &Path) -> io::Result<()> {
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    sync_parent(path)
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(directory_of(path))
}

/// Makes the names in a directory durable.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    sync_file(directory)
}

/// Syncs a file that another program has written.
pub fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// The directory of a file; the working directory for a bare name.
pub fn directory_of(path: &Path) -> &Path {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_replacement_is_private_even_after_a_crash_has_left_a_readable_draft() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let leftover = directory.path().join("state.json.new");
        fs::write(&leftover, "longer than the new content").unwrap();
        fs::set_permissions(&leftover, fs::Permissions::from_mode(0o644)).unwrap();
        replace(&path, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!leftover.exists());
    }

    #[test]
    fn a_new_file_replaces_nothing_and_leaves_no_draft() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        fs::write(&path, "first").unwrap();
        let file = draft(&directory.path().join("draft")).unwrap();
        let error = persist_new(file, &path).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"first");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_bare_name_is_in_the_working_directory() {
        assert_eq!(directory_of("name".as_ref()), Path::new("."));
        assert_eq!(directory_of("/a/name".as_ref()), Path::new("/a"));
    }
}
