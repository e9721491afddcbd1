//! Watches deliver each change once, in the order in which this replica applied it.
//!
//! A watcher reads the store's feed from its cursor. At the end it switches to commit notifications
//! ([`super::hub`]), and falls back to the feed if it is too slow. It gets an error if its cursor
//! is no longer retained, or if it saw changes that were lost when the store was rolled back to an
//! old copy.
//!
//! The feed lists each document once, with its last change, and has limited retention, so it cannot
//! provide the full state. A new client starts with a [`Snapshot`] of all documents, then watches
//! from a position taken before the first was read. It misses nothing, but may see a concurrent
//! change twice, at the same or a later version. etcd clients do the same with a read and a watch
//! from its revision; Kubernetes streaming lists are the model for doing it in one request.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;

use super::hub::{Filter, Found, Hub, Interest, Seen, Subscription};
use super::wall_ms;
use crate::model::{Change, Collection, Epoch, Key, ReplicaId};
use crate::storage::listing::list_after;
use crate::storage::state;
use crate::storage::{self, Storage, StoreError};

/// The maximum number of changes read from the store at once.
const READ_AHEAD: usize = 256;
/// The approximate size limit of such a read, which bounds a slow watcher's memory.
const READ_AHEAD_BYTES: usize = 64 * 1024;

/// A position in one store's feed. All changes up to it have been seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// The replica that owns the feed. Each replica's feed has its own order.
    pub replica: ReplicaId,
    /// The feed epoch in which the cursor was issued.
    pub epoch: Epoch,
    /// The position of the last change seen.
    pub position: u64,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (epoch, position) = (self.epoch.0, self.position);
        write!(f, "{}-{epoch:x}-{position:x}", self.replica)
    }
}

/// The text is not a cursor.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("not a cursor; give one exactly as a watch returned it")]
pub struct ParseCursorError;

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        let (replica, place) = text.split_once('-').ok_or(ParseCursorError)?;
        // A cursor that predates feed epochs has no epoch, and belongs to epoch 0.
        let (epoch, position) = place.split_once('-').unwrap_or(("0", place));
        let replica = u128::from_str_radix(replica, 16).map_err(|_| ParseCursorError)?;
        let number = |text| u64::from_str_radix(text, 16).map_err(|_| ParseCursorError);
        Ok(Self {
            replica: ReplicaId(replica.to_be_bytes()),
            epoch: Epoch(number(epoch)?),
            position: number(position)?,
        })
    }
}

/// A watch cannot continue.
#[derive(Debug, Error)]
pub enum WatchError {
    /// The changes after the cursor were trimmed, or were lost when the store was rolled back to an
    /// old copy, or the cursor is from another node.
    #[error("the changes after this cursor are no longer kept on this node")]
    Gone,
    /// The store failed.
    #[error("the store cannot be read")]
    Store(#[from] StoreError),
    /// The agent is stopping.
    #[error("this node is stopping")]
    Stopped,
}

/// A stream of changes from the feed.
pub struct Watch {
    storage: Arc<dyn Storage>,
    hub: Arc<Hub>,
    filter: Filter,
    cursor: Cursor,
    stage: Stage,
    /// Keeps the hub collecting this watch's collection.
    _interest: Interest,
}

enum Stage {
    /// Reading the store's feed.
    CatchingUp {
        /// Read and not yet returned.
        ready: VecDeque<Arc<Seen>>,
        /// The last position read.
        read_to: u64,
    },
    /// Receiving changes from the hub as they are committed.
    Live(Subscription),
}

impl Stage {
    fn after(position: u64) -> Self {
        Self::CatchingUp {
            ready: VecDeque::new(),
            read_to: position,
        }
    }
}

impl Watch {
    pub(super) fn begin(
        storage: Arc<dyn Storage>,
        hub: Arc<Hub>,
        cursor: Cursor,
        collection: Option<Collection>,
        prefix: String,
    ) -> Self {
        Self {
            storage,
            _interest: hub.interest(collection.clone()),
            hub,
            filter: Filter { collection, prefix },
            cursor,
            stage: Stage::after(cursor.position),
        }
    }

    /// The current cursor. All changes up to it were returned or did not match the filter. It also
    /// advances with the feed while no change matches.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Waits for the next change. Cancel safe.
    ///
    /// # Errors
    /// [`WatchError`]: the watch has ended.
    pub async fn next(&mut self) -> Result<Arc<Seen>, WatchError> {
        loop {
            match self.try_next()? {
                Some(seen) => return Ok(seen),
                None => match &self.stage {
                    Stage::Live(subscription) => subscription.filled().await,
                    // A long run of non-matching changes must not starve other tasks.
                    Stage::CatchingUp { .. } => tokio::task::yield_now().await,
                },
            }
        }
    }

    /// Waits for the next change, and returns it with a bounded number of others that are ready. Cancel safe.
    ///
    /// # Errors
    /// As [`Watch::next`].
    pub async fn next_ready(&mut self) -> Result<Vec<Arc<Seen>>, WatchError> {
        let mut all = vec![self.next().await?];
        let mut bytes = 0;
        while all.len() < READ_AHEAD && bytes < READ_AHEAD_BYTES {
            // The next call returns the error again.
            let Ok(Some(seen)) = self.try_next() else {
                break;
            };
            bytes += seen.item.change.weight();
            all.push(seen);
        }
        Ok(all)
    }

    /// The next change if one is ready. After `None`, the stage may have changed.
    fn try_next(&mut self) -> Result<Option<Arc<Seen>>, WatchError> {
        match &mut self.stage {
            Stage::CatchingUp { ready, read_to } => {
                if let Some(seen) = ready.pop_front() {
                    self.cursor.position = seen.item.position;
                    return Ok(Some(seen));
                }
                let position = *read_to;
                self.cursor.position = position;
                self.stage = match self.hub.subscribe_at(position, &self.filter) {
                    Some(subscription) => Stage::Live(subscription),
                    None => self.read(position)?,
                };
                Ok(None)
            }
            Stage::Live(subscription) => {
                match subscription.take() {
                    Found::Change(seen) => {
                        self.cursor.position = seen.item.position;
                        return Ok(Some(seen));
                    }
                    Found::Nothing(head) => self.cursor.position = head,
                    Found::Overflow => self.stage = Stage::after(self.cursor.position),
                    Found::End => return Err(WatchError::Stopped),
                }
                Ok(None)
            }
        }
    }

    /// Reads what comes after a position.
    fn read(&self, position: u64) -> Result<Stage, WatchError> {
        let (floor, items) = storage::read(&*self.storage, |reader| {
            Ok((
                state::feed_ends(reader)?.floor,
                state::feed_after(reader, position, READ_AHEAD, READ_AHEAD_BYTES)?,
            ))
        })?;
        if position < floor {
            return Err(WatchError::Gone);
        }
        let read_to = items.last().map_or(position, |last| last.position);
        let fitting = items.into_iter().filter(|item| self.filter.fits(item));
        Ok(Stage::CatchingUp {
            ready: fitting.map(Seen::new).collect(),
            read_to,
        })
    }
}

/// A paginated listing of all matching documents, each as of the time it is read.
pub struct Snapshot {
    storage: Arc<dyn Storage>,
    filter: Filter,
    after: Option<Key>,
    ended: bool,
}

impl Snapshot {
    pub(super) fn begin(
        storage: Arc<dyn Storage>,
        collection: Option<Collection>,
        prefix: String,
    ) -> Self {
        Self {
            storage,
            filter: Filter { collection, prefix },
            after: None,
            ended: false,
        }
    }

    /// The next documents in key order, without tombstones, or `None` at the end. A page may be
    /// empty if a long run of keys does not match.
    ///
    /// # Errors
    /// [`WatchError::Store`]; the call can be retried.
    pub fn next_documents(&mut self) -> Result<Option<Vec<Change>>, WatchError> {
        if self.ended {
            return Ok(None);
        }
        let filter = (self.filter.collection.as_ref(), self.filter.prefix.as_str());
        let step = storage::read(&*self.storage, |reader| {
            let after = self.after.as_ref();
            list_after(reader, filter, after, READ_AHEAD_BYTES, wall_ms())
        })?;
        self.ended = step.next.is_none();
        self.after = step.next;
        Ok(Some(step.documents))
    }
}
