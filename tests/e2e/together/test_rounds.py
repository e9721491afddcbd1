"""A few fixed rounds of faults during an operator's commands. See also soak_rounds.py.

They share one cluster. Its app runs only on the writer, because only then does a deployment hand
the writer's role over.
"""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from harness.support import wait
from harness.together.checker import Checker
from harness.together.data_checks import DataChecks
from harness.together.plans import ISOLATED_DEPLOYMENT, KILLED_RESTART, Plan
from harness.together.report import Level, Report
from harness.together.stack import shop_stack
from harness.together.traffic import PARTS, everything

ROUNDS = {
    "isolated-deployment": ISOLATED_DEPLOYMENT,
    "isolated-handover": "handover@noticed:standby1 isolate@0:standby1/long",
    "killed-restart": KILLED_RESTART.format("restarting"),
}


@pytest.fixture(scope="module")
def checker(root: Path) -> Iterator[Checker]:
    with shop_stack(root / "together", "postgres", backup=False) as stack:
        with closing(Checker(stack, root / "together/failed")) as checker:
            yield checker


@pytest.mark.parametrize("name", ROUNDS)
def test_a_round_loses_nothing_and_needs_no_operator(checker: Checker, name: str) -> None:
    entries = checker.play(Plan.parse(ROUNDS[name]))
    assert not [str(entry) for entry in entries if entry.level is not Level.NOTE]


def test_the_checks_notice_each_lost_part_of_an_order(checker: Checker) -> None:
    """It comes last, because the orders stay lost."""
    host = checker.stack.hosts[0]
    wait(lambda: len(checker.traffic.acknowledged()) >= len(PARTS))
    orders = [write.order for write in checker.traffic.acknowledged()[: len(PARTS)]]
    wait(lambda: everything(host)["task"] >= set(orders))
    for part, order in zip(PARTS, orders, strict=True):
        host.request(f"/{part}/{order}", method="DELETE").expect(200)
    report = Report()
    DataChecks(checker.stack, checker.traffic, report).run()
    found = "\n".join(entry.text for entry in report.entries if entry.is_failure)
    for part, order in zip(PARTS, orders, strict=True):
        assert f"have lost their {part}: {order}" in found
