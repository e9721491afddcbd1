//! Replication between two stores, with SQLite itself as the app.
//!
//! The app is another connection of this process, which shares its locks. The end-to-end suite has
//! real processes.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use rusqlite::Connection;

use super::copy::saved_copies;
use super::source::{Source, value};
use super::store::Store;
use super::transfer;
use crate::Config;

const SCHEMA: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE t (id INTEGER PRIMARY KEY, body BLOB)";
const DIGEST: &str =
    "SELECT count(*) || ' ' || total(id * length(body) + unicode(hex(body))) FROM t";

fn store(path: &Path) -> Arc<Store> {
    let url = format!("sqlite:{}", path.display()).parse().unwrap();
    Arc::new(Store::new(Arc::new(Config::new(
        "n",
        Some(url),
        path.with_extension("state"),
    ))))
}

/// Follows `writer` until the standby has all that is committed, and then disconnects.
fn replicate(writer: &Store, standby: &Store, mut work: impl FnMut() -> bool) {
    let ((near, far), (applied, rounds)) = (UnixStream::pair().unwrap(), mpsc::channel());
    std::thread::scope(|scope| {
        scope.spawn(|| transfer::send(writer, &near));
        let receiving = scope.spawn(|| {
            transfer::receive(standby, standby.next_generation(), &far, move || {
                applied.send(standby.sequence()).unwrap();
            })
        });
        while work() {
            writer.capture(&[]).unwrap();
        }
        let end = writer.capture(&[]).unwrap();
        let caught_up = std::iter::from_fn(|| rounds.recv_timeout(Duration::from_secs(60)).ok())
            .any(|sequence| sequence >= end);
        near.shutdown(std::net::Shutdown::Both).unwrap();
        let ended = receiving.join().unwrap();
        assert!(caught_up, "{ended:?}");
    });
}

#[test]
fn a_standby_follows_random_work_through_checkpoints_and_vacuum() {
    for seed in 1..=4_u64 {
        let directory = tempfile::tempdir().unwrap();
        let (first, second) = (directory.path().join("a"), directory.path().join("b"));
        let app = Connection::open(&first).unwrap();
        app.execute_batch(&format!(
            "{SCHEMA}; PRAGMA wal_autocheckpoint = {}",
            10 * seed * seed
        ))
        .unwrap();
        let (writer, standby, mut random) = (store(&first), store(&second), seed);
        writer.lead().unwrap();
        let mut next = |below: u64| {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) % below
        };
        for _ in 0..3 {
            let mut steps = 0..80;
            replicate(&writer, &standby, || {
                for _ in 0..=next(4) {
                    let (id, length) = (next(200), next(9000) + 1);
                    let sql = match next(40) {
                        0 => "VACUUM".to_owned(),
                        1 => "PRAGMA busy_timeout = 0; PRAGMA wal_checkpoint(TRUNCATE)".to_owned(),
                        2 => format!("DELETE FROM t WHERE id > {id}"),
                        3 => "PRAGMA cache_size = 1; BEGIN; UPDATE t SET body = randomblob(5000); ROLLBACK".to_owned(),
                        _ => format!("REPLACE INTO t VALUES ({id}, randomblob({length}))"),
                    };
                    app.execute_batch(&sql).unwrap();
                }
                steps.next().is_some()
            });
            let copy = Connection::open(&second).unwrap();
            assert_eq!(
                value::<String>(&copy, "PRAGMA integrity_check").unwrap(),
                "ok",
                "seed {seed}"
            );
            assert_eq!(
                value::<String>(&copy, DIGEST).unwrap(),
                value::<String>(&app, DIGEST).unwrap(),
                "seed {seed}"
            );
        }
        assert_eq!(saved_copies(&second), [""; 0], "a read is no write");
    }
}

#[test]
fn commits_are_found_after_a_restart_of_the_log_unless_they_were_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a");
    let app = Connection::open(&path).unwrap();
    let insert = |bytes| {
        app.execute_batch(&format!(
            "INSERT INTO t (body) VALUES (randomblob({bytes}))"
        ))
        .unwrap();
    };
    let restart = || app.execute_batch("PRAGMA wal_checkpoint(RESTART)").unwrap();
    app.execute_batch(SCHEMA).unwrap();
    insert(200_000);
    let source = Source::open(&path, 0).unwrap();
    let changed = |sequence| {
        assert!(source.capture(sequence).unwrap());
        source
            .snapshot(Some(sequence - 1))
            .unwrap()
            .changed
            .map(|pages| pages.len())
    };
    insert(40_000);
    restart();
    insert(1);
    assert!(
        changed(1) >= Some(10),
        "the end of the old log is still there"
    );
    insert(1);
    restart();
    insert(40_000);
    assert_eq!(changed(2), None, "the new log has overwritten it");
}

#[test]
fn a_write_on_a_standby_is_saved_and_undone() {
    let directory = tempfile::tempdir().unwrap();
    let (first, second) = (directory.path().join("a"), directory.path().join("b"));
    let app = Connection::open(&first).unwrap();
    app.execute_batch(SCHEMA).unwrap();
    let (writer, standby) = (store(&first), store(&second));
    writer.lead().unwrap();
    replicate(&writer, &standby, || false);
    Connection::open(&second)
        .unwrap()
        .execute_batch("INSERT INTO t VALUES (7, 'stray')")
        .unwrap();
    replicate(&writer, &standby, || false);
    let [saved] = &saved_copies(&second)[..] else {
        panic!("there must be one saved copy");
    };
    let body = value::<String>(&Connection::open(saved).unwrap(), "SELECT body FROM t");
    assert_eq!(body.unwrap(), "stray");
    assert_eq!(
        value::<u32>(
            &Connection::open(&second).unwrap(),
            "SELECT count(*) FROM t"
        )
        .unwrap(),
        0
    );
}

#[test]
fn a_database_that_is_closed_and_renamed_keeps_its_last_commits() {
    let directory = tempfile::tempdir().unwrap();
    let (draft, done) = (directory.path().join("a"), directory.path().join("b"));
    let app = Connection::open(&draft).unwrap();
    app.execute_batch(SCHEMA).unwrap();
    let source = Source::open(&draft, 0).unwrap();
    app.execute_batch("INSERT INTO t VALUES (7, 'last')")
        .unwrap();
    drop(app);
    std::fs::rename(&draft, &done).unwrap();
    assert!(source.is_stale());
    drop(source);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    let body = value::<String>(&Connection::open(&done).unwrap(), "SELECT body FROM t");
    assert_eq!(body.unwrap(), "last");
}

#[test]
fn a_peers_name_stays_inside_the_directories() {
    let directory = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink("..", directory.path().join("link")).unwrap();
    let mut config = Config::new("n", None, directory.path().join("state"));
    config
        .directories
        .insert("data".to_owned(), directory.path().to_owned());
    let store = Store::new(Arc::new(config));
    assert_eq!(
        store.path("data/a/b.db").unwrap(),
        directory.path().join("a/b.db")
    );
    for name in ["", "other/a", "data/../a", "data//a", "data/link/a"] {
        assert!(store.path(name).is_err(), "{name}");
    }
}
