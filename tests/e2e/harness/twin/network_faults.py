"""Links between the cluster's hosts that work only in part.

A host that loses a third of all packets cannot pass requests to its peers quickly. The twin has no
such links, so only the other addresses are compared with it.
"""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from harness.support import run
from harness.together.faults import filtering
from harness.twin.record import Reason
from harness.twin.scene import Injection, Scene, on_each
from harness.twin.sites import SiteHost
from harness.twin.verdict import ALLOWANCE

LARGE_PACKETS = "meta length > 1400"
VIDEO_BYTES = 20_000_000


@contextmanager
def slow_standby(scene: Scene) -> Iterator[None]:
    """One standby receives 4 Mbit/s, and a visitor uploads a video."""
    video = os.urandom(VIDEO_BYTES)
    with ThreadPoolExecutor() as pool, _throttled(scene.standby):
        replies = pool.map(lambda host: scene.sites.request(host, "/video", video), scene.writers)
        yield
    cluster, twin = replies
    if twin.is_success and (not cluster.is_success or cluster.seconds > twin.seconds + ALLOWANCE):
        scene.report.violation(f"the large upload got {cluster}, and on the twin {twin}")


@contextmanager
def writer_loses_packets(scene: Scene) -> Iterator[None]:
    loss = _losing(scene, scene.writer, "numgen random mod 100 < 30")
    with scene.exempting([scene.writer], Reason.LOSSY), loss:
        yield


def writer_black_hole(scene: Scene) -> Injection:
    return _black_hole(scene, scene.writer)


def standby_black_hole(scene: Scene) -> Injection:
    return _black_hole(scene, scene.standby)


def writer_without_udp(scene: Scene) -> Injection:
    return _losing(scene, scene.writer, "meta l4proto udp")


@contextmanager
def _black_hole(scene: Scene, host: SiteHost) -> Iterator[None]:
    with on_each(scene.hosts, _segmenting), _losing(scene, host, LARGE_PACKETS):
        yield


@contextmanager
def _segmenting(host: SiteHost) -> Iterator[None]:
    """A virtual link passes many TCP segments on as one large packet, which a wire does not."""
    host.network.ip("link set eth0 gso_max_segs 1")
    try:
        yield
    finally:
        host.network.ip("link set eth0 gso_max_segs 65535")


@contextmanager
def _losing(scene: Scene, host: SiteHost, packets: str) -> Iterator[None]:
    """The receivers drop the packets, because a sender's rule would return an error."""
    peers = [other for other in scene.hosts if other is not host]
    with _dropping(host, peers, packets), on_each(peers, _dropping, [host], packets):
        yield


@contextmanager
def _dropping(host: SiteHost, senders: list[SiteHost], packets: str) -> Iterator[None]:
    addresses = ", ".join(sender.address for sender in senders)
    with filtering(host, f"ip saddr {{ {addresses} }} {packets}"):
        yield


@contextmanager
def _throttled(host: SiteHost) -> Iterator[None]:
    with host.network.switch:
        run(*f"tc qdisc add dev {host.name} root tbf rate 4mbit burst 64k latency 50ms".split())
    try:
        yield
    finally:
        with host.network.switch:
            run(*f"tc qdisc delete dev {host.name} root".split())
