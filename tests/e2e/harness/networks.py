"""Network namespaces without a name, which vanish with their last process."""

import ctypes
import os
import threading
from contextlib import ContextDecorator, suppress
from pathlib import Path

from harness.support import run

CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)


def _current():
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def _enter(descriptor):
    assert LIBC.setns(descriptor, CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())


class _Outer(threading.local):
    """The namespaces to which a thread returns."""

    def __init__(self):
        self.stack = []


class Namespace(ContextDecorator):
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
