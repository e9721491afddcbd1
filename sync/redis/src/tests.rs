//! The decisions outside the relay: the choice of the source, liveness, settings, backoff and the server's files.

use std::fs;
use std::time::{Duration, Instant};

use basic_database::data::directory::Directory;
use basic_writer::{Node, Position as _, Quorum, Store as _, Version};
use serde_json::json;

use super::files;
use super::position::{Mark, Position, Stored};
use super::profile::{Memory, Settings, count_acl_file_commands};
use super::session::Info;
use super::status::Status;
use super::view::terms::Terms;
use super::view::{Observation, View};

fn term(term: u64) -> Version {
    let group = json!({"epoch": 0, "founder": 1});
    serde_json::from_value(json!({"group": group, "revision": term, "term": term})).unwrap()
}

fn restarted(number: u64, led: bool) -> Position {
    let stored = Stored {
        term: Some(term(number)),
        led,
        ..Stored::default()
    };
    Position::restarted(&stored, 0)
}

#[test]
fn a_server_that_may_lack_writes_covers_none_that_has_them() {
    let left_out = Position {
        is_current: false,
        ..Position::at(term(3), 900)
    };
    let ascending = [
        Position::restarted(&Stored::default(), 0),
        Position::restarted(&Stored::default(), 5),
        left_out,
        Position::at(term(2), 900),
        restarted(3, false),
        restarted(3, true),
        Position::at(term(3), 0),
        Position::at(term(3), 1),
    ];
    for pair in ascending.windows(2) {
        assert!(
            pair[1].covers(&pair[0]) && !pair[0].covers(&pair[1]),
            "{pair:?}"
        );
    }
}

#[test]
fn data_is_saved_before_a_copy_unless_the_writer_has_collected_it() {
    let group = json!({"epoch": 1, "founder": 2});
    let overridden = json!({"group": group, "revision": 0, "term": 3});
    let overridden = serde_json::from_value(overridden).unwrap();
    #[rustfmt::skip]
    let table = [
        // data's term  record      is holder, is saved
        (None,          term(3),    false,     true),
        (None,          term(3),    true,      true),
        (Some(term(2)), term(3),    false,     false),
        (Some(term(2)), term(3),    true,      false),
        (Some(term(2)), overridden, false,     true),
        (Some(term(2)), overridden, true,      false),
    ];
    for (row, (data, version, is_holder, is_saved)) in table.into_iter().enumerate() {
        let mut quorum = Quorum::default();
        quorum.node = Node::new("a", 1);
        let writer = Node::new("b", 2);
        let standbys = Vec::from_iter(is_holder.then_some(&quorum.node));
        let record =
            json!({"version": version, "writer": writer, "standbys": standbys, "phase": "open"});
        quorum.record = serde_json::from_value(record).unwrap();
        let mut view = View::new(quorum, Instant::now());
        view.local.position.term = data;
        assert_eq!(view.has_own_data(), is_saved, "row {row}");
    }
}

#[test]
fn redis_moves_towards_a_cluster_writer_to_which_the_link_is_cut() {
    let now = Instant::now();
    let mut quorum = Quorum::default();
    quorum.node = Node::new("a", 1);
    let mut view = View::new(quorum, now);
    let writer = Node::new("c", 3);
    let record = json!({"version": term(2), "writer": writer, "standbys": [], "phase": "open"});
    view.follow_cluster(serde_json::from_value(record).unwrap(), now);
    let wanted = |view: &View| ["a", "b", "c"].map(|node| view.is_wanted(node));

    // Nobody hears a writer that has died, so Redis stays.
    view.peers.insert("b".to_owned(), Status::default());
    assert_eq!(wanted(&view), [false, false, false]);
    view.peers.get_mut("b").unwrap().sees_cluster_writer = true;
    assert_eq!(wanted(&view), [false, true, false]);
    view.peers.insert("c".to_owned(), Status::default());
    assert_eq!(wanted(&view), [false, false, true]);

    // A writer that loses packets is heard by one node and then by the other. Redis does not chase it.
    view.peers.get_mut("c").unwrap().is_lossy = true;
    view.note_lossy_cluster_writer();
    view.peers.remove("c");
    view.note_lossy_cluster_writer();
    assert_eq!(wanted(&view), [true, true, false]);
    view.peers.insert("c".to_owned(), Status::default());
    view.note_lossy_cluster_writer();
    assert_eq!(wanted(&view), [false, false, true]);
}

#[test]
fn a_writer_that_loses_packets_hands_over_to_a_node_whose_stream_has_broken() {
    let mut quorum = Quorum::default();
    quorum.node = Node::new("a", 1);
    let mut view = View::new(quorum, Instant::now());
    view.term = Some(term(3));
    view.own.is_leading = true;
    for (node, data) in [("b", term(3)), ("c", term(2))] {
        let mut position = view.local.position.clone();
        position.term = Some(data);
        let status = Status {
            position: Some(position),
            ..Status::default()
        };
        view.peers.insert(node.to_owned(), status);
    }
    let have_backlog = |view: &View| ["b", "c"].map(|node| view.reports()[node].has_backlog);
    assert_eq!(have_backlog(&view), [true, true]);
    view.is_lossy = true;
    assert_eq!(have_backlog(&view), [false, true]);
}

#[test]
fn a_master_that_does_not_respond_is_busy_unless_it_is_stopped_or_takes_a_minute() {
    #[rustfmt::skip]
    let table = [
        // is master, is suspended, seconds, has a position
        (true,  false, 4,  true),
        (true,  false, 59, true),
        (true,  false, 60, false),
        (true,  true,  2,  true),
        (true,  true,  3,  false),
        (false, false, 3,  false),
    ];
    for (row, (is_master, is_suspended, seconds, has_position)) in table.into_iter().enumerate() {
        let at = Instant::now();
        let mut view = View::new(Quorum::default(), at);
        let seen = Observation {
            at,
            mark: Mark::default(),
            is_master,
            is_linked: false,
            is_written: true,
        };
        view.add_observation(1, seen);
        view.local.is_suspended = is_suspended;
        view.observe(at + Duration::from_secs(seconds));
        assert_eq!(view.own.position.is_some(), has_position, "row {row}");
        assert_eq!(
            view.own.is_stalled,
            has_position && seconds >= 3,
            "row {row}"
        );
    }
}

#[test]
fn a_write_is_postponed_only_during_a_sync() {
    let is_written = |buffer: u8, syncs: u8| {
        Info(format!(
            "aof_enabled:1\r\naof_buffer_length:{buffer}\r\naof_pending_bio_fsync:{syncs}\r\n"
        ))
        .is_written()
    };
    assert!(is_written(0, 1) && is_written(9, 0) && !is_written(9, 1));
    assert!(
        !Info("role:master\r\n".to_owned()).is_written(),
        "the section is missing"
    );
}

#[test]
fn repeated_failovers_back_off_and_are_reported() {
    let now = Instant::now();
    let mut terms = Terms::default();
    let mut backoffs = Vec::new();
    for _ in 0..8 {
        terms.add_failover("n1 was slow".to_owned(), now);
        let seconds = || (0..60).map(|second| now + Duration::from_secs(second));
        let takeover = seconds().filter(|at| terms.delays_takeover(*at)).count();
        let handover = seconds().filter(|at| terms.delays_return(*at)).count();
        assert_eq!(terms.problem().is_some(), takeover > 0);
        backoffs.push([takeover, handover]);
    }
    assert_eq!(
        backoffs,
        [
            [0, 0],
            [0, 4],
            [1, 8],
            [2, 16],
            [3, 16],
            [4, 16],
            [4, 16],
            [4, 16]
        ]
    );
    assert!(
        terms
            .problem()
            .unwrap()
            .message
            .ends_with("because n1 was slow")
    );
}

/// The names and values are separated by commas.
fn settings(config: &str, users: &str) -> Settings {
    Settings::parse(&format!("{}\r\n", config.replace(',', "\r\n")), users)
}

#[test]
fn a_standby_changes_only_followed_settings_and_never_its_agents_user() {
    let own = settings("maxmemory,0,hz,10", "user default on nopass\r\nuser old on");
    let writer = settings(
        "maxmemory,9,hz,10,dir,/etc",
        "user default off\r\nuser app on ~*",
    );
    let changes = own.changes(&writer, "default");
    let changes = Vec::from_iter(changes.iter().map(|change| change.words.join(" ")));
    assert_eq!(
        changes,
        [
            "CONFIG SET maxmemory 9",
            "ACL SETUSER app reset on ~*",
            "ACL DELUSER old"
        ]
    );
}

#[test]
fn a_user_that_was_copied_equals_its_original() {
    let user = |flag: &str| settings("", &format!("user app on{flag} ~*"));
    assert_eq!(user(" sanitize-payload"), user(""));
    assert_ne!(user(" skip-sanitize-payload"), user(""));
}

#[test]
fn only_a_server_without_any_persistence_is_a_cache() {
    let is_cache = |config| settings(config, "").with_log().is_cache();
    assert!(is_cache("save,,appendonly,no"));
    assert!(!is_cache("save,,appendonly,yes") && !is_cache("save,60 1,appendonly,no"));
}

#[test]
fn the_clusters_values_survive_a_restart_unless_the_configuration_was_edited() {
    let values = |text: &str| settings(text, "").with_log();
    let mut memory = Memory::default();
    memory.restart(values("maxmemory,0,hz,10"));
    let writer = values("maxmemory,5,hz,20");
    memory.effective = memory.follow(&writer);
    assert_eq!(memory.effective, writer);

    for _ in 0..2 {
        memory.restart(values("maxmemory,9,hz,10"));
        assert_eq!(memory.follow(&writer), values("maxmemory,9,hz,20"));
        assert_eq!(Vec::from_iter(&memory.edited), ["maxmemory"]);
    }
    memory.follow(&values("maxmemory,9,hz,20"));
    assert_eq!(memory.follow(&writer), writer, "the writer has agreed once");
}

#[test]
fn a_user_that_the_server_has_saved_stays_deleted_after_a_restart() {
    let without = Settings::parse("hz\n10", "").with_log();
    let with = Settings::parse("hz\n10", "user temporary on nopass +@all").with_log();
    let mut memory = Memory::default();
    memory.restart(without.clone());
    memory.effective = with.clone();
    memory.note_acl_file();
    memory.effective = memory.follow(&without);
    memory.restart(with);
    assert_eq!(memory.follow(&without), without);

    let statistics = "# Commandstats\r\n\
        cmdstat_get:calls=9,usec=4,rejected_calls=0,failed_calls=0\r\n\
        cmdstat_acl|load:calls=1,usec=3,rejected_calls=0,failed_calls=1\r\n\
        cmdstat_acl|save:calls=3,usec=7,rejected_calls=5,failed_calls=1\r\n";
    assert_eq!(count_acl_file_commands(statistics), 2);
}

#[test]
fn only_the_zeros_at_the_end_of_the_last_log_are_removed() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = Directory::open(scratch.path()).unwrap();
    let log = directory.join("log");
    fs::create_dir(&log).unwrap();
    let commands = b"*1\r\n$1\r\n\0\r\n";
    let torn = [&commands[..], &[0; 70_000]].concat();
    for name in ["a.manifest", "a.9.incr.aof", "a.10.incr.aof"] {
        fs::write(log.join(name), &torn).unwrap();
    }
    files::trim_log(&directory).unwrap();
    assert_eq!(fs::read(log.join("a.10.incr.aof")).unwrap(), commands);
    assert_eq!(fs::read(log.join("a.9.incr.aof")).unwrap(), torn);

    assert!(!files::is_first_rewrite(&directory).unwrap());
    fs::write(log.join("temp-a.incr"), "").unwrap();
    assert!(files::is_first_rewrite(&directory).unwrap());
    assert!(files::set_aside(&directory, "dump.rdb").unwrap());
    assert!(!files::has_log(&directory).unwrap());
    assert!(!files::set_aside(&directory, "dump.rdb").unwrap());
    assert!(
        directory
            .join("basic-agent-set-aside/log/a.manifest")
            .exists()
    );
}
