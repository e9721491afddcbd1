//! A backup directory: the scheduled backups as whole files, and the objects in its folder `continuous`.
//!
//! Without a key, an object is a zero, a hash of its name and its content (32 bytes), and that content.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_os::atomic;
use basic_os::paths::{self, Draft, Intent};

use super::{Cipher, Error, Keys, Object, Result};

/// This file is missing below an empty mount point. It lists the backups that a wrong clock has dated ahead.
pub(crate) const MARKER_FILE: &str = ".basic-agent";
const FOLDER: &str = "continuous";

/// All methods block.
pub(super) struct Directory {
    path: PathBuf,
    pub(super) keys: Option<Keys>,
    /// Objects without a key are read. A key that the operator has set must authenticate all of them.
    reads_unencrypted: bool,
}

impl Directory {
    pub(super) fn open(path: PathBuf, secret: Option<&str>) -> Result<Self> {
        let mut this = Self {
            path,
            keys: None,
            reads_unencrypted: secret.is_none_or(crate::generated_key::is_generated),
        };
        if let Some(given) = secret.map(Cipher::new) {
            let envelope = match this.read(&given.envelope_name()) {
                Err(Error::Missing(_)) => None,
                envelope => Some(envelope?),
            };
            this.keys = Some(Keys::new(given.into(), envelope)?);
        }
        Ok(this)
    }

    fn place(&self, name: &str) -> PathBuf {
        self.path.join(FOLDER).join(name)
    }

    /// Gives `work` the path of an object or a folder. The folders are the agent's own, so the owner of a link to the
    /// directory need not be able to enter them.
    fn at<T>(
        &self,
        name: &str,
        intent: Intent,
        work: impl FnOnce(PathBuf) -> io::Result<T>,
    ) -> io::Result<T> {
        let top = paths::directory(&self.path, intent)?;
        work(top.join(FOLDER).join(name))
    }

    pub(super) fn delete(&self, name: &str) -> io::Result<()> {
        match self.at(name, Intent::Write, paths::remove_file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            deleted => deleted,
        }
    }

    pub(super) fn delete_folder(&self, folder: &str) -> io::Result<()> {
        self.at(folder, Intent::Write, paths::remove_dir_all)
    }

    pub(super) fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let mut names = match self.at(folder, Intent::Read, paths::names) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => Vec::from_iter(names?.iter().map(|name| name.display().to_string())),
        };
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        Ok(names)
    }

    pub(super) fn objects(&self, folder: &str) -> io::Result<BTreeMap<String, Object>> {
        let mut objects = BTreeMap::new();
        for name in self.list(folder)? {
            let metadata = match self.place(folder).join(&name).metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            let object = Object {
                size: metadata.len(),
                stored: metadata.mtime(),
            };
            objects.insert(name, object);
        }
        Ok(objects)
    }

    /// The object as it is stored.
    pub(super) fn read(&self, name: &str) -> Result<Vec<u8>> {
        match self.at(name, Intent::Read, paths::read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(Error::Missing(name.to_owned()))
            }
            object => Ok(object?),
        }
    }

    pub(super) fn get(&self, name: String) -> Result<Vec<u8>> {
        let object = self.read(&name)?;
        match (&self.keys, object.split_first_chunk::<33>()) {
            (_, Some(([0, hash @ ..], content))) if self.reads_unencrypted => {
                let is_intact = checksum(&name, content) == *hash;
                is_intact
                    .then(|| content.to_vec())
                    .ok_or(Error::Corrupt(name))
            }
            (None, Some(([1, ..], _))) => Err(Error::Unset("key_file")),
            (None, _) => Err(Error::Corrupt(name)),
            (Some(_), Some(([0, ..], _))) => Err(Error::WrongKey),
            (Some(keys), _) => keys.objects.open(&name, &object),
        }
    }

    pub(super) fn put(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let object = match &self.keys {
            Some(keys) => keys.objects.seal(name, content)?,
            None => [&[0][..], &checksum(name, content), content].concat(),
        };
        self.write(name, &object)
    }

    pub(super) fn write(&self, name: &str, object: &[u8]) -> io::Result<()> {
        if !fs::exists(self.path.join(MARKER_FILE))? {
            let message = format!("the directory is unmounted, or lacks its file {MARKER_FILE}");
            return Err(io::Error::other(message));
        }
        self.at(name, Intent::Write, |path| {
            let folder = atomic::directory_of(&path);
            let is_new = !folder.exists();
            paths::create_dir_all(folder, 0o700)?;
            let draft = Draft::new_in(folder, ".tmp")?;
            draft.as_file().write_all(object)?;
            draft.persist(path.file_name().unwrap_or_default())?;
            // These are the folders above it, up to the backup directory.
            let depth = Path::new(name).components().count();
            let mut changed = folder.ancestors().skip(1).take(depth).filter(|_| is_new);
            changed.try_for_each(atomic::sync_directory)
        })
    }
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

fn checksum(name: &str, content: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(name.as_bytes()).update(content);
    hasher.finalize().into()
}
