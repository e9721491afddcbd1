"""Latency between hosts, from a switch in user space: many test kernels lack `tc netem`.

As a program, it is that switch: delay.py ROUND-TRIP-MS JITTER-MS TAP=MAC...
"""

import fcntl
import heapq
import itertools
import os
import random
import select
import struct
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from support import Process, wait

if TYPE_CHECKING:
    from hosts import Hosts

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
# Further frames are dropped, as by a real switch.
FRAMES_MAX = 20_000


@contextmanager
def apart(hosts: "Hosts", round_trip_ms: float, jitter_ms: float = 0) -> Iterator[None]:
    """Every round trip between two hosts takes that long, give or take the jitter."""
    for host in hosts:
        # `wait_ready` expects a few health checks through a proxy to reach every node.
        host.settings['routes."/health"'] = {"strategy": "round-robin"}
    for name in (host.name for host in hosts):
        hosts.switch.ip(
            f"link add name {name}-link up type bridge",
            f"tuntap add {name}-tap mode tap",
            f"link set {name}-tap master {name}-link up",
        )
    switch = Process(hosts.directory / "switch.log")
    switch.log.write_text("")
    ports = [f"{host.name}-tap={host.mac}" for host in hosts]
    with hosts.switch:
        switch.start(sys.executable, __file__, round_trip_ms, jitter_ms, *ports)
    try:
        wait(lambda: "ready" in switch.log.read_text())
        hosts.switch.ip(*(f"link set {host.name} master {host.name}-link" for host in hosts))
        yield
        assert switch.running, switch.tail(10)
    finally:
        for name in (host.name for host in hosts):
            hosts.switch.ip(f"link set {name} master switch")
        switch.kill()
        for name in (host.name for host in hosts):
            hosts.switch.ip(f"link delete {name}-tap", f"link delete {name}-link")


def open_tap(name: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return tap


def forward(taps: dict[bytes, int], delay: float, jitter: float) -> None:
    """Delays each frame, and keeps those of one direction in order. Other addresses get nothing."""
    rng, numbers, sources = random.Random(1), itertools.count(), list(taps.values())
    queue: list[tuple[float, int, int, bytes]] = []
    last_due: dict[tuple[int, int], float] = {}
    while True:
        timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
        for source in select.select(sources, [], [], timeout)[0]:
            frame = os.read(source, 65536)
            target = taps.get(frame[:6])
            if target is not None and len(queue) < FRAMES_MAX:
                due = time.monotonic() + delay + rng.uniform(-jitter, jitter)
                due = last_due[source, target] = max(due, last_due.get((source, target), 0))
                heapq.heappush(queue, (due, next(numbers), target, frame))
        while queue and queue[0][0] <= time.monotonic():
            _, _, target, frame = heapq.heappop(queue)
            os.write(target, frame)


def main(round_trip_ms: str, jitter_ms: str, *ports: str) -> None:
    # A busy machine should delay the hosts, not the network.
    with suppress(PermissionError):
        os.nice(-15)
    pairs = (port.split("=") for port in ports)
    taps = {bytes.fromhex(mac.replace(":", "")): open_tap(name) for name, mac in pairs}
    print("ready", flush=True)
    forward(taps, float(round_trip_ms) / 2000, float(jitter_ms) / 2000)


if __name__ == "__main__":
    main(*sys.argv[1:])
