//! The parts of a document and the values that a write assigns to them.

use bytes::Bytes;
use thiserror::Error;

use super::json;
use crate::model::{Dot, Origin, SEQ_MAX, Seq, Version};

/// Maximum length in bytes of the name of a field that is stored as a separate part.
pub const FIELD_BYTES_MAX: usize = 512;

/// One register of a document. The parts of a write are sorted in this type's order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Part {
    /// The whole document as JSON text, or no value if deleted. It supersedes every older part that
    /// it [covers](Part::is_covered_by_root).
    Root,
    /// One top-level field, applied on top of the root's object: its JSON text, or no value if removed.
    Field(Box<str>),
    /// The running total of one origin's additions to a counter: an [`Amount`]. Only that origin writes it.
    Tally(Origin),
    /// How much of that origin's tally a deletion had observed: an [`Amount`].
    Reset(Origin),
    /// Marks that a set exists, even without elements (an empty value), or was deleted (no value).
    Set,
    /// One addition of an element: its canonical JSON, or no value if removed.
    Element(Tag),
    /// When the document expires: milliseconds since 1970 as a big-endian `u64`; no
    /// value: never.
    Expiry,
}

impl Part {
    /// Whether a newer root supersedes this part.
    ///
    /// Tallies and resets are exempt. A tally is a running total, which is meaningful only together
    /// with the amount subtracted from it. Deleting a counter must not remove additions that the
    /// deletion has not observed. Resets are also ranked by what they observed, not by time, so
    /// superseding them by time would make the result depend on the order of arrival.
    pub fn is_covered_by_root(&self) -> bool {
        match self {
            Self::Field(_) | Self::Set | Self::Element(_) | Self::Expiry => true,
            Self::Root | Self::Tally(_) | Self::Reset(_) => false,
        }
    }
}

/// Identifies one addition of a set element.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Tag {
    /// The write that added it.
    pub dot: Dot,
    /// The position among that write's additions.
    pub index: u16,
}

/// An amount as of a write: 8 bytes of [`Seq`] and 8 of `i64`, both big-endian.
///
/// In a tally, `seq` is the write that started the count. In a reset, it is the tally's last write
/// that the deletion observed, and `total` is the tally's value at that write. A reset does not
/// apply to a count that started after it: an origin whose tally was garbage-collected restarts
/// from zero, while other nodes may still hold a reset of the old count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Amount {
    /// The first write of a tally, or the last write that a reset observed.
    pub seq: Seq,
    /// The running total.
    pub total: i64,
}

impl Amount {
    /// Encodes it as the value of a part.
    pub fn encode(self) -> Bytes {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.seq.to_be_bytes());
        bytes[8..].copy_from_slice(&self.total.to_be_bytes());
        Bytes::copy_from_slice(&bytes)
    }

    /// Decodes the value of a part; `None` if it is not an amount.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (seq, total) = bytes.split_first_chunk()?;
        Some(Self {
            seq: Seq::from_be_bytes(*seq),
            total: i64::from_be_bytes(total.try_into().ok()?),
        })
    }
}

/// A write's assignment to one part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartWrite {
    /// The part.
    pub part: Part,
    /// Its value. Each [`Part`] variant documents the meaning of `None`.
    pub value: Option<Bytes>,
}

/// Orders two writes of one part; the greater wins.
///
/// Parts other than resets are ranked by version. Among resets, the one that observed more wins regardless of time: a
/// late deletion that observed little must not restore what an earlier one subtracted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank {
    seen: Seq,
    version: Version,
}

impl PartWrite {
    /// An upper estimate of its size in bytes.
    pub fn weight(&self) -> usize {
        const FIXED: usize = 64;
        let name = match &self.part {
            Part::Field(name) => name.len(),
            _ => 0,
        };
        FIXED + name + self.value.as_ref().map_or(0, Bytes::len)
    }

    /// The approximate size of the client data in bytes.
    ///
    /// Deletions and replication metadata count as zero. A counter has one tally per node run that
    /// added to it, and a deletion has one reset per tally, regardless of what clients wrote.
    pub fn value_bytes(&self) -> usize {
        let Some(value) = &self.value else {
            return 0;
        };
        match &self.part {
            Part::Root => value.len(),
            Part::Field(name) => name.len() + 4 + value.len(),
            Part::Set | Part::Element(_) => 1 + value.len(),
            Part::Tally(_) | Part::Reset(_) | Part::Expiry => 0,
        }
    }

    /// Checks that the value is valid for its part in a write with this `version`.
    ///
    /// # Errors
    /// [`InvalidWrite`] says what is wrong.
    pub fn check(&self, version: &Version) -> Result<(), InvalidWrite> {
        match (&self.part, &self.value) {
            (Part::Field(name), _) if name.len() > FIELD_BYTES_MAX => {
                Err(InvalidWrite::FieldName(name.len()))
            }
            (Part::Root, Some(text)) => check_json(text, json::DEPTH_MAX),
            (Part::Field(_), Some(text)) => check_json(text, json::DEPTH_MAX - 1),
            (Part::Element(tag), Some(_))
                if tag.dot.seq != version.dot.seq || !version.dot.is_by(tag.dot.origin) =>
            {
                Err(InvalidWrite::Foreign)
            }
            (Part::Element(_), Some(text)) => check_json(text, json::DEPTH_MAX - 1),
            (Part::Tally(origin), _) if !version.dot.is_by(*origin) => Err(InvalidWrite::Foreign),
            (Part::Tally(_), value) => check_amount(value.as_ref(), version.dot.seq),
            (Part::Reset(_), value) => check_amount(value.as_ref(), SEQ_MAX),
            (Part::Set, Some(mark)) if !mark.is_empty() => Err(InvalidWrite::Length),
            (Part::Expiry, Some(moment)) if moment.len() != 8 => Err(InvalidWrite::Length),
            _ => Ok(()),
        }
    }

    pub(super) fn rank(&self, version: Version) -> Rank {
        let seen = match (&self.part, &self.value) {
            (Part::Reset(_), Some(value)) => Amount::decode(value).map_or(0, |amount| amount.seq),
            _ => 0,
        };
        Rank { seen, version }
    }
}

fn check_json(text: &[u8], depth: u8) -> Result<(), InvalidWrite> {
    json::check(text, depth).map_err(InvalidWrite::Json)
}

fn check_amount(value: Option<&Bytes>, seq_max: Seq) -> Result<(), InvalidWrite> {
    let amount = value.and_then(|bytes| Amount::decode(bytes));
    match amount {
        Some(amount) if (1..=seq_max).contains(&amount.seq) => Ok(()),
        Some(_) => Err(InvalidWrite::Seq),
        None => Err(InvalidWrite::Length),
    }
}

/// One write to a document: the result of a client operation.
///
/// A dot always identifies the same parts with the same values. A copy may omit parts that have since been superseded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    /// The write's identity and timestamp.
    pub version: Version,
    /// The assignments, strictly ascending by part and never empty.
    pub parts: Vec<PartWrite>,
}

impl Write {
    /// Validates a write from a peer before it is merged.
    ///
    /// # Errors
    /// [`InvalidWrite`] says what is wrong.
    pub fn check(&self) -> Result<(), InvalidWrite> {
        self.check_order()?;
        self.parts
            .iter()
            .try_for_each(|part| part.check(&self.version))
    }

    pub(super) fn check_order(&self) -> Result<(), InvalidWrite> {
        if self.parts.is_empty() {
            return Err(InvalidWrite::Empty);
        }
        if !self.parts.is_sorted_by(|a, b| a.part < b.part) {
            return Err(InvalidWrite::Order);
        }
        Ok(())
    }

    pub(super) fn find(&self, part: &Part) -> Result<usize, usize> {
        self.parts.binary_search_by(|probe| probe.part.cmp(part))
    }

    /// An upper estimate of its size in a frame, in bytes.
    pub fn weight(&self) -> usize {
        const FIXED: usize = 64;
        FIXED + self.parts.iter().map(PartWrite::weight).sum::<usize>()
    }
}

/// A write is invalid. Nothing was changed; the sender is at fault.
#[derive(Debug, Error)]
pub enum InvalidWrite {
    /// It has no part.
    #[error("a write is empty")]
    Empty,
    /// Its parts are not strictly ascending.
    #[error("the parts of a write are out of order")]
    Order,
    /// A field's name is too long.
    #[error("the name of a field has {0} bytes; at most {FIELD_BYTES_MAX} are allowed")]
    FieldName(usize),
    /// A value is not valid JSON, or nests too deep.
    #[error("the value of a part is not JSON")]
    Json(#[source] serde_json::Error),
    /// A value is missing or has the wrong length.
    #[error("the value of a part has the wrong length")]
    Length,
    /// A counter amount has an impossible sequence number.
    #[error("a counter amount has an invalid sequence number")]
    Seq,
    /// It contains a part that belongs to another origin or write.
    #[error("a write contains a part that belongs to another write or origin")]
    Foreign,
}
