//! The binary encoding of records: bincode's standard configuration, with size limits.

use basic_database_types::{Code, Error};
use bincode::config::standard;
use bincode::{Decode, Encode};

use crate::error::Result;

/// The largest encoded item, and so the largest row.
pub(crate) const ITEM_BYTES_MAX: usize = 256 << 20;

/// The forms of bincode's variable-length integers that follow a marker byte.
#[derive(Clone, Copy)]
pub(crate) enum Width {
    U16,
    U64,
}

pub(crate) fn encode(item: &impl Encode) -> Vec<u8> {
    bincode::encode_to_vec(item, standard()).expect("encoding into memory cannot fail")
}

/// Encodes a short collection with a length that takes two or eight bytes more than it needs. It decodes as usual.
pub(crate) fn encode_wide(collection: &impl Encode, width: Width) -> Vec<u8> {
    let bytes = encode(collection);
    match (bytes.split_first(), width) {
        (Some((&length @ ..=250, items)), Width::U16) => [&[251, length, 0][..], items].concat(),
        (Some((&length @ ..=250, items)), Width::U64) => {
            [&[253][..], &u64::from(length).to_le_bytes(), items].concat()
        }
        _ => bytes,
    }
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
