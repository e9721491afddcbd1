"""Schema changes, and tables that need attention."""

import pytest

from engines import SERVERS
from nodes import ITEMS
from support import wait


def test_additions_follow_and_a_rename_needs_schema_apply(cluster):
    cluster.start(*ITEMS)
    writer, other, _ = cluster.roles()
    writer.db.sql(
        "ALTER TABLE items ADD COLUMN stars INT NOT NULL DEFAULT 3",
        "CREATE INDEX items_by_stars ON items (stars)",
        "UPDATE items SET stars = 5 WHERE name = 'pear'",
    )
    cluster.wait_rows("SELECT name, stars FROM items", [("apple", 3), ("pear", 5)])
    wait(lambda: "items_by_stars" in str(other.db.schema()))

    writer.db.sql("ALTER TABLE items RENAME COLUMN amount TO stock", "UPDATE items SET stock = 7")
    writer.wait_state("paused")
    writer.wait_problem("items", "schema apply")
    assert "stock" in writer.cli("database schema diff", code=None)
    assert other.register("ann").expect(200).node == writer.name
    cluster.wait_items([other], apple=1, pear=2)
    other.cli("database schema apply --from", writer.name)
    cluster.wait_rows("SELECT name, stock FROM items", [("apple", 7), ("pear", 7)])
    cluster.wait_rows("SELECT username FROM users", [("ann",)])
    cluster.wait_ready()
    cluster.wait_identical()
    assert "apple" in other.saved_rows()


@pytest.mark.engines(*SERVERS)
def test_truncate_needs_schema_apply(cluster):
    cluster.start(*ITEMS)
    writer, *others = cluster.roles()
    writer.db.sql("TRUNCATE TABLE items")
    writer.add_item("plum")
    writer.wait_state("paused")
    writer.wait_problem("items", "schema apply")
    cluster.wait_items(others, apple=1, pear=2)
    writer.cli("database schema apply --from", writer.name)
    cluster.wait_items(plum=0)
    cluster.wait_ready()
    assert "apple" in others[0].saved_rows()


@pytest.mark.one_engine
def test_table_without_a_key_is_reported_until_excluded(cluster):
    cluster.start("CREATE TABLE log_lines (line TEXT)", nodes=1)
    node = cluster[0]
    node.wait_problem("log_lines", "key", "exclude")
    wait(lambda: "log_lines" in node.cli("status", code=None))
    node.agent.kill()
    cluster.start(nodes=1, exclude=["log_*"])
    assert node.replica()["problems"] == []


def test_a_held_response_covers_a_new_table(cluster):
    cluster.start()
    writer, other, _ = cluster.roles()
    writer.db.sql(*ITEMS)
    assert "Basic-Replication" not in other.register("ann").expect(200).headers
    assert other.db.column("SELECT COUNT(*) FROM items") == [2]
