"""What must hold for every kind of store. `scripts/soak stores` and `steady` run this."""

import os
import re
import signal
import sys
from contextlib import ExitStack

import pytest

from harness.faults.primary import lose_power
from harness.steps.stack import TOPOLOGIES, stack_of
from harness.support import TIMEOUT, Process, holds, parallel, wait

# The hosts that lose their record. The first is the writer, and the last lacks acknowledged writes.
SUBSETS = ["0", "1", "01", "02", "12", "012"]
BURN = "while True: pass"
SYNC = """import os, sys
with open(sys.argv[1], "wb") as file:
    while True:
        file.seek(0)
        file.write(os.urandom(1 << 20) * 64)
        os.fsync(file.fileno())"""


@pytest.fixture(params=TOPOLOGIES)
def stack(request, directory, engine):
    with stack_of(directory, engine, request.param) as stack:
        stack.start()
        yield stack


def stop_together(hosts):
    for host in reversed(hosts.roles()):
        host.agent.child.send_signal(signal.SIGTERM)
    assert [host.agent.child.wait(TIMEOUT) for host in hosts] == [0, 0, 0]
    lose_power(hosts)


@pytest.mark.parametrize("outage", [lose_power, stop_together])
def test_a_majority_resumes_without_the_writer(stack, outage):
    _, *others = stack.hosts.roles()
    outage(stack.hosts)
    parallel(lambda host: host.start(), others)
    stack.work(others)
    stack.check(others)


@pytest.mark.parametrize("subset", SUBSETS)
def test_lost_records_lose_no_write(stack, subset):
    hosts, roles = stack.hosts, stack.hosts.roles()
    roles[2].kill()
    stack.work(roles[:2])
    lose_power(hosts)
    victims = [roles[int(index)] for index in subset]
    (victims[0].data / "writer.json").write_text("{")
    with victims[0].network:
        assert "move it away" in victims[0].cli("run", code=1)
    for victim in victims:
        (victim.data / "writer.json").unlink()
    # The host that lacks writes gets the oldest new id.
    for host in reversed(roles):
        host.start()
        wait(host.get, "/readyz")

    def follow_advice():
        """Does what is said to lose nothing, and what a node whose data is refused is told."""
        for host in hosts:
            advice = " ".join(each["next"] for each in host.replica()["problems"])
            if re.search(f"--as-source` on {host.name} loses nothing", advice):
                host.cli("database adopt --as-source")
            elif host.replica()["state"] == "blocked":
                host.cli("database adopt")
        return all(host.replica()["state"] == "ready" for host in hosts)

    wait(follow_advice)
    stack.work(hosts)
    hosts.wait_redundant()
    stack.check(hosts)


def test_a_busy_host_keeps_its_writer(stack, directory):
    programs = [*[BURN] * os.cpu_count(), SYNC]
    with ExitStack() as loads, stack.history.clients(stack.hosts[1:2]):
        for program in programs:
            load = Process(directory / "load.log")
            loads.callback(load.kill)
            load.start(sys.executable, "-c", program, directory / "load")
        term = stack.hosts[0].status()["failover"]["term"]
        seconds = int(os.environ.get("STEADY_SECONDS", "20"))
        holds(lambda: stack.hosts[0].status()["failover"]["term"] == term, seconds)
    stack.check(stack.hosts)
