"""The fault checker on hosts that are far apart. `scripts/soak latency` runs this.

LATENCY_MS      the round trip between two hosts (30); jitter changes each by up to a third
STEADY_SECONDS  how long the roles must hold under load (60)
"""

import os
import random
import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import faults
from harness.faults.delay import apart
from harness.faults.primary import freeze_agent, kill_host, power_cut
from harness.nodes import Node
from harness.steps.stack import TOPOLOGIES, Stack, stack_of
from harness.support import holds

LATENCY_MS = float(os.environ.get("LATENCY_MS", 30))
SECONDS = int(os.environ.get("STEADY_SECONDS", 60))
OF_ONE_HOST = [faults.cut, freeze_agent, kill_host]


@pytest.fixture(params=TOPOLOGIES)
def stack(request: pytest.FixtureRequest, directory: Path, engine: str) -> Iterator[Stack]:
    """It is started by the test, so that a failure comes with the agents' logs."""
    with stack_of(directory, engine, request.param) as stack:
        for host in stack.hosts:
            # The default failure detection, not the suite's generous one.
            del host.settings["gossip"]
        with apart(stack.hosts, LATENCY_MS, LATENCY_MS / 3):
            yield stack


def revision(host: Node) -> int:
    """Of the writer record. Any change raises it, also one that is undone between two looks."""
    return max(
        map(int, re.findall(r'"revision":\s*(\d+)', (host.data / "writer.json").read_text()))
    )


def test_the_roles_hold_under_load(stack: Stack) -> None:
    hosts = stack.hosts
    stack.start()
    writer = hosts.roles()[0]
    before = revision(writer)

    def unchanged() -> None:
        assert revision(writer) == before, writer.status()

    with stack.history.clients([*hosts, *hosts]):
        # A bulk transfer shares the links with the heartbeats.
        (writer.files / "upload").write_bytes(os.urandom(20 << 20))
        holds(unchanged, SECONDS)
    stack.history.check_no_failure()
    stack.check(hosts)
    unchanged()


@pytest.mark.parametrize("seed", os.environ.get("DATABASE_SEEDS", "1").split(","))
def test_only_a_fault_changes_the_roles_and_nothing_is_lost(stack: Stack, seed: str) -> None:
    hosts, history, rng = stack.hosts, stack.history, random.Random(seed)
    stack.start()
    plan = [(fault, role) for fault in OF_ONE_HOST for role in (0, rng.choice([1, 2]))]
    plan += [(rng.choice(faults.OF_NETWORK[1:]), 0), (power_cut, 0)]
    with history.clients(hosts) as progress:
        for fault, role in rng.sample(plan, len(plan)):
            roles = hosts.roles()
            victim, others = roles[role], hosts.without(roles[role])
            term = roles[0].status()["failover"]["term"]
            faults.log(f"{fault.__name__} of {victim.name}; the writer is {roles[0].name}")
            with fault(hosts, victim, rng):
                time.sleep(rng.uniform(2, 5))
                if fault in OF_ONE_HOST:
                    history.wait_acknowledged(others)
                if role != 0:
                    standby = roles[3 - role].name
                    assert standby in roles[0].status()["failover"]["standbys"]
                faults.log("healing")
            progress()
            hosts.wait_redundant()
            if role != 0:
                assert roles[0].status()["failover"]["term"] == term, "a false failover"
    stack.check(hosts)
