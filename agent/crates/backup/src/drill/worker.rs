//! The process of a drill: restores the newest backup, and the continuous one, in the scratch directory.
//!
//! The process only reads the storage. The agent watches the disk, and removes the directory.

use std::error::Error;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, Seek as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use basic_agent_cluster::console::Unwatched;
use basic_agent_config::counted;
use basic_database::{Checked, Launcher, Replay, check_dump, check_sqlite};
use basic_directories::{ArchiveCheck, check_archive};
use basic_sync::backup::{Item, Scratch};
use jiff::Timestamp;

use super::{Outcome, Plan, PlannedDatabase};
use crate::continuous::{Location, Storage};
use crate::file::{Source, Survey, key};
use crate::restore::{Failure, State};
use crate::storage::Parts;

/// The outcome must fit in one line of output, of 16 KiB.
const LINES_MAX: usize = 32;
const LINE_CHARS_MAX: usize = 200;
const ERROR_CHARS_MAX: usize = 800;
const NICENESS: i32 = 5;

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

struct Worker {
    plan: Plan,
    launcher: Launcher,
    /// A directory in the scratch directory that no other user can enter.
    private: PathBuf,
    checked: Vec<String>,
    skipped_database: bool,
    failed_log: bool,
    failed_database: Option<String>,
}

/// Carries out the plan in this process. `launcher` runs the scratch server.
pub async fn work(plan: Plan, launcher: Launcher) -> Outcome {
    // The live server goes first. A drill that cannot yield is still valid.
    let _ = rustix::process::nice(NICENESS);
    let mut worker = Worker {
        private: plan.scratch.join("private"),
        plan,
        launcher,
        checked: Vec::new(),
        skipped_database: false,
        failed_log: false,
        failed_database: None,
    };
    let result = worker.run().await;
    let mut outcome = Outcome::default();
    let lines = worker.checked.iter().take(LINES_MAX);
    outcome.checked = lines.map(|line| shorten(line, LINE_CHARS_MAX)).collect();
    outcome.skipped_database = worker.skipped_database;
    outcome.failed_log = worker.failed_log;
    outcome.failed_database = worker.failed_database;
    outcome.error = (result.err()).map(|error| shorten(&error.to_string(), ERROR_CHARS_MAX));
    outcome
}

/// Waits until the storage lists a moment that has just been stored, because some providers' listings lag. The replay
/// then reports a log that is really missing, or a storage that fails.
async fn await_listed(storage: &Storage, moment: Timestamp) {
    const LAG_MAX: std::time::Duration = std::time::Duration::from_secs(10);
    let listed = async {
        while let Ok(newest) = storage.newest_moment().await
            && newest.is_none_or(|it| it.time < moment)
        {
            tokio::time::sleep(LAG_MAX / 20).await;
        }
    };
    let _ = tokio::time::timeout(LAG_MAX, listed).await;
}

impl Worker {
    async fn run(&mut self) -> Result {
        self.scheduled().await?;
        let Some(moment) = self.plan.moment else {
            return Ok(());
        };
        self.clear()?;
        let replayed = self.continuous(moment).await;
        self.failed_log = replayed.as_ref().is_err_and(Failure::blames_log);
        replayed.map_err(|error| format!("the continuous backup up to {moment:.0}: {error}"))?;
        for (name, further) in self.plan.further.clone() {
            let moment = further.moment.ok_or_else(|| {
                format!("the continuous backup has no restorable moment of the database {name}")
            })?;
            if let Err(error) = self.further_log(&name, &further.database, moment).await {
                let cause = format!(
                    "the continuous backup of the database {name} up to {moment:.0}: {error}"
                );
                self.failed_database = error.blames_log().then_some(name);
                return Err(cause.into());
            }
        }
        Ok(())
    }

    async fn further_log(
        &mut self,
        name: &str,
        database: &PlannedDatabase,
        moment: Timestamp,
    ) -> std::result::Result<(), Failure> {
        let mut state = self.replay(Some(name), Some(database), moment).await?;
        let checked = state.replay.check().await.map_err(Failure::Replay)?;
        self.note_server(&format!("database {name}: replayed in"), &checked);
        Ok(())
    }

    /// Replays the log of `[database]`, or of the named further server.
    async fn replay(
        &self,
        name: Option<&str>,
        database: Option<&PlannedDatabase>,
        moment: Timestamp,
    ) -> std::result::Result<State, Failure> {
        let (location, config) = self.plan.storage();
        let storage = Storage::open(&location, &config)?.of_database(name);
        if matches!(location, Location::Bucket(_)) {
            await_listed(&storage, moment).await;
        }
        let replay =
            Replay::inside(database.map(PlannedDatabase::settings), &self.plan.scratch).await;
        let replay = replay.map_err(Failure::Unfit)?;
        State::read(&storage, moment, replay, &self.private, &mut Unwatched).await
    }

    /// Where the dump of the further server with this index is unpacked.
    fn further_dump(&self, index: usize) -> PathBuf {
        self.private.join(format!("database-{index}"))
    }

    /// `names` are those of the backup's further dumps, in their order.
    async fn further_dumps(&mut self, names: &[String]) -> Result {
        for (name, further) in self.plan.further.clone() {
            let checked = async {
                let index = names.iter().position(|own| *own == name);
                let dump =
                    File::open(self.further_dump(index.ok_or("the backup has no dump of it")?))?;
                let settings = further.database.settings();
                Result::Ok(check_dump(&settings, dump, &self.plan.scratch, &self.launcher).await?)
            };
            match checked.await {
                Ok(checked) => self.note_server(&format!("database {name}: loaded into"), &checked),
                // A recovery takes it from the continuous backup, which is checked next.
                Err(error) if self.plan.moment.is_some() => self.checked.push(format!(
                    "database {name}: the scheduled backup's dump was NOT LOADED: {error}"
                )),
                Err(error) => {
                    return Err(format!("the database {name} cannot be restored: {error}").into());
                }
            }
        }
        Ok(())
    }

    async fn scheduled(&mut self) -> Result {
        self.clear()?;
        let (location, config) = self.plan.storage();
        let name = match &location {
            Location::Bucket(_) => {
                let catalog = Storage::open(&location, &config)?.catalog().await?;
                catalog.newest()?.ok_or("there is no backup")?
            }
            // Every node has a directory of its own backups.
            Location::Directory(_) => self.plan.name.clone(),
        };
        let file = location
            .file(&config, &name, Parts::All, &self.private, |_, _| {})
            .await?;
        let key = config.key_file.as_deref().map(key::read).transpose()?;
        let source = Source::open(&file.path, key.as_ref())?;
        let database = self.private.join("database");
        let mut files = tempfile::tempfile_in(&self.private)?;
        let redis = self.private.join("redis.rdb");
        let survey = self.unpack(
            source,
            [
                &File::create_new(&database)?,
                &files,
                &File::create_new(&redis)?,
            ],
        )?;
        drop(file);
        self.checked
            .push(format!("backup: {}", location.place_of(&name).display()));
        let writes = survey.totals.writes;
        (self.checked).push(format!("documents: {writes} writes loaded into a store"));
        if survey.directories {
            self.files(&mut files)?;
        }
        drop(files);
        if survey.redis {
            let checked = basic_redis::check_snapshot(&redis).await?;
            self.checked.push(format!("Redis: {checked}"));
            fs::remove_file(redis)?;
        }
        self.database(survey.database.then_some(&database)).await?;
        self.further_dumps(&survey.notes.databases).await?;
        self.omitted(&survey.notes.omitted);
        Ok(())
    }

    /// Replays the backup as a recovery does.
    async fn continuous(&mut self, moment: Timestamp) -> std::result::Result<(), Failure> {
        let mut state = self
            .replay(None, self.plan.database.as_ref(), moment)
            .await?;
        let moment = state.moment;
        (self.checked).push(format!("continuous backup: replayed up to {moment:.0}"));
        if let Some(files) = &state.files {
            let mut databases = state.replay.sqlite_files();
            databases.remove("");
            let mut unchecked = Vec::new();
            for (name, path) in &databases {
                unchecked.extend(check_file(name, path)?);
            }
            let mut found = files.check()?;
            found.databases = databases.len() as u64;
            self.note_files(&found, &unchecked);
        }
        if let Some(path) = &state.sqlite {
            self.note_sqlite(&check_sqlite(path).map_err(Failure::Replay)?);
        } else if state.replay.has_server() {
            let checked = state.replay.check().await.map_err(Failure::Replay)?;
            self.note_server("database: replayed in", &checked);
        } else if self.plan.database.is_some() {
            return Err(io::Error::other("it has no database").into());
        }
        self.omitted(&state.omitted);
        Ok(())
    }

    /// Verifies every frame, loads the documents, and writes the other parts.
    fn unpack(
        &self,
        mut source: Source,
        [mut database, mut files, mut redis]: [&File; 3],
    ) -> Result<Survey> {
        let mut survey = Survey::default();
        let mut documents = Scratch::new(&self.private)?;
        while let Some(piece) = source.next_piece()? {
            survey.note(&piece);
            database.write_all(&piece.frame.attachment()?.unwrap_or_default())?;
            files.write_all(&piece.frame.files()?.unwrap_or_default())?;
            redis.write_all(&piece.frame.redis()?.unwrap_or_default())?;
            if let Some(index) = piece.frame.further_database() {
                let mut dump = File::options()
                    .create(true)
                    .append(true)
                    .open(self.further_dump(index))?;
                dump.write_all(&piece.frame.further_dump(index)?.unwrap_or_default())?;
            }
            if let Item::Writes(writes) = &piece.item {
                documents.take_in(writes)?;
            }
        }
        Ok(survey)
    }

    fn files(&mut self, archive: &mut File) -> Result {
        archive.rewind()?;
        let copy = self.private.join("file.sqlite");
        let mut unchecked = Vec::new();
        let found = check_archive(BufReader::new(archive), &copy, |name| {
            check_file(name, &copy).map(|remarks| unchecked.extend(remarks))
        })?;
        self.note_files(&found, &unchecked);
        Ok(())
    }

    fn note_files(&mut self, found: &ArchiveCheck, unchecked: &[String]) {
        let mut parts = vec![format!("files: {} equal to their hashes", found.matching)];
        if found.differing > 0 {
            parts.push(format!("{} changed while they were read", found.differing));
        }
        if found.databases > 0 {
            parts.push(format!(
                "{} opened with SQLite and checked",
                found.databases
            ));
        }
        self.checked.push(parts.join(", "));
        self.remarks("not checked", unchecked);
    }

    async fn database(&mut self, backup: Option<&Path>) -> Result {
        let Some(database) = &self.plan.database else {
            return Ok(());
        };
        let settings = database.settings();
        let backup = backup.ok_or("it has no database")?;
        let is_sqlite = settings.url.endpoint().is_none();
        let dump = self.private.join("dump");
        if database.is_primary() {
            fs::rename(backup, &dump)?;
        } else {
            let file = File::create_new(&dump)?;
            basic_rows::extract_dump(BufReader::new(File::open(backup)?), &file)?;
            let has_dump = file.metadata()?.len() > 0;
            if !is_sqlite || !has_dump {
                let cause = if has_dump {
                    "the agent runs no server in this topology"
                } else {
                    "the backup has only the replicated rows"
                };
                (self.checked).push(format!("database: read, but NOT LOADED, because {cause}"));
                self.skipped_database = true;
                return Ok(());
            }
        }
        let checked = if is_sqlite {
            check_sqlite(&dump)
        } else {
            check_dump(
                &settings,
                File::open(dump)?,
                &self.plan.scratch,
                &self.launcher,
            )
            .await
        };
        match checked {
            Ok(checked) if is_sqlite => self.note_sqlite(&checked),
            Ok(checked) => self.note_server("database: loaded into", &checked),
            // A recovery takes the database from the continuous backup, which is checked next.
            Err(error) if !is_sqlite && self.plan.moment.is_some() => {
                (self.checked).push(format!(
                    "database: the scheduled backup's dump was NOT LOADED: {error}"
                ));
            }
            Err(error) => return Err(format!("the database cannot be restored: {error}").into()),
        }
        Ok(())
    }

    fn note_sqlite(&mut self, checked: &Checked) {
        let engine = &checked.engine;
        self.checked.push(if checked.omitted.is_empty() {
            let tables = counted(checked.tables, "table");
            format!("database: {engine}'s integrity check passed on {tables}")
        } else {
            format!("database: opened with {engine}")
        });
        self.remarks("not checked", &checked.omitted);
    }

    fn note_server(&mut self, how: &str, checked: &Checked) {
        let engine = &checked.engine;
        let tables = counted(checked.tables, "table");
        (self.checked).push(format!("{how} a new {engine} server, and read {tables}"));
        self.remarks("not restored", &checked.omitted);
    }

    fn omitted(&mut self, omitted: &[String]) {
        self.remarks("not in the backup", omitted);
    }

    fn remarks(&mut self, label: &str, remarks: &[String]) {
        if !remarks.is_empty() {
            (self.checked).push(format!("{label}: {}", remarks.join("; ")));
        }
    }

    /// Frees the space of the last step.
    fn clear(&self) -> io::Result<()> {
        if self.private.exists() {
            fs::remove_dir_all(&self.private)?;
        }
        DirBuilder::new().mode(0o700).create(&self.private)
    }
}

/// Checks the copy of a SQLite file in the app's directories, and returns what it could not check.
fn check_file(name: &str, copy: &Path) -> io::Result<Vec<String>> {
    let about = |what| format!("the SQLite file {name}: {what}");
    let checked = check_sqlite(copy).map_err(|error| io::Error::other(about(error.message)))?;
    Ok(checked.omitted.into_iter().map(about).collect())
}

/// Truncates a text, at the latest where MySQL begins to quote a row, because every reader sees the result.
fn shorten(text: &str, chars_max: usize) -> String {
    let quotes = [" near '", "Duplicate entry"].into_iter();
    let end = quotes
        .filter_map(|it| Some(text.find(it)? + it.len()))
        .min();
    let kept = text[..end.unwrap_or(text.len())].chars().take(chars_max);
    let kept = String::from_iter(kept);
    if kept.len() < text.len() {
        kept + "…"
    } else {
        kept
    }
}
