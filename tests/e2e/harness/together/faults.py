"""What goes wrong on a host, or between hosts. Each fault lasts for a `with` block.

The clients, the bucket and the heartbeats are outside the links that these faults cut.
"""

import signal
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from harness.faults import send
from harness.networks import UNKNOWN_MAC
from harness.support import run
from harness.together.hosts import Host

INPUT_CHAIN = """add table ip fault
add chain ip fault input { type filter hook input priority 0; }"""


def kill(host: Host, kind: str) -> bool:
    """Kills the oldest process of a kind, and returns whether there was one."""
    pids = host.processes(kind)[:1]
    send(pids, signal.SIGKILL)
    return bool(pids)


@contextmanager
def dropping(*directions: tuple[Host, Host]) -> Iterator[None]:
    """Silently loses the packets of each (source, target)."""
    for source, target in directions:
        source.network.route(target.network, UNKNOWN_MAC)
    try:
        yield
    finally:
        for source, target in directions:
            source.network.route(target.network, target.network.mac)


def cut(host: Host, others: list[Host]) -> AbstractContextManager[None]:
    return dropping(*(pair for other in others for pair in ((host, other), (other, host))))


def deaf(host: Host, others: list[Host]) -> AbstractContextManager[None]:
    return dropping(*((other, host) for other in others))


def mute(host: Host, others: list[Host]) -> AbstractContextManager[None]:
    return dropping(*((host, other) for other in others))


def closed_port(host: Host) -> AbstractContextManager[None]:
    """As a wrong firewall rule: the host reaches its peers, and they cannot connect to it."""
    return filtering(host, 'iifname "eth0" meta l4proto { tcp, udp } th dport 9400')


@contextmanager
def filtering(host: Host, packets: str) -> Iterator[None]:
    """Drops the incoming packets that match an expression of nftables."""
    with host.network:
        run("nft", f"{INPUT_CHAIN}\nadd rule ip fault input {packets} drop")
    try:
        yield
    finally:
        with host.network:
            run("nft", "delete table ip fault")


@contextmanager
def frozen(host: Host) -> Iterator[None]:
    """As a suspended virtual machine: no process runs, and no packet gets a response."""
    switch = host.cgroup / "cgroup.freeze"
    switch.write_text("1")
    host.network.unplug()
    try:
        yield
    finally:
        host.plug_in()
        switch.write_text("0")


@contextmanager
def power_cut(host: Host) -> Iterator[None]:
    host.destroy()
    try:
        yield
    finally:
        host.boot()
