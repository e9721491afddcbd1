"""How long the other nodes take to notice a failure, with the default settings.

Run it with `scripts/test-e2e failover/bench_detection.py -s`.
"""

import os
import random
import signal
import statistics
import time

import pytest

from harness.support import TIMEOUT

ROUNDS = 10
POLL_SECONDS = 0.02


def has_noticed(observer, victim, part):
    member = observer.get(f"/v1/members/{victim.name}").json()
    return member["state"] == "failed" if part == "agent" else member["app"]["healthy"] is False


@pytest.mark.parametrize("fault", ["SIGKILL", "SIGSTOP"])
@pytest.mark.parametrize("part", ["agent", "app"])
def test_detection(agents, part, fault):
    for node in agents:
        del node.settings["gossip"], node.settings["app"]["probes_down"]
    agents.start()
    *observers, victim = agents
    process, seconds = getattr(victim, part), []
    for _ in range(ROUNDS):
        # The detector settles, and the fault falls anywhere in the period of the probes.
        time.sleep(3 + random.random())
        start = time.monotonic()
        os.kill(process.child.pid, getattr(signal, fault))
        while not all(has_noticed(observer, victim, part) for observer in observers):
            assert time.monotonic() - start < TIMEOUT
            time.sleep(POLL_SECONDS)
        seconds.append(time.monotonic() - start)
        process.kill()
        victim.start() if part == "agent" else victim.start_app()
        agents.wait_ready()
    print(
        f"\n{part}, {fault}: median {statistics.median(seconds):.2f} s, worst {max(seconds):.2f} s"
    )
