"""The backup drill. See also soak_drill.py."""

import json
import sqlite3
from contextlib import closing

import pytest

from backup.test_continuous import primary, restorable_moment  # noqa: F401
from harness.nodes import ITEMS
from harness.support import wait


def drill(node, passes=True):
    """Returns the result, once a node has a backup to restore."""

    def run():
        said = node.cli("backup drill --json", code=None)
        assert "no running node has a backup" not in said
        return said

    said = wait(run)
    result = json.loads(said)
    assert (result["error"] is None) == passes, said
    return result


def scratch(node):
    server = node.settings.get("database", {}).get("data_dir")
    return node.data / "drill" if server is None else node.data_dir.with_suffix(".drill")


def with_uploads(node):
    uploads = node.config.with_name("uploads")
    uploads.mkdir()
    node.settings["app"]["directories"] = {"uploads": str(uploads)}
    return uploads


def corrupt(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


@pytest.mark.engines("sqlite", "postgres")
def test_a_standby_restores_the_backup_and_its_log(primary, engine, directory):  # noqa: F811
    check_standby(primary, engine, directory)


def check_standby(primary, engine, directory):  # noqa: F811
    store, hosts = directory / "backups", primary[:2]
    primary.configure("backup", dir=str(store), continuous=True)
    uploads = {host: with_uploads(host) for host in hosts}
    primary.start(*ITEMS, nodes=2)
    writer, standby = primary.roles()
    wait(lambda: standby.get("/v1/backups").json()["files"][0])
    (writer.each if engine == "sqlite" else writer.db.sql)(
        "CREATE TABLE later (id INT PRIMARY KEY)"
    )
    (uploads[writer] / "note").write_text("text")
    restorable_moment(writer)
    restorable_moment(standby)
    assert "no drill has run yet" in writer.cli("status", code=None)

    result = drill(writer)
    assert result["node"] == standby.name and result["duration_ms"] > 0
    scheduled, continuous = "\n".join(result["checked"]).split("continuous backup: replayed")
    assert "documents: " in scheduled and "database: " in scheduled
    assert "files: 1 equal to their hashes\n" in continuous
    tables = [int(text.split(" table")[0].split()[-1]) for text in (scheduled, continuous)]
    assert tables[1] == tables[0] + 1
    assert not scratch(standby).exists()
    wait(lambda: "the last drill passed" in writer.cli("status", code=None).splitlines()[0])
    assert "basic_agent_backup_drill_failing 0" in writer.get("/metrics").text
    if engine != "sqlite":
        return  # The rest is the same for all engines.

    pieces = list(store.glob("continuous/log/*/0000000001-*"))
    for piece in pieces:
        corrupt(piece)
    assert "is corrupt" in drill(writer, passes=False)["error"]
    for piece in pieces:
        piece.unlink()
    assert "log before that time is missing" in writer.cli("backup drill", code=1)
    assert not scratch(standby).exists()
    wait(lambda: "log before that time is missing" in writer.cli("status", code=1))
    assert "the last drill FAILED" in writer.cli("status", code=1).splitlines()[0]
    assert "basic_agent_backup_drill_failing 1" in writer.get("/metrics").text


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
def test_a_drill_of_per_node_says_what_it_has_checked(cluster, engine, directory):
    cluster.configure("backup", dir=str(directory / "backups"))
    cluster.start(*ITEMS, nodes=1)
    expected = "integrity check passed" if engine == "sqlite" else "NOT LOADED"
    assert expected in "\n".join(drill(cluster[0])["checked"])
    status = cluster[0].cli("status", code=None)
    assert ("without loading the database" in status) == (engine != "sqlite")
