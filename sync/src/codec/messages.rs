//! The wire format of a message.

use bincode::{BorrowDecode, Encode};
use bytes::Bytes;

use super::DecodeError;
use super::deltas::{WireDelta, WireKey, WireOrigin, changes_from_wire, documents_from_wire};
use super::tree::WireTree;
use super::vectors::WireVectors;
use crate::model::{Delta, Key, PeerId, ReplicaId, Timestamp, VersionVector};
use crate::protocol::{Message, PullChunk, SnapshotChunk, Standing};
use crate::storage::RosterLine;

#[derive(Encode, BorrowDecode)]
pub(super) enum WireMessage<'f> {
    Push {
        changes: Vec<WireDelta<'f>>,
    },
    Vector {
        origin: WireOrigin,
        vector: WireVectors<'f>,
    },
    Ack {
        origin: WireOrigin,
        upto: u64,
    },
    PullRequest {
        session: u64,
        vector: WireVectors<'f>,
    },
    PullChunk {
        session: u64,
        index: u64,
        changes: Vec<WireDelta<'f>>,
        claim: Option<WireVectors<'f>>,
    },
    PullMore {
        session: u64,
    },
    Busy {
        session: u64,
    },
    Standing {
        origin: WireOrigin,
        /// The replica's version vector and the horizon.
        vectors: WireVectors<'f>,
        wall_ms: u64,
        floor: u64,
        sound: bool,
        asks: bool,
        roster: Vec<WireRosterLine<'f>>,
    },
    SnapshotRequest {
        session: u64,
        after: Option<WireKey<'f>>,
        line: WireRosterLine<'f>,
    },
    SnapshotChunk {
        session: u64,
        index: u64,
        after: Option<WireKey<'f>>,
        upto: Option<WireKey<'f>>,
        documents: Vec<WireDelta<'f>>,
        /// The server's version vector, its claim and, in the last chunk, the horizon.
        vectors: WireVectors<'f>,
        floor: u64,
        /// The roster, in the last chunk only.
        end: Option<Vec<WireRosterLine<'f>>>,
    },
    Tree(WireTree<'f>),
}

#[derive(Encode, BorrowDecode)]
pub(super) struct WireRosterLine<'f> {
    pub(super) replica: [u8; 16],
    pub(super) name: &'f str,
    pub(super) fenced: bool,
    pub(super) born: u64,
}

pub(super) fn vector_to_wire(vector: &VersionVector) -> WireVectors<'static> {
    WireVectors::new([vector])
}

pub(super) fn vector_from_wire(wire: WireVectors<'_>) -> Result<VersionVector, DecodeError> {
    let [vector] = wire.read()?;
    Ok(vector)
}

impl<'f> WireMessage<'f> {
    fn standing(standing: &'f Standing) -> Self {
        Self::Standing {
            origin: standing.origin.into(),
            vectors: WireVectors::new([&standing.vector, &standing.horizon]),
            wall_ms: standing.wall_ms,
            floor: standing.floor.0,
            sound: standing.sound,
            asks: standing.asks,
            roster: standing.roster.iter().map(WireRosterLine::from).collect(),
        }
    }

    /// A document's writes are encoded consecutively, each with its key.
    fn snapshot_chunk(chunk: &'f SnapshotChunk) -> Self {
        let documents = chunk.documents.iter().flat_map(|(key, writes)| {
            let delta = move |write| WireDelta::new(key, write);
            writes.iter().map(delta)
        });
        let end = chunk.end.as_ref();
        Self::SnapshotChunk {
            session: chunk.session,
            index: chunk.index,
            after: chunk.after.as_ref().map(WireKey::from),
            upto: chunk.upto.as_ref().map(WireKey::from),
            documents: documents.collect(),
            vectors: match end {
                Some((horizon, _)) => WireVectors::new([&chunk.vector, &chunk.claim, horizon]),
                None => WireVectors::new([&chunk.vector, &chunk.claim]),
            },
            floor: chunk.floor.0,
            end: end.map(|(_, roster)| roster.iter().map(WireRosterLine::from).collect()),
        }
    }
}

impl<'f> From<&'f RosterLine> for WireRosterLine<'f> {
    fn from(line: &'f RosterLine) -> Self {
        Self {
            replica: line.replica.0,
            name: line.name.as_str(),
            fenced: line.fenced,
            born: line.born.0,
        }
    }
}

/// Longest name of a node in a roster, in bytes.
const NAME_BYTES_MAX: usize = 512;
/// The maximum number of replicas in a roster.
const ROSTER_MAX: usize = 8192;

impl TryFrom<WireRosterLine<'_>> for RosterLine {
    type Error = DecodeError;

    fn try_from(wire: WireRosterLine<'_>) -> Result<Self, DecodeError> {
        if wire.name.len() > NAME_BYTES_MAX {
            return Err(DecodeError::Unsound("the name of a node is too long"));
        }
        Ok(Self {
            replica: ReplicaId(wire.replica),
            name: PeerId::new(wire.name),
            fenced: wire.fenced,
            born: date_from_wire(wire.born)?,
            absent_ms: 0,
        })
    }
}

pub(super) fn date_from_wire(date: u64) -> Result<Timestamp, DecodeError> {
    let date = Timestamp(date);
    match date <= Timestamp::LAST {
        true => Ok(date),
        false => Err(DecodeError::Unsound("a timestamp is out of range")),
    }
}

pub(super) fn roster_from_wire(
    roster: Vec<WireRosterLine<'_>>,
) -> Result<Vec<RosterLine>, DecodeError> {
    if roster.len() > ROSTER_MAX {
        return Err(DecodeError::Unsound("a roster is too long"));
    }
    roster.into_iter().map(RosterLine::try_from).collect()
}

impl<'f> From<&'f Message> for WireMessage<'f> {
    fn from(message: &'f Message) -> Self {
        let changes = |changes: &'f [Delta]| changes.iter().map(WireDelta::from).collect();
        match message {
            Message::Push { changes: pushed } => Self::Push {
                changes: changes(pushed),
            },
            Message::Vector { origin, vector } => Self::Vector {
                origin: (*origin).into(),
                vector: vector_to_wire(vector),
            },
            Message::Ack { origin, upto } => Self::Ack {
                origin: (*origin).into(),
                upto: *upto,
            },
            Message::PullRequest { session, vector } => Self::PullRequest {
                session: *session,
                vector: vector_to_wire(vector),
            },
            Message::PullChunk(chunk) => Self::PullChunk {
                session: chunk.session,
                index: chunk.index,
                changes: changes(&chunk.changes),
                claim: chunk.claim.as_ref().map(vector_to_wire),
            },
            Message::PullMore { session } => Self::PullMore { session: *session },
            Message::Busy { session } => Self::Busy { session: *session },
            Message::Standing(standing) => Self::standing(standing),
            Message::SnapshotRequest {
                session,
                after,
                line,
            } => Self::SnapshotRequest {
                session: *session,
                after: after.as_ref().map(WireKey::from),
                line: line.into(),
            },
            Message::SnapshotChunk(chunk) => Self::snapshot_chunk(chunk),
            Message::Tree(message) => Self::Tree(message.into()),
        }
    }
}

impl WireMessage<'_> {
    /// `keep` turns the values in a snapshot chunk into bytes that outlive the frame.
    pub(super) fn into_message(
        self,
        keep: &dyn Fn(&[u8]) -> Bytes,
    ) -> Result<Message, DecodeError> {
        let changes = changes_from_wire;
        Ok(match self {
            Self::Push { changes: pushed } => Message::Push {
                changes: changes(pushed)?,
            },
            Self::Vector { origin, vector } => Message::Vector {
                origin: origin.into(),
                vector: vector_from_wire(vector)?,
            },
            Self::Ack { origin, upto } => Message::Ack {
                origin: origin.into(),
                upto,
            },
            Self::PullRequest { session, vector } => Message::PullRequest {
                session,
                vector: vector_from_wire(vector)?,
            },
            Self::PullChunk {
                session,
                index,
                changes: pulled,
                claim,
            } => Message::PullChunk(PullChunk {
                session,
                index,
                changes: changes(pulled)?,
                claim: claim.map(vector_from_wire).transpose()?,
            }),
            Self::PullMore { session } => Message::PullMore { session },
            Self::Busy { session } => Message::Busy { session },
            Self::Standing {
                origin,
                vectors,
                wall_ms,
                floor,
                sound,
                asks,
                roster,
            } => {
                let [vector, horizon] = vectors.read()?;
                Message::Standing(Box::new(Standing {
                    origin: origin.into(),
                    vector,
                    wall_ms,
                    floor: date_from_wire(floor)?,
                    horizon,
                    sound,
                    asks,
                    roster: roster_from_wire(roster)?,
                }))
            }
            Self::SnapshotRequest {
                session,
                after,
                line,
            } => Message::SnapshotRequest {
                session,
                after: after.map(Key::try_from).transpose()?,
                line: line.try_into()?,
            },
            Self::SnapshotChunk {
                session,
                index,
                after,
                upto,
                documents,
                vectors,
                floor,
                end,
            } => {
                let (vector, claim, end) = match end {
                    Some(roster) => {
                        let [vector, claim, horizon] = vectors.read()?;
                        (vector, claim, Some((horizon, roster_from_wire(roster)?)))
                    }
                    None => {
                        let [vector, claim] = vectors.read()?;
                        (vector, claim, None)
                    }
                };
                Message::SnapshotChunk(Box::new(SnapshotChunk {
                    session,
                    index,
                    after: after.map(Key::try_from).transpose()?,
                    upto: upto.map(Key::try_from).transpose()?,
                    documents: documents_from_wire(documents, keep)?,
                    vector,
                    claim,
                    floor: date_from_wire(floor)?,
                    end,
                }))
            }
            Self::Tree(message) => Message::Tree(message.try_into()?),
        })
    }
}
