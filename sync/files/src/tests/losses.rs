//! Storage that was lost, rolled back or emptied, and what the trash keeps.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use super::{Cluster, filled, has_problem, refilling, until, write};
use crate::kept::SPACE_RESERVE;
use crate::{Kept, Outcome, ProblemKind};

fn clear(root: &Path) -> io::Result<()> {
    (0..3).try_for_each(|name| fs::remove_dir_all(root.join(name.to_string())))
}

/// The id of the mass deletion that node 0 reports.
fn reported_deletion(cluster: &Cluster) -> u64 {
    let problems = cluster.node(0).status().remove(0).problems;
    let emptied = problems
        .iter()
        .find(|problem| problem.kind == ProblemKind::Emptied);
    let (_, rest) = emptied.unwrap().examples[0]
        .split_once("--restore ")
        .unwrap();
    rest.split_once('`').unwrap().0.parse().unwrap()
}

/// Gives a path the time that it would have in yesterday's snapshot.
fn backdate(path: &Path) {
    let yesterday = SystemTime::now() - Duration::from_secs(24 * 3600);
    File::open(path).unwrap().set_modified(yesterday).unwrap();
}

#[tokio::test]
async fn every_sign_of_an_old_snapshot_leads_to_a_refill() {
    let rollbacks: [fn(&Path); 4] = [
        |root| {
            write(&root.join("0/0"), "older").unwrap();
            backdate(&root.join("0/0"));
        },
        |root| {
            write(&root.join("1/1"), "content").unwrap();
            backdate(&root.join("1/1"));
        },
        |root| {
            fs::remove_file(root.join("2/2")).unwrap();
            backdate(&root.join("2"));
        },
        |root| {
            (0..5).for_each(|number| fs::remove_file(root.join(format!("new{number}"))).unwrap());
        },
    ];
    for (number, roll_back) in rollbacks.into_iter().enumerate() {
        let mut cluster = filled(12).await;
        cluster
            .request(0, |root| fs::remove_file(root.join("1/1")))
            .await;
        for number in 0..5 {
            cluster.upload(0, &format!("new{number}"), "new").await;
        }
        let expected = cluster.listing(0).unwrap();
        cluster.stop(1).await;
        roll_back(&cluster.root(1));
        cluster.launch(1).await;
        assert_eq!(cluster.listing(0).unwrap(), expected, "rollback {number}");
        assert!(cluster.is_equal(), "rollback {number}");
        let is_reported = has_problem(&cluster, 1, ProblemKind::Refilled, "files were missing");
        assert_eq!(is_reported, number >= 2, "rollback {number}");
    }
}

#[tokio::test]
async fn a_new_installation_replaces_none_of_the_clusters_files() {
    let mut cluster = Cluster::start(0).await;
    cluster.size = 2;
    write(&cluster.root(0).join("adopted"), "real").unwrap();
    backdate(&cluster.root(0).join("adopted"));
    cluster.launch(0).await;
    cluster.upload(0, "uploaded", "real").await;
    for name in ["adopted", "uploaded", "extra"] {
        write(&cluster.root(1).join(name), format!("default {name}")).unwrap();
    }
    cluster.launch(1).await;
    assert!(cluster.is_equal());
    let contents = ["adopted", "uploaded", "extra"].map(|name| cluster.read(0, name).unwrap());
    assert_eq!(contents, ["real", "real", "default extra"]);
    assert_eq!(cluster.kept(Kept::Conflicts).len(), 2);
}

#[tokio::test]
async fn a_crash_causes_no_conflict() {
    let mut cluster = filled(3).await;
    for writer in [0, 1] {
        let name = writer.to_string() + "/edited";
        cluster.upload(writer, &name, "first").await;
        cluster.crash(1).await;
        cluster.upload(0, &name, "second").await;
        cluster.launch(1).await;
        assert_eq!(cluster.read(1, &name).unwrap(), "second");
    }
    assert!(cluster.kept(Kept::Conflicts).is_empty());
}

#[tokio::test]
async fn a_jobs_mass_deletion_is_replicated_reported_and_undone_by_one_restore() {
    let cluster = refilling(12).await;
    cluster
        .request(0, |root| fs::remove_file(root.join("0/0")))
        .await;
    let before = cluster.listing(0).unwrap();
    let job = cluster.node(0).begin_job();
    clear(&cluster.root(0)).unwrap();
    drop(job);
    let is_reported = || has_problem(&cluster, 0, ProblemKind::Emptied, "11 files");
    until("it is replicated", || is_reported() && cluster.is_equal()).await;
    assert!(cluster.listing(1).unwrap().is_empty());

    let id = reported_deletion(&cluster);
    let restored = [0, 1].map(|node| cluster.node(node).restore_kept(Kept::Trash, id).unwrap());
    assert_eq!(restored, [0, 11]);
    assert!(is_reported());
    assert_eq!(cluster.node(0).discard_kept(Kept::Trash, Some(id)), 1);
    until("it is undone", || {
        cluster.listing(0).is_ok_and(|now| now == before)
    })
    .await;
    assert!(!is_reported());
}

#[tokio::test]
async fn undoing_a_mass_deletion_restores_no_older_version() {
    let cluster = filled(12).await;
    cluster.upload(1, "0/0", "newer").await;
    let remove = |root: &Path| fs::remove_file(root.join("0/again"));
    cluster.upload(1, "0/again", "older").await;
    cluster.request(1, remove).await;
    cluster.upload(1, "0/again", "newer").await;
    let before = cluster.listing(0).unwrap();
    clear(&cluster.root(0)).unwrap();
    let is_reported = || has_problem(&cluster, 0, ProblemKind::Emptied, "13 files");
    until("it is replicated", || is_reported() && cluster.is_equal()).await;

    let id = reported_deletion(&cluster);
    let restored = [0, 1].map(|node| cluster.node(node).restore_kept(Kept::Trash, id).unwrap());
    assert_eq!(restored, [0, 13]);
    until("it is undone", || {
        cluster.listing(0).is_ok_and(|now| now == before)
    })
    .await;
}

#[tokio::test]
async fn a_request_may_replace_everything_unless_the_trash_cannot_undo_it() {
    let replace = |root: &Path| clear(root).and_then(|()| write(&root.join("new"), ""));
    let cluster = refilling(12).await;
    assert_eq!(cluster.request(0, replace).await, Outcome::Replicated);
    assert_eq!(cluster.listing(1).unwrap().len(), 1);

    let cluster = refilling(12).await;
    cluster.upload(0, "0/large", vec![1; 5 << 20]).await;
    assert_eq!(cluster.request(0, replace).await, Outcome::Unknown);
    until("it is refilled", || cluster.is_equal()).await;
    assert_eq!(cluster.read(0, "0/0").unwrap(), "content");
}

#[tokio::test]
async fn a_deletion_by_hand_is_replicated_and_can_be_undone_although_it_exceeds_the_trash() {
    let mut cluster = filled(6).await;
    for number in 0..6 {
        let large = vec![number; 1 << 20];
        cluster.upload(0, &format!("0/large{number}"), large).await;
    }
    let before = cluster.listing(0).unwrap();
    clear(&cluster.root(0)).unwrap();
    let is_reported = || has_problem(&cluster, 0, ProblemKind::Emptied, "12 files");
    until("it is replicated", || is_reported() && cluster.is_equal()).await;
    assert!(cluster.listing(1).unwrap().is_empty());

    // Neither a restart nor later deletions evict it, and those stay within the limit.
    cluster.stop(1).await;
    cluster.launch(1).await;
    for number in 0..6 {
        cluster.upload(0, "later", vec![number; 1 << 20]).await;
        cluster
            .request(0, |root| fs::remove_file(root.join("later")))
            .await;
    }
    assert_eq!(cluster.node(1).status()[0].trash_files, 12 + 4);
    let id = reported_deletion(&cluster);
    assert_eq!(cluster.node(1).restore_kept(Kept::Trash, id).unwrap(), 12);
    until("it is undone", || {
        cluster.listing(0).is_ok_and(|now| now == before)
    })
    .await;
}

#[tokio::test]
async fn a_directory_that_is_removed_or_replaced_is_refilled() {
    let cluster = filled(12).await;
    let (root, expected) = (cluster.root(1), cluster.listing(0).unwrap());
    fs::remove_dir_all(&root).unwrap();
    until("the removal is undone", || cluster.is_equal()).await;
    fs::rename(&root, root.with_extension("old")).unwrap();
    fs::create_dir(&root).unwrap();
    until("the replacement is undone", || cluster.is_equal()).await;
    assert_eq!(cluster.listing(0).unwrap(), expected);
}

#[tokio::test]
async fn a_slow_purge_does_not_hold_responses_until_it_ends() {
    let cluster = filled(600).await;
    let (root, is_released) = (cluster.root(0), AtomicBool::new(false));
    let purging = async {
        for number in (0..400).take_while(|_| !is_released.load(Relaxed)) {
            fs::remove_file(root.join(format!("{}/{number}", number % 3))).unwrap();
            // The burst starts with too many deletions to count as churn.
            if number > 100 {
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
        }
        is_released.load(Relaxed)
    };
    let request = async {
        let outcome = cluster.node(0).hold_here(Instant::now(), true).await;
        is_released.store(true, Relaxed);
        outcome
    };
    let (was_released, outcome) = tokio::join!(biased; purging, request);
    assert!(was_released && outcome <= Outcome::Pending, "{outcome:?}");
}

#[tokio::test]
async fn overwritten_versions_never_evict_a_deleted_file() {
    let mut cluster = Cluster::start(2).await;
    cluster.upload(0, "deleted", "only copy").await;
    cluster
        .request(0, |root| fs::remove_file(root.join("deleted")))
        .await;
    cluster.stop(1).await;
    cluster.launch(1).await;
    for version in 0..8 {
        cluster.upload(0, "file", vec![version; 1 << 20]).await;
    }
    assert!(cluster.kept(Kept::Trash).contains("only copy"));
}

#[tokio::test]
async fn the_trash_gives_way_to_a_file_that_then_fits() {
    let cluster = Cluster::start(2).await;
    for version in 0..4 {
        cluster.upload(0, "file", vec![version; 1000]).await;
    }
    let tree = cluster.node(1).trees()[0].clone();
    let files: Vec<_> = (tree.trash.versions().iter())
        .map(|(id, _)| tree.trash.file(*id))
        .collect();
    let evicted = || files.iter().filter(|file| !file.exists()).count() as u64;
    let has_space = |bytes| bytes <= SPACE_RESERVE + 1000 * evicted();
    tree.trash.evict_for(2 * SPACE_RESERVE, has_space);
    assert_eq!(evicted(), 0);
    tree.trash.evict_for(1500, has_space);
    assert_eq!((evicted(), files[0].exists()), (2, true));
}
