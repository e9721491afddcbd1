"""Hosts whose app runs only on the writer, by default on SQLite by pages, and their faults."""

import os
import sys
from contextlib import closing, contextmanager

import pytest

from harness.hosts import Host, Hosts
from harness.managed import ManagedHost
from harness.support import APPS, request, wait

APP = APPS / "sqlite_app.py"


class WriterHost(Host):
    kill, signal_all, mount = ManagedHost.kill, ManagedHost.signal_all, ManagedHost.mount

    def __init__(self, number, directory, engine, switch):
        super().__init__(number, directory, engine, switch)
        self.settings["database"] = {"topology": "primary", "url": self.db.url}
        command = [sys.executable, str(APP), str(self.db.path), str(self.app_port)]
        self.settings["app"]["command"] = command
        self.network.confine(self, "each")

    def prepare(self):
        pass

    def drop_database(self):
        self.db = None
        del self.settings["database"]
        self.settings["app"]["run_on"] = "writer"

    def status(self):
        return self.get("/v1/writer").json()

    def findings(self):
        return self.get("/v1/findings").json()["findings"]

    def runs(self, job):
        """Newest first."""
        return {each["name"]: each for each in self.get("/v1/jobs").json()["jobs"]}[job]["runs"]

    def each(self, *statements):
        """Runs statements outside a transaction, and returns the text of the last one's rows."""
        return request(self.proxy, "/each", ";".join(statements)).expect(200).text

    def saved(self):
        return sorted(self.db.path.parent.glob(f"{self.db.path.name}.saved-*Z"))


class WriterHosts(Hosts):
    host_type = WriterHost

    def start(self, *statements, nodes=3):
        super().start(*statements, nodes=nodes)
        self.wait_redundant(self[:nodes])

    def wait_ready(self, nodes=None):
        def ready():
            for host in nodes or self:
                host.get("/readyz").expect(200)
                for replica in map(host.replica, nodes or self):
                    assert replica["state"] == "ready", replica
                with host.network:
                    response = request(host.proxy, host.settings["app"].get("health", "/health"))
                assert response.expect(200).node == host.status()["writer"]

        wait(ready)

    def hand_over(self, successor):
        successor.cli("database writer", successor.name)
        wait(lambda: self.roles()[0] is successor)
        self.wait_redundant()


@contextmanager
def writer_hosts(directory):
    """Three hosts whose agents are not started yet."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    with closing(WriterHosts(directory, "sqlite")) as hosts:
        hosts.add(3)
        yield hosts
