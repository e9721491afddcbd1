//! Turns the stream of [`super::log_stream`] into files, as it arrives. Blocking.

use std::fs::{File, Permissions};
use std::io::{self, PipeWriter, Seek as _, SeekFrom, Write};
use std::os::unix::fs::{PermissionsExt as _, fchown};

use basic_os::paths;
use rustix::fs::OFlags;

use super::log_stream::{BASE, Change, Files};
use crate::data::directory::Directory;

const LINE_BYTES_MAX: usize = 16 << 20;

/// The files get numbers as names, so that no name in the stream leads outside the directory.
pub(crate) struct Unpacker {
    directory: Directory,
    /// A reader removes those that it has used up.
    pub(crate) files: Files,
    /// The SQLite files beside a server.
    pub(crate) sqlite_files: Files,
    /// Whether the changes concern those.
    is_sqlite: bool,
    /// Receives the base copy. Without it, that is discarded.
    pub(crate) base: Option<PipeWriter>,
    pub(crate) has_base: bool,
    count: u64,
    /// The start of the next change's line.
    line: Vec<u8>,
    /// The bytes of the current change that have yet to arrive.
    remaining: u64,
    /// Where they go, unless they are the base copy's.
    target: Option<File>,
}

impl Unpacker {
    pub(crate) fn new(directory: Directory, base: Option<PipeWriter>) -> Self {
        Self {
            directory,
            files: Files::new(),
            sqlite_files: Files::new(),
            is_sqlite: false,
            base,
            has_base: false,
            count: 0,
            line: Vec::new(),
            remaining: 0,
            target: None,
        }
    }

    /// Fails if the stream ends within a change.
    pub(crate) fn require_whole(&self) -> io::Result<()> {
        if self.remaining == 0 && self.line.is_empty() && !self.is_sqlite {
            Ok(())
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }

    fn apply(&mut self, change: Change) -> io::Result<()> {
        self.target = None;
        match change {
            Change::Write { file, bytes, .. } if file == BASE => {
                self.has_base = true;
                self.remaining = bytes;
            }
            Change::Write { file, at, bytes } => {
                let mut file = self.open(file)?;
                file.seek(SeekFrom::Start(at))?;
                self.target = Some(file);
                self.remaining = bytes;
            }
            Change::Describe { file, size, mode } => {
                let file = self.open(file)?;
                file.set_len(size)?;
                file.set_permissions(Permissions::from_mode(mode & 0o777 | 0o600))?;
            }
            Change::Keep(names) => {
                for (_, path) in self
                    .current()
                    .extract_if(.., |name, _| !names.contains(name))
                {
                    paths::remove_file(path)?;
                }
            }
            Change::BeginSqlite => self.is_sqlite = true,
            Change::EndSqlite => self.is_sqlite = false,
        }
        Ok(())
    }

    fn current(&mut self) -> &mut Files {
        if self.is_sqlite {
            &mut self.sqlite_files
        } else {
            &mut self.files
        }
    }

    fn open(&mut self, name: String) -> io::Result<File> {
        if let Some(path) = self.current().get(&name) {
            return paths::open_with(path, OFlags::WRONLY, 0);
        }
        self.count += 1;
        let path = self.directory.join(&self.count.to_string());
        let file = paths::create_new(&path, 0o600)?;
        fchown(&file, Some(self.directory.owner.user), None)?;
        self.current().insert(name, path);
        Ok(file)
    }
}

impl Write for Unpacker {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.remaining > 0 {
            let length = bytes
                .len()
                .min(self.remaining.try_into().unwrap_or(usize::MAX));
            match (&mut self.target, &mut self.base) {
                (Some(file), _) => file.write_all(&bytes[..length])?,
                (None, Some(base)) => base.write_all(&bytes[..length])?,
                (None, None) => {}
            }
            self.remaining -= length as u64;
            return Ok(length);
        }
        let end = bytes.iter().position(|byte| *byte == b'\n');
        self.line.extend(&bytes[..end.unwrap_or(bytes.len())]);
        if self.line.len() > LINE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let Some(end) = end else {
            return Ok(bytes.len());
        };
        let change = serde_json::from_slice(&std::mem::take(&mut self.line))?;
        self.apply(change).map(|()| end + 1)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::log_stream::write_bytes;
    use super::*;

    #[test]
    fn a_servers_files_and_the_sqlite_files_beside_it_do_not_replace_each_other() {
        let scratch = tempfile::tempdir().unwrap();
        let mut unpacker = Unpacker::new(Directory::open(scratch.path()).unwrap(), None);
        write_bytes("log/1", 0, b"server", &mut unpacker).unwrap();
        write_bytes("log/2", 0, b"server", &mut unpacker).unwrap();
        Change::BeginSqlite.write(&mut unpacker).unwrap();
        write_bytes("log/1", 0, b"sqlite", &mut unpacker).unwrap();
        let kept = Change::Keep(vec!["log/1".to_owned()]);
        kept.write(&mut unpacker).unwrap();
        assert!(unpacker.require_whole().is_err());
        Change::EndSqlite.write(&mut unpacker).unwrap();
        unpacker.require_whole().unwrap();
        let read = |files: &Files| Vec::from_iter(files.values().flat_map(std::fs::read));
        assert_eq!(read(&unpacker.files), [b"server", b"server"]);
        assert_eq!(read(&unpacker.sqlite_files), [b"sqlite"]);
    }

    #[test]
    fn the_files_do_not_depend_on_where_the_stream_is_cut() {
        let mut stream = Vec::new();
        write_bytes("../a", 0, b"one\ntwo", &mut stream).unwrap();
        write_bytes("b", 0, b"gone", &mut stream).unwrap();
        write_bytes("../a", 4, b"2", &mut stream).unwrap();
        let kept = Change::Keep(vec!["../a".to_owned()]);
        kept.write(&mut stream).unwrap();
        for length in 1..=stream.len() {
            let scratch = tempfile::tempdir().unwrap();
            let mut unpacker = Unpacker::new(Directory::open(scratch.path()).unwrap(), None);
            for part in stream.chunks(length) {
                unpacker.write_all(part).unwrap();
            }
            unpacker.require_whole().unwrap();
            assert_eq!(Vec::from_iter(unpacker.files.keys()), ["../a"]);
            let content = std::fs::read(scratch.path().join("1")).unwrap();
            assert_eq!(content, b"one\n2wo");
            unpacker.write_all(b"{").unwrap();
            assert!(unpacker.require_whole().is_err());
        }
    }
}
