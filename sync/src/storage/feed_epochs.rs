//! Feed epochs, which show whether a cursor is still valid.
//!
//! When a data directory is rolled back to an old copy, later feed entries are lost and their
//! positions are reused. A watcher that saw the lost entries must not resume, because it would
//! silently miss changes. The store cannot detect the rollback, and peers can only if the replica's
//! own writes were lost.
//!
//! Opening a replica therefore first starts a new feed epoch, and a cursor consists of an epoch and
//! a position. Earlier epochs end at the current end of the feed. A cursor past its epoch's end, or
//! in an unknown epoch, is invalid. PostgreSQL timelines work the same way. Origin epochs would not
//! suffice: a run without local writes starts none, yet its feed advances.
//!
//! Owns the value `epochs` in `meta`: the current epoch u64, then those before it, the latest
//! first, each as its number u64 and the position u64 at which it ended. They are kept as long as
//! their positions are, and at most [`PAST_MAX`] of them. A store that has no such value, because
//! it predates feed epochs, is in epoch 0.
//!
//! Rolling back a machine together with its memory is not detected, because the store is not
//! reopened.

use super::records::Cursor;
use super::state::{self, FeedEnds};
use super::{Reader, StoreError, Table, Writer};
use crate::model::Epoch;

/// Key in `meta` of the epochs.
const FEED_EPOCHS: &[u8] = b"epochs";
/// The maximum number of earlier epochs to retain.
const PAST_MAX: usize = 1024;

/// The epochs of a store's feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedEpochs {
    /// The current epoch, in which new cursors are issued.
    pub present: Epoch,
    /// Earlier epochs, newest first, each with the position at which it ended.
    past: Vec<(Epoch, u64)>,
}

impl FeedEpochs {
    /// Whether a cursor belongs to this feed's history, so that a reader can resume from it. Check
    /// the feed's ends separately for a position that was trimmed or is not reached yet.
    pub fn include(&self, epoch: Epoch, position: u64) -> bool {
        let mut past = self.past.iter();
        epoch == self.present || past.any(|(known, end)| *known == epoch && position <= *end)
    }
}

/// Reads the epochs.
///
/// # Errors
/// [`StoreError`].
pub fn feed_epochs(reader: &dyn Reader) -> Result<FeedEpochs, StoreError> {
    match reader.get(Table::Meta, FEED_EPOCHS)? {
        Some(bytes) => decode(&bytes),
        None => Ok(FeedEpochs {
            present: Epoch(0),
            past: Vec::new(),
        }),
    }
}

/// Starts a new epoch at the feed's head. Call it whenever a store is opened for writing, before
/// any cursor is issued.
///
/// # Errors
/// [`StoreError`]; the transaction must be aborted.
pub fn begin_feed_epoch(
    writer: &mut dyn Writer,
    wall_ms: u64,
    random: u16,
) -> Result<(), StoreError> {
    let FeedEnds { head, floor, .. } = state::feed_ends(writer)?;
    let mut epochs = feed_epochs(writer)?;
    epochs.past.insert(0, (epochs.present, head));
    epochs.past.retain(|(_, end)| *end >= floor);
    epochs.past.truncate(PAST_MAX);
    epochs.present = epochs.present.next(wall_ms, random);
    writer.insert(Table::Meta, FEED_EPOCHS, &encode(&epochs))
}

/// Decodes the `epochs` value.
pub(super) fn decode(bytes: &[u8]) -> Result<FeedEpochs, StoreError> {
    let mut cursor = Cursor::new(Table::Meta, bytes);
    let present = Epoch(cursor.u64()?);
    let mut past = Vec::new();
    while !cursor.is_at_end() {
        past.push((Epoch(cursor.u64()?), cursor.u64()?));
    }
    Ok(FeedEpochs { present, past })
}

/// Encodes the `epochs` value.
pub(super) fn encode(epochs: &FeedEpochs) -> Vec<u8> {
    let mut bytes = epochs.present.0.to_be_bytes().to_vec();
    for (epoch, end) in &epochs.past {
        bytes.extend(epoch.0.to_be_bytes());
        bytes.extend(end.to_be_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::super::{Finish, MemoryStorage, Storage, read, records};
    use super::*;

    /// Opens a store whose feed has these ends.
    fn open(storage: &MemoryStorage, head: u64, floor: u64) -> FeedEpochs {
        let begun = storage.write(&mut |writer| {
            let ends = [head, floor].map(u64::to_be_bytes).concat();
            writer.insert(Table::Meta, records::META_FEED, &ends)?;
            begin_feed_epoch(writer, 1_000, 0)?;
            Ok(Finish::Commit)
        });
        begun.unwrap();
        read(storage, feed_epochs).unwrap()
    }

    #[test]
    fn a_position_is_valid_up_to_the_end_of_its_epoch_while_it_is_retained() {
        let storage = MemoryStorage::default();
        let first = open(&storage, 10, 0).present;
        let second = open(&storage, 20, 0).present;
        let epochs = open(&storage, 30, 0);
        assert!(epochs.include(Epoch(0), 10) && !epochs.include(Epoch(0), 11));
        assert!(epochs.include(first, 20) && !epochs.include(first, 21));
        assert!(epochs.include(second, 30) && !epochs.include(second, 31));
        assert!(epochs.include(epochs.present, 31));
        assert!(!epochs.include(Epoch(7), 1), "nobody has heard of it");

        let epochs = open(&storage, 30, 21);
        assert!(!epochs.include(first, 20) && epochs.include(second, 30));
        for _ in 0..2 * PAST_MAX {
            open(&storage, 30, 21);
        }
        let epochs = read(&storage, feed_epochs).unwrap();
        assert_eq!(epochs.past.len(), PAST_MAX);
    }
}
