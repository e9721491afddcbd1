//! Files that processes are writing while they are replicated.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use basic_os::program::Program;
use rustix::fs::{FlockOperation, flock};
use tokio::time::timeout;

use super::{Cluster, TIMEOUT};
use crate::{Kept, Outcome, SqliteAccess};

fn open(path: &Path) -> File {
    File::options().append(true).open(path).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_is_rewritten_under_a_lock_is_never_empty_elsewhere() {
    check_rewrites(|number| number.to_string()).await;
}

/// Each version begins with the one before it, so a rewrite looks like an append.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_grows_with_each_rewrite_is_never_empty_elsewhere() {
    check_rewrites(|number| (0..=number / 2).map(|_| 'x').collect()).await;
}

/// Rewrites a file with its numbered versions, as PHP does with a session, while requests wait for its copy.
async fn check_rewrites(version: fn(u64) -> String) {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "session", version(0)).await;
    let path = cluster.root(0).join("session");
    let rewriting = std::thread::spawn(move || {
        for number in 1..=1500 {
            let mut file = open(&path);
            flock(&file, FlockOperation::LockExclusive).unwrap();
            file.set_len(0).unwrap();
            file.write_all(version(number).as_bytes()).unwrap();
            drop(file);
            std::thread::sleep(Duration::from_micros(number % 7 * 200));
        }
    });
    while !rewriting.is_finished() {
        cluster.request(0, |_| Ok(())).await;
        assert_ne!(cluster.read(1, "session").unwrap(), "");
    }
    cluster.request(0, |_| Ok(())).await;
    assert_eq!(cluster.read(1, "session").unwrap(), version(1500));
}

#[tokio::test]
async fn one_writers_close_does_not_publish_the_next_ones_truncation() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "session", "first").await;
    let path = cluster.root(0).join("session");
    let (earlier, mut later) = (open(&path), open(&path));
    flock(&later, FlockOperation::LockExclusive).unwrap();
    later.set_len(0).unwrap();
    let mut held = Box::pin(cluster.request(0, move |_| earlier.sync_all()));
    // The response outlasts the wait for a rewrite, after which any other open file is copied as it is.
    assert!(timeout(Duration::from_secs(2), &mut held).await.is_err());
    assert_eq!(cluster.read(1, "session").unwrap(), "first");
    later.write_all(b"second").unwrap();
    drop(later);
    assert_eq!(held.await, Outcome::Replicated);
    assert_eq!(cluster.read(1, "session").unwrap(), "second");
}

#[tokio::test]
async fn a_closed_append_is_copied_while_another_process_appends() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "orders", "a").await;
    let mut other = open(&cluster.root(0).join("orders"));
    let append = |root: &Path| {
        open(&root.join("orders")).write_all(b"b")?;
        other.write_all(b"c")
    };
    assert_eq!(cluster.request(0, append).await, Outcome::Replicated);
    assert!(cluster.read(1, "orders").unwrap().starts_with("ab"));
}

#[tokio::test]
async fn a_write_to_a_file_that_stays_open_is_copied_before_its_response() {
    let cluster = Cluster::start(2).await;
    let mut journal = File::create(cluster.root(0).join("journal")).unwrap();
    for count in 1..=3 {
        let outcome = cluster.request(0, |_| journal.write_all(b"entry"));
        assert_eq!(outcome.await, Outcome::Replicated);
        assert_eq!(cluster.read(1, "journal").unwrap(), "entry".repeat(count));
    }
    let in_place = cluster.request(0, |_| journal.write_all_at(b"ENTRY", 0));
    assert_eq!(in_place.await, Outcome::Replicated);
    assert_eq!(cluster.read(1, "journal").unwrap(), "ENTRYentryentry");
    let read = cluster.node(0).hold_here(Instant::now(), false).await;
    assert_eq!(read, Outcome::Replicated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_never_pauses_holds_no_response_for_later_lines() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "log", "").await;
    let (path, is_done) = (
        cluster.root(0).join("log"),
        Arc::new(AtomicBool::new(false)),
    );
    let (mut own, mut other) = (open(&path), open(&path));
    let stops = is_done.clone();
    let logging = std::thread::spawn(move || {
        while !stops.load(Relaxed) {
            other.write_all(b"noise\n").unwrap();
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    for number in 0..20 {
        let line = format!("request {number}\n");
        let outcome = cluster.request(0, |_| own.write_all(line.as_bytes()));
        assert_eq!(timeout(TIMEOUT / 3, outcome).await, Ok(Outcome::Replicated));
        assert!(cluster.read(1, "log").unwrap().contains(&line));
    }
    is_done.store(true, Relaxed);
    logging.join().unwrap();
}

#[tokio::test]
async fn a_change_without_a_close_event_is_copied() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "file", "content").await;
    cluster.upload(0, "empty", "").await;
    let changes: [fn(&Path) -> io::Result<()>; 3] = [
        |root| {
            let mut truncate = Program::new("perl");
            truncate
                .args(["-e", "truncate($ARGV[0], 3) or die"])
                .arg(root.join("file"));
            Ok(truncate.run().map(drop)?)
        },
        |root| fs::hard_link(root.join("empty"), root.join("link")),
        |root| {
            let (flags, mode) = (rustix::fs::OFlags::CREATE, rustix::fs::Mode::RWXU);
            Ok(rustix::fs::open(root.join("marker"), flags, mode).map(drop)?)
        },
    ];
    for change in changes {
        assert_eq!(cluster.request(0, change).await, Outcome::Replicated);
        assert!(cluster.is_equal());
    }
    assert_eq!(cluster.read(1, "file").unwrap(), "con");
}

#[tokio::test]
async fn a_write_to_a_file_that_a_peers_version_has_displaced_wins() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "note", "first").await;
    let mut file = open(&cluster.root(1).join("note"));
    cluster.upload(0, "note", "second").await;
    cluster.node(1).trees()[0].release_displaced();
    let outcome = cluster.request(1, move |_| file.write_all(b" and last"));
    assert_eq!(outcome.await, Outcome::Replicated);
    assert!(cluster.is_equal());
    assert_eq!(cluster.read(0, "note").unwrap(), "first and last");
    assert_eq!(cluster.kept(Kept::Conflicts), ["second".to_owned()].into());
}

#[tokio::test]
async fn a_file_that_is_being_written_is_neither_replaced_nor_published() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "note", "first").await;
    let mut file = File::create(cluster.root(1).join("note")).unwrap();
    file.write_all(b"half").unwrap();
    assert_ne!(
        cluster.upload(0, "note", "second").await,
        Outcome::Replicated
    );
    assert_eq!(
        [0, 1].map(|node| cluster.read(node, "note").unwrap()),
        ["second", "half"]
    );
    cluster
        .request(1, move |_| file.write_all(b" and half"))
        .await;
    assert_eq!(cluster.read(0, "note").unwrap(), "half and half");
    assert_eq!(cluster.kept(Kept::Conflicts), ["second".to_owned()].into());
}

#[tokio::test]
async fn a_file_that_stays_open_on_a_peer_fails_no_later_request() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "log", "first").await;
    let mut log = File::create(cluster.root(1).join("log")).unwrap();
    log.write_all(b"line").unwrap();
    assert_eq!(cluster.upload(0, "log", "second").await, Outcome::Isolated);
    let both = |root: &Path| {
        fs::write(root.join("log"), "third")?;
        fs::write(root.join("upload"), "picture")
    };
    assert!(cluster.request(0, both).await < Outcome::Isolated);
    assert_eq!(cluster.read(1, "upload").unwrap(), "picture");
    assert_eq!(cluster.kept(Kept::Conflicts), ["third".to_owned()].into());
}

/// Page replication that cannot open any database.
struct Locked;

impl SqliteAccess for Locked {
    fn copy(&self, _: &str, _: &Path) -> io::Result<File> {
        Err(io::ErrorKind::ResourceBusy.into())
    }

    fn replace(&self, _: &Path, _: &mut File) -> io::Result<PathBuf> {
        Err(io::ErrorKind::ResourceBusy.into())
    }

    fn change(&self, work: Box<dyn FnOnce() -> io::Result<()> + '_>) -> io::Result<()> {
        work()
    }

    fn is_replicated(&self, _: &str) -> bool {
        false
    }
}

#[tokio::test]
async fn a_database_that_is_not_replicated_yet_affects_only_writes() {
    let cluster = Cluster::start_with_sqlite(
        2,
        |config| config.warns_of_databases = false,
        |node| (node == 0).then(|| Box::new(Locked) as Box<dyn SqliteAccess>),
    )
    .await;
    let (sent, header) = (Instant::now(), b"SQLite format 3\0\x10\0\x02\x02");
    assert_eq!(cluster.upload(0, "db", header).await, Outcome::Pending);
    assert_eq!(
        cluster.node(0).hold_here(sent, false).await,
        Outcome::Replicated
    );
}
