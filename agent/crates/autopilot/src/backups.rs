//! Scheduled backups with retention.
//!
//! Every node with `[backup] dir` backs up its own replica. The schedule follows the names of the files,
//! `NODE-TIME.backup`, so it survives restarts. Old files are deleted only once a new one is durable, and only
//! those of the same data directory and database: an empty replacement must not delete the backups of the original.

use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use basic_agent_api_types::autopilot::{BackupFile, BackupSchedule};
use basic_agent_api_types::finding::{Code, Finding};
use basic_agent_api_types::millis;
use basic_agent_config::{BackupConfig, Config, read_backup_key};
use basic_agent_control::monitor::{Encoder, Monitored};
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
use tracing::{error, info};

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// In the data directory.
const SERIES_FILE: &str = "backups.json";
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
    status: watch::Sender<BackupSchedule>,
}

/// The backups that a new one supersedes.
#[derive(Default, Serialize, Deserialize)]
struct Series {
    /// Identifies the history of their rows.
    position: Position,
    /// Newest first.
    names: Vec<String>,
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
            status: watch::Sender::default(),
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

    /// Takes backups for as long as the agent runs.
    pub async fn run(self: Arc<Self>, cluster: Cluster) {
        let interval = self.config.interval;
        let mut delay = self
            .refresh(None)
            .await
            .map_or(Duration::ZERO, |age| interval.saturating_sub(age));
        let mut failures = 0;
        loop {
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
        let files = spawn_blocking(move || this.files())
            .await
            .unwrap_or_default();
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

    fn store(&self, rows: Option<impl Read>, position: Position) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        let name = self.name(Timestamp::now());
        let draft = self
            .directory
            .join(format!("{}.backup.partial", self.about.node));
        // A crash may have left one.
        let _ = fs::remove_file(&draft);
        self.write(&draft, rows)
            .inspect_err(|_| drop(fs::remove_file(&draft)))?;
        fs::rename(draft, self.directory.join(&name))?;
        File::open(&self.directory)?.sync_all()?;
        info!(name, "scheduled backup completed");
        self.rotate(name, position)
    }

    fn rotate(&self, newest: String, position: Position) -> io::Result<()> {
        let stored = fs::read(&self.series)
            .ok()
            .and_then(|json| serde_json::from_slice::<Series>(&json).ok());
        let known = stored
            .filter(|series| series.position.shares_lineage(&position))
            .unwrap_or_default();
        let older = self.files().into_iter().map(|file| file.name);
        let mut names = vec![newest.clone()];
        names.extend(older.filter(|name| *name != newest && known.names.contains(name)));
        for expired in names.split_off(names.len().min(self.config.keep.into())) {
            fs::remove_file(self.directory.join(expired))?;
        }
        replace(
            &self.series,
            &serde_json::to_vec(&Series { position, names })?,
        )
    }

    fn write(&self, path: &Path, mut rows: Option<impl Read>) -> io::Result<()> {
        let mut sealer = self.sealer()?;
        let mut backup = self
            .replica
            .backup(self.about.clone())
            .map_err(io::Error::other)?;
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        file.write_all(&sealer.header())?;
        // Reading the stream verifies it, and splits it into frames to encrypt.
        let mut reader = Reader::new(None);
        let mut files = self
            .directories
            .get()
            .map(Directories::archive)
            .transpose()?;
        while let Some(bytes) = match (rows.as_mut().map(|rows| backup.attach(rows)))
            .filter(|attached| !matches!(attached, Ok(None)))
            .or_else(|| files.as_mut().map(|files| backup.attach_files(files)))
        {
            None | Some(Ok(None)) => backup
                .next_bytes(millis(SystemTime::now()))
                .map_err(io::Error::other)?,
            Some(attached) => attached?,
        } {
            reader.push(&bytes);
            while let Some(piece) = reader.next_piece().map_err(io::Error::other)? {
                let frame = sealer.frame(piece.frame.kind, piece.frame.packed());
                file.write_all(&frame.map_err(io::Error::other)?)?;
            }
        }
        reader.finish().map_err(io::Error::other)?;
        file.sync_all()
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
        failed.collect()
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
