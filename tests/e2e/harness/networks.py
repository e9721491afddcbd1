"""The networks on which a cluster can be. Each gives a node its own network with `attach`.

Namespaces have no name, so they vanish with their last process.
"""

import ctypes
import os
import threading
from contextlib import ContextDecorator, suppress
from pathlib import Path

import pytest

from harness.support import run

CLONE_NEWNET = 0x40000000
UNKNOWN_MAC = "02:00:00:00:00:ff"
LIBC = ctypes.CDLL(None, use_errno=True)


def require_root():
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")


def _current():
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def _enter(descriptor):
    assert LIBC.setns(descriptor, CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())


class _Outer(threading.local):
    """The namespaces to which a thread returns."""

    def __init__(self):
        self.stack = []


class Loopback(ContextDecorator):
    """The network in which the test runs. All nodes share it."""

    address = "127.0.0.1"
    is_shared = True

    def __enter__(self):
        pass

    def __exit__(self, *_):
        pass

    def attach(self, name, number):
        return self

    def confine(self, owner, *methods):
        pass


class Namespace(Loopback):
    """Within `with namespace:`, this thread and its children use that network. Blocks may nest."""

    def __init__(self):
        self.outer = _Outer()
        self.outer.stack.append(_current())
        assert LIBC.unshare(CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        self.descriptor = _current()
        self.path = f"/proc/{os.getpid()}/fd/{self.descriptor}"
        self.__exit__()
        self.ip("link set lo up")

    def __enter__(self):
        self.outer.stack.append(_current())
        _enter(self.descriptor)

    def __exit__(self, *_):
        outer = self.outer.stack.pop()
        _enter(outer)
        os.close(outer)

    def ip(self, *commands):
        with self:
            for command in commands:
                run("ip", *command.split())

    def pids(self):
        """The processes that were started in this namespace and still run, orphans included."""
        found = []
        for path in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if os.path.samestat((path / "ns/net").stat(), os.fstat(self.descriptor)):
                    found.append(int(path.name))
        return [pid for pid in found if pid != os.getpid()]

    def confine(self, owner, *methods):
        """Makes these methods of an object always run in this namespace."""
        for name in methods:
            setattr(owner, name, self(getattr(owner, name)))

    def close(self):
        os.close(self.descriptor)


class Port(Namespace):
    """A namespace for one host on a switch. Only what listens on `address` crosses hosts."""

    is_shared = False

    def __init__(self, switch, name, number):
        super().__init__()
        self.switch = switch
        self.name = name
        self.address = f"10.0.0.{number}"
        self.mac = f"02:00:00:00:00:{number:02x}"
        self.ip(
            f"link add eth0 address {self.mac} type veth peer name {name} netns {switch.path}",
            f"address add {self.address}/24 dev eth0",
            "link set eth0 up",
        )
        switch.ip(f"link set {name} master switch up")

    def route(self, other, mac):
        # The entry is permanent, so that no failure of ARP reveals a cut or delays its end.
        self.ip(f"neighbour replace {other.address} lladdr {mac} dev eth0 nud permanent")

    def unplug(self):
        self.switch.ip(f"link set {self.name} down")


class Switch(Namespace):
    """A bridge that leads nowhere else. Unless `uses_arp`, its hosts have fixed neighbours."""

    is_shared = False

    def __init__(self, uses_arp=False):
        super().__init__()
        self.uses_arp = uses_arp
        self.ports = []
        self.ip("link add name switch up type bridge")

    def attach(self, name, number):
        port = Port(self, name, number)
        if not self.uses_arp:
            for other in self.ports:
                port.route(other, other.mac)
                other.route(port, port.mac)
        self.ports.append(port)
        return port

    def close(self):
        for port in self.ports:
            port.close()
        super().close()
