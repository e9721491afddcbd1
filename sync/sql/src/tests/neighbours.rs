//! The agent does not harm the application, and works with ordinary server settings.

use std::time::Duration;

use super::lab::{Server, app, converge};
use crate::engine::Dialect;

const TABLE: &str = "CREATE TABLE t (id AUTO, n INT); INSERT INTO t (n) VALUES (1), (2)";

pub(super) fn installing_triggers_causes_no_deadlock(server: &Server) {
    if !server.is_mariadb() {
        return;
    }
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
