//! On the writer: continues the newest chain, and begins a new one when that is due or impossible.
//!
//! A chain goes on until its successor has a restorable moment, so a new base copy leaves no gap.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use basic_agent_cluster::outbound::retry::RetryPolicy;
use basic_os::pace;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::info;

use super::chains::{Header, Tip, require_alone};
use super::shipper::Shipper;
use super::upkeep::{Current, Verdict};
use super::{Continuous, Part, Storage, now, other};
use crate::place::{Entry, OWNER_INTERVAL};
use crate::series::Series;
use crate::settings;
use crate::storage::{Error, Result};

const RETRY: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(500), Duration::from_secs(120));
/// The time between base copies, unless `retention` is shorter.
const BASE_INTERVAL: Duration = Duration::from_secs(86_400);
const BASE_RETRY_INTERVAL: Duration = Duration::from_secs(600);
const CHECK_RETRY_INTERVAL: Duration = Duration::from_secs(60);
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A chain that ended longer ago is not continued, because the directories may have forgotten deletions since.
const PAUSE_MAX_MS: u64 = 3_600_000;

impl Continuous {
    /// Ships the log whenever this node is the writer, for as long as the agent runs.
    pub async fn run(self: Arc<Self>) {
        let logs = [&self].into_iter().chain(&self.further);
        join_all(logs.map(|log| log.clone().run_own())).await;
    }

    async fn run_own(self: Arc<Self>) {
        let mut changes = self.place.changes();
        let mut failures = 0;
        let mut was_refused = false;
        loop {
            while !self.primary.is_open_writer() {
                failures = 0;
                self.failure.send_replace(None);
                self.maintenance_failure.send_replace(None);
                self.has_twin.store(false, Ordering::Relaxed);
                self.primary.until_open_writer().await;
            }
            let entry = self.enter().await;
            // Otherwise it would be reported for as long as a base copy takes.
            if std::mem::replace(&mut was_refused, entry.is_err()) && entry.is_ok() {
                self.failure.send_replace(None);
            }
            let Err(error) = match entry {
                Ok(entry) => self.attend(&entry, &mut changes).await,
                Err(error) => Err(error),
            };
            self.lags.send_modify(|lags| lags.clear());
            if self.primary.is_open_writer() {
                // A stored mark clears the failure.
                let is_repeated = self.failure.borrow().is_some();
                failures = if is_repeated { failures + 1 } else { 1 };
                self.fail(&error);
                let mut backoff = RETRY.backoff(failures);
                // Another node, or the scheduled backups, may soon change who owns the place.
                if was_refused {
                    backoff = backoff.min(OWNER_INTERVAL);
                }
                let _ = timeout(backoff, changes.changed()).await;
            }
        }
    }

    async fn attend(
        self: &Arc<Self>,
        entry: &Entry,
        changes: &mut watch::Receiver<()>,
    ) -> Result<!> {
        if self.has_moved() {
            self.spans.send_replace(Vec::new());
            self.publish_spans().await;
            self.claims().note_drill(None).await;
        } else {
            self.spans.send_replace(self.claims().published());
        }
        let place = self.place.access.location.to_string();
        self.claims().set_place(&place).await.map_err(other)?;
        tokio::select! {
            ended = self.keep_log(entry) => ended,
            error = self.refusal(changes) => Err(error),
            never = self.keep_settings() => match never {},
            never = self.keep_shared_files() => match never {},
            never = self.keep_mirror() => match never {},
            never = self.keep_redis() => match never {},
        }
    }

    /// A directory belongs to the cluster that is writing there.
    async fn enter(&self) -> Result<Entry> {
        let mut entry = self.place.enter().await?.require_claim()?;
        entry.storage = entry.storage.of_database(self.database.as_deref());
        if entry.storage.bucket().is_none() {
            require_alone(&entry.storage.chains().await?, &entry.lineage())?;
        }
        Ok(entry)
    }

    /// Returns once the place is another cluster's.
    async fn refusal(&self, changes: &mut watch::Receiver<()>) -> Error {
        while changes.changed().await.is_ok() {
            loop {
                match self.place.enter().await {
                    Ok(_) => break,
                    Err(error @ (Error::Foreign(_) | Error::Replaced | Error::Copied)) => {
                        return error;
                    }
                    // The uploads report it.
                    Err(_) => sleep(OWNER_INTERVAL).await,
                }
            }
        }
        pending().await
    }

    async fn keep_settings(&self) -> ! {
        let Some(settings) = self.settings.clone() else {
            pending::<!>().await;
        };
        let report = |error| self.note_lag(Part::Settings, error);
        settings::keep(&self.place, Series::Writer, settings, report).await
    }

    /// It has secrets, so it is stored only where the settings may be.
    async fn keep_mirror(&self) -> ! {
        crate::mirror::keep(
            &self.place,
            Series::Writer,
            self.mirror.as_ref().filter(|_| self.settings.is_some()),
        )
        .await
    }

    /// Only a recovery reads them, and that needs the settings.
    async fn keep_shared_files(&self) -> ! {
        let (Some(files), Some(_)) = (&self.shared_files, &self.settings) else {
            pending::<!>().await;
        };
        let report = |error| self.note_lag(Part::SharedFiles, error);
        files.keep(&self.place, Series::Writer, report).await
    }

    async fn keep_log(self: &Arc<Self>, entry: &Entry) -> Result<!> {
        let lineage = entry.lineage();
        let mut headers = entry.storage.headers().await?;
        headers.retain(|header| entry.ids.contains(&header.owner));
        let owner = headers.last().map_or(&entry.ids[0], |it| &it.owner).clone();
        let mut current = self.resume(&entry.storage, headers).await?;
        loop {
            let Some(shipper) = &mut current else {
                current = Some(self.begin(&lineage, &owner).await?);
                continue;
            };
            let chain = shipper.chain.clone();
            current = tokio::select! {
                ended = shipper.end() => ended.map(|()| None)?,
                next = self.renew(&lineage, &owner, &chain) => Some(next?),
            };
        }
    }

    /// Continues the newest chain that has a mark, if it is whole and recent.
    async fn resume(
        self: &Arc<Self>,
        storage: &Storage,
        mut headers: Vec<Header>,
    ) -> Result<Option<Shipper>> {
        let tip = match storage.last_tip(&mut headers).await {
            Err(Error::Corrupt(_) | Error::Missing(_)) => None,
            tip => tip?,
        };
        let tip =
            tip.filter(|it| it.chain.is_whole() && now().abs_diff(it.mark.time) < PAUSE_MAX_MS);
        Ok(tip.map(|Tip { chain, piece, mark }| {
            Shipper::start(self, chain.name, Some((piece, mark)))
        }))
    }

    /// Returns a new chain once a moment of it can be restored.
    async fn begin(self: &Arc<Self>, lineage: &[String], owner: &str) -> Result<Shipper> {
        // Failed attempts must not fill the storage, but credentials that cannot delete must not stop the backup.
        if self.failure.borrow().is_some() {
            let _ = self.check(lineage, None).await;
        }
        let chain = self.enter().await?.storage.begin_chain(owner).await?;
        let mut shipper = Shipper::start(self, chain, None);
        shipper.restorable().await?;
        info!(
            chain = shipper.chain,
            "the continuous backup has a new base copy"
        );
        Ok(shipper)
    }

    /// Applies the retention and checks the storage, and returns the successor of the chain `name` when it is due.
    /// Fails if that chain must not be continued.
    async fn renew(
        self: &Arc<Self>,
        lineage: &[String],
        owner: &str,
        name: &str,
    ) -> Result<Shipper> {
        let current = Current { name, since: now() };
        let age = now() - name.parse().unwrap_or(0);
        let age = Duration::from_millis(age.try_into().unwrap_or(0));
        let interval = BASE_INTERVAL.min(self.place.access.config.retention);
        let mut due = Instant::now() + interval.saturating_sub(age);
        let mut failure = None;
        loop {
            let mut delay = self.check_interval;
            let mut error = failure.clone();
            match self.check(lineage, Some(current)).await {
                Ok(Verdict::End(fault)) => return Err(other(fault)),
                Ok(Verdict::Renew) if failure.is_none() => due = Instant::now(),
                Ok(_) => {}
                Err(cause) => {
                    delay = delay.min(CHECK_RETRY_INTERVAL);
                    error.get_or_insert(cause.to_string());
                }
            }
            self.maintenance_failure.send_replace(error);
            let _ = timeout_at(due.min(Instant::now() + delay), self.failed_drill()).await;
            if Instant::now() >= due {
                match self.begin(lineage, owner).await {
                    Ok(shipper) => return Ok(shipper),
                    Err(error) => failure = Some(error.to_string()),
                }
                due = Instant::now() + BASE_RETRY_INTERVAL;
            }
        }
    }

    /// Returns once a drill has failed on the log.
    async fn failed_drill(&self) {
        sleep(CHECK_INTERVAL_MIN).await;
        let mut changes = self.claims().changes();
        while self.claims().failed_moment().is_none() {
            let _ = pace::until_tick(pace::SAFETY_INTERVAL, changes.changed()).await;
        }
    }
}
