"""`init --recover` on a new host, without systemd. See also soak_recovery.py."""

import shutil

import pytest

from harness.nodes import ITEMS
from harness.steps.recovering import lose_and_recover
from harness.support import wait


@pytest.mark.engines("sqlite", "mariadb")
def test_a_node_returns_from_a_scheduled_backup(primary, engine, directory):
    lose_and_recover(primary, engine, directory, continuous=False)


@pytest.mark.engines("postgres")
def test_a_node_returns_from_the_continuous_backup(primary, engine, directory):
    lose_and_recover(primary, engine, directory, continuous=True)


@pytest.mark.engines("sqlite", "mariadb")
def test_topology_primary_is_recovered_in_full_and_not_as_a_shared_database(primary, directory):
    old = primary[0]
    store = directory / "backups"
    key = directory / "backup.key"
    key.touch(0o600)
    key.write_text("k" * 32)
    old.settings["backup"] = {"dir": str(store), "key_file": str(key), "interval": "3s"}
    primary.start(*ITEMS, nodes=1)
    old.cli("alerts silence --all")
    known = set(store.glob("*.backup"))
    # The first may have begun earlier.
    wait(lambda: len(set(store.glob("*.backup")) - known) >= 2)
    old.kill()
    old.config.unlink()
    shutil.rmtree(old.data)

    own = f"--id n9 --peer-listen {old.address}:{old.peer} --data-dir {old.data}"
    output = old.cli(f"init {own} --key-file {key} --yes --recover", store, code=None)
    assert output.startswith("ba1"), output
    assert "shared database" not in output
    # Only a full restore reports this; a merge does not.
    assert "not restored: alert silences" in output
