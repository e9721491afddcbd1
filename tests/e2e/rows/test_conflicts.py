"""Rows written independently on two nodes, and the `conflicts` commands."""

import json

import pytest

from harness.nodes import ITEMS, account
from harness.support import wait


def write_apart(cluster, earlier, later):
    """Runs a statement on each of the two replicas while their agents are stopped."""
    _, *replicas = cluster.roles()
    for node, statement in zip(replicas, (earlier, later), strict=True):
        node.agent.kill()
        node.db.write_first(statement)
    for node in replicas:
        node.start()
    cluster.wait_ready()


def wait_conflicts(cluster, count):
    wait(lambda: all(len(n.conflicts()) == n.status()["conflicts"] == count for n in cluster))


def clashes(node, conflict):
    return node.get(f"/v1/database/conflicts/{conflict['id']}/clashes").json()["items"]


@pytest.mark.one_engine
def test_unique_conflicts_are_listed_and_resolved(cluster):
    cluster.start(ITEMS[0])
    write_apart(
        cluster,
        "INSERT INTO items VALUES (101, 'fig', 1), (102, 'plum', 1)",
        "INSERT INTO items VALUES (201, 'fig', 2), (202, 'plum', 2)",
    )
    cluster.wait_items(fig=1, plum=1)
    wait_conflicts(cluster, 2)
    node = cluster[0]
    wait(lambda: "conflict" in node.cli("status", code=None))
    listed = json.loads(node.cli("database conflicts list --json"))["items"]
    assert all(each["table"] == "items" and each["reason"] for each in listed)
    ids = {int(each["key"]["id"]): each["id"] for each in listed}
    assert "fig" in node.cli("database conflicts show", ids[201])
    node.cli("database conflicts resolve", ids[201], "--discard")
    node.cli("database conflicts resolve", ids[202], "--restore", "--set", "name=prune")
    cluster.wait_items(fig=1, plum=1, prune=2)
    wait_conflicts(cluster, 0)


@pytest.mark.ci_engine("sqlite")
def test_a_conflict_names_the_row_and_columns_that_it_clashes_with(cluster):
    parts = "CREATE TABLE parts (id INT PRIMARY KEY, name VARCHAR(40), item INT, {})"
    cluster.start(
        "CREATE TABLE items (id INT PRIMARY KEY, name VARCHAR(40) UNIQUE)",
        parts.format("FOREIGN KEY (item) REFERENCES items (id)"),
        nodes=2,
    )
    writer, replica = cluster.roles()
    replica.agent.kill()
    writer.db.write_first("INSERT INTO items VALUES (1, 'fig')")
    replica.db.sql("INSERT INTO items VALUES (2, 'fig')")
    replica.db.sql("INSERT INTO parts VALUES (3, 'stem', 2)")
    replica.start()
    wait_conflicts(cluster[:2], 2)
    assert {each["reason"]: clashes(writer, each) for each in writer.conflicts()} == {
        "unique": [{"columns": ["name"], "row": {"id": 1, "name": "fig"}, "withheld": False}],
        "orphan": [{"columns": ["item"], "missing_parent": "items", "withheld": False}],
    }


@pytest.mark.engines("postgres")
def test_a_dead_writers_last_insert_loses_to_an_acknowledged_one(cluster):
    cluster.start()
    old, other, _ = cluster.roles()
    wait(lambda: other.register("before").expect(200))
    old.agent.kill()
    account(old.app_port, "register", "ann").expect(200)
    new = cluster.roles()[0]
    wait(lambda: other.register("ann").expect(200))
    acknowledged = new.db.sql("SELECT id, username FROM users")
    old.start()
    wait(lambda: "unacknowledged" in new.cli("database conflicts overwritten --json"))
    cluster.wait_rows("SELECT id, username FROM users", acknowledged)


@pytest.mark.engines("sqlite")
def test_rows_with_one_generated_id_are_both_withheld(cluster):
    cluster.start(*ITEMS)
    insert = "INSERT INTO items (name) VALUES ('{}')"
    write_apart(cluster, insert.format("fig"), insert.format("plum"))
    wait_conflicts(cluster, 2)
    cluster.wait_items(apple=1, pear=2)
    found = [clash for each in cluster[0].conflicts() for clash in clashes(cluster[0], each)]
    found = sorted((each["row"]["name"], each["columns"], each["withheld"]) for each in found)
    assert found == [("fig", ["id"], True), ("plum", ["id"], True)]
    cluster.roles()[0].add_item("quince")
    cluster.wait_rows("SELECT name FROM items WHERE id > 3", [("quince",)])
