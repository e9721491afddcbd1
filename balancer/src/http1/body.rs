//! Incremental body framing and chunk validation.
//!
//! Input may be split anywhere. The parser returns how many bytes belong to the body and whether it
//! ends there. Forwarded bytes are compacted at the front of the same buffer: either the data
//! alone, or everything except chunk extensions, which intermediaries may drop (RFC 9112, 7.1.1).
//! Trailers are buffered until they can be validated ([`Body::trailers`]). Chunked coding follows
//! RFC 9112, 7.1, with mandatory CR LF, sizes below 2^60, and limits on otherwise unbounded
//! extensions and trailers.

use super::{Fields, Framing, trailers};

/// Maximum total size of one chunk's extensions, in bytes.
const EXTENSION_BYTES_MAX: usize = 1024;

/// Maximum total size of the trailers in bytes, excluding line endings.
const TRAILER_BYTES_MAX: usize = 16 * 1024;

/// Maximum number of hexadecimal digits in a chunk size.
const SIZE_DIGITS_MAX: usize = 15;

/// Why a body is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BodyRefusal {
    #[error("a chunk size is not a hexadecimal number below 2^60")]
    ChunkSize,
    #[error("a chunk does not end in CR LF at its declared size")]
    ChunkEnd,
    #[error("a chunk extension is malformed or longer than 1 KiB")]
    ChunkExtension,
    #[error("the trailers are malformed or larger than 16 KiB")]
    Trailers,
}

/// Which parts of a chunked body are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    /// The data with its chunk framing. If there are trailers, the final empty line is omitted and
    /// [`Body::trailers`] returns both.
    Chunks,
    /// Only the data.
    Data,
}

/// The result of [`Body::take`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Taken {
    /// The number of bytes that belong to the body. Later bytes are untouched.
    pub(crate) consumed: usize,
    /// The number of bytes kept, compacted at the front of the buffer.
    pub(crate) kept: usize,
}

/// The parser's position in a body. The default is an empty body.
#[derive(Clone, Debug, Default)]
pub(crate) struct Body {
    state: State,
    /// The raw trailer lines.
    trailers: Vec<u8>,
    /// Whether all trailers are dropped.
    drops_trailers: bool,
}

/// How a framing byte is treated when chunks are forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// Forwarded.
    Frame,
    LeftOut,
    OfTrailers,
    /// Part of the final empty line.
    OfEnd,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// In a body of known length, with this much left.
    Length(u64),
    /// In a body that ends with its connection.
    UntilEnd,
    /// In the digits of a chunk size.
    Size { value: u64, digits: usize },
    /// In the extensions of a chunk, of which `length` bytes have been read.
    Extension { size: u64, length: usize },
    /// Before the LF of a size line.
    SizeLf { size: u64 },
    /// In the data of a chunk, with this much left.
    Data(u64),
    /// Before the CR that ends a chunk.
    DataCr,
    /// Before the LF that ends a chunk.
    DataLf,
    /// Before a trailer line or the final empty line.
    TrailerBegin { length: usize },
    /// In a trailer line. `length` counts the bytes of all trailers.
    Trailer { length: usize },
    /// Before the LF of a trailer line.
    TrailerLf { length: usize },
    /// Before the LF of the empty line.
    EndLf,
    #[default]
    Done,
}

impl Body {
    pub(crate) fn new(framing: Framing) -> Self {
        let state = match framing {
            Framing::Length(0) => State::Done,
            Framing::Length(length) => State::Length(length),
            Framing::Chunked => State::Size {
                value: 0,
                digits: 0,
            },
            Framing::UntilEnd => State::UntilEnd,
        };
        Self {
            state,
            trailers: Vec::new(),
            drops_trailers: false,
        }
    }

    /// The body that follows a head with these fields.
    pub(crate) fn behind(fields: &Fields<'_, '_>, framing: Framing) -> Self {
        Self {
            // Fields named in `Connection` are hop-by-hop, and trailers may always be dropped (RFC
            // 9110, 6.5.1).
            drops_trailers: framing == Framing::Chunked && fields.names_others(),
            ..Self::new(framing)
        }
    }

    /// Whether the body has ended.
    pub(crate) fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// The number of bytes known to remain.
    pub(crate) fn left(&self) -> u64 {
        match self.state {
            State::Length(left) | State::Data(left) => left,
            _ => 0,
        }
    }

    /// Whether the body has a declared length and is not complete yet.
    pub(crate) fn has_length(&self) -> bool {
        matches!(self.state, State::Length(_))
    }

    /// Whether the body is complete if the connection closes here.
    pub(crate) fn may_end(&self) -> bool {
        matches!(self.state, State::Done | State::UntilEnd)
    }

    /// For a complete body that had trailers, takes the bytes to send after the last chunk: the
    /// forwarded trailer lines and an empty line. Later calls return `None`.
    pub(crate) fn trailers(&mut self) -> Option<Vec<u8>> {
        if self.trailers.is_empty() || !self.is_done() {
            return None;
        }
        let lines = std::mem::take(&mut self.trailers);
        let mut lines = if self.drops_trailers {
            Vec::new()
        } else {
            trailers::passed_on(&lines)
        };
        lines.extend_from_slice(b"\r\n");
        Some(lines)
    }

    /// Consumes the body's bytes from the front of `bytes`.
    pub(crate) fn take(&mut self, bytes: &mut [u8], keep: Keep) -> Result<Taken, BodyRefusal> {
        let (mut consumed, mut kept) = (0, 0);
        while consumed < bytes.len() {
            let available = bytes.len() - consumed;
            let run = match self.state {
                State::Done => break,
                State::UntilEnd => available,
                State::Length(left) | State::Data(left) => {
                    let run = usize::try_from(left).map_or(available, |left| left.min(available));
                    let left = left - run as u64;
                    self.state = match (self.state, left) {
                        (State::Data(_), 0) => State::DataCr,
                        (State::Data(_), left) => State::Data(left),
                        (_, 0) => State::Done,
                        (_, left) => State::Length(left),
                    };
                    run
                }
                framing => {
                    let byte = bytes[consumed];
                    self.state = framing.after(byte)?;
                    consumed += 1;
                    let is_kept = match framing.part(byte) {
                        Part::Frame => keep == Keep::Chunks,
                        Part::OfEnd => keep == Keep::Chunks && self.trailers.is_empty(),
                        Part::LeftOut => false,
                        Part::OfTrailers => {
                            self.trailers.push(byte);
                            false
                        }
                    };
                    if is_kept {
                        bytes[kept] = byte;
                        kept += 1;
                    }
                    continue;
                }
            };
            // Usually nothing has been dropped, so no copy is needed.
            if kept != consumed {
                bytes.copy_within(consumed..consumed + run, kept);
            }
            consumed += run;
            kept += run;
        }
        Ok(Taken { consumed, kept })
    }
}

impl State {
    /// The state after one framing byte.
    fn after(self, byte: u8) -> Result<State, BodyRefusal> {
        match (self, byte) {
            (State::Size { digits: 0, .. }, b'\r' | b';') => Err(BodyRefusal::ChunkSize),
            (State::Size { value, .. }, b'\r') => Ok(State::SizeLf { size: value }),
            (State::Size { value, .. }, b';') => Ok(State::Extension {
                size: value,
                length: 0,
            }),
            (State::Size { value, digits }, _) => {
                let digit = char::from(byte)
                    .to_digit(16)
                    .ok_or(BodyRefusal::ChunkSize)?;
                if digits == SIZE_DIGITS_MAX {
                    return Err(BodyRefusal::ChunkSize);
                }
                Ok(State::Size {
                    value: value * 16 + u64::from(digit),
                    digits: digits + 1,
                })
            }
            (State::Extension { size, .. }, b'\r') => Ok(State::SizeLf { size }),
            (State::Extension { size, length }, byte)
                if is_text(byte) && length < EXTENSION_BYTES_MAX =>
            {
                Ok(State::Extension {
                    size,
                    length: length + 1,
                })
            }
            (State::Extension { .. }, _) => Err(BodyRefusal::ChunkExtension),
            (State::SizeLf { size: 0 }, b'\n') => Ok(State::TrailerBegin { length: 0 }),
            (State::SizeLf { size }, b'\n') => Ok(State::Data(size)),
            (State::SizeLf { .. }, _) => Err(BodyRefusal::ChunkSize),
            (State::DataCr, b'\r') => Ok(State::DataLf),
            (State::DataLf, b'\n') => Ok(State::Size {
                value: 0,
                digits: 0,
            }),
            (State::DataCr | State::DataLf, _) => Err(BodyRefusal::ChunkEnd),
            (State::TrailerBegin { .. }, b'\r') => Ok(State::EndLf),
            (State::Trailer { length }, b'\r') => Ok(State::TrailerLf { length }),
            (State::TrailerBegin { length } | State::Trailer { length }, byte)
                if is_text(byte) && length < TRAILER_BYTES_MAX =>
            {
                Ok(State::Trailer { length: length + 1 })
            }
            (State::TrailerLf { length }, b'\n') => Ok(State::TrailerBegin { length }),
            (State::EndLf, b'\n') => Ok(State::Done),
            (
                State::TrailerBegin { .. }
                | State::Trailer { .. }
                | State::TrailerLf { .. }
                | State::EndLf,
                _,
            ) => Err(BodyRefusal::Trailers),
            // These states consume runs of bytes, never single ones.
            (State::Length(_) | State::Data(_) | State::UntilEnd | State::Done, _) => Ok(self),
        }
    }

    /// Classifies a framing byte in this state.
    fn part(self, byte: u8) -> Part {
        match (self, byte) {
            (State::Size { .. }, b';') => Part::LeftOut,
            // The CR also ends the size line.
            (State::Extension { .. }, b'\r') => Part::Frame,
            (State::Extension { .. }, _) => Part::LeftOut,
            (State::TrailerBegin { .. }, b'\r') | (State::EndLf, _) => Part::OfEnd,
            (State::TrailerBegin { .. } | State::Trailer { .. } | State::TrailerLf { .. }, _) => {
                Part::OfTrailers
            }
            _ => Part::Frame,
        }
    }
}

/// Whether a byte is allowed in an extension or trailer: a tab or any non-control character.
fn is_text(byte: u8) -> bool {
    byte == b'\t' || (byte >= 0x20 && byte != 0x7f)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Feeds `bytes` in pieces of `piece` bytes. Returns the kept bytes and where the body ended, if it did.
    fn take(
        framing: Framing,
        keep: Keep,
        bytes: &[u8],
        piece: usize,
    ) -> Result<(Vec<u8>, Option<usize>), BodyRefusal> {
        let mut body = Body::new(framing);
        let (mut kept, mut end) = (Vec::new(), 0);
        for part in bytes.chunks(piece) {
            let mut buffer = part.to_vec();
            let taken = body.take(&mut buffer, keep)?;
            kept.extend_from_slice(&buffer[..taken.kept]);
            end += taken.consumed;
            assert_eq!(buffer[taken.consumed..], part[taken.consumed..]);
            if taken.consumed < part.len() {
                break;
            }
        }
        let trailers = body.trailers().filter(|_| keep == Keep::Chunks);
        kept.extend(trailers.unwrap_or_default());
        Ok((kept, body.is_done().then_some(end)))
    }

    #[test]
    fn a_body_ends_where_its_framing_says() {
        let cases: &[(Framing, &str, Option<usize>)] = &[
            (Framing::Length(0), "GET /", Some(0)),
            (Framing::Length(3), "abcGET /", Some(3)),
            (Framing::Length(3), "ab", None),
            (Framing::UntilEnd, "abcGET /", None),
            (Framing::Chunked, "0\r\n\r\nGET /", Some(5)),
            (Framing::Chunked, "3\r\nabc\r\n0\r\n\r\nGET /", Some(13)),
            (
                Framing::Chunked,
                "00A;x=\"y\"\r\n0123456789\r\n0\r\n\r\n",
                Some(28),
            ),
            (Framing::Chunked, "0\r\na: b\r\nc: d\r\n\r\nGET", Some(17)),
            (Framing::Chunked, "3\r\nabc\r\n", None),
        ];
        for (framing, bytes, end) in cases {
            for piece in 1..=bytes.len() {
                let taken = take(*framing, Keep::Chunks, bytes.as_bytes(), piece);
                assert_eq!(taken.unwrap().1, *end, "{bytes:?}");
            }
        }
    }

    #[test]
    fn extensions_and_unsafe_trailers_are_dropped() {
        let sent = "3;a=b\r\nabc\r\n2\r\nde\r\n0;z\r\nX: y\r\nHost: evil\r\n\r\nGET";
        for piece in 1..=sent.len() {
            let (kept, end) = take(Framing::Chunked, Keep::Chunks, sent.as_bytes(), piece).unwrap();
            assert_eq!(
                kept, b"3\r\nabc\r\n2\r\nde\r\n0\r\nX: y\r\n\r\n",
                "pieces of {piece}"
            );
            assert_eq!(end, Some(sent.len() - 3));
            let (kept, _) = take(Framing::Chunked, Keep::Data, sent.as_bytes(), piece).unwrap();
            assert_eq!(kept, b"abcde", "pieces of {piece}");
        }
    }

    #[test]
    fn every_malformed_chunk_has_its_one_refusal() {
        use BodyRefusal as R;
        let cases: &[(&str, BodyRefusal)] = &[
            ("\r\n", R::ChunkSize),
            ("x\r\n", R::ChunkSize),
            ("-1\r\n", R::ChunkSize),
            ("0x1\r\na\r\n", R::ChunkSize),
            ("1 \r\na\r\n", R::ChunkSize),
            ("1\na\r\n", R::ChunkSize),
            ("1\r\r\na", R::ChunkSize),
            ("FFFFFFFFFFFFFFFFF\r\n", R::ChunkSize),
            (";x\r\n", R::ChunkSize),
            ("1;a\n0\r\n\r\n", R::ChunkExtension),
            ("1\r\nab\r\n", R::ChunkEnd),
            ("1\r\na\n0\r\n\r\n", R::ChunkEnd),
            ("1\r\na\r0", R::ChunkEnd),
            ("0\r\na: b\n\r\n", R::Trailers),
            ("0\r\n\0", R::Trailers),
            ("0\r\n\rx", R::Trailers),
        ];
        for (bytes, refusal) in cases {
            for piece in 1..=bytes.len() {
                let verdict = take(Framing::Chunked, Keep::Chunks, bytes.as_bytes(), piece);
                assert_eq!(verdict, Err(*refusal), "{bytes:?}");
            }
        }
    }

    #[test]
    fn extensions_and_trailers_are_bounded() {
        let extension = format!("1;{}\r\n", "x".repeat(EXTENSION_BYTES_MAX + 1));
        let verdict = take(Framing::Chunked, Keep::Chunks, extension.as_bytes(), 100);
        assert_eq!(verdict, Err(BodyRefusal::ChunkExtension));
        let trailers = format!("0\r\n{}", "a: b\r\n".repeat(TRAILER_BYTES_MAX));
        let verdict = take(Framing::Chunked, Keep::Chunks, trailers.as_bytes(), 100);
        assert_eq!(verdict, Err(BodyRefusal::Trailers));
    }

    proptest! {
        #[test]
        fn the_split_of_the_input_does_not_matter(
            bytes in prop::collection::vec(
                prop_oneof![Just(b'0'), Just(b'2'), Just(b'\r'), Just(b'\n'), Just(b';'), any::<u8>()],
                0..60,
            ),
            piece in 1usize..10,
            keep in prop_oneof![Just(Keep::Chunks), Just(Keep::Data)],
        ) {
            let whole = take(Framing::Chunked, keep, &bytes, 64);
            prop_assert_eq!(take(Framing::Chunked, keep, &bytes, piece), whole);
        }

        #[test]
        fn any_chunks_are_followed_to_their_end(
            chunks in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..50), 0..8),
            behind in prop::collection::vec(any::<u8>(), 0..20),
            piece in 1usize..70,
        ) {
            let mut bytes = Vec::new();
            for chunk in &chunks {
                bytes.extend_from_slice(format!("{:X}\r\n", chunk.len()).as_bytes());
                bytes.extend_from_slice(chunk);
                bytes.extend_from_slice(b"\r\n");
            }
            bytes.extend_from_slice(b"0\r\n\r\n");
            let end = bytes.len();
            bytes.extend_from_slice(&behind);
            let as_chunks = take(Framing::Chunked, Keep::Chunks, &bytes, piece).unwrap();
            prop_assert_eq!(as_chunks, (bytes[..end].to_vec(), Some(end)));
            let (data, _) = take(Framing::Chunked, Keep::Data, &bytes, piece).unwrap();
            prop_assert_eq!(data, chunks.concat());
        }
    }
}
