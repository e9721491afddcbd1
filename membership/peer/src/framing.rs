//! Frames on a peer stream: a big-endian `u32` length, then that many bytes.
//!
//! Unlike tokio-util's codec, these functions never read beyond a frame. A caller can therefore pass the stream on to
//! another protocol, or give the length and the body different timeouts.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub(crate) const LENGTH_BYTES: usize = 4;

/// Why no frame could be read.
#[derive(Debug, Error)]
pub(crate) enum ReadError {
    /// The stream ended between two frames.
    #[error("the stream has ended")]
    End,
    /// The length is zero or above the limit.
    #[error("a frame of {0} bytes, where 1 to {1} are allowed")]
    Length(u32, usize),
    /// The frame's bytes are not what the protocol expects.
    #[error("{0}")]
    Content(&'static str),
    /// The stream broke, perhaps within a frame.
    #[error("the stream failed")]
    Io(#[from] io::Error),
}

/// Writes a frame in a single write. The caller enforces the reader's limit.
pub async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let mut bytes = BytesMut::with_capacity(LENGTH_BYTES + frame.len());
    bytes.put_u32(length);
    bytes.put_slice(frame);
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Reads a frame of 1 to `bytes_max` bytes. The end of the stream is an error.
pub async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<Bytes> {
    let reading = async {
        let length = read_length(stream, bytes_max).await?;
        read_body(stream, length).await
    };
    reading.await.map_err(|error| match error {
        ReadError::Io(error) => error,
        ReadError::End => io::ErrorKind::UnexpectedEof.into(),
        invalid => io::Error::other(invalid),
    })
}

/// Reads the length of the next frame; [`read_body`] reads the rest.
pub(crate) async fn read_length(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> Result<usize, ReadError> {
    let mut length = [0; LENGTH_BYTES];
    if stream.read(&mut length[..1]).await? == 0 {
        return Err(ReadError::End);
    }
    stream.read_exact(&mut length[1..]).await?;
    let length = u32::from_be_bytes(length);
    match usize::try_from(length) {
        Ok(bytes) if (1..=bytes_max).contains(&bytes) => Ok(bytes),
        _ => Err(ReadError::Length(length, bytes_max)),
    }
}

pub(crate) async fn read_body(
    stream: &mut (impl AsyncRead + Unpin),
    length: usize,
) -> Result<Bytes, ReadError> {
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(body.into())
}
