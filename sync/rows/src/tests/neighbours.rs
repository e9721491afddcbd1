//! The agent does not harm the application, and works with ordinary server settings.

use std::any::Any;
use std::time::{Duration, Instant};

use basic_database_types::Code;

use super::lab::{Server, app, converge, pull};
use crate::engine::{Dialect, HasDialect};

const TABLE: &str = "CREATE TABLE t (id AUTO, n INT); INSERT INTO t (n) VALUES (1), (2)";

pub(super) fn installing_triggers_causes_no_deadlock(server: &Server) {
    let mut node = server.node("");
    node.replica.found(0).unwrap();
    node.sql(TABLE);
    let mut installer = app(&node.config);
    installer("BEGIN; SELECT * FROM t").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| node.replica.inspect());
        std::thread::sleep(Duration::from_millis(300));
        installer("INSERT INTO t (n) VALUES (3); COMMIT").unwrap();
    });
    node.capture().unwrap();
}

pub(super) fn server_limits_do_not_apply_to_the_agent(server: &Server) {
    let mut node = server.node(TABLE);
    let time = if server.is_mariadb() {
        "max_statement_time"
    } else {
        "max_execution_time"
    };
    node.sql(&format!(
        "SET GLOBAL sql_select_limit = 1, GLOBAL {time} = 9"
    ));
    let db = crate::engine::connect(&node.config.url);
    node.sql(&format!(
        "SET GLOBAL sql_select_limit = DEFAULT, GLOBAL {time} = DEFAULT"
    ));
    let rows = db
        .unwrap()
        .query(&format!("SELECT @@{time} = 0 FROM t"), &[])
        .unwrap();
    assert_eq!(rows, [[1.into()], [1.into()]]);
}

#[test]
fn an_old_server_is_named() {
    let check = |version| crate::engine::check_version("MariaDB", version, [10, 3]);
    assert_eq!(
        check("10.1.48-MariaDB").unwrap_err().message,
        "MariaDB 10.1.48-MariaDB is not supported"
    );
    assert!(
        ["10.3.0", "10.11.6-MariaDB", "18beta1", "unknown"]
            .into_iter()
            .all(|version| check(version).is_ok())
    );
}

pub(super) fn a_key_that_the_stride_fills_is_named(server: &Server) {
    let key = server.pick("TINYINT AUTO_INCREMENT", "SMALLSERIAL", "");
    let mut node = server.node(&format!("CREATE TABLE colour (id {key} PRIMARY KEY)"));
    node.replica.found(0).unwrap();
    let (_, problem) = node.replica.keep_ids_apart(Some(1)).unwrap();
    node.replica.uninstall().unwrap();
    assert_eq!(problem.unwrap().table.unwrap(), "colour");
}

pub(super) fn vacuum_causes_no_comparison(server: &Server) {
    let mut node = server.node(&format!(
        "CREATE TABLE gap (n INT); {TABLE}; DROP TABLE gap"
    ));
    node.replica.found(0).unwrap();
    node.capture().unwrap();
    // A comparison would find this.
    node.tamper("UPDATE t SET n = 5");
    node.sql("VACUUM");
    node.capture().unwrap();
    node.restart();
    node.capture().unwrap();
}

pub(super) fn a_new_column_is_committed_before_its_rows(server: &Server) {
    let mut nodes = server.cluster(TABLE);
    nodes[0].sql("ALTER TABLE t ADD m INT; UPDATE t SET m = n");
    nodes[0].capture().unwrap();
    let mut blocker = app(&nodes[1].config);
    blocker("BEGIN; SELECT FROM _basic_agent.shadow FOR UPDATE").unwrap();
    assert_eq!(pull(&mut nodes, 1, 0).unwrap_err().code, Code::Busy);
    assert_eq!(nodes[1].query("SELECT COUNT(m) FROM t"), "0");
    blocker("COMMIT").unwrap();
    nodes[1].restart();
    pull(&mut nodes, 1, 0).unwrap();
    converge(&mut nodes);
}

pub(super) fn dumps_and_publications_work(server: &Server) {
    let mut node = server.node(TABLE);
    node.replica.found(0).unwrap();
    node.sql(&format!(
        "CREATE ROLE shop; ALTER DATABASE {} OWNER TO shop",
        node.config.url.name
    ));
    node.replica.upgrade_installation();
    node.sql("CREATE PUBLICATION feed FOR ALL TABLES; DELETE FROM t; SET ROLE shop; SELECT FROM _basic_agent.shadow");
    node.capture().unwrap();
}

pub(super) fn a_dropped_scratch_table_stays_dropped(server: &Server) {
    let mut nodes = server.cluster("");
    nodes[0].sql("CREATE TABLE scratch (n INT); CREATE TABLE used (n INT)");
    converge(&mut nodes);
    nodes[2].sql("INSERT INTO used VALUES (1)");
    nodes[0].sql("DROP TABLE scratch; DROP TABLE used");
    converge(&mut nodes);
    assert_eq!(
        nodes.map(|node| node.replica.catalog.tables.len()),
        [0, 0, 1]
    );
}

pub(super) fn events_and_the_apps_other_databases_are_named(server: &Server) {
    let mut node = server.node(TABLE);
    let queue = server.node("");
    let foreign = server.node("");
    let create = server.pick(
        "CREATE USER shop@'127.0.0.1', blog@'127.0.0.1'; GRANT SELECT ON *.* TO shop@'127.0.0.1', blog@'127.0.0.1'",
        "CREATE USER shop; CREATE USER blog",
        "",
    );
    node.sql(create);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let _sessions = [("shop", &node), ("shop", &queue), ("blog", &foreign)].map(|(user, of)| {
        let url = &of.config.url;
        let place = format!("{user}@{}:{}/{}", url.host, url.port, url.name);
        runtime.block_on(open_session(url.dialect(), &place))
    });
    let events =
        "SET GLOBAL event_scheduler = ON; CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY DO DO 1";
    node.sql(server.pick(events, "SELECT 1", ""));
    node.replica.find_left_out(Instant::now()).unwrap();
    let problems = node.replica.problems().into_iter();
    let named = problems.map(|it| it.message.rsplit(": ").next().unwrap().to_owned());
    let mut expected = server.pick(vec!["nightly"], vec![], vec![]);
    expected.push(&queue.config.url.name);
    assert_eq!(Vec::from_iter(named), expected);
}

/// A session that, unlike the agent's, needs no privilege and has no mark.
async fn open_session(dialect: Dialect, place: &str) -> Box<dyn Any> {
    if dialect == Dialect::Postgres {
        let url = format!("postgres://{place}");
        Box::new(
            tokio_postgres::connect(&url, tokio_postgres::NoTls)
                .await
                .unwrap(),
        )
    } else {
        let url = format!("mysql://{place}?prefer_socket=false");
        Box::new(mysql_async::Conn::from_url(url).await.unwrap())
    }
}
