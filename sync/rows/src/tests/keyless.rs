//! Tables without a key, under a fenced writer.

use std::time::Duration;

use basic_database_types::Code;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::lab::{Node, Server, converge, pull};
use super::values::{all_types, prelude};
use crate::Resolution;
use crate::engine::{Dialect, joined};
use crate::replica::{Audit, Merge};
use crate::vector::Vector;

const LOG: &str = "CREATE TABLE log (line VARCHAR(9), n INT);
    INSERT INTO log VALUES ('a', 1), ('a', 1), ('b', NULL)";

#[track_caller]
fn assert_lines(nodes: &mut [Node], expected: &str) {
    converge(nodes);
    let last = nodes.last_mut().unwrap();
    let lines = last.query("SELECT CONCAT(line, '') FROM log ORDER BY 1");
    assert_eq!(lines, expected);
}

/// Fills `numbers` with 0 to 10^digits - 1.
fn numbers(digits: u32) -> String {
    let sum = joined(0..digits, " + ", |at| {
        format!("{} * d{at}.n", 10_u32.pow(at))
    });
    format!(
        "CREATE TABLE digits (n INT PRIMARY KEY); INSERT INTO digits VALUES {}; CREATE VIEW numbers AS SELECT {sum} AS n FROM {}",
        joined(0..10, ",", |n| format!("({n})")),
        joined(0..digits, ",", |at| format!("digits d{at}"))
    )
}

pub(super) fn rows_of_every_type_are_logged_and_deleted_exactly(server: &Server) {
    let mut types = all_types(server);
    types.extend(server.pick(
        &[
            ["timestamp null", "'0000-00-00'", "'2001-01-01'"],
            ["double", "-1.2345678901234567e-300", "0"],
            ["varchar(3)", "'a'", "'A '"],
        ][..],
        &[
            ["numeric", "1.0", "1.00"],
            ["citext", "'a'", "'A'"],
            ["xml", r#"'<?xml version="1.0"?><a/>'"#, "'<a/>'"],
        ],
        &[["text collate nocase", "'a'", "'A'"], ["", "1", "1.0"]],
    ));
    let each = |sql: &dyn Fn(usize, [&str; 3]) -> String| {
        joined(types.iter().enumerate(), ";", |(at, one)| sql(at, *one))
    };
    let create = each(&|at, [name, ..]| format!("CREATE TABLE t{at} (c {name}, n INT)"));
    let mut nodes = server.fenced(&format!("{} {create}", prelude(server)));
    assert_eq!(nodes[0].replica.problems(), []);
    nodes[0].sql(&each(&|at, [_, one, other]| {
        format!("INSERT INTO t{at} VALUES ({one}, 1), ({one}, 1), ({other}, 1), (NULL, NULL)")
    }));
    converge(&mut nodes[..2]);
    // A peer must delete the other value, although a collation may consider the two equal.
    nodes[0].sql(&each(&|at, [_, one, _]| {
        format!("DELETE FROM t{at}; INSERT INTO t{at} VALUES ({one}, 1), ({one}, 1)")
    }));
    converge(&mut nodes[..2]);
    nodes[0].sql(&each(&|at, _| format!("UPDATE t{at} SET n = 2")));
    converge(&mut nodes[..2]);
}

pub(super) fn large_values_and_bulk_changes_arrive(server: &Server) {
    let blob = server.pick("LONGBLOB", "TEXT", "BLOB");
    let mut nodes = server.fenced(&format!(
        "{}; CREATE TABLE files (body {blob}); CREATE TABLE t (n INT, m INT)",
        numbers(4)
    ));
    let value = server.pick("repeat('x', ", "repeat('x', ", "zeroblob(");
    for size in [3_000_000, 3_000_000, 20_000, 1] {
        nodes[0].sql(&format!("INSERT INTO files VALUES ({value}{size}))"));
    }
    for sql in [
        "INSERT INTO t SELECT n * (n % 3), 0 FROM numbers WHERE n < 4500",
        "UPDATE t SET m = 1 WHERE n <> 1; DELETE FROM files WHERE length(body) > 1",
    ] {
        nodes[0].sql(sql);
        converge(&mut nodes[..2]);
    }
    let sql = "SELECT COUNT(*), (SELECT COUNT(*) FROM files) FROM t WHERE m = 1";
    assert_eq!(nodes[1].query(sql), "4499,1");
}

/// A comparison would also capture the row that fired no trigger.
pub(super) fn a_write_does_not_compare_the_table(server: &Server) {
    let mut nodes = server.fenced(LOG);
    nodes[0].capture().unwrap();
    nodes[0].tamper("INSERT INTO log VALUES ('unseen', 0)");
    nodes[0].sql("INSERT INTO log VALUES ('a', 1), ('c', NULL)");
    if server.dialect != Dialect::Sqlite {
        nodes[0].sql("UPDATE log SET n = 2 WHERE line = 'a'");
    }
    nodes[0].capture().unwrap();
    pull(&mut nodes, 1, 0).unwrap();
    let lines = nodes[1].query("SELECT line FROM log ORDER BY 1");
    assert_eq!(lines, "a a a b c");
    if server.dialect == Dialect::Sqlite {
        for line in ["x", "y"] {
            nodes[0].sql(&format!(
                "REPLACE INTO log (rowid, line) VALUES (-1, '{line}')"
            ));
            converge(&mut nodes);
        }
        assert_eq!(nodes[1].query("SELECT line FROM log WHERE line > 'w'"), "y");
    }
}

pub(super) fn migrations_of_a_table_without_a_key_follow(server: &Server) {
    let mut nodes =
        server.fenced("CREATE TABLE other (id AUTO, n INT); INSERT INTO other VALUES (1, 1)");
    let truncate = server.pick("TRUNCATE log", "TRUNCATE log", "DELETE FROM log");
    let insert = |line| format!("INSERT INTO log (line) VALUES ('{line}')");
    for (sql, line, expected) in [
        (
            "CREATE TABLE log AS SELECT 'a' AS line, n FROM other",
            "a",
            "a a",
        ),
        ("ALTER TABLE log ADD m INT DEFAULT 7", "b", "a a b"),
        ("ALTER TABLE log DROP COLUMN n", "b", "a a b b"),
        ("ALTER TABLE log RENAME COLUMN m TO k", "c", "a a b b c"),
        ("CREATE INDEX by_k ON log (k)", "c", "a a b b c c"),
        (truncate, "d", "d"),
    ] {
        nodes[0].sql(&format!("{sql}; {}", insert(line)));
        assert_lines(&mut nodes, expected);
    }
    assert!(nodes[1].saved().contains(r#""line":"b""#));
    nodes[0].sql("ALTER TABLE log RENAME TO old; INSERT INTO old (line) VALUES ('d')");
    converge(&mut nodes);
    assert_eq!(nodes[2].query("SELECT line FROM old"), "d d");
    // Another node may finish a table that it has begun, but not change the writer's rows.
    nodes[1].sql(LOG);
    converge(&mut nodes);
    nodes[1].sql(server.pick(
        "DELETE FROM log WHERE n = 1; ALTER TABLE log ADD PRIMARY KEY (line)",
        "DELETE FROM log WHERE n = 1; ALTER TABLE log ADD PRIMARY KEY (line)",
        "DROP TABLE log; CREATE TABLE log (line TEXT PRIMARY KEY); INSERT INTO log VALUES ('b')",
    ));
    assert_lines(&mut nodes, "b");
    nodes[1].sql("ALTER TABLE old ADD x INT");
    assert_eq!(nodes[1].capture().unwrap_err().code, Code::SchemaChanged);
    nodes[1].replica.repair(true).unwrap();
    nodes[0].sql("DROP TABLE old");
    converge(&mut nodes);
    assert!(nodes[2].replica.catalog.table("old").is_none());
}

pub(super) fn an_existing_table_waits_for_the_fence(server: &Server) {
    let mut nodes = server.following(LOG);
    nodes[1].sql("INSERT INTO log VALUES ('local', 0)");
    assert!(!nodes[0].replica.starts_multisets());
    for node in &mut nodes {
        node.replica.policy.is_fenced = true;
        node.restart();
    }
    assert_lines(&mut nodes, "");
    let waiting = nodes[0].replica.waiting_multisets();
    nodes[0].replica.start_multisets(waiting).unwrap();
    assert_lines(&mut nodes, "a a b");
    assert!(nodes[1].saved().contains("local"));
    assert_eq!(nodes[1].replica.problems(), []);
    nodes[0].replica.policy.is_fenced = false;
    nodes[0].sql("DELETE FROM log WHERE line = 'b'");
    assert_lines(&mut nodes, "a a");
    assert!(
        nodes[0].replica.problems()[0]
            .message
            .contains("not fenced")
    );
}

pub(super) fn joins_dumps_repairs_and_restores_keep_duplicates(server: &Server) {
    let mut nodes = server.fenced(LOG);
    let backup = nodes[0].delta(&Vector::default());
    let mut fewer = server.node(&format!("{LOG}; DELETE FROM log WHERE line = 'b'"));
    let mut more = server.node(&format!("{LOG}; INSERT INTO log VALUES ('a', 1)"));
    let refusal = more.replica.join(nodes[0].delta(&Vector::default()), false);
    assert_eq!(refusal.unwrap_err().code, Code::DifferentRows);
    let copy = nodes[0].delta(&Vector::default());
    fewer.replica.join(copy, false).unwrap();
    assert_eq!(fewer.query("SELECT line FROM log ORDER BY 1"), "a a b");

    nodes[0].sql("INSERT INTO log VALUES ('a', 1), ('c', 1)");
    let dump = nodes[0].snapshot(&["log"]);
    nodes[0].capture().unwrap();
    nodes[0].sql("DELETE FROM log WHERE line = 'c'");
    nodes[1].load(&dump);
    assert_lines(&mut nodes, "a a a b");

    nodes[2].tamper("UPDATE log SET n = 2");
    let mut audit = Audit::default();
    nodes[2].replica.audit(&mut audit, Duration::MAX).unwrap();
    assert_eq!(audit.differences[0].table, "log");
    let scanned = nodes[2].replica.scan(Duration::from_secs(60));
    assert_eq!(scanned.unwrap_err().code, Code::Drift);
    nodes[2].replica.repair(true).unwrap();
    assert_lines(&mut nodes, "a a a b");

    nodes[0].sql("UPDATE log SET line = 'd' WHERE line = 'b'");
    nodes[0].replica.restore(backup, true).unwrap();
    assert_lines(&mut nodes, "a a b");
}

pub(super) fn a_deposed_writers_rows_merge_or_roll_back(server: &Server) {
    for (late, expected) in [
        ("INSERT INTO log VALUES ('c', 1)", "a a a b c"),
        ("INSERT INTO log VALUES ('a', 1), ('c', 1)", "a a a b"),
    ] {
        let mut nodes = server.fenced(LOG);
        nodes[1].sql(late);
        nodes[0].sql("INSERT INTO log VALUES ('a', 1)");
        nodes.iter_mut().for_each(|node| node.capture().unwrap());
        let delta = nodes[1].delta(&nodes[0].replica.head.vector.clone());
        nodes[0].replica.apply_as(delta, Merge::Arbitrate).unwrap();
        assert_lines(&mut nodes, expected);
    }
}

pub(super) fn orphans_without_a_key_are_withheld_and_restored(server: &Server) {
    let mut nodes = server.fenced(
        "CREATE TABLE a (id AUTO, n INT); INSERT INTO a VALUES (1, 0), (2, 0);
        CREATE TABLE log (line VARCHAR(9), p BIGINT, FOREIGN KEY (p) REFERENCES a (id))",
    );
    nodes[0].sql("DELETE FROM a WHERE id = 1");
    nodes[1].sql("INSERT INTO log VALUES ('a', 1), ('a', 1), ('b', 2)");
    assert_lines(&mut nodes, "b");
    for conflict in nodes[0].conflicts() {
        let changes = [("p".to_owned(), Some("2".to_owned()))];
        let resolution = Resolution::Restore(changes.into());
        nodes[0].replica.resolve(&conflict.id, resolution).unwrap();
    }
    assert_lines(&mut nodes, "a a b");
}

/// The writer moves between rounds. It never has to undo a row, so the others must end up with its table.
pub(super) fn random_changes_to_multisets_converge(server: &Server) {
    let mut nodes = server.fenced(
        "CREATE TABLE a (id BIGINT NOT NULL PRIMARY KEY);
        CREATE TABLE log (line VARCHAR(9), n INT);
        CREATE TABLE tags (line VARCHAR(9), n BIGINT, FOREIGN KEY (n) REFERENCES a (id) ON DELETE CASCADE ON UPDATE CASCADE);
        CREATE TABLE seats (line VARCHAR(9), n INT UNIQUE)",
    );
    for seed in 0..std::env::var("SQL_SEEDS").map_or(6, |seeds| seeds.parse().unwrap()) {
        println!("seed {seed}");
        let random = &mut StdRng::seed_from_u64(seed);
        let writer = random.random_range(0..3);
        for _ in 0..120 {
            let (to, from) = (random.random_range(0..3), random.random_range(0..3));
            match random.random_range(0..40) {
                0 => nodes[to].restart(),
                1..4 => nodes[writer].capture().unwrap(),
                // Without an inspection, as for most writes.
                4..6 => {
                    nodes[writer].replica.has_changes().unwrap();
                    if let Err(error) = nodes[writer].replica.capture() {
                        assert_eq!(error.code, Code::Busy, "{error}");
                    }
                }
                6..12 if to != from => pull(&mut nodes, to, from).unwrap(),
                // A constraint may refuse it.
                _ => drop(nodes[writer].try_sql(&statement(server, random))),
            }
        }
        let rows = |node: &mut Node| {
            ["log", "tags", "seats"].map(|table| {
                let rows = node.query(&format!("SELECT line, n FROM {table}"));
                let mut rows: Vec<_> = rows.split(' ').map(str::to_owned).collect();
                rows.sort();
                rows
            })
        };
        let expected = rows(&mut nodes[writer]);
        converge(&mut nodes);
        assert_eq!(rows(&mut nodes[(writer + 1) % 3]), expected, "seed {seed}");
        assert!(nodes[0].withheld().is_empty(), "seed {seed}");
    }
}

fn statement(server: &Server, random: &mut StdRng) -> String {
    let table = ["log", "tags", "seats"][random.random_range(0..3)];
    let line = ["'a'", "'A'", "'a '", "NULL"][random.random_range(0..4)];
    let [n, m] = [(); 2].map(|()| ["1", "2", "3", "NULL"][random.random_range(0..4)]);
    let replace = server.pick("REPLACE", "INSERT", "REPLACE");
    match random.random_range(0..13) {
        0..3 => format!("INSERT INTO {table} VALUES ({line}, {n}), ({line}, {m})"),
        3 => format!("{replace} INTO {table} VALUES ({line}, {n})"),
        4 => format!("UPDATE {table} SET line = {line} WHERE n = {n}"),
        5 => format!("UPDATE {table} SET n = {n} WHERE line = {line}"),
        6 => format!("DELETE FROM {table} WHERE n = {n} OR line = {line}"),
        7 => server.pick(
            format!("DELETE FROM {table} LIMIT 1"),
            format!("DELETE FROM {table} WHERE ctid = (SELECT min(ctid) FROM {table})"),
            format!("REPLACE INTO {table} (rowid, line) VALUES (1, {line})"),
        ),
        8 => format!("DELETE FROM a WHERE id = {n}"),
        9 => format!("UPDATE a SET id = {m} WHERE id = {n}"),
        10 if server.dialect == Dialect::Sqlite => "VACUUM".to_owned(),
        _ => format!("INSERT INTO a VALUES ({n})"),
    }
}
