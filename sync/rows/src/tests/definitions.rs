//! A copy of a table is defined like the original.

use basic_database_types::Code;

use super::lab::{Server, converge, pull};

pub(super) fn unprintable_labels_and_defaults_are_copied(server: &Server) {
    let mut nodes = server.cluster(
        "CREATE TABLE t (id AUTO, e ENUM('?', '👍', '👎') NOT NULL DEFAULT '👎', s SET('a', 'b', '🙂'), v VARCHAR(8) NOT NULL DEFAULT '🙂?',
        plain VARCHAR(8) DEFAULT 'a?', b VARBINARY(4) DEFAULT x'ff00', l VARCHAR(4) CHARACTER SET cp1251 DEFAULT x'98') COLLATE utf8mb4_bin",
    );
    nodes[0].sql("ALTER TABLE t ADD later ENUM('😀', 'a') NOT NULL; INSERT INTO t (e, s) VALUES ('👍', 'a,🙂')");
    converge(&mut nodes);
    nodes[2].sql("INSERT INTO t () VALUES ()");
    converge(&mut nodes);
    assert_eq!(
        nodes[0].query("SELECT e, s, v, plain, HEX(b), HEX(l), later FROM t ORDER BY id"),
        "👍,a,🙂,🙂?,a?,FF00,98,😀 👎,,🙂?,a?,FF00,98,😀"
    );
    assert_eq!(nodes[0].replica.problems(), []);
    // The definitions now differ in a way that the server does not print.
    nodes[1].sql("ALTER TABLE t MODIFY e ENUM('😀', '👍', '👎') NOT NULL DEFAULT '👎'");
    nodes[0].sql("UPDATE t SET e = '?'");
    nodes[0].capture().unwrap();
    assert_eq!(
        pull(&mut nodes, 1, 0).unwrap_err().code,
        Code::SchemaConflict
    );
}

pub(super) fn encryption_covers_copies_and_the_shadow(server: &Server) {
    let create = "CREATE TABLE cards (id AUTO, n INT)";
    let options = "encrypted=yes encryption_key_id=2";
    for (first, later) in [
        (format!("{create} {options}"), "DO 0".to_owned()),
        (create.to_owned(), format!("ALTER TABLE cards {options}")),
    ] {
        let mut nodes = server.cluster(&first);
        nodes[0].sql(&later);
        converge(&mut nodes);
        for node in &mut nodes {
            let sql = "SELECT COUNT(*) FROM information_schema.innodb_tablespaces_encryption \
                WHERE name LIKE CONCAT(DATABASE(), '/%') AND encryption_scheme = 1 AND current_key_id = 2";
            assert_eq!(node.query(sql), "4");
        }
    }
}

pub(super) fn an_identity_outside_the_key_is_updated(server: &Server) {
    let mut nodes = server.cluster("CREATE TABLE t (id INT PRIMARY KEY, revision INT GENERATED ALWAYS AS IDENTITY); INSERT INTO t VALUES (1)");
    for at in 0..2 {
        nodes[at].sql("UPDATE t SET revision = DEFAULT");
        converge(&mut nodes);
    }
    assert_eq!(nodes[2].query("SELECT revision FROM t"), "3");
}

pub(super) fn create_statements_keep_their_wording(server: &Server) {
    let mut nodes = server.cluster(
        "CREATE TABLE `note` (\n  `id` INTEGER PRIMARY KEY, -- it's the key\n  [title] TEXT NULL, 'body' TEXT, n INT, UNIQUE (n)) strict;
        create index `by_title` on Note(title desc) where n > 0",
    );
    nodes[0].sql("ALTER TABLE note ADD `added` TEXT");
    converge(&mut nodes);
    let sql = "SELECT sql FROM sqlite_master WHERE name IN ('note', 'by_title') ORDER BY name";
    assert_eq!(nodes[2].query(sql), nodes[0].query(sql));
}
