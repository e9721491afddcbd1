"""Hosts with a fraction of a core, and a crowd that asks for a multiple of what they can serve."""

import asyncio
import itertools
import resource
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

from apps.twin_site import NAME, STATIC_FILE
from harness.together.polling import until
from harness.together.report import log
from harness.twin.app_faults import flag
from harness.twin.host_faults import writer_off
from harness.twin.scene import Scene, on_each
from harness.twin.sites import SiteHost

CORES = 0.4
# The CPU time of a page.
PAGE_MILLISECONDS = 50
PAGES_A_SECOND = CORES * 1000 / PAGE_MILLISECONDS
PAGE = f"/render/{PAGE_MILLISECONDS}"
BURST = 1000
# The crowd waits for as long as the web server does.
PATIENCE = 60
# The queues have built up after this many seconds.
RAMP = 6
FAILOVER_MAX = 40
# A longer wait may count as an outage. It is well below the agent's `busy_timeout`.
BUSY_MAX = 20
# How old the condition that an agent reports may be.
LAG = 5
PROGRAMS = ("agent", "app", "database", "redis", "nginx")


@dataclass
class Crowd:
    """What one site's visitors have got."""

    # When each served request began, and when it ended.
    pages: list[tuple[float, float]] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def is_served(self, moment: float) -> bool:
        """Whether a page has arrived in the second before, and all around it in good time."""
        near = [(began, ended) for began, ended in self.pages if abs(ended - moment) < LAG]
        is_flowing = any(moment - 1 < ended <= moment for _, ended in near)
        return is_flowing and all(ended - began < BUSY_MAX for began, ended in near)

    async def visit(self, host: SiteHost, path: str = PAGE) -> None:
        began = time.time()
        try:
            async with asyncio.timeout(PATIENCE):
                reader, writer = await asyncio.open_connection(host.address, 80)
                with closing(writer):
                    writer.write(f"GET {path} HTTP/1.0\r\nHost: {NAME}\r\n\r\n".encode())
                    response = await reader.read()
        except OSError as error:
            response = repr(error).encode()
        if response.startswith(b"HTTP/1.1 200"):
            self.pages.append((began, time.time()))
        else:
            self.failures.append(f"{response[:60]!r} at {host.name}")


@contextmanager
def overloaded(scene: Scene, factor: float) -> Iterator[None]:
    """Nothing is broken. So no program may restart, no request fail, and no outage be reported."""

    def processes() -> dict[str, set[int]]:
        pairs = itertools.product(scene.hosts, PROGRAMS)
        return {f"{kind} on {host.name}": {*host.processes(kind)} for host, kind in pairs}

    before = processes()
    with _crowds(scene, factor) as (cluster, twin):
        yield
        counts = len(cluster.pages), len(twin.pages)
    log(f"  under {factor} times the load, the cluster served {counts[0]}, the twin {counts[1]}")
    # nginx's cache loader exits by itself, so only a new process counts.
    if restarted := [name for name, pids in processes().items() if pids - before[name]]:
        scene.report.violation(f"the load has restarted {', '.join(restarted)}")
    if false := [each for each in scene.samples if each.outage and cluster.is_served(each.time)]:
        scene.report.violation(f"the crowd got its pages, and an agent reported: {false[0].outage}")
    if cluster.failures and not twin.failures:
        count, first = len(cluster.failures), cluster.failures[0]
        scene.report.violation(f"{count} of the crowd's requests failed, first with {first}")


@contextmanager
def overloaded_with_burst(scene: Scene, factor: float) -> Iterator[None]:
    """Many connections arrive at a standby at once, and must wait there for the busy writer."""
    burst = Crowd()

    async def arrive() -> None:
        await asyncio.sleep(RAMP)
        await asyncio.gather(*(burst.visit(scene.standby, STATIC_FILE) for _ in range(BURST)))

    with ThreadPoolExecutor(1) as pool, overloaded(scene, factor):
        arrivals = pool.submit(scene.sites.outside(asyncio.run), arrive())
        yield
        arrivals.result()
    waits = [ended - began for began, ended in burst.pages]
    log(f"  {len(waits)} of the burst were served, within {max(waits, default=0):.0f} s")
    if burst.failures:
        count, first = len(burst.failures), burst.failures[0]
        scene.report.violation(f"{count} of the burst's requests failed, first with {first}")


@contextmanager
def overloaded_writer_fails(scene: Scene, factor: float) -> Iterator[None]:
    """A cluster that is patient with a busy host must still replace a dead one."""
    with _crowds(scene, factor) as (cluster, _):
        time.sleep(RAMP)
        with writer_off(scene):
            cut = time.time()
            if until(lambda: any(began > cut for began, _ in cluster.pages), FAILOVER_MAX):
                log(f"  under {factor} times the load, the failover took {time.time() - cut:.0f} s")
            else:
                scene.report.violation(f"no page was served for {FAILOVER_MAX} s")
            # A boot would take minutes on a fraction of a core.
            for host in scene.writers:
                host.cpu.set_limit(None)
            yield


@contextmanager
def _crowds(scene: Scene, factor: float) -> Iterator[tuple[Crowd, Crowd]]:
    """Yields the cluster's crowd and the twin's. All their requests have ended after the block."""
    cluster, twin, closed = Crowd(), Crowd(), threading.Event()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    async def arrive() -> None:
        due = time.monotonic()
        async with asyncio.TaskGroup() as visits:
            for host in itertools.takewhile(lambda _: not closed.is_set(), hosts):
                visits.create_task(cluster.visit(host))
                visits.create_task(twin.visit(scene.twin))
                due += 1 / (factor * PAGES_A_SECOND)
                await asyncio.sleep(due - time.monotonic())

    hosts = itertools.cycle(scene.hosts)
    with ThreadPoolExecutor(1) as pool:
        # Without the flag a page costs nothing, so the queues are gone soon after the block.
        with on_each(scene.everyone, _limited), on_each(scene.everyone, flag, "pages-are-costly"):
            arrivals = pool.submit(scene.sites.outside(asyncio.run), arrive())
            try:
                yield cluster, twin
            finally:
                closed.set()
        arrivals.result()


@contextmanager
def _limited(host: SiteHost) -> Iterator[None]:
    host.cpu.set_limit(CORES)
    try:
        yield
    finally:
        host.cpu.set_limit(None)
