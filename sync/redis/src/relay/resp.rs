//! Splits a RESP2 or RESP3 stream into commands or replies, in bounded memory. No IO.

use std::iter::from_fn;

/// A command of up to this size is forwarded whole, so a client that sends it slowly delays no handover.
pub(super) const COMMAND_BYTES_MAX: usize = 128 << 10;
/// The start of a reply that is enough to classify it.
const REPLY_HEAD_BYTES: usize = 64;
/// The server's own limit.
const INLINE_BYTES_MAX: usize = 64 << 10;
const LENGTH_LINE_BYTES_MAX: usize = 24;
const NAME_BYTES_MAX: usize = 24;

#[derive(Default)]
pub(super) struct Splitter {
    is_of_commands: bool,
    buffer: Vec<u8>,
    /// The bytes before `start` were returned, and those before `scanned` were examined.
    start: usize,
    scanned: usize,
    scanner: Scanner,
    state: State,
}

/// The next bytes of the stream.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Piece<'a> {
    pub(super) part: Part,
    pub(super) bytes: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Part {
    Whole,
    /// The start of a large value.
    Head,
    /// More of that value, or an empty command, which gets no reply.
    Rest,
    /// The stream is no longer understood.
    Unknown,
}

/// A word in upper case. A word that is too long for a command's name is empty.
pub(super) struct Name {
    bytes: [u8; NAME_BYTES_MAX],
    length: usize,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum State {
    #[default]
    Between,
    Buffering,
    Streaming,
    Lost,
}

/// What is missing of the current value.
#[derive(Default)]
struct Scanner {
    values: u64,
    bulk_bytes: usize,
    is_in_line: bool,
    is_nested: bool,
}

impl Splitter {
    /// The default is a splitter of replies.
    pub(super) fn of_commands() -> Self {
        Self {
            is_of_commands: true,
            ..Self::default()
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.start);
        self.scanned -= self.start;
        self.start = 0;
        if self.buffer.is_empty() {
            self.buffer.shrink_to(bytes.len().max(4096));
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// How many bytes have not been returned.
    pub(super) fn buffered(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// Whether only a part of the current value has been returned.
    pub(super) fn is_streaming(&self) -> bool {
        self.state == State::Streaming
    }

    /// Returns all further bytes as [`Part::Unknown`].
    pub(super) fn give_up(&mut self) {
        self.state = State::Lost;
    }

    pub(super) fn next_piece(&mut self) -> Option<Piece<'_>> {
        let first = *self.buffer.get(self.start)?;
        let part = match self.state {
            State::Lost => Part::Unknown,
            State::Between if self.is_of_commands && first != b'*' => self.scan_inline()?,
            _ => self.scan()?,
        };
        if part == Part::Unknown {
            self.state = State::Lost;
            self.scanned = self.buffer.len();
        }
        let bytes = &self.buffer[self.start..self.scanned];
        self.start = self.scanned;
        let mut piece = Piece { part, bytes };
        if self.is_of_commands && part == Part::Whole && piece.words().next().is_none() {
            piece.part = Part::Rest;
        }
        Some(piece)
    }

    fn scan(&mut self) -> Option<Part> {
        if self.state == State::Between {
            self.state = State::Buffering;
            self.scanner = Scanner {
                values: 1,
                ..Scanner::default()
            };
        }
        let unscanned = &self.buffer[self.scanned..];
        let Some(length) = self.scanner.scan(unscanned, self.is_of_commands) else {
            return Some(Part::Unknown);
        };
        self.scanned += length;
        let was_streaming = self.is_streaming();
        let limit = match self.is_of_commands {
            true => COMMAND_BYTES_MAX,
            false => REPLY_HEAD_BYTES,
        };
        if self.scanner.is_done() {
            self.state = State::Between;
            Some(if was_streaming {
                Part::Rest
            } else {
                Part::Whole
            })
        } else if was_streaming {
            (length > 0).then_some(Part::Rest)
        } else if self.scanned - self.start >= limit
            || self.is_of_commands && self.scanner.bulk_bytes > limit
        {
            self.state = State::Streaming;
            Some(Part::Head)
        } else {
            None
        }
    }

    /// Quoting is left to the server.
    fn scan_inline(&mut self) -> Option<Part> {
        let rest = &self.buffer[self.start..];
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
            return (rest.len() > INLINE_BYTES_MAX).then_some(Part::Unknown);
        };
        let is_plain = |byte: &u8| !matches!(byte, b'"' | b'\'' | 0..=8 | 11 | 12);
        self.scanned = self.start + end + 1;
        Some(match rest[0] != b'>' && rest[..end].iter().all(is_plain) {
            true => Part::Whole,
            false => Part::Unknown,
        })
    }
}

impl<'a> Piece<'a> {
    /// The words of a command, or the strings with which an array begins, as far as this piece has them.
    pub(super) fn words(self) -> impl Iterator<Item = &'a [u8]> {
        let is_array = matches!(self.bytes.first(), Some(b'*' | b'>'));
        let mut rest = self.bytes;
        if is_array {
            rest = length_line(rest).map_or(&[][..], |line| &rest[line.bytes..]);
        }
        from_fn(move || {
            if is_array {
                let line = length_line(rest).filter(|_| rest[0] == b'$')?;
                let length = usize::try_from(line.number?).ok()?;
                let (word, after) = rest[line.bytes..].split_at_checked(length)?;
                rest = after.get(2..).unwrap_or_default();
                return Some(word);
            }
            rest = rest.trim_ascii_start();
            let end = rest.iter().position(u8::is_ascii_whitespace)?;
            let (word, after) = rest.split_at(end);
            rest = after;
            Some(word)
        })
    }

    /// The word at that index.
    pub(super) fn name(self, index: usize) -> Name {
        let word = self.words().nth(index);
        let word = word.filter(|word| word.len() <= NAME_BYTES_MAX);
        let word = word.unwrap_or_default();
        let mut bytes = [0; NAME_BYTES_MAX];
        bytes[..word.len()].copy_from_slice(word);
        bytes.make_ascii_uppercase();
        Name {
            bytes,
            length: word.len(),
        }
    }

    pub(super) fn is_error(self) -> bool {
        matches!(self.bytes.first(), Some(b'-' | b'!'))
    }
}

impl Name {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Scanner {
    fn is_done(&self) -> bool {
        self.values == 0 && self.bulk_bytes == 0 && !self.is_in_line
    }

    /// How many of the bytes belong to the value, or `None` if they are malformed. Leaves an incomplete length.
    fn scan(&mut self, bytes: &[u8], is_command: bool) -> Option<usize> {
        let mut at = 0;
        while at < bytes.len() && !self.is_done() {
            let rest = &bytes[at..];
            if self.bulk_bytes > 0 {
                let length = self.bulk_bytes.min(rest.len());
                self.bulk_bytes -= length;
                at += length;
            } else if self.is_in_line {
                let end = rest.iter().position(|byte| *byte == b'\n');
                self.is_in_line = end.is_none();
                at += end.map_or(rest.len(), |end| end + 1);
            } else if is_command && self.is_nested && rest[0] != b'$' {
                return None;
            } else if b"+-:_#,(".contains(&rest[0]) {
                self.values -= 1;
                self.is_in_line = true;
            } else if let Some(line) = length_line(rest) {
                self.begin(rest[0], line.number?, is_command)?;
                at += line.bytes;
            } else {
                return (rest.len() < LENGTH_LINE_BYTES_MAX).then_some(at);
            }
        }
        Some(at)
    }

    fn begin(&mut self, kind: u8, number: i64, is_command: bool) -> Option<()> {
        let count = u64::try_from(number).ok();
        let elements = match (kind, count) {
            (b'$', None) if is_command => return None,
            (b'*', Some(count)) if is_command && i32::try_from(count).is_err() => return None,
            (b'$' | b'*', None) => 0,
            (b'$' | b'=' | b'!', Some(length)) => {
                self.bulk_bytes = usize::try_from(length).ok()?.checked_add(2)?;
                0
            }
            (b'*' | b'~' | b'>', Some(count)) => count,
            (b'%', Some(count)) => count * 2,
            // The value follows its attributes.
            (b'|', Some(count)) => count * 2 + 1,
            _ => return None,
        };
        self.values = (self.values - 1).checked_add(elements)?;
        self.is_nested = true;
        Some(())
    }
}

/// A line such as `$5`.
struct LengthLine {
    /// `None` if the line is malformed.
    number: Option<i64>,
    bytes: usize,
}

/// `None` if the line is incomplete or too long.
fn length_line(bytes: &[u8]) -> Option<LengthLine> {
    let mut start = bytes.iter().take(LENGTH_LINE_BYTES_MAX);
    let end = start.position(|byte| *byte == b'\n')?;
    let digits = bytes.get(1..end).and_then(|line| line.strip_suffix(b"\r"));
    Some(LengthLine {
        number: digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok()),
        bytes: end + 1,
    })
}
