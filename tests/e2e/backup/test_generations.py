"""A planned move to other hosts, and what becomes of the old ones. See also soak_move.py."""

import json
import shutil

import pytest

from harness.caches import add_redis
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
from harness.support import holds, wait


def names(host):
    return [name for (name,) in host.db.sql("SELECT name FROM items ORDER BY name")]


def assert_has_stopped_serving(host, kind):
    wait(lambda: kind in kinds(host))
    wait(lambda: "a recovery has replaced" in host.get("/readyz").expect(503).text)
    with pytest.raises(ConnectionRefusedError):
        host.request(host.proxy, "/health")


@pytest.mark.soak
def test_a_clean_stop_stores_everything_and_the_old_site_stays_stopped(primary, directory):
    old, new, _ = primary
    add_redis(primary)
    keep_uploads(primary)
    store, key = back_up_continuously(primary, directory)
    primary.start(*ITEMS, nodes=1)
    restorable_moment(old)
    wait(lambda: next(store.glob("*.backup")))
    (uploads(old) / "last").write_text("last")
    wait(old.redis, "SET", "last", "1")
    write(old, "INSERT INTO items (name) VALUES ('plum')")
    old.stop()

    own = [f"--set=redis.{name}={new.settings['redis'][name]}" for name in ("url", "data_dir")]
    assert "stopped cleanly" in recover_beside(new, store, key, *own, code=None)
    start_as_set_up(new)
    wait(lambda: names(new) == ["apple", "pear", "plum"])
    assert (uploads(new) / "last").read_text() == "last"
    assert wait(new.redis, "KEYS", "*") == ["last"]

    # `backup setup` leaves such a file, whose settings need the database that the node now lacks.
    header = "# Written by `basic-agent backup setup`. It applies while the configuration file's"
    (old.data / "backup.toml").write_text(
        f'{header} own place is "".\n[backup]\ndir = "{store}"\nkey_file = "{key}"\n'
        "continuous = true\n"
    )
    del old.settings["backup"]
    old.start()
    assert_has_stopped_serving(old, "backup-place-taken")
    assert f"init --recover {store}" in old.cli("status", code=1)
    assert (uploads(old) / "last").exists()
    assert "backup-place-taken" not in kinds(new)


@pytest.mark.soak
@pytest.mark.engines("sqlite")
def test_old_hosts_learn_from_the_recovered_one_and_new_hosts_join_it(primary, directory):
    first, *others = primary
    keep_uploads(primary)
    key = directory / "backup.key"
    key.touch(0o600)
    key.write_text("k" * 32)
    # Only this host has the backups, so no storage can tell the others.
    store = directory / "backups"
    first.settings["backup"] = {"dir": str(store), "key_file": str(key), "interval": "2s"}
    primary.start(*ITEMS)
    primary.wait_redundant()
    known = set(store.glob("*.backup"))
    wait(lambda: len(set(store.glob("*.backup")) - known) >= 2)
    for host in primary:
        host.kill()
    shutil.rmtree(first.data)
    first.config.unlink()
    recover_beside(first, store, key)
    start_as_set_up(first)
    wait(write, first, "INSERT INTO items (name) VALUES ('plum')")

    for host in others:
        host.start()
    for host in others:
        assert_has_stopped_serving(host, "site-replaced")
    holds(lambda: names(first) == ["apple", "pear", "plum"], 2)
    assert len(json.loads(first.cli("members --json"))["members"]) == 1

    # Its old data must not enter, but the same host is welcome as a new node.
    joiner = others[0]
    joiner.stop()
    token = first.cli("token").strip()
    assert "separated by a recovery" in joiner.cli(
        "join", code=1, env={"BASIC_AGENT_JOIN_TOKEN": token}
    )
    shutil.rmtree(joiner.data)
    for file in joiner.db.path.parent.glob(f"{joiner.db.path.name}*"):
        file.unlink()
    joiner.start()
    wait(lambda: names(joiner) == ["apple", "pear", "plum"])
    primary.wait_redundant([first, joiner])


@pytest.mark.engines("sqlite")
def test_a_storage_that_is_unreachable_stops_nothing(primary, directory):
    host = primary[0]
    store, _ = back_up_continuously(primary, directory)
    primary.start(*ITEMS, nodes=1)
    restorable_moment(host)
    host.stop()
    store.rename(directory / "unmounted")
    store.write_text("not a directory")
    primary.start(nodes=1)
    write(host, "INSERT INTO items (name) VALUES ('plum')")
    wait(lambda: "continuous-backup-failed" in kinds(host))
    host.get("/readyz").expect(200)
    host.stop()
