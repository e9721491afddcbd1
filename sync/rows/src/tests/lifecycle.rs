//! Joining, drift, backups, garbage collection and uninstalling.

use std::io::{Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use basic_database_types::Code;

use super::lab::{Server, converge, pull};
use super::schemas::BLOG;
use crate::engine::Dialect;
use crate::replica::Delta;
use crate::vector::Vector;

pub(super) fn only_equal_rows_join_without_adopt(server: &Server) {
    let mut first = server.node(&format!("{BLOG}; INSERT INTO users (name) VALUES ('cy')"));
    first.replica.found(0).unwrap();
    let mut equal = server.node(BLOG);
    equal
        .replica
        .join(first.delta(&Vector::default()), false)
        .unwrap();
    let mut other = server.node(&format!(
        "{BLOG}; UPDATE users SET name = 'precious' WHERE id = 2"
    ));
    assert_eq!(
        other
            .replica
            .join(first.delta(&Vector::default()), false)
            .unwrap_err()
            .code,
        Code::DifferentRows
    );
    assert!(!crate::plan(other.config.clone(), false).unwrap().installed);
    let saved = other
        .replica
        .join(first.delta(&Vector::default()), true)
        .unwrap()
        .saved
        .unwrap();
    assert!(
        std::fs::read_to_string(&saved)
            .unwrap()
            .contains("precious")
    );
    assert_eq!(
        saved.metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );
    converge(&mut [first, equal, other]);
}

pub(super) fn a_new_source_removes_what_only_the_old_lineage_had(server: &Server) {
    let [_, mut old, _] = server.cluster(&format!(
        "{BLOG}; CREATE TABLE later (id AUTO, n INT); CREATE VIEW v AS SELECT n FROM later"
    ));
    let mut source = server.node(BLOG);
    source.replica.found(1).unwrap();
    old.replica
        .join(source.delta(&Vector::default()), false)
        .unwrap();
    let mut nodes = [source, old];
    converge(&mut nodes);
    let catalog = &nodes[0].replica.catalog;
    assert_eq!((catalog.tables.len(), catalog.objects.len()), (2, 0));
}

pub(super) fn drift_pauses_and_is_repaired(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    for sql in [
        "UPDATE users SET low = 5",
        "DELETE FROM posts",
        "INSERT INTO posts VALUES (7, 1)",
    ] {
        nodes[1].tamper(sql);
        assert_eq!(
            (0..2)
                .try_for_each(|_| nodes[1].replica.scan(Duration::from_secs(60)))
                .unwrap_err()
                .code,
            Code::Drift
        );
        nodes[1].restart();
        assert_eq!(nodes[1].capture().unwrap_err().code, Code::Drift);
        nodes[1].replica.repair(true).unwrap();
        converge(&mut nodes);
    }
    assert_eq!(
        nodes[1].query("SELECT MAX(low), COUNT(*) FROM users JOIN posts ON user_id = users.id"),
        "0,2"
    );
    // SQLite has no TRUNCATE.
    if server.dialect != Dialect::Sqlite {
        nodes[0].capture().unwrap();
        nodes[0].sql("TRUNCATE posts; INSERT INTO posts VALUES (1, 2)");
        assert_eq!(nodes[0].replica.capture().unwrap_err().code, Code::Busy);
        assert_eq!(nodes[0].capture().unwrap_err().code, Code::Drift);
        nodes[0].replica.accept().unwrap();
        converge(&mut nodes);
        assert_eq!(nodes[2].query("SELECT id, user_id FROM posts"), "1,2");
    }
}

pub(super) fn a_backup_restores_as_new_writes(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    let [keeping, deleting, elsewhere] = [(); 3].map(|()| nodes[0].delta(&Vector::default()));
    let mut cut = nodes[0].export(&Vector::default());
    let length = cut.seek(SeekFrom::End(-4)).unwrap();
    cut.set_len(length).unwrap();
    nodes[0].sql("DELETE FROM users WHERE id = 1; UPDATE users SET name = 'ann'; INSERT INTO users (name) VALUES ('cy')");
    for (backup, delete_newer, names) in [
        (Delta::open(cut, server.dialect).unwrap(), true, "ann cy"),
        (keeping, false, "ann bob cy"),
        (deleting, true, "ann bob"),
    ] {
        assert_eq!(
            nodes[0].replica.restore(backup, delete_newer).is_err(),
            names == "ann cy"
        );
        converge(&mut nodes);
        assert_eq!(nodes[2].query("SELECT name FROM users ORDER BY id"), names);
    }
    let mut empty = server.cluster("");
    empty[0].replica.restore(elsewhere, false).unwrap();
    converge(&mut empty);
    assert_eq!(empty[1].query("SELECT COUNT(*) FROM posts"), "2");
}

pub(super) fn collected_tombstones_block_an_outdated_replica(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    nodes[0].sql("DELETE FROM posts");
    converge(&mut nodes[..2]);
    for (peer, records) in [(2, "4"), (2, "4"), (1, "2")] {
        let others = vec![nodes[peer].replica.head.vector.clone()];
        nodes[0]
            .replica
            .collect_garbage(Some(others), None)
            .unwrap();
        assert_eq!(
            nodes[0].query(&format!(
                "SELECT COUNT(*) FROM {}",
                server.dialect.own("shadow")
            )),
            records
        );
    }
    assert_eq!(
        pull(&mut nodes, 2, 0).unwrap_err().code,
        Code::DifferentRows
    );
    assert_eq!(pull(&mut nodes, 0, 2).unwrap_err().code, Code::Peer);
}

pub(super) fn uninstall_leaves_the_schema_as_it_was(server: &Server) {
    let mut node = server.node(BLOG);
    node.replica.read_catalog().unwrap();
    let before = format!("{:?}", node.replica.catalog);
    node.replica.found(0).unwrap();
    assert_eq!(
        node.replica.keep_ids_apart(Some(5)).unwrap().0,
        server.pick(true, true, false)
    );
    super::lab::app(&node.config)("INSERT INTO users (name) VALUES ('cy'), ('di')").unwrap();
    node.replica.uninstall().unwrap();
    assert_eq!(
        node.query("SELECT id FROM users WHERE id > 2 ORDER BY 1"),
        server.pick("5 21", "5 21", "3 4")
    );
    node.replica.read_catalog().unwrap();
    assert_eq!(format!("{:?}", node.replica.catalog), before);
    assert!(!crate::plan(node.config.clone(), false).unwrap().installed);
}

pub(super) fn a_dropped_outbox_is_replaced(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    nodes[1].sql(&format!("DROP TABLE {}", server.dialect.own("outbox")));
    assert_eq!(nodes[1].capture().unwrap_err().code, Code::Connection);
    nodes[1].restart();
    nodes[1].replica.claim().unwrap();
    nodes[1].replica.remove_remnants().unwrap();
    super::lab::app(&nodes[1].config)("UPDATE users SET low = 0").unwrap();
    let copy = nodes[0].delta(&Vector::default());
    nodes[1].replica.join(copy, false).unwrap();
    converge(&mut nodes);
}
