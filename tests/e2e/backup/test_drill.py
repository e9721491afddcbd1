"""The backup drill. See also soak_drill.py."""

import sqlite3
from contextlib import closing

import pytest

from harness.nodes import ITEMS
from harness.steps.directories import with_uploads
from harness.steps.drills import check_standby, corrupt, drill, scratch
from harness.support import wait


@pytest.mark.engines("sqlite", "postgres")
@pytest.mark.soak
def test_a_standby_restores_the_backup_and_its_log(primary, engine, directory):
    check_standby(primary, engine, directory)


def test_the_schedule_reports_a_corrupt_backup_until_a_drill_passes(agents, directory):
    node, store = agents[0], directory / "backups"
    uploads = with_uploads(node)
    with closing(sqlite3.connect(uploads / "own.db")) as db:
        db.execute("CREATE TABLE notes (text)")
    agents.start(nodes=1)
    assert "set [backup] dir or url" in node.cli("backup drill", code=None)
    node.kill()
    (node.data / "drill/left by a crash").mkdir(parents=True)
    agents.configure("backup", dir=str(store), drill_interval="1s")
    agents.start(nodes=1)
    last = wait(lambda: dict(node.get("/v1/safety").json()["drill"]))
    assert last["error"] is None and "1 opened with SQLite" in last["checked"][-1], last
    [backup] = store.glob("*.backup")
    intact = backup.read_bytes()
    corrupt(backup)
    wait(lambda: backup.name in node.cli("status", code=1))
    backup.write_bytes(intact)
    wait(lambda: "the last drill passed" in node.cli("status"))
    wait(lambda: not scratch(node).exists())


@pytest.mark.engines("sqlite", "postgres")
@pytest.mark.ci_engine("sqlite")
def test_a_drill_of_per_node_says_what_it_has_checked(cluster, engine, directory):
    cluster.configure("backup", dir=str(directory / "backups"))
    cluster.start(*ITEMS, nodes=1)
    expected = "integrity check passed" if engine == "sqlite" else "NOT LOADED"
    assert expected in "\n".join(drill(cluster[0])["checked"])
    status = cluster[0].cli("status")
    assert ("without loading the database" in status) == (engine != "sqlite")
