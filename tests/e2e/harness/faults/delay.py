"""Latency between hosts, from a switch in user space: many test kernels lack `tc netem`."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from harness.cluster import Cluster
from harness.faults import slow_switch
from harness.support import Process, wait


@contextmanager
def apart(hosts: Cluster, round_trip_ms: float, jitter_ms: float = 0) -> Iterator[None]:
    """Every round trip between two hosts takes that long, give or take the jitter."""
    for host in hosts:
        # `wait_ready` expects a few health checks through a proxy to reach every node.
        host.settings['routes."/health"'] = {"strategy": "round-robin"}
    for name in (host.name for host in hosts):
        hosts.network.ip(
            f"link add name {name}-link up type bridge",
            f"tuntap add {name}-tap mode tap",
            f"link set {name}-tap master {name}-link up",
        )
    switch = Process(hosts.directory / "switch.log")
    switch.log.write_text("")
    ports = [f"{host.name}-tap={host.network.mac}" for host in hosts]
    with hosts.network:
        switch.start(sys.executable, slow_switch.__file__, round_trip_ms, jitter_ms, *ports)
    try:
        wait(lambda: "ready" in switch.log.read_text())
        hosts.network.ip(*(f"link set {host.name} master {host.name}-link" for host in hosts))
        yield
        assert switch.running, switch.tail(10)
    finally:
        for name in (host.name for host in hosts):
            hosts.network.ip(f"link set {name} master switch")
        switch.kill()
        for name in (host.name for host in hosts):
            hosts.network.ip(f"link delete {name}-tap", f"link delete {name}-link")
