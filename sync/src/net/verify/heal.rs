//! Replaces documents that failed their checksum with the copies of peers.
//!
//! Unlike a repair, this changes only this node, and does not wait for it to catch up: it
//! cannot apply a write to a corrupt document.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_os::backoff::Backoff;
use bytes::Bytes;
use tokio::time::sleep;
use tracing::{error, info};

use super::{Repair, Run, Verifier, VerifyOptions};
use crate::model::VersionVector;
use crate::net::Peer;
use crate::net::links::Links;
use crate::storage::repair::Mend;
use crate::storage::{Storage, Table};
use crate::verify::message::Content;
use crate::verify::{Reason, plan};

const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Time for writes in flight to reach the peers.
const IN_FLIGHT: Duration = Duration::from_millis(250);
/// The maximum number of keys awaiting a copy. Others are reported again when they are next read.
const PENDING_MAX: usize = 1024;

/// Corruption that reads have found in this node's store, and that is not repaired yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Corruption {
    /// Documents that wait for a peer's copy, counted up to 1,024.
    pub documents: usize,
    /// A table that cannot be repaired automatically.
    pub table: Option<Table>,
}

impl Verifier {
    /// Runs for as long as the replica's runtime does.
    pub(in crate::net) async fn heal(self, storage: Arc<dyn Storage>, links: Arc<Links>) {
        let mut pending = BTreeSet::new();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            sleep(backoff.advance()).await;
            let found = storage.take_corrupt_keys().into_iter().map(Bytes::from);
            pending.extend(found.take(PENDING_MAX - pending.len()));
            if !pending.is_empty() {
                // In its own task, because reading panics if no thread can be started.
                let attempt = self.clone().heal_keys(links.peers(), pending.clone());
                pending = tokio::spawn(attempt).await.unwrap_or(pending);
            }
            self.corruption.send_replace(Corruption {
                documents: pending.len(),
                table: storage.corrupt_table(),
            });
            match pending.first() {
                None => backoff.reset(),
                Some(key) => {
                    let first = String::from_utf8_lossy(key);
                    error!(
                        count = pending.len(),
                        ?first,
                        "corrupt documents are withheld until a peer has an up-to-date copy"
                    );
                }
            }
        }
    }

    /// Returns the keys that are still corrupt.
    async fn heal_keys(self, peers: Vec<Peer>, mut keys: BTreeSet<Bytes>) -> BTreeSet<Bytes> {
        let Ok(floor) = self.responder.floor() else {
            return keys;
        };
        let options = VerifyOptions {
            deep: true,
            repair: Repair::ApplyPartly,
            limit: Duration::MAX,
        };
        let mut run = self.begin(peers, &options, Instant::now()).await;
        run.floor = floor;
        let fetched = run.fetch(&[]).await;
        if fetched.nodes.first() != Some(&0) {
            return keys;
        }
        sleep(IN_FLIGHT).await;
        for key in keys.clone() {
            if run.heal(&key, &fetched.vectors[0]).await.is_some() {
                keys.remove(&key);
            }
        }
        if run.report.mended > 0 {
            // The local indexes and digest still count the unreadable records.
            run.clients[1..].fill(None);
            run.check_tables().await;
        }
        keys
    }
}

impl Run {
    /// `Some` if the key is readable afterwards. Only peers that have all of `own` count, so
    /// that an older copy never replaces an acknowledged write.
    async fn heal(&mut self, key: &Bytes, own: &VersionVector) -> Option<()> {
        let mut fetched = self.fetch(std::slice::from_ref(key)).await;
        let held = fetched
            .held
            .pop()
            .filter(|_| fetched.nodes.first() == Some(&0))?;
        if held[0].content != Content::Damaged {
            return Some(());
        }
        let expected = held[0].digest;
        let current = held.into_iter().zip(&fetched.vectors);
        let current = current.filter_map(|(held, vector)| vector.covers(own).then_some(held));
        let plan = plan::plan(key, &current.collect::<Vec<_>>(), self.floor);
        let step = Mend::Replace {
            key: key.clone(),
            expected,
            document: plan
                .filter(|plan| plan.reason <= Reason::Majority)?
                .document,
        };
        self.send_repairs(vec![(0, step)]).await.is_empty().then(|| {
            self.report.mended += 1;
            info!(key = ?String::from_utf8_lossy(key), "replaced a corrupt document with a peer's copy");
        })
    }
}
