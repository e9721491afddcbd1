//! Persistent causal stability state (`protocol/stability.rs`): six values in `meta`.
//!
//! | key | value |
//! |---|---|
//! | `roster` | for each replica: its id 16 bytes, fenced u8 (0 or 1), born u64, absent u64 in ms, length of its name u16, the name |
//! | `floor` | u64, a timestamp: the low watermark |
//! | `heard` | u64, a timestamp; absent where it is 0 |
//! | `horizon` | for each origin: origin 24, count u32 of ranges, first and last u64 of each |
//! | `fill` | bootstrap progress. 0 or 1 u8: peers accept nothing from this replica until it is done; length u16 and key as in `entries`, up to which it is done; the claim, encoded like `horizon` |
//! | `unindexed` | a key as in `entries`, or nothing: documents after it may be missing in the dot index |

use super::records::{self, Cursor};
use super::{Reader, StoreError, Table, Writer};
use crate::model::{Key, PeerId, ReplicaId, SeqRange, Timestamp, VersionVector};

const ROSTER: &[u8] = b"roster";
const FLOOR: &[u8] = b"floor";
const HEARD: &[u8] = b"heard";
const HORIZON: &[u8] = b"horizon";
const FILL: &[u8] = b"fill";
const UNINDEXED: &[u8] = b"unindexed";

/// One replica's entry in the roster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RosterLine {
    /// The replica's id.
    pub replica: ReplicaId,
    /// The node that hosts or hosted it.
    pub name: PeerId,
    /// Whether it is fenced, so that its data is no longer accepted.
    pub fenced: bool,
    /// A lower bound on the timestamps of its own writes.
    pub born: Timestamp,
    /// How long it has been out of contact while most others were reachable, in milliseconds.
    pub absent_ms: u64,
}

/// The state of a bootstrap in progress.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Fill {
    /// Whether peers must reject this replica's data until the snapshot is installed.
    pub needed: bool,
    /// The progress, once part of the snapshot is installed.
    pub done: Option<FillDone>,
}

/// The installed part of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FillDone {
    /// The last key covered.
    pub upto: Key,
    /// The intersection of the vectors of all servers so far. It may be empty, which differs from
    /// having had no server yet.
    pub claim: VersionVector,
}

impl Fill {
    /// The key to resume after.
    pub fn after(&self) -> Option<&Key> {
        self.done.as_ref().map(|done| &done.upto)
    }
}

/// The documents from a snapshot that are not in the dot index yet.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Unindexed {
    /// The documents after this key, or all documents if `None`.
    pub after: Option<Key>,
}

/// The persistent causal stability state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settlement {
    /// The replicas of the cluster.
    pub roster: Vec<RosterLine>,
    /// The low watermark: this replica will stamp no further write at or below it.
    pub floor: Timestamp,
    /// The highest low watermark reported to this replica while peers reject its data.
    pub heard: Timestamp,
    /// The writes that all replicas had at the last garbage collection.
    pub horizon: VersionVector,
    /// The bootstrap in progress, if any.
    pub fill: Option<Fill>,
    /// The documents that are not in the dot index yet.
    pub unindexed: Option<Unindexed>,
}

/// Reads the causal stability state.
///
/// # Errors
/// [`StoreError`].
pub fn settlement(reader: &dyn Reader) -> Result<Settlement, StoreError> {
    let bytes = reader.get(Table::Meta, ROSTER)?.unwrap_or_default();
    let mut cursor = Cursor::new(Table::Meta, &bytes);
    let mut roster = Vec::new();
    while !cursor.is_at_end() {
        let replica = ReplicaId(cursor.array()?);
        let fenced = cursor.array()? == [1];
        let (born, absent_ms) = (Timestamp(cursor.u64()?), cursor.u64()?);
        let length = usize::from(cursor.u16()?);
        let name = std::str::from_utf8(cursor.take(length)?);
        let name = name.map_err(|_| cursor.corrupted("a name is not UTF-8"))?;
        roster.push(RosterLine {
            replica,
            name: PeerId::new(name),
            fenced,
            born,
            absent_ms,
        });
    }
    let date = |key| match reader.get(Table::Meta, key)? {
        Some(bytes) => Cursor::new(Table::Meta, &bytes).u64().map(Timestamp),
        None => Ok(Timestamp(0)),
    };
    let (floor, heard) = (date(FLOOR)?, date(HEARD)?);
    let bytes = reader.get(Table::Meta, HORIZON)?.unwrap_or_default();
    let horizon = decode_vector(&mut Cursor::new(Table::Meta, &bytes))?;
    let fill = match reader.get(Table::Meta, FILL)? {
        Some(bytes) => Some(decode_fill(&bytes)?),
        None => None,
    };
    let unindexed = unindexed(reader)?;
    Ok(Settlement {
        roster,
        floor,
        heard,
        horizon,
        fill,
        unindexed,
    })
}

/// Reads which documents are not in the dot index yet.
///
/// # Errors
/// [`StoreError`].
pub fn unindexed(reader: &dyn Reader) -> Result<Option<Unindexed>, StoreError> {
    let after = match reader.get(Table::Meta, UNINDEXED)?.as_deref() {
        None => return Ok(None),
        Some([]) => None,
        Some(key) => Some(records::decode_key(key)?),
    };
    Ok(Some(Unindexed { after }))
}

/// Writes the causal stability state.
///
/// # Errors
/// [`StoreError`].
pub fn set_settlement(writer: &mut dyn Writer, all: &Settlement) -> Result<(), StoreError> {
    let mut bytes = Vec::new();
    for line in &all.roster {
        bytes.extend(line.replica.0);
        bytes.push(u8::from(line.fenced));
        bytes.extend(line.born.0.to_be_bytes());
        bytes.extend(line.absent_ms.to_be_bytes());
        put_short(&mut bytes, line.name.as_str().as_bytes());
    }
    writer.insert(Table::Meta, ROSTER, &bytes)?;
    writer.insert(Table::Meta, FLOOR, &all.floor.0.to_be_bytes())?;
    match all.heard {
        Timestamp(0) => writer.remove(Table::Meta, HEARD)?,
        Timestamp(heard) => writer.insert(Table::Meta, HEARD, &heard.to_be_bytes())?,
    }
    let mut bytes = Vec::new();
    put_vector(&mut bytes, &all.horizon);
    writer.insert(Table::Meta, HORIZON, &bytes)?;
    match &all.unindexed {
        Some(Unindexed { after }) => {
            let after = after.as_ref().map(records::encode_key);
            writer.insert(Table::Meta, UNINDEXED, &after.unwrap_or_default())?;
        }
        None => writer.remove(Table::Meta, UNINDEXED)?,
    }
    let Some(fill) = &all.fill else {
        return writer.remove(Table::Meta, FILL);
    };
    let mut bytes = vec![u8::from(fill.needed)];
    let after = fill.after().map(records::encode_key);
    put_short(&mut bytes, &after.unwrap_or_default());
    if let Some(done) = &fill.done {
        put_vector(&mut bytes, &done.claim);
    }
    writer.insert(Table::Meta, FILL, &bytes)
}

fn decode_fill(bytes: &[u8]) -> Result<Fill, StoreError> {
    let mut cursor = Cursor::new(Table::Meta, bytes);
    let needed = cursor.array()? == [1];
    let length = usize::from(cursor.u16()?);
    let key = cursor.take(length)?;
    let done = match key {
        [] => None,
        key => Some(FillDone {
            upto: records::decode_key(key)?,
            claim: decode_vector(&mut cursor)?,
        }),
    };
    Ok(Fill { needed, done })
}

/// Appends `text` with a u16 length prefix, which is enough for all names and keys.
fn put_short(bytes: &mut Vec<u8>, text: &[u8]) {
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    bytes.extend(length.to_be_bytes());
    bytes.extend(&text[..usize::from(length)]);
}

fn put_vector(bytes: &mut Vec<u8>, vector: &VersionVector) {
    for (origin, set) in vector.iter() {
        bytes.extend(records::encode_origin(origin));
        let count = u32::try_from(set.ranges().count()).unwrap_or(u32::MAX);
        bytes.extend(count.to_be_bytes());
        for range in set.ranges() {
            bytes.extend(range.first.to_be_bytes());
            bytes.extend(range.last.to_be_bytes());
        }
    }
}

fn decode_vector(cursor: &mut Cursor<'_>) -> Result<VersionVector, StoreError> {
    let mut vector = VersionVector::default();
    while !cursor.is_at_end() {
        let origin = cursor.origin()?;
        let count = u32::from_be_bytes(cursor.array()?);
        for _ in 0..count {
            let range = SeqRange::checked(cursor.u64()?, cursor.u64()?);
            let range = range.ok_or(cursor.corrupted("a range of numbers is invalid"))?;
            vector.insert_range(origin, range);
        }
    }
    Ok(vector)
}

#[cfg(test)]
mod tests {
    use super::super::{Finish, MemoryStorage, Storage, read};
    use super::*;
    use crate::model::{Collection, Dot, Epoch, Origin};

    fn settled() -> Settlement {
        let origin = Origin {
            replica: ReplicaId([7; 16]),
            epoch: Epoch(1),
        };
        let mut horizon = VersionVector::default();
        for seq in [1, 2, 5] {
            horizon.insert(Dot { origin, seq });
        }
        Settlement {
            roster: vec![RosterLine {
                replica: origin.replica,
                name: PeerId::new("n1"),
                fenced: true,
                born: Timestamp(3),
                absent_ms: 4,
            }],
            floor: Timestamp(9),
            heard: Timestamp(11),
            fill: Some(Fill {
                needed: true,
                done: Some(FillDone {
                    upto: key(),
                    claim: horizon.clone(),
                }),
            }),
            horizon,
            unindexed: Some(Unindexed { after: Some(key()) }),
        }
    }

    fn key() -> Key {
        Key::new(Collection::new("users").unwrap(), "u1").unwrap()
    }

    #[test]
    fn the_stability_state_round_trips() {
        let storage = MemoryStorage::default();
        assert_eq!(read(&storage, settlement).unwrap(), Settlement::default());
        let without_fill = Settlement {
            heard: Timestamp(0),
            fill: None,
            unindexed: None,
            ..settled()
        };
        let empty_fill = Settlement {
            fill: Some(Fill::default()),
            unindexed: Some(Unindexed::default()),
            ..settled()
        };
        // Part of the snapshot is installed, but the claim is empty.
        let claims_nothing = Settlement {
            fill: Some(Fill {
                needed: false,
                done: Some(FillDone {
                    upto: key(),
                    claim: VersionVector::default(),
                }),
            }),
            ..settled()
        };
        for all in [settled(), empty_fill, claims_nothing, without_fill] {
            let set = storage.write(&mut |writer| {
                set_settlement(writer, &all)?;
                Ok(Finish::Commit)
            });
            set.unwrap();
            assert_eq!(read(&storage, settlement).unwrap(), all);
        }
    }
}
