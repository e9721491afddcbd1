use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::{Cluster, TIMEOUT, filled, has_problem, refilling, until, write};
use crate::entry::{Content, Entry, now};
use crate::{Config, Directories, Kept, Member, Outcome, ProblemKind};

#[tokio::test]
async fn every_kind_of_path_is_everywhere_when_its_response_is_released() {
    let cluster = Cluster::start(3).await;
    let sent = Instant::now();
    let root = cluster.root(0);
    write(&root.join("objects/ab/tmp"), "object").unwrap();
    fs::set_permissions(root.join("objects/ab/tmp"), Permissions::from_mode(0o444)).unwrap();
    fs::hard_link(root.join("objects/ab/tmp"), root.join("objects/ab/cd")).unwrap();
    fs::remove_file(root.join("objects/ab/tmp")).unwrap();
    fs::create_dir_all(root.join("refs/empty")).unwrap();
    write(&root.join(OsStr::from_bytes(b"odd\n\xff")), "").unwrap();
    symlink("/etc", root.join("outside")).unwrap();
    assert_eq!(
        cluster.node(1).hold_on("0", sent, false).await,
        Outcome::Replicated
    );
    assert!(cluster.is_equal());
    let modified = |node| {
        fs::metadata(cluster.root(node).join("objects/ab/cd"))
            .unwrap()
            .modified()
            .unwrap()
    };
    assert_eq!(modified(0), modified(2));

    cluster
        .request(1, |root| {
            fs::rename(root.join("objects"), root.join("moved"))
        })
        .await;
    cluster.upload(1, "moved/ab/new", "new").await;
    assert!(cluster.is_equal());
    assert_eq!(cluster.read(0, "moved/ab/cd").unwrap(), "object");
}

#[tokio::test]
async fn an_import_delays_only_the_requests_that_may_have_written() {
    let cluster = Cluster::start(2).await;
    let import = cluster.home.path().join("import");
    write(&import.join("deep/below/film"), "").unwrap();
    // The scanner reads this sparse file for as long as the test lasts.
    let film = File::create(import.join("deep/below/film")).unwrap();
    film.set_len(1 << 40).unwrap();
    let (node, before) = (cluster.node(0), Instant::now());
    fs::rename(&import, cluster.root(0).join("import")).unwrap();
    let is_released = || node.is_untouched(Instant::now(), true);
    until("a later request is released", is_released).await;
    assert!(!node.is_untouched(before, true));
    let sent = Instant::now();
    write(&cluster.root(0).join("import/deep/below/upload"), "new").unwrap();
    assert!(!node.is_untouched(sent, true));
    film.set_len(0).unwrap();
    assert_eq!(node.hold_here(sent, true).await, Outcome::Replicated);
    assert_eq!(cluster.read(1, "import/deep/below/upload").unwrap(), "new");
}

#[tokio::test]
async fn an_open_file_waits_until_it_is_closed() {
    let cluster = Cluster::start(2).await;
    let mut file = File::create(cluster.root(0).join("growing")).unwrap();
    file.write_all(b"half").unwrap();
    cluster.node(0).trees()[0].settle().await;
    // The request begins too late to have written it.
    tokio::time::sleep(3 * crate::hold::START_ERROR).await;
    cluster.upload(0, "other", "other").await;
    assert_eq!(cluster.read(1, "growing"), None);
    cluster
        .request(0, move |_| file.write_all(b" and half"))
        .await;
    assert_eq!(cluster.read(1, "growing").unwrap(), "half and half");
}

#[tokio::test]
async fn a_file_whose_time_is_set_after_closing_does_not_count_as_open() {
    let cluster = Cluster::start(2).await;
    let dated = cluster.request(0, |root| {
        write(&root.join("dated"), "content")?;
        File::open(root.join("dated"))?.set_modified(std::time::UNIX_EPOCH)
    });
    assert_eq!(dated.await, Outcome::Replicated);
    assert_eq!(
        fs::metadata(cluster.root(1).join("dated")).unwrap().mtime(),
        0
    );
}

#[tokio::test]
async fn an_edit_sends_only_its_chunks() {
    let cluster = Cluster::start(2).await;
    let mut content = vec![0; 8 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    cluster.upload(0, "large", &content).await;
    let before = cluster.node(0).status()[0].sent_bytes;
    content.splice(3_000_000..3_000_000, *b"inserted");
    cluster.upload(0, "large", &content).await;
    assert!(cluster.is_equal());
    assert!(cluster.node(0).status()[0].sent_bytes - before < 600_000);
}

#[tokio::test]
async fn the_loser_of_a_conflict_is_kept_and_can_be_restored() {
    let cluster = Cluster::start(3).await;
    cluster.upload(0, "page", "first").await;
    cluster.isolate(&[0]);
    let is_cut = || {
        let progress = cluster.node(0).trees()[0]
            .progress
            .borrow()
            .followers
            .values()
            .all(|follower| follower.lost.is_some());
        progress && cluster.node(0).0.links.borrow().is_empty()
    };
    until("the connections have ended", is_cut).await;
    assert_eq!(
        cluster.upload(0, "page", "earlier").await,
        Outcome::Isolated
    );
    assert_eq!(
        cluster.upload(1, "page", "later").await,
        Outcome::Replicated
    );
    cluster.isolate(&[]);
    until("the trees are equal", || cluster.is_equal()).await;
    assert_eq!(cluster.read(0, "page").unwrap(), "later");
    assert_eq!(cluster.kept(Kept::Conflicts), ["earlier".to_owned()].into());
    assert_eq!(cluster.kept(Kept::Trash), ["first".to_owned()].into());

    let id = cluster.node(0).kept(Kept::Conflicts, "")[0]
        .id
        .parse()
        .unwrap();
    assert_eq!(
        cluster.node(0).restore_kept(Kept::Conflicts, id).unwrap(),
        1
    );
    until("it is restored", || {
        cluster.read(2, "page").unwrap() == "earlier"
    })
    .await;
    assert!(cluster.kept(Kept::Conflicts).is_empty());
}

#[tokio::test]
async fn the_trash_is_bounded() {
    let cluster = Cluster::start(2).await;
    for version in 0..8 {
        cluster.upload(0, "file", vec![version; 1 << 20]).await;
    }
    assert_eq!(cluster.node(1).status()[0].trash_bytes, 4 << 20);
}

#[tokio::test]
async fn a_wiped_or_removed_directory_is_refilled() {
    let mut cluster = refilling(12).await;
    let (root, expected) = (cluster.root(1), cluster.listing(0).unwrap());
    let wipe = || (0..3).for_each(|name| fs::remove_dir_all(root.join(name.to_string())).unwrap());
    wipe();
    until("the wipe is undone", || cluster.is_equal()).await;
    wipe();
    // The request begins too late to account for the wipe.
    tokio::time::sleep(3 * crate::hold::START_ERROR).await;
    assert_eq!(cluster.upload(1, "concurrent", "").await, Outcome::Unknown);
    until("the wipe during an upload is undone", || cluster.is_equal()).await;
    fs::remove_dir_all(&root).unwrap();
    until("the removal is undone", || cluster.is_equal()).await;
    cluster.stop(1).await;
    wipe();
    cluster.launch(1).await;
    assert!(cluster.is_equal());
    assert_eq!(cluster.listing(0).unwrap().len(), expected.len() + 1);
    assert!(cluster.kept(Kept::Trash).is_empty() && cluster.kept(Kept::Conflicts).is_empty());
}

#[tokio::test]
async fn a_wipe_is_refilled_although_hidden_and_rewritten_files_are_left() {
    let cluster = refilling(90).await;
    let root = cluster.root(1);
    for name in [".a", ".b", ".c"] {
        cluster.upload(0, name, "hidden").await;
    }
    (0..3).for_each(|name| fs::remove_dir_all(root.join(name.to_string())).unwrap());
    for path in ["0/0", "1/1", "2/2"] {
        write(&root.join(path), "written again").unwrap();
    }
    until("the trees are equal", || cluster.is_equal()).await;
    assert_eq!(cluster.listing(0).unwrap().len(), 90 + 3 + 3);
}

#[tokio::test]
async fn a_wiped_node_stays_behind_until_it_reaches_the_files() {
    let cluster = filled(6).await;
    cluster.isolate(&[0]);
    fs::remove_dir_all(cluster.root(1)).unwrap();
    let is_reported = || has_problem(&cluster, 1, ProblemKind::Incomplete, "0 was lost");
    until("it is reported", is_reported).await;
    until("it is behind", || cluster.node(1).is_behind()).await;
    cluster.isolate(&[]);
    cluster.node(1).take_over().await;
    assert!(cluster.is_equal() && !cluster.node(1).is_behind() && !is_reported());
}

#[tokio::test]
async fn the_loss_of_the_only_other_node_leaves_an_upload_isolated() {
    let mut cluster = Cluster::start(2).await;
    cluster.crash(1).await;
    until("the feed has ended", || {
        cluster.node(0).status()[0].followers.is_empty()
    })
    .await;
    assert_eq!(cluster.upload(0, "file", "").await, Outcome::Isolated);
}

#[tokio::test]
async fn nothing_is_missed_when_the_event_queue_overflows() {
    let cluster = filled(3).await;
    let limit = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
    // This runtime has one thread, so nothing reads the queue meanwhile.
    let flood = |root: &std::path::Path| {
        let files = [File::open(root.join("0/0"))?, File::open(root.join("1/1"))?];
        for file in files
            .iter()
            .cycle()
            .take(limit.trim().parse::<usize>().unwrap() + 1)
        {
            file.set_permissions(Permissions::from_mode(0o600))?;
        }
        fs::remove_file(root.join("2/2"))?;
        write(&root.join("new/file"), "unseen")
    };
    assert_eq!(cluster.request(0, flood).await, Outcome::Replicated);
    assert!(cluster.is_equal());
}

#[tokio::test]
async fn holes_are_neither_sent_nor_filled() {
    let cluster = Cluster::start(2).await;
    for offset in [5 << 20, 9 << 20] {
        let edit = |root: &std::path::Path| {
            let mut options = File::options();
            let file = options
                .create(true)
                .truncate(false)
                .write(true)
                .open(root.join("sparse"))?;
            file.write_all_at(b"data", offset)?;
            file.set_len(16 << 20)
        };
        assert_eq!(cluster.request(0, edit).await, Outcome::Replicated);
        assert!(cluster.is_equal());
    }
    assert!(cluster.node(0).status()[0].sent_bytes < 2 << 20);
    let copy = fs::metadata(cluster.root(1).join("sparse")).unwrap();
    assert!(copy.blocks() * 512 < 2 << 20);
}

#[tokio::test]
async fn a_request_may_delete_everything() {
    let cluster = refilling(12).await;
    let clear = |root: &std::path::Path| {
        (0..3).try_for_each(|name| fs::remove_dir_all(root.join(name.to_string())))
    };
    assert_eq!(cluster.request(1, clear).await, Outcome::Replicated);
    assert!(cluster.listing(0).unwrap().is_empty());
}

#[tokio::test]
async fn changes_while_the_agent_was_down_follow() {
    let mut cluster = filled(6).await;
    cluster.stop(1).await;
    fs::remove_file(cluster.root(1).join("0/0")).unwrap();
    write(&cluster.root(1).join("1/1"), "offline").unwrap();
    cluster.upload(0, "2/2", "online").await;
    cluster.launch(1).await;
    assert!(cluster.is_equal());
    let read = |path| cluster.read(0, path).unwrap_or_default();
    assert_eq!(["0/0", "1/1", "2/2"].map(read), ["", "offline", "online"]);
}

#[tokio::test]
async fn databases_special_files_and_ignored_paths_stay_where_they_are() {
    let cluster = Cluster::start(2).await;
    let outcome = cluster.request(0, |root| {
        write(&root.join("app.db"), "SQLite format 3\0pages")?;
        write(&root.join("app.db-wal"), "frames")?;
        write(&root.join("a.tmp"), "")?;
        write(&root.join("cache/a"), "")?;
        Ok(rustix::fs::mkfifoat(
            rustix::fs::CWD,
            root.join("fifo"),
            rustix::fs::Mode::RWXU,
        )?)
    });
    assert_eq!(outcome.await, Outcome::Pending);
    let copied: Vec<_> = cluster.listing(1).unwrap().into_keys().collect();
    assert_eq!(copied, [std::path::Path::new("cache")]);
    assert!(has_problem(&cluster, 0, ProblemKind::Special, "fifo"));
    assert!(has_problem(&cluster, 0, ProblemKind::Database, "app.db"));
    let databases = cluster.node(0).databases();
    assert_eq!(
        *databases.borrow(),
        [("uploads".to_owned(), "app.db".into())].into()
    );

    cluster.upload(1, "app.db", "text").await;
    cluster
        .request(1, |root| fs::remove_file(root.join("app.db")))
        .await;
    assert!(cluster.read(0, "app.db").unwrap().starts_with("SQLite"));
    fs::remove_file(cluster.root(0).join("app.db")).unwrap();
    until("it is forgotten", || databases.borrow().is_empty()).await;
}

#[tokio::test]
async fn a_peers_path_stays_inside_the_directory() {
    let cluster = Cluster::start(1).await;
    let outside = cluster.home.path().join("outside");
    fs::create_dir(&outside).unwrap();
    cluster
        .request(0, |root| symlink(&outside, root.join("link")))
        .await;
    let tree = cluster.node(0).trees()[0].clone();
    let entry = Entry {
        content: Content::Directory,
        stamp: tree.stamp(now()),
        ..Entry::default()
    };
    let absolute = outside.join("new");
    for key in [
        b"../../outside/new",
        absolute.as_os_str().as_bytes(),
        b"",
        b"a/../..",
    ] {
        assert!(tree.install(key, &entry, None).is_err());
    }
    tree.install(b"link/new", &entry, None).unwrap();
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
}

#[tokio::test]
async fn files_belong_to_the_directorys_owner_unless_they_have_their_own() {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let cluster = Cluster::start(2).await;
    chown(cluster.root(1), Some(4001), Some(4001)).unwrap();
    cluster.upload(0, "new/plain", "").await;
    cluster.upload(0, "own", "").await;
    cluster
        .request(0, |root| chown(root.join("own"), Some(4002), None))
        .await;
    let owner = |path| fs::metadata(cluster.root(1).join(path)).unwrap().uid();
    assert_eq!(["new", "new/plain", "own"].map(owner), [4001, 4001, 4002]);
}

#[tokio::test]
async fn repair_replaces_a_file_that_changed_without_a_write() {
    let cluster = filled(3).await;
    let (node, tree) = (cluster.node(0), cluster.node(0).trees()[0].clone());
    {
        // Corruption leaves neither an event nor a new time.
        let mut index = tree.index();
        let elsewhere = cluster.home.path().join("link");
        fs::hard_link(cluster.root(0).join("0/0"), &elsewhere).unwrap();
        let file = File::options().write(true).open(elsewhere).unwrap();
        file.write_all_at(b"X", 0).unwrap();
        let mut record = index.get(b"0/0").unwrap().unwrap();
        record.stat = tree.root.stat_of(b"0/0").unwrap();
        index.set(b"0/0", Some(record)).unwrap();
    }
    assert_eq!(node.verify(false).await.unwrap()[0].corrupt, ["0/0"]);
    let repaired = node.verify(true).await.unwrap().remove(0);
    assert!(repaired.corrupt.is_empty());
    assert_eq!(
        repaired.digest,
        cluster.node(1).verify(false).await.unwrap()[0].digest
    );
    assert_eq!(cluster.read(0, "0/0").unwrap(), "content");
}

#[tokio::test]
async fn a_restore_only_adds_to_a_directory_that_is_never_rolled_back() {
    let source = filled(6).await;
    let mut archive = Vec::new();
    let mut reader = source.node(0).archive().unwrap();
    reader.read_to_end(&mut archive).unwrap();
    let target = Cluster::start_with(1, |it| it.is_never_rolled_back = |_| Ok(true)).await;
    target.upload(0, "0/0", "newer").await;
    let result = target.node(0).restore(&archive[..], true).unwrap();
    assert_eq!((result.restored, result.superseded), (5, 1));
    assert_eq!(result.not_rolled_back, ["uploads"]);
    assert_eq!(target.read(0, "0/0").unwrap(), "newer");
}

#[tokio::test]
async fn an_archive_fills_a_new_cluster_and_overwrites_only_on_request() {
    let source = filled(6).await;
    let mut archive = Vec::new();
    source
        .node(0)
        .archive()
        .unwrap()
        .read_to_end(&mut archive)
        .unwrap();
    let target = Cluster::start(2).await;
    target.upload(0, "0/0", "newer").await;
    let merged = target.node(0).restore(&archive[..], false).unwrap();
    assert_eq!(
        (merged.restored, merged.superseded, merged.failed),
        (5, 1, 0)
    );
    assert_eq!(
        target.node(0).restore(&archive[..], true).unwrap().restored,
        1
    );
    until("it is replicated", || {
        target.listing(1).ok() == source.listing(0).ok()
    })
    .await;
    assert!(
        target
            .node(0)
            .restore(&archive[..archive.len() - 1], true)
            .is_err()
    );
}

#[test]
fn nested_directories_are_refused() {
    let home = tempfile::tempdir().unwrap();
    let paths = ["a", "a/b"].map(|path| (path.replace('/', "-"), home.path().join(path)));
    let config = Config::new(paths.into(), home.path().join("state"));
    let error = Directories::open(&config, Box::new(|_, _| unreachable!()), None).unwrap_err();
    assert!(error.to_string().contains("overlap"), "{error}");
}

#[tokio::test]
async fn an_upload_with_sqlites_header_is_copied_until_it_has_a_journal() {
    let cluster = Cluster::start(2).await;
    let in_wal_mode = "SQLite format 3\0\x10\0\x02\x02pages";
    assert_eq!(
        cluster.upload(0, "wal", in_wal_mode).await,
        Outcome::Replicated
    );
    assert_eq!(cluster.read(1, "wal").unwrap(), in_wal_mode);
    let upload = "SQLite format 3\0\x10\0\x01\x01pages";
    assert_eq!(cluster.upload(0, "map", upload).await, Outcome::Replicated);
    assert_eq!(cluster.read(1, "map").unwrap(), upload);
    assert!(cluster.node(0).databases().borrow().is_empty());
    let commit = |root: &std::path::Path| {
        write(&root.join("map-journal"), "")?;
        write(&root.join("map"), format!("{upload} and more"))?;
        fs::remove_file(root.join("map-journal"))
    };
    assert_eq!(cluster.request(0, commit).await, Outcome::Pending);
    assert!(has_problem(&cluster, 0, ProblemKind::Database, "map"));
    assert_eq!(cluster.read(1, "map").unwrap(), upload);
}

#[tokio::test]
async fn a_read_only_directory_is_writable_only_while_a_file_arrives() {
    let cluster = Cluster::start(2).await;
    let unpack = |root: &std::path::Path| {
        write(&root.join("../unpacked/page"), "page")?;
        fs::rename(root.join("../unpacked"), root.join("unpacked"))?;
        fs::set_permissions(root.join("unpacked"), Permissions::from_mode(0o555))
    };
    assert_eq!(cluster.request(0, unpack).await, Outcome::Replicated);
    assert!(cluster.is_equal());
    let tree = cluster.node(1).trees()[0].clone();
    let mode = || {
        fs::metadata(cluster.root(1).join("unpacked"))
            .unwrap()
            .mode()
            & 0o777
    };
    let (_index, place) = (tree.index(), tree.root.existing(b"unpacked/new").unwrap());
    let writable = place.make_writable();
    assert_eq!(mode(), 0o755);
    drop(writable);
    assert_eq!(mode(), 0o555);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_node_delays_no_response_and_lags_until_it_has_the_files() {
    let cluster = Cluster::start_with(3, |config| config.lag_max = Duration::from_millis(50)).await;
    // The node's sessions wait for this claim, as they would for a slow transfer.
    let slow = cluster.node(2).trees()[0].clone();
    slow.fetching
        .send_modify(|claims| drop(claims.insert(b"video".to_vec(), "other".to_owned())));
    for name in ["video", "photo"] {
        let outcome = timeout(TIMEOUT / 3, cluster.upload(0, name, name)).await;
        assert_eq!(outcome, Ok(Outcome::Pending));
        assert_eq!(cluster.read(1, name).as_deref(), Some(name));
    }
    assert_eq!(cluster.node(0).lagging(), BTreeSet::from(["2".to_owned()]));
    slow.fetching.send_modify(|claims| claims.clear());
    until("the lag ends", || cluster.node(0).lagging().is_empty()).await;
    assert_eq!(cluster.read(2, "photo").as_deref(), Some("photo"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_loses_packets_is_not_awaited_once_another_has_the_file() {
    let cluster = Cluster::start_with(3, |config| config.lag_max = 10 * TIMEOUT).await;
    let lossy = cluster.node(2).trees()[0].clone();
    lossy
        .fetching
        .send_modify(|claims| drop(claims.insert(b"video".to_vec(), "other".to_owned())));
    let mut members = cluster.node(0).0.members.borrow().clone();
    members.get_mut("2").unwrap().is_lossy = true;
    cluster.node(0).set_members(members);
    let outcome = timeout(TIMEOUT / 3, cluster.upload(0, "video", "content")).await;
    assert_eq!(outcome, Ok(Outcome::Pending));
    assert_eq!(cluster.read(1, "video").as_deref(), Some("content"));
    assert_eq!(cluster.node(0).lagging(), BTreeSet::from(["2".to_owned()]));
    lossy.fetching.send_modify(|claims| claims.clear());
    until("the lag ends", || cluster.node(0).lagging().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_writer_does_without_a_slow_node_only_if_all_others_have_responded() {
    let cluster = Cluster::start(3).await;
    assert_eq!(
        cluster.upload(0, "photo", "photo").await,
        Outcome::Replicated
    );
    // Nobody can fetch this file, so the former writer never confirms that its successor has everything.
    for node in [1, 2] {
        (cluster.node(node).trees()[0].fetching)
            .send_modify(|claims| drop(claims.insert(b"video".to_vec(), "other".to_owned())));
    }
    write(&cluster.root(0).join("video"), "video").unwrap();
    let successor = cluster.node(1);
    let describe = |is_lossy, is_standby_live| {
        let mut members = successor.0.members.borrow().clone();
        members.get_mut("0").unwrap().is_lossy = is_lossy;
        members.get_mut("2").unwrap().is_live = is_standby_live;
        successor.set_members(members);
    };
    for (is_lossy, is_standby_live) in [(false, true), (true, false)] {
        describe(is_lossy, is_standby_live);
        let taken = timeout(Duration::from_secs(1), successor.take_over()).await;
        assert!(taken.is_err(), "{is_lossy} {is_standby_live}");
    }
    for is_lossy in [true, false] {
        describe(is_lossy, true);
        timeout(TIMEOUT / 3, successor.take_over()).await.unwrap();
    }
    assert_eq!(cluster.read(1, "photo").as_deref(), Some("photo"));
    assert_eq!(cluster.read(1, "video"), None);
    (successor.trees()[0].fetching).send_modify(|claims| claims.clear());
    until("the rest arrives", || cluster.read(1, "video").is_some()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_from_a_slow_node_does_not_hold_up_the_same_file_from_a_quick_one() {
    let cluster = Cluster::start_with(2, |_| {}).await;
    let tree = cluster.node(1).trees()[0].clone();
    tree.fetching
        .send_modify(|claims| drop(claims.insert(b"video".to_vec(), "slow".to_owned())));
    tree.progress.send_modify(|progress| {
        let slow = progress.followers.entry("slow".to_owned()).or_default();
        slow.lagged = Some(std::time::Instant::now());
    });
    let outcome = timeout(TIMEOUT / 3, cluster.upload(0, "video", "video")).await;
    assert_eq!(outcome, Ok(Outcome::Replicated));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_transfer_from_a_former_writer_does_not_hold_up_its_successor() {
    let cluster = Cluster::start_with(2, |_| {}).await;
    let standby = cluster.node(1);
    let mut members = standby.0.members.borrow().clone();
    let mut former = Member::new(([127, 0, 0, 1], 0).into());
    (former.is_live, former.is_in_sync) = (false, false);
    members.insert("former".to_owned(), former);
    standby.set_members(members);
    (standby.trees()[0].fetching)
        .send_modify(|claims| drop(claims.insert(b"video".to_vec(), "former".to_owned())));
    let outcome = timeout(TIMEOUT / 3, cluster.upload(0, "video", "video")).await;
    assert_eq!(outcome, Ok(Outcome::Replicated));
}

#[test]
fn certbots_lock_is_no_omission_of_a_backup() {
    let omitted = |patterns: &[&str]| {
        let mut config = Config::new(BTreeMap::new(), PathBuf::new());
        config.ignore = patterns.iter().map(ToString::to_string).collect();
        crate::archive::Settings::new(&config, None).ignored_files()
    };
    assert_eq!(omitted(&[".certbot.lock"]), None);
    assert_eq!(
        omitted(&[".certbot.lock", "*.tmp"]).unwrap(),
        "files that match [app] ignore: *.tmp"
    );
}
