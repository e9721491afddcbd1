//! Databases that come from a dump, or that a crash has set back.

use std::time::Instant;

use basic_database_types::Code;

use super::lab::{Node, Server, converge, pull};
use crate::engine::Dialect;
use crate::vector::Vector;

const ORDERS: &str = "CREATE TABLE orders (id AUTO, state TEXT)";

fn assert_orders(nodes: &mut [Node], expected: &str) {
    converge(nodes);
    assert_eq!(
        nodes[0].query("SELECT id, state FROM orders ORDER BY 1"),
        expected
    );
}

pub(super) fn entries_in_a_dump_are_captured_once(server: &Server) {
    let mut nodes = server.cluster(ORDERS);
    let reinserts = "DELETE FROM orders WHERE id = 5; INSERT INTO orders VALUES (5, 'new');";
    nodes[0].sql("INSERT INTO orders VALUES (1, 'new'), (2, 'new'), (3, 'new'), (4, 'new')");
    nodes[0].sql(&format!(
        "{} UPDATE orders SET state = 'sent' WHERE id = 4",
        reinserts.repeat(12)
    ));
    let dump = nodes[0].snapshot(&["orders"]);
    // The source captures some later changes together with the dump's, and some after them.
    nodes[0].sql(&format!(
        "{} UPDATE orders SET state = 'done' WHERE id IN (1, 5); DELETE FROM orders WHERE id = 2",
        reinserts.repeat(3)
    ));
    nodes[0].capture().unwrap();
    nodes[0].sql("DELETE FROM orders WHERE id = 3; UPDATE orders SET state = 'paid' WHERE id = 4");
    nodes[1].load(&dump);
    assert_orders(&mut nodes, "1,done 4,paid 5,done");
    assert!(nodes[0].withheld().is_empty());
}

pub(super) fn inserts_after_a_dump_win_whatever_the_clock_says(server: &Server) {
    let mut nodes = server.cluster(ORDERS);
    let outbox = server.dialect.own("outbox");
    let reinsert =
        |state: &str| format!("DELETE FROM orders; INSERT INTO orders VALUES (1, '{state}');");
    nodes[0].sql(&reinsert("old").repeat(12));
    // The dump's last entries have the latest times.
    nodes[0].sql(&format!("UPDATE {outbox} SET micros = micros + 60000000 WHERE id > (SELECT max(id) - 2 FROM {outbox})"));
    let dump = nodes[0].snapshot(&["orders"]);
    nodes[0].sql(&reinsert("new").repeat(3));
    nodes[0].capture().unwrap();
    nodes[1].load(&dump);
    assert_orders(&mut nodes, "1,new");
}

pub(super) fn a_capture_that_a_crash_undid_is_repeated(server: &Server) {
    let mut nodes = server.cluster(ORDERS);
    nodes[0].sql("INSERT INTO orders VALUES (1, 'new'), (2, 'new'), (3, 'new')");
    let flushed = nodes[0].snapshot(&["orders"]);
    nodes[0].sql("INSERT INTO orders VALUES (4, 'lost')");
    converge(&mut nodes);
    nodes[1].sql("UPDATE orders SET state = 'done' WHERE id = 1");
    // SQLite loses no commit of the agent's, so there this stands for a lost data directory too.
    if server.dialect != Dialect::Sqlite {
        nodes[0]
            .replica
            .save_progress(Instant::now(), true)
            .unwrap();
    }
    nodes[0].load(&flushed);
    nodes[0].replica.policy.postdates_inserts = true;
    nodes[0].sql("UPDATE orders SET state = 'late' WHERE id = 2; DELETE FROM orders WHERE id = 3; INSERT INTO orders VALUES (4, 'other')");
    assert_orders(&mut nodes, "1,done 2,late");
    assert_eq!(nodes[0].withheld(), ["orders 4 id-collision"; 2]);
}

pub(super) fn a_postdated_row_loses_its_keys(server: &Server) {
    let mut nodes = server.cluster("CREATE TABLE t (id BIGINT PRIMARY KEY, n INT UNIQUE)");
    nodes[0].sql("INSERT INTO t VALUES (1, 1), (2, 2)");
    nodes[1].sql("INSERT INTO t VALUES (1, 5), (3, 2)");
    nodes[0].replica.policy.postdates_inserts = true;
    converge(&mut nodes);
    assert_eq!(nodes[2].query("SELECT id, n FROM t ORDER BY 1"), "1,5 3,2");
}

pub(super) fn a_restore_is_not_undone(server: &Server) {
    let mut nodes = server.cluster(&format!("{ORDERS}; INSERT INTO orders VALUES (1, 'new')"));
    let dump = nodes[0].snapshot(&["orders"]);
    nodes[0].sql("DELETE FROM orders");
    converge(&mut nodes);
    let now = Instant::now();
    for time in [now, now + std::time::Duration::from_secs(60)] {
        nodes[0].replica.save_progress(time, false).unwrap();
    }
    nodes[0].load(&dump);
    // The refusal outlives the agent.
    nodes[0].replica.save_progress(now, true).unwrap();
    nodes[0].restart();
    assert_eq!(
        pull(&mut nodes, 0, 1).unwrap_err().code,
        Code::DifferentRows
    );
    let copy = nodes[1].delta(&Vector::default());
    let refusal = nodes[0].replica.join(copy, false).unwrap_err();
    assert!(refusal.message.contains("restored"), "{refusal}");
    nodes[0].replica.found(1).unwrap();
    let copy = nodes[0].delta(&Vector::default());
    nodes[1].replica.join(copy, true).unwrap();
    nodes[1].sql("UPDATE orders SET state = 'back'");
    assert_orders(&mut nodes[..2], "1,back");
}
