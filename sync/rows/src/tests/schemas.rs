//! Real schemas, and changes to them.

use basic_database_types::Code;

use super::lab::{Server, converge, pull};
use crate::engine::{Dialect, joined};

pub(super) const BLOG: &str = "
    CREATE TABLE users (id AUTO, name VARCHAR(30) UNIQUE, low INT DEFAULT 0, high INT DEFAULT 9, /* a, comment) */ CHECK (low <= high));
    CREATE TABLE posts (id AUTO, user_id BIGINT, FOREIGN KEY (user_id) REFERENCES users (id) ON DELETE CASCADE ON UPDATE CASCADE);
    INSERT INTO users (name) VALUES ('ann'), ('bob'); INSERT INTO posts (user_id) VALUES (1), (2)";

/// Like Basic Server's: 20 tables, three unique keys on users, 20 cascading and 3 SET NULL foreign keys.
pub(super) fn a_job_platform_replicates_with_its_cascades(server: &Server) {
    let common = server.pick(
        "status ENUM('active','inactive') DEFAULT 'active' COMMENT '状态; (x', extra JSON, updated_at TIMESTAMP(6) DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE CURRENT_TIMESTAMP(6)",
        "status VARCHAR(9) DEFAULT 'active' CHECK (status IN ('active','inactive')), extra JSONB, updated_at TIMESTAMPTZ DEFAULT now()",
        "status TEXT DEFAULT 'active' CHECK (status IN ('active','inactive')), extra TEXT, updated_at DATETIME DEFAULT CURRENT_TIMESTAMP",
    );
    let common =
        format!("id AUTO, salary DECIMAL(10,2) DEFAULT 1.50, deleted_at TIMESTAMP NULL, {common}");
    let mut sql = format!(
        "CREATE TABLE t0 ({common}, uuid CHAR(36) UNIQUE, email VARCHAR(99) UNIQUE, username VARCHAR(50) UNIQUE);
        INSERT INTO t0 (username) VALUES ('a'), ('b'), ('c')"
    );
    for n in 1..20 {
        let second = match n {
            1 => ", FOREIGN KEY (other) REFERENCES t1 (id) ON DELETE CASCADE",
            2..5 => ", FOREIGN KEY (other) REFERENCES t0 (id) ON DELETE SET NULL",
            _ => "",
        };
        sql += &format!(
            "; CREATE TABLE t{n} ({common}, parent BIGINT NOT NULL, other BIGINT, FOREIGN KEY (parent) REFERENCES t{} (id) ON DELETE CASCADE{second});
            INSERT INTO t{n} (parent, other) VALUES (1, NULL), (2, 1), (3, 3)",
            n / 3
        );
    }
    let mut nodes = server.cluster(&sql);
    nodes[1].sql("DELETE FROM t0 WHERE id = 1; UPDATE t0 SET deleted_at = '2020-01-01', extra = '[1]' WHERE id = 3; INSERT INTO t0 (username) VALUES ('d')");
    converge(&mut nodes);
    assert_eq!(
        nodes[2].query("SELECT id, other FROM t2 ORDER BY 1"),
        "2, 3,3"
    );
    assert_eq!(nodes[2].query("SELECT id FROM t9"), "3");
    assert_eq!(nodes[2].query("SELECT id FROM t0 ORDER BY 1"), "2 3 4");
}

pub(super) fn additions_follow(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    let django = "ALTER TABLE users ADD age INT NOT NULL DEFAULT 7; ALTER TABLE users ALTER age DROP DEFAULT";
    let copy = "PRAGMA foreign_keys = OFF; CREATE TABLE new (id AUTO, name VARCHAR(30) UNIQUE, low INT DEFAULT 0, high INT DEFAULT 9, code INT, age INT NOT NULL, CHECK (low <= high));
        INSERT INTO new SELECT *, 7 FROM users; DROP TABLE users; ALTER TABLE new RENAME TO users; UPDATE users SET low = 1; CREATE UNIQUE INDEX by_code ON users (code); PRAGMA foreign_keys = ON";
    for migration in [
        "ALTER TABLE users ADD code INT DEFAULT 1; UPDATE users SET code = id; CREATE UNIQUE INDEX by_code ON users (code)",
        server.pick(django, django, copy),
        "CREATE INDEX by_user ON posts (user_id, id DESC)",
        "CREATE TABLE tags (id BIGINT, tag INT, PRIMARY KEY (id, tag), FOREIGN KEY (id) REFERENCES users (id) ON UPDATE CASCADE); INSERT INTO tags VALUES (1, 1)",
        "UPDATE users SET id = 8 WHERE id = 1",
        server.pick(
            "ALTER TABLE posts ADD editor BIGINT DEFAULT 2 AFTER id, ADD FOREIGN KEY (editor) REFERENCES users (id) ON DELETE SET NULL; CREATE FULLTEXT INDEX words ON users (name); CREATE INDEX short ON users (name(3))",
            "CREATE SCHEMA more; CREATE TYPE more.size AS ENUM ('s', 'l'); CREATE TABLE more.t (id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, size more.size DEFAULT 's'); INSERT INTO more.t DEFAULT VALUES",
            "ALTER TABLE posts ADD note TEXT",
        ),
        server.pick("DROP INDEX short ON users; ALTER TABLE posts ADD e ENUM('a'); UPDATE IGNORE posts SET e = 'invalid'", "ALTER SEQUENCE posts_id_seq INCREMENT BY 50; ALTER TYPE more.size ADD VALUE 'm' BEFORE 'l'; UPDATE more.t SET size = 'l'; DROP INDEX by_user", "DROP INDEX by_user"),
    ] {
        nodes[0].sql(migration);
        converge(&mut nodes);
    }
    nodes[2].sql("DELETE FROM users WHERE id = 2");
    converge(&mut nodes);
    assert_eq!(
        nodes[1].query("SELECT code, age, tag FROM users JOIN tags USING (id)"),
        "1,7,1"
    );
}

pub(super) fn concurrent_additions_merge(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    for (n, node) in nodes.iter_mut().enumerate() {
        node.sql(&format!(
            "ALTER TABLE users ADD same INT; ALTER TABLE users ADD own{n} INT NOT NULL DEFAULT {n}; INSERT INTO users (id) VALUES (1{n});
            CREATE TABLE seeds (id AUTO, n INT); INSERT INTO seeds VALUES (1, 1)"
        ));
    }
    converge(&mut nodes);
    assert_eq!(
        nodes[0].query("SELECT own0, own1, own2, n FROM users, seeds WHERE users.id = 11"),
        "0,1,2,1"
    );
    assert!(nodes[0].withheld().is_empty());
}

pub(super) fn destructive_changes_pause_until_accepted(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    let users = nodes[0].replica.catalog.tables["users"].table.clone();
    for (n, (migration, cause)) in [
        (
            "ALTER TABLE users RENAME COLUMN name TO login",
            "table users: column name was dropped or renamed",
        ),
        (
            &server
                .dialect
                .drop_trigger(&users, &users.trigger("update")),
            "table users: its capture triggers were lost",
        ),
        (
            "ALTER TABLE posts RENAME TO articles",
            "table posts: it was dropped or renamed",
        ),
        (
            "DROP TABLE articles",
            "table articles: it was dropped or renamed",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        nodes[0].sql(&format!("{migration}; UPDATE users SET low = {n}"));
        assert_eq!(nodes[0].capture().unwrap_err().message, cause);
        nodes[0].replica.accept().unwrap();
        converge(&mut nodes);
        assert_eq!(
            nodes[2].query("SELECT login, low FROM users WHERE id = 1"),
            format!("ann,{n}")
        );
    }
    nodes[1].sql("DROP TABLE users");
    assert_eq!(nodes[1].capture().unwrap_err().code, Code::SchemaChanged);
    nodes[1].replica.repair(false).unwrap();
    converge(&mut nodes);
}

pub(super) fn the_apps_triggers_fire_once(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    let (head, body) = (
        "CREATE TRIGGER welcome AFTER INSERT ON users FOR EACH ROW",
        "INSERT INTO posts (user_id) VALUES (NEW.id);",
    );
    nodes[2].sql(&match server.dialect {
        Dialect::Postgres => format!("CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {body} RETURN NULL; END'; {head} EXECUTE FUNCTION f()"),
        _ => format!("{head} BEGIN {body} END"),
    });
    converge(&mut nodes);
    nodes[0].sql("INSERT INTO users (name) VALUES ('cy')");
    converge(&mut nodes);
    assert_eq!(
        nodes[2].query("SELECT user_id FROM posts ORDER BY 1"),
        "1 2 3"
    );
}

pub(super) fn excluded_tables_stay_local(server: &Server) {
    let mut nodes = server.cluster(&format!(
        "{BLOG}; CREATE TABLE cache_pages (n INT); INSERT INTO cache_pages VALUES (1)"
    ));
    nodes[2].sql("INSERT INTO cache_pages VALUES (3)");
    converge(&mut nodes);
    assert_eq!(
        joined(&mut nodes, "|", |node| node
            .query("SELECT n FROM cache_pages")),
        "1||3"
    );
    assert_eq!(nodes[0].replica.problems(), []);
    // A node that excludes more than the others must not claim their changes.
    std::sync::Arc::make_mut(&mut nodes[1].config)
        .exclude
        .push("posts".to_owned());
    nodes[1].restart();
    nodes[0].sql("DELETE FROM posts");
    nodes[0].capture().unwrap();
    for (to, from) in [(1, 0), (2, 1)] {
        assert_eq!(
            pull(&mut nodes, to, from).unwrap_err().message,
            "table posts: it is replicated on some nodes only"
        );
    }
}

pub(super) fn copies_and_rebuilds_never_reuse_an_id(server: &Server) {
    let mut nodes = server.cluster(&format!("{BLOG}; DELETE FROM users WHERE id = 2"));
    nodes[2].sql("INSERT INTO users (name) VALUES ('cy'); DELETE FROM users WHERE id = 3");
    nodes[0].sql("ALTER TABLE users RENAME COLUMN name TO login");
    nodes[0].replica.accept().unwrap();
    converge(&mut nodes);
    nodes[2].sql("INSERT INTO users (login) VALUES ('di')");
    assert_eq!(nodes[2].query("SELECT id FROM users ORDER BY 1"), "1 4");
}

pub(super) fn a_new_unique_key_withholds_a_concurrent_duplicate(server: &Server) {
    let mut nodes = server.cluster(BLOG);
    let index = "CREATE UNIQUE INDEX one ON posts (user_id)";
    nodes[0].sql(server.pick(
        index,
        "ALTER TABLE posts ADD UNIQUE (user_id) DEFERRABLE",
        index,
    ));
    nodes[1].sql("INSERT INTO posts VALUES (9, 1)");
    nodes[..2].iter_mut().for_each(|node| drop(node.capture()));
    let error = pull(&mut nodes, 1, 0).unwrap_err();
    assert!(
        error.code == Code::Constraint && !error.message.contains("'1'"),
        "{error}"
    );
    nodes[1].restart();
    pull(&mut nodes, 0, 1).unwrap();
    pull(&mut nodes, 1, 0).unwrap();
    converge(&mut nodes);
    assert_eq!(nodes[2].withheld(), ["posts 9 unique"]);
}
