//! An in-memory file that simulates power loss at any point.
//!
//! Until a sync returns, a disk may apply writes partially and in any order. The file records all
//! operations, and each step is a [`Cut`]: data synced before it survives, along with any subset of
//! the rest.

use std::fmt::{self, Debug};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::*;

/// The disk's unit of atomic writes.
const SECTOR_BYTES: u64 = 512;

/// Random numbers from a seed (SplitMix64).
#[derive(Clone, Debug)]
pub(in crate::storage) struct Random(pub(in crate::storage) u64);

impl Random {
    pub(in crate::storage) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % end
    }

    pub(in crate::storage) fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}

/// An operation on the file.
pub(in crate::storage) enum Change {
    Write(u64, Vec<u8>),
    SetLength(u64),
    Sync,
}

/// Which unsynced changes are lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::storage) enum Loss {
    Everything,
    Nothing,
    /// Each change is lost, kept, or torn.
    Random,
}

/// A fault injected into syncs that still report success, to verify that the tests detect it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::storage) enum SyncFault {
    Nothing,
    /// It syncs nothing.
    NoSync,
    /// It takes effect before the writes that it should cover.
    EarlySync,
    /// It permanently loses the last page written before it.
    LostPage,
}

/// The simulated file. Each change is recorded with the value of `moment` at that time.
#[derive(Clone)]
pub(in crate::storage) struct Lossy<M> {
    state: Arc<Mutex<State<M>>>,
    moment: Arc<dyn Fn() -> M + Send + Sync>,
}

struct State<M> {
    begin: Vec<u8>,
    bytes: Vec<u8>,
    past: Vec<(Change, M)>,
    /// Whether power loss is no longer simulated.
    is_safe: bool,
}

/// A power loss just before a change completes.
pub(in crate::storage) struct Cut<'c, M> {
    pub(in crate::storage) number: usize,
    pub(in crate::storage) change: &'c Change,
    pub(in crate::storage) moment: &'c M,
    /// The file's length as the process saw it.
    pub(in crate::storage) length: usize,
    synced: &'c [u8],
    unsynced: &'c [&'c Change],
}

impl<M: Send + 'static> Lossy<M> {
    pub(in crate::storage) fn new(
        begin: Vec<u8>,
        moment: impl Fn() -> M + Send + Sync + 'static,
    ) -> Self {
        let state = State {
            bytes: begin.clone(),
            begin,
            past: Vec::new(),
            is_safe: false,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            moment: Arc::new(moment),
        }
    }

    fn record(&self, state: &mut State<M>, change: Change) {
        change.apply(&mut state.bytes);
        if !state.is_safe {
            // Sample the moment before the change returns, while no caller can have observed it.
            state.past.push((change, (self.moment)()));
        }
    }

    /// The content as the process sees it.
    pub(in crate::storage) fn bytes(&self) -> Vec<u8> {
        self.state.lock().bytes.clone()
    }

    /// Stops recording cut points.
    pub(in crate::storage) fn make_safe(&self) {
        self.state.lock().is_safe = true;
    }

    /// The number of cut points recorded so far.
    pub(in crate::storage) fn changes(&self) -> usize {
        self.state.lock().past.len()
    }

    /// Visits each possible power loss in order, until `visit` fails.
    pub(in crate::storage) fn each_cut<E>(
        &self,
        sync_fault: SyncFault,
        mut visit: impl FnMut(&Cut<'_, M>) -> Result<(), E>,
    ) -> Result<(), E> {
        let state = self.state.lock();
        let (mut synced, mut unsynced) = (state.begin.clone(), Vec::new());
        let mut length = synced.len();
        let mut before_last_sync = 0;
        for (number, (change, moment)) in state.past.iter().enumerate() {
            match change {
                Change::Write(..) => unsynced.push(change),
                Change::SetLength(new) => {
                    unsynced.push(change);
                    length = index(*new);
                }
                Change::Sync => {}
            }
            visit(&Cut {
                number,
                change,
                moment,
                length,
                synced: &synced,
                unsynced: &unsynced,
            })?;
            if matches!(change, Change::Sync) {
                let page = |change: &&Change| matches!(change, Change::Write(1.., _));
                let durable = match sync_fault {
                    SyncFault::Nothing => unsynced.len(),
                    SyncFault::NoSync => 0,
                    SyncFault::EarlySync => before_last_sync,
                    SyncFault::LostPage => {
                        if let Some(last) = unsynced.iter().rposition(page) {
                            unsynced.remove(last);
                        }
                        unsynced.len()
                    }
                };
                for change in unsynced.drain(..durable) {
                    change.apply(&mut synced);
                }
                before_last_sync = unsynced.len();
            }
        }
        Ok(())
    }
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write(at, written) => {
                let end = index(*at) + written.len();
                if bytes.len() < end {
                    // The length change may have been lost, in which case the write extends the file.
                    bytes.resize(end, 0);
                }
                bytes[index(*at)..end].copy_from_slice(written);
            }
            Self::SetLength(length) => bytes.resize(index(*length), 0),
            Self::Sync => {}
        }
    }

    /// The sectors of a write.
    fn sectors(&self) -> impl Iterator<Item = Change> {
        let (mut at, mut rest) = match self {
            Self::Write(at, written) => (*at, written.as_slice()),
            Self::SetLength(_) | Self::Sync => (0, &[][..]),
        };
        std::iter::from_fn(move || {
            let length = index((at + 1).next_multiple_of(SECTOR_BYTES) - at).min(rest.len());
            let (sector, after) = rest.split_at(length);
            let change = Self::Write(at, sector.to_vec());
            (at, rest) = (at + length as u64, after);
            (length > 0).then_some(change)
        })
    }
}

impl<M> Cut<'_, M> {
    /// The file's content after the power loss.
    pub(in crate::storage) fn left(&self, loss: Loss, random: &mut Random) -> Vec<u8> {
        let mut left = self.synced.to_vec();
        for change in self.unsynced {
            let torn = matches!(change, Change::Write(..)) && random.one_in(3);
            match loss {
                Loss::Everything => {}
                Loss::Random if torn => {
                    let sectors = change.sectors().filter(|_| random.one_in(2));
                    sectors.for_each(|sector| sector.apply(&mut left));
                }
                Loss::Random if random.one_in(2) => {}
                Loss::Nothing | Loss::Random => change.apply(&mut left),
            }
        }
        left
    }
}

fn index(at: u64) -> usize {
    usize::try_from(at).expect("it is in memory")
}

impl<M> Debug for Lossy<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Lossy")
    }
}

impl<M: Send + 'static> StorageBackend for Lossy<M> {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.state.lock().bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.state.lock();
        let begin = index(offset);
        let bytes = state.bytes.get(begin..begin + out.len());
        out.copy_from_slice(bytes.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.record(&mut self.state.lock(), Change::SetLength(len));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.record(&mut self.state.lock(), Change::Sync);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.record(&mut self.state.lock(), Change::Write(offset, data.to_vec()));
        Ok(())
    }
}

impl RedbStorage {
    /// Opens the store in a simulated file, or creates it if the file is empty. It cannot be
    /// reopened after a failure.
    pub(in crate::storage) fn over<M: Send + 'static>(
        file: Lossy<M>,
        cache_bytes: usize,
    ) -> Result<Self, OpenError> {
        let path = PathBuf::from("/dev/null/lossy");
        let is_new = file.state.lock().bytes.is_empty();
        let database = builder(cache_bytes)
            .create_with_backend(Runs::over(file))
            .map_err(|error| open_error(path.clone(), error))?;
        let storage = Self {
            database: RwLock::new(database.into()),
            failed: Arc::default(),
            corrupt: Arc::default(),
            path: path.clone(),
            cache_bytes,
            bootstrapping: Arc::default(),
        };
        if is_new {
            let begun = storage.begin();
            begun.map_err(|source| OpenError::Store { path, source })?;
        }
        storage.check_format()?;
        Ok(storage)
    }

    /// Whether all page checksums and the allocator state are valid.
    pub(in crate::storage) fn is_sound(&mut self) -> Result<bool, redb::DatabaseError> {
        self.database.get_mut().check_integrity()
    }
}
