"""Schema changes, and tables that need attention."""

import secrets
from contextlib import ExitStack

import pytest

from harness.nodes import ITEMS
from harness.support import wait


@pytest.mark.one_engine
def test_with_pause_additions_follow_and_a_rename_needs_schema_apply(cluster):
    cluster.start(*ITEMS, migrations="pause")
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


def replicated_write(node):
    response = node.register(secrets.token_hex(4)).expect(200)
    assert "Basic-Replication" not in response.headers


@pytest.mark.ci_engine("mariadb")
def test_migrations_follow_and_survive_the_writer(cluster):
    cluster.start(*ITEMS, "CREATE TABLE spare (id AUTO_ID, n INT)")
    writer, other, third = cluster.roles()
    other.db.sql("ALTER TABLE items RENAME COLUMN amount TO stock")
    cluster.wait_rows("SELECT name, stock FROM items", [("apple", 1), ("pear", 2)])
    cluster.wait_identical()
    writer.db.sql(
        "ALTER TABLE items DROP COLUMN stock",
        "DROP TABLE spare",
        "CREATE VIEW names AS SELECT name FROM items",
    )
    cluster.wait_rows("SELECT name FROM names", [("apple",), ("pear",)])
    wait(lambda: "spare" not in str(third.db.schema()) and "stock" not in str(third.db.schema()))
    assert '"stock":2' in third.saved_rows()
    wait(lambda: replicated_write(other))
    wait(lambda: len(other.status()["failover"]["standbys"]) == 2)
    writer.kill()
    wait(lambda: replicated_write(other))


@pytest.mark.soak
def test_a_tool_that_drops_the_agents_tables_keeps_its_migration(cluster):
    cluster.start(*ITEMS)
    writer, *_ = cluster.roles()
    prefix = "_basic_agent." if writer.db.url.startswith("postgres") else "_basic_agent_"
    tables = [prefix + name for name in ("links", "outbox", "shadow", "state")]
    drops = [f"DROP TABLE IF EXISTS {table}" for table in tables]
    writer.db.sql(*drops, "ALTER TABLE items ADD COLUMN stars INT DEFAULT 3")
    cluster.wait_rows("SELECT name, stars FROM items", [("apple", 3), ("pear", 3)])
    cluster.wait_ready()
    writer.add_item("plum")
    cluster.wait_items(apple=1, pear=2, plum=0)


@pytest.mark.one_engine
def test_the_writer_serves_alone_while_an_unreplicated_table_has_rows(cluster, engine):
    create = {
        "sqlite": "VIRTUAL TABLE log_lines USING fts5(line)",
        "postgres": "UNLOGGED TABLE log_lines (line TEXT)",
    }
    create = create.get(engine, "TABLE log_lines (line TEXT) ENGINE=MyISAM")
    for node in cluster[1:]:
        node.db.sql(f"CREATE {create}")
    cluster.start(f"CREATE {create}")
    writer, other, _ = cluster.roles()
    writer.wait_problem("log_lines", "not replicated", "exclude")
    assert "side effect" in writer.cli("database plan", code=None)
    writer.db.sql("INSERT INTO log_lines VALUES ('a')")
    other.register("ann").expect(200)
    assert other.rotation() == {writer.name}
    assert "not replicated" in other.cli("database verify", code=1)
    assert "lacks rows" in other.cli("database writer", other.name, code=1)
    wait(lambda: other.status()["failover"]["standbys"] == [])
    for node in cluster:
        node.agent.kill()
    for node in cluster:
        node.start(exclude=["log_*"])
    cluster.wait_ready()
    wait(lambda: writer.replica()["problems"] == [])


@pytest.mark.engines("postgres")
@pytest.mark.soak
def test_no_commit_is_called_safe_while_the_standbys_cannot_apply_it(hosts):
    hosts.start(*ITEMS)
    hosts.wait_redundant()
    writer, *standbys = hosts.roles()

    def is_safe(host):
        return "may fail without losing a commit" in host.cli("status", code=None)

    wait(is_safe, writer)
    with ExitStack() as stack:
        for standby in standbys:
            execute = stack.enter_context(standby.db.session())
            execute("BEGIN")
            execute("LOCK TABLE items IN EXCLUSIVE MODE")
        writer.add_item("plum")
        for host in hosts:
            wait(lambda host=host: not is_safe(host))
    wait(is_safe, writer)


@pytest.mark.ci_engine("sqlite")
def test_a_held_response_covers_a_new_table(cluster):
    cluster.start()
    writer, other, _ = cluster.roles()
    writer.db.sql(*ITEMS)
    assert "Basic-Replication" not in other.register("ann").expect(200).headers
    assert other.db.column("SELECT COUNT(*) FROM items") == [2]
