//! Creates an online backup of a store.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::content;
use super::frame::Kind;
use super::{BackupError, Manifest, Sealer, Totals};
use crate::model::{Collection, Delta, Key, VersionVector};
use crate::storage::scan::{Bounds, Scan, ScanBatch};
use crate::storage::{self, Storage, StoreError, Table, state};

/// A frame ends once its content reaches this size. A single write is at most about 2 MiB.
const CONTENT_BYTES: usize = 512 * 1024;
/// The limits of one read, which other work may have to wait for. They match a pull chunk.
const BATCH: Bounds = Bounds {
    bytes: CONTENT_BYTES,
    writes: 4096,
};
/// After this many passes, larger batches are read, so that a pass can end with no new changes even
/// while writes continue.
const PASSES_SMALL: u32 = 4;
const BATCH_LATE: Bounds = Bounds {
    bytes: 8 * CONTENT_BYTES,
    writes: 32_768,
};
/// The backup fails after this many passes, because it is not converging.
pub const PASSES_MAX: u32 = 64;

/// A backup's source and scope.
#[derive(Clone, Debug, Default)]
pub struct About {
    /// The cluster's name.
    pub cluster: String,
    /// The node's name.
    pub node: String,
    /// The agent's version.
    pub agent: String,
    /// The collections to include, or `None` for all, including the agents' internal ones.
    pub collections: Option<BTreeSet<Collection>>,
}

/// A backup failed.
#[derive(Debug, Error)]
pub enum BackupFailed {
    /// The store failed.
    #[error("the store cannot be read")]
    Store(#[from] StoreError),
    /// The documents from a snapshot are not indexed yet.
    #[error(
        "this node is still bootstrapping, so the backup would be incomplete; use another node, or wait until this one is ready"
    )]
    Filling,
    /// Documents change faster than they are read.
    #[error(
        "the documents change faster than the backup is read, so it cannot finish ({passes} passes); use a faster disk or retry under a lower write load"
    )]
    Restless {
        /// The number of passes over the store.
        passes: u32,
    },
    /// The backup would exceed the format's limits.
    #[error("the backup cannot be written")]
    Frame(#[from] BackupError),
}

/// A backup in progress.
pub struct Backup {
    storage: Arc<dyn Storage>,
    wanted: Option<BTreeSet<Collection>>,
    scan: Scan,
    sealer: Sealer,
    ready: VecDeque<Bytes>,
    content: Vec<u8>,
    totals: Totals,
    ended: bool,
    /// The batch limits for early and for late passes.
    batch_bounds: [Bounds; 2],
}

impl Backup {
    /// Starts a backup at `now_ms`, in milliseconds since 1970. It will cover every write that is
    /// in the store now.
    ///
    /// # Errors
    /// [`BackupFailed::Store`], [`BackupFailed::Filling`].
    pub fn begin(
        storage: Arc<dyn Storage>,
        about: About,
        now_ms: u64,
    ) -> Result<Self, BackupFailed> {
        let (header, vector, unindexed) = storage::read(&*storage, |reader| {
            let (header, vector) = (state::header(reader)?, state::vector(reader)?);
            Ok((header, vector, storage::unindexed(reader)?))
        })?;
        if unindexed.is_some() {
            return Err(BackupFailed::Filling);
        }
        let header = header.ok_or(StoreError::Damaged {
            table: Table::Meta,
            detail: "the store has no origin",
        })?;
        let names =
            |wanted: &BTreeSet<Collection>| wanted.iter().map(ToString::to_string).collect();
        let manifest = Manifest {
            cluster: about.cluster,
            node: about.node,
            origin: header.origin.to_string(),
            began_ms: now_ms,
            agent: about.agent,
            collections: about.collections.as_ref().map(names),
        };
        let mut backup = Self {
            storage,
            wanted: about.collections,
            scan: Scan::begin(VersionVector::default(), &vector),
            sealer: Sealer::plain(),
            ready: VecDeque::new(),
            content: Vec::new(),
            totals: Totals::default(),
            ended: false,
            batch_bounds: [BATCH, BATCH_LATE],
        };
        let header = Bytes::copy_from_slice(&backup.sealer.header());
        backup.ready.push_back(header);
        backup.put(Kind::Manifest, &content::encode_text(&manifest))?;
        Ok(backup)
    }

    /// The next bytes, or `None` after the end. `now_ms` is in milliseconds since 1970. No read
    /// transaction stays open between calls, so a slow caller does not block the store.
    ///
    /// # Errors
    /// [`BackupFailed`]; the bytes returned so far are not a complete backup.
    pub fn next_bytes(&mut self, now_ms: u64) -> Result<Option<Bytes>, BackupFailed> {
        loop {
            if let Some(bytes) = self.ready.pop_front() {
                return Ok(Some(bytes));
            }
            if self.ended {
                return Ok(None);
            }
            self.read(now_ms)?;
        }
    }

    /// Adds the next chunk of an attachment, and returns the next bytes of the backup, or `None` at the
    /// attachment's end. All of it must be added before the first [`Backup::next_bytes`].
    ///
    /// # Errors
    /// If the attachment cannot be read.
    pub fn attach(&mut self, attachment: &mut impl Read) -> io::Result<Option<Bytes>> {
        self.attach_as(super::frame::ATTACHMENT, attachment)
    }

    /// Like [`Backup::attach`], for the files of the replicated directories.
    ///
    /// # Errors
    /// If the files cannot be read.
    pub fn attach_files(&mut self, files: &mut impl Read) -> io::Result<Option<Bytes>> {
        self.attach_as(super::frame::FILES, files)
    }

    /// Like [`Backup::attach`], for the snapshot of Redis.
    ///
    /// # Errors
    /// If the snapshot cannot be read.
    pub fn attach_redis(&mut self, snapshot: &mut impl Read) -> io::Result<Option<Bytes>> {
        self.attach_as(super::frame::REDIS, snapshot)
    }

    /// Like [`Backup::attach`], for the dump of the further database with this index.
    ///
    /// # Errors
    /// If the dump cannot be read, or the format has no room for that many.
    pub fn attach_further_dump(
        &mut self,
        index: usize,
        dump: &mut impl Read,
    ) -> io::Result<Option<Bytes>> {
        let magic = super::frame::further_dump_magic(index)
            .ok_or_else(|| io::Error::other("a backup cannot hold that many databases"))?;
        self.attach_as(magic, dump)
    }

    /// Adds notes about the attachments as one frame, before the first [`Backup::next_bytes`].
    ///
    /// # Errors
    /// If they do not fit into a frame.
    pub fn attach_notes(&mut self, notes: &[u8]) -> Result<(), BackupError> {
        if notes.len() > super::frame::CONTENT_MAX {
            return Err(BackupError::TooLong);
        }
        let frame = self.sealer.attachment(super::frame::NOTES, notes)?;
        self.ready.push_back(frame);
        Ok(())
    }

    fn attach_as(
        &mut self,
        magic: [u8; 4],
        attachment: &mut impl Read,
    ) -> io::Result<Option<Bytes>> {
        let mut chunk = Vec::new();
        if attachment
            .take(CONTENT_BYTES as u64)
            .read_to_end(&mut chunk)?
            == 0
        {
            return Ok(None);
        }
        self.ready.push_back(
            self.sealer
                .attachment(magic, &chunk)
                .map_err(io::Error::other)?,
        );
        Ok(self.ready.pop_front())
    }

    /// Sets the writes per batch, so that a small store yields many batchs.
    #[cfg(test)]
    pub(super) fn set_batch_sizes(&mut self, early: usize, late: usize) {
        let bounds = |writes| Bounds {
            bytes: usize::MAX,
            writes,
        };
        self.batch_bounds = [bounds(early), bounds(late)];
    }

    /// Reads one batch and returns the bytes produced so far.
    #[cfg(test)]
    pub(super) fn step(&mut self, now_ms: u64) -> Result<Option<Vec<u8>>, BackupFailed> {
        if self.ended && self.ready.is_empty() {
            return Ok(None);
        }
        if !self.ended {
            self.read(now_ms)?;
        }
        Ok(Some(self.ready.drain(..).flatten().collect()))
    }

    /// The totals so far.
    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    fn read(&mut self, now_ms: u64) -> Result<(), BackupFailed> {
        let passes = self.scan.passes();
        if passes > PASSES_MAX {
            return Err(BackupFailed::Restless { passes });
        }
        let [early, late] = self.batch_bounds;
        let bounds = if passes > PASSES_SMALL { late } else { early };
        let ScanBatch { changes, claim } = self.read_batch(bounds)?;
        for delta in &changes {
            self.add(delta)?;
        }
        if let Some(claim) = claim {
            self.close()?;
            self.end(&claim, now_ms)?;
        }
        Ok(())
    }

    fn read_batch(&mut self, bounds: Bounds) -> Result<ScanBatch, BackupFailed> {
        let mut read_batch = Some(ScanBatch::default());
        let (scan, wanted) = (&mut self.scan, &self.wanted);
        let is_wanted = |key: &Key| {
            let wanted = wanted.as_ref();
            wanted.is_none_or(|wanted| wanted.contains(key.collection()))
        };
        self.storage.read(&mut |reader| {
            read_batch = match storage::unindexed(reader)? {
                None => Some(scan.next(reader, &state::vector, bounds, &is_wanted)?),
                Some(_) => None,
            };
            Ok(())
        })?;
        read_batch.ok_or(BackupFailed::Filling)
    }

    fn add(&mut self, delta: &Delta) -> Result<(), BackupError> {
        content::encode_write(&mut self.content, delta);
        self.totals.writes += 1;
        self.totals.deletions += u64::from(content::deletes(delta));
        if self.content.len() >= CONTENT_BYTES {
            self.close()?;
        }
        Ok(())
    }

    /// Emits the buffered writes as a frame.
    fn close(&mut self) -> Result<(), BackupError> {
        if self.content.is_empty() {
            return Ok(());
        }
        let content = std::mem::take(&mut self.content);
        self.totals.bytes += content.len() as u64;
        self.put(Kind::Writes, &content)
    }

    fn end(&mut self, claim: &VersionVector, now_ms: u64) -> Result<(), BackupError> {
        if self.wanted.is_none() {
            for content in content::encode_claim(claim, CONTENT_BYTES) {
                self.put(Kind::Claim, &content)?;
            }
        }
        self.totals.ended_ms = now_ms;
        self.totals.passes = self.scan.passes();
        self.put(Kind::End, &content::encode_text(&self.totals))?;
        self.ended = true;
        Ok(())
    }

    fn put(&mut self, kind: Kind, content: &[u8]) -> Result<(), BackupError> {
        let frame = self.sealer.content(kind, content)?;
        self.ready.push_back(frame);
        Ok(())
    }
}
