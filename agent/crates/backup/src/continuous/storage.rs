//! The objects of a continuous backup, in off-site storage or in the folder `continuous` of a backup directory.
//!
//! An object in a directory without a key is a zero, a hash of its name and its content (32 bytes), and that content.

use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basic_agent_api_types::autopilot::RestorableSpan;
use basic_agent_config::{Config, OffsiteConfig, StorageUrl, read_backup_secret};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::task::spawn_blocking;

use super::pieces::{self, Chain, Piece};
use crate::schedule::MARKER_FILE;
use crate::storage::{CONCURRENCY, Cipher, Error, Repository, Result};

const FOLDER: &str = "continuous";
/// A cluster whose newest mark is older than this has stopped writing.
const IDLE_MS: u64 = 15_000;

/// Where a continuous backup is.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Location {
    /// As in `[backup] url`.
    Bucket(StorageUrl),
    /// As in `[backup] dir`.
    Directory(PathBuf),
}

/// An open [`Location`].
#[derive(Clone, Debug)]
pub struct Storage(Store);

#[derive(Clone, Debug)]
enum Store {
    Bucket(Repository),
    Directory(Arc<Directory>),
}

/// All methods block.
struct Directory {
    path: PathBuf,
    cipher: Option<Cipher>,
}

impl Location {
    /// The one in the settings.
    pub fn of(config: &Config, offsite: &OffsiteConfig) -> Option<Self> {
        let directory = config.backup.dir.clone().map(Self::Directory);
        offsite.url.clone().map(Self::Bucket).or(directory)
    }
}

impl Storage {
    /// Reads the key and the credentials. Blocks.
    ///
    /// # Errors
    /// If either is unusable.
    pub fn open(location: &Location, config: &OffsiteConfig) -> Result<Self> {
        let read =
            |key: &PathBuf| read_backup_secret(key).map_err(|it| Error::File(key.clone(), it));
        Ok(Self(match location {
            Location::Bucket(url) => Store::Bucket(Repository::open(config, url)?),
            Location::Directory(path) => {
                let secret = config.key_file.as_ref().map(read).transpose()?;
                let (path, cipher) = (path.clone(), secret.as_deref().map(Cipher::new));
                Store::Directory(Arc::new(Directory { path, cipher }))
            }
        }))
    }

    /// The spans of time that can be restored, oldest first.
    ///
    /// # Errors
    /// If the storage fails, or the key is wrong.
    pub async fn restorable(&self) -> Result<Vec<RestorableSpan>> {
        let chains = self.chains().await?;
        let spans = pieces::join(chains.iter().flat_map(Chain::marks));
        Ok(pieces::describe(&spans))
    }

    /// Fails if the prefix is not one of `ids`'. The scheduled backups claim it. A directory belongs to the cluster
    /// that is writing there.
    pub(super) async fn require_owner(&self, ids: &[String]) -> Result<()> {
        let Store::Bucket(repository) = &self.0 else {
            return require_alone(&self.chains().await?, ids);
        };
        match repository.owner().await? {
            Some(owner) if ids.contains(&owner.id) => Ok(()),
            Some(owner) => Err(Error::Foreign(owner.cluster)),
            None => Err(super::other("no scheduled backup has claimed the prefix")),
        }
    }

    /// The name and the owner of each chain, oldest first. A corrupt header gives an empty owner.
    pub(super) async fn headers(&self) -> Result<Vec<(String, String)>> {
        let mut headers = Vec::new();
        for name in self.list("chains".to_owned()).await? {
            match self.get(format!("chains/{name}")).await {
                Ok(owner) => headers.push((name, String::from_utf8_lossy(&owner).into_owned())),
                Err(Error::Corrupt(_)) => headers.push((name, String::new())),
                // It has just expired.
                Err(Error::Missing(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(headers)
    }

    pub(super) async fn chain(&self, (name, owner): (String, String)) -> Result<Chain> {
        let objects = self.list(format!("log/{name}")).await?;
        Ok(Chain::new(name, owner, &objects))
    }

    /// Oldest first.
    pub(super) async fn chains(&self) -> Result<Vec<Chain>> {
        let chains = stream::iter(self.headers().await?).map(|header| self.chain(header));
        chains.buffered(CONCURRENCY).try_collect().await
    }

    pub(super) async fn begin_chain(&self, name: &str, owner: &str) -> Result<()> {
        self.put(format!("chains/{name}"), owner.into()).await
    }

    /// The header goes last, so that an interrupted deletion is found again.
    pub(super) async fn delete_chain(&self, name: &str) -> Result<()> {
        let pieces = self.list(format!("log/{name}")).await?.into_iter().rev();
        let deletions =
            stream::iter(pieces).map(|piece| self.delete(format!("log/{name}/{piece}")));
        (deletions.buffered(CONCURRENCY).try_collect::<()>()).await?;
        if let Store::Directory(directory) = &self.0 {
            let folder = directory.place(&format!("log/{name}"));
            // A crash may have left a temporary file.
            let _ = tokio::fs::remove_dir_all(folder).await;
        }
        self.delete(format!("chains/{name}")).await
    }

    /// The piece's frames.
    pub(super) async fn read_piece(&self, chain: &str, piece: Piece) -> Result<Vec<u8>> {
        let name = format!("log/{chain}/{piece}");
        let packed = self.get(name.clone()).await?;
        zstd::bulk::decompress(&packed, 4 * super::capture::PIECE_BYTES)
            .map_err(|_| Error::Corrupt(name))
    }

    pub(super) async fn put_piece(&self, chain: &str, piece: Piece, packed: Vec<u8>) -> Result<()> {
        self.put(format!("log/{chain}/{piece}"), packed).await
    }

    async fn list(&self, folder: String) -> Result<Vec<String>> {
        match &self.0 {
            Store::Bucket(repository) => Ok(repository.list(&folder).await?.into_keys().collect()),
            Store::Directory(it) => blocking(it, move |it| Ok(it.list(&folder)?)).await,
        }
    }

    async fn get(&self, name: String) -> Result<Vec<u8>> {
        match &self.0 {
            Store::Bucket(repository) => repository.get(&name).await,
            Store::Directory(it) => blocking(it, move |it| it.get(name)).await,
        }
    }

    async fn put(&self, name: String, content: Vec<u8>) -> Result<()> {
        match &self.0 {
            Store::Bucket(repository) => repository.put(&name, &content).await,
            Store::Directory(it) => blocking(it, move |it| Ok(it.put(&name, &content)?)).await,
        }
    }

    async fn delete(&self, name: String) -> Result<()> {
        match &self.0 {
            Store::Bucket(repository) => repository.delete(&name).await,
            Store::Directory(it) => match tokio::fs::remove_file(it.place(&name)).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
                _ => Ok(()),
            },
        }
    }
}

impl From<Repository> for Storage {
    fn from(repository: Repository) -> Self {
        Self(Store::Bucket(repository))
    }
}

impl Directory {
    fn place(&self, name: &str) -> PathBuf {
        self.path.join(FOLDER).join(name)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().display().to_string());
        let mut names = match fs::read_dir(self.place(folder)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries?.map(name).collect::<io::Result<_>>()?,
        };
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        Ok(names)
    }

    fn get(&self, name: String) -> Result<Vec<u8>> {
        let object = match fs::read(self.place(&name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Error::Missing(name));
            }
            object => object?,
        };
        match (&self.cipher, object.split_first_chunk::<33>()) {
            (None, Some(([0, hash @ ..], content))) if checksum(&name, content) == *hash => {
                Ok(content.to_vec())
            }
            (None, Some(([1, ..], _))) => Err(Error::Unset("key_file")),
            (None, _) => Err(Error::Corrupt(name)),
            (Some(_), Some(([0, ..], _))) => Err(Error::WrongKey),
            (Some(cipher), _) => cipher.open(&name, &object),
        }
    }

    fn put(&self, name: &str, content: &[u8]) -> io::Result<()> {
        if !fs::exists(self.path.join(MARKER_FILE))? {
            let message = format!("the directory is unmounted, or lacks its file {MARKER_FILE}");
            return Err(io::Error::other(message));
        }
        let object = match &self.cipher {
            Some(cipher) => cipher.seal(name, content)?,
            None => [&[0][..], &checksum(name, content), content].concat(),
        };
        let path = self.place(name);
        let folder = path.parent().unwrap_or(&self.path);
        let depth = if folder.exists() { 1 } else { 4 };
        (DirBuilder::new().recursive(true).mode(0o700)).create(folder)?;
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(&object)?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        let changed = folder.ancestors().take(depth);
        let mut changed = changed.filter(|folder| folder.starts_with(&self.path));
        changed.try_for_each(|folder: &Path| File::open(folder)?.sync_all())
    }
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket(url) => url.fmt(f),
            Self::Directory(path) => path.display().fmt(f),
        }
    }
}

/// Fails while another cluster than that of `ids` stores its log, because no time of either could be restored.
pub(super) fn require_alone(chains: &[Chain], ids: &[String]) -> Result<()> {
    let is_foreign = |chain: &&Chain| !chain.owner.is_empty() && !ids.contains(&chain.owner);
    let mut marks = chains.iter().filter(is_foreign).flat_map(Chain::marks);
    match marks.any(|span| span.until.abs_diff(super::now()) < IDLE_MS) {
        true => Err(super::other(
            "another cluster stores its log there; each needs a place of its own",
        )),
        false => Ok(()),
    }
}

fn checksum(name: &str, content: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(name.as_bytes()).update(content);
    hasher.finalize().into()
}

async fn blocking<T: Send + 'static>(
    directory: &Arc<Directory>,
    work: impl FnOnce(&Directory) -> Result<T> + Send + 'static,
) -> Result<T> {
    let directory = directory.clone();
    (spawn_blocking(move || work(&directory)).await).map_err(io::Error::from)?
}
