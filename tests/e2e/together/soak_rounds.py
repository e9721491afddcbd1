"""Many rounds of faults during an operator's commands, and then the loss of all hosts.

`scripts/soak together` runs this, and its help lists the variables. `harness/together/plans.py`
explains the plan that each round prints. A seed fixes the plans, but not the timing.
"""

import os
import random
import time
from contextlib import closing
from pathlib import Path

import pytest

from harness.together.checker import Checker
from harness.together.plans import Plan, random_plan, systematic_plans
from harness.together.report import Level, log
from harness.together.stack import shop_stack


def setting(name: str, default: str) -> str:
    return os.environ.get(f"TOGETHER_{name}") or default


def choose_plans(engine: str, run_on: str) -> list[Plan]:
    """Given plans replace the others, unless their numbers are set too."""
    given = [Plan.parse(text) for text in setting("PLANS", "").split(";") if text.strip()]
    seed = f"{setting('SEED', '1')}/{engine}"
    systematic = systematic_plans(run_on)
    random.Random(seed).shuffle(systematic)
    sample = setting("SAMPLE", "0" if given else "all")
    count = int(setting("RANDOM", "0" if given else "30"))
    drawn = [random_plan(random.Random(f"{seed}/{number}"), engine) for number in range(count)]
    # They are mixed, so that a run which ends early has some of each.
    mixed = drawn + (systematic if sample == "all" else systematic[: int(sample)])
    random.Random(seed).shuffle(mixed)
    return given + mixed


@pytest.mark.engines("sqlite", "mariadb", "postgres")
def test_no_round_loses_anything_or_needs_an_operator(engine: str, directory: Path) -> None:
    default = "all" if engine == "postgres" else "writer"
    run_on = "writer" if engine == "sqlite" else setting("RUN_ON", default)
    has_ledger = engine != "sqlite" and {"1": False, "2": True}[setting("SERVERS", "1")]
    plans = choose_plans(engine, run_on)
    evidence = Path(setting("EVIDENCE", str(directory / "failed"))) / engine
    print()
    layout = f"--run-on {run_on}" + " and a second server" * has_ledger
    log(f"{len(plans)} rounds on {engine} with {layout}, seed {setting('SEED', '1')}")
    with shop_stack(directory, engine, run_on=run_on, has_ledger=has_ledger) as stack:
        with closing(Checker(stack, evidence)) as checker:
            deadline = time.time() + 60 * float(setting("MINUTES", "inf"))
            for plan in plans:
                if not checker.is_serving or time.time() > deadline:
                    break
                checker.play(plan)
            played = checker.report.round
            is_recovered = checker.is_serving and setting("RECOVERY", "1") != "0"
            if is_recovered:
                checker.recover()

    entries = checker.report.entries
    for entry in entries:
        log(str(entry)[:400])
    failed = sorted({entry.round for entry in entries if entry.is_failure})
    missed = {entry.round for entry in entries if entry.level is Level.MISSED}
    log(
        f"total on {engine}: {played} of {len(plans)} rounds and {int(is_recovered)} recovery; "
        f"{len(failed)} failed, {len(missed)} missed their step; "
        f"writes: {checker.traffic.summary()}; reads: {checker.traffic.reads}"
    )
    assert not failed, f"the rounds {failed} have failed; see {evidence}"
