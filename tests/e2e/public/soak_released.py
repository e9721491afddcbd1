"""A live site that the last release has clustered. Run by `scripts/soak lifecycle`, as root.

RELEASED_AGENT names the binary of the release e855312c. AGENT_DEB may name the package from
`scripts/package`, which is then installed in place of the binary under test.
"""

import os

import pytest

from apps.applications import Client
from harness.steps.packages import apt_install, pack, pack_release, upgrade_under_writes
from harness.steps.systemd import PROXY, SHOP, detect, set_up
from harness.support import wait
from public.journey import assert_same_everywhere, observe
from public.sites import (
    DEPLOY,
    MOUNTS,
    Nginx,
    join,
    live_site,
    orders,
    place_order,
    wait_settled,
    web_files,
    writer_of,
)


@pytest.fixture
def mounts(directory):
    pack_release(directory, "0.2.0-0", "e855312c", os.environ["RELEASED_AGENT"])
    if not (current := os.environ.get("AGENT_DEB")):
        pack(directory, "0.2.0-1")
        current = directory / "basic-agent_0.2.0-1.deb"
    released = directory / "basic-agent_0.2.0-0.deb"
    return MOUNTS | {"/mnt/released.deb": released, "/mnt/current.deb": current}


def uninstall(machines):
    first, second, third = machines
    first.sh(f"basic-agent handover {first.name}")
    for machine in third, second, first:
        print(machine.sh("basic-agent uninstall --yes 2>&1"))


def test_a_released_cluster_is_upgraded_gets_the_ports_and_is_uninstalled(boot, directory):
    def send(machine, name):
        Client(machine, PROXY).send("POST", f"/orders/{name}", 201)

    site = Nginx()
    with live_site(boot, directory, site, 3) as (internet, machines):
        first, second, third = machines
        files, facts = web_files(first), observe(site, internet)
        for machine in machines:
            apt_install(machine, "released")
        # On all addresses, the proxy would lead around nginx's access rules, which is refused.
        flags = f"--app http://127.0.0.1:{SHOP} --proxy-listen 127.0.0.1:{PROXY}"
        set_up(first, detect(first, "init", flags))
        for machine in second, third:
            join(machine, first)
        placed = {"before"} | upgrade_under_writes(machines, send)

        print(first.sh(f"basic-agent configure {DEPLOY} 2>&1"))
        # The next command is for the writer, and only the first host has the site's files.
        wait(first.sh, f"basic-agent handover {first.name}")
        wait(internet.get, "/")
        with internet.visiting("the move to the ports", may_fail=True):
            print(first.sh("basic-agent configure --public 2>&1"))
        wait_settled(machines)
        with internet.visiting("a deployment and a handover"):
            first.sh("basic-agent deploy v2")
            first.sh(f"basic-agent handover {second.name}")
        assert writer_of(machines) is second
        assert_same_everywhere(site, internet, machines, facts)
        assert orders(internet) == placed

        uninstall(machines)
        assert web_files(first) == files, web_files(first) ^ files
        assert wait(observe, site, internet) == facts
        assert orders(internet) == placed


def test_a_released_cluster_leaves_the_proxy_mode_and_is_upgraded(boot, directory):
    site = Nginx()
    with live_site(boot, directory, site, 3) as (internet, machines):
        first, second, third = machines
        files, facts = web_files(first), observe(site, internet)
        for machine in machines:
            apt_install(machine, "released")
        set_up(first, detect(first, "init", "--public=proxy"))
        for machine in second, third:
            join(machine, first)
        wait_settled(machines)

        installed = third.sh("cksum /usr/bin/basic-agent")
        with internet.visiting("the refused upgrade", host=third):
            refusal = third.sh("! dpkg --install /mnt/current.deb 2>&1")
        assert "basic-agent configure --public=passthrough" in refusal
        assert third.sh("cksum /usr/bin/basic-agent") == installed

        with internet.visiting("the move to passthrough", may_fail=True):
            print(first.sh("basic-agent configure --public=passthrough --yes 2>&1"))
        wait(first.sh, f"basic-agent handover {first.name}")
        wait_settled(machines)
        assert web_files(first) == files, web_files(first) ^ files

        placed = {"before"} | upgrade_under_writes(
            machines, lambda machine, name: place_order(internet, name, machine)
        )
        wait(first.sh, f"basic-agent handover {first.name}")
        wait_settled(machines)
        with internet.visiting("the move to the mirror"):
            print(first.sh("basic-agent configure --mirror --yes 2>&1"))
            wait(first.sh, f"basic-agent handover {first.name}")
            wait_settled(machines)

        first.sh("echo v2 >/srv/shop/VERSION")
        with internet.visiting("a handover"):
            first.sh(f"basic-agent handover {second.name}")
        assert writer_of(machines) is second
        assert "v2" in internet.get("/")
        assert_same_everywhere(site, internet, machines, facts)
        assert orders(internet) == placed

        uninstall(machines)
        first.sh("DEBIAN_FRONTEND=noninteractive apt-get -qq purge basic-agent")
        assert web_files(first) == files, web_files(first) ^ files
        assert wait(observe, site, internet) == facts
        assert orders(internet) == placed
