//! Reads a whole backup file.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use basic_os::paths;
use basic_sync::backup::{BackupError, BackupKey, Piece, Reader};

use super::ArchiveError;
use super::survey::Survey;

/// Bytes read at once.
const READ_BYTES: usize = 256 * 1024;

/// A backup file being read.
pub(crate) struct Source {
    path: PathBuf,
    file: File,
    length: u64,
    reader: Reader,
    buffer: Vec<u8>,
}

impl Source {
    pub(crate) fn open(path: &Path, key: Option<&BackupKey>) -> Result<Self, ArchiveError> {
        let unreadable = |source| ArchiveError::Unreadable {
            path: path.to_owned(),
            source,
        };
        let file = paths::open(path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => ArchiveError::Missing {
                path: path.to_owned(),
            },
            _ => unreadable(source),
        })?;
        let length = file.metadata().map_err(unreadable)?.len();
        Ok(Self {
            path: path.to_owned(),
            file,
            length,
            reader: Reader::new(key.cloned()),
            buffer: vec![0; READ_BYTES],
        })
    }

    /// Whether the file is an encrypted backup.
    pub(crate) fn needs_key(path: &Path) -> bool {
        let first = Self::open(path, None).and_then(|mut source| source.next_piece());
        matches!(
            first,
            Err(ArchiveError::Unsound {
                fault: BackupError::KeyNeeded,
                ..
            })
        )
    }

    /// The file's length in bytes.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// The number of bytes read so far.
    pub(crate) fn position(&self) -> u64 {
        self.reader.position()
    }

    /// The next piece; `None` after the end marker has been verified.
    pub(crate) fn next_piece(&mut self) -> Result<Option<Piece>, ArchiveError> {
        loop {
            let piece = self.reader.next_piece();
            if let Some(piece) = piece.map_err(|error| self.unsound(error))? {
                return Ok(Some(piece));
            }
            let read = self.file.read(&mut self.buffer);
            let read = read.map_err(|source| ArchiveError::Unreadable {
                path: self.path.clone(),
                source,
            })?;
            if read == 0 {
                let finished = self.reader.finish();
                return finished.map(|()| None).map_err(|error| self.unsound(error));
            }
            self.reader.push(&self.buffer[..read]);
        }
    }

    /// Reads the file to its end; `each` sees every piece.
    pub(crate) fn survey(
        mut self,
        encrypted: bool,
        mut each: impl FnMut(&Piece, &Self) -> Result<(), ArchiveError>,
    ) -> Result<Survey, ArchiveError> {
        let mut survey = Survey::new(encrypted, self.length);
        while let Some(piece) = self.next_piece()? {
            survey.note(&piece);
            each(&piece, &self)?;
        }
        Ok(survey)
    }

    fn unsound(&self, fault: BackupError) -> ArchiveError {
        ArchiveError::Unsound {
            path: self.path.clone(),
            fault,
        }
    }
}
