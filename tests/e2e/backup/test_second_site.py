"""A standby site and a rehearsal beside a running cluster. See also soak_standby_site.py."""

import sys

import pytest

from harness.nodes import ITEMS
from harness.steps.backups import restorable_moment, write
from harness.steps.sites import (
    back_up_continuously,
    keep_uploads,
    kinds,
    recover_beside,
    start_as_set_up,
    uploads,
)
from harness.support import wait


def start_alone(hosts, directory):
    """Starts the first host, and returns the place of its backups and their key."""
    keep_uploads(hosts)
    store, key = back_up_continuously(hosts, directory)
    hosts.start(*ITEMS, nodes=1)
    (uploads(hosts[0]) / "old").write_text("old")
    restorable_moment(hosts[0])
    wait(lambda: next(store.glob("*.backup")))
    return store, key


def names(host):
    return [name for (name,) in host.db.sql("SELECT name FROM items ORDER BY name")]


@pytest.mark.one_engine
def test_a_standby_site_follows_and_replaces_the_cluster(primary, directory):
    old, site, _ = primary
    store, key = start_alone(primary, directory)
    recover_beside(site, store, key, "--follow")
    start_as_set_up(site)
    wait(lambda: (uploads(site) / "old").read_text() == "old")

    write(old, "INSERT INTO items (name) VALUES ('plum')")
    (uploads(old) / "old").rename(uploads(old) / "new")
    wait(lambda: [path.name for path in uploads(site).glob("[a-z]*")] == ["new"])
    assert "standby site for" in site.cli("status")
    assert "FAIL" not in site.cli("doctor")
    site.get("/readyz").expect(503)
    (directory / "motd").write_text("hello\n")
    old.cli("config set web/motd", directory / "motd")
    wait(lambda: next(store.glob("continuous/shared-files/[0-9]*-writer")))

    assert "promoted" in site.cli("backup promote --force")
    wait(lambda: names(site) == ["apple", "pear", "plum"])
    wait(lambda: site.request(site.proxy, "/health").expect(200))
    write(site, "INSERT INTO items (name) VALUES ('quince')")
    assert (uploads(site) / "new").read_text() == "old"
    assert site.cli("config get web/motd") == "hello\n"
    wait(lambda: "backup-place-taken" in kinds(old))
    assert "backup release" not in old.cli("status", code=None)
    restorable_moment(site)


@pytest.mark.engines("sqlite")
def test_a_rehearsal_has_the_data_and_does_nothing_in_the_clusters_name(primary, directory):
    old, rehearsal, _ = primary
    command = [sys.executable, "-c", "pass"]
    old.settings["jobs.bill"] = {"command": command, "schedule": "0 0 1 1 *"}
    old.settings["alert_receivers.ops"] = {"url": f"http://127.0.0.1:{old.app_port}/alerts"}
    store, key = start_alone(primary, directory)

    said = recover_beside(
        rehearsal, store, key, "--rehearse", "--set", f"backup.dir={store}", code=1
    )
    assert "must not store backups" in said
    said = recover_beside(rehearsal, store, key, "--rehearse", code=None)
    assert said.startswith("ba1") and "nothing was changed" not in said.lower(), said
    settings = rehearsal.config.read_text()
    assert not any(table in settings for table in ("[backup]", "[jobs.", "[alert_receivers."))
    start_as_set_up(rehearsal)
    wait(lambda: rehearsal.request(rehearsal.proxy, "/health").expect(200))
    assert names(rehearsal) == ["apple", "pear"]
    assert (uploads(rehearsal) / "old").read_text() == "old"

    write(old, "INSERT INTO items (name) VALUES ('plum')")
    restorable_moment(old)
    assert "backup-place-taken" not in kinds(old)


@pytest.mark.engines("sqlite")
def test_a_promotion_without_the_storage_names_what_is_older(primary, directory):
    old, site, _ = primary
    store, key = start_alone(primary, directory)
    recover_beside(site, store, key, "--follow")
    start_as_set_up(site)
    wait(lambda: "it has the state of" in site.cli("status", code=None))

    # A changed shared file does not wait for the hourly download.
    (directory / "motd").write_text("hello\n")
    old.cli("config set web/motd", directory / "motd")
    wait(lambda: any(path.stat().st_size for path in site.data.glob("**/shared-files*")))

    for backup in store.glob("*.backup"):
        backup.write_bytes(b"")
    said = site.cli("backup promote --force", code=None)
    assert "promoted, with" in said and "since this site last downloaded them" in said
    assert wait(site.cli, "config get web/motd") == "hello\n"
