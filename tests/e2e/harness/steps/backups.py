"""Steps around backups and restores."""

import shutil
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

from harness.stores import Pages
from harness.support import BINARIES, run, wait


def restorable_moment(node):
    """Returns a second after this call, once it can be restored."""
    moment = datetime.fromtimestamp(int(time.time()) + 3, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

    def first_stored():
        span = node.get("/v1/backups").json()["restorable"][-1]
        return span["until"] >= moment and max(moment, span["from"])

    return wait(first_stored)


def write(host, statement):
    (host.each if isinstance(host.store, Pages) else host.db.sql)(statement)


def restored(host, moment):
    """The text of the database's dump or file at that time."""
    with tempfile.TemporaryDirectory(dir=host.config.parent) as target:
        host.cli("restore --at", moment, "--to", target)
        return next(Path(target).glob("database.*")).read_bytes().decode(errors="replace")


def destroy(nodes):
    """Leaves only the configuration files and the cluster secret."""
    for node in nodes:
        node.kill()
        shutil.rmtree(node.data, ignore_errors=True)
        if node.db:
            node.db.wipe()
        for directory in node.settings["app"].get("directories", []):
            shutil.rmtree(directory)
    nodes[0].settings["peer"]["seeds"] = []


def start_without_tables(cluster):
    """Starts the first node, with an app that leaves the database alone."""
    cluster[0].app.start(BINARIES / "sample-server", "--port", cluster[0].app_port)
    cluster.start(nodes=1)


def outside(host):
    """A directory that the server can write to."""
    path = host.db.directory / "outside"
    path.mkdir()
    shutil.chown(path, host.store.owner)
    return path


def restore(node, *arguments, code=0):
    """Returns the command's remarks."""
    words = (node.binary, "restore", *arguments, "--config", node.config)
    return run("sh", "-c", '"$@" 2>&1', "sh", *words, code=code)
