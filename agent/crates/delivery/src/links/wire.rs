//! The link protocol. A frame is a kind (u8), its size before and after compression (u32 each, big-endian), and a
//! zstd frame. Kind 0 is a [`Message`] in JSON, 1 a batch in the store's wire format, 2 a piece of a database delta.

use std::collections::BTreeMap;
use std::time::Duration;

use basic_agent_config::Printable;
use basic_agent_types::links::{LinkGrant, LinkHealth};
use basic_rows::Position;
use basic_sync::codec;
use basic_sync::link::Batch;
use basic_sync::model::VersionVector;
use basic_sync::protocol::{self, PullChunk};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, sleep_until, timeout};
use zstd::bulk::{Compressor, Decompressor};

use super::record::{Role, Stream};
use super::{LinkError, Result, unavailable};

pub(super) const HEARTBEAT: Duration = Duration::from_millis(200);
const FRAME_MAX: usize = 8 << 20;
/// A connection ends when no byte has arrived for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The length of the burst that the bandwidth limit allows.
const BURST: Duration = Duration::from_millis(50);

pub(super) enum Frame {
    Message(Box<Message>),
    Documents(Batch),
    Rows(Vec<u8>),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Message {
    /// The joining cluster sends the first.
    Hello(Hello),
    Refused(String),
    Status(Status),
    /// The sender's version vector.
    Have(VersionVector),
    /// Data keys that the next documents need.
    Keys(Vec<String>),
    /// Everything that the sender had at this time has been sent.
    Mark(Stream, u64),
    /// The preceding pieces are a complete delta from this position.
    Delta(Position),
    /// The position after that delta, or why it was not applied.
    Applied(Result<Position, String>),
    /// Requests a survey; see [`Survey`].
    Query(Option<Vec<usize>>),
    Survey(Result<Survey, String>),
}

/// Without a list of buckets, the hash and count of each. With one, the hashes of their documents and of all tables.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Survey {
    pub(super) buckets: Vec<(u64, u64)>,
    pub(super) items: BTreeMap<String, u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) session: u64,
    pub(super) grant: LinkGrant,
    pub(super) engine: Option<String>,
    /// The link's secret, on a connection that uses the invitation.
    pub(super) secret: Option<String>,
    pub(super) vector: VersionVector,
    pub(super) status: Status,
}

/// The heartbeat.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub(super) time: u64,
    pub(super) role: Role,
    /// Why the sender accepts no data.
    pub(super) paused: Option<String>,
    pub(super) health: LinkHealth,
    pub(super) addresses: Vec<String>,
    /// The configured merge rules of linked collections.
    pub(super) rules: BTreeMap<String, String>,
    pub(super) position: Option<Position>,
    /// The earliest of the latest marks.
    pub(super) received_until: Option<u64>,
    /// The earliest mark that has reached all of the sender's nodes. It lags by up to a round of
    /// garbage collection.
    pub(super) spread_until: u64,
}

pub(super) struct Writer<W> {
    stream: W,
    compressor: Compressor<'static>,
    bandwidth: Option<u64>,
    /// When the bytes written so far fall within the bandwidth limit again.
    paid: Instant,
}

pub(super) struct Reader<R> {
    stream: R,
    decompressor: Decompressor<'static>,
}

impl From<Message> for Frame {
    fn from(message: Message) -> Self {
        Self::Message(message.into())
    }
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(super) fn new(stream: W, bandwidth: Option<u64>) -> Result<Self> {
        Ok(Self {
            stream,
            compressor: Compressor::new(1).map_err(unavailable)?,
            bandwidth,
            paid: Instant::now(),
        })
    }

    /// Returns the bytes written.
    pub(super) async fn send(&mut self, frame: impl Into<Frame>) -> Result<u64> {
        let (kind, plain) = match frame.into() {
            Frame::Message(message) => (0, serde_json::to_vec(&message).map_err(unavailable)?),
            Frame::Documents(Batch { changes, claim }) => {
                let chunk = protocol::Message::PullChunk(PullChunk {
                    session: 0,
                    index: 0,
                    changes,
                    claim: Some(claim),
                });
                let frame = codec::encode_message(&chunk).map_err(unavailable)?;
                (1, frame[codec::LENGTH_BYTES..].to_vec())
            }
            Frame::Rows(bytes) => (2, bytes),
        };
        let packed = self.compressor.compress(&plain).map_err(unavailable)?;
        let size = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes();
        let bytes = [&[kind][..], &size(&plain), &size(&packed), &packed].concat();
        for slice in bytes.chunks(self.bandwidth.map_or(usize::MAX, |_| 8 << 10)) {
            if let Some(rate) = self.bandwidth {
                self.paid = self.paid.max(Instant::now())
                    + Duration::from_nanos(slice.len() as u64 * 1_000_000_000 / rate);
                if self.paid > Instant::now() + BURST {
                    sleep_until(self.paid - BURST).await;
                }
            }
            self.stream.write_all(slice).await.map_err(broken)?;
            self.stream.flush().await.map_err(broken)?;
        }
        Ok(bytes.len() as u64)
    }
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(super) fn new(stream: R) -> Result<Self> {
        let decompressor = Decompressor::new().map_err(unavailable)?;
        Ok(Self {
            stream,
            decompressor,
        })
    }

    /// Returns the frame and the bytes read.
    pub(super) async fn receive(&mut self) -> Result<(Frame, u64)> {
        let head = self.read(9).await?;
        let [plain, packed] = [0, 1].map(|at| u32::from_be_bytes(head[1..].as_chunks().0[at]));
        if plain.max(packed) as usize > FRAME_MAX {
            return Err(malformed("it is too large"));
        }
        let bytes = self.read(packed as usize).await?;
        let bytes = self.decompressor.decompress(&bytes, plain as usize);
        let frame = decode(head[0], bytes.map_err(malformed)?)?;
        Ok((frame, 9 + u64::from(packed)))
    }

    async fn read(&mut self, size: usize) -> Result<Vec<u8>> {
        let (mut bytes, mut filled) = (vec![0; size], 0);
        while filled < size {
            let read = timeout(READ_TIMEOUT, self.stream.read(&mut bytes[filled..])).await;
            match read.map_err(|_| unavailable("the other cluster stopped responding"))? {
                Ok(0) => return Err(broken(std::io::ErrorKind::UnexpectedEof.into())),
                read => filled += read.map_err(broken)?,
            }
        }
        Ok(bytes)
    }
}

fn decode(kind: u8, bytes: Vec<u8>) -> Result<Frame> {
    match kind {
        0 => Ok(Frame::Message(
            serde_json::from_slice(&bytes).map_err(malformed)?,
        )),
        1 => match codec::decode_message(&bytes).map_err(malformed)? {
            protocol::Message::PullChunk(chunk) => Ok(Frame::Documents(Batch {
                changes: chunk.changes,
                claim: chunk.claim.unwrap_or_default(),
            })),
            _ => Err(malformed("it is not a batch")),
        },
        2 => Ok(Frame::Rows(bytes)),
        _ => Err(malformed("its kind is unknown")),
    }
}

pub(super) fn malformed(cause: impl std::fmt::Display) -> LinkError {
    unavailable(format!("the other cluster sent an invalid frame: {cause}"))
}

fn broken(error: std::io::Error) -> LinkError {
    match error.kind() {
        std::io::ErrorKind::UnexpectedEof => unavailable("the other cluster closed the connection"),
        _ => unavailable(format!("the connection failed: {error}")),
    }
}

/// Bounds and escapes text from the other cluster.
pub(super) fn printable(text: &str) -> String {
    Printable::plain(&text.chars().take(500).collect::<String>()).to_string()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn frames_are_compressed_and_paced() {
        let noise: Vec<u8> = (0..1 << 20).map(|_| rand::random()).collect();
        let mut writer = Writer::new(Vec::new(), Some(256 << 10)).unwrap();
        let began = Instant::now();
        assert!(writer.send(Frame::Rows(vec![7; 1 << 20])).await.unwrap() < 1000);
        writer.send(Frame::Rows(noise.clone())).await.unwrap();
        assert!((3900..4100).contains(&began.elapsed().as_millis()));
        let mut reader = Reader::new(&writer.stream[..]).unwrap();
        for sent in [vec![7; 1 << 20], noise] {
            assert!(matches!(reader.receive().await, Ok((Frame::Rows(got), _)) if got == sent));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_changed_frame_is_read_or_refused_and_a_truncated_one_refused(at in 0..200_usize, byte: u8) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            runtime.block_on(async {
                let mut writer = Writer::new(Vec::new(), None).unwrap();
                writer.send(Message::Status(Status::default())).await.unwrap();
                let mut bytes = writer.stream;
                let at = at % bytes.len();
                assert!(Reader::new(&bytes[..at]).unwrap().receive().await.is_err());
                bytes[at] = byte;
                let read = Reader::new(&bytes[..]).unwrap().receive().await;
                assert!(!matches!(read, Ok((Frame::Documents(_), _))));
            });
        }
    }
}
