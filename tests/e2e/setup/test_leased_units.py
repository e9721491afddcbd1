"""What becomes of the writer's systemd units when their agent is killed or frozen."""

import pytest

from harness.nodes import AGENT
from harness.steps.systemd import SHOP, drop_in, init, install_agent, is_active, kill, set_up
from harness.support import APPS, SCRIPTS, wait

CLEANUP = "ExecStopPost=+sh -c 'sleep 1; touch /run/cleaned-%N'\n"
DEAF = "trap '' TERM; exec sleep 3600\n"
WORKERS = {
    "deaf": "ExecStart=sh /srv/deaf\n",
    "slow": "ExecStart=sleep 3600\nExecStop=sleep 3600\n",
    # systemd leaves this unit's child running, so its cleanup is killed with the child.
    "parent": "ExecStart=sh -c 'sh /srv/deaf & exec sleep 3600'\nKillMode=process\n",
}


@pytest.fixture
def mounts():
    return {"/mnt/deploy": SCRIPTS / "deploy", "/mnt/apps": APPS, "/usr/bin/basic-agent": AGENT}


@pytest.fixture
def writer(boot):
    def add_unit(name, settings):
        text = f"[Service]\nRestart=always\nTimeoutStopSec=1h\n{settings}{CLEANUP}"
        machine.write(f"/etc/systemd/system/{name}.service", text)

    [machine] = boot(1)
    install_agent(machine)
    app = f"ExecStart=python3 /mnt/apps/slow_app.py {SHOP}\n"
    add_unit("shop", f"User=nobody\nWorkingDirectory=/srv/shop\n{app}")
    machine.sh("mkdir /srv/shop; systemctl start shop")
    wait(machine.sh, f"curl -fs http://127.0.0.1:{SHOP}/")
    set_up(machine, init(machine, SHOP))

    machine.write("/srv/deaf", DEAF)
    for name, settings in WORKERS.items():
        add_unit(name, settings)
        machine.write("/run/table", f'[services.{name}]\nunit = "{name}.service"\n')
        machine.sh("cat /run/table >>/etc/basic-agent/basic-agent.toml")
    drop_in(machine, "basic-agent", "Restart=no")
    machine.sh("systemctl restart basic-agent")
    wait(lambda: all(is_active(machine, name) for name in ("shop", *WORKERS)))
    wait(lambda: machine.sh("pgrep --count --exact --full 'sleep 3600'") == "4\n")
    machine.sh("rm -f /run/cleaned-*")
    return machine


def wait_ended(writer):
    for name in "shop", *WORKERS:
        wait(writer.sh, f"systemctl show -P ActiveState {name} | grep -xE 'inactive|failed'")
    wait(lambda: writer.sh("pgrep --exact --full 'sleep 3600'", code=1) == "")


@pytest.mark.parametrize("signal", ["STOP", "KILL"])
def test_the_units_are_killed_and_clean_up(writer, signal):
    kill(writer, "basic-agent", signal)
    wait_ended(writer)
    writer.sh("ls /run/cleaned-shop /run/cleaned-deaf /run/cleaned-slow")


def test_the_units_are_killed_after_a_downgrade(writer):
    writer.write("/usr/local/bin/basic-agent", "#!/bin/sh\nexit 2\n")
    writer.sh("chmod +x /usr/local/bin/basic-agent")
    kill(writer, "basic-agent", "KILL")
    wait_ended(writer)
