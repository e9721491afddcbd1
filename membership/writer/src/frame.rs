//! The stores' messages: a big-endian 32-bit length, and that many bytes of JSON.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::Stream;

const BYTES_MAX: u32 = 32 << 20;
/// A frame without a message.
pub(crate) const EMPTY: [u8; 4] = [0; 4];

/// Encodes a message.
///
/// # Errors
/// If it cannot be serialized.
pub fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(message)?;
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    Ok([&length.to_be_bytes()[..], &json].concat())
}

/// Writes a message, and flushes the stream.
///
/// # Errors
/// If the connection fails.
pub async fn write(stream: &mut impl Stream, message: &impl Serialize) -> io::Result<()> {
    write_encoded(stream, &encode(message)?).await
}

pub(crate) async fn write_encoded(stream: &mut impl Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Reads a message's JSON. It reads nothing beyond it, because raw bytes may follow.
///
/// # Errors
/// If the connection fails, or the message is too large.
pub async fn read_json(stream: &mut impl Stream) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if length > BYTES_MAX {
        return Err(io::Error::other("a message is too large"));
    }
    let mut json = vec![0; length as usize];
    stream.read_exact(&mut json).await?;
    Ok(json)
}

/// Reads a message.
///
/// # Errors
/// Those of [`read_json`], or if the message is not a `T`.
pub async fn read<T: DeserializeOwned>(stream: &mut impl Stream) -> io::Result<T> {
    Ok(serde_json::from_slice(&read_json(stream).await?)?)
}
