"""The life of a Compose project under `--service`, on any engine."""

import json

from containers.hosts import APP, PROXY
from containers.projects import PROJECTS
from harness.steps.systemd import detect, drop_in, init, install_agent, kill, report, set_up
from harness.support import MACHINE_FINDINGS, parallel, request, wait

SHOP = PROJECTS["shop"]
EXPECTED = ("container-repaired", *MACHINE_FINDINGS)
DEPLOYED = "/var/lib/basic-agent/basic-agent-data/deployed-image.json"
CRONTAB = """0 3 1 1 * root cd /srv/shop && docker compose exec -T db pg_dump shop >/srv/shop.sql
0 4 1 1 * root docker exec shop-web-1 python3 /app.py report
0 5 1 1 * root docker exec blog-web-1 true
"""


def install_shop(machine):
    install_agent(machine)
    for name, text in {".env": "PASSWORD=secret\n", **SHOP.files}.items():
        machine.write(f"/srv/shop/{name}", text)
    machine.sh("mkdir /srv/ticks")


def call(machine, port, *arguments):
    with machine.network:
        return request(port, *arguments).expect(200)


def runs_worker(machine):
    return machine.sh("pgrep -cf '^python3 /app.py worker'", code=None) != "0\n"


def wait_writer(machines):
    def settled():
        [writer] = filter(runs_worker, machines)
        writer.sh("basic-agent database writer --check")
        findings = report(writer, "status")["findings"]
        findings = [it for it in findings if it["kind"] not in EXPECTED]
        assert findings == [], json.dumps(findings, indent=1)
        return writer

    return wait(settled)


def assert_stored(machine, port, names):
    for kind, stored in wait(call, machine, port, "/all").json().items():
        assert sorted(stored) == names, kind


def assert_refuses_a_deployed_image(machine):
    """Without the agent's override, the project would run an older version."""
    machine.write(DEPLOYED, '{"replaced": "localhost/shop:1", "image": "localhost/shop:2"}')
    assert "runs the deployed image" in machine.sh("basic-agent uninstall --yes 2>&1", code=1)
    machine.sh(f"systemctl is-active basic-agent && rm {DEPLOYED}")


def run_under_the_service(machines, compose, engine_units):
    first, *others = machines
    parallel(install_shop, machines)
    first.sh(f"cd /srv/shop; {compose} up -d")
    wait(call, first, APP, "/health")
    call(first, APP, "/a", "")

    drop_in(first, "basic-agent", "ExecStartPre=/bin/false")
    first.write("/etc/cron.d/shop", CRONTAB)
    first.sh("systemctl enable cron")
    # Each host has its own copy of the project here. mirror/soak_compose.py has the mirror.
    without_mirror = init(first, APP, "--set app.mirror=false")
    said = first.sh(without_mirror, code=1)
    assert "the set-up is undone" in said
    assert "cron.d/shop:1 dumps a database" in said and "cron.d/shop:2 is not taken over" in said
    assert "cron.d/shop:3" not in said
    assert_stored(first, APP, ["a"])
    assert first.sh("ls -A /srv/shop").split() == [".env", "app.py", "compose.yaml"]
    drop_in(first, "basic-agent")

    token = set_up(first, without_mirror)
    wait(lambda: "cron.d/shop:2 runs outside the agent" in first.sh("basic-agent status", None))
    first.sh("sed -i '2s/root/& basic-agent database writer --check \\&\\&/' /etc/cron.d/shop")
    for machine in others:
        set_up(machine, detect(machine, "join", token=token))
    assert wait_writer(machines) is first
    call(others[0], PROXY, "/b", "")

    drop_in(first, "basic-agent", "Restart=no")
    kill(first, "basic-agent", "KILL")
    wait(lambda: any(map(runs_worker, others)))
    assert not runs_worker(first)
    first.sh("systemctl start basic-agent")
    writer = wait_writer(machines)
    call(first, PROXY, "/c", "")

    writer.sh(f"systemctl restart {engine_units} basic-agent")
    wait(writer.sh, f"basic-agent handover {writer.name}")
    assert wait_writer(machines) is writer
    writer.sh("basic-agent exec -- ls /uploads/c")
    assert_stored(first, PROXY, ["a", "b", "c"])

    writer = wait_writer(machines)
    for machine in machines:
        if machine is not writer:
            assert_refuses_a_deployed_image(machine)
            print(machine.sh("basic-agent uninstall --yes 2>&1"))
            assert not runs_worker(machine)
            assert "compose.override.yaml" not in machine.sh("ls /srv/shop")
    print(writer.sh("basic-agent uninstall --yes 2>&1"))
    assert_stored(writer, APP, ["a", "b", "c"])
    assert runs_worker(writer)
    assert writer.sh("ls -A /srv/shop").split() == [".env", "app.py", "compose.yaml"]
