//! Seeded random SQL on three replicas, with partitions, delayed deltas and restarts.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::lab::{Node, Server, converge};
use crate::Resolution;

/// `mark` identifies a row whatever becomes of its key.
const SCHEMA: &str = "
    CREATE TABLE a (id AUTO, mark INT, u INT UNIQUE, p BIGINT, x INT, y INT, CHECK (x + y < 12), FOREIGN KEY (p) REFERENCES a (id) ON DELETE SET NULL);
    CREATE TABLE b (id AUTO, mark INT, u INT, p BIGINT, x INT, y INT, UNIQUE (p, u), FOREIGN KEY (p) REFERENCES a (id) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE c (id BIGINT PRIMARY KEY, mark INT, u INT UNIQUE, p BIGINT, x INT, y INT, FOREIGN KEY (p) REFERENCES b (id) ON DELETE CASCADE)";
const TABLES: [(&str, &str); 3] = [("a", "a"), ("b", "a"), ("c", "b")];

pub(super) fn random_sql_with_partitions_converges(server: &Server) {
    let seeds =
        std::env::var("SQL_SEEDS").map_or(server.pick(6, 6, 20), |seeds| seeds.parse().unwrap());
    let (mut nodes, mut reasons) = (server.cluster(SCHEMA), BTreeSet::new());
    for seed in 0..seeds {
        println!("seed {seed}");
        let expected = run(&mut nodes, &mut StdRng::seed_from_u64(seed));
        converge(&mut nodes);
        let node = &mut nodes[0];
        let mut found = marks(node);
        for conflict in node.conflicts() {
            found.insert(
                node.replica.conflict(&conflict.id).unwrap().row.unwrap()["mark"].to_string(),
            );
            node.replica
                .resolve(&conflict.id, Resolution::Discard)
                .unwrap();
            reasons.insert(conflict.reason);
        }
        assert_eq!(
            &expected - &found,
            BTreeSet::new(),
            "rows are lost with seed {seed}"
        );
        for (child, parent) in TABLES {
            assert_eq!(node.query(&format!("SELECT id FROM {child} WHERE p IS NOT NULL AND p NOT IN (SELECT id FROM {parent})")), "");
        }
        node.sql("DELETE FROM c; DELETE FROM b; DELETE FROM a");
        converge(&mut nodes);
    }
    assert!(
        ["id-collision", "orphan", "unique"]
            .iter()
            .all(|reason| reasons.contains(*reason)),
        "{reasons:?}"
    );
}

/// Returns the rows that were inserted and that no statement deleted.
fn run(nodes: &mut [Node], random: &mut StdRng) -> BTreeSet<String> {
    let (mut expected, mut isolated, mut delayed) = (BTreeSet::new(), 3, [None, None, None]);
    for step in 0..400 {
        let (at, from) = (random.random_range(0..3), random.random_range(0..3));
        match random.random_range(0..100) {
            0..2 => isolated = random.random_range(0..5),
            2 => nodes[at].restart(),
            3 => nodes[at]
                .capture()
                .and_then(|_| nodes[at].replica.scan(Duration::from_secs(60)))
                .unwrap(),
            4..20 => drop(nodes[at].replica.capture().unwrap()),
            20..45 => match delayed[at].take() {
                Some(delta) => nodes[at].replica.apply(delta).unwrap(),
                None if at == from || [at, from].contains(&isolated) => {}
                None => {
                    delayed[at] = Some(nodes[from].delta(&nodes[at].replica.head.vector.clone()));
                }
            },
            _ => {
                let node = &mut nodes[at];
                let (before, sql) = (marks(node), statement(node, random, step));
                // The database refuses many of them, as it would the application's.
                if node.try_sql(&sql).is_ok() {
                    let after = marks(node);
                    expected = &(&expected | &(&after - &before)) - &(&before - &after);
                }
            }
        }
    }
    expected
}

fn statement(node: &mut Node, random: &mut StdRng, mark: u32) -> String {
    let (table, parent) = TABLES[random.random_range(0..3)];
    let [old, p] = [table, parent].map(|table| {
        let ids = node.query(&format!("SELECT id FROM {table} ORDER BY 1")) + " NULL";
        let ids: Vec<_> = ids.split_whitespace().collect();
        ids[random.random_range(0..ids.len())].to_owned()
    });
    let [id, u, n] = [60, 25, 10].map(|limit| random.random_range(1..limit));
    match random.random_range(0..12) {
        0..5 => format!("INSERT INTO {table} VALUES ({id}, {mark}, {u}, {p}, 0, 0)"),
        5 => format!("UPDATE {table} SET u = {u} WHERE id = {old}"),
        6 => format!("UPDATE {table} SET p = {p} WHERE id = {old}"),
        7 => format!("UPDATE {table} SET x = {n} WHERE id <= {old}"),
        8 => format!("UPDATE {table} SET y = {n} WHERE id = {old}"),
        9 => format!("UPDATE {table} SET id = {id} WHERE id = {old}"),
        _ => format!("DELETE FROM {table} WHERE id = {old}"),
    }
}

fn marks(node: &mut Node) -> BTreeSet<String> {
    node.query("SELECT mark FROM a UNION SELECT mark FROM b UNION SELECT mark FROM c")
        .split_whitespace()
        .map(str::to_owned)
        .collect()
}
