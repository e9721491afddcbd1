"""The service on Debian 13: without the package, when it cannot start, and for another user."""

import pytest

from harness.nodes import AGENT
from harness.steps.single_server import Server, assert_serves
from harness.steps.systemd import PROXY, drop_in, set_up
from harness.support import SCRIPTS, wait

DOWNLOADED = "/srv/cargo/bin/basic-agent"
OWN_FILES = (
    "/usr/local/bin/basic-agent",
    "/usr/local/lib/systemd/system/basic-agent.service",
    "/etc/needrestart/conf.d/basic-agent.conf",
)
CAP_SETUID = 1 << 7


@pytest.fixture
def mounts():
    return {"/mnt/deploy": SCRIPTS / "deploy", DOWNLOADED: AGENT}


@pytest.mark.soak
def test_the_binary_alone_installs_its_unit_and_shows_why_that_cannot_start(boot):
    [machine] = boot(1, "debian-13")
    server = Server(machine, "postgres", install=False)
    command = server.init.replace("basic-agent", DOWNLOADED, 1)
    drop_in(machine, "basic-agent", "ReadWritePaths=/srv/missing")
    said = machine.sh(command, code=1)
    assert "/srv/missing: No such file" in said and "226/NAMESPACE" in said, said
    assert all(f"write {path}" in said for path in OWN_FILES), said
    machine.sh(" && ".join(f"test ! -e {path}" for path in OWN_FILES))
    assert_serves(machine, 8080, "bob")

    drop_in(machine, "basic-agent")
    set_up(machine, command)
    assert_serves(machine, PROXY, "eve")

    # An upgrade replaces a file that the agent has mapped, and Ubuntu's needrestart then acts.
    main = "systemctl show -P MainPID basic-agent shop"
    before = machine.sh(main).split()
    said = machine.sh("""libc=$(realpath /lib/*/libc.so.6); cp $libc $libc.new; mv $libc.new $libc
        needrestart -b -r l >/dev/null; needrestart -r a -l -m a 2>&1""")
    wait(lambda: machine.sh(main).split()[1] not in ("0", before[1]))
    assert machine.sh(main).split()[0] == before[0], said
    assert_serves(machine, PROXY, "joe")


def test_another_user_does_not_keep_roots_capability(boot):
    [machine] = boot(1, "debian-13")
    machine.sh(f"{DOWNLOADED} init --service --database none --no-check --id n1")
    assert machine.sh("systemctl show -P User basic-agent") == "basic-agent\n"
    capabilities = ("CapabilityBoundingSet=CAP_SETUID", "AmbientCapabilities=CAP_SETUID")
    drop_in(machine, "basic-agent", *capabilities)
    machine.sh("systemctl restart basic-agent")
    status = machine.sh("cat /proc/$(systemctl show -P MainPID basic-agent)/status")
    sets = dict(line.split(":\t") for line in status.splitlines() if line.startswith("Cap"))
    assert [name for name, bits in sets.items() if int(bits, 16) & CAP_SETUID] == ["CapBnd"]
