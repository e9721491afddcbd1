//! Reservations, which let one node at a time decide a condition on a document.
//!
//! The writing node locks the documents on a majority of the grantors, and each grantor reports the writes that it
//! has of them. The node waits for those writes, checks the condition and writes. The write is acknowledged only if
//! each of these grantors had it on disk before its lock ended.
//!
//! Any two majorities share a grantor, so the later of two acknowledged writes was checked against the earlier one.
//! That does not depend on clocks: the lease only frees the locks of a node that is cut off. All nodes ask the
//! grantors in one order, so they queue at the first one and cannot deadlock.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use basic_membership::{Member, NodeId};
use basic_peer::{Incoming, PeerStream};
use basic_sync::model::{Collection, Frontier, Key};
use basic_sync::net::ReadError;
use basic_sync::protocol::WriteReceipt;
use futures_util::future::try_join_all;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use super::wire::{self, Reserve, Writes};
use super::{Replicas, SPARE_TIMEOUT, members, unavailable, unconfirmed};
use crate::problem::Problem;

/// Documents share this many locks, by the hashes of their keys.
const LOCKS: u16 = 1024;
/// The reservations that this node requests at once. Each has a connection to its grantors.
const REQUESTS_MAX: usize = 32;
/// The reservations that this node grants or queues at once.
const GRANTS_MAX: usize = 256;
/// The time for the grantors' confirmations, beyond the request's own timeout, which `acks` may have used up.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit of a lease. It exceeds the longest timeout of a request.
const LEASE_MAX: Duration = Duration::from_secs(65);

/// This node's locks. Each serves its waiters in order, so that no node starves.
#[derive(Debug)]
pub(super) struct Locks {
    documents: Vec<Arc<Mutex<()>>>,
    requests: Arc<Semaphore>,
}

/// The locks of a majority. Dropping it releases them.
pub(crate) struct Reservation {
    grants: Vec<Grant>,
    expires: Instant,
    _request: OwnedSemaphorePermit,
}

enum Grant {
    Own {
        _locks: Vec<OwnedMutexGuard<()>>,
    },
    Peer(Box<PeerStream>),
    /// Upgrade from 0.2.0: that release refuses the method, and decides conditions by itself. It counts, so that
    /// conditional writes go on meanwhile.
    EarlierRelease,
}

impl Default for Locks {
    fn default() -> Self {
        Self {
            documents: (0..LOCKS).map(|_| Arc::default()).collect(),
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
        }
    }
}

impl Locks {
    /// Takes the locks in ascending order, so that two batches cannot deadlock.
    async fn acquire(&self, keys: &[Key]) -> Vec<OwnedMutexGuard<()>> {
        let numbers: BTreeSet<usize> = keys.iter().map(lock_number).collect();
        let mut guards = Vec::with_capacity(numbers.len());
        for number in numbers {
            guards.push(self.documents[number].clone().lock_owned().await);
        }
        guards
    }
}

impl Reservation {
    /// Waits until every grantor has the write on disk, and then releases the locks.
    pub(crate) async fn confirm(mut self, receipt: &WriteReceipt) -> Result<(), Problem> {
        let mut written = Frontier::default();
        for revision in &receipt.revisions {
            written.note(revision.version.dot);
        }
        let written = Writes::from(&written);
        let mut confirmations = Vec::new();
        for grant in &mut self.grants {
            if let Grant::Peer(stream) = grant {
                confirmations.push(confirm_at(stream, &written));
            }
        }
        match timeout_at(self.expires, try_join_all(confirmations)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(unconfirmed()),
        }
    }
}

impl Replicas {
    /// Reserves documents, and waits until this node has every acknowledged conditional write of them.
    pub(crate) async fn reserve(
        &self,
        keys: &[Key],
        deadline: Instant,
    ) -> Result<Reservation, Problem> {
        let mut theirs = Frontier::default();
        let locking = timeout_at(deadline, self.lock_majority(keys, deadline, &mut theirs)).await;
        let reservation = locking.ok().flatten().ok_or_else(|| {
            unavailable(
                "no-majority",
                "a condition needs a majority of the nodes, and too few responded in time; nothing was written",
            )
        })?;
        let own = self.writes_of(keys)?;
        theirs.retain(|write| own.of(write.origin) < write.seq);
        self.until_here(&theirs, deadline).await?;
        Ok(reservation)
    }

    /// Adds the grantors' writes of the documents to `theirs`. Returns `None` if too few of them respond.
    async fn lock_majority(
        &self,
        keys: &[Key],
        deadline: Instant,
        theirs: &mut Frontier,
    ) -> Option<Reservation> {
        let request = self.locks.requests.clone().acquire_owned().await.ok()?;
        let mut all = self.others();
        all.push(self.cluster.identity().id.clone());
        let grantors = members::grantors(all);
        let majority = grantors.len() / 2 + 1;
        let present: Vec<Member> = grantors.iter().filter_map(|id| self.present(id)).collect();
        let mut spare = present.len().checked_sub(majority)?;
        let expires = deadline + CONFIRMATION_TIMEOUT;
        let mut grants = Vec::with_capacity(majority);
        for member in &present {
            if grants.len() == majority {
                break;
            }
            if member.is_self {
                let _locks = self.locks.acquire(keys).await;
                grants.push(Grant::Own { _locks });
                continue;
            }
            let connect_by = match spare {
                0 => deadline,
                _ => Instant::now() + SPARE_TIMEOUT,
            };
            match self.ask(member, keys, connect_by, expires, theirs).await {
                Ok(grant) => grants.push(grant),
                Err(error) => {
                    debug!(node = %member.id, %error, "a node did not grant a reservation");
                    spare = spare.checked_sub(1)?;
                }
            }
        }
        Some(Reservation {
            grants,
            expires,
            _request: request,
        })
    }

    fn present(&self, id: &NodeId) -> Option<Member> {
        let members = self.cluster.members();
        let member = members.find(id)?;
        (member.is_self || member.is_present()).then(|| member.clone())
    }

    async fn ask(
        &self,
        member: &Member,
        keys: &[Key],
        connect_by: Instant,
        expires: Instant,
        theirs: &mut Frontier,
    ) -> io::Result<Grant> {
        let opening = self
            .rpc
            .open(member.id.as_str(), member.peer, wire::RESERVE);
        let mut stream = timeout_at(connect_by, opening).await??;
        let name = |key: &Key| (key.collection().to_string(), key.name().to_owned());
        let lease = expires.saturating_duration_since(Instant::now());
        let request = Reserve {
            documents: keys.iter().map(name).collect(),
            lease_ms: u64::try_from(lease.as_millis()).unwrap_or(u64::MAX),
        };
        wire::send(&mut stream, &request).await?;
        match wire::receive::<Result<Writes, String>>(&mut stream).await? {
            Ok(writes) => {
                theirs.merge(&writes.into());
                Ok(Grant::Peer(Box::new(stream)))
            }
            Err(_) => Ok(Grant::EarlierRelease),
        }
    }

    /// Grants the other nodes' reservations until the peer port closes.
    pub(super) async fn grant_all(self, mut requests: mpsc::Receiver<Incoming>) {
        let mut grants = JoinSet::new();
        while let Some(Incoming { stream, .. }) = requests.recv().await {
            while grants.try_join_next().is_some() {}
            if grants.len() >= GRANTS_MAX {
                grants.join_next().await;
            }
            let replicas = self.clone();
            grants.spawn(async move {
                if let Err(error) = replicas.grant(stream).await {
                    debug!(%error, "a reservation ended without a write");
                }
            });
        }
    }

    async fn grant(&self, mut stream: PeerStream) -> io::Result<()> {
        let request: Reserve = timeout(LEASE_MAX, wire::receive(&mut stream)).await??;
        let keys: Result<Vec<Key>, _> = request
            .documents
            .iter()
            .map(|(collection, name)| Key::new(Collection::new(collection)?, name))
            .collect();
        let keys = keys.map_err(io::Error::other)?;
        let lease = Duration::from_millis(request.lease_ms).min(LEASE_MAX);
        let holding = async {
            let _locks = tokio::select! {
                locks = self.locks.acquire(&keys) => locks,
                // The writing node sends nothing before the grant, so it has closed the connection.
                _ = stream.read_u8() => return Ok(()),
            };
            let own = self.writes_of(&keys).map_err(io::Error::other)?;
            wire::send(&mut stream, &Ok::<_, String>(Writes::from(&own))).await?;
            let written = Frontier::from(wire::receive::<Writes>(&mut stream).await?);
            let arrived = self.replica.wait_for(&written, lease).await;
            arrived.map_err(io::Error::other)?;
            wire::send(&mut stream, &()).await
        };
        timeout(lease, holding).await?
    }

    /// The writes that this node's copies of the documents consist of.
    fn writes_of(&self, keys: &[Key]) -> Result<Frontier, ReadError> {
        let mut writes = Frontier::default();
        for key in keys {
            self.replica.entry_noting(key, &mut writes)?;
        }
        Ok(writes)
    }
}

async fn confirm_at(stream: &mut PeerStream, written: &Writes) -> io::Result<()> {
    wire::send(stream, written).await?;
    wire::receive(stream).await
}

fn lock_number(key: &Key) -> usize {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    usize::try_from(hasher.finish() % u64::from(LOCKS)).expect("it is less than a u16")
}
