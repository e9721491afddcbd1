//! The wire format of a write.

use bincode::{BorrowDecode, Decode, Encode};
use bytes::Bytes;

use super::DecodeError;
use crate::model::document::{Part, PartWrite, Tag, Write};
use crate::model::{
    Collection, Delta, Dot, Epoch, Key, Origin, ReplicaId, SeqRange, Timestamp, Version,
};

#[derive(Encode, BorrowDecode)]
pub(super) struct WireKey<'f> {
    pub(super) collection: &'f str,
    pub(super) name: &'f str,
}

#[derive(Encode, BorrowDecode)]
pub(super) struct WireDelta<'f> {
    pub(super) collection: &'f str,
    pub(super) name: &'f str,
    pub(super) clock: u64,
    pub(super) origin: WireOrigin,
    pub(super) seq: u64,
    pub(super) parts: Vec<WirePart<'f>>,
}

#[derive(Encode, BorrowDecode)]
pub(super) struct WirePart<'f> {
    pub(super) part: WirePartName<'f>,
    pub(super) value: Option<&'f [u8]>,
}

#[derive(Encode, BorrowDecode)]
pub(super) enum WirePartName<'f> {
    Root,
    Field(&'f str),
    Tally(WireOrigin),
    Reset(WireOrigin),
    Set,
    Element {
        origin: WireOrigin,
        seq: u64,
        index: u16,
    },
    Expiry,
}

#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct WireOrigin {
    pub(super) replica: [u8; 16],
    pub(super) epoch: u64,
}

impl From<Origin> for WireOrigin {
    fn from(origin: Origin) -> Self {
        Self {
            replica: origin.replica.0,
            epoch: origin.epoch.0,
        }
    }
}

impl From<WireOrigin> for Origin {
    fn from(wire: WireOrigin) -> Self {
        Self {
            replica: ReplicaId(wire.replica),
            epoch: Epoch(wire.epoch),
        }
    }
}

impl<'f> From<&'f Delta> for WireDelta<'f> {
    fn from(delta: &'f Delta) -> Self {
        Self::new(&delta.key, &delta.write)
    }
}

impl<'f> WireDelta<'f> {
    pub(super) fn new(key: &'f Key, write: &'f Write) -> Self {
        let Version { clock, dot } = write.version;
        let part = |write: &'f PartWrite| WirePart {
            part: (&write.part).into(),
            value: write.value.as_deref(),
        };
        Self {
            collection: key.collection().as_str(),
            name: key.name(),
            clock: clock.0,
            origin: dot.origin.into(),
            seq: dot.seq,
            parts: write.parts.iter().map(part).collect(),
        }
    }
}

impl<'f> From<&'f Part> for WirePartName<'f> {
    fn from(part: &'f Part) -> Self {
        match part {
            Part::Root => Self::Root,
            Part::Field(name) => Self::Field(name),
            Part::Tally(origin) => Self::Tally((*origin).into()),
            Part::Reset(origin) => Self::Reset((*origin).into()),
            Part::Set => Self::Set,
            Part::Element(Tag { dot, index }) => Self::Element {
                origin: dot.origin.into(),
                seq: dot.seq,
                index: *index,
            },
            Part::Expiry => Self::Expiry,
        }
    }
}

impl From<WirePartName<'_>> for Part {
    fn from(wire: WirePartName<'_>) -> Self {
        match wire {
            WirePartName::Root => Self::Root,
            WirePartName::Field(name) => Self::Field(name.into()),
            WirePartName::Tally(origin) => Self::Tally(origin.into()),
            WirePartName::Reset(origin) => Self::Reset(origin.into()),
            WirePartName::Set => Self::Set,
            WirePartName::Element { origin, seq, index } => {
                let origin = origin.into();
                let dot = Dot { origin, seq };
                Self::Element(Tag { dot, index })
            }
            WirePartName::Expiry => Self::Expiry,
        }
    }
}

impl WireDelta<'_> {
    /// Reuses the collection of `before` if it is the same. `keep` makes bytes that outlive the frame.
    fn into_delta(
        self,
        before: Option<&Key>,
        keep: &dyn Fn(&[u8]) -> Bytes,
    ) -> Result<Delta, DecodeError> {
        let wire = self;
        let unsound = |_| DecodeError::Unsound("a key has an invalid name");
        let same = before.map(Key::collection);
        let collection = match same.filter(|one| one.as_str() == wire.collection) {
            Some(same) => same.clone(),
            None => Collection::new(wire.collection).map_err(unsound)?,
        };
        let key = Key::new(collection, wire.name).map_err(unsound)?;
        if SeqRange::checked(wire.seq, wire.seq).is_none() {
            return Err(DecodeError::Unsound("a sequence number is out of range"));
        }
        let clock = Timestamp(wire.clock);
        if clock > Timestamp::LAST {
            return Err(DecodeError::Unsound("a timestamp is out of range"));
        }
        let dot = Dot {
            origin: wire.origin.into(),
            seq: wire.seq,
        };
        let part = |wire: WirePart<'_>| PartWrite {
            part: wire.part.into(),
            value: wire.value.map(keep),
        };
        let write = Write {
            version: Version { clock, dot },
            parts: wire.parts.into_iter().map(part).collect(),
        };
        let unsound = |_| DecodeError::Unsound("a write has invalid parts");
        write.check().map_err(unsound)?;
        Ok(Delta { key, write })
    }
}

pub(super) fn changes_from_wire(wire: Vec<WireDelta<'_>>) -> Result<Vec<Delta>, DecodeError> {
    let mut changes: Vec<Delta> = Vec::with_capacity(wire.len());
    for delta in wire {
        let last = changes.last().map(|change| &change.key);
        changes.push(delta.into_delta(last, &Bytes::copy_from_slice)?);
    }
    Ok(changes)
}

impl<'f> From<&'f Key> for WireKey<'f> {
    fn from(key: &'f Key) -> Self {
        Self {
            collection: key.collection().as_str(),
            name: key.name(),
        }
    }
}

impl TryFrom<WireKey<'_>> for Key {
    type Error = DecodeError;

    fn try_from(wire: WireKey<'_>) -> Result<Self, DecodeError> {
        let unsound = |_| DecodeError::Unsound("a key has an invalid name");
        let collection = Collection::new(wire.collection).map_err(unsound)?;
        Key::new(collection, wire.name).map_err(unsound)
    }
}

pub(super) fn documents_from_wire(
    wire: Vec<WireDelta<'_>>,
    keep: &dyn Fn(&[u8]) -> Bytes,
) -> Result<Vec<(Key, Vec<Write>)>, DecodeError> {
    let mut documents: Vec<(Key, Vec<Write>)> = Vec::new();
    for delta in wire {
        let last = documents.last().map(|(key, _)| key);
        let Delta { key, write } = delta.into_delta(last, keep)?;
        match documents.last_mut() {
            Some((last, writes)) if *last == key => writes.push(write),
            Some((last, _)) if *last > key => {
                return Err(DecodeError::Unsound(
                    "the documents of a snapshot are out of order",
                ));
            }
            _ => documents.push((key, vec![write])),
        }
    }
    Ok(documents)
}
