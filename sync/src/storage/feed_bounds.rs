//! Feed retention limits.
//!
//! The feed references a key's latest change and stores the whole document once that change is
//! superseded. Positions are therefore bounded by count, and superseded documents by bytes. The
//! oldest entries beyond either bound are trimmed, and a reader positioned there is notified.
//!
//! Trimming is incremental: each change removes a few positions, and more if it added a larger
//! document. Trimming thus costs no more than writing. The byte limit is exceeded by at most
//! [`STEP_BYTES`] per feed position, even if all positions before the first large document are
//! small or live.

use super::chunks::row_of;
use super::records;
use super::state::{FeedEnds, Header};
use super::{Finish, Reader, Storage, StoreError, Table, Writer};

/// The default number of feed positions to retain.
pub const FEED_LENGTH: u64 = 262_144;

/// The default limit on bytes of superseded documents retained for the feed.
pub const PAST_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The base limit on positions trimmed per change.
const STEPS: usize = 8;
/// A change may trim one more position per this many bytes that it added to `past`.
const STEP_BYTES: usize = 1024;

/// The feed's retention limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeedBounds {
    /// The maximum number of positions.
    pub positions: u64,
    /// The maximum total size of superseded documents, in bytes.
    pub past_bytes: u64,
}

impl Default for FeedBounds {
    fn default() -> Self {
        Self {
            positions: FEED_LENGTH,
            past_bytes: PAST_BYTES_MAX,
        }
    }
}

impl FeedBounds {
    fn are_exceeded(&self, feed: FeedEnds) -> bool {
        feed.head - feed.floor > self.positions || feed.past_bytes > self.past_bytes
    }
}

/// Trims a bounded number of positions while the feed exceeds its limits. `added` is the number of
/// bytes just added to `past`. The latest position is always kept.
pub(super) fn trim(
    writer: &mut dyn Writer,
    header: &mut Header,
    added: usize,
) -> Result<(), StoreError> {
    for _ in 0..STEPS + added / STEP_BYTES {
        let position = header.feed.floor + 1;
        if position >= header.feed.head || !header.bounds.are_exceeded(header.feed) {
            break;
        }
        let at = position.to_be_bytes();
        if let Some(past) = writer.get(Table::Past, &at)? {
            writer.remove(Table::Past, &at)?;
            header.feed.past_bytes = header.feed.past_bytes.saturating_sub(length(&past));
        }
        if row_of(position) != row_of(position + 1) {
            writer.remove(Table::Feed, &row_of(position).to_be_bytes())?;
        }
        header.feed.floor = position;
    }
    Ok(())
}

/// Computes the byte total of `past`, for a store written by a version that did not track it.
///
/// # Errors
/// [`StoreError`].
pub fn count_past(storage: &dyn Storage) -> Result<(), StoreError> {
    storage.write(&mut |writer| {
        if writer.get(Table::Meta, records::META_PAST)?.is_some() {
            return Ok(Finish::Discard);
        }
        let bytes = past_bytes(writer)?;
        writer.insert(Table::Meta, records::META_PAST, &bytes.to_be_bytes())?;
        Ok(Finish::Commit)
    })
}

fn past_bytes(reader: &dyn Reader) -> Result<u64, StoreError> {
    let mut bytes = 0;
    reader.scan(Table::Past, &[], None, &mut |_, past| {
        bytes += length(past);
        std::ops::ControlFlow::Continue(())
    })?;
    Ok(bytes)
}

pub(super) fn length(past: &[u8]) -> u64 {
    past.len() as u64
}

#[cfg(test)]
mod tests;
