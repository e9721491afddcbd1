//! Sequences of any length in bounded memory: they overflow into an unnamed private file.
//!
//! Each item is a big-endian 32-bit length and that many bytes. A length of zero ends the
//! sequence, so a truncated one is an error.

use std::io::{BufReader, BufWriter, ErrorKind, Read, Seek, Write};
use std::path::Path;

use basic_database_types::{Code, Error};
use bincode::{Decode, Encode};
use tempfile::SpooledTempFile;

use crate::codec::{self, ITEM_BYTES_MAX};
use crate::error::Result;

/// Rows that are processed together.
pub(crate) const PAGE_ROWS: usize = 500;
/// A page or a statement is closed at this size.
pub(crate) const PAGE_BYTES: usize = 1 << 20;

pub(crate) struct Spool {
    file: BufWriter<SpooledTempFile>,
    pub(crate) count: u64,
}

pub(crate) struct Pages {
    file: BufReader<SpooledTempFile>,
    ended: bool,
}

pub(crate) fn file(directory: &Path) -> SpooledTempFile {
    tempfile::spooled_tempfile_in(PAGE_BYTES, directory)
}

/// Reads past the end of a sequence.
pub(crate) fn skip(from: &mut impl Read) -> std::io::Result<()> {
    let mut length = [1; 4];
    while length != [0; 4] {
        from.read_exact(&mut length)?;
        let mut item = from.by_ref().take(u32::from_be_bytes(length).into());
        std::io::copy(&mut item, &mut std::io::sink())?;
    }
    Ok(())
}

impl Spool {
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            file: BufWriter::new(file(directory)),
            count: 0,
        }
    }

    pub(crate) fn push(&mut self, item: &impl Encode) -> Result<()> {
        let bytes = codec::encode(item);
        let length = u32::try_from(bytes.len())
            .ok()
            .filter(|_| bytes.len() <= ITEM_BYTES_MAX);
        let length = length.ok_or_else(|| Error::new(Code::TooLarge, "a row is too large"))?;
        self.file.write_all(&length.to_be_bytes())?;
        self.count += 1;
        Ok(self.file.write_all(&bytes)?)
    }

    pub(crate) fn finish(mut self) -> Result<SpooledTempFile> {
        self.file.write_all(&[0; 4])?;
        let mut file = self.file.into_inner().map_err(|error| error.into_error())?;
        file.rewind()?;
        Ok(file)
    }

    pub(crate) fn pages(self) -> Result<Pages> {
        Pages::new(self.finish()?)
    }
}

impl Pages {
    pub(crate) fn new(mut file: SpooledTempFile) -> Result<Self> {
        file.rewind()?;
        Ok(Self {
            file: BufReader::new(file),
            ended: false,
        })
    }

    pub(crate) fn into_file(self) -> SpooledTempFile {
        self.file.into_inner()
    }

    /// The next item, still encoded.
    pub(crate) fn item(&mut self) -> Result<Option<Vec<u8>>> {
        if self.ended {
            return Ok(None);
        }
        let mut length = [0; 4];
        self.read(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > ITEM_BYTES_MAX {
            return Err(codec::corrupt());
        }
        let mut bytes = vec![0; length];
        self.read(&mut bytes)?;
        self.ended = length == 0;
        Ok((!self.ended).then_some(bytes))
    }

    pub(crate) fn page<T: Decode<()>>(&mut self) -> Result<Option<Vec<T>>> {
        let (mut page, mut size) = (Vec::new(), 0);
        while page.len() < PAGE_ROWS
            && size < PAGE_BYTES
            && let Some(bytes) = self.item()?
        {
            size += bytes.len();
            page.push(codec::decode(&bytes)?);
        }
        Ok((!page.is_empty()).then_some(page))
    }

    fn read(&mut self, bytes: &mut [u8]) -> Result<()> {
        self.file
            .read_exact(bytes)
            .map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => codec::corrupt(),
                _ => error.into(),
            })
    }
}
