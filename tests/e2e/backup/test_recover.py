"""`init --recover` on a new host, without systemd. See also soak_recovery.py."""

import secrets
import shutil

import pytest

from harness.cluster import hosts_of
from harness.nodes import ITEMS
from harness.steps.recovering import lose_and_recover
from harness.steps.releases import UPDATE, Shop
from harness.steps.sites import back_up_continuously, kinds, start_as_set_up
from harness.stores import primary_store
from harness.support import wait


@pytest.mark.engines("sqlite", "mariadb")
@pytest.mark.ci_engine("mariadb")
def test_a_node_returns_from_a_scheduled_backup(primary, engine, directory):
    lose_and_recover(primary, engine, directory, continuous=False)


@pytest.mark.soak
@pytest.mark.engines("postgres")
def test_a_node_returns_from_the_continuous_backup(primary, engine, directory):
    lose_and_recover(primary, engine, directory, continuous=True)


@pytest.mark.soak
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


@pytest.fixture
def alone(engine, directory):
    with hosts_of(directory, engine, primary_store(engine), count=1) as hosts:
        yield hosts


@pytest.mark.engines("sqlite")
def test_a_secret_and_a_release_from_after_the_scheduled_backup_return(alone, directory):
    host = change_and_recover(alone, directory, continuous=True)
    start_as_set_up(host)
    assert wait(lambda: host.read().expect(200)).text == "v2 second"
    assert "v2" in host.cli("deploy --list")


@pytest.mark.soak
@pytest.mark.engines("sqlite")
def test_a_recovered_node_serves_while_it_cannot_install_the_release(alone, directory):
    host = change_and_recover(alone, directory, continuous=False)
    update = host.directory / "update"
    update.write_text("#!/bin/sh\nexit 1\n")
    start_as_set_up(host)
    assert wait(lambda: host.read().expect(200)).text == "v1 second"
    assert "app-outdated" in kinds(host)
    update.write_text(UPDATE)
    wait(lambda: host.read().expect(200).text == "v2 second")


def change_and_recover(hosts, directory, continuous):
    """After the only scheduled backup, the shop gets a secret and a release, and loses its host."""
    store, key = back_up_continuously(hosts, directory)
    hosts.configure("backup", continuous=continuous)
    [host] = Shop(hosts).hosts
    backups = wait(lambda: list(store.glob("*.backup")) or False)
    taken = wait(lambda: host.get("/v1/backups").json()["files"][0]["taken"])

    def stored(folder):
        return [path.stat() for path in store.glob(f"continuous/{folder}/[0-9]*")]

    # The comment makes the encrypted object recognisable by its size.
    file = directory / "new.env"
    file.write_text(f"# {secrets.token_hex(10_000)}\nKEY=second\n")
    host.cli("config set agent/app.env --wait 60s", file)
    host.cli("deploy v2")
    installed = (host.data / "deployed-version").stat().st_mtime
    wait(lambda: any(each.st_size > 10_000 for each in stored("shared-files")))
    wait(lambda: any(each.st_mtime >= installed for each in stored("settings")))
    if continuous:
        # The migration has made the writer store its log, so the recovery replays that.
        wait(lambda: host.get("/v1/backups").json()["restorable"][-1]["until"] >= taken)
    host.kill()
    assert list(store.glob("*.backup")) == backups

    host.config.unlink()
    shutil.rmtree(host.data)
    for lost in host.db.path.parent.glob(f"{host.db.path.name}*"):
        lost.unlink()
    (host.directory / "shop/release.py").write_text("VERSION = 'v1'\n")
    (host.directory / "shop.env").write_text("KEY=first\n")
    own = f"--id n9 --peer-listen {host.address}:{host.peer} --data-dir {host.data}"
    # With the old place, the command would first wait for the log's silence.
    own += f" --set backup.dir={directory / 'new-backups'}"
    host.cli(f"init {own} --key-file {key} --yes --recover", store)
    return host
