//! Scheduled backups, in a directory or in off-site storage: their schedule, report and findings.

mod adoptions;
mod cluster;
mod contents;
mod local;
mod omissions;
mod remote;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::outbound::retry::RetryPolicy;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::stores::databases::Databases;
use basic_agent_cluster::stores::redis::RedisNode;
use basic_agent_config::{BackupConfig, Config, Loaded};
use basic_agent_types::autopilot::{BackupFailure, BackupReport, BackupSchedule, KeptBackup};
use basic_agent_types::finding::{Finding, Kind};
use basic_directories::Directories;
use basic_membership::{AnnouncedState, Cluster};
use basic_rows::{Database, Position};
use basic_sync::backup::About;
use basic_sync::net::Handle;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, error, warn};

pub use cluster::ClusterBackups;
pub use contents::Contents;
pub use contents::FurtherDumps;
pub(crate) use contents::REDIS;
use contents::Snapshot;
use local::Local;
use remote::Remote;

use crate::continuous::Continuous;
use crate::generated_key;
use crate::place::{OWNER_INTERVAL, Place};
use crate::series::Series;
use crate::service::Node;
use crate::settings;
use crate::shared_files::SharedFiles;
use crate::storage::{Error, Location};

const RETRY: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_secs(10), Duration::from_secs(3600));
/// Other nodes' attempts do not clear this node's finding, so it looks at the storage again soon.
const REMOTE_RETRY_MAX: Duration = Duration::from_secs(300);
/// The first backup waits this long for the mirror. After that, protecting the data is more urgent.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(60);

/// This node's scheduled backups.
#[derive(Debug)]
pub struct Backups {
    destination: Destination,
    place: Arc<Place>,
    config: BackupConfig,
    about: About,
    replica: Handle,
    database: Option<Database>,
    databases: Databases,
    shared_files: SharedFiles,
    mirror: Option<Arc<dyn basic_agent_cluster::backups::archive::Keeper>>,
    records: Records,
    directories: Option<Directories>,
    /// The node's settings and secrets. Only an encrypted backup has them.
    settings: watch::Receiver<Loaded>,
    continuous: Option<Arc<Continuous>>,
    redis: RedisNode,
    is_witness: bool,
    history: watch::Sender<History>,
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
    /// A backup has prepared and claimed the place, so that the mirror can be stored there.
    is_prepared: bool,
    /// The date of the backup that was begun last, in whole seconds as in its name.
    begun: Option<Timestamp>,
    next: Option<Timestamp>,
    /// An older backup lacks an adopted path, so the next one is due.
    outdated_before: Option<Timestamp>,
    error: Option<String>,
    last_failure: Option<BackupFailure>,
    /// The backup after which expired ones could not be deleted, and the cause.
    unpruned: Option<(String, String)>,
}

impl Destination {
    fn local(config: &Config, node: &str) -> Option<Self> {
        Some(Self::Local(Arc::new(Local::new(config, node)?)))
    }

    fn remote(place: &Arc<Place>) -> Self {
        Self::Remote(Box::new(Remote::new(place.clone())))
    }
}

impl Backups {
    pub(crate) fn open(
        settings: &Config,
        place: Arc<Place>,
        node: &Node,
        continuous: Option<Arc<Continuous>>,
    ) -> Option<Arc<Self>> {
        let destination = match place.access.location {
            Location::Bucket(_) => Destination::remote(&place),
            Location::Directory(_) => Destination::local(settings, node.name())?,
        };
        Some(Arc::new(Self {
            destination,
            place,
            config: settings.backup.clone(),
            about: About {
                cluster: settings.node.cluster.to_string(),
                node: node.name().to_owned(),
                agent: basic_os::version::current().to_owned(),
                collections: None,
            },
            replica: node.replica.clone(),
            database: node.database.clone(),
            databases: node.databases.clone(),
            shared_files: SharedFiles::new(settings, node),
            mirror: node.mirror.clone(),
            records: node.records.clone(),
            directories: node.directories.clone(),
            settings: node.reloader.loaded(),
            continuous,
            redis: node.redis.clone(),
            is_witness: settings.node.is_witness(),
            history: watch::Sender::default(),
        }))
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
        let next = history.next.filter(|next| *next > Timestamp::now());
        BackupReport {
            directory: self.destination.to_string(),
            interval_ms: self
                .config
                .interval
                .as_millis()
                .try_into()
                .unwrap_or(u64::MAX),
            keep: self.config.keep,
            encrypted: self.config.key_file.is_some(),
            next: next.map(|next| format!("{next:.0}")),
            last_success: history.files.first().map(|kept| kept.file.taken.clone()),
            last_failure: history.last_failure.clone(),
            error: history.error.clone(),
            files: history.files.clone(),
            restorable: self.continuous.as_ref().map(|it| it.restorable()),
        }
    }

    /// Takes the scheduled backups and runs the continuous one, for as long as the agent runs.
    pub(crate) async fn run(self: Arc<Self>, cluster: Cluster) {
        let scheduled = async {
            tokio::select! {
                () = self.follow_schedule(&cluster) => {}
                never = self.place.observe() => match never {},
                () = self.keep_settings(&self.place, &cluster) => {}
                never = self.keep_mirror(&self.place, &cluster) => match never {},
            }
        };
        match self.continuous.clone() {
            Some(continuous) => {
                tokio::join!(scheduled, continuous.run());
            }
            None => scheduled.await,
        }
    }

    pub(crate) fn continuous(&self) -> Option<&Arc<Continuous>> {
        self.continuous.as_ref()
    }

    pub(crate) fn place(&self) -> &Arc<Place> {
        &self.place
    }

    /// Stores the settings and the shared files when they change. With a continuous backup, the writer does that.
    async fn keep_settings(&self, place: &Place, cluster: &Cluster) {
        let Some(settings) = self.secret_settings().filter(|_| self.continuous.is_none()) else {
            return pending().await;
        };
        // The first backup has them, and prepares the place.
        let mut history = self.history.subscribe();
        let _ = history.wait_for(|it| !it.files.is_empty()).await.is_ok();
        wait_active(cluster).await;
        let series = Series::Node(&self.about.node);
        // The backups report the same causes.
        let report = |error: Option<String>| debug!(error, "attempted to store the settings");
        let files = self
            .shared_files
            .keep(place, series, |error: Option<String>| {
                debug!(error, "attempted to store the shared files");
            });
        tokio::select! {
            never = settings::keep(place, series, settings.clone(), report) => match never {},
            never = files => match never {},
        }
    }

    async fn keep_mirror(&self, place: &Place, cluster: &Cluster) -> ! {
        let mut history = self.history.subscribe();
        let is_usable = |it: &History| it.is_prepared || !it.files.is_empty();
        let _ = history.wait_for(is_usable).await.is_ok();
        wait_active(cluster).await;
        crate::mirror::keep(place, Series::Node(&self.about.node), self.own_mirror()).await
    }

    /// Lets the mirror go first, so that an empty host can recover from the first backup as soon as that is listed.
    async fn await_mirror(&self) {
        self.history
            .send_modify(|history| history.is_prepared = true);
        let is_first = self.history.borrow().files.is_empty();
        if let Some(mirror) = self.own_mirror().filter(|_| is_first)
            && timeout(MIRROR_TIMEOUT, mirror.first_attempt())
                .await
                .is_err()
        {
            warn!("the first backup is taken before the mirror's code and settings are stored");
        }
    }

    /// The mirror, if this node stores it. With a continuous backup, the writer does that.
    fn own_mirror(&self) -> Option<&Arc<dyn basic_agent_cluster::backups::archive::Keeper>> {
        let is_own = self.secret_settings().is_some() && self.continuous.is_none();
        self.mirror.as_ref().filter(|_| is_own)
    }

    /// The settings hold secrets, so they are stored only encrypted.
    fn secret_settings(&self) -> Option<&watch::Receiver<Loaded>> {
        let is_allowed = self.config.key_file.is_some() && !self.is_witness;
        is_allowed.then_some(&self.settings)
    }

    async fn follow_schedule(self: &Arc<Self>, cluster: &Cluster) {
        let mut changes = self.place.changes();
        // The continuous backup has an adopted path within seconds.
        let directories = self
            .directories
            .as_ref()
            .filter(|_| self.continuous.is_none());
        let mut adoptions = adoptions::Adoptions::of(directories);
        let mut key = self.key().await;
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
            // A recovery needs an encrypted backup, because only that has the settings.
            let age = age.filter(|_| !local.lacks_encrypted());
            delay = age.map_or(delay, |age| interval.saturating_sub(age));
            backoff_max = interval;
        }
        loop {
            if failures > 0 || !self.is_offsite() {
                let next = Timestamp::now().checked_add(delay).ok();
                self.history.send_modify(|history| history.next = next);
            }
            let due = Instant::now() + delay;
            let waiting = async {
                while timeout_at(due, changed(&mut changes)).await.is_ok() {
                    // Looking at a bucket costs little. In a directory, a new key opens only a new backup.
                    if self.is_offsite() || failures > 0 || self.key().await != key {
                        break;
                    }
                }
            };
            tokio::select! {
                () = waiting => {}
                adopted = adoptions.next() => {
                    self.history.send_modify(|history| history.outdated_before = Some(adopted));
                }
            }
            wait_active(cluster).await;
            key = self.key().await;
            let outcome = match &self.destination {
                Destination::Local(local) => {
                    let taken = self.take(local).await;
                    self.refresh(local).await;
                    taken.map(|()| interval)
                }
                Destination::Remote(remote) => self.attend(remote, cluster).await,
            };
            let is_copy = matches!(outcome, Err(Error::Copied));
            let outcome = outcome.map_err(|error| error.to_string());
            (failures, delay) = match &outcome {
                Ok(delay) => (0, *delay),
                Err(error) => {
                    error!(error, directory = %self.destination, "the scheduled backup failed");
                    // `backup release` must take effect soon.
                    let limit = if is_copy { OWNER_INTERVAL } else { backoff_max };
                    (failures + 1, RETRY.backoff(failures + 1).min(limit))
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

    async fn key(&self) -> Option<blake3::Hash> {
        self.place.access.secrets().await.key
    }

    pub(crate) fn is_offsite(&self) -> bool {
        matches!(self.destination, Destination::Remote(_))
    }

    pub(crate) fn is_listed(&self) -> bool {
        self.history.borrow().is_listed
    }

    pub(crate) fn begun(&self) -> Option<Timestamp> {
        self.history.borrow().begun
    }

    fn note_begun(&self, taken: Timestamp) {
        let taken = Timestamp::from_second(taken.as_second()).ok();
        self.history.send_modify(|history| history.begun = taken);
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

    async fn take(self: &Arc<Self>, local: &Arc<Local>) -> Result<(), Error> {
        let prepared = Arc::clone(local);
        let preparing = spawn_blocking(move || prepared.prepare_directory());
        preparing.await.map_err(io::Error::from)??;
        self.place.add_members(&self.place.enter().await?).await?;
        self.await_mirror().await;
        let (position, contents) = self.dump().await?;
        let this = Arc::clone(self);
        let local = Arc::clone(local);
        let storing = spawn_blocking(move || {
            local.store(contents()?, position, |taken| this.note_begun(taken))
        });
        Ok(storing.await.map_err(io::Error::from)??)
    }

    async fn snapshot(&self) -> Snapshot {
        Some(self.redis.store()?.snapshot().await)
    }

    /// Dumps the databases and Redis. Returns the history to which the rows belong, and a blocking function that adds
    /// the other parts.
    async fn dump(
        self: &Arc<Self>,
    ) -> io::Result<(
        Position,
        impl FnOnce() -> io::Result<Contents> + Send + use<>,
    )> {
        let mut rows = None;
        let mut position = Position::default();
        if let Some(database) = &self.database {
            rows = Some(database.backup().await.map_err(io::Error::other)?);
            position = database.position().unwrap_or_default();
        }
        let redis = self.snapshot().await;
        let further = FurtherDumps::take(&self.databases).await;
        let this = Arc::clone(self);
        let contents = move || Ok(this.contents(rows, redis)?.with_databases(further));
        Ok((position, contents))
    }

    /// Opens the parts of a backup. This blocks.
    fn contents(&self, rows: Option<basic_rows::Backup>, redis: Snapshot) -> io::Result<Contents> {
        let documents = (self.replica.backup(self.about.clone())).map_err(io::Error::other)?;
        let files = self.directories.as_ref().map(Directories::archive);
        let mut contents =
            Contents::new(documents, rows, files.transpose()?, self.is_witness).with_redis(redis);
        if let Some(loaded) = self.secret_settings().map(|it| it.borrow().clone()) {
            contents.add_settings(&loaded);
        }
        contents.name_unreplicated(&self.records);
        Ok(contents)
    }
}

pub(crate) async fn wait_active(cluster: &Cluster) {
    while cluster.metadata().announced != AnnouncedState::Active {
        sleep(Duration::from_secs(1)).await;
    }
}

async fn changed(changes: &mut watch::Receiver<()>) {
    if changes.changed().await.is_err() {
        pending::<()>().await;
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(local) => local.directory.display().fmt(f),
            Self::Remote(remote) => remote.place.access.location.fmt(f),
        }
    }
}

impl Monitored for Backups {
    fn findings(&self) -> Vec<Finding> {
        let of_place = self.place.finding();
        let of_place = of_place.map(|finding| finding.about(&self.about.node));
        if self.place.is_refused() {
            return Vec::from_iter(of_place);
        }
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
        let incomplete = self.incomplete(&history.files);
        let unpruned = history.unpruned.iter().map(|(_, error)| {
            Finding::warning(Kind::BackupsNotPruned, "expired backups are not deleted")
                .about(&self.about.node)
                .subject("retention")
                .cause(error)
                .next("allow deleting in the storage, or delete the backup that is corrupt from its folder backups/")
        });
        let continuous = self.continuous.iter().flat_map(|it| it.findings());
        let key = self.config.key_file.as_ref();
        let unsaved = key
            .filter(|_| !history.files.is_empty())
            .and_then(|file| generated_key::finding(file, &self.records));
        failed
            .chain(unsaved.map(|finding| finding.about(&self.about.node)))
            .chain(incomplete)
            .chain(unpruned)
            .chain(continuous)
            .chain(of_place)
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
