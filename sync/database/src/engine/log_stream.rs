//! The database's part of a continuous backup: a base copy and the engine's log, as changes to a set of files.
//!
//! The stream is [`Change`]s, each a line of JSON. The bytes of a `Write` follow its line. Nothing holds the server's
//! log back: a reader that has fallen behind starts again with a base copy.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;

use crate::Result;
use crate::data::directory::Directory;
use crate::data::history::Log;
use crate::process::tool::{self, Tool};

/// The file of a server's base copy.
pub(crate) const BASE: &str = "base";
const CHUNK_BYTES: usize = 1 << 20;

pub(crate) type Sink<'a> = &'a mut (dyn Write + Send);

/// Where a stream of [`crate::Primary::write_log`] ends.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogCursor {
    /// The server's product and version. Empty for SQLite.
    pub(crate) engine: String,
    /// The id of the writer's epoch.
    pub(crate) epoch: u64,
    pub(crate) log: Log,
    /// PostgreSQL's timeline, or the name of MySQL's log file.
    pub(crate) file: String,
    pub(crate) offset: u64,
    /// A recovery that ends before this LSN has failed.
    pub(crate) record_end: u64,
    /// How many writers' binary logs precede the current one's in the stream.
    #[serde(default)]
    pub(crate) writer: u32,
    /// GTIDs that the stream has for certain. The stream may have later ones too, up to `log`.
    #[serde(default)]
    pub(crate) gtids: String,
    /// The space that a replay needs at least. Earlier releases did not record it.
    #[serde(default)]
    pub(crate) bytes: u64,
    /// When PostgreSQL's position was read.
    #[serde(default)]
    pub(crate) read_at: Option<SystemTime>,
    /// PostgreSQL's connection, because a new one costs far more than reading the position.
    #[serde(skip)]
    pub(crate) client: Option<Arc<tokio_postgres::Client>>,
    /// The cursor was not read from storage. SQLite's sequence numbers can repeat after a crash.
    #[serde(skip)]
    pub(crate) is_live: bool,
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
    /// Keeps the named files, and deletes all others.
    Keep(Vec<String>),
    /// In a server's stream, the changes between these two concern the SQLite files beside it, and none of the server's.
    BeginSqlite,
    EndSqlite,
}

/// The files that a stream has produced, by their names in it.
pub(crate) type Files = BTreeMap<String, PathBuf>;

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
    let file = file.to_owned();
    let bytes = content.len() as u64;
    Change::Write { file, at, bytes }.write(to)?;
    to.write_all(content)
}

/// Writes a part of a log file, by default up to its end. `name` may begin with a label and a slash, which are
/// only part of its name in the stream. Returns false if the server has removed the file.
pub(crate) fn write_range(
    directory: &Directory,
    name: &str,
    at: u64,
    end: Option<u64>,
    to: Sink<'_>,
) -> io::Result<bool> {
    let path = directory.join(name.rsplit('/').next().unwrap_or(name));
    // The owner could point a link at the agent's secrets.
    let mut source = match basic_os::paths::open_with(&path, rustix::fs::OFlags::NOFOLLOW, 0) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    let end = end.unwrap_or(source.metadata()?.len());
    let file = name.to_owned();
    let bytes = end.saturating_sub(at);
    source.seek(SeekFrom::Start(at))?;
    Change::Write { file, at, bytes }.write(to)?;
    // PostgreSQL renames a file before it reuses it.
    Ok(io::copy(&mut source.take(bytes), to)? == bytes && path.exists())
}

/// Writes a program's output as the base copy.
pub(crate) async fn write_base(program: &Tool, to: Sink<'_>) -> Result<()> {
    let mut running = program.spawn(Stdio::null(), Stdio::piped())?;
    let mut output = running.process.child.stdout.take().expect("it is piped");
    let copying = async {
        let mut at = 0;
        let mut chunk = vec![0; CHUNK_BYTES];
        while let length @ 1.. = output.read(&mut chunk).await? {
            write_bytes(BASE, at, &chunk[..length], to)?;
            at += length as u64;
        }
        Ok(())
    };
    tokio::try_join!(copying, running.finish()).map(drop)
}

/// `command` is that of the directory's server.
pub(crate) fn tar(directory: &Directory, command: &[String]) -> Result<Tool> {
    Ok(Tool::new(&tool::utility("tar", command)?, directory.owner).in_directory(&directory.path))
}
