"""Every acknowledged order is whole, and on every disk. No unsent order exists."""

from apps.order_shop import UPLOADS
from harness.together.hosts import Host
from harness.together.polling import until
from harness.together.report import Level, Report
from harness.together.stack import Stack
from harness.together.traffic import Outcome, Traffic, everything, parts_of_an_order


class DataChecks:
    """For a cluster that serves."""

    def __init__(self, stack: Stack, traffic: Traffic, report: Report) -> None:
        self.stack = stack
        self.report = report
        self.writes = {write.order: write for write in list(traffic.writes)}
        self.acknowledged = self._with_outcome(Outcome.ACKNOWLEDGED)

    def run(self) -> None:
        data = self._await_worker()
        for part in parts_of_an_order(self.stack.hosts[0]):
            queued = data["queued"] if part == "task" else set()
            # With SQLite, a failover can lose the last commits of a job, as the manual says.
            level = Level.NOTE if (part, self.stack.engine) == ("task", "sqlite") else None
            lost = self.acknowledged - data[part] - queued
            self._expect_none(f"acknowledged orders have lost their {part}", lost, level)
        self._expect_none("unsent orders exist", data["row"] & self._with_outcome(Outcome.UNSENT))
        self._expect_none("rows refer to missing files", data["row"] - data["file"])
        self._expect_none("tasks reached the worker before their file", data["early"])
        for host in self.stack.hosts:
            self._check_disk(host, self.acknowledged & data["file"])

    def _with_outcome(self, outcome: Outcome) -> set[str]:
        return {order for order, write in self.writes.items() if write.outcome is outcome}

    def _await_worker(self) -> dict[str, set[str]]:
        host = self.stack.hosts[self.report.round % len(self.stack.hosts)]
        data: dict[str, set[str]] = {}

        def is_done() -> bool:
            data.update(everything(host))
            return not data["queued"] & self.acknowledged

        if not until(is_done, interval=1):
            self.report.violation(f"the worker leaves {len(data['queued'])} tasks in the queue")
        return data

    def _check_disk(self, host: Host, orders: set[str]) -> None:
        def missing() -> set[str]:
            return orders - {path.stem for path in host.path(UPLOADS).iterdir()}

        until(lambda: not missing(), 30)
        self._expect_none(f"files are missing on {host.name}", missing())

    def _expect_none(self, fact: str, orders: set[str], level: Level | None = None) -> None:
        """An order whose request had not ended is left to the next round."""
        if new := self.report.unseen(fact, orders & self.writes.keys()):
            examples = "; ".join(str(self.writes[order]) for order in new[:3])
            self.report.add(level or Level.VIOLATION, f"{len(new)} {fact}: {examples}")
