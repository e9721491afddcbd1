//! Splits a backup into chunks, and uploads those that the storage lacks.
//!
//! The dump and the files are cut where their content says (FastCDC), so a change moves no later boundary. For the
//! same reason an interrupted upload resumes: the next attempt finds most of its chunks. Beside a continuous backup,
//! large files are cut as that does, so both use the same chunks.

use std::collections::{HashMap, HashSet};
use std::io;

use basic_directories::ArchiveScanner;
use basic_sync::backup::Frame;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::index::{ENTRY_BYTES, Tag};
use super::{CONCURRENCY, Id, Result, Storage, Summary};
use crate::schedule::Contents;
use crate::storage::chunks::{CHUNK_MAX, ChunkNamer, Chunker};
use crate::storage::cipher::OVERHEAD;

/// One in this many chunks that are already stored is read back. Otherwise a corrupt one would spoil all later backups.
const CHECKED_ONE_IN: u8 = 8;

struct Chunk {
    id: Id,
    content: Vec<u8>,
    /// The storage has the chunk, so it is uploaded only if that copy is corrupt.
    exists: bool,
}

/// The blocking half of an upload.
struct Splitter {
    name_chunk: ChunkNamer,
    /// The sizes of the objects that the storage had at the start.
    stored: HashMap<Id, u64>,
    /// Chooses the chunks that are read back.
    sample: u8,
    uploads: mpsc::Sender<Chunk>,
    used: HashSet<Id>,
    /// Content of the attachment `tag` that is not yet cut.
    pending: Chunker,
    /// `None` unless chunks must end with the large files.
    scanner: Option<ArchiveScanner>,
    tag: Tag,
    index: Vec<u8>,
    summary: Summary,
}

impl Storage {
    /// Stores a backup's chunks, and returns the summary that completes it. The caller holds the lock.
    pub(crate) async fn upload(
        &self,
        summary: Summary,
        is_continuous: bool,
        contents: impl FnOnce() -> io::Result<Contents> + Send + 'static,
    ) -> Result<Summary> {
        let (uploads, mut queue) = mpsc::channel(1);
        let splitter = Splitter {
            name_chunk: self.chunk_namer().await?,
            stored: self.chunk_sizes().await?,
            sample: getrandom::u32().unwrap_or(0).to_le_bytes()[0],
            uploads,
            used: HashSet::new(),
            pending: Chunker::default(),
            scanner: is_continuous.then(ArchiveScanner::default),
            tag: Tag::default(),
            index: Vec::new(),
            summary,
        };
        let splitting = spawn_blocking(move || splitter.run(contents()?));
        let uploads = stream::poll_fn(move |context| queue.poll_recv(context));
        let uploads = uploads.map(|chunk| self.store_chunk(chunk));
        uploads
            .buffer_unordered(CONCURRENCY)
            .try_collect::<()>()
            .await?;
        let (mut summary, used) = splitting.await.map_err(io::Error::from)??;
        self.require_chunks(used).await?;
        summary.finished = Timestamp::now();
        Ok(summary)
    }

    pub(crate) async fn complete(&self, name: &str, summary: &Summary) -> Result<()> {
        let json = serde_json::to_vec(summary).map_err(io::Error::from)?;
        self.put_announced("backups", name, json).await
    }

    async fn chunk_sizes(&self) -> Result<HashMap<Id, u64>> {
        let objects = self.objects("chunks").await?.into_iter();
        Ok(objects
            .filter_map(|(name, object)| Some((Id::parse(&name)?, object.size)))
            .collect())
    }

    async fn store_chunk(&self, chunk: Chunk) -> Result<()> {
        if chunk.exists {
            match self.get(chunk.id.object()).await {
                Ok(_) => return Ok(()),
                Err(error) => warn!(%error, "replacing a chunk of the off-site backups"),
            }
        }
        self.put(chunk.id.object(), chunk.content).await
    }
}

impl Splitter {
    fn run(mut self, mut contents: Contents) -> io::Result<(Summary, HashSet<Id>)> {
        contents.for_each_frame(|frame| self.add(frame))?;
        // The last frame is no attachment's, so nothing is pending.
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
        let id = (self.name_chunk)(chunk);
        let exists = self.stored.get(&id) == Some(&((chunk.len() + OVERHEAD) as u64));
        let is_sampled = (id.0[0] ^ self.sample).is_multiple_of(CHECKED_ONE_IN);
        if self.used.insert(id) && (!exists || is_sampled) {
            let content = chunk.to_vec();
            let sent = self.uploads.blocking_send(Chunk {
                id,
                content,
                exists,
            });
            sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        if self.uploads.is_closed() {
            Err(io::ErrorKind::BrokenPipe.into())
        } else {
            Ok(id)
        }
    }
}
