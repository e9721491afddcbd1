"""Faults of hosts that replicate SQLite by pages."""

import http.client
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from harness import faults
from harness.faults.primary import kill_host
from harness.support import MIB, TIMEOUT, wait

BALLAST = "CREATE TABLE ballast (content BLOB)"
# 8 MiB, so that a checkpoint or a VACUUM lasts long enough to be interrupted.
FILL = """WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 128)
    INSERT INTO ballast SELECT randomblob(65536) FROM n"""
TRUNCATE = "PRAGMA wal_checkpoint(TRUNCATE)"


def size(path):
    return os.stat(path).st_size


@contextmanager
def _kill_once_grown(hosts, victim, statement, path):
    """Sends a statement, and kills the host as soon as it has added 2 MiB to a file."""

    def send():
        with suppress(OSError, http.client.HTTPException, AssertionError):
            victim.each(statement)

    pids = victim.network.pids()
    limit = size(path) + 2 * MIB
    end = time.monotonic() + TIMEOUT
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
            victim = roles[role]
            others = hosts.without(roles[role])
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
