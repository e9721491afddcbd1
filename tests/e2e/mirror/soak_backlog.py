"""Visitors upload while an import is being copied, and the writer ends meanwhile."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from harness.steps.systemd import wait_writer
from harness.support import wait
from lifecycle.steps import CONFIG
from mirror import scribe
from mirror.servers import wait_settled

FILES = 24_000
ALBUMS = f"""import os
for number in range({FILES}):
    os.makedirs(f"/var/cache/albums/{{number // 1000}}", exist_ok=True)
    with open(f"/var/cache/albums/{{number // 1000}}/{{number}}.jpg", "wb") as file:
        file.write(os.urandom(4000))
"""
COPY = "cp -r /var/cache/albums /data/photos"
TASK = f"[Service]\nType=oneshot\nUser=shop\nExecStart={COPY}\n"
JOB = f"""[jobs.import]
command = {COPY.split()}
schedule = "0 0 29 2 *"
"""
IMPORTS = {
    "login": COPY,
    "unit": "systemctl start import",
    "systemd-run": f"systemd-run --wait {COPY}",
    "job": "basic-agent jobs run import",
}


def count_photos(host):
    return int(host.sh("find /data/photos -name '*.jpg' | wc -l"))


def report(moment, hosts):
    """Prints and returns how many of the imported files each host has."""
    counts = [count_photos(host) for host in hosts]
    print(f"{moment}, at {time.monotonic():.1f} s: {counts}")
    return counts


@contextmanager
def uploads(entry):
    """Yields a list that gets the path and the time of each acknowledged upload."""
    acknowledged = []
    is_over = threading.Event()

    def upload(visitor):
        for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
            path = f"/data/photos/uploads/{visitor}-{number}.txt"
            request = f"curl -fsSi -m 200 -X PUT -d kept http://127.0.0.1:9402{path} || true"
            said = entry.sh(request)
            if said.endswith("stored") and "pending" not in said:
                acknowledged.append((path, time.monotonic()))
            is_over.wait(0.2)

    with ThreadPoolExecutor(2) as pool:
        visitors = [pool.submit(upload, name) for name in "ab"]
        try:
            yield acknowledged
        finally:
            is_over.set()
            for (_, earlier), (_, later) in itertools.pairwise(acknowledged):
                if later - earlier > 1:
                    print(f"no upload from {earlier:.1f} s to {later:.1f} s")
        for visitor in visitors:
            visitor.result()


@pytest.mark.parametrize(
    ("importer", "end"), [("login", "restart"), *((name, "power-loss") for name in IMPORTS)]
)
def test_uploads_go_on_before_an_import_is_copied(hosts, importer, end):
    first, *others = everything = hosts(3)
    scribe.install(first)
    first.write("/etc/systemd/system/import.service", TASK)
    scribe.cluster(everything)
    for host in everything:
        host.write("/run/job.toml", JOB)
        host.sh(f"cat /run/job.toml >>{CONFIG}; systemctl reload basic-agent")
    first.sh("install -d -o shop /data/photos")
    first.write("/run/albums.py", ALBUMS)
    first.sh("python3 /run/albums.py")
    wait_settled(everything)
    scribe.store(first, "/data/photos/uploads/first.txt", "kept")

    with uploads(others[0]) as acknowledged:

        def wait_uploads(count):
            wanted = len(acknowledged) + count
            wait(lambda: len(acknowledged) >= wanted)

        # The watcher must have heard the directory for some seconds.
        wait_uploads(60)
        report("before the import", others)
        first.sh(IMPORTS[importer])
        wait(lambda: count_photos(first) == FILES)
        report("after the import", others)
        wait_uploads(10)
        assert min(report("before the writer's end", others)) < FILES
        if end == "restart":
            first.sh("systemctl restart --no-block basic-agent")
            wait(lambda: wait_writer(everything, "shop") != first)
        else:
            first.destroy()
        wait_uploads(10)
        assert min(report("after the writer's end", others)) < FILES

    paths = " ".join(path for path, _ in acknowledged)
    for host in others:
        assert wait(host.sh, f"cat {paths}") == "kept" * len(acknowledged)
