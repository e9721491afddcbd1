"""A standby site and a rehearsal beside a running cluster. See also soak_standby_site.py."""

import sys
from contextlib import closing

import pytest

from harness.caches import add_redis
from harness.nodes import ITEMS
from harness.servers.bucket import Bucket
from harness.steps.backups import restorable_moment, write
from harness.steps.sites import (
    back_up_continuously,
    keep_uploads,
    kinds,
    recover_beside,
    standby_report,
    start_as_set_up,
    uploads,
)
from harness.support import FAKETIME, wait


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

    said = site.cli("backup promote --force", code=None)
    assert "promoted, with" in said and "did not stop cleanly" in said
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


@pytest.mark.soak
@pytest.mark.engines("sqlite")
@pytest.mark.parametrize(
    "purpose", ["--rehearse", pytest.param("--follow", marks=pytest.mark.soak)]
)
def test_a_redis_without_persistence_starts_with_the_restored_keys(primary, directory, purpose):
    old, site, _ = primary
    add_redis(primary, "--save", "")
    store, key = back_up_continuously(primary, directory)
    keep_uploads(primary)
    primary.configure("backup", interval="2s")
    primary.start(*ITEMS, nodes=1)
    wait(old.redis, "SET", "session", "alice")
    for _ in range(2):
        before = set(store.glob("*.backup"))
        wait(lambda before=before: set(store.glob("*.backup")) > before)
    restorable_moment(old)

    own = [f"--set=redis.{name}={site.settings['redis'][name]}" for name in ("url", "data_dir")]
    recover_beside(site, store, key, purpose, *own)
    start_as_set_up(site)
    if purpose == "--follow":
        wait(lambda: standby_report(site)["moment"] is not None)
        assert "promoted" in site.cli("backup promote --force")
    assert wait(site.redis, "KEYS", "*") == ["session"]
    assert not (site.redis.directory / "dump.rdb").exists()


@pytest.mark.soak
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


@pytest.mark.soak
@pytest.mark.engines("sqlite")
def test_a_host_whose_clock_is_ahead_does_not_replace_a_running_cluster(primary, directory):
    store, key = start_alone(primary, directory)
    ahead = ("env", f"LD_PRELOAD={FAKETIME}", "FAKETIME=+600", "FAKETIME_DONT_FAKE_MONOTONIC=1")
    said = recover_beside(primary[1], store, key, code=1, wrapper=ahead)
    assert "a cluster still stores its backups" in said
    assert "backup-place-taken" not in kinds(primary[0])


@pytest.mark.soak
@pytest.mark.engines("sqlite")
def test_a_site_reports_a_storage_that_hangs_and_is_promoted_without_it(primary, directory):
    old, site, _ = primary
    keep_uploads(primary)
    outside = primary.network.attach("storage", 254)
    with outside:
        bucket = Bucket(address=outside.address)
    with closing(bucket):
        key, credentials, recovery_key = (directory / name for name in ("key", "aws", "recovery"))
        for file in (key, credentials, recovery_key):
            file.touch(0o600)
        key.write_text("k" * 32)
        credentials.write_text("aws_access_key_id = first\naws_secret_access_key = secret\n")
        url = "s3://bucket/shop"
        files = {"key_file": str(key), "credentials_file": str(credentials)}
        primary.configure("backup", url=url, endpoint=bucket.url, continuous=True, **files)
        primary.start(*ITEMS, nodes=1)
        restorable_moment(old)
        wait(lambda: old.get("/v1/backups").json()["files"][0])
        recovery_key.write_text(old.cli("backup recovery-key"))
        recover_beside(site, url, recovery_key, "--follow")
        start_as_set_up(site)
        wait(lambda: standby_report(site)["moment"] is not None)

        bucket.responding.clear()
        wait(lambda: "no response within" in (standby_report(site)["error"] or ""))
        assert "standby-site-failed" in kinds(site)
        assert "promoted" in site.cli("backup promote --force", code=None)
        wait(lambda: names(site) == ["apple", "pear"])


@pytest.mark.engines("sqlite")
def test_a_rehearsal_gets_the_apps_secrets_only_if_asked(primary, directory):
    old, plain, asked = primary
    variables = directory / "app.env"
    variables.write_text("MAIL_PASSWORD=swordfish\n")
    old.settings["app"]["environment_file"] = str(variables)
    old.settings['files."web/keys"'] = {"path": str(directory / "keys")}
    store, key = start_alone(primary, directory)

    def has_secrets(host, *flags):
        recover_beside(host, store, key, "--rehearse", *flags)
        files = [path for path in host.data.iterdir() if path.is_file()]
        has_variables = any(b"swordfish" in file.read_bytes() for file in files)
        return has_variables, "web/keys" in host.config.read_text()

    assert has_secrets(plain) == (False, False)
    assert has_secrets(asked, "--with-secrets") == (True, True)
