//! Changes that fire no ordinary trigger. None of them may depend on the background scan.

use basic_database_types::Code;

use super::lab::{Server, converge};

pub(super) fn the_replica_role_is_captured(server: &Server) {
    let mut nodes = server.cluster("CREATE TABLE t (id AUTO, n INT); INSERT INTO t VALUES (1, 0)");
    let table = nodes[0].replica.catalog.tables["t"].table.clone();
    // An installation by an older agent lacks the trigger, and a tool may change its mode.
    let older = server
        .dialect
        .drop_trigger(&table, &table.trigger("replica"));
    for sql in ["SELECT", &older, "ALTER TABLE t ENABLE TRIGGER ALL"] {
        nodes[0].sql(sql);
        converge(&mut nodes);
        nodes[0].sql("SET session_replication_role = replica; UPDATE t SET n = n + 1; RESET session_replication_role");
        converge(&mut nodes);
    }
    assert_eq!(nodes[2].query("SELECT n FROM t"), "3");
    assert!(!nodes[2].replica.has_changes().unwrap());
}

pub(super) fn statements_that_bypass_triggers_pause(server: &Server) {
    let (schema, changes): (_, &[_]) = server.pick(
        (
            "CREATE TABLE t (id AUTO, n INT) PARTITION BY RANGE (id) (PARTITION a VALUES LESS THAN (2), PARTITION b VALUES LESS THAN (3), PARTITION c VALUES LESS THAN MAXVALUE);
            CREATE TABLE `é-梁` (id AUTO, n INT); INSERT INTO `é-梁` VALUES (1, 1)",
            &["ALTER TABLE t TRUNCATE PARTITION a", "ALTER TABLE t DROP PARTITION b", "TRUNCATE `é-梁`"][..],
        ),
        (
            "CREATE TYPE state AS ENUM ('a', 'b'); CREATE TABLE t (id AUTO, n INT, s state DEFAULT 'a')",
            &[
                "ALTER TABLE t DISABLE TRIGGER ALL; UPDATE t SET n = 5; ALTER TABLE t ENABLE TRIGGER ALL",
                "ALTER TABLE t DROP n; ALTER TABLE t ADD n INT",
                "ALTER TYPE state RENAME VALUE 'a' TO 'c'",
            ][..],
        ),
        ("", &[][..]),
    );

    let mut node = server.node(&format!(
        "{schema}; INSERT INTO t (id, n) VALUES (1, 1), (2, 2)"
    ));
    node.replica.found(0).unwrap();
    for sql in changes {
        node.capture().unwrap();
        node.sql(sql);
        let code = node.capture().expect_err(sql).code;
        assert!(matches!(code, Code::Drift | Code::SchemaChanged), "{sql}");
        node.replica.accept().unwrap();
    }
}

pub(super) fn a_cascade_from_an_excluded_table_is_captured_or_named(server: &Server) {
    let mut node = server.node(
        "CREATE TABLE cache_keys (id AUTO, n INT);
        CREATE TABLE t (id AUTO, k BIGINT, FOREIGN KEY (k) REFERENCES cache_keys (id) ON DELETE CASCADE);
        INSERT INTO cache_keys VALUES (1, 1); INSERT INTO t VALUES (1, 1)",
    );
    node.replica.found(0).unwrap();
    node.sql("DELETE FROM cache_keys");
    let is_named = |problem: &basic_database_types::Error| {
        problem.message.contains("cascades from cache_keys")
    };
    assert_ne!(
        node.replica.has_changes().unwrap(),
        node.replica.problems().iter().any(is_named)
    );
}
