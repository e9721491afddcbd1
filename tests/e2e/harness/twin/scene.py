"""What a fault acts on, and where it reports."""

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from harness.support import TIMEOUT
from harness.together.report import Report, one_line
from harness.twin.record import DETECTION, Exemption, Reason, Record
from harness.twin.sites import SiteHost, Sites

Injection = AbstractContextManager[object]


class Scene:
    """The hosts have the roles with which the round began."""

    def __init__(self, sites: Sites, record: Record, report: Report) -> None:
        self.sites = sites
        self.report = report
        self.hosts = sites.roles()
        self.writer, *self.standbys = self.hosts
        self.standby = self.standbys[0]
        self.twin = sites.twin
        # What happens to the writer's host happens to the twin too.
        self.writers = [self.writer, self.twin]
        self.everyone = [*self.hosts, self.twin]
        self.samples = record.samples
        self._record = record

    @contextmanager
    def exempting(
        self, hosts: list[SiteHost], reason: Reason, detection: float = DETECTION
    ) -> Iterator[None]:
        began = time.time()
        try:
            yield
        finally:
            for host in hosts:
                exemption = Exemption(host.name, reason, began, time.time(), detection)
                self._record.exemptions.append(exemption)

    @contextmanager
    def running_sql(self, name: str, statements: str) -> Iterator[None]:
        """An operator's statements, which must succeed on both sites."""
        cluster, twin = [host.start_sql(statements) for host in self.writers]
        try:
            yield
        finally:
            cluster.wait(TIMEOUT)
            twin.expect()
        if cluster.code != 0:
            self.report.violation(f"{name} failed only on the cluster: {one_line(cluster.text)}")


@contextmanager
def on_each(
    hosts: list[SiteHost], fault: Callable[..., Injection], *arguments: object
) -> Iterator[None]:
    with ExitStack() as faults:
        for host in hosts:
            faults.enter_context(fault(host, *arguments))
        yield


@contextmanager
def changed(host: SiteHost, script: str, undo: str) -> Iterator[None]:
    host.sh(script)
    try:
        yield
    finally:
        host.sh(undo)
