//! Directories that are added to the settings of nodes that have their own copies.

use std::fs;
use std::time::{Duration, SystemTime};

use tokio::time::{sleep, timeout};

use super::{Cluster, TIMEOUT, until, write};
use crate::{Added, FeedCursor, Kept, Outcome, OwnFiles, list_copy};

/// Node 0 is the writer, and node 1 has an outdated copy with later times. Neither runs.
async fn outdated() -> Cluster {
    let mut cluster = Cluster::start_with(0, |config| config.has_run_before = true).await;
    cluster.size = 2;
    let files = [
        (0, "edited", "paid"),
        (0, "same", "same"),
        (0, "was-folder", "file"),
        (1, "edited", "draft"),
        (1, "same", "same"),
        (1, "old/deleted", "deleted"),
        (1, "was-folder/inner", "inner"),
    ];
    for (node, path, content) in files {
        write(&cluster.root(node).join(path), content).unwrap();
    }
    cluster
}

async fn begin(cluster: &mut Cluster, node: usize, own_files: OwnFiles) -> Added {
    let added = cluster.spawn(node).await.added().remove(0);
    added.begin(own_files);
    added.wait();
    timeout(TIMEOUT, cluster.node(node).catch_up())
        .await
        .unwrap();
    added
}

async fn adopt(added: &Added) {
    let adopting = async {
        while !added.is_settled() {
            added.adopt("0", None).await.unwrap();
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, adopting).await.unwrap();
}

#[tokio::test]
async fn the_writers_files_win_and_the_others_are_set_aside_also_after_a_crash() {
    let mut cluster = outdated().await;
    let expected = cluster.listing(0).unwrap();
    drop(begin(&mut cluster, 1, OwnFiles::None).await);
    cluster.crash(1).await;
    let standby = begin(&mut cluster, 1, OwnFiles::None).await;
    // A waiting standby's changes count no more than its earlier files.
    let tidy = cluster.request(1, |root| {
        fs::remove_file(root.join("same"))?;
        write(&root.join("edited"), "another draft")
    });
    tidy.await;
    let writer = begin(&mut cluster, 0, OwnFiles::All).await;
    writer.keep_all().await.unwrap();
    adopt(&standby).await;
    for node in [0, 1] {
        assert_eq!(cluster.listing(node).unwrap(), expected);
    }
    let aside = cluster.home.path().join("1/state/uploads/set-aside");
    let read = |path| fs::read_to_string(aside.join(path)).unwrap();
    assert_eq!(
        ["edited", "old/deleted", "was-folder/inner"].map(read),
        ["another draft", "deleted", "inner"]
    );
    assert!(cluster.kept(Kept::Conflicts).is_empty());
    assert_eq!(cluster.upload(1, "new", "").await, Outcome::Replicated);
    assert!(cluster.is_equal());
}

#[tokio::test]
async fn a_standby_is_backed_up_only_once_it_has_the_writers_files() {
    let mut cluster = outdated().await;
    let added = begin(&mut cluster, 1, OwnFiles::None).await;
    let standby = cluster.node(1);
    let stream = || standby.write_versions(&mut FeedCursor::default(), Vec::new(), |_, _| Ok(()));
    assert!(standby.archive().is_err());
    assert!(stream().is_err());
    let writer = begin(&mut cluster, 0, OwnFiles::All).await;
    writer.keep_all().await.unwrap();
    adopt(&added).await;
    stream().unwrap();
    let target = Cluster::start(1).await;
    let archive = standby.archive().unwrap();
    target.node(0).restore(archive, false).unwrap();
    assert_eq!(target.listing(0).unwrap(), cluster.listing(0).unwrap());
}

#[tokio::test]
async fn the_edits_and_deletions_of_a_stand_in_writer_count() {
    let mut cluster = outdated().await;
    // The times of files lag behind the clock by up to one tick.
    let tick = Duration::from_millis(30);
    sleep(tick).await;
    let (root, state_dir) = (cluster.root(1), cluster.home.path().join("1/state"));
    list_copy(&state_dir, "uploads", &root, SystemTime::now()).unwrap();
    assert!(list_copy(&state_dir, "../elsewhere", &root, SystemTime::now()).is_err());
    sleep(tick).await;
    fs::remove_file(root.join("same")).unwrap();
    write(&root.join("later/upload"), "later").unwrap();
    let writer = begin(&mut cluster, 0, OwnFiles::All).await;
    writer.keep_all().await.unwrap();
    adopt(&begin(&mut cluster, 1, OwnFiles::None).await).await;
    until("the trees are equal", || cluster.is_equal()).await;
    let read = |path| cluster.read(0, path).unwrap_or("missing".to_owned());
    assert_eq!(
        ["edited", "later/upload", "same", "old/deleted"].map(read),
        ["paid", "later", "missing", "missing"]
    );
}

#[tokio::test]
async fn a_new_writer_waits_for_the_files_of_the_former_one() {
    let mut cluster = outdated().await;
    let standby = begin(&mut cluster, 1, OwnFiles::None).await;
    let successor = cluster.node(1);
    assert!(
        timeout(Duration::from_secs(1), successor.take_over())
            .await
            .is_err()
    );
    let writer = begin(&mut cluster, 0, OwnFiles::All).await;
    writer.keep_all().await.unwrap();
    adopt(&standby).await;
    timeout(TIMEOUT, successor.take_over()).await.unwrap();
    assert_eq!(cluster.read(1, "edited").unwrap(), "paid");
}
