//! Stores the chunks of one chain's files, unless the storage has them. It blocks its thread.

use std::collections::{HashMap, HashSet};
use std::io::{self, Write};
use std::sync::Arc;

use basic_directories::ChunkStore;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::place::Place;
use crate::storage::{CONCURRENCY, ChunkNamer, Chunker, Error, Id, Result, Storage, Uses};

/// Chunks are uploaded together once they reach either limit.
const QUEUED_BYTES_MAX: usize = 8 << 20;
const QUEUED_MAX: usize = 64;
/// The uses are stored once there are this many, to bound the memory.
const USES_MAX: usize = 10_000;
/// The earlier chains whose files are looked up. The last one may be a failed attempt.
const EARLIER_CHAINS: usize = 2;

pub(super) struct Uploader {
    place: Arc<Place>,
    chain: String,
    runtime: Handle,
    stop: CancellationToken,
    /// `None` before the first batch.
    known: Option<Known>,
    /// The current file's content that is not yet cut, and its chunks so far.
    pending: Chunker,
    file: Vec<Id>,
    queued: HashMap<Id, Vec<u8>>,
    uses: Uses,
}

/// What the storage has.
struct Known {
    name_chunk: ChunkNamer,
    /// The chunks that this chain uses. Nobody deletes them.
    used: HashSet<Id>,
    /// Other chunks, and the files of this and earlier chains. They may expire, so only the first batch relies on them.
    listed: HashSet<Id>,
    files: Uses,
}

impl Uploader {
    pub(super) fn new(place: Arc<Place>, chain: &str, stop: CancellationToken) -> Self {
        Self {
            place,
            chain: chain.to_owned(),
            runtime: Handle::current(),
            stop,
            known: None,
            pending: Chunker::default(),
            file: Vec::new(),
            queued: HashMap::new(),
            uses: Uses::new(),
        }
    }

    /// Begins a batch, and discards the rest of a failed one.
    pub(super) fn begin(&mut self) -> Result<()> {
        self.pending = Chunker::default();
        self.file.clear();
        self.queued.clear();
        self.uses.clear();
        if self.known.is_none() {
            self.known = Some(self.wait(survey(&self.place, &self.chain))?);
        }
        Ok(())
    }

    /// Returns once the stream may refer to the batch's files.
    pub(super) fn commit(&mut self) -> Result<()> {
        self.store_uses()?;
        let known = self.known();
        known.listed = HashSet::new();
        known.files = Uses::new();
        Ok(())
    }

    fn known(&mut self) -> &mut Known {
        self.known.as_mut().expect("a batch has begun")
    }

    fn cut(&mut self, is_end: bool) -> Result<()> {
        while let Some(chunk) = self.pending.next_chunk(is_end)? {
            if self.stop.is_cancelled() {
                return Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
            }
            let known = self.known();
            let id = (known.name_chunk)(&chunk);
            if !known.has(id) {
                self.queued.insert(id, chunk);
            }
            self.file.push(id);
            let bytes: usize = self.queued.values().map(Vec::len).sum();
            if bytes >= QUEUED_BYTES_MAX || self.queued.len() >= QUEUED_MAX {
                self.store_chunks()?;
            }
        }
        Ok(())
    }

    fn note_use(&mut self, hash: [u8; 32], ids: Vec<Id>) -> io::Result<Vec<[u8; 32]>> {
        let names = Vec::from_iter(ids.iter().map(|id| id.0));
        let used = &self.known().used;
        if !ids.iter().all(|id| used.contains(id)) {
            self.uses.insert(hash, ids);
        }
        if self.uses.len() >= USES_MAX {
            self.store_uses().map_err(io::Error::other)?;
        }
        Ok(names)
    }

    fn store_chunks(&mut self) -> Result<()> {
        if self.queued.is_empty() {
            return Ok(());
        }
        let chunks = std::mem::take(&mut self.queued);
        let ids = Vec::from_iter(chunks.keys().copied());
        self.wait(async {
            let storage = self.place.access.open().await?;
            let uploads = stream::iter(chunks).map(|(id, chunk)| storage.put(id.object(), chunk));
            uploads
                .buffer_unordered(2 * CONCURRENCY)
                .try_collect::<()>()
                .await
        })?;
        self.known().listed.extend(ids);
        Ok(())
    }

    fn store_uses(&mut self) -> Result<()> {
        self.store_chunks()?;
        if self.uses.is_empty() {
            return Ok(());
        }
        let uses = std::mem::take(&mut self.uses);
        self.wait(async {
            let storage = self.place.access.open().await?;
            storage.put_uses(&self.chain, &uses).await
        })?;
        self.known().used.extend(uses.into_values().flatten());
        Ok(())
    }

    fn wait<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let outcome = self.runtime.block_on(self.stop.run_until_cancelled(work));
        outcome.ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe))?
    }
}

impl Known {
    fn has(&self, id: Id) -> bool {
        self.used.contains(&id) || self.listed.contains(&id)
    }
}

impl ChunkStore for Uploader {
    fn find(&mut self, hash: &[u8; 32]) -> io::Result<Option<Vec<[u8; 32]>>> {
        let known = self.known();
        let ids = known.files.get(hash).cloned();
        let ids = ids.filter(|ids| ids.iter().all(|id| known.has(*id)));
        ids.map(|ids| self.note_use(*hash, ids)).transpose()
    }

    fn finish(&mut self, hash: &[u8; 32]) -> io::Result<Vec<[u8; 32]>> {
        self.cut(true).map_err(io::Error::other)?;
        let ids = std::mem::take(&mut self.file);
        self.note_use(*hash, ids)
    }
}

impl Write for Uploader {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.push(bytes);
        self.cut(false).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn survey(place: &Place, chain: &str) -> Result<Known> {
    let storage = place.access.open().await?;
    let mut earlier = storage.headers().await?;
    earlier.retain(|header| *header.name < *chain);
    earlier.drain(..earlier.len().saturating_sub(EARLIER_CHAINS));
    let names = Vec::from_iter(earlier.iter().map(|header| header.name.clone()));
    let mut files = match storage.uses(&names).await {
        // The files are then read again.
        Err(Error::Corrupt(_)) => Uses::new(),
        files => files?,
    };
    let own = storage.uses(&[chain.to_owned()]).await?;
    let mut listed = storage.chunk_ids().await?;
    if own.is_empty() && earlier.iter().any(|header| header.is_withdrawn) {
        for id in corrupt_chunks(&storage, &files).await? {
            listed.remove(&id);
        }
    }
    let used = own.values().flatten().filter(|id| listed.contains(*id));
    let used = used.copied().collect();
    files.extend(own);
    Ok(Known {
        name_chunk: storage.chunk_namer().await?,
        used,
        listed,
        files,
    })
}

/// Reads the files' chunks back, because one of them may be why a drill has failed.
async fn corrupt_chunks(storage: &Storage, files: &Uses) -> Result<Vec<Id>> {
    let check = |id: Id| async move {
        match storage.get(id.object()).await {
            Err(error @ (Error::Corrupt(_) | Error::Missing(_) | Error::WrongKey)) => {
                warn!(%error, "replacing a chunk of the continuous backup");
                Ok(Some(id))
            }
            chunk => chunk.map(|_| None),
        }
    };
    let ids: HashSet<_> = files.values().flatten().copied().collect();
    let checks = stream::iter(ids).map(check).buffer_unordered(CONCURRENCY);
    let results: Vec<_> = checks.try_collect().await?;
    Ok(results.into_iter().flatten().collect())
}
