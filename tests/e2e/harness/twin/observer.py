"""Polls each agent for the writer that it names, and for an outage."""

import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from harness.together.hosts import Host
from harness.twin.record import INTERVAL, Sample


@contextmanager
def observing(hosts: Sequence[Host], samples: list[Sample]) -> Iterator[None]:
    """Appends a sample before the block, then periodically, and after it."""
    closed = threading.Event()

    def poll(host: Host) -> None:
        writer = host.api("/v1/database").get("writer")
        if safety := host.api("/v1/safety"):
            samples.append(Sample(time.time(), host.name, writer, safety["outage"]))

    def keep_polling(host: Host) -> None:
        while not closed.is_set():
            closed.wait(INTERVAL)
            poll(host)

    with ThreadPoolExecutor(len(hosts)) as pool:
        list(pool.map(poll, hosts))
        pollers = pool.map(keep_polling, hosts)
        try:
            yield
        finally:
            closed.set()
        list(pollers)
