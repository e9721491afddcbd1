"""Installs the packages and uses them. `scripts/soak package crates` runs this, as root.

Installation happens in a private mount namespace, on overlays that are discarded.
"""

import json
import secrets
import shutil
import time

import pytest

from harness.launching import SERVER
from harness.nodes import AGENT
from harness.steps.dev import try_dev
from harness.support import SCRIPTS, run

OVERLAYS = """
for tree in etc usr var; do
    mkdir -p "$0/$tree" "$0/$tree.work"
    mount -t overlay -o "lowerdir=/$tree,upperdir=$0/$tree,workdir=$0/$tree.work" overlay /$tree
done
mount -t tmpfs tmpfs /run
rm -f /var/lib/man-db/auto-update
exec "$@"
"""
# Stands in for systemd: it runs the unit's command as the unit's user, without the sandbox.
SYSTEMCTL = """#!/bin/sh
files="/usr/lib/systemd/system/basic-agent.service /etc/systemd/system/basic-agent.service.d/*"
setting() { cat $files 2>/dev/null | sed -n "s/^$1=//p" | tail -n 1; }
case $1 in
show) echo LoadState=loaded
    pgrep -x basic-agent >/dev/null && echo ActiveState=active || echo ActiveState=inactive ;;
is-enabled) echo enabled ;;
daemon-reload) ;;
start) cd "$(setting WorkingDirectory)"
    setsid -f runuser -u "$(setting User)" -- $(setting ExecStart) >/var/log/agent.log 2>&1 ;;
*) exit 1 ;;
esac
"""
# What follows the app's command in the playbook's settings.
DATABASES = {
    "none": "",
    "file": '[database]\nurl = "sqlite:/var/lib/basic-agent/app.db"',
    "server": """user = "nobody"
working_dir = "/tmp"
[database]
url = "postgres://agent:secret@127.0.0.1:5432/app"
data_dir = "/var/lib/postgresql/app"
""",
}
NOBODY = "setpriv --reuid=nobody --regid=nogroup --clear-groups".split()


@pytest.fixture
def host(directory):
    """The command prefix that enters the scratch system."""
    return ["unshare", "--mount", "--propagation=private", "sh", "-ec", OVERLAYS, directory]


@pytest.fixture
def server(directory):
    shutil.chown(directory, "nobody")
    return shutil.copy(SERVER, directory)


def test_tarball_runs_a_cluster(deb, server, directory):
    run("tar", "-xf", next(deb.parent.glob("*.tar.gz")), "--strip-components=1", "-C", directory)
    assert run(directory / "bin/basic-agent", "--version") == run(AGENT, "--version")
    assert ".symtab" not in run("readelf", "--sections", directory / "bin/basic-agent")
    try_dev(directory, [*NOBODY, directory / "bin/basic-agent"], server)


def test_deb_runs_a_cluster_and_an_upgrade_keeps_the_data(deb, host, server, directory):
    run(*host, "dpkg", "--install", deb)
    contents = run("dpkg", "--contents", deb)
    for name in ("man1/basic-agent-dev.1.gz", "completions/basic-agent", "LICENSE", "copyright"):
        assert name in contents
    verify = "systemd-analyze verify --man=no basic-agent.service"
    assert run(*host, "sh", "-c", verify + " 2>&1") == ""
    began = time.monotonic()
    try_dev(directory, [*host, *NOBODY, "basic-agent"], server)
    print(f"installed binary to login and shutdown: {time.monotonic() - began:.0f} s")

    init = "basic-agent init --database none --advertise 127.0.0.1:9400"
    init += " --config /etc/basic-agent/basic-agent.toml"
    run(*host, *f"runuser -u basic-agent -- env -C /var/lib/basic-agent {init}".split())
    checksums = "find /etc/basic-agent /var/lib/basic-agent -type f -exec sha256sum {} +".split()
    before = run(*host, *checksums)
    assert "peer.secret" in before
    assert "one node at a time" in run(*host, "dpkg", "--install", deb)
    _, users = try_dev(directory, [*host, *NOBODY, "basic-agent"], server, "bob")
    assert "ann" in users
    run(*host, "dpkg", "--purge", "basic-agent")
    assert run(*host, *checksums) == before


@pytest.mark.parametrize("database", DATABASES)
def test_playbook_deploys_a_host_and_is_idempotent(deb, host, server, directory, database):
    variables = {
        "ansible_connection": "local",
        "ansible_become": False,
        "ansible_python_interpreter": "/usr/bin/python3",
        "ansible_remote_tmp": "/run/ansible",
        "basic_agent_package": str(deb),
        "basic_agent_secret": secrets.token_hex(32),
        "basic_agent_address": "127.0.0.1",
        "basic_agent_settings": f'[app]\ncommand = ["{server}"]\n{DATABASES[database]}',
    }
    inventory = directory / "inventory.json"
    inventory.write_text(json.dumps({"basic_agent": {"hosts": {"n1": variables}}}))
    (directory / "systemctl").write_text(SYSTEMCTL)
    run(*host, "install", directory / "systemctl", "/usr/bin/systemctl")
    play = 'ip link set lo up; for _ in 1 2; do ansible-playbook -i "$0" "$1"; done'
    isolated = "unshare --net --pid --kill-child --mount-proc sh -ec".split()
    env = {"ANSIBLE_HOME": "/run/ansible", "LC_ALL": "C.UTF-8", "PYTHONPATH": ""}
    output = run(*host, *isolated, play, inventory, SCRIPTS / "deploy/playbook.yaml", env=env)
    assert "changed=0" in output


def test_binary_alone(server, directory):
    try_dev(directory, [*NOBODY, shutil.copy(AGENT, directory)], server)
