//! Scheduled backups with retention.
//!
//! Every node with `[backup] dir` backs up its own replica. The schedule follows the names of the files,
//! `NODE-TIME.backup`, so it survives restarts. Old files are deleted only once a new one is durable, and only
//! those of the same data directory and database: an empty replacement must not delete the backups of the original.

mod contents;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use basic_agent_api_types::autopilot::{
    BackupFailure, BackupFile, BackupReport, BackupSchedule, KeptBackup,
};
use basic_agent_api_types::finding::{Code, Finding};
use basic_agent_config::{BackupConfig, Config, read_backup_key};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_agent_http::retry::RetryPolicy;
use basic_directories::Directories;
use basic_membership::replace::replace;
use basic_membership::{AnnouncedState, Cluster};
use basic_sql::{Database, Position};
use basic_sync::backup::{About, Reader, Sealer};
use basic_sync::net::Handle;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{error, info, warn};

pub use contents::Contents;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// In the data directory.
const SERIES_FILE: &str = "backups.json";
/// In the backup directory. It is missing below an empty mount point.
const MARKER_FILE: &str = ".basic-agent";
const RETRY: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_secs(10), Duration::from_secs(3600));

/// This node's scheduled backups.
#[derive(Debug)]
pub struct Backups {
    directory: PathBuf,
    series: PathBuf,
    config: BackupConfig,
    about: About,
    replica: Handle,
    database: Option<Database>,
    directories: OnceLock<Directories>,
    is_witness: bool,
    status: watch::Sender<BackupSchedule>,
    history: watch::Sender<History>,
}

/// What the directory does not show.
#[derive(Debug, Default)]
struct History {
    next: Option<Timestamp>,
    last_failure: Option<BackupFailure>,
    omitted: BTreeMap<String, Vec<String>>,
}

/// The backups that a new one supersedes.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Series {
    /// Identifies the history of their rows.
    position: Position,
    /// Newest first.
    names: Vec<String>,
    /// What each lacks, by name.
    omitted: BTreeMap<String, Vec<String>>,
    /// The directory in which the marker file was created.
    marked: Option<PathBuf>,
}

impl Backups {
    /// `None` without `[backup] dir`.
    pub fn new(
        config: &Config,
        node: &str,
        replica: Handle,
        database: Option<Database>,
    ) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            directory: config.backup.dir.clone()?,
            series: config.node.data_dir.join(SERIES_FILE),
            config: config.backup.clone(),
            about: About {
                cluster: config.node.cluster.to_string(),
                node: node.to_owned(),
                agent: env!("CARGO_PKG_VERSION").to_owned(),
                collections: None,
            },
            replica,
            database,
            directories: OnceLock::new(),
            is_witness: config.node.is_witness(),
            status: watch::Sender::default(),
            history: watch::Sender::default(),
        }))
    }

    /// Adds the replicated directories to the backups.
    pub fn include(&self, directories: Directories) {
        self.directories.get_or_init(|| directories);
    }

    /// The files and the outcome as of the latest attempt.
    pub fn status(&self) -> BackupSchedule {
        self.status.borrow().clone()
    }

    /// The same, with the schedule and what each backup lacks.
    pub fn report(&self) -> BackupReport {
        let (status, history) = (self.status(), self.history.borrow());
        let mut report = BackupReport::default();
        report.directory = self.directory.display().to_string();
        report.interval_ms = self
            .config
            .interval
            .as_millis()
            .try_into()
            .unwrap_or(u64::MAX);
        (report.keep, report.encrypted) = (self.config.keep, self.config.key_file.is_some());
        let next = history.next.filter(|next| *next > Timestamp::now());
        report.next = next.map(|next| format!("{next:.0}"));
        report.last_success = status.files.first().map(|file| file.taken.clone());
        (report.last_failure, report.error) = (history.last_failure.clone(), status.error);
        for file in status.files {
            let mut kept = KeptBackup::default();
            (kept.omitted, kept.file) = (history.omitted.get(&file.name).cloned(), file);
            report.files.push(kept);
        }
        report
    }

    /// Takes backups for as long as the agent runs.
    pub async fn run(self: Arc<Self>, cluster: Cluster) {
        let interval = self.config.interval;
        let mut delay = self
            .refresh(None)
            .await
            .map_or(Duration::ZERO, |age| interval.saturating_sub(age));
        let mut failures = 0;
        loop {
            let next = Timestamp::now().checked_add(delay).ok();
            self.history.send_modify(|history| history.next = next);
            sleep(delay).await;
            while cluster.metadata().announced != AnnouncedState::Active {
                sleep(Duration::from_secs(1)).await;
            }
            let error = self.take().await.err().map(|error| error.to_string());
            (failures, delay) = match &error {
                None => (0, interval),
                Some(error) => {
                    error!(error, directory = %self.directory.display(), "the scheduled backup failed");
                    (failures + 1, RETRY.backoff(failures + 1).min(interval))
                }
            };
            self.refresh(error).await;
        }
    }

    /// Updates the status, and returns the age of the newest backup.
    async fn refresh(self: &Arc<Self>, error: Option<String>) -> Option<Duration> {
        let this = Arc::clone(self);
        let (files, series) = spawn_blocking(move || (this.files(), this.stored_series()))
            .await
            .unwrap_or_default();
        self.history.send_modify(|history| {
            history.omitted = series.omitted;
            if let Some(error) = &error {
                let failure = history.last_failure.get_or_insert_default();
                (failure.at, failure.error) = (format!("{:.0}", Timestamp::now()), error.clone());
            }
        });
        self.status.send_replace(BackupSchedule { files, error });
        Timestamp::now()
            .duration_since(self.newest()?)
            .try_into()
            .ok()
    }

    fn newest(&self) -> Option<Timestamp> {
        self.status.borrow().files.first()?.taken.parse().ok()
    }

    async fn take(self: &Arc<Self>) -> io::Result<()> {
        let rows = match &self.database {
            Some(database) => Some(database.backup().await.map_err(io::Error::other)?),
            None => None,
        };
        let (this, position) = (
            Arc::clone(self),
            self.database.as_ref().and_then(Database::position),
        );
        spawn_blocking(move || this.store(rows, position.unwrap_or_default())).await?
    }

    fn store(&self, rows: Option<basic_sql::Backup>, position: Position) -> io::Result<()> {
        let series = self.stored_series();
        self.prepare_directory(&series)?;
        let name = self.name(Timestamp::now());
        let partial = format!("{}.backup.partial", self.about.node);
        // A crash may have left one.
        let _ = fs::remove_file(self.directory.join(&partial));
        let mut file = tempfile::Builder::new()
            .prefix(&partial)
            .rand_bytes(0)
            .tempfile_in(&self.directory)?;
        let omitted = self.write(file.as_file_mut(), rows)?;
        file.persist(self.directory.join(&name))?;
        File::open(&self.directory)?.sync_all()?;
        info!(name, "scheduled backup completed");
        if !omitted.is_empty() {
            warn!(name, ?omitted, "the scheduled backup omits some data");
        }
        self.rotate(series, (name, omitted), position)
    }

    /// Backups below an empty mount point would be lost with the host, unnoticed.
    fn prepare_directory(&self, series: &Series) -> io::Result<()> {
        let marker = self.directory.join(MARKER_FILE);
        if fs::exists(&marker)? {
            return Ok(());
        } else if series.marked.as_ref() == Some(&self.directory) {
            return Err(io::Error::other(format!(
                "the directory is unmounted or was replaced; mount it, or create the file {} to use it as it is",
                marker.display()
            )));
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        File::create(marker).map(drop)
    }

    fn stored_series(&self) -> Series {
        let json = fs::read(&self.series).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    fn rotate(
        &self,
        mut series: Series,
        (newest, omitted): (String, Vec<String>),
        position: Position,
    ) -> io::Result<()> {
        let is_continued = series.position.shares_lineage(&position);
        let is_superseded = |name: &String| is_continued && series.names.contains(name);
        let files: Vec<_> = self.files().into_iter().map(|file| file.name).collect();
        let older = files
            .iter()
            .filter(|name| **name != newest && is_superseded(name));
        let mut names = vec![newest.clone()];
        names.extend(older.cloned());
        series.omitted.retain(|name, _| files.contains(name));
        series.omitted.insert(newest, omitted);
        for expired in expire(&mut names, self.config.keep.into(), &series.omitted) {
            fs::remove_file(self.directory.join(expired))?;
        }
        (series.position, series.names) = (position, names);
        series.marked = Some(self.directory.clone());
        replace(&self.series, &serde_json::to_vec(&series)?)
    }

    /// Returns what the backup omits.
    fn write(&self, file: &mut File, rows: Option<basic_sql::Backup>) -> io::Result<Vec<String>> {
        let mut sealer = self.sealer()?;
        let documents = (self.replica.backup(self.about.clone())).map_err(io::Error::other)?;
        let files = self.directories.get().map(Directories::archive);
        let mut contents = Contents::new(documents, rows, files.transpose()?, self.is_witness);
        file.write_all(&sealer.header())?;
        // Reading the stream verifies it, and splits it into frames to encrypt.
        let mut reader = Reader::new(None);
        while let Some(bytes) = contents.next_bytes()? {
            reader.push(&bytes);
            while let Some(piece) = reader.next_piece().map_err(io::Error::other)? {
                let frame = sealer.frame(piece.frame.kind, piece.frame.packed());
                file.write_all(&frame.map_err(io::Error::other)?)?;
            }
        }
        reader.finish().map_err(io::Error::other)?;
        file.sync_all().map(|()| contents.omitted().to_vec())
    }

    fn sealer(&self) -> io::Result<Sealer> {
        let Some(path) = &self.config.key_file else {
            return Ok(Sealer::plain());
        };
        let key = read_backup_key(path).map_err(|fault| {
            io::Error::other(format!("the key file {} {fault}", path.display()))
        })?;
        Sealer::sealed(&key).map_err(io::Error::other)
    }

    fn name(&self, taken: Timestamp) -> String {
        format!("{}-{}.backup", self.about.node, taken.strftime(TIME_FORMAT))
    }

    /// The files that this node's schedule named, newest first.
    fn files(&self) -> Vec<BackupFile> {
        let entries = fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten();
        let own = entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let taken: Timestamp = name
                .strip_suffix(".backup")?
                .rsplit('-')
                .next()?
                .parse()
                .ok()?;
            let bytes = entry.metadata().ok()?.len();
            (name == self.name(taken)).then(|| BackupFile {
                name,
                bytes,
                taken: taken.to_string(),
            })
        });
        let mut files: Vec<_> = own.collect();
        files.sort_by(|a, b| b.name.cmp(&a.name));
        files
    }
}

/// Takes the backups beyond `keep` out of `names`, except the newest that omits less than all that stay.
fn expire(
    names: &mut Vec<String>,
    keep: usize,
    omitted: &BTreeMap<String, Vec<String>>,
) -> Vec<String> {
    let mut expired = names.split_off(names.len().min(keep));
    let gaps = |name: &String| omitted.get(name).map(Vec::len);
    let fewest = names.iter().filter_map(gaps).min();
    if let Some(at) = expired
        .iter()
        .position(|name| gaps(name).is_some() && gaps(name) < fewest)
    {
        names.push(expired.remove(at));
    }
    expired
}

impl Monitored for Backups {
    fn findings(&self) -> Vec<Finding> {
        let status = self.status.borrow();
        let failed = status.error.iter().map(|error| {
            Finding::error(
                Code::BackupFailed,
                format!(
                    "the scheduled backup to {} failed",
                    self.directory.display()
                ),
            )
            .about(&self.about.node)
            .cause(error)
            .evidence(format!("{} earlier backups remain", status.files.len()))
            .next("free up space or correct [backup]; the agent retries automatically")
        });
        let history = self.history.borrow();
        let mut omissions = status
            .files
            .iter()
            .filter_map(|file| history.omitted.get(&file.name));
        let newest = omissions
            .next()
            .filter(|newest| omissions.any(|older| older.len() < newest.len()));
        let incomplete = newest.map(|omitted| {
            Finding::warning(
                Code::BackupFailed,
                "the newest backup omits more than an earlier one",
            )
            .about(&self.about.node)
            .cause(omitted.join("; "))
            .next("remove the cause; until then the agent keeps the earlier backup")
        });
        failed.chain(incomplete).collect()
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
            self.status.borrow().error.is_some(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_backups_do_not_expire_the_last_complete_one() {
        let mut names: Vec<_> = ["e", "d", "c", "b", "a"].map(String::from).into();
        let gaps = |name: &String| {
            (
                name.clone(),
                vec![String::new(); usize::from(name.as_str() > "b")],
            )
        };
        let omitted = names.iter().map(gaps).collect();
        assert_eq!(expire(&mut names, 2, &omitted), ["c", "a"]);
        assert_eq!(names, ["e", "d", "b"]);
    }
}
