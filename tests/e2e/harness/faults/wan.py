"""A slow network between two clusters, which can be cut."""

import queue
import socket
import threading
import time
from contextlib import suppress

from harness.support import free_ports


class Wan:
    """Lets `source` reach the peer ports of `target`, with a delay in each direction."""

    def __init__(self, source, target, delay):
        self.target = target
        self.delay = delay
        self.is_cut = False
        self.sockets = []
        self.listeners = []
        with source.network:
            for node in target:
                listener = socket.create_server(("127.0.0.1", free_ports()))
                self.listeners.append(listener)
                _spawn(self._accept, listener, node.peer)
        self.addresses = ",".join(f"127.0.0.1:{each.getsockname()[1]}" for each in self.listeners)

    def cut(self):
        """Drops all bytes silently."""
        self.is_cut = True

    def heal(self):
        _close(self.sockets)
        self.is_cut = False

    def close(self):
        _close(self.listeners)
        _close(self.sockets)

    def _accept(self, listener, port):
        with suppress(OSError):
            while near := listener.accept()[0]:
                try:
                    with self.target.network:
                        far = socket.create_connection(("127.0.0.1", port))
                except OSError:
                    near.close()
                    continue
                self.sockets += [near, far]
                for source, sink in ((near, far), (far, near)):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    in_flight = queue.Queue(1000)
                    _spawn(self._read, source, in_flight)
                    _spawn(self._write, sink, in_flight)

    def _read(self, source, in_flight):
        with suppress(OSError):
            while data := source.recv(65536):
                in_flight.put((time.monotonic() + self.delay, data))
        in_flight.put(None)

    def _write(self, sink, in_flight):
        for due, data in iter(in_flight.get, None):
            time.sleep(max(0, due - time.monotonic()))
            with suppress(OSError):
                if not self.is_cut:
                    sink.sendall(data)
        if not self.is_cut:
            _close([sink])


def _spawn(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def _close(sockets):
    while sockets:
        with suppress(OSError), sockets.pop() as each:
            each.shutdown(socket.SHUT_RDWR)
