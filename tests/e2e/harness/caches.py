"""A small Redis client, and [redis] for the nodes of any cluster.

REDIS_SERVER names another server than the installed one, such as Valkey.
"""

import os
import socket
from contextlib import closing

from harness.support import TIMEOUT, free_ports, wait

SERVER = os.environ.get("REDIS_SERVER", "redis-server")


class Refused(Exception):
    """An error reply."""


class Client:
    def __init__(self, address, login=(), timeout=TIMEOUT):
        self.socket = socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET)
        self.socket.settimeout(timeout)
        self.replies = self.socket.makefile("rb")
        try:
            self.socket.connect(address)
            if login:
                self("AUTH", *login)
        except BaseException:
            self.close()
            raise

    def __call__(self, *words):
        self.send(*words)
        return self.read()

    def send(self, *words):
        words = [str(word).encode() for word in words]
        bulks = b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        self.socket.sendall(b"*%d\r\n%s" % (len(words), bulks))

    def read(self):
        line = self.replies.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionError("the connection has ended")
        kind = line[0]
        rest = line[1:-2]
        if kind == "-":
            raise Refused(rest)
        if kind in "$*" and rest == "-1":
            return None
        if kind == "*":
            return [self.read() for _ in range(int(rest))]
        if kind == "$":
            return self.replies.read(int(rest) + 2)[:-2].decode()
        return int(rest) if kind == ":" else rest

    def close(self):
        self.replies.close()
        self.socket.close()


class Cache:
    """One node's Redis. Calling it runs a command through the relay."""

    def __init__(self, node, *options, password=None):
        self.node = node
        self.port = free_ports()
        self.directory = node.config.parent / "redis"
        self.login = (password,) if password else ()
        credentials = f":{password}@" if password else ""
        node.settings["redis"] = {
            "url": f"redis://{credentials}127.0.0.1:{self.port}",
            "data_dir": str(self.directory),
            "command": [SERVER, *map(str, options)],
        }

    def __call__(self, *words):
        with closing(self.connect()) as client:
            return client(*words)

    def connect(self, login=None, timeout=TIMEOUT):
        with self.node.network:
            return Client(("127.0.0.1", self.port), login or self.login, timeout)

    def direct(self, *words):
        """Runs a command on this node's own server."""
        # The path of a socket must be short.
        directory = os.open(self.directory, os.O_RDONLY)
        try:
            path = f"/proc/self/fd/{directory}/basic-agent.sock"
            with closing(Client(path, self.login)) as client:
                return client(*words)
        finally:
            os.close(directory)

    def pid(self):
        return int(self.direct("INFO", "server").split("process_id:")[1].split()[0])

    def status(self):
        return self.node.get("/v1/safety").json()["redis"]

    def wait_finding(self, *words):
        def reported():
            findings = self.node.get("/v1/status").json()["findings"]
            texts = [f"{each['cause']}\n{each['next']}" for each in findings]
            assert any(all(word in text for word in words) for text in texts), texts

        wait(reported)


def add_redis(nodes, *options, **keywords):
    for node in nodes:
        node.redis = Cache(node, *options, **keywords)


def roles(nodes):
    """Waits until all are in sync with the cluster's writer; returns it, then the others."""

    def settled():
        writers = {node.get("/v1/writer").json()["writer"] for node in nodes}
        for node in nodes:
            status = node.redis.status()
            states = {each["node"]: each["state"] for each in status["nodes"]}
            assert {states[other.name] for other in nodes} == {"ready"}, status
            assert len(status["failover"]["standbys"]) == min(2, len(nodes) - 1), status
            # Without a fenced writer, Redis chooses a writer of its own.
            if not node.get("/v1/writer").json()["failover"]["fenced"]:
                writers = {nodes[0].redis.status()["writer"]}
            assert {status["writer"]} == writers and writers <= {each.name for each in nodes}
        return sorted(nodes, key=lambda node: node.name not in writers)

    return wait(settled)


def hand_over(nodes, successor):
    roles(nodes)
    successor.cli("database writer", successor.name)
    assert roles(nodes)[0] is successor
