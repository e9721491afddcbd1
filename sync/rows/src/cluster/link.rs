//! The database's side of a link to another cluster. The agent supplies the transport and the roles.
//!
//! Both clusters share one lineage and exchange ordinary deltas. One node applies them, and its peers pull from it.

use std::collections::BTreeMap;
use std::io::{Read, Seek, Write};
use std::ops::RangeInclusive;

use basic_database_types::{Code, Error};
use serde::{Deserialize, Serialize};
use tempfile::SpooledTempFile;

use super::{Database, blocking};
use crate::engine::HasDialect;
use crate::error::Result;
use crate::replica::{Delta, Lineage};
use crate::vector::Vector;
use crate::{ID_STRIDE, spool};

/// How much a database holds. The default holds nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    lineage: Option<Lineage>,
    vector: Vector,
    /// Upgrade from 0.2.0: true, or a linked cluster of that release replicates no new table without a key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    knows_multisets: bool,
}

/// What a link means for this node.
#[derive(Clone, Debug, PartialEq)]
pub struct Link {
    /// Which half of the id offsets is this cluster's.
    pub upper_offsets: bool,
    /// Why writes are refused, on a standby.
    pub standby: Option<String>,
    /// The last promotion was forced: the other cluster may have used ids that have not arrived.
    pub forced: bool,
    /// Tombstones beyond this position are kept for the other cluster.
    pub released: Position,
}

/// What to do with a delta of another lineage.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Joining {
    /// Refuse it.
    Never,
    /// Join it, unless local rows would be lost.
    IfLossless,
    /// Save the local rows and join it.
    Adopt,
}

/// A delta in transit. Large ones are kept in a private temporary file.
#[derive(Debug)]
pub struct Transfer(SpooledTempFile);

impl Position {
    /// Whether both belong to the same history.
    pub fn shares_lineage(&self, other: &Self) -> bool {
        self.lineage.map(|own| own.id) == other.lineage.map(|theirs| theirs.id)
    }

    /// Whether it has everything that `other` has.
    pub fn covers(&self, other: &Self) -> bool {
        self.shares_lineage(other) && self.vector.covers(&other.vector)
    }

    pub(super) fn vector(&self) -> &Vector {
        &self.vector
    }
}

impl Transfer {
    /// The next bytes, `limit` at most; empty at the end.
    pub fn read(&mut self, limit: u64) -> Result<Vec<u8>> {
        let mut chunk = Vec::new();
        (&mut self.0).take(limit).read_to_end(&mut chunk)?;
        Ok(chunk)
    }

    /// Appends received bytes.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.0.write_all(bytes)?)
    }
}

impl Database {
    /// Applies the state of this cluster's link, or its absence.
    pub fn set_link(&self, link: Option<Link>) {
        self.update(|view| view.set_link(link));
    }

    /// The id offsets that this cluster's nodes may take.
    pub fn id_offsets(&self) -> RangeInclusive<u32> {
        match self.view().link.as_ref().map(|link| link.upper_offsets) {
            None => 1..=ID_STRIDE,
            Some(false) => 1..=ID_STRIDE / 2,
            Some(true) => ID_STRIDE / 2 + 1..=ID_STRIDE,
        }
    }

    /// This node's position; `None` unless it is ready.
    pub fn position(&self) -> Option<Position> {
        let Some(primary) = self.primary() else {
            return position(&self.view());
        };
        let lineage = Lineage {
            id: (0, primary.cluster()?),
            priority: 0,
            populated: None,
        };
        Some(Position {
            lineage: Some(lineage),
            ..Position::default()
        })
    }

    /// Waits until [`Database::position`] differs from `seen`.
    pub async fn moved_from(&self, seen: Option<&Position>) {
        self.until(|view| position(view).as_ref() != seen).await;
    }

    /// Waits for this proxy's writes in flight, then captures and replicates what is committed here.
    pub async fn quiesce(&self) {
        self.until(|view| view.in_flight.values().all(|count| *count == 0))
            .await;
        self.flush().await;
    }

    /// The changes that a database at `remote` lacks; everything if it has another lineage.
    pub async fn export_for(&self, remote: &Position) -> Result<Transfer> {
        let is_related = self.position().ok_or_else(unready)?.shares_lineage(remote);
        let base = is_related.then(|| remote.vector.clone());
        let mut file = self.export(base.unwrap_or_default()).await?;
        file.rewind()?;
        Ok(Transfer(file))
    }

    /// An empty transfer for [`Database::import`].
    pub fn transfer(&self) -> Transfer {
        Transfer(spool::file(&self.0.config.directory))
    }

    /// Applies what the other cluster exported for `base`, an earlier position of this node.
    pub async fn import(&self, delta: Transfer, base: Position, joining: Joining) -> Result<()> {
        let mut delta = Delta::open(delta.0, self.0.config.url.dialect())?;
        delta.mark_foreign();
        self.on_worker(move |worker| {
            let replica = worker.member()?;
            let own = Position {
                lineage: replica.head.lineage,
                vector: replica.head.vector.clone(),
                ..Position::default()
            };
            let theirs = Position {
                lineage: delta.lineage(),
                ..Position::default()
            };
            match joining {
                _ if !own.covers(&base) => Err(unready()),
                _ if own.shares_lineage(&theirs) => replica.apply(delta),
                Joining::Never => Err(Error::new(
                    Code::Invalid,
                    "the databases have different histories",
                )),
                _ => worker.join_link(delta, joining == Joining::Adopt),
            }
        })
        .await
    }

    /// Hashes the replicated rows of each table, from one snapshot.
    pub async fn digests(&self) -> Result<BTreeMap<String, u64>> {
        let (file, dialect) = (
            self.export(Vector::default()).await?,
            self.0.config.url.dialect(),
        );
        let digests = blocking(move || Delta::open(file, dialect)?.digests()).await?;
        Ok(digests
            .tables
            .into_iter()
            .map(|(table, (hash, _))| (table, hash))
            .collect())
    }
}

fn position(view: &super::View) -> Option<Position> {
    let is_current = view.own.is_ready() && view.own.has_lineage(view.lineage());
    is_current.then(|| Position {
        lineage: view.own.lineage,
        vector: view.own.vector.clone(),
        knows_multisets: true,
    })
}

fn unready() -> Error {
    Error::new(Code::Busy, "the database is not ready")
}
