//! The messages between the nodes' data routes. Agents of different releases exchange them.
//!
//! A reservation is one connection, with these frames of JSON. It ends when the connection closes.
//!
//! | From | Frame |
//! |---|---|
//! | The writing node | [`Reserve`] |
//! | The grantor | `{"Ok": writes}` with its [`Writes`] of those documents. Only 0.2.0 sends `{"Err": text}` |
//! | The writing node | The [`Writes`] that it has made |
//! | The grantor | `null`, once it has them on disk |

use std::io;

use basic_peer::PeerStream;
use basic_peer::framing::{read_frame, write_frame};
use basic_sync::model::{Dot, Epoch, Frontier, Origin, ReplicaId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The call that returns all [`Writes`] of a node.
pub(super) const WRITES: &str = "documents.writes";
/// The streaming method of a reservation.
pub(super) const RESERVE: &str = "documents.reserve";

const FRAME_MAX: usize = 4 << 20;

#[derive(Serialize, Deserialize)]
pub(super) struct Reserve {
    /// Each document's collection and key.
    pub(super) documents: Vec<(String, String)>,
    /// After this time the grantor ends the reservation, in case the writing node is cut off.
    pub(super) lease_ms: u64,
}

/// A [`Frontier`].
#[derive(Serialize, Deserialize)]
pub(super) struct Writes(Vec<LastWrite>);

#[derive(Serialize, Deserialize)]
struct LastWrite {
    replica: [u8; 16],
    epoch: u64,
    seq: u64,
}

impl From<&Frontier> for Writes {
    fn from(frontier: &Frontier) -> Self {
        let writes = frontier.iter().map(|Dot { origin, seq }| LastWrite {
            replica: origin.replica.0,
            epoch: origin.epoch.0,
            seq,
        });
        Self(writes.collect())
    }
}

impl From<Writes> for Frontier {
    fn from(writes: Writes) -> Self {
        let mut frontier = Self::default();
        for write in writes.0 {
            let origin = Origin {
                replica: ReplicaId(write.replica),
                epoch: Epoch(write.epoch),
            };
            let seq = write.seq;
            frontier.note(Dot { origin, seq });
        }
        frontier
    }
}

pub(super) async fn send(stream: &mut PeerStream, message: &impl Serialize) -> io::Result<()> {
    write_frame(stream, &serde_json::to_vec(message)?).await
}

pub(super) async fn receive<T: DeserializeOwned>(stream: &mut PeerStream) -> io::Result<T> {
    let frame = read_frame(stream, FRAME_MAX).await?;
    Ok(serde_json::from_slice(&frame)?)
}
