"""Lost, replaced and diverged data."""

import shutil

import pytest

from harness.engines import OWN_PREFIX
from harness.nodes import ITEMS
from harness.support import wait

pytestmark = pytest.mark.soak


@pytest.mark.ci_engine("postgres")
def test_wiped_database_is_refilled(cluster):
    cluster.start(*ITEMS)
    victim = cluster.roles()[0]
    if victim.db.process:
        victim.db.wipe()
    else:
        # SQLite files must not be deleted while they are open.
        victim.kill()
        victim.db.wipe()
        victim.start()
    cluster.wait_items(apple=1, pear=2)
    cluster.wait_ready()
    victim.add_item("plum")
    cluster.wait_items(apple=1, pear=2, plum=0)


@pytest.mark.one_engine
@pytest.mark.parametrize("stale", [False, True], ids=["current", "stale"])
def test_lost_data_directory_replays_nothing(cluster, stale):
    cluster.start(*ITEMS)
    writer, _, victim = cluster.roles()
    victim.agent.kill()
    shutil.rmtree(victim.data)
    expected = {"apple": 1, "pear": 2}
    if stale:
        writer.db.sql("DELETE FROM items WHERE name = 'pear'", "UPDATE items SET amount = 9")
        expected = {"apple": 9}
    victim.start()
    wait(lambda: victim.replica()["state"] in ("ready", "blocked"))
    # Stale rows may be indistinguishable from rows that were never replicated.
    if stale and victim.replica()["state"] == "blocked":
        victim.cli("database adopt")
    cluster.wait_ready()
    victim.add_item("plum")
    cluster.wait_items(**expected, plum=0)
    assert writer.conflicts() == []


@pytest.mark.one_engine
@pytest.mark.parametrize("as_source", [False, True], ids=["replace", "as_source"])
def test_different_rows_wait_for_adopt(cluster, as_source):
    _, equal, different = cluster
    equal.db.sql(*ITEMS)
    different.db.sql(*ITEMS, "UPDATE items SET name = 'quince' WHERE name = 'pear'")
    cluster.start(*ITEMS, nodes=2)
    different.start()
    different.wait_state("blocked")
    different.wait_problem("adopt")
    different.get("/readyz").expect(503)
    cluster.wait_items([different], apple=1, quince=2)
    cluster.wait_items(cluster[:2], apple=1, pear=2)
    if as_source:
        different.cli("database adopt --as-source")
        for node in cluster[:2]:
            node.wait_state("blocked")
            node.cli("database adopt")
        cluster.wait_items(apple=1, quince=2)
    else:
        different.cli("database adopt")
        cluster.wait_items(apple=1, pear=2)
        assert "quince" in different.saved_rows()
    cluster.wait_ready()


@pytest.mark.engines("mariadb", "mysql")
def test_verify_finds_and_repair_removes_a_difference(cluster):
    cluster.start(*ITEMS)
    damaged = cluster.roles()[2]
    damaged.cli("database verify")
    # The applier's session variable hides the change from capture.
    damaged.db.sql("SET @basic_agent_applying = 1", "UPDATE items SET name = 'rot' WHERE id = 1")
    assert "items" in damaged.cli("database verify", code=1)
    assert "items" in damaged.cli("database repair", code=None)
    cluster.wait_items([damaged], rot=1, pear=2)
    damaged.cli("database repair --apply")
    cluster.wait_items(apple=1, pear=2)
    assert "rot" in damaged.saved_rows()
    wait(damaged.cli, "database verify")


@pytest.mark.one_engine
def test_backup_restores_rows(cluster):
    cluster.start(*ITEMS)
    writer, other, _ = cluster.roles()
    backup = cluster.directory / "rows.backup"
    other.cli("backup --output", backup)
    assert backup.stat().st_mode & 0o777 == 0o600
    writer.db.sql("DELETE FROM items WHERE name = 'pear'", "UPDATE items SET amount = 9")
    writer.add_item("plum")
    cluster.wait_items(apple=9, plum=0)
    other.cli("restore --as-new", backup)
    cluster.wait_items(apple=1, pear=2, plum=0)
    other.cli("restore --as-new --delete-newer", backup)
    cluster.wait_items(apple=1, pear=2)

    # After a total loss, the backup also supplies the schema.
    for node in cluster:
        node.kill()
        node.db.wipe()
        shutil.rmtree(node.data)
    cluster[0].settings["peer"]["seeds"] = []
    cluster.start()
    other.cli("restore --as-new", backup)
    cluster.wait_items(apple=1, pear=2)


@pytest.mark.ci_engine("mariadb")
def test_uninstall_leaves_the_schema_as_it_was(cluster):
    node = cluster[0]
    node.db.sql(*ITEMS)
    node.start_app()
    before = node.db.schema(), node.db.rows()
    cluster.start(nodes=1)
    assert OWN_PREFIX in str(node.db.schema())
    assert OWN_PREFIX in node.cli("database plan")
    node.cli("database uninstall")
    node.wait_state("uninstalled")
    assert (node.db.schema(), node.db.rows()) == before
    node.add_item("plum")
