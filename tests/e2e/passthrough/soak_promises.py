"""What a cluster promises also holds with passthrough. Run by `scripts/soak passthrough`."""

import itertools
import json
import time
from collections import Counter
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPException

from harness.networks import UNKNOWN_MAC
from harness.steps.systemd import is_active, set_up, wait_writer
from harness.support import MIB, repeating, wait
from passthrough.fronts import NGINX, NGINX_TLS, OWN_DATABASE, SIMPLE_NGINX
from passthrough.visitors import REFUSED, Request
from public.internet import NAME
from public.journey import PASSTHROUGH
from public.sites import join, wait_settled, web_files, writer_of

UPLOAD = b"x" * 100_000
WRITE_TIMEOUT = 10
# Its front page fails once the set-up has written the agent's unit.
SUBTLE_SITE = f"""server {{
    listen 443 ssl;
    server_name subtle.test;
    {NGINX_TLS}
    if (-f /etc/systemd/system/basic-agent.service.d/10-setup.conf) {{ return 404; }}
    return 200;
}}
"""
# Longer than the usual timeouts of a proxy.
SILENT_SECONDS = 65
DOWNLOAD_SIZE = 64 * MIB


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
    # The mirror would report the change of this file before any page could show it.
    site.form_cluster(f"{PASSTHROUGH} --set app.dismiss=/etc/shop/secret")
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


def test_configure_gives_an_existing_cluster_its_ports(site_behind):
    site = site_behind(SIMPLE_NGINX, 3)
    first, second, third = site.hosts
    files = web_files(first)
    set_up(first, site.init_command("--app http://127.0.0.1:8080"))
    join(second, first)
    join(third, first)

    first.sh(f"basic-agent handover {first.name}")
    print(first.sh(f"basic-agent configure {PASSTHROUGH} --yes 2>&1"))
    wait_settled(site.hosts)
    for writer in second, first:
        first.sh(f"basic-agent handover {writer.name}")
        site.assert_same_responses()
    site.assert_same_ports()
    assert web_files(first) == files


def test_a_set_up_that_changes_a_status_is_undone(site_behind):
    site = site_behind(SIMPLE_NGINX, 1)
    first = site.first
    first.write("/etc/nginx/sites-enabled/subtle", SUBTLE_SITE)
    first.sh("systemctl restart nginx")
    files = web_files(first)
    said = first.sh(site.init_command(), code=1)
    assert "subtle.test at port 443 gives the status 404" in said, said
    assert web_files(first) == files and not is_active(first, "basic-agent")
    wait(site.visitors.get, first)
    site.assert_same_responses()


def test_a_silent_stream_and_a_paused_download_survive(site_behind):
    site = site_behind(SIMPLE_NGINX, 2)
    _, second = site.hosts
    for host in site.hosts:
        host.sh(f"truncate --size {DOWNLOAD_SIZE} /srv/shop/files/large")
    site.form_cluster()

    # The download is paused for as long as the stream is silent.
    with closing(site.visitors.open(second, Request())) as download:
        download.request("GET", "/files/large")
        paused = download.getresponse()
        events = Request(f"/events/{SILENT_SECONDS}")
        assert "last" in site.visitors.send(second, events, 2 * SILENT_SECONDS).text
        assert len(paused.read()) == DOWNLOAD_SIZE


def test_a_download_outlasts_a_restart_and_holds_up_no_visitor(site_behind):
    site = site_behind(SIMPLE_NGINX, 2)
    for host in site.hosts:
        host.sh(f"truncate --size {DOWNLOAD_SIZE} /srv/shop/files/large")
    site.form_cluster()
    first, second = site.hosts
    for entry, restarted in (first, first), (first, second):
        agent = restarted.sh("systemctl show -P MainPID basic-agent")
        with closing(site.visitors.open(entry, Request())) as download:
            download.request("GET", "/files/large")
            response = download.getresponse()
            length = len(response.read(2 * MIB))
            restarted.sh("systemctl restart --no-block basic-agent")
            # At this rate it takes twice as long as a drain may.
            while piece := response.read(MIB):
                length += len(piece)
                time.sleep(0.2)
                if length < DOWNLOAD_SIZE / 2:
                    assert site.visitors.send(restarted, Request(), timeout=3).status == 200
        assert length == DOWNLOAD_SIZE
        wait(restarted.sh, f"test $(systemctl show -P MainPID basic-agent) != {agent.strip()}")
        wait_settled(site.hosts)


def test_connections_are_balanced_if_the_app_runs_on_all_nodes(site_behind):
    site = site_behind(NGINX, 3)
    first, second, third = site.hosts
    set_up(first, site.init_command(f"{PASSTHROUGH} --run-on all --database none {OWN_DATABASE}"))
    for host in second, third:
        join(host, first)
    # By default, each host would keep its share of these visitors.
    first.sh("basic-agent strategy round-robin")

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
    assert site.visitors.send(first, Request("/files/pictures"), timeout=3).status == REFUSED
