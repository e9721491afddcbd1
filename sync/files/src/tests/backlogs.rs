//! Responses that are released ahead of a backlog.

use futures_util::future::{BoxFuture, join};

use super::*;
use crate::entry::Key;
use crate::{Discovery, ProgramChange, ProgramChangeKind};

const UPLOAD: usize = 3 << 20;

/// No scanner gets through this file before the test has ended. Returns once its times are those of an old file.
pub(super) async fn write_endless(path: &Path) {
    write(path, "").unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(1 << 40).unwrap();
    let age = || file.metadata().unwrap().modified().unwrap().elapsed();
    until("it is old", || age().is_ok_and(|age| age.as_millis() > 50)).await;
}

impl Cluster {
    /// The nodes that fetch this file from node 0 wait until [`Cluster::unblock`].
    fn block(&self, path: &str) {
        for node in 1..self.size {
            self.node(node).trees()[0].fetching.send_modify(|claims| {
                claims.insert(Key::from(path), "a stalled peer".to_owned());
            });
        }
    }

    fn unblock(&self) {
        for node in 1..self.size {
            (self.node(node).trees()[0].fetching).send_modify(|claims| claims.clear());
        }
    }

    async fn jam_scanner(&self) {
        let outside = self.home.path().join("endless");
        write_endless(&outside).await;
        fs::rename(outside, self.root(0).join("endless")).unwrap();
        let tree = self.node(0).trees()[0].clone();
        let is_taken = || tree.watcher.is_unrecorded(b"endless") && tree.express.is_busy();
        until("the scanner reads it", is_taken).await;
    }

    async fn jam_feeds(&self) {
        self.block("import");
        write(&self.root(0).join("import"), vec![7; UPLOAD]).unwrap();
        let tree = self.node(0).trees()[0].clone();
        let are_busy = || (tree.progress.borrow().followers.values()).all(|it| it.has_backlog);
        until("the feeds offer it", are_busy).await;
    }
}

/// Knows that programs have added only this file, and an operator all others.
struct ByHand(&'static str);

impl Discovery for ByHand {
    fn is_decided(&self, _: Instant) -> bool {
        true
    }

    fn decided(&self, _: Instant) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn started(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn program_changes<'a>(
        &'a self,
        directory: &'a Path,
        _: Instant,
    ) -> BoxFuture<'a, Option<Vec<ProgramChange>>> {
        let path = directory.join(self.0);
        let kind = ProgramChangeKind::Arrival;
        Box::pin(async move { Some(vec![ProgramChange { path, kind }]) })
    }
}

#[tokio::test]
async fn a_response_waits_for_its_upload_and_an_edit_but_not_for_an_import_by_hand() {
    let cluster = Cluster::start(2).await;
    assert_eq!(
        cluster.upload(0, "edited", "old").await,
        Outcome::Replicated
    );
    let uploaded = Instant::now();
    until("it is old", || {
        uploaded.elapsed() > 2 * crate::touches::ARRIVAL_TIME
    })
    .await;
    let node = cluster.node(0);
    node.set_discovery(Arc::new(ByHand("upload")));
    let sent = Instant::now();
    write(&cluster.root(0).join("upload"), "mine").unwrap();
    cluster.jam_scanner().await;
    let outcome = timeout(TIMEOUT, node.hold_here(sent, true)).await;
    assert_eq!(outcome, Ok(Outcome::Replicated));
    assert_eq!(cluster.read(1, "upload").unwrap(), "mine");

    let outcome = timeout(TIMEOUT, cluster.upload(0, "edited", "new")).await;
    assert_eq!(outcome, Ok(Outcome::Replicated));
    assert_eq!(fs::read(cluster.root(1).join("edited")).unwrap(), b"new");
}

#[tokio::test]
async fn a_requests_changes_overtake_the_scanner_and_the_feeds() {
    for is_scanner_jammed in [false, true] {
        let cluster = Cluster::start(3).await;
        for name in ["deleted", "replaced", "album/old"] {
            assert_eq!(cluster.upload(0, name, "old").await, Outcome::Replicated);
        }
        if is_scanner_jammed {
            cluster.jam_scanner().await;
        } else {
            cluster.jam_feeds().await;
        }
        // This directory has no watch while the scanner is busy.
        fs::create_dir(cluster.root(0).join("today")).unwrap();
        cluster.node(0).trees()[0].watcher.now();
        let large = "x".repeat(UPLOAD);
        let change = |root: &Path| {
            fs::remove_file(root.join("deleted"))?;
            write(&root.join("draft"), "new")?;
            fs::rename(root.join("draft"), root.join("replaced"))?;
            write(&root.join("today/1"), "new")?;
            write(&root.join("a/b/large"), &large)
        };
        let outcome = timeout(TIMEOUT, cluster.request(0, change)).await;
        assert_eq!(outcome, Ok(Outcome::Replicated));
        for node in [1, 2] {
            assert_eq!(cluster.read(node, "deleted"), None);
            assert_eq!(cluster.read(node, "replaced").unwrap(), "new");
            assert_eq!(cluster.read(node, "today/1").unwrap(), "new");
            assert!(cluster.read(node, "a/b/large") == Some(large.clone()));
            assert!(!cluster.root(node).join("import").exists());
        }
        if !is_scanner_jammed {
            cluster.unblock();
            until("the feeds have ended", || cluster.is_equal()).await;
            assert_eq!(cluster.kept(Kept::Conflicts), BTreeSet::new());
        }
    }
}

#[tokio::test]
async fn a_file_that_is_moved_on_after_its_response_is_copied_under_its_new_name() {
    let cluster = Cluster::start(2).await;
    cluster.jam_scanner().await;
    let root = cluster.root(0);
    let processing = async {
        write(&root.join("done/1"), fs::read(root.join("queued")).unwrap()).unwrap();
        fs::remove_file(root.join("queued")).unwrap();
    };
    // The response is held before the second future runs.
    let both = join(cluster.upload(0, "queued", "order"), processing);
    assert_eq!(timeout(TIMEOUT, both).await.unwrap().0, Outcome::Replicated);
    assert_eq!(cluster.read(1, "done/1").unwrap(), "order");
}

#[tokio::test]
async fn only_the_uploader_waits_for_a_large_upload() {
    let cluster = Cluster::start(2).await;
    cluster.block("film");
    let node = cluster.node(0);
    let sent = Instant::now();
    write(&cluster.root(0).join("film"), vec![7; UPLOAD]).unwrap();
    write(&cluster.root(0).join("session"), "cart").unwrap();
    let mut upload = std::pin::pin!(node.hold_sized(sent, UPLOAD as u64 + 900));
    let mut other_write = std::pin::pin!(node.hold_here(sent, true));
    tokio::select! {
        outcome = timeout(TIMEOUT, node.hold_sized(sent, 400)) => {
            assert_eq!(outcome, Ok(Outcome::Replicated));
        }
        _ = &mut upload => panic!("the upload was acknowledged without a copy"),
        _ = &mut other_write => panic!("a write of unknown size did not wait"),
    }
    assert_eq!(cluster.read(1, "session").unwrap(), "cart");
    assert!(!cluster.root(1).join("film").exists());
    cluster.unblock();
    let outcomes = timeout(TIMEOUT, join(upload, other_write)).await;
    assert_eq!(outcomes, Ok((Outcome::Replicated, Outcome::Replicated)));
    assert!(cluster.is_equal());
}

#[tokio::test]
async fn a_mass_deletion_and_a_new_database_are_left_to_the_scanner() {
    use crate::own_changes::Setback;

    let cluster = filled(9).await;
    cluster.jam_scanner().await;
    let tree = cluster.node(0).trees()[0].clone();
    let setback_of = |change: &dyn Fn(&Path)| {
        let since = tree.watcher.now();
        change(&cluster.root(0));
        let window = crate::touches::Window {
            since,
            until: tree.watcher.now(),
            received: None,
        };
        tree.own_changes(window, None, &["1".to_owned()]).err()
    };
    let remove = |root: &Path, numbers: std::ops::Range<usize>| {
        numbers.for_each(|it| fs::remove_file(root.join(format!("{}/{it}", it % 3))).unwrap());
    };
    assert_eq!(setback_of(&|root| remove(root, 0..4)), None);
    assert_eq!(setback_of(&|root| remove(root, 4..9)), Some(Setback::Unfit));
    let create = |root: &Path| {
        write(&root.join("a.db"), "SQLite format 3\0 and its pages").unwrap();
        write(&root.join("a.db-wal"), "").unwrap();
    };
    assert_eq!(setback_of(&create), Some(Setback::Unfit));
}
