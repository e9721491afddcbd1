"""How the writer's systemd units end: in a restart, and when their agent is killed or frozen."""

import pytest

from harness.nodes import AGENT
from harness.steps.systemd import SHOP, drop_in, init, install_agent, is_active, kill, set_up
from harness.support import APPS, SCRIPTS, wait

CLEANUP = "ExecStopPost=+sh -c 'sleep 1; touch /run/cleaned-%N'\n"
SCRIPT_FILES = {
    "/srv/deaf": "trap '' TERM; exec sleep 3600\n",
    # Its task outlasts the app's stop timeout.
    "/srv/busy": "trap 'sleep 12; touch /run/finished; exit' TERM; sleep 3600 & wait\n",
}
STUBBORN = {
    "deaf": "ExecStart=sh /srv/deaf\n",
    "slow": "ExecStart=sleep 3600\nExecStop=sleep 3600\n",
    # systemd leaves this unit's child running, so its cleanup is killed with the child.
    "parent": "ExecStart=sh -c 'sh /srv/deaf & exec sleep 3600'\nKillMode=process\n",
}
SLEEPERS = "pgrep --count --exact --full 'sleep 3600'"


@pytest.fixture
def mounts():
    return {"/mnt/deploy": SCRIPTS / "deploy", "/mnt/apps": APPS, "/usr/bin/basic-agent": AGENT}


def add_unit(machine, name, settings):
    text = f"[Service]\nRestart=always\n{settings}{CLEANUP}"
    machine.write(f"/etc/systemd/system/{name}.service", text)


@pytest.fixture
def writer(boot):
    [machine] = boot(1)
    install_agent(machine)
    app = f"ExecStart=python3 /mnt/apps/slow_app.py {SHOP}\n"
    add_unit(machine, "shop", f"User=nobody\nWorkingDirectory=/srv/shop\n{app}")
    machine.sh("mkdir /srv/shop; systemctl start shop")
    wait(machine.sh, f"curl -fs http://127.0.0.1:{SHOP}/")
    set_up(machine, init(machine, SHOP))
    for path, text in SCRIPT_FILES.items():
        machine.write(path, text)
    return machine


def add_workers(writer, workers, sleepers):
    """Returns once the workers have that many processes which sleep."""
    for name, settings in workers.items():
        add_unit(writer, name, settings)
        writer.write("/run/table", f'[services.{name}]\nunit = "{name}.service"\n')
        writer.sh("cat /run/table >>/etc/basic-agent/basic-agent.toml")
    drop_in(writer, "basic-agent", "Restart=no")
    writer.sh("systemctl restart basic-agent")
    wait(lambda: all(is_active(writer, name) for name in ("shop", *workers)))
    wait(lambda: writer.sh(SLEEPERS) == f"{sleepers}\n")
    writer.sh("rm -f /run/cleaned-*")


def wait_killed(writer):
    for name in "shop", *STUBBORN:
        wait(writer.sh, f"systemctl show -P ActiveState {name} | grep -xE 'inactive|failed'")
    wait(lambda: writer.sh(SLEEPERS, code=1) == "0\n")


@pytest.mark.parametrize("signal", ["STOP", "KILL"])
def test_without_their_agent_the_units_are_killed_and_clean_up(writer, signal):
    add_workers(writer, STUBBORN, sleepers=4)
    kill(writer, "basic-agent", signal)
    wait_killed(writer)
    writer.sh("ls /run/cleaned-shop /run/cleaned-deaf /run/cleaned-slow")


@pytest.mark.soak
def test_the_units_are_killed_after_a_downgrade(writer):
    add_workers(writer, STUBBORN, sleepers=4)
    writer.write("/usr/local/bin/basic-agent", "#!/bin/sh\nexit 2\n")
    writer.sh("chmod +x /usr/local/bin/basic-agent")
    kill(writer, "basic-agent", "KILL")
    wait_killed(writer)


@pytest.mark.soak
def test_a_restart_gives_workers_the_time_that_systemd_would_and_logs_a_kill(writer):
    workers = {
        "busy": "ExecStart=sh /srv/busy\n",
        "deaf": "ExecStart=sh /srv/deaf\nTimeoutStopSec=2\n",
    }
    add_workers(writer, workers, sleepers=2)
    writer.sh("basic-agent restart --rolling; ls /run/finished")
    log = writer.sh("basic-agent logs --source agent").splitlines()
    [warning] = [line for line in log if "did not stop in time" in line]
    assert "deaf" in warning


def test_systemd_restarts_no_unit_on_half_installed_code(writer):
    """The broken release is in a crash loop when the rollback's script begins."""
    writer.write("/srv/update", "echo half >release; sleep 2; echo $1 >release\n")
    writer.write(
        "/srv/start",
        "cat release >>/srv/launches; ! grep broken release || exit 1\n"
        f"exec python3 /mnt/apps/slow_app.py {SHOP}\n",
    )
    writer.sh("cd /srv; touch launches; echo v0 >shop/release; chown -R nobody launches shop")
    drop_in(writer, "shop", "ExecStart=", "ExecStart=sh /srv/start", "StartLimitInterval=0")
    writer.write("/run/table", '[deploy]\nupdate = ["sh", "/srv/update"]\nobserve = "200ms"\n')
    writer.sh("cat /run/table >>/etc/basic-agent/basic-agent.toml; systemctl restart basic-agent")
    wait(writer.sh, "basic-agent apps | grep -w running")
    writer.sh("basic-agent deploy v1")
    assert "v1 is back" in writer.sh("basic-agent deploy broken 2>&1", code=1)
    assert set(writer.sh("cat /srv/launches").split()) - {"v0"} == {"v1", "broken"}
