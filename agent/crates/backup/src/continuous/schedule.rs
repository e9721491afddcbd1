//! On the writer: continues the newest chain, begins a new one when that is due or impossible, and deletes old ones.
//!
//! A chain goes on until its successor has a restorable moment, so a new base copy leaves no gap.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_http::retry::RetryPolicy;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::info;

use super::capture::{self, MARK};
use super::chains::{Header, require_alone};
use super::pieces::{self, Chain, MARK_DISTANCE_MAX, Span};
use super::shipper::Shipper;
use super::{Continuous, Storage, now, other, published};
use crate::schedule::cluster_ids;
use crate::storage::{Error, Result};

const RETRY: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(500), Duration::from_secs(120));
const WRITER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time between base copies, unless `retention` is shorter.
const BASE_INTERVAL: Duration = Duration::from_secs(86_400);
const BASE_RETRY_INTERVAL: Duration = Duration::from_secs(600);
const CHECK_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// A chain that ended longer ago is not continued, because the directories may have forgotten deletions since.
const PAUSE_MAX_MS: i64 = 3_600_000;

impl Continuous {
    /// Ships the log whenever this node is the writer, for as long as the agent runs.
    pub async fn run(self: Arc<Self>) {
        let mut failures = 0;
        loop {
            while !self.primary.is_open_writer() {
                failures = 0;
                self.failure.send_replace(None);
                self.maintenance_failure.send_replace(None);
                sleep(WRITER_POLL_INTERVAL).await;
            }
            let Err(error) = self.attend().await;
            if self.primary.is_open_writer() {
                // A stored mark clears the failure.
                let is_repeated = self.failure.borrow().is_some();
                failures = if is_repeated { failures + 1 } else { 1 };
                self.fail(&error);
                sleep(RETRY.backoff(failures)).await;
            }
        }
    }

    async fn attend(self: &Arc<Self>) -> Result<std::convert::Infallible> {
        let this = self.clone();
        let opening = spawn_blocking(move || Storage::open(&this.location, &this.config));
        let storage = opening.await.map_err(io::Error::from)??;
        let ids = cluster_ids(&self.records).await?;
        storage.require_owner(&ids).await?;
        self.spans.send_replace(published(&self.records));
        let mut headers = storage.headers().await?;
        headers.retain(|header| ids.contains(&header.owner));
        let owner = headers
            .last()
            .map_or(&ids[0], |header| &header.owner)
            .clone();
        let mut current = self.resume(&storage, headers).await?;
        loop {
            let Some(shipper) = &mut current else {
                current = Some(self.begin(&storage, &ids, &owner).await?);
                continue;
            };
            let chain = shipper.chain.clone();
            current = tokio::select! {
                ended = shipper.end() => ended.map(|()| None)?,
                next = self.renew(&storage, &ids, &owner, &chain) => Some(next?),
            };
        }
    }

    /// Continues the newest chain that has a mark, if it is whole and recent.
    async fn resume(
        self: &Arc<Self>,
        storage: &Storage,
        headers: Vec<Header>,
    ) -> Result<Option<Shipper>> {
        for header in headers.into_iter().rev() {
            let chain = storage.chain(header).await?;
            let Some((time, piece)) = chain.piece_at(i64::MAX) else {
                continue;
            };
            let content = match storage.read_piece(&chain.name, piece).await {
                Err(Error::Corrupt(_) | Error::Missing(_)) => break,
                content => content?,
            };
            let last = capture::frames(&content).and_then(|mut frames| frames.pop());
            let mark = last.filter(|(kind, _)| *kind == MARK);
            let mark = mark.and_then(|(_, json)| serde_json::from_slice(json).ok());
            let mark = mark.filter(|_| chain.lost.is_empty() && now() - time < PAUSE_MAX_MS);
            return Ok(mark.map(|it| Shipper::start(self, storage, chain.name, Some((piece, it)))));
        }
        Ok(None)
    }

    /// Returns a new chain once a moment of it can be restored.
    async fn begin(
        self: &Arc<Self>,
        storage: &Storage,
        ids: &[String],
        owner: &str,
    ) -> Result<Shipper> {
        // Failed attempts must not fill the storage, but credentials that cannot delete must not stop the backup.
        if self.failure.borrow().is_some() {
            let _ = self.prune(storage, ids, None).await;
        }
        storage.require_owner(ids).await?;
        let chain = format!("{:013}", now());
        storage.begin_chain(&chain, owner).await?;
        let mut shipper = Shipper::start(self, storage, chain, None);
        shipper.restorable().await?;
        info!(
            chain = shipper.chain,
            "the continuous backup has a new base copy"
        );
        Ok(shipper)
    }

    /// Applies the retention and checks the storage, and returns the successor of the chain `current` when it is due.
    /// Fails if that chain must not be continued.
    async fn renew(
        self: &Arc<Self>,
        storage: &Storage,
        ids: &[String],
        owner: &str,
        current: &str,
    ) -> Result<Shipper> {
        let age = now() - current.parse().unwrap_or(0);
        let age = Duration::from_millis(age.try_into().unwrap_or(0));
        let mut due = Instant::now() + BASE_INTERVAL.min(self.config.retention).saturating_sub(age);
        let mut failure = None;
        loop {
            let pruned = self.prune(storage, ids, Some(current)).await;
            if let Ok(Some(fault)) = pruned {
                return Err(other(fault));
            }
            let delay = match pruned {
                Ok(_) => self.check_interval,
                Err(_) => self.check_interval.min(CHECK_RETRY_INTERVAL),
            };
            let error = failure.clone().or(pruned.err().map(|it| it.to_string()));
            self.maintenance_failure.send_replace(error);
            sleep_until(due.min(Instant::now() + delay)).await;
            if Instant::now() >= due {
                match self.begin(storage, ids, owner).await {
                    Ok(shipper) => return Ok(shipper),
                    Err(error) => failure = Some(error.to_string()),
                }
                due = Instant::now() + BASE_RETRY_INTERVAL;
            }
        }
    }

    /// Deletes this cluster's expired chains, and updates the spans. Returns why `current` must end, if it must.
    async fn prune(
        &self,
        storage: &Storage,
        ids: &[String],
        current: Option<&str>,
    ) -> Result<Option<String>> {
        let began = now();
        let mut chains = storage.chains().await?;
        let rival = require_alone(&chains, ids).err();
        chains.retain(|chain| ids.contains(&chain.owner));
        let retention = i64::try_from(self.config.retention.as_millis()).unwrap_or(i64::MAX);
        let is_current = |chain: &Chain| Some(&*chain.name) == current;
        let expired = expired(&chains, began.saturating_sub(retention));
        let (expired, kept): (Vec<_>, Vec<_>) =
            (chains.iter()).partition(|chain| expired.contains(&&chain.name) && !is_current(chain));
        self.spans.send_modify(|spans| {
            // Pieces that were stored during the listing may be missing from it.
            let recent = spans
                .iter()
                .filter(|span| span.until >= began)
                .map(|span| Span {
                    from: span.from.max(began - MARK_DISTANCE_MAX),
                    until: span.until,
                });
            *spans = pieces::join(kept.iter().flat_map(|chain| chain.marks()).chain(recent));
        });
        self.publish_spans().await;
        if current.is_some() && !kept.iter().any(|it| is_current(it) && it.lost.is_empty()) {
            let fault =
                "a part of the log is missing from the storage, so a new base copy is needed";
            return Ok(Some(fault.to_owned()));
        }
        for chain in expired {
            storage.delete_chain(&chain.name).await?;
        }
        Ok(rival.map(|error| error.to_string()))
    }
}

/// The chains of a cluster that never had a mark, or that precede a whole one which reaches back to `limit`. They are
/// compared by their marks, because a wrong clock may have named one.
fn expired(chains: &[Chain], limit: i64) -> Vec<&String> {
    let first = |chain: &Chain| {
        let marks = chain.marks().chain(chain.lost.iter().copied());
        marks.map(|span| span.from).min()
    };
    let whole = chains.iter().filter(|chain| chain.lost.is_empty());
    let needed = whole.filter_map(first).filter(|from| *from <= limit).max();
    let is_expired = |chain: &&Chain| first(chain).is_none_or(|from| Some(from) < needed);
    (chains.iter().filter(is_expired).map(|chain| &chain.name)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::pieces::tests::chain;
    use super::*;

    #[test]
    fn a_chain_expires_only_behind_a_whole_one_that_covers_the_retention() {
        let chains = [chain("a", "x", &[(10, 20)]), chain("b", "x", &[(20, 30)])];
        assert!(expired(&chains, 19).is_empty());
        assert_eq!(expired(&chains, i64::MAX), ["a"]);
        let mut broken = chains.clone();
        broken[1].lost.push(Span {
            from: 40,
            until: 50,
        });
        assert!(expired(&broken, i64::MAX).is_empty());
    }

    #[test]
    fn a_chain_that_a_wrong_clock_has_named_expires_no_newer_one() {
        let future = chain("z", "x", &[(900, 901), (10, 20)]);
        assert!(expired(&[chain("b", "x", &[(20, 30)]), future], 15).is_empty());
    }
}
