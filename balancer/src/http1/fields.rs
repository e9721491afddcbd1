//! The classified header lines of one message head.
//!
//! Indexes httparse's output to provide the fields present and their values in received order,
//! without copying.

use std::mem::MaybeUninit;
use std::ops::Range;

use httparse::Header;

use super::HEADERS_MAX;
use super::field::Field;

/// Storage for the header lines of one head, lent to the parser. Nearly free to create.
pub(crate) struct HeaderSlots<'b, const LINES: usize = HEADERS_MAX> {
    lines: [MaybeUninit<Header<'b>>; LINES],
    known: [Field; LINES],
}

impl<'b, const LINES: usize> HeaderSlots<'b, LINES> {
    pub(crate) fn new() -> Self {
        Self {
            lines: [const { MaybeUninit::uninit() }; LINES],
            known: [Field::Other; LINES],
        }
    }

    /// The storage for the lines and for their classification.
    pub(super) fn parts(&mut self) -> (&mut [MaybeUninit<Header<'b>>], &mut [Field]) {
        (&mut self.lines, &mut self.known)
    }
}

/// Header lines and their classification.
#[derive(Debug)]
pub(crate) struct Fields<'r, 'b> {
    /// The head that contains the lines.
    head: &'b [u8],
    lines: &'r [Header<'b>],
    known: &'r [Field],
    /// A bit for each [`Field`] that occurs.
    present: u32,
}

impl<'r, 'b> Fields<'r, 'b> {
    /// Classifies the lines of `head`, storing the results in `known`.
    pub(super) fn new(head: &'b [u8], lines: &'r [Header<'b>], known: &'r mut [Field]) -> Self {
        let mut present = 0;
        for (line, known) in lines.iter().zip(&mut *known) {
            *known = Field::of(line.name);
            present |= known.bit();
        }
        Self {
            head,
            lines,
            known,
            present,
        }
    }

    /// The head that contains the lines.
    pub(crate) fn head(&self) -> &'b [u8] {
        self.head
    }

    /// Whether every line of the head ends in CR LF, the first and the empty one included.
    ///
    /// httparse also accepts a bare LF. It rejects folded lines and anything else between lines, so
    /// it is enough to check for one CR LF before each name and two at the end.
    pub(super) fn end_in_crlf(&self) -> bool {
        let mut names = self
            .lines
            .iter()
            .map(|line| self.offset(line.name.as_bytes()));
        names.all(|name| {
            self.head
                .get(..name)
                .is_some_and(|before| before.ends_with(b"\r\n"))
        }) && self.head.ends_with(b"\r\n\r\n")
    }

    /// The length of the start line, including its line ending.
    pub(crate) fn begin(&self) -> Option<usize> {
        let first = self.lines.first()?;
        Some(self.offset(first.name.as_bytes()))
    }

    /// The line's byte range in the head, including its line ending, if it is in canonical form.
    pub(crate) fn verbatim(&self, line: &Header<'b>) -> Option<Range<usize>> {
        let begin = self.offset(line.name.as_bytes());
        let colon = begin.checked_add(line.name.len())?;
        let value = self.offset(line.value);
        let end = value.checked_add(line.value.len())?;
        let is_plain = colon.checked_add(2) == Some(value)
            && self.head.get(colon..value) == Some(b": ")
            && self.head.get(end..end + 2) == Some(b"\r\n");
        is_plain.then(|| begin..end + 2)
    }

    /// The offset of a subslice of the head. Meaningless for any other slice.
    fn offset(&self, part: &[u8]) -> usize {
        (part.as_ptr() as usize).wrapping_sub(self.head.as_ptr() as usize)
    }

    /// Whether there is a line of this field.
    pub(crate) fn has(&self, field: Field) -> bool {
        self.present & field.bit() != 0
    }

    /// Whether there is a line of any of these fields.
    pub(crate) fn has_any(&self, fields: &[Field]) -> bool {
        fields.iter().any(|field| self.has(*field))
    }

    /// Every line, with its classification.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Field, &'r Header<'b>)> + '_ {
        self.known.iter().copied().zip(self.lines)
    }

    /// The values of a field.
    pub(crate) fn values(&self, field: Field) -> impl Iterator<Item = &'b [u8]> + Clone + '_ {
        let lines = if self.has(field) { self.lines } else { &[] };
        lines
            .iter()
            .zip(self.known)
            .filter(move |(_, known)| **known == field)
            .map(|(line, _)| line.value)
    }

    /// The value of a field that occurs exactly once.
    pub(crate) fn only(&self, field: Field) -> Option<&'b [u8]> {
        if !self.has(field) {
            return None;
        }
        let mut values = self.values(field);
        values.next().filter(|_| values.next().is_none())
    }

    /// The non-empty elements of a list-valued field (RFC 9110, 5.6.1).
    pub(crate) fn elements(&self, field: Field) -> impl Iterator<Item = &'b [u8]> + '_ {
        self.values(field)
            .flat_map(|value| value.split(|byte| *byte == b','))
            .map(<[u8]>::trim_ascii)
            .filter(|element| !element.is_empty())
    }

    /// The value of the first cookie of this name.
    pub(crate) fn cookie(&self, name: &str) -> Option<&'b [u8]> {
        let cookies = self.values(Field::Cookie);
        let mut pairs = cookies.flat_map(|cookies| cookies.split(|byte| *byte == b';'));
        pairs.find_map(|pair| {
            let value = pair.trim_ascii().strip_prefix(name.as_bytes())?;
            value.strip_prefix(b"=")
        })
    }

    /// Whether `Connection` names other fields, which makes them hop-by-hop (RFC 9110, 7.6.1).
    pub(crate) fn names_others(&self) -> bool {
        // Usually the header is absent or has only these options.
        let options: [&[u8]; 4] = [b"close", b"keep-alive", b"upgrade", b"te"];
        let is_option = |element: &[u8]| {
            options
                .iter()
                .any(|option| element.eq_ignore_ascii_case(option))
        };
        self.has(Field::Connection) && !self.elements(Field::Connection).all(is_option)
    }

    /// Whether `Connection` contains this option, ignoring case.
    pub(crate) fn has_connection_option(&self, option: &str) -> bool {
        self.elements(Field::Connection)
            .any(|element| element.eq_ignore_ascii_case(option.as_bytes()))
    }
}
