"""Visitors who send each request both to a host of the cluster and to the twin."""

import itertools
import json
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from zlib import crc32

from apps.twin_site import STATIC_FILE
from harness.together.hosts import Host
from harness.twin.record import INTERVAL, KINDS, WRITES, Visit
from harness.twin.sites import Sites

REQUEST_TIMEOUT = 10
# A request that is held for a planned restart has not failed. The round's limits judge its wait.
PLANNED_TIMEOUT = 40
# Enough for every request to wait for its timeout.
THREADS = 600


class Visitors:
    """They arrive at a fixed rate, however long the earlier ones wait."""

    def __init__(self, sites: Sites) -> None:
        self._sites = sites
        self._numbers = itertools.count(1)
        # The kind and the number of each write that the cluster has acknowledged, in any round.
        self._acknowledged: set[tuple[str, int]] = set()

    @contextmanager
    def visiting(self, visits: list[Visit], is_planned: bool) -> Iterator[None]:
        """Appends each visit when it ends. All have ended after the block."""
        turns = list(itertools.product(KINDS, self._sites.cluster.hosts))
        closed = threading.Event()
        futures = []
        timeout = PLANNED_TIMEOUT if is_planned else REQUEST_TIMEOUT

        def arrive() -> None:
            due = time.monotonic()
            for kind, host in itertools.cycle(turns):
                due = max(due + INTERVAL / len(turns), time.monotonic())
                if closed.wait(due - time.monotonic()):
                    return
                futures.append(pool.submit(visit, host, kind, next(self._numbers)))

        def visit(host: Host, kind: str, number: int) -> None:
            path = STATIC_FILE if kind == "static" else f"/{kind}/{number}"
            request = (path, _body(kind, number), timeout)
            began = time.time()
            twin = twin_pool.submit(self._sites.request, self._sites.twin, *request)
            reply = self._sites.request(host, *request)
            if reply.is_success and kind in WRITES:
                self._acknowledged.add((kind, number))
            visits.append(Visit(began, host.name, kind, reply, twin.result()))

        with ThreadPoolExecutor(THREADS) as twin_pool, ThreadPoolExecutor(THREADS) as pool:
            arrivals = pool.submit(arrive)
            try:
                yield
            finally:
                closed.set()
                arrivals.result()
        for future in futures:
            future.result()

    def lost_writes(self, host: Host) -> set[tuple[str, int]]:
        """The acknowledged writes that a visitor of this host does not find intact."""
        reply = self._sites.request(host, "/stored", b"")
        assert reply.is_success, f"cannot read the data at {host.name}: {reply}"
        stored = json.loads(reply.body)
        stored["upload"] = [
            int(number)
            for number, checksum in stored["upload"].items()
            if checksum == crc32(_picture(int(number)))
        ]
        return self._acknowledged - {(kind, number) for kind in WRITES for number in stored[kind]}


def _body(kind: str, number: int) -> bytes | None:
    if kind == "upload":
        return _picture(number)
    return b"" if kind in WRITES else None


def _picture(number: int) -> bytes:
    """It needs several packets, even if it is compressed."""
    return random.Random(number).randbytes(8000)
