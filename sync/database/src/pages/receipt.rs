//! The sequence number that a standby has confirmed, so that it can succeed the writer after a restart.
//!
//! The receipt is synced after the pages and before the confirmation. It counts only while each database has the same inode,
//! the same change time, which no program can set, and the same log, which may have grown. The file has the number
//! and the logs' total length, 8 bytes each and big-endian, and the 16-byte sum of the databases' hashes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use basic_os::atomic;

use super::digest::hash;
use super::sibling;
use super::store::Store;

const FILE_NAME: &str = "pages-confirmed";
/// The header has the salts, which change whenever the log restarts.
const LOG_HEADER_BYTES: usize = 32;

pub(super) struct Receipt {
    file: File,
    stored: Vec<u8>,
    databases: BTreeMap<String, Evidence>,
}

/// The state of one database, or the sum of several.
#[derive(Clone, Copy, Default)]
struct Evidence {
    identity: u128,
    log_bytes: u64,
}

impl Receipt {
    pub(super) fn open(store: &Store) -> io::Result<Self> {
        fs::create_dir_all(store.directory())?;
        let path = store.directory().join(FILE_NAME);
        let file = (File::options().write(true).create(true).truncate(false)).open(path)?;
        atomic::sync_directory(store.directory())?;
        Ok(Self {
            file,
            stored: Vec::new(),
            databases: BTreeMap::new(),
        })
    }

    /// Notes that the agent has written to one database.
    pub(super) fn note(&mut self, store: &Store, name: &str) {
        (self.databases).insert(name.to_owned(), Evidence::of(store, name));
    }

    /// Notes the state of all.
    pub(super) fn note_all(&mut self, store: &Store) {
        self.databases.clear();
        store.names().iter().for_each(|name| self.note(store, name));
    }

    pub(super) fn sync(&mut self, sequence: u64) -> io::Result<()> {
        let all = Evidence::sum(self.databases.values().copied());
        let mut bytes = [sequence, all.log_bytes].map(u64::to_be_bytes).concat();
        bytes.extend(all.identity.to_be_bytes());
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
    let (log_bytes, identity) = rest.split_first_chunk()?;
    let now = Evidence::sum(store.names().iter().map(|name| Evidence::of(store, name)));
    let is_same =
        identity == now.identity.to_be_bytes() && now.log_bytes >= u64::from_be_bytes(*log_bytes);
    is_same.then_some(u64::from_be_bytes(*sequence))
}

impl Evidence {
    fn of(store: &Store, name: &str) -> Self {
        let path = store.path(name).and_then(fs::canonicalize);
        let path = path.unwrap_or_default();
        let file = path.metadata().ok();
        let file = file.map(|file| (file.ino(), file.ctime(), file.ctime_nsec()));
        let mut header = [0; LOG_HEADER_BYTES];
        let log_bytes = basic_os::paths::open(sibling(&path, "-wal")).and_then(|log| {
            log.read_exact_at(&mut header, 0)?;
            Ok(log.metadata()?.len())
        });
        let identity = [format!("{name}\0{file:?}").as_bytes(), &header].concat();
        Self {
            identity: u128::from_be_bytes(hash(&identity)),
            log_bytes: log_bytes.unwrap_or(0),
        }
    }

    fn sum(all: impl Iterator<Item = Self>) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            identity: sum.identity.wrapping_add(one.identity),
            log_bytes: sum.log_bytes + one.log_bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::Config;

    fn confirmed_after(change: impl Fn(&Path) -> io::Result<()>) -> Option<u64> {
        let home = tempfile::tempdir().unwrap();
        let mut config = Config::new("n", None, home.path().join("state"));
        (config.directories).insert("data".to_owned(), home.path().to_owned());
        let store = Store::new(Arc::new(config));
        for name in ["a", "a-wal", "b", "b-wal"] {
            fs::write(home.path().join(name), [1; 100]).unwrap();
        }
        store.set(0, ["data/a".to_owned(), "data/b".to_owned()]);
        assert_eq!(confirmed(&store), None);
        let mut receipt = Receipt::open(&store).unwrap();
        receipt.note_all(&store);
        receipt.sync(7).unwrap();
        change(&home.path().join("a")).unwrap();
        confirmed(&store)
    }

    #[test]
    fn it_counts_while_the_logs_have_only_grown() {
        assert_eq!(confirmed_after(|_| Ok(())), Some(7));
        let grow = |path: &Path| fs::write(sibling(path, "-wal"), [1; 200]);
        assert_eq!(confirmed_after(grow), Some(7));
    }

    #[test]
    fn it_does_not_count_once_a_database_or_its_log_was_replaced() {
        let log = |path: &Path| sibling(path, "-wal");
        let overwrite = |path: &Path| {
            let time = || path.metadata().map(|it| (it.ctime(), it.ctime_nsec()));
            // File times advance in ticks.
            let before = time()?;
            while time()? == before {
                fs::write(path, [2; 100])?;
            }
            Ok(())
        };
        assert_eq!(confirmed_after(overwrite), None);
        assert_eq!(confirmed_after(|path| fs::remove_file(log(path))), None);
        assert_eq!(confirmed_after(|path| fs::write(log(path), [1; 50])), None);
        assert_eq!(confirmed_after(|path| fs::write(log(path), [2; 200])), None);
    }
}
