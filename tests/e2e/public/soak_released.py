"""A live site that the last release has clustered. Run by `scripts/soak lifecycle`, as root.

RELEASED_AGENT names the binary of the release cab6fb7e.
"""

import itertools
import os
from contextlib import contextmanager

import pytest

from apps.applications import Client
from harness.steps.systemd import PROXY, SHOP, init, set_up
from harness.support import REPOSITORY, repeating, run, wait
from public.journey import assert_same_everywhere, observe, upgrade
from public.sites import (
    DEPLOY,
    MOUNTS,
    Nginx,
    join,
    live_site,
    orders,
    wait_settled,
    web_files,
    writer_of,
)


@pytest.fixture
def mounts(directory):
    unit = directory / "released.service"
    source = "cab6fb7e:scripts/deploy/basic-agent.service"
    unit.write_text(run("git", "-C", REPOSITORY, "show", source))
    return MOUNTS | {"/mnt/released": os.environ["RELEASED_AGENT"], "/mnt/released.service": unit}


def install_unit(machine, file):
    machine.sh(f"""install -m 644 {file} /usr/lib/systemd/system/basic-agent.service
        systemctl daemon-reload""")


def test_a_released_cluster_is_upgraded_gets_the_ports_and_is_uninstalled(boot, directory):
    site, placed, numbers = Nginx(), {"before"}, itertools.count()

    @contextmanager
    def ordering(machine):
        """No order through this node's proxy may fail."""

        def order():
            name = f"order{next(numbers)}"
            Client(machine, PROXY).send("POST", f"/orders/{name}", 201)
            placed.add(name)

        with repeating(order):
            yield

    with live_site(boot, directory, site, 3) as (internet, machines):
        first, second, third = machines
        files, facts = web_files(first), observe(site, internet)
        for machine in machines:
            machine.sh("install /mnt/released /usr/bin/basic-agent")
            install_unit(machine, "/mnt/released.service")
        set_up(first, init(first, SHOP))
        for machine in second, third:
            join(machine, first)

        for machine, other in (third, second), (second, third), (first, second):
            with ordering(other):
                install_unit(machine, "/mnt/deploy/basic-agent.service")
                upgrade(machine)
                wait(machine.sh, "curl -f 127.0.0.1:9401/readyz")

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

        first.sh(f"basic-agent handover {first.name}")
        for machine in third, second, first:
            print(machine.sh("basic-agent uninstall --yes 2>&1"))
        assert web_files(first) == files, web_files(first) ^ files
        assert wait(observe, site, internet) == facts
        assert orders(internet) == placed
