"""Records the hosts of `scripts/soak detect` in tests/snapshots. Run by `scripts/soak snapshots`.

A snapshot is kept only if it has no secret, and gives the plan that `init` makes on the live host.
"""

import gzip
import json
import os
import re

import pytest

from apps.applications import APPLICATIONS, DOWNLOADS, Client
from apps.groups import GROUPS, LIBRARIES
from harness.nodes import AGENT
from harness.steps.single_server import SERVERS, Server
from harness.steps.systemd import SHOP, assert_no_secret, init, install_agent
from harness.support import SCRIPTS, wait
from setup.soak_detect import Records
from setup.soak_groups import Visitors, start_site_under_apache

SNAPSHOTS = SCRIPTS.parent / "tests/snapshots"
DECISION = re.compile(r"^  (unit|health|database|redis|service|job|directory) +(.*?)  \(", re.M)


@pytest.fixture
def mounts():
    return {
        DOWNLOADS: os.environ["APPLICATIONS"],
        LIBRARIES: os.environ["LIBRARIES"],
        "/mnt/deploy": SCRIPTS / "deploy",
        "/usr/bin/basic-agent": AGENT,
    }


def record(name, machine, port):
    install_agent(machine)
    machine.sh(f"basic-agent doctor --snapshot /root/snapshot --app-url http://127.0.0.1:{port}")
    text = machine.sh("cat /root/snapshot")
    assert_no_secret(text)
    report = json.loads(text)
    plan = "\n".join(report["plan"]) + "\n"
    live = machine.sh(init(machine, port).replace(" --yes", ""), code=None)
    assert DECISION.findall(plan) == DECISION.findall(live) != [], plan + live

    SNAPSHOTS.mkdir(exist_ok=True)
    compact = json.dumps(report, separators=(",", ":")).encode()
    (SNAPSHOTS / f"{name}.json.gz").write_bytes(gzip.compress(compact, mtime=0))
    (SNAPSHOTS / f"{name}.plan").write_text(plan)


def name_of(kind):
    return kind.__name__.lower()


@pytest.mark.parametrize("kind", APPLICATIONS, ids=name_of)
def test_an_application(boot, kind):
    app, [machine] = kind(), boot(1)
    app.install(machine)
    app.start(machine)
    app.create_account(Client(machine, app.port))
    records = Records(app)
    records.visit(machine, app.port)
    records.wait_stored([machine])
    record(name_of(kind), machine, app.port)


@pytest.mark.parametrize("kind", GROUPS, ids=name_of)
def test_an_app_with_workers(boot, kind):
    app, [machine] = kind(), boot(1)
    machine.sh(f"hostname {machine.name}")
    app.install(machine)
    wait(Visitors(app).visit, machine, 80)
    record(name_of(kind), machine, 80)


@pytest.mark.engines(*SERVERS)
def test_a_single_server(boot, engine):
    record(f"shop-{engine}", Server(*boot(1), engine).machine, SHOP)


def test_a_site_under_apache(boot):
    [machine] = boot(1)
    start_site_under_apache(machine)
    record("apache-pool", machine, 80)
