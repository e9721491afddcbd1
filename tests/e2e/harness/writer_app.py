"""Hosts whose app runs only on the writer, by default on SQLite by pages, and their faults."""

import http.client
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest

from harness import faults
from harness.hosts import Host, Hosts
from harness.managed import ManagedHost, kill_host
from harness.support import APPS, TIMEOUT, request, run, wait

APP = APPS / "sqlite_app.py"
MIB = 1 << 20
BALLAST = "CREATE TABLE ballast (content BLOB)"
# 8 MiB, so that a checkpoint or a VACUUM lasts long enough to be interrupted.
FILL = """WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 128)
    INSERT INTO ballast SELECT randomblob(65536) FROM n"""
TRUNCATE = "PRAGMA wal_checkpoint(TRUNCATE)"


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


class Journal:
    """A directory, common to all hosts, in which their apps and jobs record what they do."""

    def __init__(self, directory):
        self.path = directory / "journal"
        self.path.mkdir()
        self.path.chmod(0o777)

    def script(self, text, *arguments):
        return ["sh", "-c", f'cd "$0"; {text}', str(self.path), *map(str, arguments)]

    def exclusive(self, name, host, *command):
        """Wraps a command, to record each start, and any overlap with another host's copy."""
        return self.script(
            f"exec 9>>{name}.lock; "
            f"flock {name}.guard flock -n 9 || echo {name} on {host.name} >>overlaps; "
            f'echo {host.name} $(id -un) >>{name}; exec "$@"',
            *command,
        )

    def lines(self, name):
        path = self.path / name
        return path.read_text().splitlines() if path.exists() else []

    def is_running(self, name):
        """Under the guard, so that a copy that starts does not take this probe for another copy."""
        probe = 'flock "$0.guard" flock -n "$0.lock" true || echo held'
        return "held" in run("sh", "-c", probe, self.path / name)


def size(path):
    return os.stat(path).st_size


@contextmanager
def _kill_once_grown(hosts, victim, statement, path):
    """Sends a statement, and kills the host as soon as it has added 2 MiB to a file."""

    def send():
        with suppress(OSError, http.client.HTTPException, AssertionError):
            victim.each(statement)

    pids, limit, end = victim.network.pids(), size(path) + 2 * MIB, time.monotonic() + TIMEOUT
    with ThreadPoolExecutor(1) as pool:
        pool.submit(send)
        while size(path) < limit:
            assert time.monotonic() < end, f"{path} does not grow"
            time.sleep(0.0002)
        faults.send(pids, signal.SIGSTOP)
        faults.log(f"killing with {size(path) / MIB:.1f} MiB in {path}")
        with kill_host(hosts, victim, None):
            yield


def kill_in_checkpoint(hosts, victim, rng):
    victim.each("DELETE FROM ballast", "VACUUM")
    wait(lambda: victim.each(TRUNCATE).startswith("[(0,"))
    # SQLite checkpoints after so large a commit, and nothing else extends the main file.
    return _kill_once_grown(hosts, victim, FILL, victim.db.path)


def kill_in_vacuum(hosts, victim, rng):
    victim.each("DELETE FROM ballast", FILL)
    wait(lambda: victim.each(TRUNCATE).startswith("[(0,"))
    return _kill_once_grown(hosts, victim, "VACUUM", f"{victim.db.path}-wal")


def inflict(hosts, history, rng, plan):
    """Runs clients on all hosts through each (fault, role) of the plan; role 0 is the writer."""
    with history.clients(hosts) as progress:
        for fault, role in plan:
            hosts.wait_redundant()
            roles = hosts.roles()
            victim, others = roles[role], hosts.without(roles[role])
            faults.log(f"{fault.__name__} of {victim.name}; the writer is {roles[0].name}")
            with fault(hosts, victim, rng):
                if fault.__name__ != "power_cut":
                    history.wait_acknowledged(others)
                    assert others[0].each("PRAGMA integrity_check") == "[('ok',)]"
                faults.log("healing")
            progress()
    hosts.wait_redundant()
    hosts[0].cli("database verify")
    history.check(hosts)
    for host in hosts:
        assert host.db.sql("PRAGMA integrity_check") == [("ok",)], host.name
