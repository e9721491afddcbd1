//! The sequence number that a standby has confirmed, so that it can succeed the writer after a restart.
//!
//! It is synced after the pages and before the confirmation. It counts only while the files are as the agent left
//! them, which their change times tell: no program can set those. The file has the number, the newest of these times
//! in seconds, both big-endian, and a hash of the files' names.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use super::store::Store;
use super::{copy, sibling};

const FILE_NAME: &str = "pages-confirmed";
/// The agent may have written further pages for this many seconds before it stopped.
const UNCONFIRMED_MAX: i64 = 2;

pub(super) struct Receipt {
    file: File,
    stored: Vec<u8>,
    changed: i64,
    names: copy::Hash,
}

impl Receipt {
    pub(super) fn open(store: &Store) -> io::Result<Self> {
        fs::create_dir_all(store.directory())?;
        let mut options = File::options();
        let file = (options.write(true).create(true).truncate(false))
            .open(store.directory().join(FILE_NAME))?;
        File::open(store.directory())?.sync_all()?;
        Ok(Self {
            file,
            stored: Vec::new(),
            changed: 0,
            names: copy::Hash::default(),
        })
    }

    /// Notes that the agent has written to one file.
    pub(super) fn note(&mut self, store: &Store, name: &str) {
        self.changed = self.changed.max(change_time(store, name));
    }

    /// Notes the state of all files.
    pub(super) fn note_all(&mut self, store: &Store) {
        (self.changed, self.names) = survey(store);
    }

    pub(super) fn sync(&mut self, sequence: u64) -> io::Result<()> {
        let bytes = [
            &sequence.to_be_bytes()[..],
            &self.changed.to_be_bytes(),
            &self.names,
        ]
        .concat();
        if bytes != self.stored {
            self.file.write_all_at(&bytes, 0)?;
            self.file.sync_data()?;
            self.stored = bytes;
        }
        Ok(())
    }
}

/// The last confirmed sequence number, unless the files may no longer have it.
pub(super) fn confirmed(store: &Store) -> Option<u64> {
    let bytes = fs::read(store.directory().join(FILE_NAME)).ok()?;
    let (sequence, rest) = bytes.split_first_chunk()?;
    let (left, names) = rest.split_first_chunk()?;
    let (changed, current) = survey(store);
    let since = changed.saturating_sub(i64::from_be_bytes(*left));
    ((0..=UNCONFIRMED_MAX).contains(&since) && names == current)
        .then_some(u64::from_be_bytes(*sequence))
}

fn survey(store: &Store) -> (i64, copy::Hash) {
    let names = store.names();
    let changed = names.iter().map(|name| change_time(store, name)).max();
    (
        changed.unwrap_or(0),
        copy::hash(names.join("\0").as_bytes()),
    )
}

fn change_time(store: &Store, name: &str) -> i64 {
    let path = store.path(name).and_then(fs::canonicalize);
    let files = path
        .iter()
        .flat_map(|path| ["", "-wal"].map(|suffix| sibling(path, suffix)));
    let times = files.filter_map(|file| Some(file.metadata().ok()?.ctime()));
    times.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::Config;

    #[test]
    fn it_counts_only_for_the_files_as_they_were_left() {
        let home = tempfile::tempdir().unwrap();
        let mut config = Config::new("n", None, home.path().join("state"));
        config
            .directories
            .insert("data".to_owned(), home.path().to_owned());
        let store = Store::new(Arc::new(config));
        fs::write(home.path().join("a"), "pages").unwrap();
        store.set(0, ["data/a".to_owned()]);
        assert_eq!(confirmed(&store), None);
        let mut receipt = Receipt::open(&store).unwrap();
        // As if the file had been changed later, had not, and had been put back from a snapshot.
        for (shift, expected) in [(-3, None), (0, Some(7)), (1, None)] {
            receipt.note_all(&store);
            receipt.changed += shift;
            receipt.sync(7).unwrap();
            assert_eq!(confirmed(&store), expected, "{shift}");
        }
        receipt.note_all(&store);
        receipt.sync(7).unwrap();
        store.set(0, ["data/a".to_owned(), "data/b".to_owned()]);
        assert_eq!(confirmed(&store), None);
    }
}
