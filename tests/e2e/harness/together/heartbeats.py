"""The shop's processes, as they report themselves. All hosts share a clock."""

import json
import socket
import threading
import time
from contextlib import suppress
from dataclasses import dataclass

from harness.together.report import clock

PORT = 7000
# A process that has been silent for this long has ended.
SILENCE = 2


@dataclass(frozen=True)
class Run:
    """One process. Its role is its argument, such as `web` or `work`."""

    role: str
    host: str
    started: float
    seen: float
    release: list[str]
    secret: str

    def __str__(self) -> str:
        return f"`{self.role}` of {self.host} (started {clock(self.started)})"


class Heartbeats:
    """Listens in the current network."""

    def __init__(self, address: str) -> None:
        # Only these hosts count, because one outside the cluster runs a shop of its own.
        self.members: set[str] = set()
        self._runs: dict[tuple[str, str, float], Run] = {}
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((address, PORT))
        self._socket.settimeout(0.5)
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._listen, daemon=True)
        self._thread.start()

    def runs(self, role: str | None = None) -> list[Run]:
        """The oldest first."""
        runs = (run for run in list(self._runs.values()) if role in (None, run.role))
        return sorted(runs, key=lambda run: run.started)

    def alive(self, *roles: str) -> list[Run]:
        return [
            run for role in roles for run in self.runs(role) if run.seen > time.time() - SILENCE
        ]

    def close(self) -> None:
        self._closed.set()
        self._thread.join()
        self._socket.close()

    def _listen(self) -> None:
        while not self._closed.is_set():
            with suppress(TimeoutError):
                run = Run(**json.loads(self._socket.recv(2000)))
                if run.host in self.members:
                    self._runs[run.role, run.host, run.started] = run
