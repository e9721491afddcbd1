"""Bounds the work of the writer's agent for each request, in counts that depend on no machine.

Background work comes in bursts, and a response polls while it waits for a starved process. Both
only add calls. So each request is counted by itself, and the quietest one is judged.
"""

import re
import signal
import time
from bisect import bisect
from collections import Counter
from collections.abc import Callable
from itertools import pairwise

import pytest

from capacity.sites import Php, Site
from harness.machines import Machine
from harness.steps.idle import agent_processes
from harness.support import Process, wait

REQUESTS = 60
# The system calls for each request. `scripts/bench site` measures the time that they take.
CALLS_MAX = {
    "static file": 20,
    "3 queries": 100,
    "30 queries": 300,
    "30 Redis reads and a write": 320,
    "changed session file": 230,
    "one insert": 150,
}
CLONES = ("clone", "clone3")
# How often a thread waits, or wakes another, is up to the scheduler.
WAITS = {"epoll_pwait", "epoll_wait", "futex", "sched_yield"}


def trace(host: Machine, work: Callable[[], list[float]]) -> list[tuple[Counter[str], float]]:
    """Returns the agent's calls and the seconds between each two times that the work returns."""
    tracer = Process(host.container.log.with_name("calls.strace"))
    tracer.log.unlink(missing_ok=True)
    output = tracer.log.with_suffix(".calls")
    pids = [f"--attach={pid}" for pid in agent_processes(host)]
    tracer.start("strace", "-f", "-ttt", "--raw=all", f"--output={output}", *pids)
    try:
        wait(lambda: tracer.log.read_text().count("attached") >= len(pids))
        times = work()
    finally:
        tracer.kill(signal.SIGINT)
    calls = [Counter[str]() for _ in times[1:]]
    for began, name in re.findall(r"^\d+ +([\d.]+) (\w+)\(", output.read_text(), re.MULTILINE):
        if name not in WAITS and times[0] <= float(began) < times[-1]:
            calls[bisect(times, float(began)) - 1][name] += 1
    return list(zip(calls, (end - start for start, end in pairwise(times)), strict=True))


def idle_rate(host: Machine) -> float:
    """The system calls in a second without visitors."""

    def pause() -> float:
        time.sleep(2)
        return time.time()

    windows = trace(host, lambda: [time.time(), *(pause() for _ in range(3))])
    return min(calls.total() / seconds for calls, seconds in windows)


def quiet_request(site: Site, path: str, idle: float) -> tuple[float, Counter[str]]:
    """Returns the count without the idle calls, and all calls, of the quietest request."""
    writer = site.hosts[0]
    requests = trace(writer, lambda: site.visit(writer, *[path] * REQUESTS))
    # Each request is at least read and written in both directions.
    total = sum(calls.total() for calls, _ in requests)
    assert total >= 4 * len(requests), "the requests have not passed through the agent"
    counted = [(calls.total() - idle * seconds, calls) for calls, seconds in requests]
    threads = sum(any(calls[name] for name in CLONES) for calls, _ in requests)
    assert threads < len(requests) / 2, f"{threads} requests for {path} have started a thread"
    return min(counted, key=lambda request: request[0])


@pytest.mark.engines("mariadb")
def test_a_request_starts_no_thread_and_makes_few_system_calls(boot, engine):
    site = Site(Php(), boot(3))
    site.form_cluster()
    site.visit(site.hosts[0], *site.app.pages.values())
    idle = idle_rate(site.hosts[0])
    excesses = []
    for title, path in site.app.pages.items():
        count, calls = quiet_request(site, path, idle)
        print(f"{title}: {count:.0f} calls, {calls}")
        if count > CALLS_MAX[title]:
            excesses.append(f"{title}: {count:.0f} system calls, {calls}")
    assert not excesses
