//! Moves one file's content. Chunks that the receiver's older version has are sent as references, and a
//! long run of zeros becomes a hole.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt as _;

use bincode::{Decode, Encode};
use fastcdc::v2020::StreamCDC;

use crate::codec;
use crate::install::Staged;

/// Smaller files are always sent whole.
pub(crate) const DELTA_MIN: u64 = 256 << 10;
const CHUNK_MIN: usize = 16 << 10;
const CHUNK_AVERAGE: usize = 64 << 10;
const CHUNK_MAX: usize = 256 << 10;
const CHUNKS_MAX: usize = 1 << 20;
/// References are so short that the receiver would otherwise receive nothing for gigabytes.
const FLUSH_PIECES: usize = 256;
static ZEROS: [u8; CHUNK_MAX] = [0; CHUNK_MAX];

/// Identifies a chunk. The hash of the whole file is verified afterwards.
pub(crate) type ChunkId = u128;

#[derive(Encode, Decode)]
enum Piece {
    Data(Vec<u8>),
    /// The chunk of the basis with this number.
    Chunk(u32),
    End,
    /// The file could not be read to its end.
    Abort,
    /// A chunk of the greatest length, all zeros.
    Zeros,
}

/// An older version on the receiver.
pub(crate) struct Basis {
    file: File,
    pub(crate) ids: Vec<ChunkId>,
    /// The offset and length of each chunk.
    extents: Vec<(u64, usize)>,
}

/// The result of a transfer during which the connection did not fail.
pub(crate) enum Received {
    Whole(Box<Staged>),
    Aborted,
    Unwritable(io::Error),
}

impl Piece {
    fn of(bytes: Vec<u8>) -> Self {
        if bytes == ZEROS {
            Self::Zeros
        } else {
            Self::Data(bytes)
        }
    }
}

impl Basis {
    pub(crate) fn read(file: File) -> io::Result<Self> {
        let (mut ids, mut extents) = (Vec::new(), Vec::new());
        for chunk in chunks(&file).take(CHUNKS_MAX) {
            let chunk = chunk?;
            ids.push(id(&chunk.data));
            extents.push((chunk.offset, chunk.length));
        }
        Ok(Self { file, ids, extents })
    }

    fn chunk(&self, number: u32) -> io::Result<Vec<u8>> {
        let extent = self.extents.get(number as usize);
        let (offset, length) = extent.ok_or_else(codec::corrupt)?;
        let mut bytes = vec![0; *length];
        self.file.read_exact_at(&mut bytes, *offset)?;
        Ok(bytes)
    }
}

/// Returns the bytes of content that were sent. The outer error is that of `to`, the inner one that of `content`.
pub(crate) fn send(
    to: &mut impl Write,
    content: io::Result<impl Read>,
    basis: &[ChunkId],
) -> io::Result<io::Result<u64>> {
    let known: HashMap<_, _> = basis.iter().copied().zip(0..).collect();
    let pieces: Box<dyn Iterator<Item = io::Result<Piece>>> = match content {
        Err(error) => Box::new(std::iter::once(Err(error))),
        Ok(mut content) if basis.is_empty() => Box::new(std::iter::from_fn(move || {
            let mut bytes = Vec::with_capacity(CHUNK_MAX);
            let read = (content.by_ref().take(CHUNK_MAX as u64)).read_to_end(&mut bytes);
            read.map(|length| (length > 0).then(|| Piece::of(bytes)))
                .transpose()
        })),
        Ok(content) => Box::new(chunks(content).map(|chunk| {
            let piece = Piece::of(chunk?.data);
            let number = match &piece {
                Piece::Data(data) => known.get(&id(data)),
                _ => None,
            };
            Ok(number.map_or(piece, |number| Piece::Chunk(*number)))
        })),
    };
    let mut sent = 0;
    for (count, piece) in (1_usize..).zip(pieces) {
        match piece {
            Ok(piece) => {
                if let Piece::Data(bytes) = &piece {
                    sent += bytes.len() as u64;
                }
                codec::write(to, &piece)?;
                if count.is_multiple_of(FLUSH_PIECES) {
                    to.flush()?;
                }
            }
            Err(error) => return codec::write(to, &Piece::Abort).map(|()| Err(error)),
        }
    }
    codec::write(to, &Piece::End).map(|()| Ok(sent))
}

/// Reads a transfer to its end, even if it cannot be stored. Also returns the bytes of content that arrived.
pub(crate) fn receive(
    from: &mut impl Read,
    mut staged: io::Result<Staged>,
    basis: Option<&Basis>,
) -> io::Result<(Received, u64)> {
    let mut arrived = 0;
    loop {
        let bytes = match codec::read(from)? {
            Piece::Data(bytes) => {
                arrived += bytes.len() as u64;
                Ok(bytes)
            }
            Piece::Chunk(number) => basis.ok_or_else(codec::corrupt)?.chunk(number),
            Piece::Zeros => {
                staged = staged.and_then(|mut file| file.skip(&ZEROS).map(|()| file));
                continue;
            }
            Piece::Abort => return Ok((Received::Aborted, arrived)),
            Piece::End => {
                let whole = staged.map(|staged| Received::Whole(Box::new(staged)));
                return Ok((whole.unwrap_or_else(Received::Unwritable), arrived));
            }
        };
        if let Ok(file) = &mut staged
            && let Err(error) = bytes.and_then(|bytes| file.write_all(&bytes))
        {
            staged = Err(error);
        }
    }
}

/// Reads a transfer without a basis.
pub(crate) fn receive_plain(from: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
    loop {
        match codec::read(from)? {
            Piece::Data(bytes) => to.write_all(&bytes)?,
            Piece::Zeros => to.write_all(&ZEROS)?,
            Piece::End => return Ok(()),
            Piece::Chunk(_) | Piece::Abort => return Err(codec::corrupt()),
        }
    }
}

/// Whether a frame's content is the last piece of a transfer.
pub(crate) fn is_end(content: &[u8]) -> bool {
    content == codec::encode(&Piece::End)
}

fn chunks<R: Read>(content: R) -> StreamCDC<R> {
    StreamCDC::new(content, CHUNK_MIN, CHUNK_AVERAGE, CHUNK_MAX)
}

fn id(chunk: &[u8]) -> ChunkId {
    let hash = blake3::hash(chunk);
    u128::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}
