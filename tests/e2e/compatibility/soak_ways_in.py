"""A cluster that the last release has formed with its defaults upgrades node by node.

NEWEST_RELEASED_AGENT names that release's binary. `scripts/soak database-upgrade` runs this.
"""

import os
import tomllib

import pytest

from harness import ways_in
from harness.nodes import AGENT
from harness.steps.packages import apt_install, pack, pack_release, upgrade_under_writes
from harness.steps.systemd import report, set_up
from harness.support import repeating, request, wait
from harness.ways_in import cluster_by, status_for_nobody, wait_fenced
from public.sites import MOUNTS, Nginx, live_site, orders, place_order, wait_settled

REPORTED = {"primary": "primary", "per-node": "replicated"}


@pytest.fixture
def mounts(directory):
    pack_release(directory, "1", "e855312c", os.environ["NEWEST_RELEASED_AGENT"])
    pack(directory, "2")
    return MOUNTS | {
        "/mnt/released.deb": directory / "basic-agent_1.deb",
        "/mnt/current.deb": directory / "basic-agent_2.deb",
    }


def account_of_job(machines):
    name = report(machines[0], "database writer")["writer"]
    [writer] = [it for it in machines if report(it, "status")["self"] == name]
    writer.sh("rm -f /var/lib/shop/mark; basic-agent jobs run mark")
    return wait(writer.sh, "stat -c %U /var/lib/shop/mark")


def test_a_site_of_setup_keeps_every_order_and_its_job(boot, directory):
    with live_site(boot, directory, Nginx(), 3) as (internet, machines):
        first, *others = machines
        for machine in machines:
            apt_install(machine, "released")
        token = set_up(first, f"basic-agent setup --yes --advertise {first.address}:9400")
        for machine in others:
            set_up(machine, f"echo {token} | basic-agent setup - --yes")
        wait_settled(machines)
        command = """--set 'jobs.mark.command=["touch", "/var/lib/shop/mark"]'"""
        first.sh(
            f"basic-agent configure {command} --set jobs.mark.schedule=@yearly --unset app.user"
        )
        assert account_of_job(machines) == "root\n"

        placed = upgrade_under_writes(
            machines, lambda machine, name: place_order(internet, name, machine)
        )
        wait(lambda: "copies only the app's trees" in first.sh("basic-agent status || true"))
        first.sh("useradd --create-home editor; basic-agent mirror --yes")
        for machine in others:
            machine.sh("stat -c %U /home/editor | grep editor")
        wait_settled(machines)
        assert orders(internet) == {"before"} | placed
        assert account_of_job(machines) == "root\n"
        for machine in machines:
            assert report(machine, "database status")["mode"] == "primary"


def test_dev_resumes_with_its_topology_and_every_write(directory):
    with cluster_by(ways_in.by_dev, directory, os.environ["NEWEST_RELEASED_AGENT"]) as members:
        first = members[0]
        for member in members:
            request(member.proxy, "/page", "").expect(200)
        first.stop()
        first.agent.log.unlink()
        first.binary = AGENT
        ways_in.by_dev(members, directory)
        for member in members:
            wait(lambda member=member: member.views() == len(members))
            assert member.get("/v1/database").json()["mode"] == REPORTED["per-node"]


@pytest.mark.parametrize("way", ways_in.OF_SEPARATE_AGENTS)
def test_the_cluster_keeps_its_topology_and_every_write(directory, way):
    topology = "primary" if way is ways_in.by_detection else "per-node"
    statuses = []

    def write_through(member):
        def write():
            statuses.append(request(member.proxy, "/page", "").status)
            return statuses[-1] == 200

        return write

    with cluster_by(way, directory, os.environ["NEWEST_RELEASED_AGENT"]) as members:
        assert status_for_nobody(members[0], "/v1/backup") == 200
        for member in members:
            others = [other for other in members if other is not member]
            with repeating(*map(write_through, others)) as progress:
                progress()
                member.stop()
                progress()
                member.binary = AGENT
                member.start()
                wait_fenced(members)
                progress()
        print(f"{statuses.count(200)} of {len(statuses)} writes were acknowledged")
        assert set(statuses) == {200}
        for member in members:
            wait(lambda member=member: member.views() == len(statuses))
            assert status_for_nobody(member, "/v1/backup") == 401
            assert member.get("/v1/database").json()["mode"] == REPORTED[topology]
            if way is not ways_in.by_variables:
                assert tomllib.loads(member.config.read_text())["database"]["topology"] == topology
