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

REQUESTS = 60
# Background work comes in bursts and only adds calls, so the quietest of these batches counts.
BATCHES = 3
# The system calls for each request. `scripts/bench site` measures the time that they take.
CALLS_MAX = {
    "static file": 20,
    "3 queries": 100,
    "30 queries": 300,
    "30 Redis reads and a write": 320,
    "changed session file": 230,
    "one insert": 150,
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


def idle_rates(host: Machine) -> dict[str, float]:
    """The system calls in a second without visitors."""
    windows = [count_calls(host, lambda: time.sleep(2)) for _ in range(BATCHES)]
    calls, seconds = min(windows, key=lambda window: window[0].total())
    return {name: count / seconds for name, count in calls.items()}


def calls_per_request(site: Site, path: str, idle: dict[str, float]) -> dict[str, float]:
    writer = site.hosts[0]
    calls, seconds = count_calls(writer, lambda: site.visit(writer, *[path] * REQUESTS))
    # Each request is at least read and written in both directions.
    assert calls.total() >= 4 * REQUESTS, "the requests have not passed through the agent"
    return {
        name: round((count - idle.get(name, 0) * seconds) / REQUESTS, 1)
        for name, count in calls.most_common()
        if name not in WAITS
    }


@pytest.mark.engines("mariadb")
def test_a_request_starts_no_thread_and_makes_few_system_calls(boot, engine):
    site = Site(Php(), boot(3))
    site.form_cluster()
    site.visit(site.hosts[0], *site.app.pages.values())
    idle = idle_rates(site.hosts[0])
    excesses = []
    for title, path in site.app.pages.items():
        batches = [calls_per_request(site, path, idle) for _ in range(BATCHES)]
        calls = min(batches, key=lambda batch: sum(batch.values()))
        total = sum(calls.values())
        threads = min(batch.get("clone", 0) + batch.get("clone3", 0) for batch in batches)
        print(
            f"{title}: {total:.0f} calls, { {name: it for name, it in calls.items() if it > 0.2} }"
        )
        if total > CALLS_MAX[title] or threads > THREADS_MAX:
            excesses.append(f"{title}: {total:.0f} system calls and {threads} threads")
    assert not excesses
