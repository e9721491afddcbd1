//! Splits a backup into chunks, and uploads those that the storage lacks.
//!
//! The dump and the files are cut where their content says (FastCDC), so a change moves no later boundary. For the
//! same reason an interrupted upload resumes: the next attempt finds most of its chunks. Beside a continuous backup,
//! large files are cut as that does, so both use the same chunks.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;

use basic_directories::ArchiveScanner;
use basic_sql::Position;
use basic_sync::backup::{Frame, Reader};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::index::{ENTRY_BYTES, Tag};
use super::{CONCURRENCY, Id, Repository, Result, Summary};
use crate::schedule::Contents;
use crate::storage::chunks::{CHUNK_MAX, Chunker};
use crate::storage::cipher::{Cipher, OVERHEAD};

/// One in this many chunks that are already stored is read back. Otherwise a corrupt one would spoil all later backups.
const CHECKED_ONE_IN: u8 = 8;

struct Object {
    name: String,
    sealed: Vec<u8>,
    /// The storage has the chunk, so it is uploaded only if that copy is corrupt.
    exists: bool,
}

/// The blocking half of an upload.
struct Splitter {
    cipher: Arc<Cipher>,
    /// The sizes of the objects that the storage had at the start.
    stored: HashMap<Id, u64>,
    /// Chooses the chunks that are read back.
    sample: u8,
    objects: mpsc::Sender<Object>,
    used: HashSet<Id>,
    /// Content of the attachment `tag` that is not yet cut.
    pending: Chunker,
    /// `None` unless chunks must end with the large files.
    scanner: Option<ArchiveScanner>,
    tag: Tag,
    index: Vec<u8>,
    summary: Summary,
}

impl Summary {
    pub(crate) fn new(owner: String, position: Position, taken: Timestamp) -> Self {
        Self {
            owner,
            position,
            taken,
            ..Self::default()
        }
    }
}

impl Repository {
    /// Stores a backup's chunks, and returns the summary that completes it. The caller holds the lock.
    pub(crate) async fn upload(
        &self,
        summary: Summary,
        is_continuous: bool,
        contents: impl FnOnce() -> io::Result<Contents> + Send + 'static,
    ) -> Result<Summary> {
        let (objects, mut queue) = mpsc::channel(1);
        let splitter = Splitter {
            cipher: self.keys().await?.objects.clone(),
            stored: self.chunks().await?,
            sample: getrandom::u32().unwrap_or(0).to_le_bytes()[0],
            objects,
            used: HashSet::new(),
            pending: Chunker::default(),
            scanner: is_continuous.then(ArchiveScanner::default),
            tag: Tag::default(),
            index: Vec::new(),
            summary,
        };
        let splitting = spawn_blocking(move || splitter.run(contents()?));
        let uploads = stream::poll_fn(move |context| queue.poll_recv(context));
        let uploads = uploads.map(|object| self.store_chunk(object));
        uploads
            .buffer_unordered(CONCURRENCY)
            .try_collect::<()>()
            .await?;
        let (mut summary, used) = splitting.await.map_err(io::Error::from)??;
        let stored = self.chunks().await?;
        for id in used.iter().filter(|id| !stored.contains_key(id)) {
            // The listing may lag.
            self.read(&id.object()).await?;
        }
        summary.finished = Timestamp::now();
        Ok(summary)
    }

    pub(crate) async fn complete(&self, name: &str, summary: &Summary) -> Result<()> {
        self.announce("backups", name).await?;
        self.put_json(&format!("backups/{name}"), summary).await
    }

    /// The size of each stored chunk.
    async fn chunks(&self) -> Result<HashMap<Id, u64>> {
        let objects = self.list("chunks").await?.into_iter();
        Ok(objects
            .filter_map(|(name, object)| Some((Id::parse(&name)?, object.size)))
            .collect())
    }

    async fn store_chunk(
        &self,
        Object {
            name,
            sealed,
            exists,
        }: Object,
    ) -> Result<()> {
        if exists {
            match self.get(&name).await {
                Ok(_) => return Ok(()),
                Err(error) => warn!(%error, "replacing a chunk of the off-site backups"),
            }
        }
        self.put_sealed(&name, sealed).await
    }
}

impl Splitter {
    fn run(mut self, mut contents: Contents) -> io::Result<(Summary, HashSet<Id>)> {
        let mut reader = Reader::new(None);
        while let Some(bytes) = contents.next_bytes()? {
            reader.push(&bytes);
            while let Some(piece) = reader.next_piece().map_err(io::Error::other)? {
                self.add(&piece.frame)?;
            }
        }
        // The last frame is no attachment's, so nothing is pending.
        reader.finish().map_err(io::Error::other)?;
        for part in std::mem::take(&mut self.index).chunks(CHUNK_MAX / ENTRY_BYTES * ENTRY_BYTES) {
            let id = self.store(part)?;
            self.summary.index.push(id);
        }
        self.summary.omitted = contents.omitted().to_vec();
        self.summary.omissions = Some(contents.omissions().to_vec());
        Ok((self.summary, self.used))
    }

    fn add(&mut self, frame: &Frame) -> io::Result<()> {
        let content = if frame.is_attachment() {
            frame.attachment()
        } else if frame.has_redis() {
            frame.redis()
        } else if let Some(index) = frame.further_database() {
            frame.further_dump(index)
        } else {
            frame.files()
        };
        let content = content.map_err(io::Error::other)?;
        let Some((content, magic)) = content.zip(frame.packed().first_chunk()) else {
            self.cut(true)?;
            return self.append(Tag::of(frame.kind), frame.packed());
        };
        if self.tag != Tag(*magic) {
            self.cut(true)?;
            self.tag = Tag(*magic);
        }
        let scanner = self.scanner.as_mut().filter(|_| frame.has_files());
        let boundaries = scanner.map(|scanner| scanner.boundaries(&content));
        let mut start = 0;
        for end in boundaries.unwrap_or_default() {
            self.pending.push(&content[start..end]);
            self.cut(true)?;
            start = end;
        }
        self.pending.push(&content[start..]);
        self.cut(false)
    }

    fn cut(&mut self, is_end: bool) -> io::Result<()> {
        while let Some(chunk) = self.pending.next_chunk(is_end)? {
            self.append(self.tag, &chunk)?;
        }
        Ok(())
    }

    fn append(&mut self, tag: Tag, chunk: &[u8]) -> io::Result<()> {
        let id = self.store(chunk)?;
        self.index.extend(tag.0.iter().chain(&id.0));
        self.summary.bytes += chunk.len() as u64;
        Ok(())
    }

    fn store(&mut self, chunk: &[u8]) -> io::Result<Id> {
        let id = self.cipher.id(chunk);
        let exists = self.stored.get(&id) == Some(&((chunk.len() + OVERHEAD) as u64));
        let is_sampled = (id.0[0] ^ self.sample).is_multiple_of(CHECKED_ONE_IN);
        if self.used.insert(id) && (!exists || is_sampled) {
            let name = id.object();
            let sealed = self.cipher.seal(&name, chunk)?;
            let object = Object {
                name,
                sealed,
                exists,
            };
            (self.objects.blocking_send(object)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        if self.objects.is_closed() {
            Err(io::ErrorKind::BrokenPipe.into())
        } else {
            Ok(id)
        }
    }
}
