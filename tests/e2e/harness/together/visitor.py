"""A client that asks one port twenty times a second, to measure an interruption."""

import itertools
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from harness.steps.systemd import PROXY
from harness.together.hosts import Host


class Visits:
    def __init__(self) -> None:
        # The times of the successful responses, between those of the beginning and the end.
        self.times = [time.time()]
        self.failures: list[str] = []

    def longest_gap(self) -> float:
        return max(later - earlier for earlier, later in itertools.pairwise(self.times))


@contextmanager
def visitor(host: Host, port: int = PROXY) -> Iterator[Visits]:
    """Each request has a new connection, and reads the database, Redis and the uploads."""
    visits, closed = Visits(), threading.Event()

    def visit() -> None:
        while not closed.wait(0.05):
            response = host.request("/everything", port=port, timeout=60)
            if response.status == 200:
                visits.times.append(time.time())
            else:
                visits.failures.append(f"{time.strftime('%T')} {response.status} {response.text}")

    thread = threading.Thread(target=visit)
    thread.start()
    try:
        yield visits
    finally:
        closed.set()
        thread.join()
        visits.times.append(time.time())
