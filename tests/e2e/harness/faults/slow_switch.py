"""A switch that delays frames: slow_switch.py ROUND-TRIP-MS JITTER-MS TAP=MAC..."""

import fcntl
import heapq
import itertools
import os
import random
import select
import struct
import sys
import time
from contextlib import suppress

TUNSETIFF = 0x400454CA
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000
# The switch drops frames that do not fit into its queue, as a real one does.
FRAMES_MAX = 20_000


def open_tap(name: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return tap


def forward(taps: dict[bytes, int], delay: float, jitter: float) -> None:
    """Delays each frame, and keeps those of one direction in order. Other addresses get nothing."""
    rng = random.Random(1)
    numbers = itertools.count()
    sources = list(taps.values())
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
