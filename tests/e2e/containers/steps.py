"""Takes a Compose project to some hosts, and waits for its cluster."""

import itertools
import re

from containers.hosts import API, APP
from harness.support import wait

INIT = "basic-agent init --detect --yes --app http://127.0.0.1:8080"


def start_alone(host, project):
    project.install(host)
    host.compose("up -d")
    wait(lambda: host.request(APP, "/health").expect(200))
    host.request(APP, "/old", "").expect(200)


def set_up(hosts, project, flags=""):
    """The second host has run the project by itself, and the third never has. All get `flags`."""
    first, second, third = hosts
    start_alone(first, project)
    start_alone(second, project)
    project.install(third)
    token = first.sh(f"{INIT} --advertise {first.address}:9400 {flags}").strip()
    first.start_agent()
    for host in (second, third):
        host.sh(f"BASIC_AGENT_JOIN_TOKEN={token} basic-agent join --detect --yes {flags}")
        host.start_agent()
    wait_settled(hosts, project)
    for host, (name, text) in itertools.product(hosts, project.files.items()):
        assert host.path(f"shop/{name}").read_text() == text
    assert len({host.path("shop/.env").read_text() for host in hosts}) == 1


def writer_of(hosts):
    [writer] = [it for it in hosts if it.request(API, "/v1/writer").json()["is_writer"]]
    return writer


def delete_saved_data(hosts, findings):
    """Follows the advice about what a host had before it joined, or before it failed."""
    for host, finding in itertools.product(hosts, findings):
        saved = re.search("is saved in (/.*)", finding.get("cause") or "")
        if saved and finding["node"] == host.name:
            host.sh(f"rm -rf {saved[1]}*")


def wait_settled(hosts, project):
    """Returns the writer, once it alone runs the app, and `status` reports nothing but repairs."""

    def settled():
        writer = writer_of(hosts)
        delete_saved_data(hosts, writer.findings())
        findings = [it for it in writer.findings() if it["kind"] != "container-repaired"]
        assert findings == [], findings
        status = writer.sh("basic-agent status", None)
        assert status.startswith("data: 1 host may fail without"), status
        for host in hosts:
            services = project.services if host is writer else set()
            running = host.running()
            assert running == project.servers | services, (host.name, running)
        return writer

    return wait(settled)
