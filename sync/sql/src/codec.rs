//! The binary encoding of records: bincode's standard configuration, with size limits.

use bincode::config::standard;
use bincode::{Decode, Encode};

use crate::error::{Code, Error, Result};

/// The largest encoded item, and so the largest row.
pub(crate) const ITEM_BYTES_MAX: usize = 256 << 20;

pub(crate) fn encode(item: &impl Encode) -> Vec<u8> {
    bincode::encode_to_vec(item, standard()).expect("encoding into memory cannot fail")
}

pub(crate) fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T> {
    // bincode allocates the length that the input claims, so short input gets a low limit.
    let decoded = if bytes.len() <= 64 << 10 {
        bincode::decode_from_slice(bytes, standard().with_limit::<{ 8 << 20 }>())
    } else {
        bincode::decode_from_slice(bytes, standard().with_limit::<{ 2 * ITEM_BYTES_MAX }>())
    };
    match decoded {
        Ok((item, used)) if used == bytes.len() => Ok(item),
        _ => Err(corrupt()),
    }
}

pub(crate) fn corrupt() -> Error {
    Error::new(Code::Invalid, "replication data is corrupt or truncated")
}
