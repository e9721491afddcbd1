"""One site on the hosts of a cluster and on a plain twin, and the comparisons between them."""

import json
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from ssl import SSLEOFError

from apps.applications import install_unit
from harness.machines import Machine
from harness.servers.authority import self_signed
from harness.steps.systemd import detect, drop_in, install_agent, set_up
from harness.support import parallel, repeating, wait
from passthrough.fronts import KEYS, Front
from passthrough.visitors import (
    DROPPED_AFTER,
    OFFICE,
    STRANGER,
    STRANGER_V6,
    Request,
    Visitors,
    exchange,
)
from public.internet import NAME, OTHER_NAME
from public.journey import PASSTHROUGH
from public.sites import DEPLOY, GREETER, LIBRARY, UPDATE, join, wait_settled

# It also has HAProxy and ufw.
EDGE_SYSTEM = "debian-13-edge"
UPLOADS = "/srv/uploads"
PEER_PORT = 9400
WEB_TREES = f"/etc/nginx /etc/apache2 /etc/caddy /etc/haproxy {KEYS}"


class Site:
    """The last machine is the twin. It and the first one serve the site, without an agent."""

    def __init__(self, directory: Path, machines: Sequence[Machine], front: Front) -> None:
        self.front = front
        self.hosts = list(machines[:-1])
        self.first = machines[0]
        self.twin = machines[-1]
        self.visitors = Visitors(directory, self.first.network.switch)
        shop = self_signed(directory, "shop", f"DNS:{NAME}")
        blog = self_signed(directory, "blog", f"DNS:{OTHER_NAME}")
        self.keys = {
            f"{KEYS}/{file.name}": file.read_text()
            for file in (*shop, *blog, self.visitors.certificate)
        }
        self.keys[f"{KEYS}/both.pem"] = "".join(file.read_text() for file in shop)
        parallel(self._install, machines)
        self.assert_statuses(self.twin)

    def _install(self, host: Machine) -> None:
        self.visitors.route(host)
        host.write(LIBRARY, 'NAME = "a shop that sells everything"\n')
        host.write("/etc/shop/secret", "troubadour\n")
        host.write("/srv/shop/VERSION", "v1\n")
        host.write(UPDATE, '#!/bin/sh\necho "$1" >/srv/shop/VERSION\n')
        host.sh(f"""useradd --system shop; chmod +x {UPDATE}
            install -d -o shop /var/lib/shop {UPLOADS}; mkdir -p /srv/shop/files/pictures
            cp /mnt/apps/public_app.py /srv/shop/shop.py
            {self.front.preparation}""")
        install_unit(host, "shop", "/usr/bin/python3 /srv/shop/shop.py", "/srv/shop")
        drop_in(host, "shop", f"Environment=GREETER_PORT={GREETER}")
        if host is not self.twin:
            host.sh("install /mnt/basic-agent /usr/bin")
            install_agent(host)
        if host not in (self.first, self.twin):
            host.sh(f"systemctl enable --now {self.front.unit}")
            return
        for path, text in {**self.keys, **self.front.files}.items():
            host.write(path, text)
        host.sh(f"systemctl enable --now shop {self.front.unit}")
        wait(self.visitors.get, host)

    def init_command(self, flags: str = PASSTHROUGH) -> str:
        return detect(self.first, "init", f"--directory {UPLOADS} {DEPLOY} {flags}")

    def form_cluster(self, flags: str = PASSTHROUGH) -> None:
        set_up(self.first, self.init_command(flags))
        parallel(lambda host: join(host, self.first), self.hosts[1:])
        wait_settled(self.hosts)

    def assert_statuses(self, host: Machine) -> None:
        for title, (request, status) in self.front.cases.items():
            reply = self.visitors.send(host, request)
            assert reply.status == status, f"{title} at {host.name}: {reply}"

    def observe(self, host: Machine) -> dict[str, object]:
        seen: dict[str, object] = {
            title: self.visitors.send(host, request)
            for title, (request, _) in self.front.cases.items()
        }
        url = f"https://{NAME}/headers"
        seen["HTTP/2"] = self.visitors.curl(host, "--write-out", " %{http_version}", url)
        with self.visitors.connect(host, GREETER) as stream:
            seen["address at the app's other port"] = stream.makefile().readlines()[1:]
        return seen

    def assert_same_responses(self, *hosts: Machine) -> None:
        """By default at every host."""
        expected = self.observe(self.twin)
        for host in hosts or self.hosts:
            differences = [
                f"{title} at {host.name}: {seen}\n  at the twin: {expected[title]}"
                for title, seen in self.observe(host).items()
                if seen != expected[title]
            ]
            assert not differences, "\n".join(differences)

    def assert_same_ports(self, *hosts: Machine) -> None:
        assert_same_ports(self.visitors, hosts or self.hosts, self.twin)

    def assert_ban_holds(self, ban: str, unban: str) -> None:
        """Only the first host runs these commands, which concern the stranger."""

        def is_refused(host: Machine) -> bool:
            try:
                return self.visitors.send(host, Request(), 2 * DROPPED_AFTER).status != 200
            except OSError:
                return True

        self.first.sh(ban)
        for host in self.hosts:
            wait(is_refused, host)
            self.visitors.get(host, source=OFFICE)
        self.first.sh(unban)
        for host in self.hosts:
            wait(self.visitors.get, host)

    def close_for_maintenance(self) -> None:
        """Every host must show the page with the site's certificate, and then the site again."""

        def shows_page(host: Machine, request: Request) -> None:
            reply = self.visitors.send(host, request)
            assert reply.status == 503 and "maintenance" in reply.text, f"{host.name}: {reply}"
            assert reply.certificate == self.visitors.send(self.twin, request).certificate

        self.first.sh("basic-agent maintenance on")
        for host in self.hosts:
            for request in Request(port=80), Request(), Request(source=STRANGER_V6):
                wait(shows_page, host, request)
        self.first.sh("basic-agent maintenance off")
        for host in self.hosts:
            wait(self.visitors.get, host)

    @contextmanager
    def visiting(self, step: str) -> Iterator[None]:
        """No request may fail at any host, whether its connection is new or kept alive."""
        browsers = [Browser(self.visitors, host) for host in self.hosts]
        actions: list[Callable[[], object]] = [browser.visit for browser in browsers]
        for host, source in zip(self.hosts, (STRANGER, STRANGER_V6, STRANGER), strict=False):
            actions.append(partial(self.visitors.get, host, "/", source))
        waits: list[float] = []

        def timed(action: Callable[[], object]) -> None:
            began = time.monotonic()
            try:
                action()
            except Exception as error:
                raise AssertionError(f"{step}, {time.strftime('%T')}: {error!r}") from error
            waits.append(time.monotonic() - began)

        with repeating(*(partial(timed, action) for action in actions)):
            yield
        for browser in browsers:
            browser.close()
        print(f"{step}: {len(waits)} requests, longest wait {max(waits):.1f} s")


class Browser:
    """Keeps its connection. If that ends in place of a response, it tries once on a new one."""

    def __init__(self, visitors: Visitors, host: Machine) -> None:
        self.connect: Callable[[], HTTPConnection] = partial(visitors.open, host, Request())
        self.name = host.name
        self.connection = self.connect()

    def visit(self) -> None:
        if self.connection.sock is None:
            self.connection = self.connect()
        try:
            reply = exchange(self.connection, Request())
        except (ConnectionError, SSLEOFError):
            self.close()
            self.connection = self.connect()
            reply = exchange(self.connection, Request())
        assert reply.status == 200, f"on a kept connection to {self.name}: {reply}"

    def close(self) -> None:
        self.connection.close()


def assert_same_ports(visitors: Visitors, hosts: Sequence[Machine], twin: Machine) -> None:
    """Tries each port on which any of these hosts listens. Only the peer port may be new."""
    listeners = "".join(host.sh("ss -Hltn") for host in (*hosts, twin)).splitlines()
    ports = {int(line.split()[3].rpartition(":")[2]) for line in listeners} - {PEER_PORT}
    expected = visitors.reachable(twin, ports)
    assert expected
    for host in hosts:
        found = visitors.reachable(host, ports)
        assert found == expected, f"{host.name} opens {found - expected}, shuts {expected - found}"


def file_stamps(host: Machine) -> set[str]:
    """With the times of their last changes, so that an edit shows even if it was undone."""
    return set(host.sh(f"find {WEB_TREES} ! -type d -printf '%p %s %C@\\n'", None).splitlines())


def kernel_rules(host: Machine) -> list[str]:
    """The firewall's rules, the routing rules, and the routes outside the kernel's own table."""
    listing = host.sh("""nft --stateless list ruleset
        for family in -4 -6; do ip $family rule; ip $family route show table all; done""")
    return [line for line in listing.splitlines() if "table local" not in line]


def findings(host: Machine, kind: str) -> list[dict[str, str]]:
    # The command exits with 1 if a finding is an error.
    status = json.loads(host.sh("basic-agent status --json || [ $? = 1 ]"))
    return [finding for finding in status["findings"] if finding["kind"] == kind]
