//! SQL values. They are opaque: compared bit for bit and written back as they were read.

use std::collections::BTreeMap;
use std::sync::Arc;

use basic_database_types::{Code, Error};
use bincode::{Decode, Encode};
use serde_json::json;

use crate::error::Result;

/// The values of a row's key columns.
pub(crate) type Key = Vec<Value>;
/// A row's values by column id.
pub(crate) type Row = BTreeMap<u32, Value>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum Value {
    Null,
    /// Wide enough for both signed and unsigned 64-bit columns.
    Int(i128),
    /// The bits of an `f64`.
    Real(u64),
    /// Usually UTF-8; SQLite does not enforce it.
    Text(Arc<[u8]>),
    Blob(Arc<[u8]>),
}

impl Value {
    pub(crate) fn blob(bytes: &[u8]) -> Self {
        Self::Blob(bytes.into())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(bytes) | Self::Blob(bytes) => bytes,
            _ => &[],
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Self::Int(number) => number.to_string(),
            _ => String::from_utf8_lossy(self.bytes()).into_owned(),
        }
    }

    pub(crate) fn optional(&self) -> Option<String> {
        (*self != Self::Null).then(|| self.text())
    }

    /// `None` for NULL, a negative number and anything that is no number.
    pub(crate) fn unsigned(&self) -> Option<u64> {
        match self {
            Self::Int(number) => u64::try_from(*number).ok(),
            _ => self.text().parse().ok(),
        }
    }

    pub(crate) fn number(&self) -> Result<u64> {
        let invalid = || Error::new(Code::Other, "a count is not an unsigned 64-bit integer");
        self.unsigned().ok_or_else(invalid)
    }

    /// An SQL condition, where NULL is false.
    pub(crate) fn is_true(&self) -> bool {
        self.unsigned().is_some_and(|number| number != 0)
    }

    pub(crate) fn signed(&self) -> Result<i64> {
        let invalid = |_| Error::new(Code::Other, "a counter is not a signed 64-bit integer");
        self.text().parse().map_err(invalid)
    }

    /// The form shown to administrators and saved to files.
    pub(crate) fn json(&self) -> serde_json::Value {
        match self {
            Self::Null => json!(null),
            Self::Int(number) => {
                serde_json::to_value(number).unwrap_or_else(|_| json!(self.text()))
            }
            Self::Real(bits) if f64::from_bits(*bits).is_finite() => json!(f64::from_bits(*bits)),
            Self::Real(bits) => json!(f64::from_bits(*bits).to_string()),
            Self::Text(bytes) if str::from_utf8(bytes).is_ok() => json!(self.text()),
            Self::Text(bytes) | Self::Blob(bytes) => json!({ "hex": hex::encode(bytes) }),
        }
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Int(number.into())
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.as_bytes().into())
    }
}

/// Parses a key as the triggers write it: comma-separated values, each a type letter and hex digits.
pub(crate) fn parse_key(text: &[u8]) -> Option<Key> {
    let value = |part: &[u8]| {
        let (kind, digits) = part.split_first()?;
        let bytes = hex::decode(digits).ok()?;
        Some(match kind {
            b'i' => Value::Int(str::from_utf8(&bytes).ok()?.parse().ok()?),
            b'r' => Value::Real(str::from_utf8(&bytes).ok()?.parse::<f64>().ok()?.to_bits()),
            b't' => Value::Text(bytes.into()),
            b'b' => Value::Blob(bytes.into()),
            b'n' => Value::Null,
            _ => return None,
        })
    };
    text.split(|byte| *byte == b',').map(value).collect()
}

/// The first `N` bytes of the BLAKE3 hash.
pub(crate) fn hash<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let hash = blake3::hash(bytes);
    std::array::from_fn(|index| hash.as_bytes()[index])
}
