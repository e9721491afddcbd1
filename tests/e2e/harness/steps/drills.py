"""Runs backup drills, and checks their results."""

import json

from harness.nodes import ITEMS
from harness.steps.backups import restorable_moment
from harness.steps.directories import with_uploads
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
    return node.data / "drill" if server is None else node.store.data_dir.with_suffix(".drill")


def corrupt(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def check_standby(primary, engine, directory):
    store = directory / "backups"
    hosts = primary[:2]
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
