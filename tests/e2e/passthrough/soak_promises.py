"""What a cluster promises also holds with passthrough. Run by `scripts/soak passthrough`."""

import itertools
import json
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPException

from harness.networks import UNKNOWN_MAC
from harness.steps.systemd import set_up, wait_writer
from harness.support import repeating, wait
from harness.twin.record import ALLOWANCE
from passthrough.fronts import NGINX, SIMPLE_NGINX
from passthrough.twins import kernel_rules
from passthrough.visitors import STRANGER, Request
from public.internet import NAME
from public.journey import PASSTHROUGH, PROXIED
from public.sites import join, wait_settled, web_files, writer_of

UPLOAD = b"x" * 100_000
WRITE_TIMEOUT = 10
# Each node keeps a SQLite file of its own.
OWN_DATABASE = "--set app.dismiss=/var/lib/shop"


class Customers:
    """They upload files and place orders, and remember those that were acknowledged."""

    def __init__(self, visitors, directory):
        self.visitors = visitors
        self.numbers = itertools.count()
        self.acknowledged = []
        self.file = directory / "upload"
        self.file.write_bytes(UPLOAD)

    def writing(self, hosts):
        kinds = [("PUT", "uploads"), ("POST", "orders")]
        ways = itertools.product([self.write, self.write_by_http2], hosts, kinds)
        return repeating(*(partial(write, host, *kind) for write, host, kind in ways))

    def write(self, host, method, store):
        request = Request(f"/{store}/{next(self.numbers)}", method=method, body=UPLOAD)
        with suppress(OSError, HTTPException):
            if host.container.running:
                if self.visitors.send(host, request, WRITE_TIMEOUT).status == 201:
                    self.acknowledged.append(request.path)

    def write_by_http2(self, host, method, store):
        """Several streams share a connection, so responses are interleaved with requests."""
        if not host.container.running:
            return
        output = self.visitors.curl(
            *(host, "--parallel", "--max-time", WRITE_TIMEOUT, "--request", method),
            *("--data-binary", f"@{self.file}"),
            *("--write-out", r"\n%{http_version} %{http_code} %{url}\n"),
            f"https://{NAME}/{store}/h2-{next(self.numbers)}-[1-4]",
        )
        stored = f"2 201 https://{NAME}"
        lines = output.splitlines()
        self.acknowledged += [line[len(stored) :] for line in lines if line.startswith(stored)]

    def assert_nothing_lost(self, host):
        sizes = json.loads(self.visitors.get(host, "/uploads"))
        present = {f"/uploads/{name}" for name, size in sizes.items() if size == len(UPLOAD)}
        present |= {f"/orders/{name}" for name in json.loads(self.visitors.get(host, "/orders"))}
        kinds = Counter(path.rstrip("-0123456789") for path in self.acknowledged)
        print(f"acknowledged: {dict(kinds)}")
        assert len(kinds) == 4
        assert not set(self.acknowledged) - present


def test_no_acknowledged_write_is_lost(site_behind, directory):
    site = site_behind(NGINX, 3)
    site.form_cluster()
    customers = Customers(site.visitors, directory)

    # The visitors still reach this writer, so any response that it fails to hold is a lost write.
    first, *others = site.hosts
    with customers.writing([first, others[0]]):
        for other in others:
            first.network.route(other.network, UNKNOWN_MAC)
            other.network.route(first.network, UNKNOWN_MAC)
        wait_writer(others, "shop")
        for other in others:
            first.network.route(other.network, other.network.mac)
            other.network.route(first.network, first.network.mac)
    customers.assert_nothing_lost(first)

    wait(first.sh, f"basic-agent handover {first.name}")
    wait(first.sh, "basic-agent status | grep '1 host may fail'")
    with customers.writing([first, others[0]]):
        first.destroy()
        wait_writer(others, "shop")
    customers.assert_nothing_lost(others[1])
    site.assert_same_responses(*others)


def assert_version(site, version):
    for host in site.hosts:
        assert json.loads(site.visitors.get(host))["version"] == version
        assert host.sh("cat /srv/shop/VERSION").strip() == version


def test_releases_and_standbys_are_judged_by_their_pages(site_behind):
    site = site_behind(NGINX, 3)
    site.form_cluster()
    first = site.first
    with site.visiting("deployment"):
        first.sh("basic-agent deploy v2")
    assert_version(site, "v2")

    # Without visitors, only the agent's own requests can show the errors.
    print(first.sh("basic-agent deploy broken", code=1))
    assert_version(site, "v2")
    # The agent does not know this page, so only the access log can.
    with repeating(lambda: site.visitors.send(first, Request("/orders"))):
        print(first.sh("basic-agent deploy broken-orders", code=1))
    assert_version(site, "v2")

    with site.visiting("test"):
        assert first.sh("basic-agent handover --test 2>&1").count(" is proven") == 2
    writer = writer_of(site.hosts)
    standby = next(host for host in site.hosts if host is not writer)
    standby.sh("chmod 600 /etc/shop/secret")
    with site.visiting("failing test"):
        said = first.sh(f"basic-agent handover --test {standby.name}", code=1)
    assert "Permission denied" in said and writer_of(site.hosts) is writer


@contextmanager
def brief_interruptions(site):
    """A host's requests may fail while its ports change hands, and none may lose its address."""
    seconds = {host.name: set() for host in site.hosts}

    def visit(host):
        began = int(time.time())
        with suppress(OSError):
            reply = site.visitors.send(host, Request("/headers"), ALLOWANCE)
            if reply.status == 200:
                assert STRANGER in reply.text
                return
        seconds[host.name].update(range(began, int(time.time()) + 1))

    with repeating(*(partial(visit, host) for host in site.hosts)):
        yield
    failed = {name: len(own) for name, own in seconds.items()}
    print(f"seconds with failed requests: {failed}")
    assert max(failed.values()) <= ALLOWANCE


def test_configure_moves_a_cluster_between_the_modes(site_behind):
    site = site_behind(SIMPLE_NGINX, 3)
    first, second, third = site.hosts
    files = web_files(first)
    plain_rules = [kernel_rules(host) for host in site.hosts]

    def move_to(mode):
        first.sh(f"basic-agent handover {first.name}")
        print(first.sh(f"basic-agent configure {mode} --yes 2>&1"))
        wait_settled(site.hosts)

    def assert_passes_through():
        for writer in second, first:
            first.sh(f"basic-agent handover {writer.name}")
            site.assert_same_responses()
        site.assert_same_ports()
        assert web_files(first) == files

    set_up(first, site.init_command("--app http://127.0.0.1:8080"))
    join(second, first)
    join(third, first)
    move_to(PASSTHROUGH)
    assert_passes_through()

    with brief_interruptions(site):
        move_to(PROXIED)
    for host in site.hosts:
        assert "basic-agent" in host.sh("ss -Hltnp sport = :443")
        site.assert_statuses(host)
    site.assert_same_ports()
    assert [kernel_rules(host) for host in site.hosts] == plain_rules

    with brief_interruptions(site):
        move_to(PASSTHROUGH)
    assert_passes_through()


def test_connections_are_balanced_if_the_app_runs_on_all_nodes(site_behind):
    site = site_behind(NGINX, 3)
    first, second, third = site.hosts
    set_up(first, site.init_command(f"{PASSTHROUGH} --run-on all --database none {OWN_DATABASE}"))
    for host in second, third:
        join(host, first)

    def serving_hosts(entry):
        return len({site.visitors.get(entry, "/host") for _ in range(50)})

    wait(lambda: [serving_hosts(host) for host in site.hosts] == [3, 3, 3])
    site.assert_same_responses()
    with site.visiting("drain"):
        first.sh(f"basic-agent drain {second.name}")
        wait(lambda: serving_hosts(second) == 2)
        first.sh(f"basic-agent undrain {second.name}")
    with site.visiting("deployment"):
        first.sh("basic-agent deploy v2")
    with site.visiting("restart"):
        second.sh("systemctl restart basic-agent")
        wait(lambda: serving_hosts(first) == 3)
    print(first.sh("basic-agent deploy broken", code=1))
    assert_version(site, "v2")


def test_a_slow_response_outlasts_a_handover_and_a_restart(site_behind):
    site = site_behind(NGINX, 2)
    site.form_cluster()
    first, second = site.hosts
    restart = "systemctl restart basic-agent"
    for host, command in (first, "basic-agent handover"), (first, restart), (second, restart):
        with ExitStack() as stack:
            responses = []
            for entry in site.hosts:
                connection = stack.enter_context(closing(site.visitors.open(entry, Request())))
                connection.request("GET", "/events/2.5")
                responses.append(connection.getresponse())
            host.sh(command)
            for response in responses:
                assert b"last" in response.read()
        wait_settled(site.hosts)


def test_a_host_without_a_majority_or_an_agent_responds_at_once(site_behind):
    site = site_behind(NGINX, 3)
    site.form_cluster()
    first, *others = site.hosts

    def serves_only_files():
        assert site.visitors.send(first, Request(), timeout=3).status == 502
        assert site.visitors.send(first, Request("/files/pictures"), timeout=3).status == 301

    for host in others:
        host.destroy()
    wait(serves_only_files)
    first.sh("systemctl stop basic-agent")
    serves_only_files()
