"""What the clients, the shop's processes and the journals have recorded during a round."""

from collections.abc import Callable
from itertools import pairwise

from apps.order_shop import CRON_PERIOD, TIMER_PERIOD
from harness.together.heartbeats import Run
from harness.together.report import Level
from harness.together.rounds import Round
from harness.together.traffic import Outcome, Write

OVERRIDE = "overriding the voters"


class HistoryChecks:
    def __init__(self, played: Round) -> None:
        self.round = played
        self.stack = played.stack
        self.traffic = played.traffic
        self.report = played.report

    def all(self) -> list[Callable[[], None]]:
        return [self.one_writer, self.votes, self.reads, self.code, self.jobs, self.errors]

    def one_writer(self) -> None:
        writes = self.traffic.acknowledged(self.round.began)
        self._check_no_fork("the database", writes)
        if self.stack.has_ledger:
            self._check_no_fork("the ledger", [write.in_ledger() for write in writes])

    def votes(self) -> None:
        """Only `database writer` may override a vote, and no round runs that."""
        for host in self.stack.hosts:
            journal = host.journal(f"--since=@{self.round.began:.0f}").splitlines()
            if lines := self.report.unseen("override", (it for it in journal if OVERRIDE in it)):
                self.report.violation(f"{host.name} has overridden a vote: {lines[0]}")

    def reads(self) -> None:
        if stale := self.report.unseen("stale", list(self.traffic.stale_reads)):
            self.report.violation(f"{len(stale)} reads missed an acknowledged write: {stale[0]}")
        spans = {order: seen[-1] - seen[0] for order, seen in list(self.traffic.dangling.items())}
        for order in self.report.unseen("dangling", (it for it in spans if spans[it] > 5)):
            fact = f"the row {order} was served without its file for {spans[order]:.0f} s"
            self.report.add(Level.NOTE, fact)

    def code(self) -> None:
        for run in self.stack.heartbeats.runs():
            if len(set(run.release)) > 1 and self.report.unseen("half installed", [str(run)]):
                self.report.violation(f"{run} ran on half-installed code {run.release}")

    def jobs(self) -> None:
        single = ["work", "timer", "cron", *(["web"] if self.stack.run_on == "writer" else [])]
        for role in single:
            self._check_no_overlap(self.stack.heartbeats.runs(role))
        for role, period in ("timer", TIMER_PERIOD), ("cron", CRON_PERIOD):
            for earlier, later in repeated_runs(self.stack.heartbeats.runs(role), period):
                if self.report.unseen("repeated", [later.started]):
                    self.report.violation(f"{later} repeats the due time of {earlier}")

    def errors(self) -> None:
        writes = self.traffic.since(self.round.began)
        errors = [it for it in writes if it.status and it.outcome is not Outcome.ACKNOWLEDGED]
        if errors and self.round.plan.is_faultless:
            details = sorted({write.detail[:150] for write in errors})[:3]
            self.report.add(Level.NOTE, f"{len(errors)} writes failed without a fault: {details}")

    def _check_no_fork(self, database: str, writes: list[Write]) -> None:
        if pair := first_fork(writes):
            earlier, later = pair
            fact = f"{earlier.server} and {later.server} both accepted writes"
            if earlier.server == later.server:
                fact = f"{later.server} has lost commits"
            self.report.violation(
                f"in {database}, {fact}: "
                f"{earlier} was order {earlier.position} on {earlier.server}, "
                f"and afterwards {later} was order {later.position} on {later.server}"
            )

    def _check_no_overlap(self, runs: list[Run]) -> None:
        for index, later in enumerate(runs):
            for earlier in runs[max(0, index - 20) : index]:
                starts = [(earlier.started, later.started)]
                if earlier.seen > later.started and self.report.unseen("overlap", starts):
                    self._report_overlap(earlier, later)

    def _report_overlap(self, earlier: Run, later: Run) -> None:
        """A lease cannot stop a suspended host, so its process may run briefly after the thaw."""
        thaws = [
            freeze.ended
            for freeze in self.round.freezes
            if freeze.host in (earlier.host, later.host)
            and freeze.began < earlier.seen
            and freeze.ended > later.started - 5
        ]
        seconds = min(earlier.seen, later.seen) - max([later.started, *thaws])
        fact = f"{earlier} ran beside {later} for {seconds:.1f} s"
        if thaws and seconds < 10:
            self.report.add(Level.NOTE, f"{fact} after a freeze")
        else:
            self.report.violation(fact)


def first_fork(writes: list[Write]) -> tuple[Write, Write] | None:
    """Two acknowledged writes that no single database can have taken.

    No order is ever deleted. So a write that begins after another was acknowledged must see more
    orders than that one did. A second writer breaks this as soon as both have taken a write.
    """
    for later in sorted(writes, key=lambda write: write.began):
        for earlier in writes:
            if earlier.ended < later.began and later.position <= earlier.position:
                return earlier, later
    return None


def repeated_runs(runs: list[Run], period: int) -> list[tuple[Run, Run]]:
    """The runs whose due time was already served. One may be late, or make up for a missed one."""
    repeated = []
    # The number of the last due time that has had its run.
    served = 0
    for earlier, later in pairwise(runs):
        due = int(later.started // period)
        if served >= due:
            repeated.append((earlier, later))
        was_idle = earlier.host == later.host and earlier.seen < due * period - 3
        served = due if was_idle and served == due - 1 else min(due, max(served + 1, due - 1))
    return repeated
