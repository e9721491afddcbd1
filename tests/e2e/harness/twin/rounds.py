"""Plays rounds on one cluster: injects faults, heals them, and waits for full redundancy."""

import json
import os
import re
import time
from collections import Counter
from pathlib import Path

from harness.together.polling import RECOVERY_TIMEOUT, until
from harness.together.report import Report, log
from harness.twin import verdict
from harness.twin.catalogue import Fault, limits_of, parse
from harness.twin.evidence import Evidence
from harness.twin.observer import observing
from harness.twin.record import DETECTION, KINDS, Record
from harness.twin.scene import Scene
from harness.twin.sites import Sites
from harness.twin.visitors import Visitors

# So many visits in a row show that a site works, at each address and for each kind of request.
STREAK = 2
# A node remembers a failure of its app for ten minutes, which would affect the next rounds.
# `status` names the command that ends that.
CLEARING_HINT = r"`basic-agent (restart n\d)` clears this"


class Rounds:
    """A failed round leaves a directory in `directory`."""

    def __init__(self, sites: Sites, report: Report, directory: Path) -> None:
        # Whether both sites can take another round.
        self.is_well = True
        self._sites = sites
        self._report = report
        self._directory = directory
        self._visitors = Visitors(sites)

    def play(self, plan: str) -> list[str]:
        """Returns the round's violations."""
        assert self.is_well, "the sites have not recovered from an earlier round"
        faults = parse(plan)
        report = self._report
        report.round += 1
        record = Record()
        evidence = Evidence(self._sites, record)
        self.is_well = False
        with report.catching():
            self._observe(faults, record, evidence)
            hosts = self._sites.cluster.hosts
            lost = [write for host in hosts for write in self._visitors.lost_writes(host)]
            record.lost = report.unseen("lost", lost)
        for text in verdict.violations(record, limits_of(faults, self._sites.run_on)):
            report.violation(text)

        violations = [entry.text for entry in report.of_this_round()]
        details = f"{verdict.summary(record)}, load {os.getloadavg()[0]:.0f}"
        if violations:
            directory = self._directory / f"{report.round}-{plan}"
            evidence.save(directory, violations)
            details += f"; see {directory}"
        result = "FAILED" if violations else "passed"
        seconds = time.time() - evidence.began
        log(f"round {report.round} {plan} {result} in {seconds:.0f} s: {details}")
        return violations

    def _observe(self, faults: list[Fault], record: Record, evidence: Evidence) -> None:
        scene = Scene(self._sites, record, self._report)
        is_planned = limits_of(faults, self._sites.run_on).is_planned
        visiting = self._visitors.visiting(record.visits, is_planned)
        with observing(scene.hosts, record.samples), visiting:
            assert until(lambda: self._both_serve(record, 0)), "no service before the fault"
            _hold(faults, scene, evidence)
            self.is_well = self._settle(record, evidence)

    def _settle(self, record: Record, evidence: Evidence) -> bool:
        healed = time.time()
        cluster = self._sites.cluster
        followed: set[str] = set()

        def problems() -> list[str]:
            if not self._both_serve(record, healed):
                return ["requests to the cluster or to the twin fail"]
            cluster.delete_saved_copies()
            findings = json.dumps([host.findings() for host in cluster.hosts])
            for words in set(re.findall(CLEARING_HINT, findings)) - followed:
                followed.add(words)
                evidence.note(f"running `{words}`, as status suggests")
                cluster.hosts[0].agent(words)
            return cluster.problems()

        if until(lambda: not problems(), RECOVERY_TIMEOUT, 1):
            return True
        self._report.violation(f"{RECOVERY_TIMEOUT:.0f} s after the fault: {problems()}")
        return False

    def _both_serve(self, record: Record, since: float) -> bool:
        count = STREAK * len(KINDS) * len(self._sites.cluster.hosts)
        streaks: Counter[tuple[str, str]] = Counter()
        for visit in [visit for visit in record.visits if visit.began >= since]:
            key = (visit.host, visit.kind)
            is_served = visit.cluster.is_success and visit.twin.is_success
            streaks[key] = min(streaks[key] + 1, STREAK) if is_served else 0
        return streaks.total() == count


def _hold(faults: list[Fault], scene: Scene, evidence: Evidence) -> None:
    """Each fault lasts for its time, and the shorter one of a pair lies in the longer's middle."""
    fault, *shorter = faults
    evidence.note("injecting a fault")
    with fault.inject(scene):
        end = time.monotonic() + fault.seconds
        if shorter:
            time.sleep((fault.seconds - shorter[0].seconds) / 2)
            _hold(shorter, scene, evidence)
        time.sleep(max(0, end - time.monotonic()))
        # The command would prolong a short pause.
        if fault.seconds > DETECTION:
            evidence.capture_status()
        evidence.note("healing it")
    evidence.note("healed")
