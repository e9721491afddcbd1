"""Every fault of the catalogue, and seeded pairs of them, with the agent's default settings.

`scripts/soak twin` runs this, and its help lists the variables.
"""

import os
from pathlib import Path

import pytest

from harness.together.report import Report, log
from harness.twin.catalogue import FAULTS, pairs, parse
from harness.twin.rounds import Rounds
from harness.twin.sites import twin_sites


def setting(name: str, default: str) -> str:
    return os.environ.get(f"TWIN_{name}") or default


def choose_plans(seed: str) -> list[str]:
    given = setting("FAULTS", "").replace(",", " ").split()
    # A misspelt name fails before the set-up.
    for plan in given:
        parse(plan)
    return (given or list(FAULTS)) + pairs(seed, int(setting("PAIRS", "0" if given else "5")))


@pytest.mark.engines("postgres", "mariadb")
@pytest.mark.parametrize("run_on", setting("RUN_ON", "writer,all").split(","))
def test_the_cluster_is_no_worse_than_its_twin(engine: str, run_on: str, directory: Path) -> None:
    name = f"{engine}-{run_on}"
    seed = setting("SEED", "1")
    plans = choose_plans(f"{seed}/{name}")
    evidence = Path(setting("EVIDENCE", str(directory / "failed"))) / name
    report = Report()
    failed = []
    print()
    log(f"{len(plans)} rounds on {name}, seed {seed}")
    # Sites that do not recover from a round are replaced, so that the later rounds still count.
    while plans:
        with twin_sites(directory / f"from-{report.round + 1}", engine, run_on, {}) as sites:
            rounds = Rounds(sites, report, evidence)
            while plans and rounds.is_well:
                plan = plans.pop(0)
                if rounds.play(plan):
                    failed.append(plan)
    log(f"total on {name}: {report.round} rounds, {len(failed)} failed")
    assert not failed, f"see {evidence}, and repeat with TWIN_FAULTS={','.join(failed)}"
