//! Paths that are adopted while the nodes run.

use futures_util::future::BoxFuture;

use super::*;
use crate::{AdoptedPath, Discovery, FeedCursor, Source};

fn adopted(path: &str) -> AdoptedPath {
    AdoptedPath::new(path.as_ref(), false).unwrap()
}

impl Cluster {
    /// A path of the node's host.
    fn at(&self, node: usize, path: &str) -> PathBuf {
        self.home.path().join(format!("{node}{path}"))
    }

    fn text(&self, node: usize, path: &str) -> Option<String> {
        fs::read_to_string(self.at(node, path)).ok()
    }

    async fn store(&self, node: usize, path: &str, content: &str) -> Outcome {
        let file = self.at(node, path);
        self.request(node, |_| write(&file, content)).await
    }

    /// Node 0 is the source. Returns once its responses wait for all others.
    async fn adopt(&self, path: &str) {
        let path = adopted(path);
        self.node(0).adopt(&path, Source::ThisNode).unwrap();
        for node in 1..self.size {
            self.node(node).adopt(&path, Source::Peers).unwrap();
        }
        for node in 0..self.size {
            let node = self.node(node);
            timeout(TIMEOUT, node.fetch_adopted()).await.unwrap();
        }
    }
}

#[test]
fn a_name_spells_one_plain_path() {
    for (path, is_mount_point, name, root) in [
        ("/data/scans", false, ":data:scans", "/data"),
        ("/data", false, ":data", "/"),
        ("/data", true, ":data:", "/data"),
        (
            "/srv/图片/a b.json",
            false,
            ":srv:图片:a b.json",
            "/srv/图片",
        ),
    ] {
        let adopted = AdoptedPath::new(path.as_ref(), is_mount_point).unwrap();
        assert_eq!((&*adopted.name(), adopted.root()), (name, root.as_ref()));
        assert_eq!(adopted.path(), Path::new(path));
        assert_eq!(AdoptedPath::from_name(name), Some(adopted));
    }
    let long = ":a".repeat(128);
    for name in [
        "uploads", "a:b", ":", "::", ":a::b", ":a:..", ":..:a", ":a:.", ":.:a", ":a/b", &long,
    ] {
        assert_eq!(AdoptedPath::from_name(name), None, "{name}");
    }
    assert_eq!(AdoptedPath::new("/a:b".as_ref(), false), None);
    assert_eq!(AdoptedPath::new("a/b".as_ref(), false), None);
}

#[tokio::test]
async fn the_sources_files_replace_an_outdated_copy_and_their_neighbours_stay_local() {
    let mut cluster = Cluster::start(3).await;
    write(&cluster.at(0, "/srv/scans/1"), "paid").unwrap();
    write(&cluster.at(1, "/srv/scans/1"), "draft").unwrap();
    write(&cluster.at(1, "/srv/scans/deleted"), "").unwrap();
    write(&cluster.at(0, "/srv/shop.py"), "code").unwrap();
    write(&cluster.at(0, "/srv/state.json"), "1").unwrap();
    cluster.adopt("/srv/scans").await;
    cluster.adopt("/srv/state.json").await;

    // `[app] ignore` has this name, and does not apply.
    for (path, content) in [("/srv/scans/new/2.tmp", "2"), ("/srv/state.json", "2")] {
        assert_eq!(cluster.store(0, path, content).await, Outcome::Replicated);
        for node in [1, 2] {
            assert_eq!(cluster.text(node, path).as_deref(), Some(content));
        }
    }
    for node in 0..3 {
        assert_eq!(cluster.text(node, "/srv/scans/1").unwrap(), "paid");
        assert_eq!(cluster.text(node, "/srv/scans/deleted"), None);
        assert_eq!(cluster.text(node, "/srv/shop.py").is_some(), node == 0);
    }

    cluster.stop(1).await;
    cluster.store(0, "/srv/scans/3", "3").await;
    cluster.launch(1).await;
    assert_eq!(cluster.text(1, "/srv/scans/3").unwrap(), "3");

    let top = cluster.at(0, "/srv/scans");
    cluster.request(0, |_| fs::remove_dir_all(top)).await;
    until("the directory is gone", || {
        !cluster.at(2, "/srv/scans").exists()
    })
    .await;
}

#[tokio::test]
async fn an_update_that_replaces_the_directory_above_keeps_its_files_and_loses_no_other() {
    let cluster = Cluster::start(2).await;
    cluster.node(0).set_writer(true);
    for name in ["logo", "upload"] {
        write(&cluster.at(0, "/srv/plugin/assets").join(name), "v1").unwrap();
    }
    cluster.adopt("/srv/plugin/assets").await;
    let adopted = Instant::now();
    until("a file's time is later", || {
        adopted.elapsed().as_millis() > 50
    })
    .await;
    write(&cluster.at(0, "/srv/unpacked/assets/logo"), "v2").unwrap();
    // An archive has the times of its release.
    let logo = fs::File::open(cluster.at(0, "/srv/unpacked/assets/logo")).unwrap();
    logo.set_modified(std::time::SystemTime::UNIX_EPOCH)
        .unwrap();
    fs::rename(cluster.at(0, "/srv/plugin"), cluster.at(0, "/srv/old")).unwrap();
    fs::rename(cluster.at(0, "/srv/unpacked"), cluster.at(0, "/srv/plugin")).unwrap();
    let has = |node, name, content| {
        cluster
            .text(node, &format!("/srv/plugin/assets/{name}"))
            .as_deref()
            == Some(content)
    };
    let is_merged = |node| has(node, "logo", "v2") && has(node, "upload", "v1");
    until("both nodes have both files", || (0..2).all(is_merged)).await;
}

/// Adopts `/data` on all nodes when the first response asks.
struct FirstWrite {
    nodes: Vec<Directories>,
    /// The files that the request has removed.
    removed: Vec<PathBuf>,
}

/// Has missed some writes.
struct Blind;

impl Discovery for Blind {
    fn is_decided(&self, _: Instant) -> bool {
        false
    }

    fn decided(&self, _: Instant) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    fn started(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn program_changes<'a>(
        &'a self,
        _: &'a Path,
        _: Instant,
    ) -> BoxFuture<'a, Option<Vec<crate::ProgramChange>>> {
        Box::pin(async { None })
    }
}

fn adopt_at_first_write(cluster: &Cluster, removed: Vec<PathBuf>) {
    let nodes = Vec::from([0, 1, 2].map(|node| cluster.node(node).clone()));
    (cluster.node(0)).set_discovery(Arc::new(FirstWrite { nodes, removed }));
}

impl Discovery for FirstWrite {
    fn is_decided(&self, _: Instant) -> bool {
        !self.nodes[0].adopted().is_empty()
    }

    fn decided(&self, _: Instant) -> BoxFuture<'_, bool> {
        for (number, node) in self.nodes.iter().enumerate() {
            let source = [Source::ThisNode, Source::Peers][number.min(1)];
            node.adopt(&adopted("/data"), source).unwrap();
        }
        let source = self.nodes[0].clone();
        let removed = self.removed.clone();
        let noting = tokio::task::spawn_blocking(move || source.note_removed(&removed));
        Box::pin(async { noting.await.unwrap().is_ok() })
    }

    fn started(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn program_changes<'a>(
        &'a self,
        _: &'a Path,
        _: Instant,
    ) -> BoxFuture<'a, Option<Vec<crate::ProgramChange>>> {
        Box::pin(async { None })
    }
}

#[tokio::test]
async fn a_write_is_not_acknowledged_if_its_path_may_have_been_missed() {
    let cluster = Cluster::start(2).await;
    cluster.node(0).set_discovery(Arc::new(Blind));
    assert_eq!(cluster.store(0, "/data/1", "1").await, Outcome::Isolated);
}

#[tokio::test]
async fn the_response_to_the_first_removal_in_a_new_place_waits_for_the_other_nodes() {
    // Many deletions take the way of the feed, unless the first scan is still running.
    let removed = Vec::from_iter((0..8).map(|number| format!("/data/2020/{number}")));
    for is_scan_endless in [false, true] {
        let cluster = Cluster::start(3).await;
        for node in 0..3 {
            for path in removed
                .iter()
                .map(String::as_str)
                .chain(["/data/2021/kept"])
            {
                write(&cluster.at(node, path), "old").unwrap();
            }
            if is_scan_endless {
                backlogs::write_endless(&cluster.at(node, "/data/endless")).await;
            }
        }
        adopt_at_first_write(&cluster, removed.iter().map(PathBuf::from).collect());
        let remove = |_: &_| fs::remove_dir_all(cluster.at(0, "/data/2020"));
        let outcome = timeout(TIMEOUT, cluster.request(0, remove)).await;
        assert_eq!(outcome, Ok(Outcome::Replicated));
        for node in [1, 2] {
            assert!(removed.iter().all(|it| cluster.text(node, it).is_none()));
            assert!(cluster.text(node, "/data/2021/kept").is_some());
        }
    }
}

#[tokio::test]
async fn the_response_to_the_first_write_in_a_new_place_waits_for_its_copies() {
    let cluster = Cluster::start(3).await;
    adopt_at_first_write(&cluster, Vec::new());
    assert_eq!(cluster.store(0, "/data/1", "1").await, Outcome::Replicated);
    for node in [1, 2] {
        assert_eq!(cluster.text(node, "/data/1").as_deref(), Some("1"));
    }
}

#[tokio::test]
async fn writes_are_copied_before_their_responses_while_all_nodes_scan_a_new_path() {
    let cluster = Cluster::start(3).await;
    for node in 0..3 {
        for name in ["deleted", "replaced"] {
            write(&cluster.at(node, "/data/2020").join(name), "old").unwrap();
        }
        // A directory's own files are scanned before its subdirectories.
        backlogs::write_endless(&cluster.at(node, "/data/endless")).await;
    }
    let nodes = [0, 1, 2].map(|node| cluster.node(node).clone());
    adopt_at_first_write(&cluster, Vec::new());
    for path in ["/data/2027/01/first", "/data/2020/replaced"] {
        let outcome = timeout(TIMEOUT, cluster.store(0, path, "new")).await;
        assert_eq!(outcome, Ok(Outcome::Replicated));
        for node in [1, 2] {
            assert_eq!(cluster.text(node, path).as_deref(), Some("new"));
        }
    }
    let deleted = cluster.at(0, "/data/2020/deleted");
    let outcome = timeout(TIMEOUT, cluster.request(0, |_| fs::remove_file(deleted))).await;
    assert_eq!(outcome, Ok(Outcome::Replicated));
    assert_eq!(cluster.text(2, "/data/2020/deleted"), None);
    assert!(nodes.iter().all(|node| !node.trees()[1].is_scanned()));
    assert!(nodes[0].is_untouched(Instant::now(), true));
    assert_eq!(cluster.upload(0, "a", "a").await, Outcome::Replicated);
}

#[tokio::test]
async fn a_write_is_not_acknowledged_while_no_serving_node_has_adopted_its_path() {
    let cluster = Cluster::start(2).await;
    write(&cluster.at(0, "/data/1"), "1").unwrap();
    let source = cluster.node(0);
    source.adopt(&adopted("/data"), Source::ThisNode).unwrap();
    source.trees()[1].addition.settled().await;
    assert_eq!(source.uncopied_adoption(), Some("/data".into()));
    assert_eq!(cluster.store(0, "/data/2", "2").await, Outcome::Isolated);
    source.set_writer(true);
    assert!(!source.is_behind() && !source.lacks_files());
    assert!(source.status()[1].problems.is_empty());
    cluster.adopt("/data").await;
    assert_eq!(cluster.text(1, "/data/2").unwrap(), "2");
    assert_eq!(cluster.store(0, "/data/3", "3").await, Outcome::Replicated);
    assert_eq!(source.uncopied_adoption(), None);
}

#[tokio::test]
async fn a_cache_in_an_adopted_directory_is_copied_and_holds_no_response() {
    let cluster = Cluster::start(2).await;
    write(&cluster.at(0, "/srv/tmp/1"), "1").unwrap();
    cluster.adopt("/srv/tmp").await;
    assert_eq!(
        cluster.store(0, "/srv/tmp/2", "2").await,
        Outcome::Replicated
    );
    for (path, is_held) in [
        ("/srv/tmp/cache/a3/page", false),
        ("/srv/tmp/app.log", false),
        ("/srv/tmp/3", true),
    ] {
        let sent = Instant::now();
        write(&cluster.at(0, path), "new").unwrap();
        assert_eq!(!cluster.node(0).is_untouched(sent, true), is_held, "{path}");
        until(path, || cluster.text(1, path).is_some()).await;
    }
}

#[tokio::test]
async fn the_source_stays_the_best_writer_during_a_long_first_scan() {
    let cluster = Cluster::start(2).await;
    write(&cluster.at(0, "/data/1"), "1").unwrap();
    let [source, standby] = [0, 1].map(|node| cluster.node(node));
    source.adopt(&adopted("/data"), Source::ThisNode).unwrap();
    let tree = source.trees()[1].clone();
    tree.addition.settled().await;
    // This is the stage in which it scans.
    crate::Added::new(source.clone(), tree).expect_files();
    assert!(!source.lacks_files());
    standby.adopt(&adopted("/data"), Source::Peers).unwrap();
    until("the standby ranks lower", || standby.lacks_files()).await;
}

#[tokio::test]
async fn only_a_writer_keeps_its_own_copy_if_the_source_is_lost() {
    let cluster = Cluster::start(2).await;
    write(&cluster.at(1, "/data/1"), "mirrored").unwrap();
    let node = cluster.node(1);
    node.adopt(&adopted("/data"), Source::Peers).unwrap();
    until("it waits", || node.trees()[1].addition.is_waiting()).await;
    node.set_writer(true);
    timeout(TIMEOUT, node.take_over()).await.unwrap();
    assert!(node.trees()[1].addition.is_settled());
    assert_eq!(cluster.text(1, "/data/1").unwrap(), "mirrored");
}

#[tokio::test]
async fn a_released_or_dismissed_path_keeps_its_files_and_stays_local() {
    let cluster = Cluster::start(2).await;
    write(&cluster.at(0, "/data/1"), "1").unwrap();
    cluster.adopt("/data").await;
    let source = cluster.node(0);
    assert!(source.adopt(&adopted("/data/1"), Source::ThisNode).is_err());
    source.set_dismissed(vec!["/data/thumbnails".into()]);
    let outcome = cluster.store(0, "/data/thumbnails/1", "").await;
    assert_eq!(outcome, Outcome::Replicated);
    assert!(!cluster.at(1, "/data/thumbnails").exists());

    assert!(
        source.is_dismissed(":data/data/thumbnails/a.db")
            && !source.is_dismissed(":data/data/a.db")
    );
    source.set_dismissed(Vec::new());
    until("it is copied after all", || {
        cluster.at(1, "/data/thumbnails/1").exists()
    })
    .await;

    for node in [0, 1] {
        cluster.node(node).release(&adopted("/data")).unwrap();
        let state = cluster.at(node, "/state");
        assert_eq!(AdoptedPath::stored(&state).unwrap(), []);
    }
    assert_eq!(cluster.store(0, "/data/2", "2").await, Outcome::Replicated);
    assert_eq!(cluster.upload(0, "a", "a").await, Outcome::Replicated);
    assert_eq!(cluster.text(1, "/data/1").unwrap(), "1");
    assert_eq!(cluster.text(1, "/data/2"), None);
    cluster.adopt("/data").await;
    assert_eq!(cluster.text(1, "/data/2").unwrap(), "2");
}

#[tokio::test]
async fn only_a_recovery_lets_a_backup_choose_paths() {
    let cluster = Cluster::start(1).await;
    write(&cluster.at(0, "/data/scans/1"), "1").unwrap();
    // The directory has the mode of the one above it. Only root can give it another owner.
    let other = rustix::process::geteuid().is_root().then_some(4321);
    std::os::unix::fs::chown(cluster.at(0, "/data/scans"), other, other).unwrap();
    cluster.adopt("/data/scans").await;
    let owner = |cluster: &Cluster| Some(cluster.at(0, "/data/scans").metadata().ok()?.uid());
    let running = Cluster::start(1).await;
    let recovered = Cluster::start_with(1, |config| config.adopts_from_backups = true).await;
    for (target, expected) in [(running, None), (recovered, Some("1"))] {
        fs::create_dir(target.at(0, "/data")).unwrap();
        let archive = cluster.node(0).archive().unwrap();
        let node = target.node(0);
        let restoring = tokio::task::spawn_blocking(move || node.restore(archive, true));
        let restored = restoring.await.unwrap().unwrap();
        assert_eq!(restored.failed == 0, expected.is_some());
        assert_eq!(target.text(0, "/data/scans/1").as_deref(), expected);
        assert_eq!(owner(&target), expected.and(owner(&cluster)));
    }

    let mut cursor = FeedCursor::default();
    let mut stream = || {
        let mut bytes = Vec::new();
        let node = cluster.node(0);
        node.write_versions(&mut cursor, &mut bytes, |_, _| Ok(()))
            .unwrap();
        String::from_utf8_lossy(&bytes).contains(":data:scans")
    };
    assert!(stream() && !stream());
    cluster.node(0).release(&adopted("/data/scans")).unwrap();
    assert!(stream(), "the continuous backup must forget the path");
    assert!(!stream());
}
