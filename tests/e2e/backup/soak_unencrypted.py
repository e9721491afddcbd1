"""The upgrade of a cluster whose backups have no key. `scripts/soak database-upgrade` runs this."""

import json
import os
from pathlib import Path

import pytest

from harness.nodes import AGENT, ITEMS
from harness.steps.backups import restorable_moment, restored, write
from harness.support import wait


def is_encrypted(node, backup):
    return json.loads(node.cli("backup verify --json", backup))["encrypted"]


@pytest.mark.engines("sqlite")
def test_an_unencrypted_log_is_encrypted_after_the_last_upgrade(primary, directory):
    store, hosts = directory / "backups", primary[:2]
    primary.configure("backup", dir=str(store), continuous=True)
    for host in hosts:
        host.binary = Path(os.environ["NEWEST_RELEASED_AGENT"])
    primary.start(*ITEMS, nodes=2)
    old = wait(lambda: next(store.glob("*.backup")))
    moments = {"pear": restorable_moment(primary.roles()[0])}

    for host, name in zip(hosts, ("plum", "quince"), strict=True):
        assert not list(directory.rglob("generated-backup.key"))
        host.stop()
        host.binary = AGENT
        host.start()
        primary.wait_redundant(hosts)
        writer = primary.roles()[0]
        if host is hosts[-1]:
            wait(lambda: all(each.get("/v1/backups").json()["encrypted"] for each in hosts))
        write(writer, f"INSERT INTO items (name) VALUES ('{name}')")
        moments[name] = restorable_moment(writer)

    for name, moment in moments.items():
        assert name in restored(writer, moment)
    assert not is_encrypted(writer, old)
    wait(lambda: is_encrypted(writer, max(store.glob("n1-*.backup"))))
    newest = max(store.glob("continuous/log/*/[0-9]*"), key=lambda path: path.stat().st_mtime)
    assert newest.read_bytes()[0] == 1
