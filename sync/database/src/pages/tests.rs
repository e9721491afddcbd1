//! Replication between two stores, with SQLite itself as the app.
//!
//! The app is another connection of this process, which shares its locks. The end-to-end suite has
//! real processes.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use basic_os::program::Program;
use rusqlite::Connection;
use rustix::fs::{XattrFlags, setxattr};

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

/// A store without a URL, whose directory `data` is in `home`.
fn directory_store(home: &Path) -> Store {
    std::fs::create_dir_all(home.join("data")).unwrap();
    let mut config = Config::new("n", None, home.join("state"));
    config
        .directories
        .insert("data".to_owned(), home.join("data"));
    Store::new(Arc::new(config))
}

fn execute(path: &Path, sql: &str) {
    Connection::open(path).unwrap().execute_batch(sql).unwrap();
}

fn rows(path: &Path) -> u32 {
    value(&Connection::open(path).unwrap(), "SELECT count(*) FROM t").unwrap()
}

/// Runs a script in another process. A descriptor that this one closed would drop the locks of its connections.
fn shell(directory: &Path, script: &str) {
    let outcome = Program::new("sh")
        .args(["-ec", script])
        .directory(directory)
        .run();
    assert!(outcome.is_ok(), "{script}: {outcome:?}");
}

/// Follows `writer` until the standby has all that is committed, and then disconnects.
fn replicate(writer: &Store, standby: &Store, work: impl FnMut() -> bool) {
    replicate_found(writer, standby, &[], work);
}

/// Like `replicate`, with the databases that were `found` in the directories.
fn replicate_found(
    writer: &Store,
    standby: &Store,
    found: &[String],
    mut work: impl FnMut() -> bool,
) {
    let ((near, far), (applied, rounds)) = (UnixStream::pair().unwrap(), mpsc::channel());
    std::thread::scope(|scope| {
        scope.spawn(|| transfer::send(writer, &near));
        let receiving = scope.spawn(|| {
            transfer::receive(standby, standby.next_generation(), &far, move || {
                applied.send(standby.sequence()).unwrap();
            })
        });
        while work() {
            writer.capture(found).unwrap();
        }
        let end = writer.capture(found).unwrap().sequence;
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
        assert_eq!(saved_copies([second]), [""; 0], "a read is no write");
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
    let source = Source::open(&path, 0, Duration::ZERO).unwrap();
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
fn a_copy_does_not_give_its_group_the_mask_of_an_acl() {
    let directory = tempfile::tempdir().unwrap();
    let (first, second) = (directory.path().join("a"), directory.path().join("b"));
    execute(&first, SCHEMA);
    // The owner and one named user may write, and the owning group may do nothing.
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, rights) in [(0x01, 6), (0x02, 6), (0x04, 0), (0x10, 6), (0x20, 0)] {
        acl.extend([tag, 0, rights, 0]);
        acl.extend(if tag == 0x02 { 4242 } else { u32::MAX }.to_le_bytes());
    }
    setxattr(&first, basic_os::acl::ATTRIBUTE, &acl, XattrFlags::empty()).unwrap();
    let (writer, standby) = (store(&first), store(&second));
    writer.lead().unwrap();
    replicate(&writer, &standby, || false);
    assert_eq!(first.metadata().unwrap().mode() & 0o777, 0o660);
    assert_eq!(second.metadata().unwrap().mode() & 0o777, 0o600);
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
    let [saved] = &saved_copies([second.clone()])[..] else {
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
    let source = Source::open(&draft, 0, Duration::ZERO).unwrap();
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

#[test]
fn a_file_that_is_lost_on_the_writer_is_not_replicated() {
    let losses = [
        ("", "rm a*"),
        ("", "mv old a"),
        ("", "cp old a"),
        ("", "cp -p old a"),
        ("", ": >a"),
        ("", "printf garbage | dd of=a conv=notrunc status=none"),
        ("PRAGMA wal_checkpoint(TRUNCATE)", "cp old a"),
        (
            "CREATE TABLE u (v); PRAGMA wal_checkpoint(FULL)",
            "cp old a",
        ),
        ("CREATE TABLE u (v)", "rm a-wal"),
        ("CREATE TABLE u (v)", ": >a-wal"),
    ];
    for (statement, loss) in losses {
        let directory = tempfile::tempdir().unwrap();
        let [first, second, old] = ["a", "b", "old"].map(|name| directory.path().join(name));
        execute(&first, SCHEMA);
        execute(&old, SCHEMA);
        let (writer, standby) = (store(&first), store(&second));
        writer.lead().unwrap();
        writer.capture(&[]).unwrap();
        execute(&first, "INSERT INTO t VALUES (7, 'kept')");
        replicate(&writer, &standby, || false);
        execute(&first, statement);
        shell(directory.path(), loss);
        assert!(writer.capture(&[]).is_err(), "{statement}; {loss}");
        assert!(writer.has_lost_file(), "{statement}; {loss}");
        assert!(writer.read(None, |_, _, _| panic!("it is sent")).is_err());
        assert_eq!(rows(&second), 1);
    }
}

#[test]
fn a_file_is_created_by_the_app_and_is_complete_once_it_is_closed() {
    let directory = tempfile::tempdir().unwrap();
    let [first, second, copy] = ["a", "b", "copy"].map(|name| directory.path().join(name));
    let (writer, standby) = (store(&first), store(&second));
    writer.lead().unwrap();
    replicate(&writer, &standby, || false);
    assert!(!first.exists() && !second.exists());

    let app = Connection::open(&first).unwrap();
    app.execute_batch("CREATE TABLE t (v); BEGIN; INSERT INTO t VALUES (1)")
        .unwrap();
    writer.capture(&[]).unwrap();
    assert!(writer.awaits_main());
    app.execute_batch("COMMIT").unwrap();
    writer.capture(&[]).unwrap();
    assert!(!writer.awaits_main());
    app.execute_batch("INSERT INTO t VALUES (2)").unwrap();
    drop(app);
    replicate(&writer, &standby, || false);
    // Neither of these is a write.
    shell(directory.path(), "touch a; chmod 600 a; cp a copy");
    writer.capture(&[]).unwrap();
    assert_eq!([rows(&copy), rows(&second)], [2, 2]);
}

#[test]
fn a_database_in_a_directory_stops_no_other_and_is_saved_before_it_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let (first, second) = (home.path().join("first"), home.path().join("second"));
    let (writer, standby) = (directory_store(&first), directory_store(&second));
    let found = ["data/busy", "data/kept"].map(str::to_owned);
    let replicate = |found: &[String]| {
        writer.capture(found).unwrap();
        replicate_found(&writer, &standby, found, || false);
    };
    let saved = || {
        let files = std::fs::read_dir(second.join("state/trash")).unwrap();
        let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
        paths.retain(|path| {
            path.to_string_lossy()
                .trim_end_matches('+')
                .ends_with("kept")
        });
        paths.sort();
        paths.iter().map(|path| rows(path)).collect::<Vec<_>>()
    };
    writer.lead().unwrap();
    let busy = Connection::open(first.join("data/busy")).unwrap();
    busy.execute_batch("CREATE TABLE t (v); BEGIN; INSERT INTO t VALUES (1)")
        .unwrap();
    execute(&first.join("data/kept"), "CREATE TABLE t AS SELECT 1");
    replicate(&found);
    assert!(!writer.is_open("data/busy") && writer.rejections()[0].contains("busy"));
    assert_eq!(rows(&second.join("data/kept")), 1);
    busy.execute_batch("COMMIT").unwrap();
    replicate(&found);
    assert_eq!(
        (rows(&second.join("data/busy")), writer.rejections()),
        (1, vec![])
    );

    execute(&first.join("other"), "CREATE TABLE t AS VALUES (1), (2)");
    shell(&first, "cp other data/kept");
    replicate(&found);
    assert_eq!((rows(&second.join("data/kept")), saved()), (2, vec![1]));

    shell(&first, "rm data/kept*");
    replicate(&found);
    assert!(second.join("data/kept").exists(), "it may have been wiped");
    replicate(&found[..1]);
    assert_eq!(saved(), [1, 2]);
    assert_eq!(std::fs::read_dir(second.join("data")).unwrap().count(), 1);

    writer.record_loss("data/busy");
    assert!(writer.capture(&[]).is_err() && writer.has_lost_file());
}

#[test]
fn a_response_needs_a_capture_only_after_a_change() {
    let home = tempfile::tempdir().unwrap();
    let (writer, path) = (directory_store(home.path()), home.path().join("data/in/a"));
    let found = ["data/in/a".to_owned()];
    std::fs::create_dir(home.path().join("data/in")).unwrap();
    execute(&path, SCHEMA);
    writer.lead().unwrap();
    // Opening a file and checkpointing it are events too.
    let settle = || {
        (0..4)
            .map(|_| writer.capture(&found).unwrap())
            .fold(0, |_, it| it.pass)
    };
    let pass = settle();
    assert_eq!(writer.activity.covering_pass(), pass);
    shell(home.path(), "cat data/in/a >/dev/null");
    assert_eq!(writer.activity.covering_pass(), pass, "a read is no change");
    let changes: [&dyn Fn(); 2] = [&|| execute(&path, "INSERT INTO t VALUES (1, 1)"), &|| {
        shell(home.path(), "mv data/in data/out");
    }];
    for change in changes {
        let pass = settle();
        assert_eq!(writer.activity.covering_pass(), pass);
        change();
        assert_eq!(writer.activity.covering_pass(), pass + 1);
    }
    let pass = settle();
    assert!(!writer.is_open(&found[0]));
    assert_eq!(writer.activity.covering_pass(), pass + 1, "it has no watch");
}

#[test]
fn a_file_is_replicated_under_its_newest_name_only_and_not_once_it_is_dismissed() {
    let homes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [writer, standby] = homes.each_ref().map(|home| {
        let data = home.path().join("data");
        std::fs::create_dir(&data).unwrap();
        let mut config = Config::new("n", None, home.path().join("state"));
        config.directories = ["old", "new"]
            .map(|name| (name.to_owned(), data.clone()))
            .into();
        Store::new(Arc::new(config))
    });
    let [original, copy] = homes.each_ref().map(|home| home.path().join("data/a.db"));
    execute(&original, SCHEMA);
    writer.lead().unwrap();
    for (count, name) in [(1, "old/a.db"), (2, "new/a.db")] {
        execute(&original, "INSERT INTO t VALUES (NULL, 'row')");
        replicate_found(&writer, &standby, &[name.to_owned()], || false);
        assert_eq!(*standby.names(), [name]);
        assert_eq!(rows(&copy), count);
    }
    // A file that is merely not found yet stays, as while the directories are scanned after a start.
    replicate_found(&writer, &standby, &[], || false);
    assert!(copy.exists());
    writer.is_dismissed.get_or_init(|| Box::new(|_| true));
    replicate_found(&writer, &standby, &["new/other.db".to_owned()], || false);
    assert!(standby.names().is_empty() && !copy.exists());
    assert_eq!(rows(&original), 2);
}
