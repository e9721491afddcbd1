"""Three hosts for each kind of store, with a replicated directory and a job."""

import secrets
from contextlib import contextmanager

from harness.cluster import hosts_of
from harness.steps import directories
from harness.steps.history import SCHEMA, History
from harness.steps.journal import Journal
from harness.stores import ColocatedRows, primary_store
from harness.support import wait

TOPOLOGIES = ("per-node", "primary")


class Stack:
    """Records what clients were told, and which files were on all hosts."""

    def __init__(self, hosts):
        self.hosts = hosts
        self.history = History(timeout=20)
        self.files = set()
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
        self.hosts.check(self.history, hosts)
        self.wait_files(hosts)
        assert self.journal.lines("overlaps") == []


@contextmanager
def stack_of(directory, engine, topology):
    """Yields a stack whose agents are not started yet."""
    store = primary_store(engine) if topology == "primary" else ColocatedRows
    with hosts_of(directory, engine, store) as hosts:
        yield Stack(hosts)
