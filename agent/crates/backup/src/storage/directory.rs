//! A backup directory: the scheduled backups as whole files, and the objects in its folder `continuous`.
//!
//! Without a key, an object is a zero, a hash of its name and its content (32 bytes), and that content.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::PathBuf;

use basic_os::atomic;

use super::{Cipher, Error, Keys, Object, Result};

/// This file is missing below an empty mount point. It lists the backups that a wrong clock has dated ahead.
pub(crate) const MARKER_FILE: &str = ".basic-agent";
const FOLDER: &str = "continuous";

/// All methods block.
pub(super) struct Directory {
    path: PathBuf,
    pub(super) keys: Option<Keys>,
}

impl Directory {
    pub(super) fn open(path: PathBuf, secret: Option<&str>) -> Result<Self> {
        let mut this = Self { path, keys: None };
        if let Some(given) = secret.map(Cipher::new) {
            let envelope = match this.read(&given.envelope_name()) {
                Err(Error::Missing(_)) => None,
                envelope => Some(envelope?),
            };
            this.keys = Some(Keys::new(given.into(), envelope)?);
        }
        Ok(this)
    }

    pub(super) fn place(&self, name: &str) -> PathBuf {
        self.path.join(FOLDER).join(name)
    }

    pub(super) fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().display().to_string());
        let mut names = match fs::read_dir(self.place(folder)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries?.map(name).collect::<io::Result<_>>()?,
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
        match fs::read(self.place(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(Error::Missing(name.to_owned()))
            }
            object => Ok(object?),
        }
    }

    pub(super) fn get(&self, name: String) -> Result<Vec<u8>> {
        let object = self.read(&name)?;
        match (&self.keys, object.split_first_chunk::<33>()) {
            (None, Some(([0, hash @ ..], content))) if checksum(&name, content) == *hash => {
                Ok(content.to_vec())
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
        let path = self.place(name);
        let folder = path.parent().unwrap_or(&self.path);
        let depth = if folder.exists() { 1 } else { 4 };
        (DirBuilder::new().recursive(true).mode(0o700)).create(folder)?;
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(object)?;
        atomic::persist(file, &path)?;
        let above = folder.ancestors().take(depth).skip(1);
        let mut changed = above.filter(|folder| folder.starts_with(&self.path));
        changed.try_for_each(atomic::sync_directory)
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
