"""Three hosts for each kind of store, with a replicated directory and a job."""

import os
import secrets
from contextlib import closing, contextmanager

import pytest

from harness.engines import SERVERS
from harness.hosts import Host, Hosts
from harness.managed import ManagedHost, ManagedHosts
from harness.steps import directories
from harness.steps.history import SCHEMA, History
from harness.steps.journal import Journal
from harness.support import wait
from harness.writer_app import WriterHosts

TOPOLOGIES = ("per-node", "primary")


class RowHost(Host):
    """Its database server boots and dies with it."""

    kill, signal_all = ManagedHost.kill, ManagedHost.signal_all

    def start(self, **settings):
        if self.db.process and not self.db.process.running:
            self.db.start()
        super().start(**settings)


class RowHosts(Hosts):
    host_type = RowHost


class Stack:
    """Records what clients were told, and which files were on all hosts."""

    def __init__(self, hosts):
        self.hosts, self.history, self.files = hosts, History(timeout=20), set()
        self.journal = Journal(hosts.directory)
        for host in hosts:
            directories.replicate(host)
            worker = self.journal.exclusive("worker", host, "sleep", 86400)
            host.settings["jobs.worker"] = {"command": worker}

    def start(self):
        self.hosts.start(*SCHEMA)
        self.hosts.wait_redundant()
        self.work(self.hosts)

    def work(self, hosts):
        """Waits until these hosts acknowledge writes, exchange a file and run the job."""
        with self.history.clients(hosts):
            name = secrets.token_hex(8)
            (hosts[0].files / name).write_text(name)
            self.files.add(name)
            self.wait_files(hosts)
        wait(self.journal.is_running, "worker")

    def wait_files(self, hosts):
        wait(
            lambda: all((host.files / it).read_text() == it for host in hosts for it in self.files)
        )

    def check(self, hosts):
        self.history.check(
            [host.own() if isinstance(host, ManagedHost) else host for host in hosts]
        )
        self.wait_files(hosts)
        assert self.journal.lines("overlaps") == []


@contextmanager
def stack_of(directory, engine, topology):
    """Its agents are not started yet."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    primary = ManagedHosts if engine in SERVERS else WriterHosts
    with closing((primary if topology == "primary" else RowHosts)(directory, engine)) as hosts:
        hosts.add(3)
        yield Stack(hosts)
