//! Copies of SQLite databases that a real connection writes meanwhile.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rusqlite::Connection;

use super::*;

const COPIES: usize = 10;

/// Each row has the same number, so a mixture of two commits shows.
fn create(path: &Path, mode: &str) -> Connection {
    let database = Connection::open(path).unwrap();
    let script = format!(
        "pragma journal_mode = {mode}; pragma synchronous = off; pragma wal_autocheckpoint = 2000;
        create table notes as with recursive all_rows(id) as (select 1 union all select id + 1 from all_rows limit 300)
        select 0 as number, zeroblob(3000) as filler from all_rows"
    );
    database.execute_batch(&script).unwrap();
    database
}

/// Returns the number in a snapshot's copy of `site.db`, or `None` if the scan has left that out.
fn copied_number(store: &Store, tree: &Path) -> Option<u32> {
    let scope = Scope {
        roots: [tree.to_owned()].into(),
        ..Scope::default()
    };
    let scan = scan(store, scope, &|_| {}).unwrap();
    let copy = tempfile::tempdir().unwrap();
    for (path, entry) in scan.index.entries.iter() {
        if let Some(blob) = entry.blob() {
            let mut file = File::create(copy.path().join(path.file_name().unwrap())).unwrap();
            store.copy_to(blob, &mut file).unwrap();
        }
    }
    assert!(!copy.path().join("site.db-shm").exists());
    if !scan.index.scope.contains(&tree.join("site.db")) {
        assert_eq!(copy.path().read_dir().unwrap().count(), 0);
        assert!(scan.surroundings.in_use.contains(&tree.join("site.db")));
        return None;
    }
    let database = Connection::open(copy.path().join("site.db")).unwrap();
    let query =
        "select min(number), max(number), (select * from pragma_integrity_check) from notes";
    let (min, max, check): (u32, u32, String) =
        database.query_row(query, [], |row| row.try_into()).unwrap();
    assert_eq!((min, &*check), (max, "ok"));
    Some(max)
}

#[test]
fn a_copy_has_one_commit_whole_or_is_left_out() {
    for mode in ["wal", "delete"] {
        let top = tempfile::tempdir().unwrap();
        let tree = top.path().canonicalize().unwrap().join("app");
        std::fs::create_dir(&tree).unwrap();
        let store = Store::at(tree.with_file_name("store"));
        let database = create(&tree.join("site.db"), mode);
        let is_done = AtomicBool::new(false);
        let (commits, database) = std::thread::scope(|threads| {
            let is_done = &is_done;
            let writer = threads.spawn(move || {
                let mut commits = 0;
                while !is_done.load(Relaxed) && commits < 5000 {
                    database
                        .execute("update notes set number = number + 1", [])
                        .unwrap();
                    commits += 1;
                }
                (commits, database)
            });
            for _ in 0..COPIES {
                copied_number(&store, &tree);
            }
            is_done.store(true, Relaxed);
            writer.join().unwrap()
        });
        // In WAL mode, the last commits are only in the log of the open connection.
        assert_eq!(copied_number(&store, &tree), Some(commits), "{mode}");
        drop(database);
        assert_eq!(copied_number(&store, &tree), Some(commits), "{mode}");
    }
}
