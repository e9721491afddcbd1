"""Compares the variables that the agent gives a command with those that systemd and cron give it.

The files are generated from the characters whose meaning differs between the formats.
"""

import os
import random

import pytest

from harness.nodes import AGENT
from harness.steps.systemd import SHOP, init, install_agent, set_up
from harness.support import APPS, SCRIPTS, wait

SEEDS = os.environ.get("DATABASE_SEEDS", "1").split(",")
PIECES = ("a", "b c", " ", "\t", "#", " #", ";", "=", "$X", "é", "\\", "\\n", "\\$", '"', "'", "`")
UNIT = f"""[Service]
User=shop
WorkingDirectory=/srv/shop
Environment=V_UNIT="a b" "V_QUOTED=\\"q\\" \\e $x" V_UNSET=1
EnvironmentFile=/etc/shop/*.env
UnsetEnvironment=V_UNSET
ExecStart=python3 /mnt/apps/slow_app.py {SHOP}
"""
DUMP = "cd /srv/shop && env -0 >{0}.new && mv {0}.new {0}"


@pytest.fixture
def mounts():
    return {"/mnt/deploy": SCRIPTS / "deploy", "/mnt/apps": APPS, "/usr/bin/basic-agent": AGENT}


def text(rng, pieces=PIECES):
    return "".join(rng.choices(pieces, k=rng.randrange(6)))


def assignments(rng, prefix, count):
    """Lines of any shape, also with open quotes and a backslash at the end."""
    shapes = ("{}={}", '{}="{}"', "{}='{}'", " {} = {}", "export {}={}", "# {}={}", "{}={}\r")
    return "".join(
        rng.choice(shapes).format(f"{prefix}{n}", text(rng)) + "\n" for n in range(count)
    )


def crontab_assignments(rng):
    """cron ignores a whole file for one line that it cannot parse, so their quotes are paired."""
    plain = [piece for piece in PIECES if piece not in "\"'"]
    shapes = ("{}=a{}", '{}="{}"', "{} = '{}'", "{}=\"'{}'\"", '{}=a"{}"')
    return "".join(rng.choice(shapes).format(f"C{n}", text(rng, plain)) + "\n" for n in range(60))


def variables(machine, script):
    """The text has carriage returns, which `sh` would translate."""
    entries = bytes.fromhex(machine.sh(f"{script} | od -An -v -tx1")).decode().split("\0")
    return dict(entry.split("=", 1) for entry in entries if entry)


def generated(found):
    return {name: value for name, value in found.items() if name.startswith("V")}


@pytest.mark.parametrize("system", ["debian-13", pytest.param("own", marks=pytest.mark.soak)])
@pytest.mark.parametrize("seed", SEEDS)
def test_commands_and_jobs_get_the_variables_of_systemd_and_cron(boot, system, seed):
    rng = random.Random(seed)
    [machine] = boot(1, system)
    install_agent(machine)
    machine.sh("useradd --system --create-home --home-dir /srv/shop shop")
    # An open quote swallows the rest of its file, so there are many short ones.
    for number in range(30):
        machine.write(f"/etc/shop/{number}.env", assignments(rng, f"V{number}_", 8))
    machine.write("/etc/systemd/system/shop.service", UNIT)
    machine.write("/etc/environment", assignments(rng, "E", 150) + "\nPATH=/opt/bin\nC1=pam\n")
    machine.write("/etc/default/locale", 'LANG="C.UTF-8"\n')
    lines = f"@reboot shop {DUMP.format('cron')}\n0 0 1 1 * shop {DUMP.format('job')}\n"
    machine.write("/etc/cron.d/shop", crontab_assignments(rng) + lines)
    machine.sh("systemctl daemon-reload; systemctl start shop cron")
    wait(machine.sh, f"curl -fs http://127.0.0.1:{SHOP}/ && test -e /srv/shop/cron")
    by_systemd = variables(machine, "cat /proc/$(systemctl show -P MainPID shop)/environ")
    by_cron = variables(machine, "cat /srv/shop/cron")
    assert len(generated(by_systemd)) > 60 and len(by_cron) > 100

    # With the mirror, the lines stay in the crontab.
    set_up(machine, init(machine, SHOP, "--set app.mirror=false"))
    assert generated(variables(machine, "basic-agent exec -- env -0")) == generated(by_systemd)
    wait(machine.sh, "basic-agent jobs run shop")
    wait(machine.sh, "test -e /srv/shop/job")
    as_job = variables(machine, "cat /srv/shop/job")
    assert {name: as_job.get(name) for name in by_cron} == by_cron
    assert not [name for name in as_job if name[1:].isdigit() and name not in by_cron]
