"""Two faults that a plain server's visitors would not notice. See also soak_half_failures.py."""

from pathlib import Path

from harness.together.report import Report
from harness.together.stack import TOLERANT
from harness.twin.rounds import Rounds
from harness.twin.sites import twin_sites


def test_a_failing_health_check_and_full_standbys_cause_no_outage(directory: Path) -> None:
    with twin_sites(directory, "postgres", "writer", TOLERANT) as sites:
        rounds = Rounds(sites, Report(), directory / "failed")
        violations = {plan: rounds.play(plan) for plan in ("health-fails", "standbys-full-import")}
    assert not any(violations.values()), violations
