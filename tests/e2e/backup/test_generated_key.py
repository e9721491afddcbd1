"""Backups in a directory are encrypted although the settings name no key."""

import json
import shutil

import pytest

from harness.nodes import AGENT, ITEMS
from harness.steps.sites import kinds, start_as_set_up
from harness.support import run, wait

UNSAVED = "backup-key-changed"


def is_encrypted(node, backup):
    return json.loads(node.cli("backup verify --json", backup))["encrypted"]


def test_all_nodes_share_the_key_across_a_rotation_and_ask_until_it_is_saved(agents, directory):
    first, second, third = agents
    store, key = directory / "backups", directory / "recovery.key"
    agents.start(nodes=2)
    first.settings["backup"] = {"dir": str(store)}
    first.write_config()
    first.cli("reload")
    backup = wait(lambda: next(store.glob("n1-*.backup")))
    assert wait(is_encrypted, second, backup)
    assert "--key-file" in run(AGENT, "backup", "verify", backup, code=2)
    wait(lambda: UNSAVED in kinds(first))
    key.touch(0o600)
    key.write_text(second.cli("backup recovery-key"))
    wait(lambda: UNSAVED not in kinds(first))

    # The node that has made the key is lost, and its successor would derive another one.
    first.cli("keys rotate")
    first.kill()
    third.settings["backup"] = {"dir": str(store)}
    third.settings["peer"]["seeds"] = [f"{second.address}:{second.peer}"]
    third.start()
    later = wait(lambda: next(store.glob("n3-*.backup")))
    for file in (backup, later):
        run(AGENT, "backup", "verify", file, "--key-file", key)
        assert is_encrypted(third, file)


@pytest.mark.engines("sqlite")
def test_a_lost_node_is_recovered_with_the_printed_key(primary, directory):
    host, store, key = primary[0], directory / "backups", directory / "recovery.key"
    host.settings["backup"] = {"dir": str(store)}
    primary.start(*ITEMS, nodes=1)
    wait(lambda: next(store.glob("*.backup")))
    printed = host.cli("backup recovery-key")
    key.touch(0o600)
    key.write_text(printed)
    host.kill()
    for lost in (host.config, directory / "peer.secret"):
        lost.unlink()
    shutil.rmtree(host.data)
    for lost in host.db.path.parent.glob(f"{host.db.path.name}*"):
        lost.unlink()

    own = f"--id n9 --peer-listen {host.address}:{host.peer} --data-dir {host.data}"
    host.cli(f"init {own} --key-file {key} --yes --recover", store)
    start_as_set_up(host)
    assert host.db.column("SELECT name FROM items ORDER BY name") == ["apple", "pear"]
    run(AGENT, "backup", "verify", wait(lambda: next(store.glob("n9-*.backup"))), "--key-file", key)
    assert host.cli("backup recovery-key") == printed
