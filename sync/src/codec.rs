//! Frames on the wire. The only module that names bincode.
//!
//! A frame is a length (u32, big-endian, of all that follows), a codec number (u8) and a body. The
//! codec number allows for a successor to bincode; a peer reports an unknown number and
//! disconnects. Wire types live in the submodules, separate from [`crate::model`], because they
//! must stay compatible with other versions. Golden-byte tests enforce that.
//!
//! A peer cannot force large allocations: the length is checked before the body is read, bincode
//! gets a limit that follows from the length of the frame, text and documents are borrowed from it,
//! trailing bytes are refused, and no type is recursive.

mod deltas;
mod messages;
mod tree;
mod vectors;
mod verify;

use bincode::{BorrowDecode, Decode, Encode};
use bytes::Bytes;
use thiserror::Error;

use crate::model::{Delta, VersionVector};
use crate::protocol::Message;

use self::deltas::{WireDelta, WirePart};
use self::messages::{WireMessage, WireRosterLine, vector_to_wire};
use self::tree::{WireCounted, WireResponse};
pub use verify::{decode_answer, decode_request, encode_answer, encode_request};

/// Largest frame, in bytes, without its length.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes of the length before each frame.
pub const LENGTH_BYTES: usize = 4;
/// Largest first frame of a connection, in bytes: the peer is not known yet.
pub const HELLO_BYTES_MAX: usize = 1024;

/// The codec that this build uses: bincode 2, standard configuration.
const CODEC_BINCODE: u8 = 1;
/// Minimum initial capacity of a frame buffer, in bytes.
const FRAME_MIN: usize = 64;
/// Newest version of the replication protocol that this build speaks.
pub const PROTOCOL: u16 = 5;
/// Oldest version that it speaks. Rolling upgrades need this to cover the previous release.
pub(crate) const PROTOCOL_MIN: u16 = 5;

/// Maximum encoded size of a message's vectors, in bytes. The last chunk of a snapshot needs the
/// rest of its frame for the largest possible write and the roster.
pub const VECTORS_BYTES_MAX: usize = FRAME_BYTES_MAX - 3 * 512 * 1024;

/// A message is too large for a frame and cannot be sent.
///
/// Only vectors grow this large, because each run of a replica adds an origin. They cannot be truncated: a peer that
/// received part of a horizon would not detect that it lacks writes in the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error(
    "a message of {bytes} bytes is too large for a frame; at most {FRAME_BYTES_MAX} are allowed"
)]
pub struct Oversize {
    /// The size that the frame would have, without its length prefix.
    pub bytes: usize,
}

/// A frame cannot be decoded. The peer is at fault; nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum DecodeError {
    /// The length is out of bounds.
    #[error("a frame of {length} bytes; at most {most} are allowed")]
    Length {
        /// The announced length.
        length: usize,
        /// The maximum length.
        most: usize,
    },
    /// The codec number is unknown.
    #[error("the frame uses codec {0}, which this version does not support")]
    Codec(u8),
    /// The body is not valid in its codec.
    #[error("the frame cannot be decoded: {0}")]
    Body(String),
    /// Trailing bytes follow the body.
    #[error("{0} bytes follow the end of the message")]
    Trailing(usize),
    /// A name or number in the message is invalid.
    #[error("the message is invalid: {0}")]
    Unsound(&'static str),
}

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Lane {
    /// Pushes, vectors, acknowledgements: small and urgent.
    Live,
    /// Pull chunks, kept separate so that they do not delay urgent messages.
    Bulk,
    /// `verify` requests and responses. Unlike the other lanes, it is bidirectional. Versions that
    /// predate it do not respond to its handshake.
    Verify,
}

/// The first frame of a connection, in both directions. Its layout is the same in every version.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Hello {
    /// The protocol version that the sender proposes for this connection.
    pub protocol: u16,
    /// The cluster that the sender belongs to.
    pub cluster: String,
    /// The sender's node name.
    pub node: String,
    /// What the connection is for; the response repeats it.
    pub lane: Lane,
}

/// Encodes a handshake as a complete frame.
pub fn encode_hello(hello: &Hello) -> Bytes {
    frame(hello)
}

/// Decodes a handshake from a frame without its length prefix.
///
/// # Errors
/// [`DecodeError`].
pub fn decode_hello(frame: &[u8]) -> Result<Hello, DecodeError> {
    decode::<Hello, HELLO_BYTES_MAX>(frame)
}

/// Encodes a message as a whole frame.
///
/// # Errors
/// [`Oversize`].
pub fn encode_message(message: &Message) -> Result<Bytes, Oversize> {
    let changes = |changes: &[Delta]| changes.iter().map(Delta::weight).sum::<usize>();
    let bytes = match message {
        Message::Push { changes: pushed } => changes(pushed),
        Message::PullChunk(chunk) => changes(&chunk.changes),
        Message::SnapshotChunk(chunk) => chunk.weight(),
        _ => 0,
    };
    let frame = frame_of_about(bytes, &WireMessage::from(message));
    match frame.len() - LENGTH_BYTES {
        bytes if bytes > FRAME_BYTES_MAX => Err(Oversize { bytes }),
        _ => Ok(frame),
    }
}

/// The encoded size of a vector in bytes, which counts towards [`VECTORS_BYTES_MAX`].
pub fn vector_bytes(vector: &VersionVector) -> usize {
    vector_to_wire(vector).len()
}

/// Decodes a message from a frame without its length.
///
/// # Errors
/// [`DecodeError`].
pub fn decode_message(frame: &[u8]) -> Result<Message, DecodeError> {
    decode::<WireMessage<'_>, FRAME_BYTES_MAX>(frame)?.into_message(&Bytes::copy_from_slice)
}

/// Like `decode_message`, but snapshot documents share the frame's memory, because they are dropped
/// together. Other data is copied: it may be retained, and must not keep a whole frame alive.
///
/// # Errors
/// [`DecodeError`].
pub fn decode_message_of(frame: &Bytes) -> Result<Message, DecodeError> {
    let message = decode::<WireMessage<'_>, FRAME_BYTES_MAX>(frame)?;
    message.into_message(&|value| frame.slice_ref(value))
}

/// The length that a frame announces.
///
/// # Errors
/// [`DecodeError::Length`] when it is above `most` or too small to be a frame.
pub fn frame_length(bytes: [u8; LENGTH_BYTES], most: usize) -> Result<usize, DecodeError> {
    let length = usize::try_from(u32::from_be_bytes(bytes)).unwrap_or(usize::MAX);
    if (2..=most).contains(&length) {
        Ok(length)
    } else {
        Err(DecodeError::Length { length, most })
    }
}

fn frame(body: &impl Encode) -> Bytes {
    frame_of_about(0, body)
}

/// Encodes a frame into a buffer preallocated for `bytes`. Repeated reallocation would cost more than the encoding.
fn frame_of_about(bytes: usize, body: &impl Encode) -> Bytes {
    let mut frame = Vec::with_capacity(FRAME_MIN + bytes);
    frame.extend_from_slice(&[0, 0, 0, 0, CODEC_BINCODE]);
    // Writing to a Vec cannot fail.
    bincode::encode_into_std_write(body, &mut frame, bincode::config::standard())
        .expect("a message of ours can always be encoded");
    let length = u32::try_from(frame.len() - LENGTH_BYTES).expect("a message of ours fits a frame");
    frame[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    frame.into()
}

fn decode<'f, T: BorrowDecode<'f, ()>, const BYTES_MAX: usize>(
    frame: &'f [u8],
) -> Result<T, DecodeError> {
    let (codec, body) = frame
        .split_first()
        .ok_or(DecodeError::Unsound("the frame is empty"))?;
    if *codec != CODEC_BINCODE {
        return Err(DecodeError::Codec(*codec));
    }
    if frame.len() > BYTES_MAX {
        let (length, most) = (frame.len(), BYTES_MAX);
        return Err(DecodeError::Length { length, most });
    }
    // The limit is a const generic of the decoder, so there is one decoder per size class.
    let (message, used) = match body.len().div_ceil(KIB) {
        0..=1 => decode_within::<T, { KIB * GROWTH_MAX }>(body),
        2..=4 => decode_within::<T, { 4 * KIB * GROWTH_MAX }>(body),
        5..=16 => decode_within::<T, { 16 * KIB * GROWTH_MAX }>(body),
        17..=64 => decode_within::<T, { 64 * KIB * GROWTH_MAX }>(body),
        // Borrowed names and vectors also count towards the limit. Anything that fits a frame must
        // pass, including a full roster with the longest vectors.
        _ => decode_within::<T, { 2 * FRAME_BYTES_MAX }>(body),
    }?;
    match body.len() - used {
        0 => Ok(message),
        rest => Err(DecodeError::Trailing(rest)),
    }
}

/// Maximum ratio of a list element's size in memory to its size in a frame.
const GROWTH_MAX: usize = 32;
const KIB: usize = 1024;

/// Decodes with a memory limit for lists, which are allocated up front from their length prefix.
fn decode_within<'f, T: BorrowDecode<'f, ()>, const LIST_BYTES_MAX: usize>(
    body: &'f [u8],
) -> Result<(T, usize), DecodeError> {
    let config = bincode::config::standard().with_limit::<LIST_BYTES_MAX>();
    bincode::borrow_decode_from_slice(body, config)
        .map_err(|error| DecodeError::Body(error.to_string()))
}

/// The minimum size in bytes of each kind of list element: `(in a frame, in memory)`.
const ELEMENTS: [(usize, usize); 5] = [
    (24, size_of::<WireDelta<'_>>()),
    (19, size_of::<WireRosterLine<'_>>()),
    (2, size_of::<WirePart<'_>>()),
    (2, size_of::<WireResponse<'_>>()),
    (19, size_of::<WireCounted>()),
];

const _: () = {
    let mut at = 0;
    while at < ELEMENTS.len() {
        let (in_frame, in_memory) = ELEMENTS[at];
        assert!(in_memory <= in_frame * GROWTH_MAX);
        at += 1;
    }
};

#[cfg(test)]
mod tests;
