"""Nodes on a bridge, each in a network namespace with its own database, sql_app.py and agent.

Only the peer port crosses hosts; everything else listens on the host's loopback.
"""

import shutil
import signal
import sys
from contextlib import contextmanager
from itertools import permutations

from harness import engines
from harness.cluster import Cluster
from harness.networks import Namespace
from harness.nodes import Node
from harness.support import APPS, TIMEOUT, parallel, request, wait

APP = APPS / "sql_app.py"
NOBODY = "02:00:00:00:00:ff"


class Host(Node):
    """A node whose methods, and those of its database, run in its namespace."""

    def __init__(self, number, directory, engine, switch):
        name, self.network = f"n{number}", Namespace()
        self.address, self.mac = f"10.0.0.{number}", f"02:00:00:00:00:{number:02x}"
        super().__init__(name, directory / name, engines.create(engine, directory / f"{name}-db"))
        self.settings["database"].update(require_majority=True, apply_wait="1s")
        self.app_command = [sys.executable, str(APP), self.db.url, str(self.app_port)]
        self.network.ip(
            f"link add eth0 address {self.mac} type veth peer name {name} netns {switch.path}",
            f"address add {self.address}/24 dev eth0",
            "link set eth0 up",
        )
        switch.ip(f"link set {name} master switch up")
        self.network.confine(self, "start", "cli", "get", "rotation", "post", "read")
        if self.db.process:
            self.network.confine(self.db, "start", "connect", "dump")

    def prepare(self):
        self.db.wipe()

    def start_app(self):
        if self.db and not self.app.running and "command" not in self.settings["app"]:
            self.app.start(*self.app_command)
            wait(request, self.app_port, "/health")

    def start_witness(self):
        self.db = None
        del self.settings["database"], self.settings["app"]
        self.settings["node"]["witness"] = True
        self.start()

    def stop(self):
        """Stops the agent gracefully."""
        self.agent.kill(signal.SIGTERM)
        assert self.agent.child.returncode == 0

    def post(self, *statements, headers=None, timeout=TIMEOUT):
        """Runs a transaction through this host's proxy."""
        return request(self.proxy, "/", ";".join(statements), headers, timeout=timeout)

    def read(self):
        return request(self.proxy, "/")

    def rotation(self, path):
        # Among five nodes under load, a few requests often miss one.
        return {request(self.proxy, path).expect(200).node for _ in range(20)}

    def route(self, other, mac):
        # Being permanent, the entry lets no failure of ARP reveal a cut or delay its end.
        self.network.ip(f"neighbour replace {other.address} lladdr {mac} dev eth0 nud permanent")

    def wait_unreachable(self, others):
        wait(lambda: all(self.replica(other)["state"] == "unreachable" for other in others))

    def close(self):
        self.kill()
        if self.db and self.db.process:
            self.db.kill()
            shutil.rmtree(self.db.directory, ignore_errors=True)
        self.network.close()


class Hosts(Cluster):
    host_type = Host

    def __init__(self, directory, engine):
        super().__init__(directory, [])
        self.engine, self.switch = engine, Namespace()
        self.switch.ip("link add name switch up type bridge")

    def add(self, count):
        """Adds hosts with empty databases, and returns them. Their seeds are the earlier hosts."""
        for _ in range(count):
            host = self.host_type(len(self) + 1, self.directory, self.engine, self.switch)
            seeds = [f"{earlier.address}:{earlier.peer}" for earlier in self]
            secret = str(self.directory / "peer.secret")
            host.settings["peer"].update(secret_file=secret, seeds=seeds)
            self.append(host)
        for source, target in permutations(self, 2):
            source.route(target, target.mac)
        parallel(lambda host: host.prepare(), self[-count:])
        return self[-count:]

    def without(self, host):
        return [other for other in self if other is not host]

    @contextmanager
    def dropping(self, *directions):
        """Silently loses the packets of each (source, target)."""
        for source, target in directions:
            source.route(target, NOBODY)
        yield
        for source, target in directions:
            source.route(target, target.mac)

    def isolating(self, host):
        """Cuts a host off. Its own clients still reach it."""
        return self.dropping(*(pair for pair in permutations(self, 2) if host in pair))

    def wait_redundant(self, hosts=None, witnesses=()):
        """Waits until all are ready, and each sees as many voters and standbys as there can be."""
        hosts = hosts or self
        members = len(hosts) + len(witnesses)
        voters, standbys = min(5, members if members % 2 else members - 1), min(2, len(hosts) - 1)

        def redundant():
            for host in hosts:
                # Agents from before the fenced writer do not report it.
                if failover := host.status().get("failover"):
                    assert len(failover["voters"]) == voters, (host.name, failover)
                    assert len(failover["standbys"]) == standbys, (host.name, failover)
                    assert failover["witnesses"] == [witness.name for witness in witnesses]

        self.wait_ready(hosts)
        wait(redundant)

    def wait_problem(self, word):
        """Waits until the first host lists, for any node, a problem that mentions the word."""

        def reported():
            problems = [each for node in self[0].status()["nodes"] for each in node["problems"]]
            texts = [f"{each['message']}\n{each['next']}" for each in problems if each["next"]]
            assert any(word in text.replace(str(self.directory), "") for text in texts), problems

        wait(reported)

    def diagnostics(self):
        sections = super().diagnostics()
        for host in self:
            with host.network:
                section = next(sections)
            yield section

    def close(self):
        for host in self:
            host.close()
        self.switch.close()
