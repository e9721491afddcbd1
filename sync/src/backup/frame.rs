//! Frame layout, checksum chaining and encryption.

use bytes::Bytes;
use chacha20poly1305::aead::{Aead as _, Payload};
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305, XNonce};

use super::key::CHECK_BYTES;
use super::{BackupError, BackupKey};

/// The file signature.
pub(super) const MAGIC: [u8; 8] = *b"\x89BAbak\r\n";
/// The format that is written.
pub(super) const VERSION: u16 = 1;
pub(super) const PREFIX_BYTES: usize = 19;
/// Where the nonce prefix begins.
pub(super) const PREFIX_AT: usize = 12;
/// The size of the header's fields before the key check.
pub(super) const HEAD_BYTES: usize = 32;
pub(super) const CHECKSUM_BYTES: usize = 32;
/// Bytes of the header.
pub const HEADER_BYTES: usize = HEAD_BYTES + CHECK_BYTES + CHECKSUM_BYTES;

pub(super) const FRAME_HEAD_BYTES: usize = 9;
/// Largest content, in bytes.
pub(super) const CONTENT_MAX: usize = 4 * 1024 * 1024;
/// Largest body. Incompressible content grows slightly, and the authentication tag adds 16 bytes.
pub(super) const BODY_MAX: usize = CONTENT_MAX + 64 * 1024;
/// Starts the zstd skippable frame that wraps a chunk of the attachment. Its length follows.
pub(super) const ATTACHMENT: [u8; 4] = 0x184D_2A50_u32.to_le_bytes();
/// Like [`ATTACHMENT`], for a chunk of the replicated directories.
pub(super) const FILES: [u8; 4] = 0x184D_2A51_u32.to_le_bytes();
/// Like [`ATTACHMENT`], for the notes.
pub(super) const NOTES: [u8; 4] = 0x184D_2A52_u32.to_le_bytes();
/// Like [`ATTACHMENT`], for a chunk of the snapshot of Redis.
pub(super) const REDIS: [u8; 4] = 0x184D_2A53_u32.to_le_bytes();
/// Like [`ATTACHMENT`], for a chunk of the first further database's dump. The other dumps have the next numbers.
const FURTHER_DUMP: u32 = 0x184D_2A58;
/// zstd has no more skippable frames.
const FURTHER_DUMPS_MAX: usize = 8;
pub(super) type Checksum = [u8; CHECKSUM_BYTES];

/// The magic number of the further database's dump with this index, if there can be one.
pub(super) fn further_dump_magic(index: usize) -> Option<[u8; 4]> {
    let offset = u32::try_from(index).ok()?;
    (index < FURTHER_DUMPS_MAX).then(|| (FURTHER_DUMP + offset).to_le_bytes())
}

fn further_dump_index(packed: &[u8]) -> Option<usize> {
    (0..FURTHER_DUMPS_MAX)
        .find(|index| further_dump_magic(*index).is_some_and(|magic| packed.starts_with(&magic)))
}

/// What a frame holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The backup's metadata.
    Manifest,
    /// Writes.
    Writes,
    /// A part of the version vector that the backup covers.
    Claim,
    /// The totals; the last frame.
    End,
}

impl Kind {
    pub(super) const fn byte(self) -> u8 {
        match self {
            Self::Manifest => 1,
            Self::Writes => 2,
            Self::Claim => 3,
            Self::End => 4,
        }
    }

    pub(super) fn of(byte: u8) -> Option<Self> {
        let all = [Self::Manifest, Self::Writes, Self::Claim, Self::End];
        all.into_iter().find(|kind| kind.byte() == byte)
    }
}

/// A frame whose checksum and, if encrypted, authentication tag were verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// Its number.
    pub number: u32,
    /// What it holds.
    pub kind: Kind,
    /// The content, compressed but not encrypted.
    pub(super) packed: Bytes,
}

/// The checksum chain and encryption state of one file.
pub(super) struct Chain {
    /// The header's checksum.
    first: Checksum,
    /// The previous frame's checksum, initially the header's.
    last: Checksum,
    /// Number of the next frame.
    pub(super) next: u32,
    seal: Option<(XChaCha20Poly1305, [u8; PREFIX_BYTES])>,
}

impl Chain {
    /// Starts the chain after a header with this nonce prefix and checksum.
    pub(super) fn begin(
        prefix: [u8; PREFIX_BYTES],
        checksum: Checksum,
        key: Option<&BackupKey>,
    ) -> Self {
        let cipher = |key: &BackupKey| XChaCha20Poly1305::new(key.seal().into());
        Self {
            first: checksum,
            last: checksum,
            next: 0,
            seal: key.map(|key| (cipher(key), prefix)),
        }
    }

    pub(super) fn checksum(&self, frame_head: &[u8], body: &[u8]) -> Checksum {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.last).update(frame_head).update(body);
        *hasher.finalize().as_bytes()
    }

    fn nonce(&self, prefix: [u8; PREFIX_BYTES], kind: Kind) -> XNonce {
        let mut nonce = [0; 24];
        nonce[..PREFIX_BYTES].copy_from_slice(&prefix);
        nonce[PREFIX_BYTES..23].copy_from_slice(&self.next.to_be_bytes());
        nonce[23] = u8::from(kind == Kind::End);
        nonce.into()
    }

    fn associated(&self, frame_head: &[u8]) -> Vec<u8> {
        [&self.first, frame_head].concat()
    }

    /// The size of the authentication tag, or 0 without encryption.
    pub(super) fn tag_bytes(&self) -> usize {
        if self.seal.is_some() { 16 } else { 0 }
    }

    /// Encrypts and authenticates a body, if the backup is encrypted.
    pub(super) fn seal(&self, kind: Kind, head: &[u8], body: &[u8]) -> Result<Bytes, BackupError> {
        let Some((cipher, prefix)) = &self.seal else {
            return Ok(Bytes::copy_from_slice(body));
        };
        let aad = &self.associated(head);
        let sealed = cipher.encrypt(&self.nonce(*prefix, kind), Payload { msg: body, aad });
        // The cipher only rejects input that is far longer than any frame.
        sealed.map(Bytes::from).map_err(|_| BackupError::TooLong)
    }

    /// Decrypts a body, if the backup is encrypted. Returns `None` if authentication fails.
    pub(super) fn open(&self, kind: Kind, head: &[u8], body: Bytes) -> Option<Bytes> {
        let Some((cipher, prefix)) = &self.seal else {
            return Some(body);
        };
        let aad = &self.associated(head);
        let payload = Payload { msg: &body, aad };
        let opened = cipher.decrypt(&self.nonce(*prefix, kind), payload);
        opened.ok().map(Bytes::from)
    }

    pub(super) fn advance(&mut self, checksum: Checksum) -> Result<(), BackupError> {
        self.last = checksum;
        self.next = self.next.checked_add(1).ok_or(BackupError::TooLong)?;
        Ok(())
    }
}

pub(super) fn frame_head(number: u32, kind: Kind, length: usize) -> [u8; FRAME_HEAD_BYTES] {
    let mut head = [0; FRAME_HEAD_BYTES];
    head[..4].copy_from_slice(&number.to_be_bytes());
    head[4] = kind.byte();
    let length = u32::try_from(length).unwrap_or(u32::MAX);
    head[5..].copy_from_slice(&length.to_be_bytes());
    head
}

impl Frame {
    /// The content, compressed but not encrypted. Pass it to
    /// [`Sealer::frame`](super::Sealer::frame) to copy the frame to another file.
    pub fn packed(&self) -> &[u8] {
        &self.packed
    }

    /// The chunk of the backup's attachment that this frame carries, if any.
    ///
    /// # Errors
    /// [`BackupError::Content`].
    pub fn attachment(&self) -> Result<Option<Vec<u8>>, BackupError> {
        let chunk = self.packed.get(8..).filter(|_| self.is_attachment());
        chunk.map(|chunk| self.unpack(chunk)).transpose()
    }

    /// Whether this frame carries a chunk of the attachment.
    pub fn is_attachment(&self) -> bool {
        self.packed.starts_with(&ATTACHMENT)
    }

    /// The chunk of the backup's files that this frame carries, if any.
    ///
    /// # Errors
    /// [`BackupError::Content`].
    pub fn files(&self) -> Result<Option<Vec<u8>>, BackupError> {
        let chunk = self.packed.get(8..).filter(|_| self.has_files());
        chunk.map(|chunk| self.unpack(chunk)).transpose()
    }

    /// Whether this frame carries a chunk of the files.
    pub fn has_files(&self) -> bool {
        self.packed.starts_with(&FILES)
    }

    /// The chunk of the snapshot of Redis that this frame carries, if any.
    ///
    /// # Errors
    /// [`BackupError::Content`].
    pub fn redis(&self) -> Result<Option<Vec<u8>>, BackupError> {
        let chunk = self.packed.get(8..).filter(|_| self.has_redis());
        chunk.map(|chunk| self.unpack(chunk)).transpose()
    }

    /// Whether this frame carries a chunk of the snapshot of Redis.
    pub fn has_redis(&self) -> bool {
        self.packed.starts_with(&REDIS)
    }

    /// Whether a frame whose packed content begins so carries a chunk of a database or of the files.
    pub fn is_app_data(packed: &[u8]) -> bool {
        packed.starts_with(&ATTACHMENT)
            || packed.starts_with(&FILES)
            || further_dump_index(packed).is_some()
    }

    /// The index of the further database whose dump this frame carries a chunk of, if any.
    pub fn further_database(&self) -> Option<usize> {
        further_dump_index(&self.packed)
    }

    /// The chunk of the dump of the further database with this index that this frame carries, if any.
    ///
    /// # Errors
    /// [`BackupError::Content`].
    pub fn further_dump(&self, index: usize) -> Result<Option<Vec<u8>>, BackupError> {
        let chunk = self.packed.get(8..);
        let chunk = chunk.filter(|_| self.further_database() == Some(index));
        chunk.map(|chunk| self.unpack(chunk)).transpose()
    }

    /// The backup's notes, if this frame carries them.
    ///
    /// # Errors
    /// [`BackupError::Content`].
    pub fn notes(&self) -> Result<Option<Vec<u8>>, BackupError> {
        let chunk = (self.packed.get(8..)).filter(|_| self.packed.starts_with(&NOTES));
        chunk.map(|chunk| self.unpack(chunk)).transpose()
    }

    /// The decompressed content.
    pub(super) fn content(&self) -> Result<Vec<u8>, BackupError> {
        self.unpack(&self.packed)
    }

    fn unpack(&self, packed: &[u8]) -> Result<Vec<u8>, BackupError> {
        let number = self.number;
        // Do not trust the size that the frame declares: cap the output at `CONTENT_MAX`.
        zstd::bulk::decompress(packed, CONTENT_MAX).map_err(|error| BackupError::Content {
            frame: number,
            detail: format!("it cannot be decompressed into {CONTENT_MAX} bytes: {error}"),
        })
    }
}
