//! Properties that every decoder must satisfy for any input.
//!
//! There is one function per kind of input. It panics with a description if a decoder panics,
//! misinterprets input or fails to round-trip. The fuzz targets (`tests/fuzz`), corpus replay and
//! random-input tests all call these functions. They are not compiled into the agent: only
//! cargo-fuzz builds with `--cfg fuzzing`.
//!
//! Callers check allocations against [`bytes_max`].

use std::fmt::{Debug, Display};
use std::str::FromStr;

use bytes::Bytes;

use crate::codec::{self, FRAME_BYTES_MAX, HELLO_BYTES_MAX, LENGTH_BYTES};
use crate::model::document::Revision;
use crate::model::{Collection, Key, Version};
use crate::net::Cursor;
pub use crate::storage::fuzzing::{record, segment};

/// One kind of input: the name of its fuzz target and corpus, and the function that checks it.
pub type Property = (&'static str, fn(&[u8]));

/// All kinds of input that this crate decodes.
pub const PROPERTIES: [Property; 5] = [
    ("frame", frame),
    ("comparison", comparison),
    ("record", record),
    ("segment", segment),
    ("text", text),
];

/// The peak memory, in bytes, that a property may use for an input of this length. The decoded
/// value is compared with its round-tripped copy, so it is in memory twice.
pub fn bytes_max(length: usize) -> u64 {
    const FIXED: u64 = 64 * 1024;
    const PER_BYTE: u64 = 256;
    FIXED + PER_BYTE * length as u64
}

/// Checks a frame without its length prefix, as a message and as a handshake.
pub fn frame(bytes: &[u8]) {
    if let Ok(message) = codec::decode_message(bytes) {
        let frame = codec::encode_message(&message).expect("it came in a frame");
        // Dropped immediately: the decoded copy may be much larger than its encoding.
        assert_eq!(
            frame_body(&frame, FRAME_BYTES_MAX, codec::decode_message),
            message
        );
        // Connections use this decoder, in which documents share the frame's memory.
        let shared = codec::decode_message_of(&Bytes::copy_from_slice(bytes));
        assert_eq!(shared.ok(), Some(message));
    }
    if let Ok(hello) = codec::decode_hello(bytes) {
        let frame = codec::encode_hello(&hello);
        let same = frame_body(&frame, HELLO_BYTES_MAX, codec::decode_hello);
        assert_eq!(same, hello);
    }
}

/// Checks a `verify` frame without its length prefix, as a request and as a response.
pub fn comparison(bytes: &[u8]) {
    if let Ok(request) = codec::decode_request(bytes) {
        let frame = codec::encode_request(&request);
        let same = frame_body(&frame, FRAME_BYTES_MAX, codec::decode_request);
        assert_eq!(same, request);
    }
    if let Ok(answer) = codec::decode_answer(bytes) {
        let frame = codec::encode_answer(&answer);
        let same = frame_body(&frame, FRAME_BYTES_MAX, codec::decode_answer);
        assert_eq!(same, answer);
    }
}

/// Decodes a frame that we encoded, and asserts that its length is exact.
fn frame_body<T: Debug, E: Debug>(
    frame: &[u8],
    most: usize,
    decode: impl Fn(&[u8]) -> Result<T, E>,
) -> T {
    let (length, body) = frame
        .split_first_chunk::<LENGTH_BYTES>()
        .expect("a frame has a length");
    assert_eq!(codec::frame_length(*length, most), Ok(body.len()));
    exact(body, decode)
}

/// Decodes bytes that we encoded, and asserts that one byte more or less is rejected.
pub(crate) fn exact<T: Debug, E: Debug>(bytes: &[u8], decode: impl Fn(&[u8]) -> Result<T, E>) -> T {
    let longer = [bytes, &[0]].concat();
    assert!(decode(&longer).is_err(), "a byte after the end was taken");
    if let [shorter @ .., _] = bytes {
        assert!(decode(shorter).is_err(), "the last byte was not missed");
    }
    decode(bytes).expect("what was encoded can be decoded")
}

/// Checks text from clients: cursors, versions, revisions and key names.
pub fn text(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    reads_back::<Cursor>(text);
    reads_back::<Version>(text);
    reads_back::<Revision>(text);
    if let Some((collection, name)) = text.split_once('/')
        && let Ok(collection) = Collection::new(collection)
        && let Ok(key) = Key::new(collection, name)
    {
        assert_eq!(format!("{key:?}"), text);
    }
}

fn reads_back<T: FromStr + Display + PartialEq + Debug>(text: &str) {
    let Ok(read) = text.parse::<T>() else {
        return;
    };
    let written = read.to_string();
    assert_eq!(written.parse::<T>().ok().as_ref(), Some(&read));
    for longer in [
        format!("{written}-"),
        format!("{written}-1-1"),
        format!(" {written}"),
    ] {
        assert!(longer.parse::<T>().is_err(), "{longer:?} was taken");
    }
}

#[cfg(test)]
mod tests;
