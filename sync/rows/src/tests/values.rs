//! Values, keys and transactions arrive as they were written.

use super::lab::{Server, app, converge};
use crate::engine::{Dialect, joined};

/// A type and two values.
const MYSQL: &[[&str; 3]] = &[
    ["tinyint(1)", "-128", "1"],
    ["int(5) zerofill", "7", "4294967295"],
    ["bigint", "-9223372036854775808", "9223372036854775807"],
    [
        "bigint unsigned",
        "18446744073709551615",
        "18446744073709551614",
    ],
    [
        "decimal(40,10)",
        "123456789012345678901234567890.0000000001",
        "123456789012345678901234567890.0000000002",
    ],
    ["bit(64)", "0xffffffffffffffff", "b'101'"],
    ["char(5)", "''", "' a'"],
    ["varchar(30)", r"'梁😀''\\\0 '", "'Bób '"],
    ["varchar(9) character set latin1", "'é€'", "'ÿ'"],
    ["varchar(9) character set gbk", "'梁鑫'", "'a'"],
    [
        "varchar(9) character set cp1251 collate cp1251_bin",
        "x'd098'",
        "x'd03f'",
    ],
    ["varchar(9) character set cp932", "x'ed40'", "x'8790'"],
    ["binary(4)", "0x00ff", "0xc328"],
    ["varbinary(9)", "''", "0xfffe00"],
    ["date", "'0000-00-00'", "'9999-12-31'"],
    ["time(6)", "'-838:59:58.999999'", "'00:00:00'"],
    [
        "datetime(6)",
        "'1000-01-01 00:00:00.000001'",
        "'2024-02-29 23:59:59'",
    ],
    ["timestamp(3)", "'2038-01-19 03:14:07.999'", "'2001-01-01'"],
    ["year", "0", "2155"],
    ["enum('z','a,b','it''s')", "'it''s'", "'z'"],
    ["set('a','b')", "'a,b'", "''"],
];
const MYSQL_NOT_KEYS: &[[&str; 3]] = &[
    ["float", "1.2345678", "3.4e38"],
    ["float(7,3)", "1234.567", "0.1"],
    ["double", "0.1e0 + 0.2e0", "2.2250738585072014e-308"],
    [
        "json",
        r#"'{"b": null, "a": [1.0, 9007199254740993, "梁"]}'"#,
        "'null'",
    ],
    ["longtext", "repeat('é', 70000)", "''"],
    ["blob", "0x00ff27", "''"],
];
const MARIADB: &[[&str; 3]] = &[
    ["uuid", "'123e4567-e89b-12d3-a456-426655440000'", "uuid()"],
    ["inet6", "'::1'", "'2001:db8::'"],
];
const POSTGRES: &[[&str; 3]] = &[
    ["boolean", "true", "false"],
    ["smallint", "-32768", "0"],
    ["bigint", "9223372036854775807", "-1"],
    ["numeric", "'NaN'", "123456789012345678901234567890.000"],
    ["real", "1.2345678", "'-Infinity'"],
    ["float8", "0.1::float8 + 0.2", "'-0'"],
    ["money", "12.34", "-1"],
    ["char(5)", "''", "' a'"],
    ["varchar(30) collate \"C\"", r"'梁😀''\ '", "'$1'"],
    ["bytea", r"'\x00ff'", "''"],
    ["uuid", "gen_random_uuid()", "gen_random_uuid()"],
    ["date", "'0044-03-15 BC'", "'infinity'"],
    ["timetz", "'24:00+05:30'", "'01:02:03.000004'"],
    ["timestamp", "'2024-02-01 01:02:03.000004'", "'-infinity'"],
    ["timestamptz", "'2024-02-01 01:02:03.000004'", "now()"],
    ["interval", "'1 year -2 days 3 us'", "'0'"],
    ["jsonb", r#"'{"a": null, "n": 1.10}'"#, "'null'"],
    ["inet", "'10.0.0.1'", "'2001:db8::/64'"],
    ["bit(3)", "'101'", "'000'"],
    ["text[]", r#"'{{a,NULL},{"b,c",""}}'"#, "'[0:1]={a,b}'"],
    ["tstzrange", "'[2020-01-02,)'", "'empty'"],
    ["mood", "'it''s'", "'z'"],
    ["citext", "'Bob'", "'al'"],
];
const POSTGRES_NOT_KEYS: &[[&str; 3]] = &[
    ["json", r#"'{"b":1,  "b":2}'"#, "'[]'"],
    ["xml", "'<a>b</a>'", "''"],
    ["point", "'(0.1,2)'", "'(0,0)'"],
    ["tsvector", "'a:1 b'", "''"],
    ["mood[]", "'{z}'", "'{}'"],
];
const SQLITE: &[[&str; 3]] = &[
    ["integer", "-9223372036854775808", "7"],
    ["real", "0.1 + 0.2", "9e999"],
    [
        "text collate nocase",
        "'梁😀''' || char(0) || 'x'",
        "cast(x'c328' as text)",
    ],
    ["blob", "x''", "x'00ff'"],
    ["decimal(10, 2)", "1.5", "'text'"],
    ["", "1", "'1'"],
];

pub(super) fn prelude(server: &Server) -> &'static str {
    server.pick(
        "",
        "CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('z', 'it''s');",
        "",
    )
}

fn key_types(server: &Server) -> Vec<[&'static str; 3]> {
    [
        server.pick(MYSQL, POSTGRES, SQLITE),
        if server.is_mariadb() { MARIADB } else { &[] },
    ]
    .concat()
}

pub(super) fn all_types(server: &Server) -> Vec<[&'static str; 3]> {
    [
        &key_types(server)[..],
        server.pick(MYSQL_NOT_KEYS, POSTGRES_NOT_KEYS, &[]),
    ]
    .concat()
}

pub(super) fn every_ordinary_type_arrives_exactly(server: &Server) {
    let types = all_types(server);
    let columns = |infix, at: usize| {
        joined(types.iter().enumerate(), ", ", |(n, one)| {
            format!("c{n} {infix} {}", one[at])
        })
    };
    let mut nodes = server.cluster(&format!(
        "{} CREATE TABLE t (id AUTO, n INT, twice INT GENERATED ALWAYS AS (n * 2) STORED, {});
        INSERT INTO t (id, n) VALUES (0, 0), (1, 1), (2, 2); UPDATE t SET {} WHERE id = 0",
        prelude(server),
        columns("", 0),
        columns("=", 1)
    ));
    assert_eq!(nodes[0].replica.problems(), []);
    nodes[1].sql(&format!(
        "UPDATE t SET {} WHERE id = 0; UPDATE t SET n = 5, {} WHERE id = 1",
        columns("=", 2),
        columns("=", 1)
    ));
    converge(&mut nodes);
    assert_eq!(
        nodes[2].query("SELECT id, twice FROM t ORDER BY 1"),
        "0,0 1,10 2,4"
    );
}

pub(super) fn keys_of_any_type_and_odd_names_work(server: &Server) {
    let types = key_types(server);
    let each = |sql: &str| {
        joined(types.iter().enumerate(), ";", |(n, [kind, a, b])| {
            let sql = sql
                .replace("THE", &format!(r#""or`d""er' :x ?梁{n}""#))
                .replace("KEY_", r#""sel`e""ct'; --""#);
            sql.replace("TYPE", kind)
                .replace("ONE", a)
                .replace("TWO", b)
        })
    };
    let create = each("CREATE TABLE THE (KEY_ TYPE NOT NULL UNIQUE, \"from\" INT)");
    let mut nodes = server.cluster(&format!("{}{create}", prelude(server)));
    assert_eq!(nodes[2].replica.catalog.replicable().count(), types.len());
    for sql in [
        "INSERT INTO THE VALUES (ONE, 1)",
        "UPDATE THE SET KEY_ = TWO",
        "INSERT INTO THE VALUES (ONE, 2); UPDATE THE SET \"from\" = 3",
        "DELETE FROM THE",
    ] {
        nodes[0].sql(&each(sql));
        converge(&mut nodes);
    }
}

pub(super) fn large_values_and_transactions_arrive(server: &Server) {
    let rows = joined(0..1300, ",", |n| format!("({}, 'k{n}', {n})", n % 3));
    let mut nodes = server.cluster(&format!(
        "CREATE TABLE files (id AUTO, body {}); CREATE TABLE t (a INT, b VARCHAR(9), n INT UNIQUE, PRIMARY KEY (a, b)); INSERT INTO t VALUES {rows}",
        server.pick("LONGBLOB", "TEXT", "BLOB")
    ));
    nodes[0].sql("UPDATE t SET n = -n - 1; UPDATE t SET n = n + 1300");
    for size in [50_000_000, 1, 2_000_000] {
        let value = server.pick("repeat('x', ", "repeat('x', ", "zeroblob(");
        nodes[0].sql(&format!("INSERT INTO files (body) VALUES ({value}{size}))"));
    }
    converge(&mut nodes[..2]);
    assert_eq!(
        nodes[1].query("SELECT MAX(length(body)), (SELECT COUNT(*) FROM t) FROM files"),
        "50000000,1300"
    );
}

pub(super) fn unsupported_tables_are_named(server: &Server) {
    let (sql, cause) = server.pick(
        ("CREATE TABLE odd (id AUTO, g GEOMETRY); CREATE TABLE old (id AUTO, n INT) ENGINE=MyISAM", "column g has the unsupported type geometry|table old: not replicated: it is not transactional"),
        ("CREATE TABLE odd (id AUTO, g oid)", "column g has the unsupported type oid"),
        ("CREATE VIRTUAL TABLE odd USING fts5(a)", "virtual tables"),
    );
    let mut nodes = server.cluster(&format!(
        "CREATE TABLE keyless (a INT UNIQUE); INSERT INTO keyless VALUES (1); {sql}"
    ));
    let problems = joined(nodes[0].replica.problems(), "|", |problem| problem.message);
    assert!(
        problems.starts_with("table keyless: not replicated: it has no primary key"),
        "{problems}"
    );
    assert!(
        problems.contains(&format!("table odd: not replicated: {cause}")),
        "{problems}"
    );
    assert_eq!(nodes[2].query("SELECT COUNT(*) FROM keyless"), "0");
    nodes[0].sql(
        "DROP TABLE keyless; CREATE TABLE keyless (a INT PRIMARY KEY); INSERT INTO keyless VALUES (2)");
    converge(&mut nodes);
    assert_eq!(nodes[2].query("SELECT a FROM keyless"), "2");
}

pub(super) fn an_open_transaction_is_neither_seen_nor_lost(server: &Server) {
    let mut nodes = server.cluster("CREATE TABLE t (id AUTO, n INT)");
    let mut slow = app(&nodes[0].config);
    slow("BEGIN; INSERT INTO t VALUES (1, 1)").unwrap();
    assert!(!nodes[0].replica.has_changes().unwrap());
    // SQLite has one writer at a time.
    if server.dialect != Dialect::Sqlite {
        nodes[0].sql("INSERT INTO t VALUES (2, 2), (3, 3), (4, 4)");
        converge(&mut nodes);
    }
    slow("COMMIT").unwrap();
    converge(&mut nodes);
    assert_eq!(nodes[1].query("SELECT MIN(id) FROM t"), "1");
}

pub(super) fn legacy_bytes_wait_for_the_upgrade_of_the_head(server: &Server) {
    let mut nodes = server.cluster("CREATE TABLE t (id AUTO, v VARCHAR(9) CHARACTER SET cp1251)");
    nodes[0]
        .sql("UPDATE _basic_agent_state SET content = REPLACE(content, 'is_upgraded', 'unknown')");
    nodes[0].restart();
    nodes[0].sql("INSERT INTO t VALUES (1, x'd098')");
    for expected in ["D03F", "D098"] {
        nodes[0].capture().unwrap();
        nodes[0]
            .replica
            .scan(std::time::Duration::from_secs(60))
            .unwrap();
        super::lab::pull(&mut nodes, 1, 0).unwrap();
        assert_eq!(nodes[1].query("SELECT HEX(v) FROM t"), expected);
        nodes[0].replica.note_upgraded().unwrap();
    }
    converge(&mut nodes);
}

pub(super) fn an_enums_error_value_differs_from_its_empty_label(server: &Server) {
    let mut nodes = server.cluster("CREATE TABLE t (id BIGINT PRIMARY KEY, e ENUM('a', ''))");
    nodes[0].sql("INSERT IGNORE INTO t VALUES (1, ''), (2, 'invalid'), (3, 'a'), (4, NULL)");
    let positions = "SELECT id, COALESCE(e + 0, 9) FROM t ORDER BY 1";
    converge(&mut nodes);
    assert_eq!(nodes[1].query(positions), "1,2 2,0 3,1 4,9");
    nodes[0]
        .sql("UPDATE IGNORE t SET e = 'invalid' WHERE id = 1; UPDATE t SET e = '' WHERE id = 2");
    converge(&mut nodes);
    assert_eq!(nodes[2].query(positions), "1,0 2,2 3,1 4,9");
}
