//! Keeps the files' contents of a continuous backup in a chunk store, so that the stream only refers to them. Blocking.
//!
//! The chunks hold a file's transfer, exactly as an [`crate::Archive`] has it. So scheduled backups share them.
//! Small changes stay in the stream, because each chunk costs a request.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, BufRead, Read, Seek, Write};
use std::ops::Range;

use crate::archive::{Item, write_version};
use crate::continuous::{Change, Version};
use crate::entry::{Content, Key, display};
use crate::{Directories, FeedCursor, codec, transfer};

/// A file of this size is no longer than a reference to it would be, roughly.
const TINY_BYTES: u64 = 256;
/// A changed file of at most this size stays in the stream.
const SMALL_BYTES: u64 = 16 << 10;
/// The bytes of content that one call may add to the stream. The database's log waits behind them.
const INLINE_BYTES_MAX: u64 = 2 << 20;
/// An archive is cut around files of at least this size. Smaller ones share its chunks with their neighbours.
const ALIGNED_BYTES_MIN: u64 = 128 << 10;
const GROWING_FILES_MAX: usize = 10_000;

type Hash = [u8; 32];

/// Stores transfers as chunks. The bytes that were written since the last `finish` are one transfer.
pub trait ChunkStore: Write {
    /// The ids of the chunks, if a file with this hash is stored.
    fn find(&mut self, hash: &Hash) -> io::Result<Option<Vec<Hash>>>;
    /// Ends the transfer of a file with this hash, and returns the ids of its chunks.
    fn finish(&mut self, hash: &Hash) -> io::Result<Vec<Hash>>;
}

/// What one stream holds of its recently changed files, by directory and path. It lets a file be extended.
#[derive(Debug, Default)]
pub struct Growth(HashMap<(String, Key), Written>);

#[derive(Debug)]
struct Written {
    size: u64,
    hash: Hash,
}

/// A part of a stream without references.
#[derive(Debug)]
pub enum StreamPart {
    /// These bytes of the original stream.
    Original(Range<u64>),
    /// New bytes.
    Bytes(Vec<u8>),
    /// The content of this chunk.
    Chunk(Hash),
}

/// Finds the places in an archive where the transfer of a large file begins or ends.
#[derive(Debug, Default)]
pub struct ArchiveScanner {
    /// The incomplete frame.
    frame: Vec<u8>,
    /// The size of the file whose transfer is being read.
    file: Option<u64>,
}

struct Referrer<'a> {
    store: &'a mut dyn ChunkStore,
    growth: &'a mut Growth,
    inline_bytes: u64,
}

/// Hashes and counts what is read.
struct Hashing {
    file: io::Take<File>,
    hasher: blake3::Hasher,
}

impl Directories {
    /// Writes the versions after `cursor`, and advances it. For another node's cursor, that is all files. Most contents
    /// go to `store`.
    ///
    /// # Errors
    /// A directory has not caught up, a file cannot be read, or `store` fails. The output, `cursor` and `growth` must
    /// then be discarded.
    pub fn write_references(
        &self,
        cursor: &mut FeedCursor,
        growth: &mut Growth,
        store: &mut dyn ChunkStore,
        to: impl Write,
    ) -> io::Result<()> {
        let mut referrer = Referrer {
            store,
            growth,
            inline_bytes: INLINE_BYTES_MAX,
        };
        let feeds = cursor.feed_ids();
        self.write_versions(cursor, to, |version, to| referrer.write(version, to))?;
        // A directory was cleared, perhaps without any path to follow.
        if cursor.feed_ids() != feeds {
            growth.0.clear();
        }
        Ok(())
    }
}

impl Referrer<'_> {
    fn write(&mut self, version: Version<'_>, to: &mut impl Write) -> io::Result<()> {
        let Version {
            tree,
            key,
            entry,
            is_listed,
        } = version;
        let path = (tree.name.clone(), key.clone());
        let before = self.growth.0.remove(&path).filter(|_| !is_listed);
        let Content::File { size, hash } = entry.content else {
            return write_version(tree, &key, entry, Change::Put, to);
        };
        // A list is repeated with each base copy and writer, so it must stay short.
        if size <= TINY_BYTES || !is_listed && size <= SMALL_BYTES && self.take_inline(size) {
            return write_version(tree, &key, entry, Change::Put, to);
        }
        let item = Item {
            directory: tree.name.clone(),
            key,
            entry,
        };
        let written = if let Some(chunks) = self.store.find(&hash)? {
            codec::write(to, &Change::Stored(item, chunks))?;
            Written { size, hash }
        } else {
            let name = format!("{}/{}", tree.root.path.display(), display(&item.key));
            let at_path = |error| io::Error::other(format!("cannot store {name}: {error}"));
            match tree.open_copy(&item.key) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                file => file
                    .and_then(|file| self.write_content(item, file, before, to))
                    .map_err(at_path)?,
            }
        };
        if self.growth.0.len() >= GROWING_FILES_MAX {
            self.growth.0.clear();
        }
        self.growth.0.insert(path, written);
        Ok(())
    }

    fn write_content(
        &mut self,
        item: Item,
        mut file: File,
        before: Option<Written>,
        to: &mut impl Write,
    ) -> io::Result<Written> {
        let size = file.metadata()?.len();
        let is_short = |it: &Written| (it.size..=it.size + self.inline_bytes).contains(&size);
        if let Some(before) = before.filter(is_short) {
            let mut content = Hashing::new(file, before.size);
            io::copy(&mut content, &mut io::sink())?;
            if content.written().hash == before.hash && self.take_inline(size - before.size) {
                content.file.set_limit(size - before.size);
                codec::write(to, &Change::Append(item))?;
                transfer::send(to, Ok(&mut content), &[])??;
                return Ok(content.written());
            }
            file = content.file.into_inner();
            file.rewind()?;
        }
        let mut content = Hashing::new(file, size);
        transfer::send(&mut self.store, Ok(&mut content), &[])??;
        let written = content.written();
        let chunks = self.store.finish(&written.hash)?;
        codec::write(to, &Change::Stored(item, chunks))?;
        Ok(written)
    }

    fn take_inline(&mut self, bytes: u64) -> bool {
        let rest = self.inline_bytes.checked_sub(bytes);
        self.inline_bytes = rest.unwrap_or(self.inline_bytes);
        rest.is_some()
    }
}

impl Hashing {
    fn new(file: File, limit: u64) -> Self {
        Self {
            file: file.take(limit),
            hasher: blake3::Hasher::new(),
        }
    }

    fn written(&self) -> Written {
        Written {
            size: self.hasher.count(),
            hash: self.hasher.finalize().into(),
        }
    }
}

impl Read for Hashing {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(bytes)?;
        self.hasher.update(&bytes[..length]);
        Ok(length)
    }
}

/// The parts of a stream that has the same effect as `stream`, without its references and its superseded versions.
///
/// # Errors
/// The stream is corrupt.
pub fn plan_expansion(mut stream: impl BufRead + Seek) -> io::Result<Vec<StreamPart>> {
    let mut parts = Vec::new();
    let mut paths = BTreeMap::<(String, Key), Vec<StreamPart>>::new();
    while !stream.fill_buf()?.is_empty() {
        let start = stream.stream_position()?;
        let change: Change = codec::read(&mut stream)?;
        if let Change::Put(item) | Change::Append(item) = &change
            && matches!(item.entry.content, Content::File { .. })
        {
            transfer::receive_plain(&mut stream, &mut io::sink())?;
        }
        let original = StreamPart::Original(start..stream.stream_position()?);
        match change {
            Change::Clear(name) => {
                paths.retain(|(directory, _), _| *directory != name);
                parts.push(original);
            }
            Change::Put(item) => {
                paths.insert((item.directory, item.key), vec![original]);
            }
            Change::Append(item) => {
                let path = (item.directory, item.key);
                paths.entry(path).or_default().push(original);
            }
            Change::Stored(item, chunks) => {
                let path = (item.directory.clone(), item.key.clone());
                let mut version = vec![StreamPart::Bytes(codec::frame(&Change::Put(item)))];
                version.extend(chunks.into_iter().map(StreamPart::Chunk));
                paths.insert(path, version);
            }
        }
    }
    parts.extend(paths.into_values().flatten());
    Ok(parts)
}

impl ArchiveScanner {
    /// Takes the archive's next bytes, and returns the places as offsets in them.
    pub fn boundaries(&mut self, bytes: &[u8]) -> Vec<usize> {
        let mut boundaries = Vec::new();
        let mut at = 0;
        while at < bytes.len() {
            let end = bytes.len().min(at + self.missing());
            self.frame.extend_from_slice(&bytes[at..end]);
            at = end;
            if self.missing() == 0 {
                boundaries.extend(self.end_frame().then_some(at));
                self.frame.clear();
            }
        }
        boundaries
    }

    /// The bytes that the frame lacks, or else its length field.
    fn missing(&self) -> usize {
        let length = self.frame.first_chunk().copied().map(u32::from_be_bytes);
        4 + length.unwrap_or(0) as usize - self.frame.len()
    }

    /// Returns whether a boundary follows the frame.
    fn end_frame(&mut self) -> bool {
        let content = &self.frame[4..];
        let size = if self.file.is_some() {
            self.file.take_if(|_| transfer::is_end(content))
        } else {
            // The archive's version is no item.
            let item = codec::decode::<Option<Item>>(content).ok().flatten();
            self.file = match item.map(|item| item.entry.content) {
                Some(Content::File { size, .. }) => Some(size),
                _ => None,
            };
            self.file
        };
        size.is_some_and(|size| size >= ALIGNED_BYTES_MIN)
    }
}
