"""Each way to install the agent, with `--service` on Debian 13. Run by `scripts/soak service`."""

import pytest

from harness.nodes import AGENT
from harness.steps.single_server import assert_serves, start_shop
from harness.steps.systemd import PROXY, SHOP, detect, init, set_up, wait_well
from harness.support import parallel

# The command that installs it, and the directory that then has the binary.
INSTALLATIONS = {
    "deb": ("apt-get install -y /mnt/package.deb", "/usr/bin"),
    "tarball": ("tar -xf /mnt/package.tar.gz --strip-components 1 -C /usr/local", "/usr/local/bin"),
    "cargo": ("install -D -t ~root/.cargo/bin /mnt/basic-agent", "~root/.cargo/bin"),
}


@pytest.fixture
def mounts(way, request):
    if way == "cargo":
        return {"/mnt/basic-agent": AGENT}
    deb = request.getfixturevalue("deb")
    return {"/mnt/package.deb": deb, "/mnt/package.tar.gz": next(deb.parent.glob("*.tar.gz"))}


@pytest.mark.parametrize("way", INSTALLATIONS)
def test_there_and_back(boot, way):
    install, directory = INSTALLATIONS[way]
    first, second = machines = boot(2, "debian-13")

    def prepare(machine):
        start_shop(machine, "sqlite", install=False)
        machine.sh(install)
        machine.search_path += ":" + machine.sh(f"echo {directory}").strip()

    parallel(prepare, machines)
    token = set_up(first, init(first, SHOP))
    set_up(second, detect(second, "join", token=token))
    wait_well(machines, ["database-redundancy", "database-saved-data"])
    first.sh(f"basic-agent handover {second.name}")
    assert_serves(first, PROXY, "clustered")
    for machine in machines:
        machine.sh("basic-agent uninstall --yes")
    assert_serves(second, SHOP, "plain")
