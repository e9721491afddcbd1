"""Sets up and observes the agent as a service on machines with systemd."""

import json

from apps.applications import DATABASE_PASSWORD, PASSWORD
from harness.support import wait

PROXY = 9402
SHOP = 8080
SESSION_KEY = "troubadour-3"
SECRETS = (PASSWORD, DATABASE_PASSWORD, SESSION_KEY)


def install_agent(machine):
    """Does what the Debian package does, without packing the binary. soak_service.py tests that."""
    machine.sh("""cd /mnt/deploy
        install -m 644 -t /usr/lib/systemd/system basic-agent.service
        install -D -m 644 -t /usr/share/basic-agent *.conf
        sh debian/postinst configure""")


def drop_in(machine, unit, *settings):
    path = f"/etc/systemd/system/{unit}.service.d/test.conf"
    machine.write(path, "\n".join(["[Service]", *settings, ""]))
    machine.sh("systemctl daemon-reload")


def detect(machine, command, flags="", token=None):
    own = f"--id {machine.name} --advertise {machine.address}:9400"
    # Such machines have all of this host's /usr and /var, and the tests prepare each by hand.
    if not machine.system and command == "init" and "mirror" not in flags:
        own += " --set app.mirror=false"
    variable = f"BASIC_AGENT_JOIN_TOKEN={token} " if token else ""
    return f"{variable}basic-agent {command} --detect --yes --service {own} {flags}"


def init(machine, port, flags=""):
    app = f"--app http://127.0.0.1:{port} --proxy-listen 0.0.0.0:{PROXY}"
    return detect(machine, "init", f"{app} {flags}")


def assert_no_secret(text):
    assert not [secret for secret in SECRETS if secret in text], text


def set_up(machine, command):
    """Runs `init` or `join`, and returns its standard output."""
    output = machine.sh(f"{command} 2>/run/said || {{ cat /run/said >&2; exit 1; }}")
    said = machine.sh("cat /run/said")
    print(f"==> {machine.name}\n{said}")
    assert_no_secret(output + said)
    return output.strip()


def report(machine, command):
    return json.loads(machine.sh(f"basic-agent {command} --json"))


def wait_well(machines, expected=(), is_public=False):
    """Waits until no node has an unexpected finding, and all but the writer can take over.

    Unless the set-up `is_public`, the agent rightly warns that a web server's port stays behind.
    """
    expected = expected if is_public else (*expected, "address-on-one-host")

    def well():
        for machine in machines:
            findings = report(machine, "status")["findings"]
            findings = [it for it in findings if it["kind"] not in expected]
            assert findings == [], json.dumps(findings, indent=1)
            standbys = report(machine, "database writer")["failover"]["standbys"]
            assert len(standbys) == len(machines) - 1

    wait(well)


def is_active(machine, unit):
    return machine.sh(f"systemctl show -P ActiveState {unit}") == "active\n"


def kill(machine, unit, signal):
    """Signals only the unit's main process."""
    machine.sh(f"systemctl kill --kill-who=main --signal={signal} {unit}")


def wait_writer(machines, unit):
    """Waits until one of the machines is the writer and only that one runs the unit. Returns it."""

    def writer():
        [machine] = [machine for machine in machines if is_active(machine, unit)]
        machine.sh("basic-agent database writer --check")
        return machine

    return wait(writer)
