//! The database's part of a continuous backup: a base copy and the engine's log, as changes to a set of files.
//!
//! The stream is [`Change`]s, each a line of JSON. The bytes of a `Write` follow its line. Nothing holds the server's
//! log back: a reader that has fallen behind starts again with a base copy.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_sql::{Code, Error};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use crate::directory::Directory;
use crate::history::Log;
use crate::status::Role;
use crate::tool::{self, Tool};
use crate::view::View;
use crate::{Config, Primary, Result, dump, engine, pages};

/// The file of a server's base copy.
pub(crate) const BASE: &str = "base";
const CHUNK_BYTES: usize = 1 << 20;
const LINE_BYTES_MAX: u64 = 16 << 20;
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) type Sink<'a> = &'a mut (dyn Write + Send);

/// Where a stream of [`Primary::write_log`] ends.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogCursor {
    /// The server's product and version. Empty for SQLite.
    engine: String,
    /// The id of the writer's epoch.
    epoch: u64,
    pub(crate) log: Log,
    /// PostgreSQL's timeline, or the name of MySQL's log file.
    pub(crate) file: String,
    pub(crate) offset: u64,
    /// A recovery that ends before this LSN has failed.
    pub(crate) record_end: u64,
    /// How many writers' binary logs precede the current one's in the stream.
    #[serde(default)]
    pub(crate) writer: u32,
    /// GTIDs that the stream has for certain. It may have later ones too, up to `log`.
    #[serde(default)]
    pub(crate) gtids: String,
    /// When PostgreSQL's position was read.
    #[serde(default)]
    pub(crate) read_at: Option<SystemTime>,
    /// PostgreSQL's connection, because a new one costs far more than reading the position.
    #[serde(skip)]
    pub(crate) client: Option<Arc<tokio_postgres::Client>>,
    /// It was not stored. SQLite's sequence numbers can repeat after a crash.
    #[serde(skip)]
    is_live: bool,
}

/// The database as it was at the end of a stream.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Replayed {
    /// What a restore of the database takes: an SQL script, or SQLite's file.
    pub database: Option<PathBuf>,
    /// Copies of the SQLite files in the app's directories, by a directory's name, a slash and a path.
    pub sqlite_files: BTreeMap<String, PathBuf>,
    /// What it lacks, in words.
    pub omitted: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Change {
    Write {
        file: String,
        at: u64,
        bytes: u64,
    },
    Describe {
        file: String,
        size: u64,
        mode: u32,
    },
    /// All other files are deleted.
    Keep(Vec<String>),
}

/// The files that a stream has produced, by their names in it.
pub(crate) type Files = BTreeMap<String, PathBuf>;

impl Primary {
    /// Whether this node is the writer, and accepts clients.
    pub fn is_open_writer(&self) -> bool {
        self.view().own.role == Role::Open
    }

    /// Writes what was committed after `since`, or a base copy, and returns once all of that is acknowledged. `None`
    /// means that this writer's log does not continue `since`. Then, and after an error, the output must be discarded.
    ///
    /// It does blocking IO, so it needs a thread of its own.
    ///
    /// # Errors
    /// If this node is not the writer throughout, or the server or `to` fails.
    pub async fn write_log(
        &self,
        since: Option<&LogCursor>,
        to: &mut (dyn Write + Send),
    ) -> Result<Option<LogCursor>> {
        let deposed = || Error::new(Code::NoWriter, "this node is no longer the writer");
        let current = |view: &View| {
            let member = view.member().filter(|_| view.own.is_leading())?;
            Some((view.term?, member.lineage.last_epoch()?))
        };
        let (began, lineage, server) = {
            let view = self.view();
            let lineage = view.member().map(|member| member.lineage.clone());
            let server = view.local.engine.clone().zip(view.local.port);
            (current(&view), lineage, server)
        };
        let ((_, epoch), lineage) = began.zip(lineage).ok_or_else(deposed)?;
        let version = server.as_ref().map_or("", |(engine, _)| engine.version());
        let is_same_writer = since.is_none_or(|since| since.epoch == epoch);
        if since.is_some_and(|it| it.engine != version || !lineage.includes(it.epoch, &it.log)) {
            return Ok(None);
        }
        let cursor = match &server {
            Some((engine, port)) => engine.write_log(*port, since, is_same_writer, to).await?,
            None if self.0.config.has_server() => return Err(deposed()),
            None if since.is_some_and(|since| !since.is_live || !is_same_writer) => None,
            None => Some(pages::write_log(&self.0.store, since, to)?),
        };
        let Some(cursor) = cursor else {
            return Ok(None);
        };
        let settled = self.until(|view| current(view) != began || view.is_durable(&cursor.log));
        timeout(ACKNOWLEDGEMENT_TIMEOUT, settled)
            .await
            .map_err(|_| Error::new(Code::Busy, "no standby confirms the writer's log"))?;
        if current(&self.view()) != began {
            return Err(deposed());
        }
        Ok(Some(LogCursor {
            engine: version.to_owned(),
            epoch,
            is_live: true,
            ..cursor
        }))
    }
}

/// Replays a stream of [`Primary::write_log`] that ends at `end`, in the empty directory `scratch`. A server's log is
/// replayed by a second server there, whose user must be able to reach that directory. It does blocking IO.
///
/// # Errors
/// If the stream is corrupt or of another engine than `config`, or the replay fails.
pub async fn replay(
    config: Option<Config>,
    stream: impl Read,
    end: &LogCursor,
    scratch: &Path,
) -> Result<Replayed> {
    let mut replayed = Replayed::default();
    let mut directory = Directory::open(scratch)?.child("database");
    if end.engine.is_empty() {
        directory.create()?;
        replayed.sqlite_files = unpack(stream, &directory, None)?;
        replayed.database = replayed.sqlite_files.remove("");
        return Ok(replayed);
    }
    let config = config.filter(Config::has_server);
    let config = Arc::new(config.ok_or_else(|| other_version(end))?);
    let engine = engine::open(&config).await?;
    require_version(&*engine, end)?;
    directory.owner = engine.directory().owner;
    directory.create()?;
    let files = unpack(stream, &directory, None)?;
    let dumped = tempfile::tempfile_in(scratch)?;
    let data = directory.child("data");
    let (definitions, mut others) = engine.replay(&files, end, &data, &dumped).await?;
    others.remove(config.endpoint().name);
    replayed.omitted = others.iter().map(dump::other_database).collect();
    directory.delete()?;
    let path = scratch.join("database.sql");
    dump::write_script(&config, &definitions, dumped, &path)?;
    replayed.database = Some(path);
    Ok(replayed)
}

pub(crate) fn require_version(engine: &dyn engine::Engine, end: &LogCursor) -> Result<()> {
    match engine.version() == end.engine {
        true => Ok(()),
        false => Err(other_version(end)),
    }
}

fn other_version(end: &LogCursor) -> Error {
    let message = format!("the backup needs the [database] settings of {}", end.engine);
    Error::new(Code::Invalid, message).next("install that version, and pass its --config")
}

impl Change {
    pub(crate) fn write(&self, to: &mut (impl Write + ?Sized)) -> io::Result<()> {
        to.write_all(&[serde_json::to_vec(self)?, vec![b'\n']].concat())
    }
}

pub(crate) fn write_bytes(
    file: &str,
    at: u64,
    content: &[u8],
    to: &mut (impl Write + ?Sized),
) -> io::Result<()> {
    let (file, bytes) = (file.to_owned(), content.len() as u64);
    Change::Write { file, at, bytes }.write(to)?;
    to.write_all(content)
}

/// Writes a part of a log file, by default up to its end. `name` may begin with a label and a slash, which are
/// only part of its name in the stream. Returns false if the server has removed the file.
pub(crate) fn write_range(
    directory: &Directory,
    name: &str,
    (at, end): (u64, Option<u64>),
    to: Sink<'_>,
) -> io::Result<bool> {
    let path = directory.join(name.rsplit('/').next().unwrap_or(name));
    // The owner could point a link at the agent's secrets.
    let flags = rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::CLOEXEC;
    let mut source = match rustix::fs::open(&path, flags, rustix::fs::Mode::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(false),
        opened => File::from(opened?),
    };
    let end = end.unwrap_or(source.metadata()?.len());
    let (file, bytes) = (name.to_owned(), end.saturating_sub(at));
    source.seek(SeekFrom::Start(at))?;
    Change::Write { file, at, bytes }.write(to)?;
    // PostgreSQL renames a file before it reuses it.
    Ok(io::copy(&mut source.take(bytes), to)? == bytes && path.exists())
}

/// Writes a program's output as the base copy.
pub(crate) async fn write_base(program: &Tool, to: Sink<'_>) -> Result<()> {
    let mut running = program.spawn(Stdio::null(), Stdio::piped())?;
    let mut output = running.child.stdout.take().expect("it is piped");
    let copying = async {
        let (mut at, mut chunk) = (0, vec![0; CHUNK_BYTES]);
        while let length @ 1.. = output.read(&mut chunk).await? {
            write_bytes(BASE, at, &chunk[..length], to)?;
            at += length as u64;
        }
        Ok(())
    };
    tokio::try_join!(copying, running.finish()).map(drop)
}

/// Unpacks a base copy that is a tar archive into the new directory `data`.
pub(crate) async fn untar(base: File, data: &Directory) -> Result<()> {
    data.create()?;
    let unpacking = tar(data)?.args(["-xf", "-"]).spawn(base, Stdio::null())?;
    unpacking.finish().await.map(drop)
}

pub(crate) fn tar(directory: &Directory) -> Result<Tool> {
    Ok(Tool::new(&tool::find(&["tar"], None)?, directory.owner).in_directory(&directory.path))
}

/// The stream's base copy.
pub(crate) fn base(files: &Files) -> Result<File> {
    let missing = || Error::new(Code::Invalid, "the backup has no base copy");
    let path = files.get(BASE).ok_or_else(missing)?;
    let file = File::open(path)?;
    // Its space is free again once it has been unpacked.
    std::fs::remove_file(path)?;
    Ok(file)
}

/// The files get numbers as names, so that no name in the stream leads outside `directory`. With `base`, the base copy goes
/// there instead.
pub(crate) fn unpack(
    stream: impl Read,
    directory: &Directory,
    mut base: Option<&mut io::PipeWriter>,
) -> io::Result<Files> {
    use std::os::unix::fs::{PermissionsExt as _, fchown};
    let (mut stream, mut files, mut count) = (BufReader::new(stream), Files::new(), 0);
    let mut open = |files: &mut Files, name: String| {
        let path = files.entry(name).or_insert_with(|| {
            count += 1;
            directory.join(&count.to_string())
        });
        let file = (File::options().write(true).create(true).truncate(false)).open(path)?;
        let owner = directory.owner;
        fchown(&file, Some(owner.user), None).map(|()| file)
    };
    loop {
        let mut line = Vec::new();
        if ((&mut stream).take(LINE_BYTES_MAX)).read_until(b'\n', &mut line)? == 0 {
            return Ok(files);
        }
        match serde_json::from_slice(&line)? {
            Change::Write { file, at, bytes } => {
                let mut content = (&mut stream).take(bytes);
                let copied = match base.as_deref_mut().filter(|_| file == BASE) {
                    Some(base) => io::copy(&mut content, base)?,
                    None => {
                        let mut file = open(&mut files, file)?;
                        file.seek(SeekFrom::Start(at))?;
                        io::copy(&mut content, &mut file)?
                    }
                };
                if copied != bytes {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Change::Describe { file, size, mode } => {
                let file = open(&mut files, file)?;
                file.set_len(size)?;
                file.set_permissions(std::fs::Permissions::from_mode(mode & 0o777 | 0o600))?;
            }
            Change::Keep(names) => {
                for (_, path) in files.extract_if(.., |name, _| !names.contains(name)) {
                    std::fs::remove_file(path)?;
                }
            }
        }
    }
}
