"""What the agents store in a bucket, and who may. See also soak_backup.py."""

import json
import random
import shutil
import threading
from contextlib import closing

import pytest

from harness.cluster import Cluster
from harness.launching import sql_app
from harness.networks import require_root
from harness.nodes import ITEMS
from harness.servers.bucket import Bucket
from harness.steps.backups import restorable_moment, write
from harness.steps.buckets import URL, configure, credentials, private
from harness.steps.directories import with_uploads
from harness.steps.drills import drill
from harness.steps.observing import wait_status
from harness.stores import primary_store
from harness.support import MIB, wait


@pytest.fixture
def bucket():
    with closing(Bucket()) as bucket:
        yield bucket


@pytest.fixture
def hosts(engine, directory):
    """Two nodes of the topology primary on loopback, where the bucket is."""
    with Cluster(directory, engine, primary_store(engine), app=sql_app) as hosts:
        hosts.add(2)
        yield hosts


def add(host, name):
    write(host, f"INSERT INTO items (name, amount) VALUES ('{name}', 1)")
    return restorable_moment(host)


def kinds(node):
    return {finding["kind"] for finding in node.findings()}


def test_one_command_sets_up_all_nodes_and_a_copy_is_refused(agents, directory):
    require_root()
    names = private(directory / "hosts", "127.0.0.1 localhost bucket.localhost\n")
    first, second = agents[:2]
    for node in (first, second):
        node.mount({"/etc/hosts": names})
    agents.start(nodes=2)
    with closing(Bucket(in_host=True)) as bucket:

        def set_up(node, url=URL, access="first", code=0):
            flags = ("--endpoint", bucket.url, "--credentials-file", credentials(directory, access))
            return node.cli("backup setup --json", url, *flags, code=code)

        assert "InvalidAccessKeyId" in set_up(first, access="wrong", code=1)
        assert first.get("/v1/backups").status == 409
        result = json.loads(set_up(first))
        assert result["drill"]["error"] is None and result["not_set_up"] == []
        assert second.get("/v1/backups").json()["directory"] == URL
        assert second.cli("backup recovery-key").strip() == result["recovery_key"]

        # The original is down, so nothing but the storage can tell that this is a copy.
        for node in (first, second):
            node.stop()
        original = first.data.rename(first.data.with_name("original"))
        shutil.copytree(original, first.data)
        before = len(bucket.uploads)
        first.start()
        wait(lambda: "backup-host-copied" in kinds(first))
        assert "is a copy" in set_up(first, code=1)
        assert bucket.uploads[before:] == []

        # A host that was moved is accepted, because a known one is in its cluster.
        second.start()
        wait(lambda: "backup-host-copied" not in kinds(first))


@pytest.mark.engines("sqlite")
def test_changed_secrets_and_a_corrupt_log_leave_the_newest_moment(hosts, bucket, directory):
    host = hosts[0]
    configure(hosts, bucket, directory, continuous=True)
    hosts.start(*ITEMS, nodes=1)
    wait(lambda: host.get("/v1/backups").json()["restorable"][0])

    bucket.access_keys = {"second"}
    credentials(directory, "second")
    old_key = shutil.copy(directory / "key", directory / "old.key")
    private(directory / "key", "n" * 32)
    assert host.cli("backup recovery-key").startswith("br1.")
    wait_status(host, "still encrypted with an earlier key")
    wait(lambda: bucket.names("/settings/")[1])

    name = bucket.names("/log/")[0]
    bucket.objects[name] = b"corrupt", bucket.objects[name][1]
    assert "is corrupt" in drill(host, passes=False)["error"]
    wait(lambda: bucket.names("/chains/")[1])
    moment = add(host, "plum")
    for number, key in enumerate([directory / "key", old_key]):
        target = directory / f"then-{number}"
        host.cli("restore --at", moment, "--to", target, "--key-file", key)
        assert b"plum" in (target / "database.sqlite").read_bytes()


@pytest.mark.soak
@pytest.mark.engines("sqlite")
def test_files_cost_what_has_changed_and_do_not_delay_the_log(hosts, bucket, directory):
    configure(hosts, bucket, directory, continuous=True)
    uploads = {host: with_uploads(host) for host in hosts}
    files = {name: random.randbytes(3 * MIB) for name in ("photo", "events")}
    for name, content in files.items():
        (uploads[hosts[0]] / name).write_bytes(content)
    hosts.start(*ITEMS, nodes=2)
    old, new = hosts
    wait(lambda: bucket.names("/backups/")[0])
    add(old, "plum")
    chunks = sum(len(bucket.objects[name][0]) for name in bucket.names("/chunks/"))
    assert 6 * MIB < chunks < 7 * MIB, "both kinds of backup share the chunks"

    before = len(bucket.uploads)
    hosts.hand_over(new)
    for line in (b"one", b"two", b"three"):
        with (uploads[new] / "events").open("ab") as file:
            file.write(line)
        files["events"] += line
        appended = add(new, line.decode())
    stored = [size for name, size in bucket.uploads[before:] if "/chunks/" in name]
    assert len(stored) <= 2, "only the end of the file, and only once"

    resumed = threading.Event()
    bucket.before_upload = lambda name: "/chunks/" in name and resumed.wait(50)
    (uploads[new] / "video").write_bytes(random.randbytes(MIB))
    add(new, "quince")
    late = add(new, "cherry")
    resumed.set()
    said = new.cli("restore --at", late, "--to", directory / "late", code=None)
    assert b"cherry" in (directory / "late/database.sqlite").read_bytes(), said
    assert "were still being uploaded" in said
    new.cli("restore --at", appended, "--to", directory / "then")
    restored = directory / "then/directories/uploads"
    assert {path.name: path.read_bytes() for path in restored.iterdir()} == files
