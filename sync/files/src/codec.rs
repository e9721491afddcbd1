//! The encoding of messages and records: bincode's standard configuration. A frame is a big-endian `u32` length and
//! one item.
//!
//! tokio-util's `LengthDelimitedCodec` does not fit: feeds and archives use blocking IO, and a stream changes hands
//! after its handshake, so nothing may be read beyond a frame.

use std::io::{self, Read, Write};

use bincode::config::standard;
use bincode::{Decode, Encode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const FRAME_MAX: usize = 32 << 20;

pub(crate) fn encode(item: &impl Encode) -> Vec<u8> {
    bincode::encode_to_vec(item, standard()).expect("encoding into memory cannot fail")
}

pub(crate) fn decode<T: Decode<()>>(bytes: &[u8]) -> io::Result<T> {
    match bincode::decode_from_slice(bytes, standard().with_limit::<{ 2 * FRAME_MAX }>()) {
        Ok((item, used)) if used == bytes.len() => Ok(item),
        _ => Err(corrupt()),
    }
}

pub(crate) fn corrupt() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the data is corrupt")
}

pub(crate) fn frame(item: &impl Encode) -> Vec<u8> {
    let bytes = encode(item);
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes()[..], &bytes].concat()
}

pub(crate) fn write(to: &mut impl Write, item: &impl Encode) -> io::Result<()> {
    to.write_all(&frame(item))
}

pub(crate) fn read<T: Decode<()>>(from: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut bytes = buffer(u32::from_be_bytes(length))?;
    from.read_exact(&mut bytes)?;
    decode(&bytes)
}

pub(crate) async fn send(to: &mut (impl AsyncWrite + Unpin), item: &impl Encode) -> io::Result<()> {
    to.write_all(&frame(item)).await?;
    to.flush().await
}

pub(crate) async fn receive<T: Decode<()>>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut bytes = buffer(from.read_u32().await?)?;
    from.read_exact(&mut bytes).await?;
    decode(&bytes)
}

fn buffer(length: u32) -> io::Result<Vec<u8>> {
    let length = length as usize;
    (length <= FRAME_MAX)
        .then(|| vec![0; length])
        .ok_or_else(corrupt)
}
