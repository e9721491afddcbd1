//! Keeps a scan complete across a change of writer. No IO.
//!
//! Each server orders its keys by its own random hash, so with another server's cursor it would skip keys. The cursors
//! that a client gets therefore name their term, and one of another term restarts the scan. A scan may return a key twice.
//! The term travels in the cursor because a client's pool can continue a scan on any connection.

use super::resp::{Part, Piece};
use crate::session::encode;

/// The server's cursor is an index of its table, and it ignores the higher bits.
const INDEX_BITS: u32 = 40;
/// Marked cursors stay below 2^53, because some clients keep them as floating-point numbers.
const MARKS: u64 = (1 << 12) - 1;

/// The cursors of one term.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursors {
    term: u64,
}

impl Cursors {
    pub(super) fn of(term: u64) -> Self {
        Self { term }
    }

    /// The command for the server, or `None` unless it is a scan. A cursor without a mark, as from a script, stays.
    pub(super) fn unmark(self, command: Piece<'_>) -> Option<Vec<u8>> {
        let position = match command.name(0).bytes() {
            _ if command.part != Part::Whole => return None,
            b"SCAN" => 1,
            b"HSCAN" | b"SSCAN" | b"ZSCAN" => 2,
            _ => return None,
        };
        let mut words = Vec::from_iter(command.words());
        let cursor = number(words.get(position)?)?;
        let index = match cursor >> INDEX_BITS {
            mark if mark == self.own_mark() => cursor % (1 << INDEX_BITS),
            1..=MARKS => 0,
            _ => cursor,
        };
        let index = index.to_string();
        words[position] = index.as_bytes();
        Some(encode(&words))
    }

    /// The start of a scan's reply for the client, or `None` if it has no cursor to continue with.
    pub(super) fn mark(self, reply: Piece<'_>) -> Option<Vec<u8>> {
        let index =
            number(reply.words().next()?).filter(|index| (1..1 << INDEX_BITS).contains(index))?;
        let keys = reply.bytes.strip_prefix(reply_start(index).as_bytes())?;
        let cursor = (self.own_mark() << INDEX_BITS) | index;
        Some([reply_start(cursor).as_bytes(), keys].concat())
    }

    fn own_mark(self) -> u64 {
        self.term % MARKS + 1
    }
}

fn number(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}

fn reply_start(cursor: u64) -> String {
    let cursor = cursor.to_string();
    format!("*2\r\n${}\r\n{cursor}\r\n", cursor.len())
}
