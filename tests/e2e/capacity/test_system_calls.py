"""Bounds the work of the writer's agent for each request, in counts that depend on no machine."""

import re
import signal
import time
from collections import Counter
from collections.abc import Callable

import pytest

from capacity.sites import Php, Site
from harness.machines import Machine
from harness.steps.idle import agent_processes
from harness.support import Process, wait

REQUESTS = 200
# The system calls for each request. `scripts/bench site` measures the time that they take.
CALLS_MAX = {
    "static file": 15,
    "3 queries": 90,
    "30 queries": 290,
    "30 Redis reads and a write": 320,
    "changed session file": 190,
    "one insert": 130,
}
# Background work starts a thread now and then.
THREADS_MAX = 0.1
# How often a thread waits, or wakes another, is up to the scheduler.
WAITS = {"epoll_pwait", "epoll_wait", "futex", "sched_yield"}


def count_calls(host: Machine, work: Callable[[], object]) -> tuple[Counter[str], float]:
    """Returns the agent's system calls during the work, and the seconds that it has taken."""
    tracer = Process(host.container.log.with_name("calls.strace"))
    tracer.log.unlink(missing_ok=True)
    pids = [f"--attach={pid}" for pid in agent_processes(host)]
    tracer.start("strace", "-f", "-c", "-U", "name,calls", *pids)
    try:
        wait(lambda: tracer.log.read_text().count("attached") >= len(pids))
        began = time.monotonic()
        work()
        seconds = time.monotonic() - began
    finally:
        tracer.kill(signal.SIGINT)
    rows = re.findall(r"^(\w+) +(\d+)$", tracer.log.read_text(), re.MULTILINE)
    return Counter({name: int(count) for name, count in rows if name != "total"}), seconds


@pytest.mark.engines("mariadb")
def test_a_request_starts_no_thread_and_makes_few_system_calls(boot, engine):
    site = Site(Php(), boot(2))
    site.form_cluster("passthrough")
    writer = site.hosts[0]
    site.visit(writer, *site.app.pages.values())
    idle, idle_seconds = count_calls(writer, lambda: time.sleep(5))
    excesses = []
    for title, path in site.app.pages.items():
        paths = [path] * REQUESTS
        calls, seconds = count_calls(writer, lambda paths=paths: site.visit(writer, *paths))
        own = {
            name: round((count - idle[name] * seconds / idle_seconds) / REQUESTS, 1)
            for name, count in calls.most_common()
        }
        total = sum(count for name, count in own.items() if name not in WAITS)
        threads = own.get("clone", 0) + own.get("clone3", 0)
        print(f"{title}: {total:.0f} calls, { {name: it for name, it in own.items() if it > 0.2} }")
        # Each request is at least read and written in both directions.
        if not 4 <= total <= CALLS_MAX[title] or threads > THREADS_MAX:
            excesses.append(f"{title}: {total:.0f} system calls and {threads} threads")
    assert not excesses
