"""Three hosts with the README's set-up, and a plain host with the same site."""

import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from typing import cast

from apps import order_shop, twin_site
from harness.cluster import Cluster
from harness.networks import Port, Switch, require_root
from harness.nodes import Node
from harness.steps.systemd import detect, install_agent
from harness.support import TIMEOUT, parallel, request
from harness.together.commands import Command
from harness.together.hosts import MOUNTS, Host
from harness.together.report import log
from harness.together.stack import OUTSIDE, Members, settings, token
from harness.twin.record import Reply

# The hosts have no DNS server.
NO_DNS = {"app.dismiss": f"name:{twin_site.NAME}"}
# A slow response counts as an outage, so the tests beside this one must not starve its hosts.
VISITED_WEIGHT = 16


class SiteHost(Host):
    cpu_weight = 2

    def __init__(self, node: Node, engine: str) -> None:
        self.directory = node.directory
        # The app's flags are not on the host's disk, so they can change while that is full.
        self.flags = node.directory / "flags"
        self.flags.mkdir()
        super().__init__(node, engine, MOUNTS | {twin_site.FLAGS: self.flags})

    def install(self) -> None:
        self.wait_booted()
        twin_site.install(self, self.engine)
        # The set-up finds the stores that the app has used.
        for path in ("/cart/0", "/upload/0"):
            self.request(path, "first", port=80).expect(200)

    def start_sql(self, statements: str) -> Command:
        return self.start(twin_site.SQL_CLIENTS[self.engine], statements)


@dataclass(frozen=True)
class Sites:
    cluster: Members
    twin: SiteHost
    # The visitors' network. Faults between the cluster's hosts do not affect it.
    outside: Port
    run_on: str

    def roles(self) -> list[SiteHost]:
        """The cluster's writer, and then its other hosts."""
        return cast(list[SiteHost], self.cluster.roles())

    def request(
        self, host: Host, path: str, body: bytes | None = None, timeout: float = TIMEOUT
    ) -> Reply:
        """A visitor's request to port 80 of a host, on a new connection."""
        began = time.monotonic()
        name = {"Host": twin_site.NAME}
        try:
            with self.outside:
                response = request(80, path, body, name, timeout=timeout, address=host.address)
        except (OSError, HTTPException) as error:
            return Reply(0, time.monotonic() - began, repr(error))
        headers = {
            key.lower(): ", ".join(response.headers.get_all(key)) for key in response.headers
        }
        return Reply(response.status, time.monotonic() - began, response.text, headers)


@contextmanager
def twin_sites(
    directory: Path, engine: str, run_on: str, values: Mapping[str, object]
) -> Iterator[Sites]:
    """Yields a cluster without findings, and its twin. `values` are settings of every agent."""
    require_root()
    with closing(Switch()) as switch, Cluster(directory, network=switch) as nodes:
        outside = switch.attach("outside", OUTSIDE)
        log(f"setting up {engine} with --run-on {run_on} in {directory}")
        *hosts, twin = machines = [SiteHost(node, engine) for node in nodes.add(4)]
        parallel(SiteHost.install, machines)
        cluster = _form_cluster(hosts, run_on, values)
        for machine in machines:
            machine.cpu.set_weight(VISITED_WEIGHT)
        yield Sites(cluster, twin, outside, run_on)


def _form_cluster(hosts: list[SiteHost], run_on: str, values: Mapping[str, object]) -> Members:
    first, *others = hosts

    def join(host: Host) -> None:
        host.start(detect(host, "join -", settings(values)), token(first)).expect()

    parallel(install_agent, hosts)
    flags = f"--public --run-on {run_on} {settings({**NO_DNS, **values})}"
    first.start(detect(first, "init", f"--app http://127.0.0.1:{order_shop.PORT} {flags}")).expect()
    parallel(join, others)
    cluster = Members([*hosts])
    cluster.wait_well()
    return cluster
