"""Plays rounds on a stack. After each, it waits for the cluster to be well, and checks it."""

import json
import os
import re
import time
from collections.abc import Callable
from pathlib import Path

from harness.together.actions import operate
from harness.together.data_checks import DataChecks
from harness.together.history_checks import HistoryChecks
from harness.together.plans import Plan
from harness.together.polling import RECOVERY_TIMEOUT, until
from harness.together.recovery import check_recovery
from harness.together.report import Entry, Level, Report, log
from harness.together.rounds import Round
from harness.together.stack import Stack
from harness.together.state_checks import StateChecks
from harness.together.traffic import Traffic

# The hints of `status` that are followed after a failed round, so that the next can begin.
REPAIRS = r"basic-agent ((?:restart|undrain) n\d|weight n\d default)"


class Checker:
    """Its clients run until `close`. A failed round leaves a directory in `evidence`."""

    def __init__(self, stack: Stack, evidence: Path) -> None:
        self.stack = stack
        self.evidence = evidence
        self.report = Report()
        self.traffic = Traffic(stack.hosts)
        # Whether the cluster can take another round.
        self.is_serving = True
        # Problems that have been reported, and that no repair has removed.
        self._tolerated: set[str] = set()

    def close(self) -> None:
        self.traffic.close()

    def play(self, plan: Plan) -> list[Entry]:
        """Returns what the round has found."""
        assert self.is_serving, "the cluster has not recovered from an earlier round"
        self.report.round += 1
        log(f"round {self.report.round}: {plan}  (load {os.getloadavg()[0]:.0f})")
        if any(action.kind == "rollback" for action in plan.actions):
            self._prepare_rollback()
        played = Round(plan, self.stack, self.traffic, self.report)
        try:
            played.play()
        except KeyboardInterrupt:
            log(f"round {self.report.round} is interrupted (see {self._save_logs(played.began)})")
            raise
        self.is_serving = self._settle(played.began)
        checks: list[Callable[[], None]] = []
        if self.is_serving:
            checks.append(DataChecks(self.stack, self.traffic, self.report).run)
            checks += StateChecks(self.stack, played.actions, self.report).all()
        for check in checks + HistoryChecks(played).all():
            self._run_check(check)
        gap = self.traffic.longest_gap(played.began)
        writes = f"{self.traffic.summary(played.began)}; longest gap {gap:.0f} s"
        return self._conclude(played.began, f"{plan}; writes: {writes}")

    def recover(self) -> list[Entry]:
        """The last round, in which all hosts are lost."""
        began = time.time()
        self.report.round += 1
        self.is_serving = False
        log(f"round {self.report.round}: the recovery")
        with self.report.catching():
            check_recovery(self.stack, self.traffic, self.report)
        return self._conclude(began, "the recovery")

    def _run_check(self, check: Callable[[], None]) -> None:
        began = time.time()
        with self.report.catching():
            check()
        if (seconds := time.time() - began) > 5:
            log(f"  {check.__qualname__} took {seconds:.0f} s")

    def _prepare_rollback(self) -> None:
        """A rollback needs an earlier release."""
        writer = self.stack.roles()[0]
        deployments = writer.api("/v1/deployments")["items"]
        if sum(each["state"] == "succeeded" for each in deployments) < 2:
            operate(writer, "deploy v1", self.report)
            self.stack.wait_well()

    def _settle(self, began: float) -> bool:
        """Waits until the cluster is well by itself. Returns whether it serves."""
        healed = time.time()
        everyone = {host.name for host in self.stack.hosts}
        problems: list[str] = []
        logged: list[str] = []

        def serving() -> set[str]:
            return self.traffic.serving(max(healed, time.time() - 10))

        def is_well() -> bool:
            found = [it for it in self.stack.problems() if generic(it) not in self._tolerated]
            deleted = self.stack.delete_saved_copies() if found else []
            if paths := self.report.unseen("saved copy", deleted):
                self.report.add(Level.NOTE, f"status asked to delete {paths}")
            if found and time.time() > healed + 15 and list(map(generic, found)) != logged:
                logged[:] = map(generic, found)
                log(f"  waiting for the end of {found}")
            problems[:] = found
            return not problems and serving() == everyone

        if not until(lambda: serving() == everyone, RECOVERY_TIMEOUT):
            error = self.traffic.last_error(everyone)
            self.report.violation(f"after the faults, only {sorted(serving())} serve: {error}")
        if until(is_well, RECOVERY_TIMEOUT, 1):
            log(f"  well after {time.time() - healed:.0f} s")
            return True
        self.report.add(Level.OPERATOR, f"after {time.time() - healed:.0f} s: {problems}")
        self._save_evidence(began, "before-repair")
        if not until(is_well, 30 if self._repair() else 0, 1):
            self._tolerated.update(map(generic, problems))
        return serving() == everyone

    def _repair(self) -> bool:
        """Returns whether `status` has named a command."""
        findings = json.dumps([host.findings() for host in self.stack.hosts])
        hints = sorted(set(re.findall(REPAIRS, findings)))
        for words in hints:
            operate(self.stack.roles()[0], words, self.report)
        return bool(hints)

    def _conclude(self, began: float, details: str) -> list[Entry]:
        entries = self.report.of_this_round()
        result = "passed"
        if any(entry.is_failure for entry in entries):
            result = f"FAILED (see {self._save_evidence(began, 'end')})"
        elif any(entry.level is Level.MISSED for entry in entries):
            result = "passed, but missed its step,"
        log(f"round {self.report.round} {result} in {time.time() - began:.0f} s: {details}")
        return entries

    def _save_evidence(self, began: float, moment: str) -> Path:
        directory = self._save_logs(began)
        for host in self.stack.hosts:
            commands = ("status", "database status", "deploy --list")
            said = [host.start(f"basic-agent {words}").wait(30).text for words in commands]
            (directory / f"{host.name}.{moment}.status").write_text("\n".join(said))
        return directory

    def _save_logs(self, began: float) -> Path:
        directory = self.evidence / f"round-{self.report.round}"
        directory.mkdir(parents=True, exist_ok=True)
        writes = self.traffic.since(began)
        (directory / "writes").write_text("".join(f"{write!r}\n" for write in writes))
        for host in self.stack.hosts:
            (directory / f"{host.name}.journal").write_text(host.journal(f"-S@{began - 5:.0f}"))
        return directory


def generic(problem: str) -> str:
    """Without its ages and counts."""
    return re.sub(r"\d+", "", problem)
