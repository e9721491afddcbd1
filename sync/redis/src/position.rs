//! How much of the cluster's data a server has. No IO.
//!
//! A position never claims more than the server has. A position changes only when the server is promoted or
//! restarted, or is observed to have what its source has offered.

use basic_writer::Version;
use serde::{Deserialize, Serialize};

/// The fields are in the order of their rank.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position {
    /// False once a term has ended in which the server was neither the writer nor a standby. The server may then
    /// lack writes that a restarted server has, although only its own offset is known.
    pub(super) is_current: bool,
    /// The term of the last writer whose data the server had, as of the promotion. `None` if the data is not the cluster's.
    pub(super) term: Option<Version>,
    pub(super) extent: Extent,
    /// The last offset that a restarted standby had recorded, and otherwise zero.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) checkpoint: u64,
}

/// How much of a term's data a server has. The append-only file does not store the offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Extent {
    #[default]
    Empty,
    /// The number of keys in data that is not the cluster's.
    Keys(u64),
    RestartedStandby,
    RestartedWriter,
    /// The replication offset of a server that has run ever since.
    Offset(u64),
}

/// A point in a replication stream. Of two servers with one id, that with the greater offset has all that the other has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) id: String,
    pub(super) offset: u64,
}

/// What the server's directory records about its append-only file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Stored {
    /// The id of the voter to which the file belongs.
    pub(super) node: u64,
    pub(super) term: Option<Version>,
    /// The server was the writer of `term`.
    pub(super) led: bool,
    /// The last term in which the server was promoted, whether it opened or not.
    pub(super) promoted: Option<Version>,
}

impl basic_writer::Position for Position {
    fn covers(&self, other: &Self) -> bool {
        self >= other
    }
}

impl Position {
    pub(super) fn at(term: Version, offset: u64) -> Self {
        Self {
            is_current: true,
            term: Some(term),
            extent: Extent::Offset(offset),
            checkpoint: 0,
        }
    }

    /// The position of a server that has just loaded this many keys.
    pub(super) fn restarted(stored: &Stored, keys: u64) -> Self {
        Self {
            is_current: stored.term.is_some(),
            term: stored.term,
            extent: match stored.term {
                Some(_) if stored.led => Extent::RestartedWriter,
                Some(_) => Extent::RestartedStandby,
                None if keys > 0 => Extent::Keys(keys),
                None => Extent::Empty,
            },
            checkpoint: 0,
        }
    }

    /// Whether the server has the cluster's data only from its own files.
    pub(super) fn is_restarted(&self) -> bool {
        matches!(
            self.extent,
            Extent::RestartedStandby | Extent::RestartedWriter
        )
    }

    /// The replication offset, if the server still has every write that it has confirmed.
    pub(super) fn offset(&self) -> Option<u64> {
        match self.extent {
            Extent::Offset(offset) if self.is_current => Some(offset),
            _ => None,
        }
    }
}

impl Mark {
    pub(super) fn includes(&self, other: &Self) -> bool {
        self.id == other.id && self.offset >= other.offset
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
