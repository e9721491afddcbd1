//! A write request is acknowledged only with its bytes on a second node, also if its file stays open.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use tokio::time::timeout;

use super::{Cluster, TIMEOUT, until};
use crate::entry::{Content, Entry};
use crate::index::PAGE;
use crate::journal::Journal;
use crate::reading::WHOLE_READ_MAX;
use crate::source::next_offer;
use crate::wire::{Applied, Hello, Offer, Want};
use crate::{Kept, Outcome, codec};

fn create(cluster: &Cluster, node: usize, name: &str) -> File {
    File::create(cluster.root(node).join(name)).unwrap()
}

/// A file that is too large to be read whole for each response.
fn create_large(cluster: &Cluster, node: usize, name: &str) -> File {
    let mut content = vec![0; usize::try_from(WHOLE_READ_MAX).unwrap() + 1];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    let mut file = create(cluster, node, name);
    file.write_all(&content).unwrap();
    file
}

fn bytes(cluster: &Cluster, node: usize, name: &str) -> Vec<u8> {
    fs::read(cluster.root(node).join(name)).unwrap()
}

async fn acknowledge(cluster: &Cluster, node: usize, write: impl FnOnce() -> io::Result<()>) {
    let outcome = timeout(TIMEOUT, cluster.request(node, |_| write())).await;
    assert_eq!(outcome, Ok(Outcome::Replicated));
}

/// The bytes that a node has written to incoming files and to snapshots.
fn staged(cluster: &Cluster, node: usize) -> u64 {
    cluster.node(node).trees()[0].staged_bytes.load(Relaxed)
}

#[tokio::test]
async fn only_the_tail_of_a_large_log_is_copied_and_it_survives_its_node() {
    let mut cluster = Cluster::start(3).await;
    let mut log = create_large(&cluster, 0, "log");
    for _ in 0..2 {
        acknowledge(&cluster, 0, || log.write_all(b"line\n")).await;
    }
    let before = [0, 1, 2].map(|node| staged(&cluster, node));
    for _ in 0..20 {
        acknowledge(&cluster, 0, || log.write_all(b"line\n")).await;
        let length = log.metadata().unwrap().len();
        for node in [1, 2] {
            assert_eq!(
                fs::metadata(cluster.root(node).join("log")).unwrap().len(),
                length
            );
        }
    }
    for (node, before) in before.into_iter().enumerate() {
        assert!(staged(&cluster, node) - before < 1000);
    }
    cluster.crash(0).await;
    assert!(cluster.is_equal());
    assert!(cluster.node(1).kept(Kept::Conflicts, "").is_empty());
}

#[tokio::test]
async fn a_part_of_a_tail_that_a_crash_has_left_does_not_replace_the_whole_file() {
    let mut cluster = Cluster::start(2).await;
    cluster.upload(0, "log", "one ").await;
    cluster.stop(1).await;
    cluster.upload(0, "log", "one two").await;
    let source = cluster.node(0).trees()[0].clone();
    let whole = source.index().get(b"log").unwrap().unwrap().entry;

    let state = cluster.home.path().join("1/state/uploads");
    Journal::open(&state).begin_tail(b"log", &whole);
    let copy = File::options()
        .append(true)
        .open(cluster.root(1).join("log"));
    let mut copy = copy.unwrap();
    // The file system's clock is coarse, and the part must be newer than the version.
    let written = |file: &File| file.metadata().unwrap().modified().unwrap();
    let stamped = UNIX_EPOCH + Duration::from_nanos(whole.stamp.time);
    until("the clock has advanced", || {
        SystemTime::now() > stamped + Duration::from_millis(20)
    })
    .await;
    copy.write_all(b"t").unwrap();
    assert!(written(&copy) > stamped);
    drop(copy);

    cluster.launch(1).await;
    until("the copies are equal", || cluster.is_equal()).await;
    assert_eq!(cluster.read(0, "log").unwrap(), "one two");
}

#[tokio::test]
async fn a_large_file_that_is_overwritten_is_not_taken_for_a_log() {
    let cluster = Cluster::start(2).await;
    let mut file = create_large(&cluster, 0, "store");
    for _ in 0..3 {
        acknowledge(&cluster, 0, || file.write_all(b"record")).await;
    }
    for offset in [0, WHOLE_READ_MAX / 2] {
        let commit = || {
            file.write_all(b"record")
                .and(file.write_all_at(b"index", offset))
        };
        acknowledge(&cluster, 0, commit).await;
        assert!(cluster.is_equal());
    }
}

/// The documented limit of a log, which also shows that a response does not read all of it.
#[tokio::test]
async fn a_change_in_the_middle_of_a_growing_log_is_copied_when_that_is_closed() {
    let cluster = Cluster::start(2).await;
    let mut log = create_large(&cluster, 0, "log");
    for _ in 0..3 {
        acknowledge(&cluster, 0, || log.write_all(b"line\n")).await;
    }
    let edit = || {
        log.write_all(b"line\n")
            .and(log.write_all_at(b"edit", WHOLE_READ_MAX / 2))
    };
    acknowledge(&cluster, 0, edit).await;
    assert!(!cluster.is_equal());
    acknowledge(&cluster, 0, move || log.sync_all()).await;
    assert!(cluster.is_equal());
}

#[tokio::test]
async fn a_copy_that_a_tail_does_not_fit_is_replaced() {
    let cluster = Cluster::start(2).await;
    let mut log = create(&cluster, 0, "log");
    acknowledge(&cluster, 0, || log.write_all(b"first")).await;
    cluster.isolate(&[1]);
    cluster.request(0, |_| log.write_all_at(b"FIRST", 0)).await;
    cluster.request(0, |_| log.write_all(b" second")).await;
    cluster.isolate(&[]);
    until("the copy is replaced", || cluster.is_equal()).await;
    assert_eq!(cluster.read(1, "log").unwrap(), "FIRST second");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_changes_faster_than_it_is_sent_arrives() {
    let cluster = Cluster::start(2).await;
    let own = create(&cluster, 0, "table");
    own.write_all_at(b"end", 1 << 20).unwrap();
    let (other, is_done) = (own.try_clone().unwrap(), Arc::new(AtomicBool::new(false)));
    let stops = is_done.clone();
    let counting = std::thread::spawn(move || {
        for count in (0_u64..).take_while(|_| !stops.load(Relaxed)) {
            other.write_all_at(&count.to_le_bytes(), 8).unwrap();
            std::thread::sleep(Duration::from_micros(100));
        }
    });
    for number in 1..=5 {
        acknowledge(&cluster, 0, || own.write_all_at(&[number], 0)).await;
        assert_eq!(bytes(&cluster, 1, "table")[0], number);
    }
    is_done.store(true, Relaxed);
    counting.join().unwrap();
}

#[tokio::test]
async fn a_closed_file_that_is_opened_again_before_it_is_sent_arrives() {
    let cluster = Cluster::start(2).await;
    let [source, follower] = [0, 1].map(|node| cluster.node(node).trees()[0].clone());
    // The follower's session waits for this claim, as it would for a slow transfer.
    (follower.fetching)
        .send_modify(|claims| drop(claims.insert(b"note".to_vec(), "other".to_owned())));
    let reopening = async {
        until("the file is recorded", || {
            source.index().get(b"note").unwrap().is_some()
        })
        .await;
        let file = File::options()
            .write(true)
            .open(cluster.root(0).join("note"))
            .unwrap();
        file.write_all_at(b"F", 0).unwrap();
        follower.fetching.send_modify(|claims| claims.clear());
        file
    };
    let (outcome, _open) = tokio::join!(biased; cluster.upload(0, "note", "first"), reopening);
    assert_eq!(outcome, Outcome::Replicated);
    assert_eq!(cluster.read(1, "note").unwrap(), "First");
}

#[tokio::test]
async fn a_write_to_an_unreadable_file_is_not_acknowledged() {
    // The nodes' threads inherit this thread's capabilities, with which root would read any file.
    let original = capabilities(None).unwrap();
    let mut limited = original;
    limited.effective -= CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH;
    set_capabilities(None, limited).unwrap();
    let cluster = Cluster::start(2).await;
    let mut options = File::options();
    options.append(true).create(true).mode(0o200);
    for _ in 0..2 {
        let outcome = cluster.request(0, |root| {
            options.open(root.join("secret"))?.write_all(b"line")
        });
        assert_eq!(outcome.await, Outcome::Isolated);
    }
    assert!(cluster.upload(0, "other", "text").await < Outcome::Isolated);
    assert_eq!(cluster.read(1, "other").unwrap(), "text");
    set_capabilities(None, original).unwrap();
}

#[tokio::test]
async fn a_log_that_two_nodes_write_is_kept_as_one_growing_conflict_on_each() {
    let cluster = Cluster::start(2).await;
    let mut logs = [0, 1].map(|node| create(&cluster, node, "log"));
    logs[1].write_all(b"1").unwrap();
    for _ in 0..4 {
        for (node, log) in logs.iter_mut().enumerate() {
            acknowledge(&cluster, node, || write!(log, "{node}")).await;
            let kept = cluster.node(1 - node).kept(Kept::Conflicts, "");
            let kept = Vec::from_iter(kept.iter().map(|kept| fs::read(&kept.file).unwrap()));
            assert_eq!(kept, [bytes(&cluster, node, "log")]);
        }
    }
    assert_eq!([0, 1].map(|node| staged(&cluster, node)), [5, 4]);
    drop(logs);
    until("the last version has won", || cluster.is_equal()).await;
    assert_eq!(cluster.read(0, "log").unwrap(), "11111");
    // The winner's conflict is discarded just after the winner is at its path.
    let has_only_loser = || cluster.kept(Kept::Conflicts) == ["0000".to_owned()].into();
    until("only the loser is a conflict", has_only_loser).await;
}

#[tokio::test]
async fn a_log_that_a_peers_version_has_displaced_is_copied_while_it_stays_open() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "log", "first").await;
    let path = cluster.root(1).join("log");
    let mut log = File::options().append(true).open(&path).unwrap();
    cluster.upload(0, "log", "second").await;
    assert_ne!(
        log.metadata().unwrap().ino(),
        path.metadata().unwrap().ino()
    );
    for count in 1..=5 {
        let before = staged(&cluster, 0);
        acknowledge(&cluster, 1, || log.write_all(b"+")).await;
        assert_eq!(
            cluster.read(0, "log").unwrap(),
            format!("first{}", "+".repeat(count))
        );
        assert!(count < 3 || staged(&cluster, 0) == before + 1);
    }
}

#[tokio::test]
async fn a_peers_lines_reach_an_open_log_in_place_so_that_it_can_be_rotated() {
    let cluster = Cluster::start(2).await;
    let append = |node| {
        let path = cluster.root(node).join("log");
        File::options().append(true).create(true).open(path)
    };
    let mut log = append(0).unwrap();
    acknowledge(&cluster, 0, || log.write_all(b"a")).await;
    for _ in 0..2 {
        acknowledge(&cluster, 1, || append(1)?.write_all(b"b")).await;
        assert_eq!(log.metadata().unwrap().nlink(), 1);
    }
    let rotate = || {
        let root = cluster.root(0);
        fs::rename(root.join("log"), root.join("log.1"))?;
        File::create(root.join("log"))?;
        log.write_all(b"c")
    };
    acknowledge(&cluster, 0, rotate).await;
    assert_eq!(cluster.read(1, "log.1").unwrap(), "abbc");
    assert_eq!(cluster.read(1, "log").unwrap(), "");
}

#[tokio::test]
async fn a_write_to_a_displaced_file_is_kept_while_another_process_writes_at_its_path() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "log", "first").await;
    let path = cluster.root(1).join("log");
    let mut displaced = File::options().append(true).open(&path).unwrap();
    cluster.upload(0, "log", "second").await;
    let mut current = File::options().append(true).open(&path).unwrap();
    let write = |_: &std::path::Path| current.write_all(b"!").and(displaced.write_all(b"+"));
    timeout(TIMEOUT, cluster.request(1, write)).await.unwrap();
    let mut versions = cluster.kept(Kept::Conflicts);
    // Both versions are of one node, so the earlier one may count as replaced.
    versions.extend(cluster.kept(Kept::Trash));
    versions.extend(cluster.read(1, "log"));
    assert!(
        versions.contains("first+") && versions.contains("second!"),
        "{versions:?}"
    );
}

#[tokio::test]
async fn a_write_waits_for_a_slow_scan_of_a_directory_without_watches() {
    let cluster = Cluster::start(2).await;
    let tree = cluster.node(0).trees()[0].clone();
    tree.watcher.clear();
    tree.is_unwatched.store(true, Relaxed);
    let (locked, is_locked) = std::sync::mpsc::channel();
    let slowing = std::thread::spawn(move || {
        let _index = tree.index();
        locked.send(()).unwrap();
        // The scan needs the index, so this is how long it takes.
        std::thread::sleep(Duration::from_secs(3));
    });
    is_locked.recv().unwrap();
    assert_eq!(cluster.upload(0, "file", "text").await, Outcome::Replicated);
    assert_eq!(cluster.read(1, "file").unwrap(), "text");
    slowing.join().unwrap();
}

#[tokio::test]
async fn an_offer_has_the_files_that_have_moved_from_its_positions_to_later_ones() {
    let cluster = Cluster::start(1).await;
    let tree = cluster.node(0).trees()[0].clone();
    let publish = |key: &[u8]| {
        let entry = Entry {
            content: Content::of(&blake3::Hasher::new()),
            stamp: tree.stamp(1),
            ..Entry::default()
        };
        tree.publish(&mut tree.index(), key, entry, None).unwrap();
        *tree.head.borrow()
    };
    let awaited = publish(b"session");
    for number in 0..PAGE {
        publish(number.to_string().as_bytes());
    }
    let later = publish(b"session");
    let offer = next_offer(&tree, 0, BTreeSet::new()).unwrap().offer;
    assert!((awaited..later).contains(&offer.end));
    assert!(offer.entries.iter().any(|(key, _)| key == b"session"));
}

/// Upgrade from 0.2.0: the test is a follower of that release.
#[tokio::test]
async fn a_follower_of_the_last_release_gets_its_own_protocol() {
    let cluster = Cluster::start(1).await;
    cluster.upload(0, "file", "text").await;
    let (mut near, far) = tokio::io::duplex(1 << 16);
    tokio::spawn(cluster.node(0).serve("old".to_owned(), Box::new(far)));
    codec::send(&mut near, &Hello::Feed("uploads".to_owned()))
        .await
        .unwrap();
    assert!(
        codec::receive::<Option<u64>>(&mut near)
            .await
            .unwrap()
            .is_some()
    );
    codec::send(&mut near, &0_u64).await.unwrap();
    for expected in ["file", "next"] {
        let offer: Offer = codec::receive(&mut near).await.unwrap();
        assert_eq!(offer.entries[0].0, expected.as_bytes());
        codec::send(&mut near, &Vec::<Want>::new()).await.unwrap();
        codec::send(&mut near, &Applied::default()).await.unwrap();
        cluster.upload(0, "next", "text").await;
    }
}
