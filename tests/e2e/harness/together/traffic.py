"""Clients that write and read through every host's proxy, and record what they were told."""

import itertools
import json
import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from enum import Enum

from harness.support import wait
from harness.together.hosts import Host
from harness.together.report import clock, one_line

# What an acknowledged order consists of.
PARTS = ("row", "key", "file", "task")
# The order's row in the second database server, if the shop has one.
ENTRY = "entry"


class Outcome(Enum):
    ACKNOWLEDGED = "acknowledged"
    UNSENT = "unsent"
    UNKNOWN = "unknown"


@dataclass(frozen=True)
class Write:
    order: str
    proxy: str
    began: float
    ended: float
    outcome: Outcome
    # 0 without a response.
    status: int
    detail: str
    # Of an acknowledged write: the host whose database took it, and its number of orders then.
    server: str = ""
    position: int = 0
    # The same for the second database server.
    ledger_server: str = ""
    ledger_position: int = 0

    def in_ledger(self) -> "Write":
        """The write as the second database server has taken it."""
        return replace(self, server=self.ledger_server, position=self.ledger_position)

    def __str__(self) -> str:
        result = f"{self.outcome.value} {self.detail[:100]}"
        return f"{self.order} at {clock(self.began)} through {self.proxy}, {result}"


class Traffic:
    """About four writes and two reads a second on three hosts, until `close`."""

    def __init__(self, hosts: list[Host]) -> None:
        # In the order of their ends.
        self.writes: list[Write] = []
        self.reads = 0
        self.stale_reads: list[str] = []
        # The times at which a row was seen without its file.
        self.dangling: dict[str, list[float]] = {}
        self._numbers = itertools.count(1)
        self._closed = threading.Event()
        clients = [(act, host) for host in hosts for act in (self._write, self._write, self._read)]
        self._pool = ThreadPoolExecutor(len(clients))
        self._clients = [self._pool.submit(self._repeat, *client) for client in clients]

    def close(self) -> None:
        self._closed.set()
        self._pool.shutdown()
        for client in self._clients:
            client.result()

    def since(self, moment: float) -> list[Write]:
        return [write for write in self.writes if write.began >= moment]

    def acknowledged(self, since: float = 0) -> list[Write]:
        return [write for write in self.since(since) if write.outcome is Outcome.ACKNOWLEDGED]

    def serving(self, since: float) -> set[str]:
        """The proxies that have acknowledged a write which began after that time."""
        return {write.proxy for write in self.acknowledged(since)}

    def last_error(self, proxies: set[str]) -> str:
        errors = [each for each in self.writes if each.outcome is not Outcome.ACKNOWLEDGED]
        return next((each.detail for each in reversed(errors) if each.proxy in proxies), "no error")

    def summary(self, since: float = 0) -> str:
        counts = Counter(write.outcome.value for write in self.since(since))
        return ", ".join(f"{count} {outcome}" for outcome, count in sorted(counts.items()))

    def longest_gap(self, since: float) -> float:
        ends = sorted(write.ended for write in self.acknowledged() if write.ended > since)
        pairs = itertools.pairwise([since, *ends, time.time()])
        return max(later - earlier for earlier, later in pairs)

    def _repeat(self, act: Callable[[Host], None], host: Host) -> None:
        while not self._closed.wait(random.uniform(0.7, 2.3)):
            act(host)

    def _write(self, host: Host) -> None:
        order = f"o{next(self._numbers):06}"
        began = time.time()
        response = host.request(f"/orders/{order}", order * 200)
        status = response.status
        commit = {}
        if status == 201:
            outcome = Outcome.ACKNOWLEDGED
            detail = f"by {response.node} {response.headers.get('Basic-Replication', '')}".strip()
            commit = json.loads(response.text)
        else:
            is_refused = status == 0 and response.text.startswith("ConnectionRefusedError")
            is_unsent = is_refused or status == 503 and '"not-sent"' in response.text
            outcome = Outcome.UNSENT if is_unsent else Outcome.UNKNOWN
            detail = f"{status} {one_line(response.text[:300])}"
        write = Write(order, host.name, began, time.time(), outcome, status, detail, **commit)
        self.writes.append(write)

    def _read(self, host: Host) -> None:
        if random.random() < 0.3:
            self._look_for_dangling_rows(host)
        elif latest := self.acknowledged()[-5:]:
            self._read_back(host, random.choice(latest))

    def _look_for_dangling_rows(self, host: Host) -> None:
        response = host.request("/dangling")
        for order in response.json() if response.status == 200 else []:
            self.dangling.setdefault(order, []).append(time.time())

    def _read_back(self, host: Host, write: Write) -> None:
        response = host.request(f"/orders/{write.order}")
        if response.status != 200:
            return
        self.reads += 1
        if missing := [part for part, is_there in response.json().items() if not is_there]:
            self.stale_reads.append(
                f"{write} lacked its {' and '.join(missing)} on {response.node}"
            )


def parts_of_an_order(host: Host) -> tuple[str, ...]:
    return (*PARTS, ENTRY) if host.has_ledger else PARTS


def everything(host: Host) -> dict[str, set[str]]:
    """The orders that have each part, whose task is `queued`, and whose task came `early`."""
    parts = wait(lambda: host.request("/everything").json())
    return {part: set(orders) for part, orders in parts.items()}
