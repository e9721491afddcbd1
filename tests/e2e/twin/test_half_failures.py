"""Two faults that a plain server's visitors would not notice, and two rounds of overload.

See also soak_half_failures.py.
"""

from pathlib import Path

from harness.together.report import Report
from harness.together.stack import TOLERANT
from harness.twin.rounds import Rounds
from harness.twin.sites import twin_sites

PLANS = ("health-fails", "standbys-full-import", "load-1x-burst", "load-2x-power-loss")


def test_half_failures_and_overload_cause_no_outage(directory: Path) -> None:
    with twin_sites(directory, "postgres", "writer", TOLERANT) as sites:
        rounds = Rounds(sites, Report(), directory / "failed")
        violations = {plan: rounds.play(plan) for plan in PLANS}
    assert not any(violations.values()), violations
