"""Real apps under an hour's traffic get no warning. Run by `scripts/soak detect`, as root.

Each app has one host, and all run at once. TRAFFIC_MINUTES changes the time.
"""

import os
import time
from functools import partial

import pytest

from apps.applications import APPLICATIONS, DOWNLOADS, Client
from apps.groups import GROUPS, LIBRARIES
from harness.nodes import AGENT
from harness.steps.systemd import init, install_agent, report, set_up
from harness.support import MACHINE_FINDINGS, SCRIPTS, wait
from setup.soak_detect import Records
from setup.soak_groups import Visitors

MINUTES = float(os.environ.get("TRAFFIC_MINUTES", "60"))
PAUSE_SECONDS = 30
# A visit reads only the newest records, so that the load stays the same.
RECORDS_MAX = 2


@pytest.fixture
def mounts():
    return {
        DOWNLOADS: os.environ["APPLICATIONS"],
        LIBRARIES: os.environ["LIBRARIES"],
        "/mnt/deploy": SCRIPTS / "deploy",
        "/usr/bin/basic-agent": AGENT,
    }


def start_application(kind, machine):
    """Returns a function that visits it."""
    app = kind()
    records = Records(app)
    app.install(machine)
    app.start(machine)
    app.create_account(Client(machine, app.port))
    records.visit(machine, app.port)
    records.wait_stored([machine])
    install_agent(machine)
    set_up(machine, init(machine, app.port))
    return partial(records.visit, machine, checked_max=RECORDS_MAX)


def start_group(kind, machine):
    app = kind()
    visitors = Visitors(app)
    machine.sh(f"hostname {machine.name}")
    app.install(machine)
    install_agent(machine)
    wait(visitors.visit, machine, 80)
    set_up(machine, init(machine, 80))
    return partial(visitors.visit, machine)


def test_no_app_gets_a_warning(boot):
    sites = {}
    for kinds, start in (APPLICATIONS, start_application), (GROUPS, start_group):
        for kind in kinds:
            [machine] = boot(1)
            sites[f"{kind.__name__} on {machine.name}"] = machine, start(kind, machine)
    warnings, visits = set(), 0
    end = time.monotonic() + 60 * MINUTES
    while time.monotonic() < end:
        for name, (machine, visit) in sites.items():
            visit()
            found = report(machine, "status")["findings"]
            new = {
                (name, it["fact"], it["evidence"])
                for it in found
                if it["code"] not in MACHINE_FINDINGS
            }
            for warning in new - warnings:
                print(*warning, sep=": ")
            warnings |= new
        visits += 1
        time.sleep(PAUSE_SECONDS)
    for name, (machine, _) in sites.items():
        assert "are watched since" in machine.sh("basic-agent status"), name
    print(f"{len(sites)} apps, {visits} visits to each in {MINUTES:g} minutes")
    assert warnings == set()
