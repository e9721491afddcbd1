//! Concurrent writes.

use basic_database_types::Code;

use super::lab::{Server, converge};
use super::schemas::BLOG;
use crate::Resolution;

fn restore(changes: &[(&str, &str)]) -> Resolution {
    Resolution::Restore(
        changes
            .iter()
            .map(|(column, value)| ((*column).to_owned(), Some((*value).to_owned())))
            .collect(),
    )
}

/// SQLite dates changes to the millisecond.
fn let_the_clock_advance() {
    std::thread::sleep(std::time::Duration::from_millis(3));
}

pub(super) fn columns_merge_and_deletes_win(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    nodes[2].sql("UPDATE users SET low = 1, high = 5; DELETE FROM users WHERE id = 2");
    let_the_clock_advance();
    nodes[0].sql("UPDATE users SET high = 7; INSERT INTO posts VALUES (9, 2)");
    converge(&mut nodes);
    assert_eq!(nodes[1].query("SELECT id, low, high FROM users"), "1,1,7");
    assert_eq!(nodes[1].withheld(), ["posts 9 orphan"]);
}

pub(super) fn the_younger_claim_is_withheld_with_its_children(server: &Server) {
    let folded = "; CREATE UNIQUE INDEX folded ON users (lower(name)) WHERE low = 0";
    let mut nodes = server.cluster(&format!("{BLOG}{}", server.pick("", folded, folded)));
    nodes[1].sql("INSERT INTO users (id, name) VALUES (20, 'Cy')");
    let_the_clock_advance();
    nodes[0]
        .sql("INSERT INTO users (id, name) VALUES (10, 'cY'); INSERT INTO posts VALUES (10, 10)");
    converge(&mut nodes);
    assert_eq!(nodes[0].withheld(), ["posts 10 orphan", "users 10 unique"]);
    let ids: Vec<_> = nodes[0]
        .conflicts()
        .into_iter()
        .map(|conflict| conflict.id)
        .collect();
    let replica = &mut nodes[2].replica;
    assert_eq!(
        replica.conflict(&ids[1]).unwrap().row.unwrap()["name"],
        "cY"
    );
    for id in &ids {
        assert_eq!(
            replica.resolve(id, restore(&[])).unwrap_err().code,
            Code::Constraint
        );
    }
    replica
        .resolve(&ids[1], restore(&[("name", "cy2")]))
        .unwrap();
    replica.resolve(&ids[0], restore(&[])).unwrap();
    converge(&mut nodes);
    assert_eq!(
        nodes[0]
            .query("SELECT name FROM users JOIN posts ON user_id = users.id WHERE posts.id = 10"),
        "cy2"
    );
    assert_eq!(nodes[0].replica.count_conflicts(), Ok(0));
}

pub(super) fn colliding_ids_withhold_both_rows(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    nodes[0].sql("INSERT INTO users (name) VALUES ('cy'); INSERT INTO posts VALUES (10, 3)");
    nodes[1].sql("INSERT INTO users (name) VALUES ('di')");
    converge(&mut nodes);
    assert_eq!(
        nodes[2].withheld(),
        [
            "posts 10 orphan",
            "users 3 id-collision",
            "users 3 id-collision"
        ]
    );
    nodes[2].replica.avoid_withheld_ids().unwrap();
    nodes[2].sql("INSERT INTO users (name) VALUES ('ed')");
    let conflicts = nodes[0].conflicts();
    assert!(
        nodes[0]
            .replica
            .resolve(&conflicts[1].id, restore(&[]))
            .is_err()
    );
    nodes[0]
        .replica
        .resolve(&conflicts[1].id, restore(&[("id", "50")]))
        .unwrap();
    nodes[0]
        .replica
        .resolve(&conflicts[2].id, Resolution::Discard)
        .unwrap();
    converge(&mut nodes);
    assert_eq!(
        nodes[1].query("SELECT id FROM users ORDER BY 1"),
        "1 2 4 50"
    );
}

pub(super) fn a_merged_row_that_fails_a_check_is_withheld(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    nodes[0].sql("UPDATE users SET low = 6");
    nodes[1].sql("UPDATE users SET high = 3 WHERE id = 1");
    converge(&mut nodes);
    assert_eq!(
        nodes[2].withheld(),
        ["posts 1 orphan", "users 1 constraint"]
    );
}

pub(super) fn one_writer_never_conflicts(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    let replace = "REPLACE INTO users (id, name) VALUES (7, 'ann')";
    for sql in [
        "UPDATE users SET name = NULL; UPDATE users SET name = CASE id WHEN 1 THEN 'bob' ELSE 'ann' END",
        "UPDATE users SET id = 5 WHERE id = 2",
        "DELETE FROM users WHERE id = 1; INSERT INTO users (id, name) VALUES (1, 'bob')",
        server.pick(replace, "DELETE FROM posts", replace),
        server.pick(
            "SET foreign_key_checks = 0",
            "INSERT INTO users (id) VALUES (99)",
            "PRAGMA foreign_keys = OFF",
        ),
        "INSERT INTO posts VALUES (8, 99)",
    ] {
        nodes[0].sql(sql);
        converge(&mut nodes);
    }
    assert_eq!(nodes[2].query("SELECT id FROM posts"), "8");
    assert!(nodes[2].withheld().is_empty());
}
