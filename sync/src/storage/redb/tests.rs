use std::io::Write as _;

use bytes::Bytes;
use redb::backends::FileBackend;

use super::*;
use crate::model::document::{Part, PartWrite, Write};
use crate::model::{Collection, Dot, Epoch, Key, Origin, ReplicaId, Timestamp, Version};
use crate::storage::state::{self, Header, Storing};

const CACHE: usize = 4 * 1024 * 1024;

fn put(storage: &RedbStorage, seq: u64, name: &str, value: &str) {
    let origin = Origin {
        replica: ReplicaId([1; 16]),
        epoch: Epoch(1),
    };
    let version = Version {
        clock: Timestamp(seq),
        dot: Dot { origin, seq },
    };
    let key = Key::new(Collection::new("users").unwrap(), name).unwrap();
    let root = PartWrite {
        part: Part::Root,
        value: Some(Bytes::from(value.to_owned())),
    };
    let parts = vec![root];
    let write = Write { version, parts };
    storage
        .write(&mut |writer| {
            let mut header = state::header(writer)?.unwrap_or(Header {
                origin,
                clock: Timestamp(0),
                feed: state::FeedEnds::default(),
                bounds: super::super::FeedBounds::default(),
                digest: state::Digest::default(),
            });
            let current = state::entry(writer, &key)?;
            let merging = state::Merging::of(current, &write);
            state::store(
                writer,
                &mut header,
                &key,
                version.dot,
                Storing::default(),
                merging,
            )?;
            state::set_header(writer, &header)?;
            Ok(Finish::Commit)
        })
        .unwrap();
}

fn names(storage: &RedbStorage) -> Vec<String> {
    let users = Collection::new("users").unwrap();
    let page = super::super::read(storage, |reader| {
        state::documents(reader, &users, "", None, 100, 0)
    });
    page.unwrap()
        .documents
        .iter()
        .map(|change| change.key.name().to_owned())
        .collect()
}

#[test]
fn what_was_committed_is_there_after_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    put(&storage, 1, "a", "{}");
    put(&storage, 2, "b", "{}");
    drop(storage);
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    assert_eq!(names(&storage), ["a", "b"]);
}

#[test]
fn a_discarded_or_failed_transaction_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    let insert = |writer: &mut dyn Writer| writer.insert(Table::Meta, b"x", b"1");
    storage
        .write(&mut |writer| insert(writer).map(|()| Finish::Discard))
        .unwrap();
    let failed = storage.write(&mut |writer| {
        insert(writer)?;
        Err(StoreError::NotRun)
    });
    assert!(failed.is_err());
    let value = super::super::read(&storage, |reader| reader.get(Table::Meta, b"x")).unwrap();
    assert_eq!(value, None);
}

#[test]
fn a_second_process_gets_an_in_use_error() {
    let directory = tempfile::tempdir().unwrap();
    let _open = RedbStorage::open(directory.path(), CACHE).unwrap();
    assert!(matches!(
        RedbStorage::open(directory.path(), CACHE),
        Err(OpenError::InUse { .. })
    ));
}

#[test]
fn a_missing_or_empty_store_is_never_silently_recreated() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(FILE);
    put(
        &RedbStorage::open(directory.path(), CACHE).unwrap(),
        1,
        "a",
        "{}",
    );
    let bytes = fs::read(&path).unwrap();

    fs::remove_file(&path).unwrap();
    assert!(matches!(
        RedbStorage::open(directory.path(), CACHE),
        Err(OpenError::Missing { .. })
    ));
    assert!(!path.exists());

    fs::write(&path, b"").unwrap();
    assert!(matches!(
        RedbStorage::open(directory.path(), CACHE),
        Err(OpenError::Damaged { .. })
    ));

    fs::write(&path, bytes).unwrap();
    assert_eq!(
        names(&RedbStorage::open(directory.path(), CACHE).unwrap()),
        ["a"]
    );
}

#[test]
fn a_corrupt_file_is_refused_and_left_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(FILE);
    put(
        &RedbStorage::open(directory.path(), CACHE).unwrap(),
        1,
        "a",
        "{}",
    );
    let sound = fs::read(&path).unwrap();

    let mut garbage = sound.clone();
    garbage[..256].fill(0x5a);
    let text = b"this is not a store".to_vec();
    let cut = sound[..sound.len() / 3].to_vec();
    for corrupted in [garbage, text, cut] {
        let mut file = fs::File::create(&path).unwrap();
        file.write_all(&corrupted).unwrap();
        drop(file);
        let refused = RedbStorage::open(directory.path(), CACHE).err().unwrap();
        assert!(matches!(refused, OpenError::Damaged { .. }), "{refused:?}");
        assert_eq!(fs::read(&path).unwrap(), corrupted, "the evidence is kept");
    }
}

#[test]
fn reading_a_corrupt_page_returns_an_error_without_a_panic() {
    let directory = tempfile::tempdir().unwrap();
    let storage = RedbStorage::open(directory.path(), 0).unwrap();
    for seq in 1..=100 {
        put(&storage, seq, &format!("k{seq}"), &"x".repeat(1_000));
    }
    let snapshot = storage.snapshot().unwrap();
    let file = fs::File::options().write(true).open(storage.path());
    let file = file.unwrap();
    let length = file.metadata().unwrap().len();
    let corrupt_row = vec![0x5a; usize::try_from(length).unwrap() - 4096];
    std::os::unix::fs::FileExt::write_all_at(&file, &corrupt_row, 4096).unwrap();
    let scan = |reader: &dyn Reader| {
        let mut visit = |_: &[u8], _: &[u8]| ControlFlow::Continue(());
        reader.scan(Table::Entries, b"", None, &mut visit)
    };
    assert!(scan(&*snapshot).is_err());
    assert!(snapshot.get(Table::Entries, b"k").is_err());
    assert!(storage.read(&mut { scan }).is_err());
}

#[test]
fn a_snapshot_finds_what_it_has_and_nothing_else_whatever_was_looked_up_before() {
    let directory = tempfile::tempdir().unwrap();
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    let written = storage.write(&mut |writer| {
        for key in ["b", "d", "f"] {
            writer.insert(Table::Entries, key.as_bytes(), b"1")?;
        }
        Ok(Finish::Commit)
    });
    written.unwrap();
    let snapshot = storage.snapshot().unwrap();
    let get = |key: &str| snapshot.get(Table::Entries, key.as_bytes()).unwrap();
    for first in ["a", "c", "e", "g"] {
        for number in 0..100 {
            assert_eq!(get(&format!("{first}{number:02}")), None);
        }
        for key in ["a", "b", "c", "d", "e", "f", "g"] {
            let is_there = ["b", "d", "f"].contains(&key);
            assert_eq!(get(key).is_some(), is_there, "{key} after {first}");
        }
    }
}

#[test]
fn a_store_of_a_newer_format_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    storage
        .write(&mut |writer| {
            writer.insert(
                Table::Meta,
                records::META_FORMAT,
                &(FORMAT + 1).to_be_bytes(),
            )?;
            Ok(Finish::Commit)
        })
        .unwrap();
    drop(storage);
    assert!(matches!(
        RedbStorage::open(directory.path(), CACHE),
        Err(OpenError::TooNew {
            found,
            known: FORMAT,
            ..
        }) if found == FORMAT + 1
    ));
}

#[test]
fn a_store_of_format_3_gets_what_it_lacks_and_keeps_the_rest() {
    let directory = tempfile::tempdir().unwrap();
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    put(&storage, 1, "a", "{}");
    let transaction = storage.database().unwrap().begin_write().unwrap();
    for table in [Table::Expiries, Table::History] {
        assert!(transaction.delete_table(definition(table)).unwrap());
    }
    transaction
        .open_table(definition(Table::Meta))
        .unwrap()
        .insert(records::META_FORMAT, &3_u32.to_be_bytes()[..])
        .unwrap();
    transaction.commit().unwrap();
    drop(storage);
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    assert_eq!(names(&storage), ["a"]);
    let (format, first) = super::super::read(&storage, |reader| {
        Ok((
            reader.get(Table::Meta, records::META_FORMAT)?,
            super::super::expiries::first(reader, 0)?,
        ))
    })
    .unwrap();
    assert_eq!(format, Some(FORMAT.to_be_bytes().to_vec()));
    assert_eq!(first, None);
}

proptest::proptest! {
    /// Covers arbitrary runs and gaps between existing and new rows.
    #[test]
    fn ascending_rows_are_applied_correctly(
        batches in proptest::collection::vec(
            proptest::collection::btree_map(
                0..400_u16,
                proptest::option::weighted(0.9, 0..900_usize),
                0..120,
            ),
            1..5,
        ),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
        let mut expected = std::collections::BTreeMap::new();
        for batch in batches {
            let batch = batch.into_iter().map(|(key, length)| {
                (key.to_be_bytes(), length.map(|length| vec![7; length]))
            });
            let batch: Vec<_> = batch.collect();
            let written = storage.write(&mut |writer| {
                let mut rows = batch.iter().map(|(key, value)| (&key[..], value.as_deref()));
                writer.apply(Table::Past, &mut rows)?;
                Ok(Finish::Commit)
            });
            written.unwrap();
            for (key, value) in batch {
                match value {
                    Some(value) => expected.insert(key.to_vec(), value),
                    None => expected.remove(&key[..]),
                };
            }
            let mut found = std::collections::BTreeMap::new();
            let read = storage.read(&mut |reader| {
                reader.scan(Table::Past, &[], None, &mut |key, value| {
                    found.insert(key.to_vec(), value.to_vec());
                    ControlFlow::Continue(())
                })
            });
            read.unwrap();
            proptest::prop_assert_eq!(&found, &expected);
        }
    }
}

/// Whether opening the file after a crash requires a full repair scan.
fn needs_full_repair(path: &Path) -> bool {
    let whole = Arc::new(AtomicBool::new(false));
    let noted = whole.clone();
    let mut builder = builder(CACHE);
    builder.set_repair_callback(move |_| noted.store(true, Ordering::SeqCst));
    let file = fs::File::options().read(true).write(true).open(path);
    let opened = builder.create_with_backend(FileBackend::new(file.unwrap()));
    drop(opened.unwrap());
    whole.load(Ordering::SeqCst)
}

#[test]
fn a_crashed_store_opens_without_a_full_scan() {
    let directory = tempfile::tempdir().unwrap();
    let left = directory.path().join("left");
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    for seq in 1..50 {
        put(&storage, seq, &format!("u{seq}"), "1");
    }
    fs::copy(&storage.path, &left).unwrap();
    assert!(!needs_full_repair(&left));
    // Control case: a commit without quick repair does require the scan.
    let database = storage.database().unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.open_table(definition(Table::Meta)).unwrap();
    transaction.commit().unwrap();
    fs::copy(&storage.path, &left).unwrap();
    assert!(needs_full_repair(&left));
}

/// Changes the last byte of every occurrence of `text` in a closed store.
fn corrupt(directory: &Path, text: &[u8]) {
    let path = RedbStorage::file_in(directory);
    let mut bytes = fs::read(&path).unwrap();
    for end in 0..bytes.len() {
        if bytes[..=end].ends_with(text) {
            bytes[end] ^= 1;
        }
    }
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_corrupt_value_key_or_past_version_is_never_read() {
    for (text, in_entries) in [("7654321", true), ("needle", true), ("1234567", false)] {
        let directory = tempfile::tempdir().unwrap();
        let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
        put(&storage, 1, "needle", "1234567");
        put(&storage, 2, "needle", "7654321");
        drop(storage);
        corrupt(directory.path(), text.as_bytes());
        let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
        let reader = storage.snapshot().unwrap();
        assert_eq!(state::dump(&*reader).is_err(), in_entries, "{text}");
        let feed = state::feed_after(&*reader, 0, 10, 1000);
        assert!(matches!(feed, Err(StoreError::Damaged { .. })), "{text}");
        assert_eq!(storage.take_corrupt_keys().len(), usize::from(in_entries));
        assert_eq!(storage.corrupt_table(), None, "{text}");
    }
}

#[test]
fn a_key_without_its_checksum_marks_the_table_as_corrupt() {
    let directory = tempfile::tempdir().unwrap();
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    put(&storage, 1, "needle", "1");
    let mut sum_key = vec![Table::Entries.index_u8()];
    let scanned = storage.read(&mut |reader| {
        reader.scan(Table::Entries, &[], None, &mut |key, _| {
            sum_key.extend(key);
            ControlFlow::Break(())
        })
    });
    scanned.unwrap();
    drop(storage);
    corrupt(directory.path(), &sum_key);
    let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
    assert!(state::dump(&*storage.snapshot().unwrap()).is_err());
    assert_eq!(storage.corrupt_table(), Some(Table::Entries));
}

#[test]
fn what_an_older_agent_wrote_gets_checksums_unless_it_is_corrupt() {
    for is_corrupt in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let storage = RedbStorage::open(directory.path(), CACHE).unwrap();
        let transaction = storage.database().unwrap().begin_write().unwrap();
        for (table, value) in [(Table::Meta, "1"), (Table::Entries, "needle")] {
            let mut table = transaction.open_table(definition(table)).unwrap();
            table.insert(&b"k"[..], value.as_bytes()).unwrap();
        }
        transaction.commit().unwrap();
        drop(storage);
        if is_corrupt {
            corrupt(directory.path(), b"needle");
        }
        for _ in 0..2 {
            let opened = RedbStorage::open(directory.path(), CACHE);
            if is_corrupt {
                assert!(matches!(opened, Err(OpenError::Damaged { .. })));
            } else {
                let row =
                    super::super::read(&opened.unwrap(), |reader| reader.get(Table::Entries, b"k"));
                assert_eq!(row.unwrap().unwrap(), b"needle");
            }
        }
    }
}
