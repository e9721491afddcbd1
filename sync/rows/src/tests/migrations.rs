//! Migrations that are not additions follow without an operator, and lose no concurrent write.

use basic_database_types::Code;

use super::lab::{Node, Server, converge, pull};
use super::schemas::BLOG;
use crate::engine::joined;
use crate::replica::{Merge, WriterTables};
use crate::vector::Vector;

const NOTES: &str =
    "CREATE TABLE notes (id AUTO, title VARCHAR(30), legacy TEXT, stars VARCHAR(9));
    CREATE TABLE other (id AUTO, n INT); INSERT INTO other VALUES (1, 1);
    INSERT INTO notes VALUES (1, 'a', 'precious', '01'), (2, 'b', NULL, '2')";
const DROP: &str = "ALTER TABLE notes DROP COLUMN legacy";

/// SQLite changes a table by copying it.
fn rebuild(columns: &str, select: &str) -> String {
    format!(
        "BEGIN; CREATE TABLE copy (id AUTO, {columns}); INSERT INTO copy SELECT {select} FROM notes;
        DROP TABLE notes; ALTER TABLE copy RENAME TO notes; COMMIT"
    )
}

/// Makes `stars` an integer.
fn conversion(server: &Server) -> String {
    server.pick(
        "ALTER TABLE notes MODIFY stars INT".to_owned(),
        "ALTER TABLE notes ALTER stars TYPE INT USING stars::int".to_owned(),
        rebuild("title VARCHAR(30), legacy TEXT, stars INT", "*"),
    )
}

/// Converges, and checks that the order of the columns is the same too.
#[track_caller]
fn follow(nodes: &mut [Node]) {
    converge(nodes);
    let layout = |node: &Node| {
        let tables = node.replica.catalog.replicable();
        joined(tables, "\n", |table| {
            let parts = joined(&table.parts, ",", |part| part.definition.clone());
            joined(&table.columns, ",", |column| column.name.clone()) + &parts
        })
    };
    for node in &*nodes {
        assert_eq!(layout(node), layout(&nodes[0]));
    }
}

pub(super) fn drops_and_renames_follow(server: &Server) {
    let mut nodes = server.following(NOTES);
    for migration in [
        DROP,
        "ALTER TABLE notes RENAME COLUMN title TO heading",
        "ALTER TABLE notes ADD legacy INT",
        "ALTER TABLE notes RENAME COLUMN id TO number",
        "ALTER TABLE notes RENAME TO memos",
        "CREATE UNIQUE INDEX one ON memos (heading)",
        server.pick("DROP INDEX one ON memos", "DROP INDEX one", "DROP INDEX one"),
        "ALTER TABLE memos ADD fresh INT; UPDATE memos SET fresh = 7; ALTER TABLE memos DROP COLUMN stars;
        ALTER TABLE memos RENAME COLUMN fresh TO stars",
        "ALTER TABLE memos ADD next INT; UPDATE memos SET next = 8",
        "ALTER TABLE memos DROP COLUMN stars",
        "ALTER TABLE memos RENAME COLUMN next TO stars",
        "ALTER TABLE memos ADD title VARCHAR(30); UPDATE memos SET title = 'reused'",
        "ALTER TABLE memos DROP COLUMN title",
        server.pick("DO 0", "ALTER INDEX notes_pkey RENAME TO memos_pkey; ALTER SEQUENCE notes_id_seq RENAME TO memos_id_seq", "BEGIN; COMMIT"),
        "DROP TABLE other", ] {
        nodes[0].sql(migration);
        follow(&mut nodes); }
    assert!(nodes[2].replica.catalog.sequences.len() <= 1);
    nodes[2].sql("INSERT INTO memos (heading) VALUES ('a')");
    follow(&mut nodes);
    assert_eq!(
        nodes[1].query("SELECT * FROM memos ORDER BY 1"),
        "1,a,,8 2,b,,8 3,a,,"
    );
    assert!(nodes.iter().all(|node| node.saved().contains("precious")));
}

pub(super) fn conversions_follow(server: &Server) {
    let mut nodes = server.following(NOTES);
    let migrations = server.pick(
        [
            "ALTER TABLE notes MODIFY title VARCHAR(255) AFTER stars",
            "UPDATE notes SET legacy = '5'; ALTER TABLE notes MODIFY legacy INT NOT NULL",
        ]
        .map(String::from),
        [
            "ALTER TABLE notes ALTER title TYPE VARCHAR(255)",
            "ALTER TABLE notes ALTER legacy TYPE INT USING 5",
        ]
        .map(String::from),
        [
            "title VARCHAR(255), legacy TEXT, stars INT",
            "title TEXT, legacy INT, stars INT",
        ]
        .map(|columns| {
            format!(
                "PRAGMA legacy_alter_table = ON; {}",
                rebuild(columns, "id, title, 5, stars")
            )
        }),
    );
    for migration in [conversion(server)].iter().chain(&migrations) {
        nodes[0].sql(migration);
        follow(&mut nodes);
    }
    assert_eq!(
        nodes[2].query("SELECT id, title, legacy, stars FROM notes ORDER BY 1"),
        "1,a,5,1 2,b,5,2"
    );
}

pub(super) fn referenced_keys_are_widened(server: &Server) {
    let key = server.pick("INT AUTO_INCREMENT", "SERIAL", "");
    let mut nodes = server.following(&format!(
        "CREATE TABLE users (id {key} PRIMARY KEY); CREATE TABLE posts (id INT PRIMARY KEY, author INT, CONSTRAINT wrote FOREIGN KEY (author) REFERENCES users (id));
        CREATE VIEW authors AS SELECT author FROM posts; INSERT INTO users VALUES (1); INSERT INTO posts VALUES (1, 1)"
    ));
    let add = "ALTER TABLE posts ADD CONSTRAINT wrote FOREIGN KEY (author) REFERENCES users (id)";
    nodes[0].sql(&server.pick(
        format!("ALTER TABLE posts DROP FOREIGN KEY wrote; ALTER TABLE users MODIFY id BIGINT AUTO_INCREMENT; ALTER TABLE posts MODIFY author BIGINT; {add}"),
        "DROP VIEW authors; ALTER TABLE users ALTER id TYPE BIGINT; ALTER SEQUENCE users_id_seq AS BIGINT; ALTER TABLE posts ALTER author TYPE BIGINT;
        CREATE VIEW authors AS SELECT author FROM posts".to_owned(),
        String::new(),
    ));
    follow(&mut nodes);
    nodes[1].sql("INSERT INTO users VALUES (5000000000); INSERT INTO posts VALUES (2, 5000000000)");
    assert!(nodes[1].try_sql("INSERT INTO posts VALUES (3, 9)").is_err());
    follow(&mut nodes);
    assert_eq!(
        nodes[2].query("SELECT * FROM authors ORDER BY 1"),
        "1 5000000000"
    );
}

pub(super) fn constraints_and_labels_follow(server: &Server) {
    let mut nodes = server.following(
        "CREATE TYPE mood AS ENUM ('sad', 'calm', 'glad'); CREATE TABLE t (id AUTO, m mood DEFAULT 'glad', p BIGINT);
        INSERT INTO t (m) VALUES ('sad'), ('calm'); CREATE VIEW moods AS SELECT id FROM t",
    );
    for migration in [
        "ALTER TABLE t ADD CONSTRAINT up FOREIGN KEY (p) REFERENCES t NOT VALID",
        "ALTER TABLE t VALIDATE CONSTRAINT up",
        "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'",
        "UPDATE t SET m = 'glad' WHERE m = 'calm'; ALTER TYPE mood RENAME TO old; CREATE TYPE mood AS ENUM ('blue', 'glad');
        ALTER TABLE t ALTER m DROP DEFAULT, ALTER m TYPE mood USING m::text::mood, ALTER m SET DEFAULT 'glad'; DROP TYPE old",
    ] {
        nodes[0].sql(migration);
        follow(&mut nodes);
    }
    assert_eq!(
        nodes[2].query("SELECT m::text, enum_range(m)::text FROM t ORDER BY id"),
        "blue,{blue,glad} glad,{blue,glad}"
    );
}

pub(super) fn truncated_and_rebuilt_tables_follow(server: &Server) {
    let mut nodes = server.following(NOTES);
    let online = "CREATE TABLE _new LIKE notes; ALTER TABLE _new ADD more INT; INSERT INTO _new SELECT *, 1 FROM notes WHERE id = 2";
    let rebuilt = rebuild("title VARCHAR(30), legacy TEXT, stars VARCHAR(9)", "*");
    let migrations: &[&str] = &server.pick(
        vec![online, "RENAME TABLE notes TO _old, _new TO notes", "DROP TABLE _old", "TRUNCATE other"],
        vec!["ALTER TABLE notes DISABLE TRIGGER ALL; DELETE FROM notes WHERE id = 1; ALTER TABLE notes ENABLE TRIGGER ALL", "TRUNCATE other"],
        vec![&rebuilt, "DELETE FROM notes WHERE id = 1; DELETE FROM other"],
    );
    for migration in migrations {
        nodes[0].sql(migration);
        nodes[0].sql("UPDATE notes SET title = 'c' WHERE id = 2");
        follow(&mut nodes);
    }
    assert_eq!(
        nodes[2].query("SELECT title, (SELECT COUNT(*) FROM other) FROM notes"),
        "c,0"
    );
    assert!(nodes[2].saved().contains("precious"));
}

/// In a rolling upgrade, another node migrates while the writer's application uses the old schema.
pub(super) fn concurrent_writes_survive_a_migration(server: &Server) {
    let conversion = conversion(server);
    for (migration, table, title) in [
        (DROP, "notes", "title"),
        (
            "ALTER TABLE notes RENAME COLUMN title TO heading",
            "notes",
            "heading",
        ),
        ("ALTER TABLE notes RENAME TO memos", "memos", "title"),
        (&conversion, "notes", "title"),
    ] {
        for (first, is_repeated) in [(0, false), (1, false), (1, true)] {
            let mut nodes = server.following(NOTES);
            nodes[0].sql("UPDATE notes SET title = 'new', stars = '03' WHERE id = 1; DELETE FROM notes WHERE id = 2; INSERT INTO notes VALUES (3, 'c', 'x', '4')");
            nodes[0].capture().unwrap();
            for at in [Some(1), is_repeated.then_some(0)].into_iter().flatten() {
                nodes[at].sql(migration);
                nodes[at].capture().unwrap();
            }
            pull(&mut nodes, first, 1 - first).unwrap();
            follow(&mut nodes);
            let rows = nodes[2].query(&format!(
                "SELECT id, {title}, CAST(stars AS {}) FROM {table} ORDER BY 1",
                server.pick("SIGNED", "INT", "INT")
            ));
            assert_eq!(rows, "1,new,3 3,c,4", "{migration}");
            assert_eq!(nodes[2].withheld(), [""; 0]);
        }
    }
}

pub(super) fn only_conflicting_changes_stop(server: &Server) {
    let mut nodes = server.following(NOTES);
    nodes[0].sql(DROP);
    nodes[1].sql("ALTER TABLE notes ADD extra INT");
    converge(&mut nodes);
    assert_eq!(
        nodes[2].query("SELECT * FROM notes WHERE id = 1"),
        "1,a,01,"
    );
    let mut nodes = server.following(NOTES);
    nodes[0].sql(&conversion(server));
    nodes[1].sql("ALTER TABLE notes DROP COLUMN stars");
    nodes.iter_mut().for_each(|node| node.capture().unwrap());
    let error = pull(&mut nodes, 0, 1).unwrap_err();
    assert_eq!(
        error.message,
        "table notes: it differs from a peer's: both changed column stars"
    );
}

pub(super) fn a_new_key_waits_for_the_writer(server: &Server) {
    let mut nodes = server.following(NOTES);
    let migration = "CREATE TABLE copy (title VARCHAR(30) NOT NULL PRIMARY KEY); INSERT INTO copy SELECT title FROM notes;
        DROP TABLE notes; ALTER TABLE copy RENAME TO notes";
    nodes[1].sql(migration);
    assert_eq!(nodes[1].capture().unwrap_err().code, Code::SchemaChanged);
    nodes[0].sql(&format!(
        "INSERT INTO notes (id, title) VALUES (3, 'late'); {migration}"
    ));
    nodes[0].capture().unwrap();
    let epochs = nodes[0].replica.head.epochs.clone();
    nodes[1].replica.policy.writer = Some(WriterTables {
        epochs,
        ..WriterTables::default()
    });
    follow(&mut nodes);
    assert_eq!(
        nodes[1].query("SELECT title FROM notes ORDER BY 1"),
        "a b late"
    );
}

pub(super) fn a_wipe_is_not_replicated(server: &Server) {
    let drop = "DROP TABLE posts; DROP TABLE users";
    let (recreate, _) = BLOG.split_once("INSERT").unwrap();
    let truncate = server.pick(
        "SET foreign_key_checks = 0; TRUNCATE posts; TRUNCATE users",
        "TRUNCATE posts, users",
        drop,
    );
    let mut nodes = server.following(BLOG);
    for wipe in [
        drop,
        truncate,
        &format!("{drop}; {recreate} INSERT INTO users (name) VALUES ('admin')"),
    ] {
        nodes[0].sql(wipe);
        assert_eq!(nodes[0].capture().unwrap_err().code, Code::Drift, "{wipe}");
        nodes[0].replica.repair(false).unwrap();
        converge(&mut nodes);
        assert_eq!(
            nodes[0].query("SELECT name FROM users ORDER BY 1"),
            "ann bob"
        );
    }
}

pub(super) fn a_flush_that_spares_one_table_is_a_wipe(server: &Server) {
    let each = |statement: &str| joined(0..6, ";", |n| statement.replace('#', &n.to_string()));
    let mut nodes = server.following(&each(
        "CREATE TABLE t# (id AUTO, n INT); INSERT INTO t# VALUES (1, 1)",
    ));
    nodes[0].sql("TRUNCATE t0; TRUNCATE t1");
    converge(&mut nodes);
    nodes[0].sql("TRUNCATE t2; TRUNCATE t3; TRUNCATE t4");
    assert_eq!(nodes[0].capture().unwrap_err().code, Code::Drift);
}

pub(super) fn an_interrupted_rebuild_keeps_all_rows(server: &Server) {
    let mut nodes = server.following(NOTES);
    nodes[0].sql("UPDATE notes SET legacy = NULL; ALTER TABLE notes MODIFY legacy INT");
    nodes[0].capture().unwrap();
    let mut blocker = super::lab::app(&nodes[1].config);
    blocker("BEGIN; SELECT * FROM _basic_agent_shadow FOR UPDATE").unwrap();
    assert_eq!(pull(&mut nodes, 1, 0).unwrap_err().code, Code::Busy);
    blocker("COMMIT").unwrap();
    assert_eq!(nodes[1].query("SELECT id FROM notes"), "");
    nodes[1].restart();
    pull(&mut nodes, 1, 0).unwrap();
    converge(&mut nodes);
    assert_eq!(nodes[1].query("SELECT id FROM notes ORDER BY 1"), "1 2");
}

pub(super) fn ddl_during_a_peers_migration_is_kept(server: &Server) {
    let mut nodes = server.following(&format!(
        "{NOTES}; CREATE INDEX by_title ON notes (title); CREATE INDEX by_stars ON notes (stars)"
    ));
    nodes[0]
        .sql("ALTER TABLE notes RENAME COLUMN title TO heading; INSERT INTO other VALUES (2, 2)");
    nodes[0].capture().unwrap();
    let mut blocker = super::lab::app(&nodes[1].config);
    blocker("BEGIN; SELECT * FROM _basic_agent_shadow FOR UPDATE").unwrap();
    assert_eq!(pull(&mut nodes, 1, 0).unwrap_err().code, Code::Busy);
    blocker("COMMIT").unwrap();
    nodes[1].sql(
        "ALTER TABLE notes DROP COLUMN heading, DROP INDEX by_stars, MODIFY stars INT, ADD mine INT, ADD INDEX by_mine (mine);
        UPDATE notes SET mine = id * 10",
    );
    pull(&mut nodes, 1, 0).unwrap();
    follow(&mut nodes);
    for node in &mut nodes {
        assert_eq!(
            node.query("SELECT * FROM notes WHERE id = 1"),
            "1,precious,1,10"
        );
        let indexes = "SELECT index_name FROM information_schema.statistics \
            WHERE table_schema = DATABASE() AND index_name LIKE 'by%'";
        assert_eq!(node.query(indexes), "by_mine");
        assert!(node.saved().contains("precious"));
    }
}

pub(super) fn a_deposed_writers_drop_is_overruled(server: &Server) {
    for migration in [
        DROP,
        "ALTER TABLE notes RENAME TO memos",
        "DROP TABLE notes",
    ] {
        let mut nodes = server.following(NOTES);
        nodes[1].sql(migration);
        nodes[0].sql("UPDATE notes SET legacy = 'acknowledged' WHERE id = 1");
        nodes.iter_mut().for_each(|node| node.capture().unwrap());
        let delta = nodes[1].delta(&nodes[0].replica.head.vector.clone());
        nodes[0].replica.apply_as(delta, Merge::Arbitrate).unwrap();
        follow(&mut nodes);
        assert_eq!(
            nodes[1].query("SELECT legacy FROM notes WHERE id = 1"),
            "acknowledged"
        );
    }
}

pub(super) fn a_migration_survives_the_loss_of_the_agents_tables(server: &Server) {
    let mut nodes = server.following(NOTES);
    let former = nodes[1].replica.former().unwrap();
    nodes[1].sql(&server.dialect.uninstall().join(";"));
    nodes[1].restart();
    nodes[1].replica.claim().unwrap();
    assert!(nodes[1].replica.remove_remnants().unwrap() || nodes[1].replica.has_table_of(&former));
    nodes[1].sql(&format!(
        "{DROP}; ALTER TABLE notes RENAME COLUMN title TO heading; ALTER TABLE other ADD m INT; UPDATE other SET n = 2, m = 3; INSERT INTO other VALUES (2, 0, 0)"
    ));
    nodes[0].sql("UPDATE notes SET title = 'new' WHERE id = 1; DELETE FROM notes WHERE id = 2; INSERT INTO notes (id, title) VALUES (3, 'c')");
    nodes[0].capture().unwrap();
    let copy = nodes[0].delta(&Vector::default());
    nodes[1].replica.rejoin(copy, &former).unwrap();
    follow(&mut nodes);
    assert_eq!(
        nodes[2].query("SELECT * FROM notes ORDER BY 1"),
        "1,new,01 3,c,"
    );
    assert_eq!(
        nodes[2].query("SELECT * FROM other ORDER BY 1"),
        "1,2,3 2,0,0"
    );
}

pub(super) fn a_table_under_alter_is_not_taken_for_dropped(server: &Server) {
    let mut node = server.node(NOTES);
    node.replica.claim().unwrap();
    node.replica.found(0).unwrap();
    let config = node.config.clone();
    std::thread::scope(|scope| {
        let altering = scope.spawn(|| {
            super::lab::app(&config)(&"ALTER TABLE notes MODIFY title VARCHAR(30);".repeat(300))
        });
        while !altering.is_finished() {
            if let Err(error) = node.replica.inspect() {
                assert_eq!(error.code, Code::Busy, "{error}");
            }
        }
    });
    node.capture().unwrap();
}
