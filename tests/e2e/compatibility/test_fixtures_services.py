"""This agent on the hosts that a release has set up with `--service` (`record_services.py`)."""

import json
from pathlib import Path

import pytest

from compatibility.proxy_mode import move_to_passthrough
from compatibility.services import (
    DATABASE_DISK,
    JOURNAL,
    MIRRORED_FILE,
    REPORT_SCRIPT,
    SCANS,
    api,
    digests,
    inventory,
    mount_database_disk,
    snapshots,
    visit,
)
from harness.nodes import AGENT
from harness.steps.inodes import create_with_inodes
from harness.steps.recorded import assert_subset
from harness.steps.systemd import install_agent, is_active
from harness.support import REPOSITORY, SCRIPTS, parallel, wait
from lifecycle.steps import CONFIG, assert_plain_server_has, place_orders, servers
from public.sites import SYSTEM


@pytest.fixture(params=["cab6fb7e", pytest.param("e855312c", marks=pytest.mark.soak)])
def recording(request):
    return REPOSITORY / "tests/fixtures" / request.param / "services"


@pytest.fixture
def mounts(recording):
    return {
        "/usr/bin/basic-agent": AGENT,
        "/mnt/deploy": SCRIPTS / "deploy",
        "/mnt/recording": recording,
    }


@pytest.fixture
def recorded(recording, server):
    return json.loads((recording / f"{server}.json").read_text())


@pytest.fixture
def machines(boot, server, recorded):
    """The recorded hosts after an upgrade of the package, with their enabled units started."""

    def restore(machine):
        host = recorded["hosts"][machine.name]
        mount_database_disk(machine)
        create_with_inodes(Path(f"/proc/{machine.init()}/root{DATABASE_DISK}"), host["inodes"])
        machine.sh(f"""useradd --system shop; useradd --system basic-agent
            rm -rf {" ".join(host["deleted"])}
            tar -xzf /mnt/recording/{server}-{machine.name}.tar.gz --overwrite -C /""")
        if "http_port" in machine.sh(f"sed 's/#.*//' {CONFIG}"):
            move_to_passthrough(Path(f"/proc/{machine.init()}/root"))
        install_agent(machine)
        machine.sh("systemctl start --no-block $(ls /etc/systemd/system/multi-user.target.wants)")

    machines = boot(len(recorded["hosts"]), SYSTEM)
    parallel(restore, machines)
    return machines


def assert_serves(machine, program, recorded):
    assert wait(visit, machine) == recorded["visit"]
    assert program in machine.sh("ss -Hltnp sport = :443")


def assert_passes_through(machine, recorded):
    wait(machine.sh, "nft list table inet basic_agent")
    assert wait(visit, machine) == recorded["visit"]


def writer_of_pair(machine):
    status = api(machine, "/v1/database")
    assert len(status["failover"]["standbys"]) == 1, json.dumps(status)
    return status["writer"]


def assert_standby(writer, standby):
    status = api(writer, "/v1/database")
    assert status["failover"]["standbys"] == [standby.name], json.dumps(status)


def assert_uninstall_restores(machine, server, recorded):
    machine.sh("basic-agent uninstall --yes")
    originals = recorded["originals"]
    found = digests(machine, originals)
    assert {path: found.get(path) for path in originals} == originals
    assert_serves(machine, server, recorded)
    assert not is_active(machine, "basic-agent")


@pytest.mark.parametrize("server", ["nginx"])
def test_a_cluster_resumes_with_its_records_and_is_uninstalled(machines, server, recorded):
    first, second = machines
    # The standby was down during `configure`, so only the writer's record has the job.
    wait(second.sh, f"grep jobs.report {CONFIG}")
    assert wait(second.sh, f"{REPORT_SCRIPT}; stat -c %a {REPORT_SCRIPT}") == "the report\n750\n"
    for machine in machines:
        assert_passes_through(machine, recorded)
        assert_subset(recorded["proofs"], wait(api, machine, "/v1/writer/proofs")["items"])
    assert_subset([recorded["scans"]], [wait(lambda: inventory(first)[SCANS])])

    # Only the fingerprint of the recorded deployment shows that this is a change.
    wait(assert_standby, first, second)
    first.sh("echo '# a fix' >>/srv/shop/shop.py")
    refusal = first.sh("basic-agent deploy v3", code=1)
    assert "shop.py" in refusal and "--overwrite" in refusal

    second.sh("basic-agent uninstall --yes")
    assert "nginx" in second.sh("ss -Hltnp sport = :443")
    assert not is_active(second, "shop")
    assert_uninstall_restores(first, server, recorded)
    assert is_active(first, "certbot.timer")


@pytest.mark.parametrize("server", ["apache2", "caddy"])
def test_a_web_server_resumes_with_passthrough_and_is_uninstalled(machines, server, recorded):
    [machine] = machines
    assert_passes_through(machine, recorded)
    assert_uninstall_restores(machine, server, recorded)


@pytest.mark.parametrize("recording", ["e855312c"], indirect=True)
@pytest.mark.parametrize("server", ["mirror"])
def test_passthrough_and_the_mirror_resume_with_their_records(machines, recorded):
    first, second = machines
    for machine in machines:
        assert wait(visit, machine) == recorded["visit"]
        assert machine.sh("runuser -u nobody -- basic-agent audit 2>&1", code=1).count("closed")
    # A writer that needs more than 3 s to catch up, as on a busy machine, hands over to a node
    # that has caught up.
    if wait(writer_of_pair, first) == second.name:
        first.sh(f"basic-agent handover {first.name}")
    wait(assert_standby, first, second)
    assert set() < set(recorded["snapshots"]) <= set(snapshots(first))
    first.sh("basic-agent mirror --rollback --yes")
    for machine in machines:
        wait(machine.sh, f"grep first {MIRRORED_FILE}")
    second.sh("basic-agent uninstall --yes")
    assert_uninstall_restores(first, "nginx", recorded)


@pytest.mark.soak
@pytest.mark.engines("postgres", "mariadb")
def test_a_journal_gives_the_database_server_and_redis_back(engine, directory, recording):
    """This agent sets up the same host again, and then gets the release's journal.

    That names the units of Debian 12.
    """
    with servers(directory, engine, 1) as stack:
        [host] = stack.hosts
        stack.form_cluster({})
        place_orders(host, "a")
        host.write(JOURNAL, (recording / f"{engine}.journal").read_text())
        host.sh(f"chmod 600 {JOURNAL}; basic-agent uninstall --yes")
        assert_plain_server_has(host, {"a"})
