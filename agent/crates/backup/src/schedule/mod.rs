//! Scheduled backups, in a directory or in off-site storage: their schedule, report and findings.

mod cluster;
mod contents;
mod local;
mod remote;

use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use basic_agent_api_types::autopilot::{BackupFailure, BackupReport, BackupSchedule, KeptBackup};
use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_config::{BackupConfig, Config, Loaded, OffsiteConfig, Settings};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_agent_control::records::Records;
use basic_agent_http::retry::RetryPolicy;
use basic_agent_wiring::redis::RedisNode;
use basic_directories::Directories;
use basic_membership::{AnnouncedState, Cluster};
use basic_sql::{Database, Position};
use basic_sync::backup::About;
use basic_sync::net::Handle;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::error;

pub use cluster::ClusterBackups;
pub use contents::Contents;
pub(crate) use contents::REDIS;
use contents::Snapshot;
use local::Local;
use remote::Remote;
pub(crate) use remote::cluster_ids;

use crate::continuous::Continuous;

const RETRY: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_secs(10), Duration::from_secs(3600));
/// Other nodes' attempts do not clear this node's finding, so it looks at the storage again soon.
const REMOTE_RETRY_MAX: Duration = Duration::from_secs(300);

/// This node's scheduled backups.
#[derive(Debug)]
pub struct Backups {
    destination: Destination,
    config: BackupConfig,
    about: About,
    replica: Handle,
    database: Option<Database>,
    // The released setters, such as `include`, set the next four late.
    directories: OnceLock<Directories>,
    settings: OnceLock<watch::Receiver<Loaded>>,
    continuous: OnceLock<Arc<Continuous>>,
    redis: OnceLock<RedisNode>,
    is_witness: bool,
    history: watch::Sender<History>,
}

/// What the backups include besides the documents.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Included {
    pub database: Option<Database>,
    pub directories: Option<Directories>,
    pub redis: Option<RedisNode>,
    /// The node's settings and secrets. Only an encrypted backup has them.
    pub settings: Option<watch::Receiver<Loaded>>,
    /// It is only part of the reports and the findings.
    pub continuous: Option<Arc<Continuous>>,
}

#[derive(Debug)]
enum Destination {
    Local(Arc<Local>),
    Remote(Box<Remote>),
}

/// The state as of the latest attempt.
#[derive(Debug, Default)]
struct History {
    /// The backups, newest first.
    files: Vec<KeptBackup>,
    /// The storage has been listed. Until then, an empty `files` says nothing.
    is_listed: bool,
    next: Option<Timestamp>,
    error: Option<String>,
    last_failure: Option<BackupFailure>,
    /// The backup after which expired ones could not be deleted, and the cause.
    unpruned: Option<(String, String)>,
}

impl Destination {
    fn local(config: &Config, node: &str) -> Option<Self> {
        Some(Self::Local(Arc::new(Local::new(config, node)?)))
    }

    fn remote(offsite: &OffsiteConfig, records: Records) -> Option<Self> {
        Some(Self::Remote(Box::new(Remote {
            url: offsite.url.clone()?,
            config: offsite.clone(),
            records,
        })))
    }
}

impl Backups {
    /// `None` without `[backup] dir` or `url`.
    #[doc(hidden)]
    pub fn open(
        settings: &Settings,
        node: &str,
        replica: Handle,
        records: Records,
        included: Included,
    ) -> Option<Arc<Self>> {
        let destination = Destination::local(settings, node)
            .or_else(|| Destination::remote(&settings.offsite, records))?;
        Some(Self::to(destination, settings, node, replica, included))
    }

    /// `None` without `[backup] dir`.
    pub fn new(
        config: &Config,
        node: &str,
        replica: Handle,
        database: Option<Database>,
    ) -> Option<Arc<Self>> {
        let destination = Destination::local(config, node)?;
        let included = Included {
            database,
            ..Included::default()
        };
        Some(Self::to(destination, config, node, replica, included))
    }

    /// `None` without `[backup] url`.
    pub fn offsite(
        (config, offsite): (&Config, &OffsiteConfig),
        node: &str,
        (replica, records): (Handle, Records),
        database: Option<Database>,
    ) -> Option<Arc<Self>> {
        let destination = Destination::remote(offsite, records)?;
        let included = Included {
            database,
            ..Included::default()
        };
        Some(Self::to(destination, config, node, replica, included))
    }

    fn to(
        destination: Destination,
        config: &Config,
        node: &str,
        replica: Handle,
        included: Included,
    ) -> Arc<Self> {
        let Included {
            database,
            directories,
            redis,
            settings,
            continuous,
        } = included;
        Arc::new(Self {
            destination,
            config: config.backup.clone(),
            about: About {
                cluster: config.node.cluster.to_string(),
                node: node.to_owned(),
                agent: env!("CARGO_PKG_VERSION").to_owned(),
                collections: None,
            },
            replica,
            database,
            directories: directories.map(OnceLock::from).unwrap_or_default(),
            settings: settings.map(OnceLock::from).unwrap_or_default(),
            continuous: continuous.map(OnceLock::from).unwrap_or_default(),
            is_witness: config.node.is_witness(),
            redis: redis.map(OnceLock::from).unwrap_or_default(),
            history: watch::Sender::default(),
        })
    }

    /// Adds the replicated directories to the backups.
    pub fn include(&self, directories: Directories) {
        self.directories.get_or_init(|| directories);
    }

    /// Adds this node's settings and secrets to the backups, if those are encrypted.
    pub fn include_settings(&self, settings: watch::Receiver<Loaded>) {
        self.settings.get_or_init(|| settings);
    }

    /// Adds Redis to the backups, if the node has it.
    pub fn include_redis(&self, redis: RedisNode) {
        self.redis.get_or_init(|| redis);
    }

    /// Adds the continuous backup to the reports and the findings.
    pub fn report_on(&self, continuous: Arc<Continuous>) {
        self.continuous.get_or_init(|| continuous);
    }

    /// The files and the outcome as of the latest attempt.
    pub fn status(&self) -> BackupSchedule {
        let history = self.history.borrow();
        BackupSchedule {
            files: history.files.iter().map(|kept| kept.file.clone()).collect(),
            error: history.error.clone(),
        }
    }

    /// Like [`Self::status`], with the schedule and what each backup lacks.
    pub fn report(&self) -> BackupReport {
        let history = self.history.borrow();
        let mut report = BackupReport::default();
        report.directory = self.destination.to_string();
        report.interval_ms = self
            .config
            .interval
            .as_millis()
            .try_into()
            .unwrap_or(u64::MAX);
        report.keep = self.config.keep;
        report.encrypted = self.config.key_file.is_some();
        let next = history.next.filter(|next| *next > Timestamp::now());
        report.next = next.map(|next| format!("{next:.0}"));
        report.last_success = history.files.first().map(|kept| kept.file.taken.clone());
        report.last_failure = history.last_failure.clone();
        report.error = history.error.clone();
        report.files.clone_from(&history.files);
        report.restorable = self.continuous.get().map(|it| it.restorable());
        report
    }

    /// Takes backups for as long as the agent runs.
    pub async fn run(self: Arc<Self>, cluster: Cluster) {
        let interval = self.config.interval;
        let mut delay = Duration::ZERO;
        let mut failures = 0;
        let mut backoff_max = interval.min(REMOTE_RETRY_MAX);
        if let Destination::Local(local) = &self.destination {
            self.refresh(local).await;
            let age = self
                .newest()
                .map(|taken| Timestamp::now().duration_since(taken));
            let age = age.and_then(|age| Duration::try_from(age).ok());
            delay = age.map_or(delay, |age| interval.saturating_sub(age));
            backoff_max = interval;
        }
        loop {
            if failures > 0 || !self.is_offsite() {
                let next = Timestamp::now().checked_add(delay).ok();
                self.history.send_modify(|history| history.next = next);
            }
            sleep(delay).await;
            while cluster.metadata().announced != AnnouncedState::Active {
                sleep(Duration::from_secs(1)).await;
            }
            let outcome = match &self.destination {
                Destination::Local(local) => {
                    let taken = self.take(local).await;
                    self.refresh(local).await;
                    taken.map(|()| interval).map_err(|error| error.to_string())
                }
                Destination::Remote(remote) => {
                    (self.attend(remote, &cluster).await).map_err(|error| error.to_string())
                }
            };
            (failures, delay) = match &outcome {
                Ok(delay) => (0, *delay),
                Err(error) => {
                    error!(error, directory = %self.destination, "the scheduled backup failed");
                    (failures + 1, RETRY.backoff(failures + 1).min(backoff_max))
                }
            };
            self.history.send_modify(|history| {
                history.error = outcome.err();
                if let Some(error) = &history.error {
                    let failure = history.last_failure.get_or_insert_default();
                    failure.at = format!("{:.0}", Timestamp::now());
                    failure.error = error.clone();
                }
            });
        }
    }

    pub(crate) fn is_offsite(&self) -> bool {
        matches!(self.destination, Destination::Remote(_))
    }

    pub(crate) fn is_listed(&self) -> bool {
        self.history.borrow().is_listed
    }

    async fn refresh(&self, local: &Arc<Local>) {
        let local = Arc::clone(local);
        let files = spawn_blocking(move || local.kept())
            .await
            .unwrap_or_default();
        self.history
            .send_modify(|history| (history.files, history.is_listed) = (files, true));
    }

    fn newest(&self) -> Option<Timestamp> {
        self.history.borrow().files.first()?.file.taken.parse().ok()
    }

    async fn take(self: &Arc<Self>, local: &Arc<Local>) -> io::Result<()> {
        let (rows, position) = self.rows().await?;
        let this = Arc::clone(self);
        let local = Arc::clone(local);
        let redis = self.snapshot().await;
        spawn_blocking(move || local.store(this.contents(rows, redis)?, position)).await?
    }

    async fn snapshot(&self) -> Snapshot {
        Some(self.redis.get()?.store()?.snapshot().await)
    }

    /// The database's backup, and the history to which it belongs.
    async fn rows(&self) -> io::Result<(Option<basic_sql::Backup>, Position)> {
        let Some(database) = &self.database else {
            return Ok((None, Position::default()));
        };
        let rows = database.backup().await.map_err(io::Error::other)?;
        Ok((Some(rows), database.position().unwrap_or_default()))
    }

    /// Opens the parts of a backup. This blocks.
    fn contents(&self, rows: Option<basic_sql::Backup>, redis: Snapshot) -> io::Result<Contents> {
        let documents = (self.replica.backup(self.about.clone())).map_err(io::Error::other)?;
        let files = self.directories.get().map(Directories::archive);
        let mut contents =
            Contents::new(documents, rows, files.transpose()?, self.is_witness).with_redis(redis);
        // The settings hold secrets.
        let has_settings = self.config.key_file.is_some() && !self.is_witness;
        let settings = self.settings.get().filter(|_| has_settings);
        if let Some(loaded) = settings.map(|it| it.borrow().clone()) {
            contents.add_settings(&loaded);
        }
        Ok(contents)
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(local) => local.directory.display().fmt(f),
            Self::Remote(remote) => remote.url.fmt(f),
        }
    }
}

impl Monitored for Backups {
    fn exact_findings(&self) -> Vec<Finding> {
        let history = self.history.borrow();
        let failed = history.error.iter().map(|error| {
            Finding::error(
                Kind::BackupFailed,
                format!("the scheduled backup to {} failed", self.destination),
            )
            .about(&self.about.node)
            .cause(error)
            .evidence(format!("{} earlier backups remain", history.files.len()))
            .next("free up space or correct [backup]; the agent retries automatically")
        });
        let mut omissions = history
            .files
            .iter()
            .filter_map(|kept| kept.omitted.as_ref());
        let newest = omissions
            .next()
            .filter(|newest| omissions.any(|older| older.len() < newest.len()));
        let incomplete = newest.map(|omitted| {
            Finding::warning(
                Kind::BackupIncomplete,
                "the newest backup omits more than an earlier one",
            )
            .about(&self.about.node)
            .cause(omitted.join("; "))
            .next("remove the cause; until then the agent keeps the earlier backup")
        });
        let unpruned = history.unpruned.iter().map(|(_, error)| {
            Finding::warning(Kind::BackupsNotPruned, "expired backups are not deleted")
                .about(&self.about.node)
                .subject("retention")
                .cause(error)
                .next("allow deleting in the storage, or delete the backup that is corrupt from its folder backups/")
        });
        let continuous = self
            .continuous
            .get()
            .into_iter()
            .flat_map(|it| it.findings());
        failed
            .chain(incomplete)
            .chain(unpruned)
            .chain(continuous)
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let newest = self.newest().map(Timestamp::as_second);
        encoder.gauge_if_known(
            "backup_last_success_timestamp_seconds",
            "When the newest scheduled backup was taken.",
            newest,
        )?;
        encoder.flag(
            "backup_failing",
            "Whether the latest scheduled backup failed.",
            self.history.borrow().error.is_some(),
        )
    }
}
