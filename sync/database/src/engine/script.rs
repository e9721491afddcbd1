//! Backups of a whole server, as a script:
//!
//! ```text
//! -- Basic Agent dump 3 of ENGINE
//! -- the Definitions, as one line of JSON
//! -- LENGTH a Part, as one line of JSON      \ for each part
//! that many bytes                            /
//! --
//! the output of the engine's own dump program
//! -- End of the Basic Agent dump
//! ```
//!
//! A script without parts has version 2, which earlier releases read too. It lacks the line that ends the parts.
//! Version 1 has no definitions either. Its script for PostgreSQL creates the roles itself.

use std::fs::{DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basic_database_types::{Code, Error, Omission};
use basic_os::atomic;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use serde::{Deserialize, Serialize};

use crate::engine::accounts::Account;
use crate::engine::log_stream::Sink;
use crate::{Config, Result};

const VERSION_WITHOUT_PARTS: u32 = 2;
const VERSION: u32 = 3;
pub(crate) const TRAILER: &str = "\n-- End of the Basic Agent dump\n";
const END_OF_PARTS: &[u8] = b"--\n";
const LINE_BYTES_MAX: u64 = 64 << 20;
/// A part's length has a fixed width, because it is filled in afterwards.
const LENGTH_DIGITS: usize = 20;

/// Reads all databases of a server.
#[async_trait]
pub(crate) trait WholeServer: Send + Sync {
    /// The tables that a dump does not restore exactly, each as its database and its name.
    async fn inexact_tables(&self) -> Result<Vec<[String; 2]>> {
        Ok(Vec::new())
    }
    /// Writes a base copy of the local server that needs no log, as a stream of [`super::log_stream`]. Blocks.
    async fn write_copy(&self, _port: u16, _to: Sink<'_>) -> Result<()> {
        Err(Error::new(Code::Unsupported, "this engine's dump is exact"))
    }
    /// Adds the other databases and the dump through the relay, and returns what they lack.
    async fn dump_all(&self, script: &mut Writer<'_>) -> Result<Vec<Omission>>;
}

/// What a script has besides the URL's database.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Part {
    /// Another database. The bytes are PostgreSQL's dump of it. MySQL's one dump has all databases.
    Database {
        name: String,
        /// See [`Definitions::database`].
        statements: Vec<(String, String)>,
    },
    /// The output of [`WholeServer::write_copy`].
    Copy { engine: String },
}

/// Writes a script to an empty file.
pub(crate) struct Writer<'a> {
    config: &'a Config,
    file: &'a File,
    has_parts: bool,
}

/// A point to which a [`Writer`] can return.
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    offset: u64,
    has_parts: bool,
}

/// A script whose ends have been checked.
pub(crate) struct Script {
    /// The file, positioned at the engine's dump.
    pub(crate) dump: File,
    /// Version 1 lacks them.
    pub(crate) definitions: Option<Definitions>,
    pub(crate) others: Vec<OtherDatabase>,
    pub(crate) copy: Option<ExactCopy>,
}

/// A [`Part::Database`].
pub(crate) struct OtherDatabase {
    pub(crate) name: String,
    pub(crate) statements: Vec<(String, String)>,
    pub(crate) dump: Extent,
}

/// A [`Part::Copy`].
pub(crate) struct ExactCopy {
    /// The server's product and major version. No other can use the copy.
    pub(crate) engine: String,
    pub(crate) stream: Extent,
}

/// The unread bytes of a part. Reading them does not move the file's position.
pub(crate) struct Extent {
    file: Arc<File>,
    start: u64,
    pub(crate) length: u64,
}

/// What the engine's dump of one database lacks.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Definitions {
    pub(crate) accounts: Vec<Account>,
    /// PostgreSQL's statements that create and configure the database: the text before and after its name.
    pub(crate) database: Vec<(String, String)>,
}

/// What replaces the databases. Those that the script lacks stay.
pub(crate) struct Replacement<'a> {
    /// The file, positioned at the engine's dump.
    pub(crate) script: File,
    /// The script's definitions, which version 1 lacks.
    pub(crate) wanted: Option<&'a Definitions>,
    pub(crate) others: Vec<OtherDatabase>,
    pub(crate) current: &'a Definitions,
    pub(crate) saved: &'a SavedCopy,
}

/// The file that receives the database that a restore replaces.
#[derive(Clone)]
pub(crate) struct SavedCopy {
    pub(crate) path: PathBuf,
    pub(crate) preamble: String,
}

impl<'a> Writer<'a> {
    pub(crate) fn begin(
        config: &'a Config,
        definitions: &Definitions,
        mut file: &'a File,
    ) -> Result<Self> {
        file.write_all(preamble(config, definitions)?.as_bytes())?;
        Ok(Self {
            config,
            file,
            has_parts: false,
        })
    }

    /// Adds a part with the bytes that `write` appends. If that fails, the script is as it was.
    pub(crate) async fn add_part<F>(
        &mut self,
        part: &Part,
        write: impl FnOnce(File) -> F,
    ) -> io::Result<Result<()>>
    where
        F: Future<Output = Result<()>>,
    {
        let mark = self.mark()?;
        let json = serde_json::to_string(part)?;
        let line = |length: u64| format!("-- {length:0LENGTH_DIGITS$} {json}\n");
        self.file.write_all(line(0).as_bytes())?;
        let content = self.file.stream_position()?;
        if let Err(error) = write(self.file.try_clone()?).await {
            self.discard_since(mark)?;
            return Ok(Err(error));
        }
        let length = self.file.seek(SeekFrom::End(0))? - content;
        self.overwrite(&line(length), mark.offset)?;
        self.has_parts = true;
        Ok(Ok(()))
    }

    /// Ends the parts, and the script after the dump that `write` appends.
    pub(crate) async fn add_dump<F>(&mut self, write: impl FnOnce(File) -> F) -> Result<()>
    where
        F: Future<Output = Result<()>>,
    {
        if self.has_parts {
            self.file.write_all(END_OF_PARTS)?;
        }
        write(self.file.try_clone()?).await?;
        if self.has_parts {
            self.overwrite(&header(self.config, VERSION), 0)?;
        }
        Ok(self.file.write_all(TRAILER.as_bytes())?)
    }

    /// A program that writes to the file shares its flags, and `pg_dump` sets `O_APPEND` from version 16 on. With that
    /// flag, Linux appends a write whatever its offset.
    fn overwrite(&self, line: &str, offset: u64) -> io::Result<()> {
        fcntl_setfl(self.file, fcntl_getfl(self.file)? - OFlags::APPEND)?;
        self.file.write_all_at(line.as_bytes(), offset)
    }

    pub(crate) fn mark(&mut self) -> io::Result<Mark> {
        Ok(Mark {
            offset: self.file.stream_position()?,
            has_parts: self.has_parts,
        })
    }

    /// Removes the parts that follow `mark`, and a dump that has failed.
    pub(crate) fn discard_since(&mut self, mark: Mark) -> io::Result<()> {
        self.has_parts = mark.has_parts;
        self.file.set_len(mark.offset)?;
        self.file.seek(SeekFrom::Start(mark.offset)).map(drop)
    }
}

impl Script {
    pub(crate) fn read(config: &Config, mut file: File) -> Result<Self> {
        file.rewind()?;
        let first = read_line(&mut file)?;
        let version = (1..=VERSION).find(|version| first == header(config, *version).as_bytes());
        let version = version.ok_or_else(|| {
            Error::new(
                Code::Invalid,
                "the backup is of another topology, engine or database name, or of a newer agent",
            )
            .next("restore it with the [database] settings that it was made with")
        })?;
        let mut end = [0; TRAILER.len()];
        let trailer = file.metadata()?.len().saturating_sub(end.len() as u64);
        if file.read_exact_at(&mut end, trailer).is_err() || end != TRAILER.as_bytes() {
            return Err(truncated());
        }
        let mut definitions = None;
        if version > 1 {
            let line = read_line(&mut file)?;
            let json = line.strip_prefix(b"-- ").unwrap_or_default();
            definitions = Some(serde_json::from_slice(json).map_err(|_| truncated())?);
        }
        let mut script = Self {
            dump: file,
            definitions,
            others: Vec::new(),
            copy: None,
        };
        if version > VERSION_WITHOUT_PARTS {
            script.read_parts(trailer)?;
        }
        let own = config.endpoint().name;
        if script.others.iter().any(|other| other.name == own) {
            let message = format!("the backup has two databases for the name {own}");
            return Err(Error::new(Code::Invalid, message)
                .next("restore it with the [database] url that it was made with"));
        }
        Ok(script)
    }

    /// `end` is the offset of the trailer.
    fn read_parts(&mut self, end: u64) -> Result<()> {
        let file = Arc::new(self.dump.try_clone()?);
        loop {
            let line = read_line(&mut self.dump)?;
            if line == END_OF_PARTS {
                return Ok(());
            }
            let start = self.dump.stream_position()?;
            let (length, part) = parse_part(&line).ok_or_else(truncated)?;
            let next = start.checked_add(length).filter(|next| *next <= end);
            self.dump
                .seek(SeekFrom::Start(next.ok_or_else(truncated)?))?;
            let bytes = Extent {
                file: file.clone(),
                start,
                length,
            };
            match part {
                Part::Database { name, statements } => self.others.push(OtherDatabase {
                    name,
                    statements,
                    dump: bytes,
                }),
                Part::Copy { engine } => {
                    self.copy = Some(ExactCopy {
                        engine,
                        stream: bytes,
                    });
                }
            }
        }
    }
}

impl Extent {
    /// A temporary file with these bytes, for a program that reads its input to the end.
    pub(crate) async fn extract(mut self, directory: &Path) -> Result<File> {
        let mut file = temporary_file(directory)?;
        let copying = tokio::task::spawn_blocking(move || {
            io::copy(&mut self, &mut file)?;
            file.rewind().map(|()| file)
        });
        Ok(copying.await.map_err(io::Error::other)??)
    }
}

impl io::Read for Extent {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let limit = bytes
            .len()
            .min(self.length.try_into().unwrap_or(usize::MAX));
        let count = self.file.read_at(&mut bytes[..limit], self.start)?;
        self.start += count as u64;
        self.length -= count as u64;
        Ok(count)
    }
}

impl SavedCopy {
    /// The file for PostgreSQL's other database with this index in the script.
    pub(crate) fn of_other(&self, index: usize, name: &str) -> Self {
        let plain = String::from_iter(name.chars().filter(char::is_ascii_alphanumeric));
        Self {
            path: self.path.with_extension(format!("{index}-{plain}.sql")),
            preamble: format!("-- The database {name:?}\n"),
        }
    }

    /// Makes the file durable with the dump that `write` appends, or leaves none.
    pub(crate) async fn write<F>(&self, write: impl FnOnce(File) -> F) -> Result<()>
    where
        F: Future<Output = Result<()>>,
    {
        let directory = self
            .path
            .parent()
            .ok_or_else(|| io::Error::other("no directory"))?;
        create_private(directory)?;
        let mut file =
            (File::options().write(true).create_new(true).mode(0o600)).open(&self.path)?;
        let writing = async {
            file.write_all(self.preamble.as_bytes())?;
            write(file.try_clone()?).await?;
            file.write_all(TRAILER.as_bytes())?;
            file.sync_all()?;
            Ok(atomic::sync_directory(directory)?)
        };
        let written: Result<()> = writing.await;
        written.inspect_err(|_| drop(std::fs::remove_file(&self.path)))
    }
}

pub(crate) fn has_tables() -> Error {
    Error::new(
        Code::Invalid,
        "a restore replaces whole databases, and one of them has tables",
    )
    .next("use --all --force, or --as-new --delete-newer; the current database is saved to a file")
}

/// A file without a name in the private `directory`.
pub(crate) fn temporary_file(directory: &Path) -> io::Result<File> {
    create_private(directory)?;
    tempfile::tempfile_in(directory)
}

fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
}

/// Leaves the file's position right after the line.
fn read_line(file: &mut File) -> io::Result<Vec<u8>> {
    let start = file.stream_position()?;
    let mut line = Vec::new();
    BufReader::new((&*file).take(LINE_BYTES_MAX)).read_until(b'\n', &mut line)?;
    file.seek(SeekFrom::Start(start + line.len() as u64))?;
    Ok(line)
}

fn parse_part(line: &[u8]) -> Option<(u64, Part)> {
    let (length, json) = line.strip_prefix(b"-- ")?.split_at_checked(LENGTH_DIGITS)?;
    let length = std::str::from_utf8(length).ok()?.parse().ok()?;
    Some((length, serde_json::from_slice(json).ok()?))
}

fn truncated() -> Error {
    Error::new(Code::Invalid, "the backup's database is truncated").next("use another backup")
}

fn header(config: &Config, version: u32) -> String {
    let url = config.endpoint();
    if url.is_postgres {
        return format!("-- Basic Agent dump {version} of PostgreSQL\n");
    }
    // MySQL's dump names the database.
    let name = url.name;
    format!("-- Basic Agent dump {version} of the MySQL database {name:?}\n")
}

pub(crate) fn preamble(config: &Config, definitions: &Definitions) -> Result<String> {
    let json = serde_json::to_string(definitions)?;
    Ok(format!(
        "{}-- {json}\n",
        header(config, VERSION_WITHOUT_PARTS)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Config {
        let url = "postgres://admin@127.0.0.1:5432/app".parse().unwrap();
        Config::new("n1", Some(url), PathBuf::new())
    }

    /// Writes as `pg_dump` does.
    fn append(file: &mut File, text: &str) -> io::Result<()> {
        fcntl_setfl(&*file, OFlags::APPEND)?;
        file.write_all(text.as_bytes())
    }

    /// Writes a script whose other databases contain their names. Writing `broken` fails halfway.
    async fn script(others: &[&str]) -> File {
        let config = config();
        let file = tempfile::tempfile().unwrap();
        let mut writer = Writer::begin(&config, &Definitions::default(), &file).unwrap();
        for name in others {
            let part = Part::Database {
                name: (*name).to_owned(),
                statements: Vec::new(),
            };
            let adding = writer.add_part(&part, |mut file| async move {
                append(&mut file, name)?;
                match *name {
                    "broken" => Err(truncated()),
                    _ => Ok(()),
                }
            });
            assert_eq!(adding.await.unwrap().is_err(), *name == "broken");
        }
        let adding = writer.add_dump(|mut file| async move { Ok(append(&mut file, "SELECT 1;")?) });
        adding.await.unwrap();
        file
    }

    #[tokio::test]
    async fn parts_return_as_written_and_a_failed_one_leaves_no_trace() {
        let file = script(&["a\n--\n", "broken", "b"]).await;
        let script = Script::read(&config(), file).unwrap();
        let mut names = Vec::new();
        for other in script.others {
            assert_eq!(io::read_to_string(other.dump).unwrap(), other.name);
            names.push(other.name);
        }
        assert_eq!(names, ["a\n--\n", "b"]);
        let dump = io::read_to_string(script.dump).unwrap();
        assert_eq!(dump, format!("SELECT 1;{TRAILER}"));
    }

    #[tokio::test]
    async fn a_script_without_parts_keeps_the_earlier_format() {
        let mut file = script(&["broken"]).await;
        file.rewind().unwrap();
        let expected = format!(
            "-- Basic Agent dump 2 of PostgreSQL\n-- {{\"accounts\":[],\"database\":[]}}\nSELECT 1;{TRAILER}"
        );
        assert_eq!(io::read_to_string(file).unwrap(), expected);
    }

    #[tokio::test]
    async fn a_script_that_is_cut_anywhere_is_refused() {
        let file = script(&["a"]).await;
        for length in (0..file.metadata().unwrap().len()).rev() {
            file.set_len(length).unwrap();
            assert!(Script::read(&config(), file.try_clone().unwrap()).is_err());
        }
    }
}
