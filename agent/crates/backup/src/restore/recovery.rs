//! `init --recover`: chooses the backup, and reads its settings and documents. Changes nothing on this host.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_agent_cluster::console::Console;
use basic_agent_cluster::settings::choices::Choices;
use basic_agent_config::{FlagValue, OffsiteConfig, SET, Sources};
use basic_agent_types::Attribution;
use basic_database_types::{Omission, OmissionKind};
use basic_os::atomic::replace;
use basic_sync::backup::{Frame, Sealer};
use jiff::Timestamp;
use tempfile::TempDir;
use toml_edit::{DocumentMut, value};

use super::attachments::{Report, Uploads};
use super::new_node::{DOCUMENTS, REDIS, SHARED_FILES, client_at};
use super::recovery_key::RecoveryKey;
use crate::continuous::{IDLE_INTERVAL, Location, Newest, Storage};
use crate::file::{ArchiveError, Source, Survey, key, split_name, url};
use crate::series::Series;
use crate::storage::{self, Parts, time_of};
use crate::{Error, unusable};

/// A running cluster stores its log within this time, even if it is idle.
const SILENCE: Duration = IDLE_INTERVAL.saturating_add(Duration::from_secs(4));

/// What the new node is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It replaces the lost cluster.
    Replacement,
    /// It shows that a recovery works, and does nothing in the cluster's name.
    Rehearsal,
    /// It follows the continuous backup until it is promoted.
    StandbySite,
}

/// The backup that a new cluster starts from.
pub struct Recovery {
    pub purpose: Purpose,
    /// The settings of the backup's node, with the access to the storage that has worked here.
    pub choices: Choices,
    /// The backup's path or URL, as `restore` takes it.
    pub backup: PathBuf,
    pub location: Location,
    /// The time to restore from the continuous backup, instead of the backup's database and files.
    pub moment: Option<Timestamp>,
    /// The time that the operator has asked for. Without one, each database is restored to its own newest moment.
    pub(super) wanted: Option<Timestamp>,
    /// The cluster has stopped cleanly at `moment`, so the backup has all its writes.
    pub has_clean_end: bool,
    /// A rehearsal gets the app's environment and shared files too.
    pub with_secrets: bool,
    /// When Redis held what is restored.
    redis_taken: Option<Timestamp>,
    /// The node whose versions of the mirror count, unless those are the writer's.
    mirror_node: Option<String>,
    /// The time of the wanted version, unless that is the newest.
    mirror_time: Option<Timestamp>,
    /// Why the chosen state would lack data of a further database that another backup may have.
    further_gap: Option<String>,
    pub(super) offsite: OffsiteConfig,
    /// A private directory with the key, the credentials, and the backup's documents, shared files and Redis.
    pub(super) scratch: TempDir,
}

impl Recovery {
    /// Chooses the newest backup in `place`, or the one that it names. Flags for `[backup]` override the recovery key.
    pub async fn open(
        place: &Path,
        key: &Path,
        at: Option<Timestamp>,
        flags: &[FlagValue],
        output: &mut dyn Console,
    ) -> Result<Self, Error> {
        let scratch = tempfile::tempdir().map_err(unusable)?;
        let offsite = access(RecoveryKey::read(key)?, flags, scratch.path())?;
        let (location, named) = locate(place)?;
        let recovery = Self::choose(location, named, at, offsite, scratch, output).await?;
        match &recovery.further_gap {
            Some(gap) => Err(unusable(format!(
                "{gap}; choose a scheduled backup by its name, or a time with --at"
            ))),
            None => Ok(recovery),
        }
    }

    /// Like [`Self::open`], for the newest state and with a node's own access to the storage.
    pub(crate) async fn newest(
        location: Location,
        offsite: &OffsiteConfig,
        output: &mut dyn Console,
    ) -> Result<Self, Error> {
        let scratch = tempfile::tempdir().map_err(unusable)?;
        Self::choose(location, None, None, offsite.clone(), scratch, output).await
    }

    /// Whether the cluster of the backup ships its log.
    pub fn is_continuous(&self) -> bool {
        is_continuous(&self.choices)
    }

    async fn choose(
        location: Location,
        named: Option<String>,
        at: Option<Timestamp>,
        offsite: OffsiteConfig,
        scratch: TempDir,
        output: &mut dyn Console,
    ) -> Result<Self, Error> {
        let mut recovery = Recovery {
            purpose: Purpose::Replacement,
            choices: Choices::default(),
            backup: PathBuf::new(),
            location,
            moment: at,
            wanted: at,
            has_clean_end: false,
            with_secrets: false,
            redis_taken: None,
            mirror_node: None,
            mirror_time: None,
            further_gap: None,
            offsite,
            scratch,
        };
        let mut survey = recovery.read_documents(named.clone()).await?;
        let taken = time_of(&recovery.backup.to_string_lossy());
        let mut choices = recovery.settings_in(&survey)?;
        match (at, &named) {
            (Some(time), _) => recovery.require_restorable(time).await?,
            (None, Some(_)) => {}
            (None, None) => {
                let newest = recovery.newest_moment().await?;
                let newest = newest.filter(|it| taken.is_none_or(|taken| it.follows(taken)));
                recovery.has_clean_end = newest.as_ref().is_some_and(|it| it.is_end);
                recovery.moment = newest.map(|it| it.time);
            }
        }
        recovery.mirror_node = (recovery.moment.is_none() && !is_continuous(&choices))
            .then(|| survey.manifest.node.clone());
        // The code must fit the schema of the restored database. A backup's name has only whole seconds.
        let taken_by =
            taken.and_then(|it| it.checked_add(std::time::Duration::from_millis(999)).ok());
        recovery.mirror_time = at.or(taken_by.filter(|_| recovery.moment.is_none()));
        let further = further_databases(&choices)?;
        recovery.check_further_logs(&further, taken).await?;
        let mut shared_files = Vec::new();
        if named.is_none() {
            let is_missing = |name: &&String| !survey.notes.databases.contains(name);
            if recovery.moment.is_none()
                && let Some(name) = further.iter().find(is_missing)
            {
                recovery.further_gap = Some(format!("the newest backup lacks the database {name}"));
            }
            let series = if recovery.moment.is_some() || is_continuous(&choices) {
                Series::Writer
            } else {
                Series::Node(&survey.manifest.node)
            };
            choices = recovery.latest_settings(choices, series, at).await?;
            shared_files = recovery.latest_shared_files(series, output).await?;
        }
        let path = recovery.scratch.path().join(SHARED_FILES);
        fs::write(path, shared_files).map_err(unusable)?;
        recovery.take_settings(choices)?;
        recovery.redis_taken = taken;
        if recovery.moment.is_some() {
            recovery.take_latest_redis(output).await?;
        }
        if recovery.moment.is_some() {
            // The replay reports the other databases that it does not bring back.
            let notes = &mut survey.notes;
            let mut omissions = Omission::of_stored(notes.omissions.as_deref(), &notes.omitted);
            omissions.retain(|it| it.kind != OmissionKind::OtherDatabase);
            notes.omitted = Omission::sentences(&omissions);
        }
        survey.print_omitted(output);
        Ok(recovery)
    }

    /// Fails before any change if a further database's log lacks the wanted time. An end is clean only if all logs have one.
    /// `taken` is when the chosen scheduled backup began.
    async fn check_further_logs(
        &mut self,
        names: &[String],
        taken: Option<Timestamp>,
    ) -> Result<(), Error> {
        for name in names.iter().filter(|_| self.moment.is_some()) {
            let storage = self.storage()?.of_database(Some(name));
            let failed = |cause: String| unusable(format!("the database {name}: {cause}"));
            let newest = storage.newest_moment().await.map_err(unusable)?;
            let newest = newest.ok_or_else(|| {
                failed(
                    "it has no continuous backup yet; name a scheduled backup instead".to_owned(),
                )
            })?;
            self.has_clean_end &= newest.is_end;
            if let Some(time) = self.wanted {
                storage
                    .run_to(time)
                    .await
                    .map_err(|error| failed(error.to_string()))?;
            } else if taken.is_some_and(|taken| !newest.follows(taken)) {
                self.further_gap = Some(format!(
                    "the log of the database {name} ends at {:.0}, before the newest scheduled backup",
                    newest.time
                ));
            }
        }
        Ok(())
    }

    /// Restores the backup's snapshot of Redis, unless [`Recovery::restore_backup`] has.
    pub async fn restore_redis(
        &self,
        api: SocketAddr,
        is_shared: bool,
        output: &mut dyn Console,
    ) -> Result<(), Error> {
        let snapshot = File::open(self.snapshot()).map_err(unusable)?;
        if self.moment.is_none() && !is_shared || snapshot.metadata().map_err(unusable)?.len() == 0
        {
            return Ok(());
        }
        let uploads = Uploads {
            words: &Attribution::default(),
            client: &client_at(api),
        };
        Report::default().note_redis(uploads.redis(snapshot).await?, output);
        if let Some((moment, taken)) = self.moment.zip(self.redis_taken) {
            let distance = moment.duration_since(taken);
            let side = if distance.is_negative() {
                "after"
            } else {
                "before"
            };
            let distance = Duration::from_secs(distance.as_secs().unsigned_abs());
            output.remark(&format!(
                "Redis is as of {taken:.0}, {} {side} the database",
                humantime::format_duration(distance)
            ));
        }
        Ok(())
    }

    /// Where the server's code and settings are. `None` if the cluster had no mirror.
    pub fn mirror(&self) -> Result<Option<crate::mirror::StoredArchive<'_>>, Error> {
        // Versions from before the mirror was turned off are outdated.
        if parse(&self.choices)?
            .get("app")
            .and_then(|app| app.get("mirror")?.as_bool())
            != Some(true)
        {
            return Ok(None);
        }
        let series = self
            .mirror_node
            .as_deref()
            .map_or(Series::Writer, Series::Node);
        Ok(Some(crate::mirror::StoredArchive {
            storage: self.storage()?,
            series,
            until: self.mirror_time,
        }))
    }

    /// Fails if a cluster still stores its log there.
    pub async fn require_silence(&self) -> Result<(), Error> {
        let Some(before) = self.newest_moment().await? else {
            return Ok(());
        };
        // The log's age cannot shorten this, because this host's clock may be ahead of the writer's.
        tokio::time::sleep(SILENCE).await;
        if self.newest_moment().await? != Some(before) {
            return Err(unusable(format!(
                "a cluster still stores its backups in {}. Stop it, or give the new one another place with --set backup.url or backup.dir",
                self.location
            )));
        }
        Ok(())
    }

    /// Lets the new cluster store its backups where the lost one did. Without a log, no silence shows that the owner is
    /// lost, so it gets time to object.
    pub async fn release(&self) -> Result<(), Error> {
        if self.is_continuous() {
            self.storage()?.take_over().await.map_err(unusable)
        } else if let Location::Bucket(_) = self.location {
            self.storage()?.request().await.map_err(unusable)
        } else {
            Ok(())
        }
    }

    fn storage(&self) -> Result<Storage, Error> {
        Storage::open(&self.location, &self.offsite).map_err(unusable)
    }

    fn key_file(&self) -> PathBuf {
        self.offsite.key_file.clone().unwrap_or_default()
    }

    fn documents(&self) -> PathBuf {
        self.scratch.path().join(DOCUMENTS)
    }

    /// The file is empty if the backup has no Redis.
    fn snapshot(&self) -> PathBuf {
        self.scratch.path().join(REDIS)
    }

    /// Chooses the backup, and copies its documents and its snapshot of Redis.
    async fn read_documents(&mut self, named: Option<String>) -> Result<Survey, Error> {
        let name = match named {
            Some(name) => name,
            None => self
                .location
                .newest(&self.offsite)
                .await
                .map_err(unusable)?,
        };
        let file = self.location.file(
            &self.offsite,
            &name,
            Parts::Documents,
            self.scratch.path(),
            |_, _| {},
        );
        let file = file.await.map_err(unusable)?;
        self.backup = self.location.place_of(&name);
        let path = self.documents();
        let mut sealer = Sealer::plain();
        let unwritable = |source| ArchiveError::Unwritable {
            path: path.clone(),
            source,
        };
        let mut copy = File::create(&path).map_err(unwritable)?;
        copy.write_all(&sealer.header()).map_err(unwritable)?;
        let mut snapshot = File::create(self.snapshot()).map_err(unwritable)?;
        let source = Source::open(&file.path, Some(&key::read(&self.key_file())?))?;
        Ok(source.survey(true, |piece, _| {
            // `open` prints the notes that apply.
            let is_notes = matches!(piece.frame.notes(), Ok(Some(_)));
            if is_notes || Frame::is_app_data(piece.frame.packed()) {
                return Ok(());
            } else if let Some(chunk) = piece.frame.redis().map_err(ArchiveError::Stream)? {
                return snapshot.write_all(&chunk).map_err(unwritable);
            }
            let frame = sealer.frame(piece.frame.kind, piece.frame.packed());
            (copy.write_all(&frame.map_err(ArchiveError::Stream)?)).map_err(unwritable)
        })?)
    }

    fn settings_in(&self, survey: &Survey) -> Result<Choices, Error> {
        let lacking = || {
            unusable(format!(
                "{} has no settings: it was taken by hand or by an earlier release, or could not read them. Name another backup, or set the node up with `init` and run `restore --all`",
                self.backup.display()
            ))
        };
        let json = survey.notes.settings.as_ref().ok_or_else(lacking)?;
        serde_json::from_str(json).map_err(|_| lacking())
    }

    /// Replaces a backup's settings with those that were stored since.
    async fn latest_settings(
        &self,
        of_backup: Choices,
        series: Series<'_>,
        at: Option<Timestamp>,
    ) -> Result<Choices, Error> {
        let storage = self.storage()?;
        let read = async |at| match storage.settings(series, at).await {
            // In a directory, the key may have changed since. The backup is then the newer.
            Err(storage::Error::WrongKey) => Ok(None),
            settings => settings.map_err(unusable),
        };
        let mut choices = read(None).await?.unwrap_or(of_backup);
        // The server of that time has the account of that time, and the schema of that version of the app.
        if at.is_some()
            && let Some(then) = read(at).await?
        {
            let mut settings = parse(&choices)?;
            if let Some(url) = parse(&then)?.get("database").and_then(|it| it.get("url"))
                && then.password.is_some() == choices.password.is_some()
                && settings.contains_key("database")
            {
                settings["database"]["url"] = url.clone();
                choices.password = then.password;
            }
            choices.settings = settings.to_string();
            choices.version = then.version;
        }
        Ok(choices)
    }

    /// The shared files that were stored last, as a backup. It is empty if there are none, or they are unusable.
    async fn latest_shared_files(
        &self,
        series: Series<'_>,
        output: &mut dyn Console,
    ) -> Result<Vec<u8>, Error> {
        match self.storage()?.shared_files(series).await {
            // In a directory, the key may have changed since. The backup is then the newer.
            Err(storage::Error::WrongKey) => Ok(Vec::new()),
            Err(error @ storage::Error::Corrupt(_)) => {
                output.remark(&format!(
                    "the shared files are those of the scheduled backup, because {error}"
                ));
                Ok(Vec::new())
            }
            files => files.map_err(unusable),
        }
    }

    /// Replaces a backup's snapshot of Redis with the continuous backup's, unless that is older.
    async fn take_latest_redis(&mut self, output: &mut dyn Console) -> Result<(), Error> {
        let mut file = tempfile::NamedTempFile::new_in(self.scratch.path()).map_err(unusable)?;
        let downloaded = self.storage()?.download_redis(&mut file).await;
        let taken = downloaded.unwrap_or_else(|error| {
            output.remark(&format!(
                "the newest snapshot of Redis is unusable: {error}"
            ));
            None
        });
        let known = self.redis_taken.filter(|time| *time <= Timestamp::now());
        let is_missing = self.snapshot().metadata().is_ok_and(|it| it.len() == 0);
        if taken.is_some() && (is_missing || taken >= known) {
            file.persist(self.snapshot()).map_err(unusable)?;
            self.redis_taken = taken;
        }
        Ok(())
    }

    fn take_settings(&mut self, mut choices: Choices) -> Result<(), Error> {
        let mut settings = parse(&choices)?;
        let access = RecoveryKey::of(&self.offsite)?;
        let backup = &mut settings["backup"];
        // The lost cluster had generated its key. The new node gets a copy, as of a file that the settings name.
        if backup.get("key_file").is_none() {
            let path = self.key_file().with_file_name("backup.key");
            backup["key_file"] = value(path.display().to_string());
            choices.files.insert(path.display().to_string(), access.key);
        }
        if let (Location::Bucket(url), Some(backup)) = (&self.location, backup.as_table_mut()) {
            backup.remove("endpoint");
            backup.extend(access.endpoint.map(|it| ("endpoint", value(it))));
            backup["url"] = value(url.to_string());
            backup["region"] = value(&self.offsite.region);
            let path = backup.get("credentials_file").and_then(|it| it.as_str());
            (choices.files).extend(path.map(str::to_owned).zip(access.credentials));
        }
        choices.settings = settings.to_string();
        self.choices = choices;
        Ok(())
    }

    /// The first and the last second of each span of the continuous backup, oldest first.
    async fn spans(&self) -> Result<Vec<(Timestamp, Timestamp)>, Error> {
        let spans = self.storage()?.stored_spans().await;
        let spans = spans.map_err(unusable)?.into_iter();
        let spans = spans.map(|span| Ok((span.from.parse()?, span.until.parse()?)));
        spans.collect::<Result<_, jiff::Error>>().map_err(unusable)
    }

    async fn newest_moment(&self) -> Result<Option<Newest>, Error> {
        self.storage()?.newest_moment().await.map_err(unusable)
    }

    async fn require_restorable(&self, time: Timestamp) -> Result<(), Error> {
        let spans = self.spans().await?;
        if (spans.iter()).any(|(from, until)| (*from..=*until).contains(&time)) {
            return Ok(());
        }
        let known = spans.first().zip(spans.last());
        Err(unusable(match known {
            None => "there is no continuous backup; leave out --at".to_owned(),
            Some(((from, _), (_, until))) => format!(
                "{time} is outside the continuous backup, or in a gap; it spans {from} to {until}"
            ),
        }))
    }
}

fn parse(choices: &Choices) -> Result<DocumentMut, Error> {
    // The parser's message would quote the text.
    (choices.settings.parse()).map_err(|_| unusable("the backup's settings are malformed"))
}

/// The names of the cluster's further database servers.
fn further_databases(choices: &Choices) -> Result<Vec<String>, Error> {
    let settings = parse(choices)?;
    let tables = settings
        .get("databases")
        .and_then(|all| all.as_table_like());
    let tables = tables.iter().flat_map(|all| all.iter());
    Ok(tables.map(|(name, _)| name.to_owned()).collect())
}

fn is_continuous(choices: &Choices) -> bool {
    let flag = |settings: DocumentMut| settings.get("backup")?.get("continuous")?.as_bool();
    parse(choices).ok().and_then(flag) == Some(true)
}

/// Settings that reach the storage, with their files in `scratch`.
fn access(key: RecoveryKey, flags: &[FlagValue], scratch: &Path) -> Result<OffsiteConfig, Error> {
    let file = |name: &str, content: Option<String>| {
        let path = scratch.join(name);
        let written = content.map(|content| replace(&path, content.as_bytes()));
        io::Result::Ok(written.transpose()?.map(|()| path.display().to_string()))
    };
    let settings = [
        ("key_file", file("key", Some(key.key)).map_err(unusable)?),
        (
            "credentials_file",
            file("credentials", key.credentials).map_err(unusable)?,
        ),
        ("endpoint", key.endpoint),
        ("region", key.region),
    ];
    let names = settings.each_ref().map(|it| format!("backup.{}=", it.0));
    let is_access =
        |it: &&FlagValue| it.flag == SET && names.iter().any(|name| it.value.starts_with(name));
    let own = (settings.into_iter()).filter_map(|(name, value)| {
        Some(FlagValue {
            flag: SET.to_owned(),
            value: format!("backup.{name}={}", value?),
        })
    });
    let sources = Sources {
        flags: own.chain(flags.iter().filter(is_access).cloned()).collect(),
        ..Sources::default()
    };
    Ok(sources.offsite()?)
}

/// Where the backups are, and the name of one if `place` has it.
fn locate(place: &Path) -> Result<(Location, Option<String>), Error> {
    if let Some(text) = place.to_str().filter(|text| text.starts_with("s3://")) {
        let (prefix, name) = split_name(text);
        let url = url(prefix).map_err(unusable)?;
        return Ok((Location::Bucket(url), name.map(str::to_owned)));
    }
    let mut path = (place.canonicalize())
        .map_err(|error| unusable(format!("cannot read {}: {error}", place.display())))?;
    let name = path.file_name().filter(|_| !path.is_dir());
    let name = name.map(|name| name.display().to_string());
    if name.is_some() {
        path.pop();
    }
    Ok((Location::Directory(path), name))
}
