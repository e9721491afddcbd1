"""Measures the fenced writer on MariaDB. Not collected by default: run `scripts/bench writer`."""

import os
import statistics
import sys
import time

import pytest

from harness import faults
from harness.steps.history import ACKNOWLEDGED, SCHEMA, History
from harness.support import Process, repeating

ROUNDS = 5
MINUTES = float(os.environ.get("BENCH_MINUTES", 60))
pytestmark = pytest.mark.engines("mariadb")


@pytest.mark.parametrize("fault", [faults.kill_agent, faults.cut], ids=["kill", "cut"])
def test_time_until_writes_resume(hosts, fault):
    hosts.start(*SCHEMA)
    # A request that was sent to a silent writer stays unanswered, so the client gives up early.
    history, seconds = History(timeout=0.25), []
    for _ in range(ROUNDS):
        hosts.wait_redundant()
        writer, client, _ = hosts.roles()
        with fault(hosts, writer, None):
            began = time.monotonic()
            while not history.increment(client):
                assert time.monotonic() < began + 60
            seconds.append(time.monotonic() - began)
    hosts.wait_redundant()
    history.check(hosts)
    median, worst = statistics.median(seconds), max(seconds)
    print(f"\nwrites resume after {median:.2f} s (median), {worst:.2f} s (worst); target: 3 s")


def test_changes_of_writer_with_all_cores_busy(hosts):
    for host in hosts:
        del host.settings["gossip"], host.settings["app"]["probes_down"]
    hosts.start(*SCHEMA)
    hosts.wait_redundant()
    history, first = History(), hosts[0].status()["failover"]["term"]
    burners = [Process(hosts.directory / "burner.log") for _ in range(os.cpu_count())]

    def write():
        time.sleep(0.1)
        return history.increment(hosts[1])

    try:
        for burner in burners:
            burner.start(sys.executable, "-c", "while True: pass")
        with repeating(write):
            time.sleep(60 * MINUTES)
    finally:
        for burner in burners:
            burner.kill()
    history.check(hosts)
    changes = hosts[0].status()["failover"]["term"] - first
    writes = f"{len(history.having(ACKNOWLEDGED))} of {len(history.operations)} writes acknowledged"
    print(f"\n{changes} changes of writer in {MINUTES:g} minutes, {writes}; target: no change")
