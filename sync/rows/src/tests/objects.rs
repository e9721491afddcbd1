//! Views, routines, triggers and types are copied, and a node that lacks one says so.

use super::lab::{Server, converge, pull};
use crate::engine::Dialect;
use crate::vector::Vector;

const MYSQL: &str = "
    CREATE TABLE film (id AUTO, title VARCHAR(50) NOT NULL, rating ENUM('G','PG') DEFAULT 'G', rate DECIMAL(4,2) DEFAULT 4.99, KEY by_title (title));
    CREATE TABLE film_text (id BIGINT PRIMARY KEY, title VARCHAR(50), FULLTEXT KEY words (title));
    CREATE TRIGGER ins_film AFTER INSERT ON film FOR EACH ROW BEGIN INSERT INTO film_text VALUES (NEW.id, NEW.title); END;
    CREATE TRIGGER z_first BEFORE INSERT ON film FOR EACH ROW SET NEW.title = CONCAT(NEW.title, '1');
    CREATE TRIGGER a_second BEFORE INSERT ON film FOR EACH ROW SET NEW.title = CONCAT(NEW.title, '2');
    CREATE FUNCTION price(rate DECIMAL(4,2)) RETURNS DECIMAL(5,2) DETERMINISTIC BEGIN /* it's doubled; */ RETURN rate * 2; END;
    CREATE PROCEDURE stock(OUT n INT) READS SQL DATA COMMENT '库存' SELECT COUNT(*) INTO n FROM film;
    CREATE SQL SECURITY INVOKER VIEW z_list AS SELECT id, title FROM film_text;
    CREATE VIEW film_list AS SELECT title FROM z_list";
const POSTGRES: &str = "
    CREATE SCHEMA extra; CREATE EXTENSION citext SCHEMA extra; CREATE ROLE clerk;
    CREATE TYPE rating AS ENUM ('G', 'PG'); CREATE TYPE pair AS (a INT, b TEXT);
    CREATE COLLATION plain (LOCALE = 'C');
    CREATE DOMAIN year AS INT DEFAULT 2000 CONSTRAINT modern CHECK (VALUE > 1900);
    CREATE FUNCTION code() RETURNS TEXT LANGUAGE sql IMMUTABLE AS $$ SELECT 'it''s 100%' $$;
    CREATE TABLE film (id AUTO, title TEXT COLLATE plain NOT NULL, rating rating DEFAULT 'G', made year, code extra.citext DEFAULT code());
    CREATE TABLE film_text (id BIGINT PRIMARY KEY, title TEXT);
    CREATE SEQUENCE people; CREATE TABLE actor (id INT PRIMARY KEY DEFAULT nextval('people'));
    CREATE FUNCTION ins_film() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO film_text VALUES (NEW.id, NEW.title || '12'); RETURN NULL; END $$;
    CREATE TRIGGER ins_film AFTER INSERT ON film FOR EACH ROW EXECUTE FUNCTION ins_film();
    CREATE FUNCTION rewards(rating) RETURNS SETOF film LANGUAGE sql SECURITY DEFINER AS 'SELECT * FROM film WHERE rating = $1';
    ALTER FUNCTION rewards OWNER TO clerk; REVOKE ALL ON FUNCTION rewards FROM PUBLIC;
    CREATE PROCEDURE stock() LANGUAGE sql AS 'SELECT 1';
    CREATE AGGREGATE group_concat(TEXT) (SFUNC = textcat, STYPE = TEXT, INITCOND = '');
    CREATE VIEW z_list WITH (security_barrier) AS SELECT id, title FROM film_text;
    CREATE VIEW film_list AS SELECT group_concat(title) AS title FROM z_list; GRANT SELECT ON film_list TO clerk;
    CREATE RULE frozen AS ON DELETE TO film_list DO INSTEAD NOTHING;
    CREATE MATERIALIZED VIEW totals AS SELECT COUNT(*) AS n FROM film; CREATE UNIQUE INDEX one ON totals (n);
    COMMENT ON TABLE film IS 'it''s a film'; COMMENT ON COLUMN film.title IS '片名'; COMMENT ON VIEW z_list IS 'z'";
const SQLITE: &str = "
    CREATE TABLE film (id AUTO, title TEXT NOT NULL); CREATE TABLE film_text (id BIGINT PRIMARY KEY, title TEXT);
    CREATE TRIGGER ins_film AFTER INSERT ON film BEGIN INSERT INTO film_text VALUES (NEW.id, NEW.title || '12'); END;
    CREATE VIEW z_list AS SELECT id, title FROM film_text; CREATE VIEW film_list AS SELECT title FROM z_list;
    CREATE TRIGGER frozen INSTEAD OF DELETE ON z_list BEGIN SELECT 1; END";

pub(super) fn a_film_catalogue_gives_equal_dumps(server: &Server) {
    let mut nodes = server.following(server.pick(MYSQL, POSTGRES, SQLITE));
    assert_eq!(server.schema_dump(&nodes[2]), server.schema_dump(&nodes[0]));
    nodes[2].sql("INSERT INTO film (title) VALUES ('x')");
    converge(&mut nodes);
    assert_eq!(nodes[0].query("SELECT title FROM film_list"), "x12");
    let changes: &[&str] = server.pick(
        &["DROP TRIGGER z_first; CREATE TRIGGER z_first BEFORE INSERT ON film FOR EACH ROW SET NEW.title = 'z'", "DROP FUNCTION price", "DROP VIEW film_list; ALTER VIEW z_list AS SELECT id FROM film"],
        &[
            "DROP TABLE actor; DROP SEQUENCE people",
            "ALTER DOMAIN year DROP CONSTRAINT modern; UPDATE film SET made = 5",
            "DROP VIEW z_list CASCADE; CREATE VIEW z_list AS SELECT title FROM film_text; CREATE VIEW film_list AS SELECT title FROM z_list",
            "ALTER TABLE film ALTER code DROP DEFAULT; DROP FUNCTION code; ALTER TABLE film ALTER title TYPE VARCHAR(9)",
        ],
        &["DROP VIEW z_list; CREATE VIEW z_list AS SELECT title FROM film", "ALTER TABLE film ADD n INT DEFAULT 1", "DROP TRIGGER ins_film"],
    );
    for change in changes {
        nodes[0].sql(change);
        converge(&mut nodes);
        assert_eq!(
            server.schema_dump(&nodes[2]),
            server.schema_dump(&nodes[0]),
            "{change}"
        );
    }
    if server.dialect == Dialect::Postgres {
        nodes[0].sql("INSERT INTO film (title) VALUES ('y'); REFRESH MATERIALIZED VIEW totals");
        converge(&mut nodes);
        assert_eq!(nodes[2].query("SELECT n FROM totals"), "2");
    }
}

pub(super) fn an_object_that_fails_is_named_and_rows_go_on(server: &Server) {
    let mut nodes = server.following("CREATE TABLE t (id AUTO, n INT)");
    let object = server.pick(
        "CREATE TABLE m (id INT PRIMARY KEY) ENGINE=Aria; CREATE VIEW v AS SELECT id FROM m",
        "CREATE TEXT SEARCH CONFIGURATION v (COPY = simple)",
        "CREATE VIRTUAL TABLE m USING fts5(a); CREATE TRIGGER v AFTER INSERT ON m_content BEGIN SELECT 1; END",
    );
    let object = object.replace(
        "Aria",
        if server.is_mariadb() {
            "Aria"
        } else {
            "MEMORY"
        },
    );
    nodes[0].sql(&format!("{object}; INSERT INTO t VALUES (1, 1)"));
    nodes[0].capture().unwrap();
    pull(&mut nodes, 1, 0).unwrap();
    assert_eq!(nodes[1].query("SELECT n FROM t"), "1");
    assert!(nodes[1].replica.lacks_objects());
    let named = nodes[1].replica.omissions().unwrap().remove(0).detail;
    assert!(named.contains("v differs from the cluster's"), "{named}");
    nodes[1].sql(&object);
    nodes[1].restart();
    nodes[1].replica.inspect().unwrap();
    nodes[1].replica.retry_objects().unwrap();
    assert!(!nodes[1].replica.lacks_objects());
}

pub(super) fn a_trigger_with_a_missing_definer_is_not_left_behind(server: &Server) {
    let mut nodes = server.following("CREATE TABLE t (id AUTO, n INT)");
    nodes[0].sql("CREATE USER gone; CREATE DEFINER = gone TRIGGER v BEFORE INSERT ON t FOR EACH ROW SET NEW.n = 1");
    nodes[0].capture().unwrap();
    nodes[0].sql("DROP USER gone");
    pull(&mut nodes, 1, 0).unwrap();
    assert!(nodes[1].replica.lacks_objects());
    nodes[1].sql("INSERT INTO t VALUES (1, 0)");
}

pub(super) fn a_link_runs_no_statement_of_the_other_cluster(server: &Server) {
    let mut primary =
        server.node("CREATE TABLE t (id AUTO, n INT); CREATE VIEW v AS SELECT n FROM t");
    primary.replica.found(0).unwrap();
    let (mut standby, mut delta) = (server.node(""), primary.delta(&Vector::default()));
    delta.mark_foreign();
    standby.replica.join(delta, false).unwrap();
    assert!(standby.try_sql("SELECT n FROM v").is_err());
    assert!(
        standby.replica.problems()[0]
            .message
            .contains("which a link does not copy")
    );
}
