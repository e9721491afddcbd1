//! Decodes and verifies the header and frames.

use bytes::{Buf as _, BytesMut};

use super::frame::{
    BODY_MAX, CHECKSUM_BYTES, Chain, FRAME_HEAD_BYTES, Frame, HEAD_BYTES, HEADER_BYTES, Kind,
    MAGIC, PREFIX_AT, PREFIX_BYTES, VERSION,
};
use super::key::CHECK_BYTES;
use super::{BackupError, BackupKey};

/// An incremental parser that splits a backup into verified frames.
pub struct Opener {
    key: Option<BackupKey>,
    chain: Option<Chain>,
    buffer: BytesMut,
    /// The number of bytes consumed from the buffer.
    at: u64,
    ended: bool,
}

impl Opener {
    /// Creates a parser. `key` is required for an encrypted backup and must be `None` otherwise.
    pub fn new(key: Option<BackupKey>) -> Self {
        Self {
            key,
            chain: None,
            buffer: BytesMut::new(),
            at: 0,
            ended: false,
        }
    }

    /// Buffers more input. To bound memory, call [`Self::next_frame`] until it returns `None`
    /// before pushing more.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The number of bytes consumed, excluding any incomplete frame.
    pub fn position(&self) -> u64 {
        self.at
    }

    /// The next frame; `None` when more bytes are needed, or after the end.
    ///
    /// # Errors
    /// [`BackupError`]; the rest of the input cannot be trusted.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, BackupError> {
        if self.ended {
            return match self.buffer.is_empty() {
                true => Ok(None),
                false => Err(BackupError::Trailing { at: self.at }),
            };
        }
        let Some(mut chain) = self
            .chain
            .take()
            .map_or_else(|| self.header(), |c| Ok(Some(c)))?
        else {
            return Ok(None);
        };
        let frame = self.frame(&mut chain);
        self.chain = Some(chain);
        frame
    }

    /// Checks that the backup is complete, at the end of the input.
    ///
    /// # Errors
    /// [`BackupError::Cut`]: the end frame is missing.
    pub fn finish(&self) -> Result<(), BackupError> {
        if self.ended {
            return Ok(());
        }
        let Some(chain) = &self.chain else {
            // The header is incomplete, so the input may not be a backup at all.
            let read = self.buffer.len().min(MAGIC.len());
            if read == 0 || self.buffer[..read] != MAGIC[..read] {
                return Err(BackupError::NotABackup);
            }
            let at = self.buffer.len() as u64;
            return Err(BackupError::Cut { frame: 0, at });
        };
        let at = self.at + self.buffer.len() as u64;
        let frame = chain.next;
        Err(BackupError::Cut { frame, at })
    }

    fn header(&mut self) -> Result<Option<Chain>, BackupError> {
        let seen = self.buffer.len().min(MAGIC.len());
        if self.buffer[..seen] != MAGIC[..seen] {
            return Err(BackupError::NotABackup);
        }
        let Some((header, _)) = self.buffer.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let (head, rest) = header.split_at(HEAD_BYTES);
        let (check, checksum) = rest.split_at(CHECK_BYTES);
        let sum = *blake3::hash(&header[..HEAD_BYTES + CHECK_BYTES]).as_bytes();
        let version = u16::from_be_bytes([head[8], head[9]]);
        if sum != checksum || version == 0 || version == VERSION && head[10] > 1 {
            return Err(BackupError::Header);
        }
        if version > VERSION {
            return Err(BackupError::TooNew { found: version });
        }
        let key = match (head[10] == 1, &self.key) {
            (false, None) => None,
            (false, Some(_)) => return Err(BackupError::KeyNotNeeded),
            (true, None) => return Err(BackupError::KeyNeeded),
            (true, Some(key)) => Some(key.matching(head, check).ok_or(BackupError::WrongKey)?),
        };
        let mut prefix = [0; PREFIX_BYTES];
        prefix.copy_from_slice(&head[PREFIX_AT..PREFIX_AT + PREFIX_BYTES]);
        let chain = Chain::begin(prefix, sum, key);
        self.buffer.advance(HEADER_BYTES);
        self.at = HEADER_BYTES as u64;
        Ok(Some(chain))
    }

    fn frame(&mut self, chain: &mut Chain) -> Result<Option<Frame>, BackupError> {
        let Some(&head) = self.buffer.first_chunk::<FRAME_HEAD_BYTES>() else {
            return Ok(None);
        };
        let (number, at) = (chain.next, self.at);
        let corrupted = BackupError::Damaged { frame: number, at };
        let [n0, n1, n2, n3, kind, l0, l1, l2, l3] = head;
        let found = u32::from_be_bytes([n0, n1, n2, n3]);
        if found != number {
            let frame = number;
            return Err(BackupError::Order { frame, found, at });
        }
        let length = usize::try_from(u32::from_be_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
        let Some(kind) = Kind::of(kind).filter(|_| length <= BODY_MAX) else {
            return Err(corrupted);
        };
        let whole = FRAME_HEAD_BYTES + length + CHECKSUM_BYTES;
        if self.buffer.len() < whole {
            self.buffer.reserve(whole - self.buffer.len());
            return Ok(None);
        }
        let mut frame = self.buffer.split_to(whole).freeze();
        let checksum = frame.split_off(FRAME_HEAD_BYTES + length);
        let body = frame.slice(FRAME_HEAD_BYTES..);
        let sum = chain.checksum(&head, &body);
        if checksum != sum[..] {
            return Err(corrupted);
        }
        let packed = chain.open(kind, &head, body);
        let packed = packed.ok_or(BackupError::Forged { frame: number, at })?;
        self.at += whole as u64;
        self.ended = kind == Kind::End;
        chain.advance(sum)?;
        Ok(Some(Frame {
            number,
            kind,
            packed,
        }))
    }
}
