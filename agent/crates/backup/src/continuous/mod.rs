//! Continuous backup: the writer ships base copies and the changes after them, so that any second can be restored.
//!
//! ```text
//! chains/CHAIN      the id of the cluster. A chain is a base copy and its log, and needs no other chain
//! log/CHAIN/PIECE   a compressed part of the chain's stream. Its name links it to its predecessor
//! ```
//!
//! The stream is frames: a kind (1 byte), a length (4, big-endian) and the content. Those of the database and of the
//! files each join into a stream of their own. About once a second a mark follows, at which both can be cut.
//!
//! - `pieces`: the names of pieces, and the spans of time that they cover. No IO.
//! - `chains`: the chains in the storage.
//! - `capture`, `shipper`: produce one chain's pieces, and upload them.
//! - `schedule`: continues, begins and deletes chains.
//! - `fetch`: downloads a chain up to a moment.

mod capture;
mod chains;
mod fetch;
mod pieces;
mod schedule;
mod shipper;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use basic_agent_api_types::autopilot::RestorableSpan;
use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_config::{Config, OffsiteConfig};
use basic_agent_control::records::{Records, Table};
use basic_directories::Directories;
use basic_primary::Primary;
use jiff::Timestamp;
use tokio::sync::watch;

pub use crate::storage::{Location, Storage};
pub use fetch::Fetched;
use pieces::Span;

/// The table's only key is [`SPANS`].
const STATE: Table = Table::new("agent.state.continuous-backup");
const SPANS: &str = "spans";
/// A failure is reported once it has lasted this long. Shorter ones are part of every start and change of writer.
const FAILURE_DELAY: Duration = Duration::from_secs(5);
/// Every node reports that the newest restorable moment is older than this.
const AGE_MAX: Duration = Duration::from_secs(60);
/// How often the writer lists the storage to notice lost objects, unless `[backup] interval` is shorter.
const CHECK_INTERVAL: Duration = Duration::from_secs(900);

/// This node's part in the continuous backup.
#[derive(Debug)]
pub struct Continuous {
    node: String,
    location: Location,
    config: OffsiteConfig,
    check_interval: Duration,
    primary: Primary,
    directories: Option<Directories>,
    records: Records,
    /// The released [`Continuous::omit_redis`] sets it late.
    has_redis: AtomicBool,
    started: Instant,
    /// What can be restored, oldest first. Current only on the writer.
    spans: watch::Sender<Vec<Span>>,
    /// Why the log is not shipped, and since when.
    failure: watch::Sender<Option<(String, Instant)>>,
    /// Why the chains were not checked, begun or deleted, while the log is shipped.
    maintenance_failure: watch::Sender<Option<String>>,
}

impl Continuous {
    /// Makes a restore say that it lacks Redis.
    pub fn omit_redis(&self) {
        self.has_redis.store(true, Ordering::Relaxed);
    }

    /// `None` without `[backup] continuous`.
    pub fn new(
        (config, offsite): (&Config, &OffsiteConfig),
        node: &str,
        (primary, directories): (Primary, Option<Directories>),
        records: Records,
    ) -> Option<Arc<Self>> {
        Self::with_redis(config, offsite, node, primary, directories, records, false)
    }

    /// Like [`Continuous::new`]. With `has_redis`, a restore says that it lacks Redis.
    #[doc(hidden)]
    pub fn with_redis(
        config: &Config,
        offsite: &OffsiteConfig,
        node: &str,
        primary: Primary,
        directories: Option<Directories>,
        records: Records,
        has_redis: bool,
    ) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            node: node.to_owned(),
            location: Location::of(config, offsite).filter(|_| offsite.continuous)?,
            config: offsite.clone(),
            check_interval: config.backup.interval.min(CHECK_INTERVAL),
            primary,
            directories,
            records,
            has_redis: has_redis.into(),
            started: Instant::now(),
            spans: watch::Sender::default(),
            failure: watch::Sender::default(),
            maintenance_failure: watch::Sender::default(),
        }))
    }

    /// The spans of time that can be restored, oldest first, as the writer has last published them.
    pub(crate) fn restorable(&self) -> Vec<RestorableSpan> {
        pieces::describe(&published(&self.records))
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let newest = newest_moment(&self.records);
        let evidence = match newest {
            Some(newest) => format!("the newest restorable moment is {newest:.0}"),
            None => "no moment can be restored yet".to_owned(),
        };
        let is_late = self.started.elapsed() > AGE_MAX
            && newest.is_none_or(|newest| newest + AGE_MAX < Timestamp::now());
        let failure = self.failure.borrow().clone();
        let failure = failure.filter(|(_, since)| since.elapsed() >= FAILURE_DELAY);
        let finding = match (failure, self.maintenance_failure.borrow().clone()) {
            (Some((error, _)), _) => {
                let fact = format!("the continuous backup to {} failed", self.location);
                (Finding::error(Kind::ContinuousBackupFailed, fact).cause(error))
                    .next("remove the cause; the agent retries automatically")
            }
            _ if is_late => Finding::warning(Kind::ContinuousBackupBehind, "the continuous backup is behind")
                .cause("the writer is taking a base copy, has slow or failing storage, or lacks [backup] continuous")
                .next("see `basic-agent status` on the writer"),
            (None, Some(error)) => {
                let fact = "the continuous backup cannot check, replace or delete its base copies";
                (Finding::warning(Kind::BaseCopyFailed, fact).cause(error))
                    .next("remove the cause; until then the stored log grows")
            }
            (None, None) => return Vec::new(),
        };
        let finding = finding.about(&self.node).subject("continuous");
        vec![finding.evidence(evidence)]
    }
}

/// The newest moment that the cluster's continuous backup can restore.
pub(crate) fn newest_moment(records: &Records) -> Option<Timestamp> {
    // A span from a clock that was far ahead must not hide that the backup has stopped.
    let limit = (Timestamp::now() + AGE_MAX).as_millisecond();
    let newest = (published(records).into_iter()).rfind(|span| span.from <= limit)?;
    Timestamp::from_millisecond(newest.until).ok()
}

fn published(records: &Records) -> Vec<Span> {
    let spans = records.get(STATE, SPANS);
    spans.ok().flatten().unwrap_or_default()
}

/// The time in milliseconds since 1970.
fn now() -> i64 {
    Timestamp::now().as_millisecond()
}

fn other(error: impl fmt::Display) -> crate::storage::Error {
    std::io::Error::other(error.to_string()).into()
}
