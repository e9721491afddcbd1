"""Debian's packages and commands beside the primary topology. Run by `scripts/soak distribution`.

PACKAGES names a directory with the servers' .deb files.
"""

import os

import pytest

from apps.applications import USER
from harness.nodes import AGENT
from harness.steps.single_server import SERVERS, Server, account_request, assert_serves
from harness.steps.systemd import PROXY, wait_well
from harness.support import SCRIPTS, wait


@pytest.fixture
def mounts():
    return {
        "/mnt/packages": os.environ["PACKAGES"],
        "/mnt/deploy": SCRIPTS / "deploy",
        "/usr/bin/basic-agent": AGENT,
    }


@pytest.fixture
def machine(boot, engine):
    server = Server(*boot(1), engine)
    server.assert_init_succeeds()
    return server.machine


@pytest.mark.engines(*SERVERS)
def test_the_servers_package_is_upgraded_under_the_agent(machine, engine):
    files = "/mnt/packages/postgresql*" if engine == "postgres" else "/mnt/packages/mariadb*"
    # A host that was made from a container image forbids packages to touch services.
    machine.sh("rm -f /usr/sbin/policy-rc.d")
    machine.sh(f"DEBIAN_FRONTEND=noninteractive dpkg --force-depends --install {files}")
    assert_serves(machine, PROXY, "bob")
    wait(lambda: "old version still runs" in machine.sh("basic-agent status", code=None))
    machine.sh("systemctl restart basic-agent")
    wait_well([machine])
    wait(account_request, machine, PROXY, "login", "bob")
    option = "-XAtc" if engine == "postgres" else "-Ne"
    names = machine.sh(f"basic-agent database shell -- {option} 'SELECT username FROM users'")
    assert USER in names.split()


@pytest.mark.engines("postgres")
def test_systemctl_reloads_the_server(machine):
    machine.sh("""for main in /etc/postgresql/*/main; do
            echo "work_mem = '7MB'" >$main/conf.d/memory.conf
        done
        systemctl reload postgresql""")
    wait(lambda: machine.sh("basic-agent database shell -- -XAtc 'SHOW work_mem'") == "7MB\n")
