//! Encodes the header and frames.

use bytes::{Bytes, BytesMut};

use super::frame::{
    CHECKSUM_BYTES, Chain, HEAD_BYTES, HEADER_BYTES, Kind, MAGIC, PREFIX_AT, PREFIX_BYTES, VERSION,
    frame_head,
};
use super::key::CHECK_BYTES;
use super::{BackupError, BackupKey};

/// The zstd compression level, fast enough to keep up with a disk.
const LEVEL: i32 = 3;

/// Encodes a backup's header and frames.
pub struct Sealer {
    chain: Chain,
    header: [u8; HEADER_BYTES],
}

impl Sealer {
    /// Starts an unencrypted backup.
    pub fn plain() -> Self {
        Self::begin([0; PREFIX_BYTES], None)
    }

    /// Starts a backup that is encrypted with `key`.
    ///
    /// # Errors
    /// If the system's random source fails.
    pub fn sealed(key: &BackupKey) -> Result<Self, getrandom::Error> {
        let mut prefix = [0; PREFIX_BYTES];
        getrandom::fill(&mut prefix)?;
        Ok(Self::begin(prefix, Some(key)))
    }

    fn begin(prefix: [u8; PREFIX_BYTES], key: Option<&BackupKey>) -> Self {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&MAGIC);
        header[8..10].copy_from_slice(&VERSION.to_be_bytes());
        header[10] = u8::from(key.is_some());
        header[PREFIX_AT..PREFIX_AT + PREFIX_BYTES].copy_from_slice(&prefix);
        let (head, rest) = header.split_at_mut(HEAD_BYTES);
        let (check, checksum) = rest.split_at_mut(CHECK_BYTES);
        if let Some(key) = key {
            check.copy_from_slice(&key.check(head));
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(head).update(check);
        let sum = *hasher.finalize().as_bytes();
        checksum.copy_from_slice(&sum);
        let chain = Chain::begin(prefix, sum, key);
        Self { chain, header }
    }

    /// The encoded header, which starts the file.
    pub fn header(&self) -> [u8; HEADER_BYTES] {
        self.header
    }

    /// Encodes the next frame from compressed content, such as that of a frame that was read.
    ///
    /// # Errors
    /// [`BackupError::TooLong`].
    pub fn frame(&mut self, kind: Kind, packed: &[u8]) -> Result<Bytes, BackupError> {
        let head = frame_head(self.chain.next, kind, packed.len() + self.chain.tag_bytes());
        let body = self.chain.seal(kind, &head, packed)?;
        let checksum = self.chain.checksum(&head, &body);
        let mut bytes = BytesMut::with_capacity(head.len() + body.len() + CHECKSUM_BYTES);
        bytes.extend_from_slice(&head);
        bytes.extend_from_slice(&body);
        bytes.extend_from_slice(&checksum);
        self.chain.advance(checksum)?;
        Ok(bytes.freeze())
    }

    /// Encodes a chunk of the attachment that `magic` marks as the next frame.
    pub(super) fn attachment(
        &mut self,
        magic: [u8; 4],
        chunk: &[u8],
    ) -> Result<Bytes, BackupError> {
        let packed = zstd::bulk::compress(chunk, LEVEL).map_err(|_| BackupError::TooLong)?;
        let length = u32::try_from(packed.len()).map_err(|_| BackupError::TooLong)?;
        self.frame(
            Kind::Writes,
            &[&magic[..], &length.to_le_bytes(), &packed].concat(),
        )
    }

    /// Compresses at most 4 MiB of content and encodes it as the next frame.
    pub(super) fn content(&mut self, kind: Kind, content: &[u8]) -> Result<Bytes, BackupError> {
        let packed = zstd::bulk::compress(content, LEVEL);
        // Compression fails only if memory runs out.
        let packed = packed.map_err(|_| BackupError::TooLong)?;
        self.frame(kind, &packed)
    }
}
