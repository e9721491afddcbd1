//! Continuous backup: the writer ships base copies and the changes after them, so that any second can be restored.
//!
//! ```text
//! chains/CHAIN      the id of the cluster. A chain is a base copy and its log, and needs no other chain
//! log/CHAIN/PIECE   a compressed part of the chain's stream. Its name links it to its predecessor
//! failed/CHAIN      the chain has failed a drill or lacks chunks, so it is not listed as restorable
//! uses/, redis/     see crate::storage::chunks, and `redis`
//! databases/NAME/   the same folders for each further database server, whose writer ships its log alone
//! ```
//!
//! Order never depends on a clock: the names of chains grow, and so do the numbers of a chain's pieces.
//!
//! The stream is frames: a kind (1 byte), a length (4, big-endian) and the content. Those of the database and of the
//! files each join into a stream of their own. About once a second a mark follows, at which both can be cut.
//!
//! - `pieces`: the names of pieces, and the spans of time that they cover. No IO.
//! - `chains`: the chains in the storage.
//! - `claims`: what the writers have published about them.
//! - `capture`, `shipper`: produce one chain's pieces, and upload them.
//! - `files`, `uploader`: store the changed files beside the log, in chunks.
//! - `redis`: stores snapshots of Redis.
//! - `flush`: stores the rest before a planned stop or a handover.
//! - `schedule`, `upkeep`: continue and begin chains; check and delete them.
//! - `fetch`, `follow`: download a chain up to a moment, and as it grows.

mod capture;
mod chains;
mod claims;
mod fetch;
mod files;
mod flush;
mod follow;
mod pieces;
mod redis;
mod schedule;
mod shipper;
mod upkeep;
mod uploader;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use basic_agent_cluster::records::Records;
use basic_agent_config::{Config, Loaded};
use basic_agent_types::autopilot::RestorableSpan;
use basic_agent_types::finding::{Finding, Kind};
use basic_database::Primary;
use basic_directories::Directories;
use basic_redis::Redis;
use jiff::Timestamp;
use tokio::sync::watch;

use crate::place::Place;
use crate::service::Node;
use crate::shared_files::SharedFiles;
pub use crate::storage::{Location, Storage};
pub(crate) use capture::IDLE_INTERVAL;
pub(crate) use chains::Newest;
pub(crate) use claims::Claims;
pub use fetch::Fetched;
pub(crate) use fetch::Run;
pub use flush::Occasion;
pub(crate) use follow::Position;
use pieces::Span;

/// The first scheduled backup waits at most this long for the files, because a standby cannot see the writer fail.
const FIRST_FILES_MAX: Duration = Duration::from_secs(600);
/// A part beside the log is reported once it has been behind for this long.
const LAG_MAX: Duration = Duration::from_secs(30);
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
    place: Arc<Place>,
    check_interval: Duration,
    primary: Primary,
    /// The name of the further database whose log this is. `None` for `[database]`, with which all else is stored.
    database: Option<String>,
    /// The logs of the further databases, which this one runs and reports on.
    further: Vec<Arc<Self>>,
    /// What replicates the SQLite files beside a server. Their pages are part of that server's stream.
    sqlite_files: Option<Primary>,
    directories: Option<Directories>,
    records: Records,
    has_redis: bool,
    redis: Option<Redis>,
    /// `None` unless they may be stored.
    settings: Option<watch::Receiver<Loaded>>,
    /// `None` for a further database.
    shared_files: Option<SharedFiles>,
    mirror: Option<Arc<dyn basic_agent_cluster::backups::archive::Keeper>>,
    started: Instant,
    /// A random id of this object. With `started`, it orders the marks of two chains that overlap.
    run: u64,
    /// What can be restored, oldest first. Current only on the writer.
    spans: watch::Sender<Vec<Span>>,
    /// The stored log has all that was acknowledged before this time. On a busy host, its last mark is seconds later.
    complete_at: watch::Sender<Option<i64>>,
    /// The marks that were stored since the storage was last listed.
    unlisted: watch::Sender<Vec<Span>>,
    /// The chains whose marks do not count.
    withdrawn: watch::Sender<Vec<String>>,
    flush_request: watch::Sender<flush::Request>,
    /// The serial of the last request that a stored piece has answered.
    flushed: watch::Sender<u64>,
    /// Two snapshots at once would take the same number.
    storing_redis: tokio::sync::Mutex<()>,
    /// The parts beside the log that are behind.
    lags: watch::Sender<BTreeMap<Part, Lag>>,
    /// Another cluster with the same id and the same hosts' fingerprints stores a log.
    has_twin: AtomicBool,
    /// Why the log is not shipped, and since when.
    failure: watch::Sender<Option<(String, Instant)>>,
    /// Why the chains were not checked, begun or deleted, while the log is shipped.
    maintenance_failure: watch::Sender<Option<String>>,
}

/// What the writer stores beside the log, without delaying it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Files,
    Redis,
    Settings,
    SharedFiles,
}

#[derive(Clone, Debug)]
struct Lag {
    since: Instant,
    cause: String,
}

impl Continuous {
    /// `None` without `[backup] continuous`.
    pub(crate) fn open(settings: &Config, place: &Arc<Place>, node: &Node) -> Option<Arc<Self>> {
        let offsite = &settings.offsite;
        let primary = node.primary.clone().filter(|_| offsite.continuous)?;
        let records = node.records.clone();
        let further = node.databases.iter().map(|(name, server)| {
            let primary = server.primary.clone();
            Arc::new(Self {
                database: Some(name.to_owned()),
                ..Self::at(
                    settings,
                    place.clone(),
                    node.name(),
                    primary,
                    records.clone(),
                )
            })
        });
        Some(Arc::new(Self {
            further: further.collect(),
            sqlite_files: (node.databases.sqlite_files()).map(|files| files.pages().clone()),
            directories: node.directories.clone(),
            has_redis: settings.redis.is_some(),
            redis: node.redis.store().cloned(),
            settings: offsite.key_file.as_ref().map(|_| node.reloader.loaded()),
            shared_files: Some(SharedFiles::new(settings, node)),
            mirror: node.mirror.clone(),
            ..Self::at(settings, place.clone(), node.name(), primary, records)
        }))
    }

    fn at(
        config: &Config,
        place: Arc<Place>,
        node: &str,
        primary: Primary,
        records: Records,
    ) -> Self {
        Self {
            node: node.to_owned(),
            place,
            check_interval: config.backup.interval.min(CHECK_INTERVAL),
            primary,
            database: None,
            further: Vec::new(),
            sqlite_files: None,
            directories: None,
            records,
            has_redis: false,
            redis: None,
            settings: None,
            shared_files: None,
            mirror: None,
            started: Instant::now(),
            run: getrandom::u64().unwrap_or_default(),
            spans: watch::Sender::default(),
            complete_at: watch::Sender::default(),
            unlisted: watch::Sender::default(),
            withdrawn: watch::Sender::default(),
            flush_request: watch::Sender::default(),
            flushed: watch::Sender::default(),
            storing_redis: tokio::sync::Mutex::default(),
            lags: watch::Sender::default(),
            has_twin: false.into(),
            failure: watch::Sender::default(),
            maintenance_failure: watch::Sender::default(),
        }
    }

    /// The spans of time to which every database can be restored, oldest first, as the writers have last published them.
    pub(crate) fn restorable(&self) -> Vec<RestorableSpan> {
        let further = self.further.iter().map(|log| log.own_spans());
        let spans = further.fold(self.own_spans(), |all, own| pieces::intersect(&all, &own));
        pieces::describe(&spans)
    }

    fn own_spans(&self) -> Vec<Span> {
        match self.has_moved() {
            true => Vec::new(),
            false => self.claims().claimed(),
        }
    }

    fn claims(&self) -> Claims<'_> {
        Claims::new(&self.records, self.database.as_deref())
    }

    /// The part of the storage that has this log.
    async fn storage(&self) -> crate::storage::Result<Storage> {
        let whole = self.place.access.open().await?;
        Ok(whole.of_database(self.database.as_deref()))
    }

    /// Whether the first base copy may be uploading all files. A scheduled backup that waits for it uploads none again.
    pub(crate) fn is_storing_files(&self) -> bool {
        let failure = self.failure.borrow().clone();
        self.directories.is_some()
            && self.started.elapsed() < FIRST_FILES_MAX
            && failure.is_none_or(|(_, since)| since.elapsed() < FAILURE_DELAY)
            && self.own_spans().is_empty()
    }

    /// Whether the published spans are those of another bucket or prefix. A directory's path may differ between nodes.
    fn has_moved(&self) -> bool {
        let own = self.place.access.location.to_string();
        let published = self.claims().place();
        published.is_some_and(|it| it != own && [&it, &own].iter().any(|it| it.starts_with("s3:")))
    }

    /// Notes why a part is behind, or that it is not.
    fn note_lag(&self, part: Part, cause: Option<String>) {
        self.lags.send_modify(|lags| {
            let since = lags.remove(&part).map_or_else(Instant::now, |it| it.since);
            lags.extend(cause.map(|cause| (part, Lag { since, cause })));
        });
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.log_finding());
        for (part, lag) in self.lags.borrow().iter() {
            if lag.since.elapsed() >= LAG_MAX && self.failure.borrow().is_none() {
                findings.push(part.finding(lag));
            }
        }
        if self.has_twin.load(Ordering::Relaxed) {
            let place = &self.place.access.location;
            let fact = format!("an exact copy of this cluster also stores its backups in {place}");
            let finding = Finding::error(Kind::BackupHostCopied, fact)
                .cause("two writers store a log there, so a restore may return the other's data")
                .next("stop the copy, or give it its own place with `basic-agent backup setup`");
            findings.push(finding.subject("twin"));
        }
        let own = findings.into_iter().map(|it| it.about(&self.node));
        own.chain(self.further.iter().flat_map(|log| log.findings()))
            .collect()
    }

    fn log_finding(&self) -> Option<Finding> {
        let newest = self.claims().newest_moment();
        let subject = match &self.database {
            Some(name) => format!("continuous.{name}"),
            None => "continuous".to_owned(),
        };
        // The dashboard translates whole sentences, so each one stands in one piece.
        let named = |fact: &str| match &self.database {
            Some(name) => format!("{fact} for the database {name}"),
            None => fact.to_owned(),
        };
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
                let fact = named(&format!("the continuous backup to {} failed", self.place.access.location));
                (Finding::error(Kind::ContinuousBackupFailed, fact).cause(error))
                    .next("remove the cause; the agent retries automatically")
            }
            _ if is_late => Finding::warning(Kind::ContinuousBackupBehind, named("the continuous backup is behind"))
                .cause("the writer is taking a base copy, has slow or failing storage, or lacks [backup] continuous")
                .next("see `basic-agent status` on the writer"),
            (None, Some(error)) => {
                let fact = named("the continuous backup cannot check, replace or delete its base copies");
                (Finding::warning(Kind::BaseCopyFailed, fact).cause(error))
                    .next("remove the cause; until then the stored log grows")
            }
            (None, None) => return None,
        };
        Some(finding.subject(subject).evidence(evidence))
    }
}

impl Part {
    fn finding(self, lag: &Lag) -> Finding {
        let name = match self {
            Self::Files => "the files",
            Self::Redis => "Redis",
            Self::Settings => "the settings",
            Self::SharedFiles => "the shared files",
        };
        let fact = format!("the continuous backup of {name} is behind the database's");
        Finding::warning(Kind::ContinuousBackupPartial, fact)
            .subject(format!("{self:?}").to_lowercase())
            .cause(&lag.cause)
            .evidence(format!("for {} s", lag.since.elapsed().as_secs()))
            .next("remove the cause, or wait for the upload; the agent retries automatically")
    }
}

/// The time in milliseconds since 1970.
fn now() -> i64 {
    Timestamp::now().as_millisecond()
}

fn other(error: impl fmt::Display) -> crate::storage::Error {
    std::io::Error::other(error.to_string()).into()
}
