//! Snapshots have absolute paths, so one tree plays the writer's and then the standby's.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_os::program::Program;

use super::*;
use crate::error::{Error, Result};

struct Host {
    _top: tempfile::TempDir,
    tree: PathBuf,
    store: Store,
}

impl Host {
    fn new() -> Self {
        let top = tempfile::tempdir().unwrap();
        let real = top.path().canonicalize().unwrap();
        std::fs::create_dir(real.join("app")).unwrap();
        Self {
            _top: top,
            tree: real.join("app"),
            store: Store::at(real.join("store")),
        }
    }

    /// A host that has the first of two snapshots. Each script leads to one.
    fn behind(first: &str, second: &str) -> (Self, Head, Head) {
        let host = Self::new();
        let first = host.snapshot(None, "n1", first);
        let second = host.snapshot(Some(&first), "n1", second);
        host.install(&first).unwrap();
        (host, first, second)
    }

    fn sh(&self, script: &str) -> String {
        Program::new("sh")
            .args(["-ec", script])
            .directory(&self.tree)
            .run()
            .unwrap()
            .trim()
            .replace('\n', " ")
    }

    fn files(&self) -> Index {
        let scope = Scope {
            roots: [self.tree.clone()].into(),
            excluded: [self.tree.join("var/uploads")].into(),
            ..Scope::default()
        };
        scan(&self.store, scope, &|_| {}).unwrap().index
    }

    fn snapshot(&self, previous: Option<&Head>, node: &str, script: &str) -> Head {
        self.sh(script);
        Head::after(
            previous,
            self.files().store(&self.store).unwrap(),
            node,
            1,
            None,
        )
    }

    fn install(&self, head: &Head) -> Result<()> {
        install(
            &self.store,
            head,
            &BTreeSet::new(),
            &[self.tree.join("storage/data")],
            &|_, _| Ok(()),
        )
    }

    fn assert_has(&self, head: &Head) {
        assert_eq!(self.files(), Index::read(&self.store, head.index).unwrap());
        let state = self.store.state().unwrap();
        assert_eq!((state.current(), &state.pending), (Some(head), &None));
    }
}

#[test]
fn every_kind_of_entry_can_become_every_other() {
    let kinds = [
        ":",
        ": >x",
        "echo a >x; chmod 751 x; touch -d 2001-01-01 x",
        "ln -s /etc x",
        "mkdir -m 700 x; echo b >\"x/$(printf '\\377\\n.')\"",
    ];
    for from in kinds {
        for to in kinds {
            let (host, first, second) = Host::behind(from, &format!("rm -rf x; {to}"));
            host.assert_has(&first);
            host.install(&second).unwrap();
            host.assert_has(&second);
        }
    }
}

#[test]
fn a_failure_at_any_file_or_at_the_end_leaves_the_previous_snapshot() {
    for failing in 0..4 {
        let (host, first, second) = Host::behind(
            "echo 1 >a; echo 2 >gone",
            "echo 3 >a; mkdir d; echo 4 >d/b; echo 5 >z; rm gone",
        );
        if let Some(blob) = Index::blobs_of(&host.store, second.index)
            .unwrap()
            .iter()
            .nth(failing)
        {
            std::fs::write(host.store.path(blob.digest), "x\n").unwrap();
        }
        let error = install(&host.store, &second, &BTreeSet::new(), &[], &|_, _| {
            Err(Error::Off)
        })
        .unwrap_err();
        assert_eq!(matches!(error, Error::Corrupt(_)), failing < 3, "{error}");
        host.assert_has(&first);
    }
}

#[test]
fn a_snapshot_that_a_crash_has_interrupted_is_completed() {
    let (host, first, second) = Host::behind("echo 1 | tee a b c", "echo 2 | tee a b c");
    host.store
        .set_state(&State {
            history: vec![first],
            pending: Some(second.clone()),
            ..State::default()
        })
        .unwrap();
    host.sh("echo 2 >a; : >b; : >.basic-agent-mirror");
    host.install(&second).unwrap();
    host.assert_has(&second);
    assert_eq!(host.sh("ls -A"), "a b c");
}

#[test]
fn a_change_by_hand_stays_or_is_saved_until_an_operator_makes_the_hosts_equal() {
    let (host, _, second) = Host::behind("mkdir d; echo old | tee a b", "echo new >a; rmdir d");
    host.sh("echo own | tee a b c d/e");
    host.install(&second).unwrap();
    assert_eq!(host.sh("cat *"), "new own own");
    assert_eq!(
        host.sh("cd ../store/saved/*.conflict$PWD; cat a d/e"),
        "own own"
    );
    assert_eq!(
        differences(
            &host.files(),
            &Index::read(&host.store, second.index).unwrap()
        )
        .count,
        2
    );

    let mut ordered = Head::after(Some(&second), second.index, "n1", 1, None);
    ordered.equalized = ordered.time;
    host.install(&ordered).unwrap();
    host.assert_has(&ordered);
    assert!(host.store.conflicts().unwrap().is_empty());
    assert_eq!(host.sh("cat ../store/saved/*$PWD/c"), "own");
}

#[test]
fn a_returning_writer_keeps_the_snapshot_that_nobody_has_received() {
    let (host, first, unsent) = Host::behind("echo 1 >a", "echo last >b");
    let successors = host.snapshot(Some(&first), "n2", "echo 2 >a");
    host.sh("echo 1 >a");
    host.install(&unsent).unwrap();
    host.install(&successors).unwrap();
    assert_eq!(host.sh("cat a b"), "2 last");
}

#[test]
fn no_link_leads_a_write_out_of_the_tree_and_no_program_becomes_set_user_id() {
    let (host, _, second) = Host::behind(
        "mkdir d; echo 1 | tee d/a b c",
        "echo 2 | tee d/a b c; chmod 6755 c",
    );
    host.sh("mkdir ../other; echo safe >../other/a; rm -r d b c; ln -s ../other d; ln -s ../other/a b; ln ../other/a c; ln -s ../other/a .basic-agent-mirror");
    host.install(&second).unwrap();
    host.assert_has(&second);
    assert_eq!(host.sh("cat ../other/*; stat -c %a c"), "safe 755");
}

#[test]
fn data_survives_the_deletion_of_the_directory_around_it() {
    let (host, _, second) = Host::behind("mkdir var old", "rmdir var old");
    host.sh("mkdir var/uploads old/__pycache__; echo photo >var/uploads/a");
    host.install(&second).unwrap();
    assert_eq!(host.sh("ls; cat var/uploads/a"), "var photo");
}

#[test]
fn an_index_with_a_path_outside_its_scope_or_an_unknown_owner_is_refused() {
    let host = Host::new();
    for (name, user) in [
        ("../other", None),
        ("var/uploads/a", None),
        ("a", Some("no-such-user")),
        ("a", Some("0")),
    ] {
        let mut index = host.files();
        let mut entry = index.entries.get(&host.tree).unwrap().clone();
        if let Some(user) = user {
            entry.owner = Owner {
                user: user.to_owned(),
                group: entry.owner.group.clone(),
            }
            .into();
        }
        let mut entries = super::entries::Unsorted::default();
        for (path, entry) in index.entries.iter() {
            entries.push(path.to_owned(), entry.clone());
        }
        entries.push(host.tree.join(name), entry);
        index.entries = entries.sorted();
        let outcome = host.install(&Head::after(
            None,
            index.store(&host.store).unwrap(),
            "n1",
            1,
            None,
        ));
        assert!(
            matches!(
                (outcome, user),
                (Err(Error::Forbidden(_)), None) | (Err(Error::NoAccounts(_)), Some(_))
            ),
            "{name}"
        );
    }
}

#[test]
fn garbage_collection_spares_the_history() {
    let (host, first, second) = Host::behind("echo 1 >a", "echo 2 >a");
    host.sh("touch -d 2001-01-01 ../store/objects/*/*; rm a");
    host.store.collect_garbage().unwrap();
    assert!(!host.store.has(second.index).unwrap());
    assert!(
        Index::blobs_of(&host.store, first.index)
            .unwrap()
            .iter()
            .all(|blob| host.store.has(*blob).unwrap())
    );
}

#[test]
fn frequent_snapshots_do_not_displace_those_of_earlier_days() {
    let mut state = State::default();
    for minute in 0..10 * 1440 {
        state.push(Head::after(
            state.current(),
            Blob {
                digest: Digest([0; 32]),
                size: 0,
            },
            "n1",
            minute * 60_000,
            None,
        ));
    }
    assert_eq!(state.history.len(), 10 + 5 + 6);
    assert_eq!(state.history.last().unwrap().time / 86_400_000, 3);
}

#[test]
fn the_plugins_that_a_package_links_to_are_found() {
    let package = tempfile::tempdir().unwrap();
    std::fs::create_dir(package.path().join("lib")).unwrap();
    for (link, target) in [
        ("lib/plugins", "/var/lib/wiki/lib/plugins"),
        ("lib/jquery", "/usr/share/javascript/jquery"),
        ("cache", "/var/lib/wiki/cache"),
        ("messages", "/var/log/wiki"),
        ("everything", "/var/lib"),
    ] {
        std::os::unix::fs::symlink(target, package.path().join(link)).unwrap();
    }
    let found = places::linked_from_package(package.path(), 3).unwrap();
    assert_eq!(found, [Path::new("/var/lib/wiki/lib/plugins")]);
}

#[test]
fn an_apps_own_directory_of_settings_is_copied_whole() {
    for (file, directory) in [
        ("/etc/shop/sites/default.php", Some("/etc/shop")),
        ("/etc/shop/shop.ini", Some("/etc/shop")),
        ("/etc/shop.env", None),
        ("/etc/default/shop", None),
        ("/etc/mysql/my.cnf", None),
        ("/etc/postgresql-common/pg_service.conf", None),
        ("/etc/systemd/system/shop.service.d/env.conf", None),
        ("/srv/shop/etc/shop/shop.ini", None),
    ] {
        let found = places::settings_directory_of(file.as_ref());
        assert_eq!(found, directory.map(Path::new), "{file}");
    }
}

#[test]
fn the_scope_has_whole_projects_and_nothing_of_the_host() {
    for (path, project) in [
        ("/srv/shop/current/web", "/srv/shop"),
        ("/home/ann/shop/app.py", "/home/ann/shop"),
        ("/mnt/disk/shop/web", "/mnt/disk/shop"),
        ("/usr/local/bin/shop", "/usr/local/bin/shop"),
        ("/etc/ssl/private/a.key", "/etc/ssl/private/a.key"),
    ] {
        assert_eq!(places::project_of(path.as_ref()), Path::new(project));
    }
    for root in [
        "/",
        "/etc",
        "/etc/ssh",
        "/etc/cron.d/shop",
        "/etc/systemd",
        "/root",
        "/var",
        "/var/snap",
        "/home/ann/.ssh/key",
        "/etc/basic-agent/key",
    ] {
        assert!(scope::is_hosts(root.as_ref()), "{root}");
    }
    let scope = Scope {
        roots: [
            "/srv/shop",
            "/srv/shop/data/plugins",
            "/etc/systemd/system/shop.service",
        ]
        .map(PathBuf::from)
        .into(),
        excluded: ["/srv/shop/data".into()].into(),
        ..Scope::default()
    };
    assert!(scope.hosts_roots().is_empty());
    for (name, belongs) in [
        ("vendor/psr/log/a.php", true),
        ("jquery.log.js", true),
        ("000003.log", true),
        ("data/plugins/a", true),
        ("data/a", false),
        ("jquery.saved-search.js", true),
        ("data.saved-20240131T235959.123Z/a", false),
        (".ssh/authorized_keys", false),
    ] {
        assert_eq!(
            scope.contains(&Path::new("/srv/shop").join(name)),
            belongs,
            "{name}"
        );
    }
}

#[test]
fn a_directory_that_either_host_leaves_out_is_not_changed() {
    let host = Host::new();
    let head = host.snapshot(None, "n1", "mkdir d e; : >d/PG_VERSION; echo 1 >e/a");
    host.sh("mv d/PG_VERSION e; echo own | tee d/a e/a");
    host.install(&head).unwrap();
    assert_eq!(host.sh("cat d/a e/a"), "own own");
}

#[test]
fn a_log_is_left_out_and_a_directory_with_such_a_name_is_not() {
    let host = Host::new();
    let head = host.snapshot(None, "n1", "mkdir acme.log; touch acme.log/a app.log.2.gz");
    host.sh("rm -r acme.log app.log.2.gz");
    host.install(&head).unwrap();
    assert_eq!(host.sh("find . -type f"), "./acme.log/a");
}

#[test]
fn a_shells_history_does_not_keep_a_deleted_home_and_a_key_does() {
    let host = Host::new();
    let first = host.snapshot(None, "n1", "mkdir ann bob");
    let second = host.snapshot(Some(&first), "n1", "rmdir ann bob");
    host.install(&first).unwrap();
    host.sh("touch ann/.bash_history; mkdir bob/.ssh; touch bob/.ssh/authorized_keys");
    host.install(&second).unwrap();
    assert_eq!(
        host.sh("find * -type f; ls"),
        "bob/.ssh/authorized_keys bob"
    );
}

#[test]
fn the_lock_of_a_running_certbot_is_left_out() {
    let host = Host::new();
    let head = host.snapshot(None, "n1", "touch composer.lock .certbot.lock");
    host.sh("rm composer.lock .certbot.lock");
    host.install(&head).unwrap();
    assert_eq!(host.sh("find . -type f"), "./composer.lock");
}

#[test]
fn a_link_above_the_data_changes_only_if_it_still_leads_there() {
    let host = Host::new();
    let plain = host.snapshot(None, "n1", "mkdir storage");
    let linked = host.snapshot(
        None,
        "n1",
        "rmdir storage; ln -s ../disk b; ln -s b storage",
    );
    host.sh("rm b storage; mkdir -p ../disk/data; ln -s ../disk storage");
    assert!(matches!(host.install(&plain), Err(Error::WouldDetach(_))));
    host.install(&linked).unwrap();
    assert_eq!(host.sh("cat ../store/saved/*$PWD/storage"), "../disk");
}

#[test]
fn a_rollback_saves_the_published_files_that_it_deletes() {
    let (host, first, second) = Host::behind(":", "echo photo >a");
    host.install(&second).unwrap();
    host.sh("rm -r ../store/saved");
    let mut back = Head::after(Some(&second), first.index, "n1", 1, None);
    back.equalized = back.time;
    host.install(&back).unwrap();
    host.assert_has(&back);
    assert_eq!(host.sh("cat ../store/saved/*$PWD/a"), "photo");
}

#[test]
fn a_failure_keeps_or_saves_what_the_app_has_written_meanwhile() {
    let (host, _, second) = Host::behind("echo 1 | tee a b", "echo 2 >a");
    let outcome = install(&host.store, &second, &BTreeSet::new(), &[], &|_, _| {
        host.sh("echo app | tee a b c");
        Err(Error::Off)
    });
    assert!(matches!(outcome, Err(Error::Off)));
    assert_eq!(host.sh("cat a b c"), "1 app app");
    assert_eq!(host.sh("cat ../store/saved/*.conflict$PWD/a"), "app");
}

#[test]
fn a_lost_index_stops_neither_the_collection_nor_the_next_snapshot() {
    let (host, first, second) = Host::behind("echo 1 >a", "echo 2 >a");
    std::fs::remove_file(host.store.path(first.index.digest)).unwrap();
    host.store.collect_garbage().unwrap();
    host.install(&second).unwrap();
    host.assert_has(&second);
}

#[test]
fn a_dropped_snapshot_releases_only_the_large_files_that_no_other_has() {
    let (host, first, second) = Host::behind("seq 200000 >a; seq 200001 >b", "echo more >>a");
    let indexes = [first.index, second.index];
    host.store.release(&[first], &[second]).unwrap();
    let missing = indexes.map(|index| {
        let blobs = Index::blobs_of(&host.store, index).unwrap();
        host.store.missing(blobs).unwrap().len()
    });
    assert_eq!(missing, [1, 0]);
}

#[test]
fn a_rollback_passes_over_what_was_taken_back_before() {
    let head = |size| {
        Head::after(
            None,
            Blob {
                digest: Digest([0; 32]),
                size,
            },
            "n1",
            0,
            None,
        )
    };
    let kept = Head::without_rejected(&[4, 2, 2, 3, 2, 1].map(head));
    assert_eq!(kept, [4, 2, 1].map(head));
}

#[test]
fn a_directory_for_logs_is_created_only_where_the_host_has_nothing_in_its_place() {
    let host = Host::new();
    host.sh("mkdir -p log/missing log/own log/linked log/dismissed code");
    let logs =
        ["missing", "own", "linked", "dismissed"].map(|name| host.tree.join("log").join(name));
    let scope = Scope {
        roots: [host.tree.join("code")].into(),
        directories: logs.clone().into(),
        ..Scope::default()
    };
    let index = scan(&host.store, scope, &|_| {}).unwrap().index;
    let head = Head::after(None, index.store(&host.store).unwrap(), "n1", 1, None);
    host.sh("cd log; rmdir missing linked dismissed; chmod 701 . own; ln -s own linked");
    let protected = [logs[3].clone()].into();
    install(&host.store, &head, &protected, &[], &|_, _| Ok(())).unwrap();
    assert_eq!(
        host.sh("cd log; ls; readlink linked; stat -c %a . own"),
        "linked missing own own 701 701"
    );
}
