//! This host's copies of the snapshots.
//!
//! ```text
//! state.json        the history, and until when this host's own changes count as withheld
//! objects/AB/AB…    a file's content or an index, named by its BLAKE3 hash. It is durable once it has this name
//! incoming/…/       objects that are not durable yet
//! retained.json     what this host had before its first snapshot of the whole server
//! stamps            the scan's cache
//! saved/TIME/       this host's own files that a snapshot has replaced
//! ```

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fmt, mem};

use basic_os::atomic;
use basic_os::paths::{self, if_present};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::disk;
use crate::error::{Error, Result, about};

/// It is beside the data directory, because `setup` fills it before the node exists.
const DIRECTORY: &str = "/var/lib/basic-agent/mirror";
/// An interrupted transfer repeats at most this much.
const BATCH_BYTES: u64 = 256 << 20;
const BATCH_OBJECTS: usize = 20_000;
const BUFFER_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Digest(pub [u8; 32]);

/// Names an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    pub digest: Digest,
    pub size: u64,
}

#[derive(Clone, Debug)]
pub struct Store(PathBuf);

/// New objects, which become durable together.
pub struct Batch {
    store: Store,
    directory: TempDir,
    /// Each is in the file that has its position as the name.
    complete: Vec<Blob>,
    bytes: u64,
    open: Option<(File, blake3::Hasher)>,
}

impl Store {
    pub fn of_host() -> Self {
        Self::at(DIRECTORY.into())
    }

    pub fn at(directory: PathBuf) -> Self {
        Self(directory)
    }

    pub fn directory(&self) -> &Path {
        &self.0
    }

    pub fn has(&self, blob: Blob) -> Result<bool> {
        let path = self.path(blob.digest);
        path.try_exists().map_err(about(&path))
    }

    pub fn missing(&self, blobs: impl IntoIterator<Item = Blob>) -> Result<Vec<Blob>> {
        blobs
            .into_iter()
            .filter_map(|blob| self.has(blob).map(|has| (!has).then_some(blob)).transpose())
            .collect()
    }

    /// Fails if the object is not what its name says. It is then deleted, so that it is stored anew.
    pub fn copy_to(&self, blob: Blob, output: &mut impl Write) -> Result<()> {
        let path = self.path(blob.digest);
        let mut hasher = blake3::Hasher::new();
        let file = File::open(&path).map_err(about(&path))?;
        each_part(&file, blob.size, &path, |part| {
            hasher.update(part);
            output.write_all(part).map_err(about(&path))
        })?;
        if Blob::of(&hasher) != blob {
            fs::remove_file(&path).map_err(about(&path))?;
            return Err(Error::Corrupt(blob.digest.to_string()));
        }
        Ok(())
    }

    /// Deletes all but the saved files.
    pub fn remove(&self) -> Result<()> {
        for path in children(&self.0)?
            .into_iter()
            .filter(|path| !path.ends_with("saved"))
        {
            remove(&path)?;
        }
        Ok(())
    }

    pub fn path(&self, digest: Digest) -> PathBuf {
        let name = digest.to_string();
        self.0.join(format!("objects/{}/{name}", &name[..2]))
    }

    /// Keeps other threads and processes from scanning, installing and changing the state, until the result is dropped.
    pub fn lock(&self) -> Result<File> {
        let directory = self.create()?;
        directory.lock().map_err(about(&self.0))?;
        Ok(directory)
    }

    /// Root installs what is in the store, so no other account may have prepared it.
    pub(crate) fn create(&self) -> Result<File> {
        let open = || {
            paths::create_dir_all(self.0.join("incoming"), 0o700)?;
            let directory = paths::open(&self.0)?;
            if directory.metadata()?.uid() != rustix::process::geteuid().as_raw() {
                return Err(io::Error::other("it belongs to another account"));
            }
            Ok(directory)
        };
        open().map_err(about(&self.0))
    }
}

impl Batch {
    pub fn new(store: &Store) -> Result<Self> {
        store.create()?;
        let directory = tempfile::tempdir_in(store.0.join("incoming")).map_err(about(&store.0))?;
        Ok(Self {
            store: store.clone(),
            directory,
            complete: Vec::new(),
            bytes: 0,
            open: None,
        })
    }

    /// Appends to the next object.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let path = self.path(self.complete.len());
        let (file, hasher) = match &mut self.open {
            Some(open) => open,
            none => none.insert((
                File::create(&path).map_err(about(&path))?,
                blake3::Hasher::new(),
            )),
        };
        disk::require_space(&*file, &self.store.0, bytes.len() as u64)?;
        hasher.update(bytes);
        file.write_all(bytes).map_err(about(&path))
    }

    /// Ends that object, and fails unless it is the expected one.
    pub fn finish_as(&mut self, expected: Blob) -> Result<()> {
        if self.finish()? != expected {
            return Err(Error::Corrupt(expected.digest.to_string()));
        }
        Ok(())
    }

    pub fn commit(&mut self) -> Result<()> {
        self.bytes = 0;
        let complete = mem::take(&mut self.complete);
        let sync = |paths: Vec<PathBuf>| {
            if complete.len() > disk::SINGLE_SYNCS_MAX {
                return disk::sync_file_system(&File::open(&self.store.0)?);
            }
            paths.iter().try_for_each(|path| atomic::sync_file(path))
        };
        let commit = || {
            sync(
                (0..complete.len())
                    .map(|position| self.path(position))
                    .collect(),
            )?;
            let mut directories = HashSet::new();
            for (position, blob) in complete.iter().enumerate() {
                let target = self.store.path(blob.digest);
                let directory = atomic::directory_of(&target);
                if directories.insert(directory.to_owned()) {
                    fs::create_dir_all(directory)?;
                    directories.insert(self.store.0.join("objects"));
                }
                fs::rename(self.path(position), target)?;
            }
            sync(Vec::from_iter(directories))
        };
        commit().map_err(about(&self.store.0))
    }

    pub fn add_bytes(&mut self, bytes: &[u8]) -> Result<Blob> {
        let blob = Blob::of(blake3::Hasher::new().update(bytes));
        if self.store.has(blob)? {
            return Ok(blob);
        }
        self.write(bytes)?;
        self.finish()
    }

    /// Adds up to `size` bytes of the file at `path`. It reads a large new content twice, so that a known one is not written.
    pub(crate) fn add_file(&mut self, mut file: &File, size: u64, path: &Path) -> Result<Blob> {
        if size <= BUFFER_BYTES {
            let mut bytes = Vec::new();
            each_part(file, size, path, |part| {
                bytes.extend_from_slice(part);
                Ok(())
            })?;
            return self.add_bytes(&bytes);
        }
        let mut hasher = blake3::Hasher::new();
        each_part(file, size, path, |part| {
            hasher.update(part);
            Ok(())
        })?;
        if self.store.has(Blob::of(&hasher))? {
            return Ok(Blob::of(&hasher));
        }
        disk::require_space(self.store.create()?, &self.store.0, size)?;
        io::Seek::rewind(&mut file).map_err(about(path))?;
        each_part(file, size, path, |part| self.write(part))?;
        self.finish()
    }

    pub(crate) fn finish(&mut self) -> Result<Blob> {
        if self.open.is_none() {
            self.write(&[])?;
        }
        let blob = Blob::of(&self.open.take().expect("a write has opened it").1);
        self.complete.push(blob);
        self.bytes += blob.size;
        if self.bytes >= BATCH_BYTES || self.complete.len() >= BATCH_OBJECTS {
            self.commit()?;
        }
        Ok(blob)
    }

    fn path(&self, position: usize) -> PathBuf {
        self.directory.path().join(position.to_string())
    }
}

impl Blob {
    fn of(hasher: &blake3::Hasher) -> Self {
        Self {
            digest: Digest(hasher.finalize().into()),
            size: hasher.count(),
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        blake3::Hash::from(self.0).fmt(f)
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl TryFrom<String> for Digest {
    type Error = blake3::HexError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self(text.parse::<blake3::Hash>()?.into()))
    }
}

/// Reads up to `size` bytes, so a file that keeps growing has an end too.
fn each_part(
    file: &File,
    size: u64,
    path: &Path,
    mut consume: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let mut buffer = vec![0; usize::try_from(size.min(BUFFER_BYTES)).expect("it is small")];
    let mut input = file.take(size);
    loop {
        match input.read(&mut buffer).map_err(about(path))? {
            0 => return Ok(()),
            length => consume(&buffer[..length])?,
        }
    }
}

pub(crate) fn children(directory: &Path) -> Result<Vec<PathBuf>> {
    let names = if_present(paths::names(directory)).map_err(about(directory))?;
    Ok(names
        .into_iter()
        .flatten()
        .map(|name| directory.join(name))
        .collect())
}

pub(crate) fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    removed.map_err(about(path))
}
