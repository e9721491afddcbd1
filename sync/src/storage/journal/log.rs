//! The write-ahead log: a chain of segments that is appended to, replayed on open, and truncated
//! from the front after a checkpoint.

use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::super::{OpenError, StoreError};
use super::Applied;
use super::medium::{Medium, Segment};
use super::memtables::Batch;
use super::segment::{self, BLOCK_BYTES, HEADER_BYTES, Header};

/// A preallocated segment and its number.
type Spare = Option<(u64, Box<dyn Segment>)>;

/// The journal.
pub(super) struct Log {
    medium: Arc<dyn Medium>,
    current: Current,
    /// The next segment, preallocated so that a writer need not create it. The lock is held during
    /// creation to prevent a duplicate. Its holder never waits for the log's lock.
    spare: Arc<Mutex<Spare>>,
    /// A fully checkpointed segment, kept for recycling.
    retired: Option<u64>,
    /// The oldest remaining segment.
    oldest: u64,
    next_seq: u64,
    record: Vec<u8>,
    /// Whether the last record was not synced but might still be replayed on the next open.
    in_doubt: bool,
    /// The last transaction, until it is durable.
    pub(super) staged: Option<Staged>,
    /// The error from syncing the staged transaction, if another caller attempted the sync.
    pub(super) failed: Option<StoreError>,
}

/// A transaction that is staged but not yet durable.
pub(super) struct Staged {
    pub(super) changes: Batch,
    /// Whether it bypasses the journal and is written directly to the base.
    pub(super) bypasses_log: bool,
}

/// The active segment.
struct Current {
    id: u64,
    segment: Box<dyn Segment>,
    key: [u8; 32],
    /// The end offset of its last durable record.
    length: u64,
    /// Set after a failed sync. The on-disk state is unknown, so nothing more is appended.
    sync_failed: bool,
}

impl Log {
    /// Opens the journal of a base that is checkpointed at `applied`, and returns the changes that
    /// the base lacks. `None` means that the base never had a journal.
    pub(super) fn open(
        medium: Box<dyn Medium>,
        applied: Option<&Applied>,
    ) -> Result<(Self, Batch), OpenError> {
        let oldest = applied.map_or(0, |applied| applied.oldest);
        let whole = |source| OpenError::Io {
            path: medium.name(oldest),
            source,
        };
        let mut ids = medium.segments().map_err(whole)?;
        ids.sort_unstable();
        let mut changes = Batch::default();
        let mut seq = applied.map_or(0, |applied| applied.seq);
        let mut end = (oldest, 0);
        if applied.is_some() {
            let first = ids.partition_point(|id| *id < oldest);
            (seq, end) = replay(&*medium, &ids[first..], oldest, seq, &mut changes)?;
        }
        // Start a new segment on every open, so that data after the last valid record is left untouched.
        let id = end.0 + 1;
        for old in ids.iter().filter(|old| **old < oldest) {
            let _ = medium.remove(*old);
        }
        let current = medium
            .create(id)
            .and_then(|segment| Current::begin(segment, id, end.1));
        let current = current.map_err(|error| OpenError::Io {
            path: medium.name(id),
            source: error,
        })?;
        let log = Self {
            medium: medium.into(),
            current,
            spare: Arc::default(),
            retired: None,
            oldest: if applied.is_some() { oldest } else { id },
            next_seq: seq + 1,
            record: Vec::new(),
            in_doubt: false,
            staged: None,
            failed: None,
        };
        Ok((log, changes))
    }

    /// The number of the active segment.
    pub(super) fn id(&self) -> u64 {
        self.current.id
    }

    /// The sequence number of the last durable record.
    pub(super) fn last_seq(&self) -> u64 {
        self.next_seq - 1
    }

    /// Whether recovery might replay a record that was never committed.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.in_doubt
    }

    /// Writes a transaction's record, overwriting a previous record that was not synced.
    pub(super) fn write(&mut self, changes: &Batch) -> Result<(), StoreError> {
        if self.current.sync_failed {
            self.rotate()?;
        }
        let current = &mut self.current;
        segment::encode_record(&current.key, self.next_seq, changes, &mut self.record)?;
        self.in_doubt = true;
        // A failure may leave a partial record, which the next one overwrites.
        current
            .segment
            .write_at(&self.record, current.length)
            .map_err(store_error)
    }

    /// Syncs the last record written.
    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        let current = &mut self.current;
        if let Err(error) = current.segment.sync() {
            current.sync_failed = true;
            // Never report `Full` here: the record may survive a crash, and a write refused for a
            // full disk must not.
            return Err(StoreError::Io(error));
        }
        current.length += self.record.len() as u64;
        self.next_seq += 1;
        self.in_doubt = false;
        self.record.shrink_to(1024 * 1024);
        Ok(())
    }

    /// Rotates to a new segment, so that earlier ones can be removed after a checkpoint.
    pub(super) fn rotate(&mut self) -> Result<(), StoreError> {
        let id = self.current.id + 1;
        let length = self.current.length;
        let spare = self.spare.lock().take().filter(|(spare, _)| *spare == id);
        let made = spare.map(|(_, segment)| segment);
        let segment = match made {
            Some(segment) => segment,
            None => self.medium.create(id).map_err(store_error)?,
        };
        match Current::begin(segment, id, length) {
            Ok(current) => self.current = current,
            Err(error) => {
                // The new header may survive a crash. It fixes the current segment's valid length,
                // so later records there would be ignored.
                self.current.sync_failed = true;
                return Err(store_error(error));
            }
        }
        Ok(())
    }

    /// Preallocates the next segment without blocking writers. This is only an optimization.
    ///
    /// A retired segment is recycled if there is one, as PostgreSQL does with its WAL. Syncing an
    /// overwrite is cheaper, because the file system need not allocate blocks or update their
    /// metadata.
    pub(super) fn prepare(mut log: MutexGuard<'_, Self>) {
        let (medium, spare) = (log.medium.clone(), log.spare.clone());
        let (id, retired) = (log.current.id + 1, log.retired.take());
        // Lock this before releasing the log, or a writer might create and use the same segment.
        let mut spare = spare.lock();
        drop(log);
        if spare.is_none() {
            let again = retired.and_then(|old| medium.recycle(old, id).ok());
            let made = again.map_or_else(|| medium.create(id), Ok);
            if made.is_err() {
                // On a full disk, a partial segment must not use up the remaining space.
                let _ = medium.remove(id);
            }
            *spare = made.ok().map(|segment| (id, segment));
        }
        // The retired segment was either renamed or is unusable.
        if let Some(old) = retired {
            let _ = medium.remove(old);
        }
    }

    /// Removes the checkpointed segments before `oldest`, keeping one for recycling. Any that
    /// cannot be removed now are removed on the next open.
    pub(super) fn remove_before(&mut self, oldest: u64) {
        for id in self.oldest..oldest {
            if let Some(other) = self.retired.replace(id) {
                let _ = self.medium.remove(other);
            }
        }
        self.oldest = self.oldest.max(oldest);
    }
}

impl Current {
    fn begin(mut segment: Box<dyn Segment>, id: u64, before_length: u64) -> io::Result<Self> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(io::Error::other)?;
        let header = Header {
            id,
            before_length,
            key,
        };
        segment.write_at(&header.encode(), 0)?;
        segment.sync()?;
        Ok(Self {
            id,
            segment,
            key,
            length: HEADER_BYTES as u64,
            sync_failed: false,
        })
    }
}

/// Replays the records after `applied` from the segments `ids`, in ascending order. Returns the
/// last sequence number, and the last segment's number and valid length.
fn replay(
    medium: &dyn Medium,
    ids: &[u64],
    oldest: u64,
    applied: u64,
    changes: &mut Batch,
) -> Result<(u64, (u64, u64)), OpenError> {
    let path = |id| medium.name(id);
    let corrupted = |id, detail: &str| OpenError::Damaged {
        path: path(id),
        detail: detail.to_owned(),
    };
    if ids.first() != Some(&oldest) {
        return Err(OpenError::Missing { path: path(oldest) });
    }
    let mut seq = applied;
    let mut end = (oldest, 0);
    let mut next = None;
    for (at, id) in ids.iter().copied().enumerate() {
        let read = |id| {
            let bytes = medium.read(id).map_err(|source| OpenError::Io {
                path: path(id),
                source,
            })?;
            match Header::format(&bytes) {
                Some(found) if found > segment::FORMAT => Err(OpenError::TooNew {
                    path: path(id),
                    found,
                    known: segment::FORMAT,
                }),
                _ => Ok(bytes),
            }
        };
        let bytes = match next.take() {
            Some(bytes) => bytes,
            None => read(id)?,
        };
        let Some(header) = Header::decode(&bytes) else {
            // The segment was preallocated, or the process exited before writing its header. It
            // never held a record.
            let block = bytes.iter().take(BLOCK_BYTES).skip(HEADER_BYTES);
            let begun = block.copied().any(|byte| byte != 0);
            if at + 1 == ids.len() && at > 0 && !begun {
                break;
            }
            return Err(corrupted(id, "a journal segment has no header"));
        };
        if header.id != id || (at > 0 && id != ids[at - 1] + 1) {
            return Err(corrupted(id, "the preceding journal segment is missing"));
        }
        // The next segment's header gives this segment's valid length.
        let mut good = None;
        if let Some(after) = ids.get(at + 1) {
            let bytes = read(*after)?;
            good = Header::decode(&bytes).map(|header| header.before_length);
            next = Some(bytes);
        }
        let length = replay_segment(&header, &bytes, good, &mut seq, changes)
            .map_err(|detail| corrupted(id, detail))?;
        end = (id, length);
    }
    Ok((seq, end))
}

/// Replays one segment up to `good`, or to its last valid record. Returns the end offset.
fn replay_segment(
    header: &Header,
    bytes: &[u8],
    good: Option<u64>,
    seq: &mut u64,
    changes: &mut Batch,
) -> Result<u64, &'static str> {
    let good = good.map(|good| usize::try_from(good).unwrap_or(usize::MAX));
    let mut at = HEADER_BYTES;
    let mut expected = None;
    while good.is_none_or(|good| at < good) {
        let Some(record) = segment::record_at(&header.key, bytes, at) else {
            if good.is_some() || segment::has_record_after(&header.key, bytes, at + 1, *seq) {
                return Err("a journal record is corrupt");
            }
            break;
        };
        if expected.is_some_and(|expected| record.seq != expected)
            || (expected.is_none() && record.seq > *seq + 1)
        {
            return Err("a journal record is missing");
        }
        expected = Some(record.seq + 1);
        // Skip the leading records that the base already has.
        if record.seq > *seq {
            segment::replay(record.body, changes).ok_or("a journal record cannot be decoded")?;
            *seq = record.seq;
        }
        at = record.end;
    }
    Ok(at as u64)
}

fn store_error(error: io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::Full(error),
        _ => StoreError::Io(error),
    }
}
