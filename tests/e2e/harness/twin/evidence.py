"""The files that explain a failed round."""

import itertools
import time
from collections import defaultdict
from pathlib import Path

from harness.support import parallel
from harness.together.hosts import API_TIMEOUT, Host
from harness.together.report import clock
from harness.twin.record import Record, Reply, Sample
from harness.twin.sites import Sites

LEGEND = "One column a second: . served, s served slowly, x failed at once, T failed slowly"


class Evidence:
    def __init__(self, sites: Sites, record: Record) -> None:
        self.began = time.time()
        self._sites = sites
        self._record = record
        self._events: list[str] = []
        self._statuses: list[str] = []

    def note(self, event: str) -> None:
        self._events.append(f"{clock(time.time())} (+{time.time() - self.began:.0f} s) {event}")

    def capture_status(self) -> None:
        def status(host: Host) -> str:
            command = host.start("basic-agent status").wait(API_TIMEOUT)
            return f"==> {host.name} at {clock(command.began)}\n{command.text}"

        self._statuses += parallel(status, self._sites.cluster.hosts)

    def timeline(self) -> str:
        rows: dict[str, dict[int, str]] = defaultdict(dict)
        for visit in self._record.visits:
            second = int(visit.began - self.began)
            rows[f"{visit.kind} {visit.host}"][second] = _symbol(visit.cluster)
            rows[f"{visit.kind} twin"][second] = _symbol(visit.twin)
        lines = [*self._events, LEGEND]
        for name, row in sorted(rows.items()):
            symbols = "".join(row.get(second, " ") for second in range(max(row) + 1))
            lines.append(f"{name:12}{symbols}")
        samples = sorted(self._record.samples, key=lambda sample: sample.host)
        for text, (first, *_) in itertools.groupby(samples, _describe):
            lines.append(f"{clock(first.time)} (+{first.time - self.began:.0f} s) {text}")
        return "\n".join([*lines, ""])

    def save(self, directory: Path, violations: list[str]) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.capture_status()
        visits = [
            f"{clock(visit.began)} {visit.kind} {visit.host}: {visit.cluster}; twin: {visit.twin}\n"
            for visit in sorted(self._record.visits, key=lambda visit: visit.began)
        ]
        (directory / "visits").write_text("".join(visits))
        (directory / "violations").write_text("\n".join([*violations, ""]))
        (directory / "timeline").write_text(self.timeline())
        (directory / "status").write_text("\n".join(self._statuses))
        hosts = {host.name: host for host in self._sites.cluster.hosts}
        for name, host in (hosts | {"twin": self._sites.twin}).items():
            (directory / f"{name}.journal").write_text(host.journal(f"-S@{self.began - 5:.0f}"))


def _describe(sample: Sample) -> str:
    return f"{sample.host} reports the writer {sample.writer}, and the outage {sample.outage!r}"


def _symbol(reply: Reply) -> str:
    if reply.is_success:
        return "." if reply.is_prompt else "s"
    return "x" if reply.is_prompt else "T"
