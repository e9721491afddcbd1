"""Storage that differs from Amazon's: listings that lag, and a bucket at a domain of its own."""

import json
import os
import threading
from contextlib import closing

import pytest

from harness.servers.bucket import Bucket
from harness.steps.buckets import URL, configure, credentials
from harness.steps.directories import replicate
from harness.support import wait


@pytest.fixture
def bucket():
    with closing(Bucket()) as bucket:
        yield bucket


@pytest.mark.soak
@pytest.mark.engines("sqlite")
def test_a_bucket_at_its_own_domain_with_late_listings_is_set_up(primary, directory):
    primary.start("CREATE TABLE orders (name TEXT)", nodes=1)
    outside = primary.network.attach("storage", 254)
    with outside:
        bucket = Bucket(address=outside.address, own_domain=True)
    with closing(bucket):
        bucket.is_listed = lambda _, age: age > 1
        flags = ("--endpoint", bucket.url, "--credentials-file", credentials(directory, "first"))
        result = json.loads(primary[0].cli("backup setup --json", URL, *flags))
        assert result["drill"]["error"] is None
        assert "continuous backup: replayed" in str(result["drill"])
        assert [name.split("/")[:2] for name in bucket.names("/backups/")] == [["shop", "backups"]]


def test_the_lock_excludes_a_node_although_no_lock_is_listed(agents, bucket, directory):
    may_complete = threading.Event()
    completing = []

    def block(name):
        if name.startswith("shop/backups/"):
            completing.append(name)
            may_complete.wait()

    bucket.is_listed = lambda name, _: "/locks/" not in name
    bucket.before_upload = block
    configure(agents, bucket, directory, interval="1s")
    agents.start()
    wait(lambda: len(completing) > 0)
    # The others go on trying, about once a second.
    attempts = len(bucket.uploads)
    wait(lambda: len([name for name, _ in bucket.uploads[attempts:] if "/locks/" in name]) > 8)
    assert len(completing) == 1
    may_complete.set()


def test_no_chunk_of_a_backup_that_is_not_listed_is_deleted(agents, bucket, directory):
    """Every other backup is never listed, and each has a file that no other has."""
    node = agents[0]
    replicate(node)
    configure(agents, bucket, directory, interval="1s", keep=2, retention="1s")
    order = []

    def change_file(name):
        if name.startswith("shop/backups/"):
            order.append(name)
            (node.files / "file").write_bytes(os.urandom(1000))

    bucket.before_upload = change_file
    bucket.is_listed = lambda name, _: name not in order[::2]
    agents.start(nodes=1)
    wait(lambda: len(order) >= 6 and order[0] not in bucket.objects)
    node.stop()
    kept = bucket.names("shop/backups/")
    assert set(kept) & set(order[::2])
    for name in kept:
        node.cli("backup verify", f"s3://bucket/{name}")
