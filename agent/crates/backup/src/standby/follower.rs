//! Keeps a replay of the other site's continuous backup current, and promotes it. It blocks its thread.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek as _};
use std::time::SystemTime;
use std::time::{Duration, Instant};

use basic_agent_cluster::backups::archive::Follow;
use basic_agent_cluster::console::Unwatched;
use basic_agent_config::{Config, VERSION_FILE_NAME};
use basic_directories::{Directories, Mirror, ReplayedFiles, Selection};
use basic_os::atomic;
use jiff::Timestamp;
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::files::{Origin, StandbyFiles};
use super::replica::{Download, FurtherReplica, Replica};
use super::watchdog::watched;
use super::{Progress, Promotion, Refusal};
use crate::continuous::{IDLE_INTERVAL, Location, Storage};
use crate::mirror::StoredArchive;
use crate::restore::{Failure, Recovery, require_space};
use crate::storage;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Each look for a new base copy is one more request.
const CHAINS_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A failed replay is repeated from the base copy, which may be large.
const COPY_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How often the documents, the keys, the app's version and Redis's snapshot are downloaded. A promotion downloads them again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);
/// How often the site looks for a deployment or a changed shared file, which it downloads at once.
const VERSIONS_INTERVAL: Duration = Duration::from_secs(10);
/// A site that runs stores a piece within this time, even if it is idle.
const SILENCE: Duration = IDLE_INTERVAL.saturating_add(Duration::from_secs(3));
const FAILURES_NAMED: usize = 3;

pub(super) struct Follower {
    files: StandbyFiles,
    origin: Origin,
    /// The settings of the node after its promotion.
    settings: Config,
    progress: watch::Sender<Progress>,
    /// It is opened again after a failure, which reads new credentials.
    storage: Option<Storage>,
    mirror: Option<Mirror>,
    code: Box<dyn Follow>,
    /// When the code is next compared with the storage.
    code_due: Instant,
    replica: Option<Replica>,
    further: Vec<FurtherReplica>,
    listed_chains: Instant,
    refreshed: Option<Instant>,
    listed_versions: Instant,
    /// The newest stored settings and shared files before the last refresh.
    versions: Option<Vec<String>>,
    /// When the last successful refresh of this process began.
    downloaded: Option<Timestamp>,
    /// When the storage last had something new.
    changed: Instant,
}

impl Follower {
    pub(super) fn new(
        files: StandbyFiles,
        origin: Origin,
        settings: Config,
        directories: Option<Directories>,
        code: Box<dyn Follow>,
        progress: watch::Sender<Progress>,
    ) -> Self {
        Self {
            files,
            origin,
            further: FurtherReplica::all(&settings),
            settings,
            progress,
            storage: None,
            mirror: directories.map(Mirror::new),
            code,
            code_due: Instant::now(),
            replica: None,
            listed_chains: Instant::now(),
            refreshed: None,
            listed_versions: Instant::now(),
            versions: None,
            downloaded: None,
            changed: Instant::now(),
        }
    }

    /// Returns once the site is promoted.
    pub(super) async fn run(mut self, mut promotions: mpsc::Receiver<Promotion>) {
        loop {
            let lists_chains = self.listed_chains.elapsed() >= CHAINS_INTERVAL;
            let outcome = self.step(lists_chains).await;
            let delay = match outcome {
                Ok(_) => POLL_INTERVAL,
                Err(Failure::Replay(_)) => COPY_RETRY_INTERVAL,
                Err(_) => RETRY_INTERVAL,
            };
            // A refresh would fail too, and delay a promotion.
            let is_down = matches!(outcome, Err(Failure::Storage(storage::Error::Storage(_))));
            if !is_down && self.is_refresh_due().await {
                let error = self.refresh().await.err().map(|it| it.to_string());
                if error.is_some() {
                    warn!(error, "cannot download the other site's documents");
                }
                self.progress.send_modify(|it| it.refresh_error = error);
            }
            if !is_down
                && Instant::now() >= self.code_due
                && let Err(error) = self.follow_code().await
            {
                warn!(error, "cannot install the other site's code and settings");
            }
            let Ok(Some(request)) = timeout(delay, promotions.recv()).await else {
                continue;
            };
            // A client that has given up during a long download no longer expects it.
            if request.outcome.is_closed() {
                continue;
            }
            let outcome = self.promote(request.force).await;
            let is_promoted = outcome.is_ok();
            let _ = request.outcome.send(outcome);
            if is_promoted {
                drop(self);
                info!("this standby site is promoted; restarting as the cluster's first node");
                // A process can always signal itself.
                let _ = kill_process(getpid(), Signal::TERM);
                return;
            }
        }
    }

    /// Applies what is new in the storage, and reports the result. Returns whether there was anything.
    async fn step(&mut self, lists_chains: bool) -> Result<bool, Failure> {
        let outcome = self.catch_up_all(lists_chains).await;
        let error = match &outcome {
            Ok(_) => self.unwritten_files(),
            Err(failure) => Some(failure.to_string()),
        };
        if outcome.is_err() {
            self.storage = None;
        }
        let moment = self.moment();
        self.progress.send_modify(|progress| {
            if error.is_some() && error != progress.error {
                warn!(error, "this standby site cannot follow the backup");
            }
            progress.error = error;
            progress.is_copying = false;
            progress.has_all_stored = matches!(outcome, Ok(false));
            progress.moment = moment;
        });
        outcome
    }

    async fn catch_up(&mut self, lists_chains: bool) -> Result<bool, Failure> {
        let storage = self.storage()?;
        if lists_chains {
            self.listed_chains = Instant::now();
        }
        let position = self.replica.as_ref().map(|it| &it.position);
        let Some(run) = watched(&storage, storage.run_after(position, lists_chains)).await?? else {
            return Ok(false);
        };
        // The first look finds pieces of any age.
        let age = if self.replica.is_none() {
            run.age()
        } else {
            Duration::ZERO
        };
        self.changed = Instant::now()
            .checked_sub(age.min(SILENCE))
            .unwrap_or_else(Instant::now);
        self.progress.send_modify(|progress| {
            progress.has_all_stored = false;
            progress.is_copying = run.has_base();
        });
        let mut download = Download::of(&run, &storage, &self.settings, self.files.path()).await?;
        let omitted = std::mem::take(&mut download.omitted);
        let files = match download.files.take() {
            Some(raw) => self.download_files(&storage, raw).await?,
            None => None,
        };
        let replica = download.apply(&run, &mut self.replica).await?;
        if let Some(((selection, stream), mirror)) = files.zip(self.mirror.as_mut()) {
            mirror.apply(selection, BufReader::new(stream))?;
        }
        self.replica = Some(replica);
        self.progress
            .send_modify(|progress| progress.omitted = omitted);
        Ok(true)
    }

    /// Like [`Self::catch_up`], with the further databases. The failure of one log delays no other.
    async fn catch_up_all(&mut self, lists_chains: bool) -> Result<bool, Failure> {
        let mut outcome = self.catch_up(lists_chains).await;
        // The storage would fail for them too, and delay a promotion.
        if matches!(outcome, Err(Failure::Storage(storage::Error::Storage(_)))) {
            return outcome;
        }
        let storage = self.storage()?;
        for further in &mut self.further {
            let own = further
                .catch_up(&storage, lists_chains, self.files.path())
                .await;
            outcome = outcome.and_then(|has_news| Ok(own? || has_news));
        }
        outcome
    }

    /// The time up to which every database is applied.
    fn moment(&self) -> Option<Timestamp> {
        let further = self.further.iter().map(|further| &further.replica);
        let moments = further
            .chain([&self.replica])
            .map(|replica| Some(replica.as_ref()?.moment));
        moments.min().flatten()
    }

    /// Downloads the contents that the directories lack.
    async fn download_files(
        &self,
        storage: &Storage,
        raw: File,
    ) -> Result<Option<(Selection, File)>, Failure> {
        let Some(mirror) = &self.mirror else {
            return Ok(None);
        };
        let scratch = self.files.path();
        let mut selected = tempfile::tempfile_in(scratch)?;
        let selection = mirror.select(BufReader::new(raw), BufWriter::new(&selected))?;
        require_space(scratch, selection.bytes)?;
        selected.rewind()?;
        let stream = watched(storage, storage.expand_files(selected, scratch)).await??;
        Ok(Some((selection, stream)))
    }

    fn unwritten_files(&self) -> Option<String> {
        let failures = self.mirror.as_ref()?.failures();
        let count = failures.len();
        let named = Vec::from_iter(failures.take(FAILURES_NAMED)).join("; ");
        (count > 0)
            .then(|| format!("{count} files cannot be written, until the agent restarts: {named}"))
    }

    /// Installs the newest snapshot of the mirror, if the other site has one, and reports the result.
    async fn follow_code(&mut self) -> Result<(), String> {
        if !self.settings.mirror || !basic_os::systemd::is_service() {
            return Ok(());
        }
        let storage = self.storage().map_err(|failure| failure.to_string())?;
        let mut output = Unwatched;
        let archive = StoredArchive::of_writer(storage.clone());
        let following = self.code.follow(&archive, &self.settings, &mut output);
        let outcome = match watched(&storage, following).await {
            Ok(outcome) => outcome.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        self.code_due = Instant::now()
            + if outcome.is_ok() {
                VERSIONS_INTERVAL
            } else {
                COPY_RETRY_INTERVAL
            };
        self.progress.send_modify(|progress| {
            progress.code_error = outcome.clone().err();
            if let Ok(shortcomings) = &outcome {
                progress.shortcomings.clone_from(shortcomings);
            }
        });
        outcome.map(drop)
    }

    async fn is_refresh_due(&mut self) -> bool {
        let has_failed = self.progress.borrow().refresh_error.is_some();
        let interval = if has_failed {
            COPY_RETRY_INTERVAL
        } else {
            REFRESH_INTERVAL
        };
        let is_old = self.refreshed.is_none_or(|at| at.elapsed() >= interval);
        if !is_old && self.listed_versions.elapsed() < VERSIONS_INTERVAL {
            return false;
        }
        self.listed_versions = Instant::now();
        // A step reports a storage that fails.
        let listed = match self.storage() {
            Ok(storage) => watched(&storage, storage.newest_versions())
                .await
                .flatten()
                .ok(),
            Err(_) => None,
        };
        let has_changed = listed.is_some() && listed != self.versions;
        self.versions = listed.or(self.versions.take());
        is_old || has_changed
    }

    /// Downloads what the continuous backup lacks. Returns whether the other site has stopped cleanly.
    async fn refresh(&mut self) -> Result<bool, crate::Error> {
        self.refreshed = Some(Instant::now());
        let began = Timestamp::now();
        let location = self.location().map_err(crate::unusable)?;
        let storage = self.storage().map_err(crate::unusable)?;
        let mut output = Unwatched;
        let download = Recovery::newest(location, &self.settings.offsite, &mut output);
        let recovery = watched(&storage, download)
            .await
            .map_err(crate::unusable)??;
        self.files.keep(&recovery).map_err(crate::unusable)?;
        if let Some(version) = &recovery.choices.version {
            let path = self.settings.node.data_dir.join(VERSION_FILE_NAME);
            atomic::replace(&path, version.as_bytes()).map_err(crate::unusable)?;
        }
        let is_outdated = (self.origin.is_outdated(&recovery.choices)).map_err(crate::unusable)?;
        self.progress.send_modify(|it| it.is_outdated = is_outdated);
        self.downloaded = Some(began);
        Ok(recovery.has_clean_end)
    }

    async fn promote(&mut self, force: bool) -> Result<(), Refusal> {
        let unless_forced = |cause: String| {
            if force {
                warn!(cause, "promoting this standby site regardless");
                return Ok(());
            }
            let cause = cause.trim_end_matches("; nothing was changed").to_owned();
            let next = "remove the cause; or promote the state that `basic-agent status` shows, with --force";
            Err(Refusal { cause, next })
        };
        if let Err(failure) = self.step(true).await {
            unless_forced(failure.to_string())?;
        }
        self.unwritten_files().map_or(Ok(()), unless_forced)?;
        if self.replica.is_none() {
            return Err(failed("this site has no data yet"));
        }
        let lacking = self
            .further
            .iter()
            .filter(|further| further.replica.is_none());
        let lacking = Vec::from_iter(
            lacking.map(|further| format!("the database {}, which starts empty", further.name)),
        );
        if let Some(what) = lacking.first() {
            unless_forced(format!("this site has no data yet of {what}"))?;
        }
        let began = Instant::now();
        while !force && self.changed.elapsed() < SILENCE {
            sleep(POLL_INTERVAL).await;
            // The last pieces of a lost site may have been on their way.
            let is_late = began.elapsed() > 2 * POLL_INTERVAL;
            if self.step(true).await.map_err(failed)? && is_late {
                return Err(Refusal {
                    cause: "the other site still stores its log".to_owned(),
                    next: "stop its agents first, because both sites would accept writes; --force goes on regardless",
                });
            }
        }
        self.follow_code().await.or_else(unless_forced)?;
        let mut missed = None;
        let mut ended_cleanly = None;
        match self.refresh().await {
            // The end means nothing to a site that has failed to apply the log before it.
            Ok(is_clean) => {
                ended_cleanly = self.progress.borrow().error.is_none().then_some(is_clean);
            }
            Err(error) => {
                unless_forced(error.to_string())?;
                missed = Some(changes_since(self.downloaded));
            }
        }
        let storage = self.storage().map_err(failed)?;
        if let Err(error) = watched(&storage, storage.take_over()).await.flatten() {
            unless_forced(error.to_string())?;
        }
        let replica = self
            .replica
            .take()
            .ok_or_else(|| failed("this site has no data yet"))?;
        self.install(replica).await.map_err(failed)?;
        self.progress.send_modify(|it| {
            it.omitted.extend(missed.into_iter().chain(lacking));
            it.ended_cleanly = ended_cleanly;
        });
        Ok(())
    }

    async fn install(&mut self, mut replica: Replica) -> Result<(), Failure> {
        let replay = &mut replica.replay;
        replay
            .complete(&replica.end)
            .await
            .map_err(Failure::Replay)?;
        let mut further = Vec::from_iter(
            self.further
                .iter_mut()
                .filter_map(|further| further.replica.take()),
        );
        for own in &mut further {
            own.replay
                .complete(&own.end)
                .await
                .map_err(Failure::Replay)?;
        }
        let mut databases = replay.sqlite_files();
        let main = databases.remove("");
        let mut files = None;
        if !databases.is_empty() {
            files = Some(ReplayedFiles::read(
                io::empty(),
                databases,
                self.files.path(),
            )?);
        }
        let remainder = self.files.remainder();
        remainder.keep_data(main.as_deref(), files.as_ref())?;
        if replay.has_server() {
            replay.install().await.map_err(Failure::Replay)?;
        }
        for own in &mut further {
            own.replay.install().await.map_err(Failure::Replay)?;
        }
        let data_dir = &self.settings.node.data_dir;
        self.files
            .followed_generation()?
            .next(SystemTime::now())
            .write(data_dir)?;
        Ok(self.files.mark_promoted()?)
    }

    fn location(&self) -> io::Result<Location> {
        let place = &self.origin.place;
        if place.starts_with("s3://") {
            let url = crate::file::url(place).map_err(io::Error::other)?;
            Ok(Location::Bucket(url))
        } else {
            Ok(Location::Directory(place.into()))
        }
    }

    fn storage(&mut self) -> Result<Storage, Failure> {
        let storage = match self.storage.take() {
            Some(storage) => storage,
            None => Storage::open(&self.location()?, &self.settings.offsite)?,
        };
        Ok(self.storage.insert(storage).clone())
    }
}

/// What a promotion lacks if it cannot refresh. The database and the files may be much newer.
fn changes_since(downloaded: Option<Timestamp>) -> String {
    let time = downloaded.map_or_else(String::new, |time| format!(" at {time:.0}"));
    format!(
        "deployments, and changes to shared files, documents and Redis, since this site last downloaded them{time}; repeat any later `deploy` and `config set`"
    )
}

fn failed(cause: impl ToString) -> Refusal {
    Refusal {
        cause: cause.to_string(),
        next: "see `basic-agent status`, and repeat the command",
    }
}
