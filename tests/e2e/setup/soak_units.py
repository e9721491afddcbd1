"""Units and timers of `[services]` under systemd. Run by `scripts/soak service`, as root."""

import json
from itertools import pairwise

import pytest

from harness.nodes import AGENT
from harness.steps.systemd import (
    PROXY,
    SHOP,
    detect,
    drop_in,
    init,
    install_agent,
    is_active,
    kill,
    report,
    set_up,
    wait_well,
    wait_writer,
)
from harness.support import APPS, SCRIPTS, holds, parallel, wait

INTERVAL = 12
INSTALL = "[Install]\nWantedBy=multi-user.target\n"
TASK = "[Service]\nType=oneshot\nExecStart=sh -c 'date +%%s.%%N >>/var/log/%N; echo ran %N'\n"
UNITS = {
    "shop.service": "[Service]\nUser=nobody\nWorkingDirectory=/srv/shop\nRestart=always\n"
    f"ExecStart=python3 /mnt/apps/slow_app.py {SHOP}\n{INSTALL}",
    "worker.service": f"[Service]\nExecStart=sh -c 'echo working; exec sleep 3600'\n{INSTALL}",
    "mail.service": TASK,
    "mail.timer": f"[Timer]\nOnBootSec=1\nOnUnitActiveSec={INTERVAL}\n{INSTALL}",
    "report.service": TASK,
    "report.timer": f"[Timer]\nOnCalendar=*:*:0/{INTERVAL}\nPersistent=true\n{INSTALL}",
}
SERVICES = {"worker": "worker", "mail": "mail.timer", "report": "report.timer"}


@pytest.fixture
def mounts():
    return {"/mnt/deploy": SCRIPTS / "deploy", "/mnt/apps": APPS, "/usr/bin/basic-agent": AGENT}


def install_shop(machine):
    install_agent(machine)
    machine.write("/etc/systemd/system/shop.service", UNITS["shop.service"])
    machine.sh("mkdir /srv/shop; systemctl enable --now shop")
    wait(machine.sh, f"curl -fs http://127.0.0.1:{SHOP}/")


def add_services(machine):
    """The units come after the set-up, and are enabled, as a package leaves them."""
    for name, text in UNITS.items():
        machine.write(f"/etc/systemd/system/{name}", text)
    tables = "".join(f'[services.{name}]\nunit = "{unit}"\n' for name, unit in SERVICES.items())
    machine.write("/run/tables", tables)
    machine.sh("""cat /run/tables >>/etc/basic-agent/basic-agent.toml
        systemctl enable worker mail.timer report.timer
        systemctl restart basic-agent""")


@pytest.fixture
def machines(boot):
    machines = boot(3)
    parallel(install_shop, machines)
    first, *others = machines
    token = set_up(first, init(first, SHOP))
    for machine in others:
        set_up(machine, detect(machine, "join", token=token))
    wait_well(machines)
    for machine in reversed(machines):
        add_services(machine)
        wait_well(machines, expected=["settings-differ"])
    wait_well(machines)
    return machines


def runs(machines, task):
    lines = "".join(machine.sh(f"cat /var/log/{task} 2>/dev/null || true") for machine in machines)
    return sorted(map(float, lines.split()))


def findings(machine):
    status = json.loads(machine.sh("basic-agent status --json 2>/dev/null || true"))
    return {each["kind"]: each for each in status["findings"]}


def post(machine):
    machine.sh(f"curl -fsS --data order http://127.0.0.1:{PROXY}/")


def test_units_and_timers_move_with_the_writer(machines):
    writer = wait_writer(machines, "worker")
    successor, third = [machine for machine in machines if machine is not writer]
    for machine in machines:
        states = machine.sh("systemctl show -P UnitFileState worker mail.timer report.timer")
        assert states.split() == ["disabled"] * 3
    wait(lambda: "working" in third.sh("basic-agent logs --all --source service:worker"))
    wait(lambda: "ran mail" in third.sh("basic-agent logs --all --source service:mail"))

    # One handover follows a run, and the other comes just before the next.
    begun = {task: len(runs(machines, task)) for task in ("mail", "report")}
    for count, target, delay in (1, successor, 0), (2, writer, INTERVAL - 1):
        wait(lambda c=count: len(runs(machines, "mail")) >= begun["mail"] + c)
        third.sh(f"sleep {delay}; basic-agent database writer {target.name}")
        wait(lambda t=target: wait_writer(machines, "worker") is t)
    wait(lambda: len(runs(machines, "mail")) >= begun["mail"] + 4)
    for task, count in begun.items():
        gaps = [later - earlier for earlier, later in pairwise(runs(machines, task)[count:])]
        print(task, gaps)
        assert len(gaps) >= 2 and all(INTERVAL / 2 < gap < 1.5 * INTERVAL for gap in gaps)

    # Whoever restarts the app's unit, it is starting, and the writer stays.
    for restart in "systemctl restart shop", "systemctl kill --signal=KILL shop":
        writer.sh(restart)
        wait(post, third)
        holds(lambda: writer.sh("basic-agent database writer --check"), 3)
    worker = writer.sh("systemctl show -P MainPID worker")
    third.sh("basic-agent restart --rolling")
    assert writer.sh("systemctl show -P MainPID worker") not in (worker, "0\n")

    third.sh("systemctl start worker mail.timer")
    wait(lambda: not is_active(third, "worker") and not is_active(third, "mail.timer"))
    third.sh("rm /etc/systemd/system/worker.service; systemctl daemon-reload")
    assert "[services.worker] unit" in wait(lambda: findings(third)["unit-missing"])["next"]
    third.write("/etc/systemd/system/worker.service", UNITS["worker.service"])
    third.sh("systemctl daemon-reload")
    wait_well(machines)
    assert [job["name"] for job in report(third, "jobs")["jobs"]] == ["mail", "report"]

    drop_in(writer, "basic-agent", "Restart=no")
    kill(writer, "basic-agent", "KILL")
    frozen = wait_writer([successor, third], "worker")
    assert not is_active(writer, "worker")
    writer.sh("systemctl start basic-agent")
    wait_well(machines)

    kill(frozen, "basic-agent", "STOP")
    wait_writer([machine for machine in machines if machine is not frozen], "worker")
    assert not is_active(frozen, "worker")
    kill(frozen, "basic-agent", "CONT")
    wait(lambda: "lease has expired" in frozen.sh("basic-agent logs --source agent"))


# The version decides whether the worker stays, crashes, or ends with its queue.
WORKER = """#!/bin/sh
case $(cat /srv/shop/version.py) in
crashing) sleep 2.5; exit 1 ;;
finishing) sleep 1 ;;
*) exec sleep 3600 ;;
esac
"""


def test_a_deployment_watches_the_worker(machines):
    def change_worker(machine):
        machine.write("/usr/local/bin/worker", WORKER)
        start = "ExecStart=sh /usr/local/bin/worker"
        drop_in(machine, "worker", "ExecStart=", start, "Restart=always", "RestartSec=3")

    odd = next(it for it in machines if not is_active(it, "worker"))
    update = ["sh", "-c", 'echo "$0" >/srv/shop/version.py']
    for machine in machines:
        change_worker(machine)
        machine.write("/run/tables", f"[deploy]\nupdate = {json.dumps(update)}\nobserve = '8s'\n")
        machine.sh("""cat /run/tables >>/etc/basic-agent/basic-agent.toml
            chown nobody /srv/shop
            systemctl restart basic-agent""")
    wait_well(machines)
    for version in "staying", "finishing":
        assert odd.sh(f"basic-agent deploy {version}").endswith(f"{version} is deployed\n")
        wait_well(machines)
    assert "its service worker" in odd.sh("basic-agent deploy crashing 2>&1", code=1)
    wait_well(machines)


def test_a_handover_does_not_wait_for_a_socket_to_stop(machines):
    # At a shutdown, too, the socket stops only long after its service.
    socket = "[Socket]\nListenStream=127.0.0.1:8099\nExecStopPre=sleep 600\nTimeoutSec=600\n"
    for machine in machines:
        machine.write("/etc/systemd/system/shop.socket", socket)
        drop_in(machine, "shop", "[Unit]", "Requires=shop.socket", "After=shop.socket")
        machine.sh(r"""sed -i 's/^.app.$/&\nstop_timeout = "10m"/' /etc/basic-agent/basic-agent.toml
            systemctl restart basic-agent""")
    wait_well(machines)
    writer = wait_writer(machines, "shop")
    successor = next(it for it in machines if not is_stopping(it) and it is not writer)
    writer.sh(f"basic-agent database writer {successor.name}")
    wait(lambda: wait_writer(machines, "shop") is successor)
    assert is_stopping(writer)


def is_stopping(machine):
    return machine.sh("systemctl show -P ActiveState shop.socket") == "deactivating\n"
