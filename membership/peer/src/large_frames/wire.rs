//! The wire format of a `basic-gossip/1` stream.
//!
//! ```text
//! stream = hello frame*        frame = length: u32 big-endian, then that many bytes
//! hello  = frame               whose bytes are the sender's advertised address as text
//! ```
//! The hello is needed because the connection's source port cannot receive
//! replies. It is not verified: what a frame may change is decided by
//! the code that authenticates it. A length of 0 or above [`FRAME_BYTES_MAX`] is refused
//! before anything is allocated for it.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::framing::{ReadError, read_body, read_length, write_frame};

/// The maximum frame size in bytes, equal to that of gossip.
pub const FRAME_BYTES_MAX: usize = basic_membership::FRAME_LEN_MAX;
/// `[v6]:port` with a scope takes 58 characters.
const HELLO_BYTES_MAX: usize = 64;

pub(super) async fn write_hello(
    stream: &mut (impl AsyncWrite + Unpin),
    advertised: SocketAddr,
) -> io::Result<()> {
    write_frame(stream, advertised.to_string().as_bytes()).await
}

pub(super) async fn read_hello(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<SocketAddr, ReadError> {
    let length = read_length(stream, HELLO_BYTES_MAX).await?;
    let hello = read_body(stream, length).await?;
    let address = std::str::from_utf8(&hello)
        .ok()
        .and_then(|text| text.parse().ok());
    address.ok_or(ReadError::Content(
        "the first frame is not the address of its sender",
    ))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::framing::LENGTH_BYTES;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("a runtime")
            .block_on(future)
    }

    async fn read_all(mut bytes: &[u8]) -> (SocketAddr, Vec<Bytes>, ReadError) {
        let stream = &mut bytes;
        let hello = read_hello(stream).await.expect("a hello");
        let mut frames = Vec::new();
        loop {
            let frame = match read_length(stream, FRAME_BYTES_MAX).await {
                Ok(length) => read_body(stream, length).await,
                Err(error) => Err(error),
            };
            match frame {
                Ok(frame) => frames.push(frame),
                Err(error) => return (hello, frames, error),
            }
        }
    }

    proptest! {
        #[test]
        fn frames_round_trip(
            frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..2000), 0..8),
            cut in 1_usize..LENGTH_BYTES + 1,
        ) {
            let advertised: SocketAddr = "[2001:db8::1]:9400".parse().expect("an address");
            block_on(async {
                let mut bytes = Vec::new();
                write_hello(&mut bytes, advertised).await.expect("memory");
                for frame in &frames {
                    write_frame(&mut bytes, frame).await.expect("memory");
                }
                let (hello, read, end) = read_all(&bytes).await;
                assert_eq!(hello, advertised);
                assert_eq!(read, frames);
                assert!(matches!(end, ReadError::End), "{end:?}");

                if let Some(last) = frames.last() {
                    let cut = cut.min(last.len());
                    let (_, read, end) = read_all(&bytes[..bytes.len() - cut]).await;
                    assert_eq!(read, frames[..frames.len() - 1]);
                    assert!(matches!(end, ReadError::Io(_)), "{end:?}");
                }
            });
        }

        #[test]
        fn no_bytes_make_the_reader_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            block_on(async {
                assert!(read_hello(&mut &bytes[..]).await.is_err());
                bytes.splice(0..0, *b"\0\0\0\x0b127.0.0.1:1");
                let (_, frames, _) = read_all(&bytes).await;
                assert!(frames.iter().map(|frame| frame.len() + LENGTH_BYTES).sum::<usize>() < 200);
            });
        }
    }

    #[test]
    fn a_length_above_the_bound_or_of_zero_is_refused() {
        block_on(async {
            let largest = u32::try_from(FRAME_BYTES_MAX).expect("small");
            for length in [0, largest + 1, u32::MAX] {
                let error = read_length(&mut &length.to_be_bytes()[..], FRAME_BYTES_MAX).await;
                assert!(
                    matches!(error, Err(ReadError::Length(l, _)) if l == length),
                    "{error:?}"
                );
            }
            let read = read_length(&mut &largest.to_be_bytes()[..], FRAME_BYTES_MAX).await;
            assert_eq!(read.expect("allowed"), FRAME_BYTES_MAX);
        });
    }

    #[test]
    fn a_hello_without_a_valid_address_is_refused() {
        block_on(async {
            for hello in [
                "\0\0\0\x04n1:9",
                "\0\0\0\x02\u{7f}\u{7f}",
                "\0\0\0\x41127.0.0.1:1",
            ] {
                assert!(
                    read_hello(&mut hello.as_bytes()).await.is_err(),
                    "{hello:?}"
                );
            }
        });
    }
}
