//! On the writer: continues the newest chain, begins a new one when that is due or impossible, and deletes old ones.
//!
//! A chain goes on until its successor has a restorable moment, so a new base copy leaves no gap.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_http::retry::RetryPolicy;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::info;

use super::capture::{self, MARK};
use super::pieces::{self, Chain, MARK_DISTANCE_MAX, Span};
use super::shipper::Shipper;
use super::{Continuous, Storage, now, published};
use crate::backups::cluster_ids;
use crate::offsite::{Error, Result};

const RETRY: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(500), Duration::from_secs(120));
const WRITER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time between base copies, unless `retention` is shorter.
const BASE_INTERVAL: Duration = Duration::from_secs(86_400);
const BASE_RETRY_INTERVAL: Duration = Duration::from_secs(600);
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
        headers.retain(|(_, owner)| ids.contains(owner));
        let owner = headers.last().map_or(&ids[0], |(_, owner)| owner).clone();
        let mut current = self.resume(&storage, headers).await?;
        loop {
            let Some(shipper) = &mut current else {
                current = Some(self.begin(&storage, &ids, &owner).await?);
                continue;
            };
            let chain = shipper.chain.clone();
            current = tokio::select! {
                ended = shipper.end() => ended.map(|()| None)?,
                next = self.renew(&storage, &ids, &owner, &chain) => Some(next),
            };
        }
    }

    /// Continues the newest chain that has a mark, if it is whole and recent.
    async fn resume(
        self: &Arc<Self>,
        storage: &Storage,
        headers: Vec<(String, String)>,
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

    /// Applies the retention, and returns the successor of the chain `current` when it is due.
    async fn renew(
        self: &Arc<Self>,
        storage: &Storage,
        ids: &[String],
        owner: &str,
        current: &str,
    ) -> Shipper {
        let age = now() - current.parse().unwrap_or(0);
        let age = Duration::from_millis(age.try_into().unwrap_or(0));
        let mut delay = BASE_INTERVAL.min(self.config.retention).saturating_sub(age);
        let mut failure = None;
        loop {
            let pruned = self.prune(storage, ids, Some(current)).await;
            let error = failure.or(pruned.as_ref().err().map(ToString::to_string));
            self.maintenance_failure.send_replace(error);
            // A chain that has lost a piece restores nothing from there on.
            if !matches!(pruned, Ok(false)) || delay == BASE_RETRY_INTERVAL {
                sleep(delay).await;
            }
            match self.begin(storage, ids, owner).await {
                Ok(shipper) => return shipper,
                Err(error) => (failure, delay) = (Some(error.to_string()), BASE_RETRY_INTERVAL),
            }
        }
    }

    /// Deletes this cluster's expired chains, and updates the spans. Returns whether `current` is whole.
    async fn prune(
        &self,
        storage: &Storage,
        ids: &[String],
        current: Option<&str>,
    ) -> Result<bool> {
        let (began, mut chains) = (now(), storage.chains().await?);
        chains.retain(|chain| ids.contains(&chain.owner));
        let retention = i64::try_from(self.config.retention.as_millis()).unwrap_or(i64::MAX);
        let is_current = |chain: &Chain| Some(&*chain.name) == current;
        let expired = expired(&chains, began.saturating_sub(retention));
        let (expired, kept): (Vec<_>, Vec<_>) =
            (chains.iter()).partition(|chain| expired.contains(&&chain.name) && !is_current(chain));
        self.spans.send_modify(|spans| {
            // Those that were stored during the listing may be missing from it.
            let recent = spans
                .iter()
                .filter(|span| span.until >= began)
                .map(|span| Span {
                    from: span.from.max(began - MARK_DISTANCE_MAX),
                    until: span.until,
                });
            *spans = pieces::join(kept.iter().flat_map(|chain| chain.marks()).chain(recent));
        });
        for chain in expired {
            storage.delete_chain(&chain.name).await?;
        }
        Ok((kept.into_iter()).all(|chain| !is_current(chain) || chain.lost.is_empty()))
    }
}

/// The chains, of all of a cluster in order, that never had a mark, or that precede one which reaches back to `limit`.
fn expired(chains: &[Chain], limit: i64) -> Vec<&String> {
    let reaches = |chain: &Chain| chain.lost.is_empty() && chain.marks().any(|it| it.from <= limit);
    let oldest_needed = chains.iter().rposition(reaches).unwrap_or(0);
    let is_unused = |chain: &Chain| chain.lost.is_empty() && chain.marks().next().is_none();
    let expired =
        (chains.iter().enumerate()).filter(|(at, it)| *at < oldest_needed || is_unused(it));
    expired.map(|(_, chain)| &chain.name).collect()
}
