//! Anti-entropy pulls: how a replica fetches missing writes.
//!
//! The requester sends its version vector; the server sends every live write that the vector lacks,
//! in chunks, and with the last chunk a **claim**: the vector that the requester may then take as
//! its own. The claim is what carries the knowledge of superseded writes, which no longer exist
//! anywhere to be sent.
//!
//! [`Scan`] explains why the claim is correct under concurrent writes.

use std::collections::VecDeque;
use std::time::Duration;

use super::pieces::Pieces;
use super::{Config, PullChunk, SnapshotChunk};
use crate::model::{PeerId, VersionVector};
use crate::storage::scan::{Bounds, Scan, ScanBatch};
use crate::storage::{Reader, StoreError};

/// A pull that this replica makes.
#[derive(Clone, Debug)]
pub(super) struct Pulling {
    pub(super) peer: PeerId,
    pub(super) session: u64,
    /// Number of the chunk that must come next.
    pub(super) next_index: u64,
    /// When the pull times out.
    pub(super) deadline: Duration,
    /// Whether it transfers a snapshot.
    pub(super) snapshot: bool,
    /// Received snapshot chunks that wait to be applied, in order.
    pub(super) parts: VecDeque<SnapshotChunk>,
    /// The pieces received so far of a large document.
    pub(super) pieces: Option<Pieces>,
    /// The last chunk, once all its documents are applied.
    pub(super) last: Option<SnapshotChunk>,
}

/// A pull that this replica serves.
#[derive(Clone, Debug)]
pub(super) struct Serving {
    pub(super) peer: PeerId,
    pub(super) session: u64,
    pub(super) deadline: Duration,
    /// The scan of the writes that remain to be sent.
    scan: Scan,
    next_index: u64,
}

impl Serving {
    /// Starts serving a pull. `requester` is the requester's version vector, and `own` is this replica's.
    pub(super) fn begin(
        peer: PeerId,
        session: u64,
        requester: VersionVector,
        own: &VersionVector,
        deadline: Duration,
    ) -> Self {
        Self {
            peer,
            session,
            deadline,
            scan: Scan::begin(requester, own),
            next_index: 0,
        }
    }

    /// The next chunk; the last one carries the claim. `own` is this replica's
    /// vector now.
    pub(super) fn next_chunk(
        &mut self,
        reader: &dyn Reader,
        own: &VersionVector,
        config: &Config,
    ) -> Result<PullChunk, StoreError> {
        let bounds = Bounds {
            bytes: config.chunk_bytes,
            writes: config.chunk_changes,
        };
        let own = |_: &dyn Reader| Ok(own.clone());
        let ScanBatch { changes, claim } = self.scan.next(reader, &own, bounds, &|_| true)?;
        let index = self.next_index;
        self.next_index += 1;
        Ok(PullChunk {
            session: self.session,
            index,
            changes,
            claim,
        })
    }
}
