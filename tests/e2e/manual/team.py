"""The hosts of a team that follows the manual, and the checks that it makes after each page."""

import json
import re
import time
from datetime import UTC, datetime
from http.client import HTTPSConnection
from pathlib import Path

from apps import django_shop
from apps.applications import Client
from harness.servers.authority import exchange, handshake
from harness.steps.manual import CONFIRMATIONS, OPERATOR, Page, add_operator, type_in
from harness.steps.systemd import PROXY, report, wait_writer
from harness.support import MACHINE_FINDINGS, parallel, wait

AUTHORITY_ROOT = "/etc/authority.pem"
DOMAIN = "www.example.test"
PAGES = """before-you-start getting-started init-and-join address https failover deploy backup
    backup-directory restore alerts routine replace-host rolling-upgrade troubleshooting uninstall
    reference/address-reference reference/alerts-reference""".split()
# What a provider's image might come with.
FIREWALL = """table inet filter { chain input {
    type filter hook input priority 0; policy drop
    iif lo accept; ct state established,related accept; meta l4proto icmp accept
}; }
"""
# It stands in for a person who adds lines to a file.
EDITOR = """#!/bin/sh
for file; do :; done
cat /run/typed >>"$file"
"""


def download(machine, version, folder="."):
    """Leaves only this version of the package in a folder of the operator."""
    machine.sh(f"""cd /home/{OPERATOR}; mkdir -p {folder}; rm -f {folder}/*.deb
        ln -s /mnt/packages/basic-agent_{version}.deb {folder}""")


def problems(machine):
    # The command exits with 1 if a finding is an error.
    findings = json.loads(machine.sh("basic-agent status --json || [ $? = 1 ]"))["findings"]
    return [each for each in findings if each["code"] not in MACHINE_FINDINGS]


def with_token(text):
    """The replies of an operator who pastes the last token in the text."""
    return CONFIRMATIONS | {"Paste the join token": re.findall(r"\bba1\S+", text)[-1]}


class Team:
    def __init__(self, boot, bucket, authority, mocks):
        """`mocks` are the provider's API and the receiver of alerts."""
        self.boot = boot
        self.bucket = bucket
        self.authority = authority
        self.mocks = mocks
        self.pages = {name: Page(f"agent/docs/{name}.md") for name in PAGES}
        self.pages["README"] = Page("README.md", blocks=1)
        self.hosts = []
        # A host with the shop's software that is not in the cluster.
        self.spare = None
        # What the shop must show, apart from the orders.
        self.expected = {"version": "v41", "migrations": ["v41"], "key": "old", "admins": []}
        self.orders = set()
        self.recovery_key = None

    def new_hosts(self, count, has_shop=True):
        def prepare(machine):
            machine.sh(f"hostname {machine.name}; hostname >/etc/hostname")
            # Without the lists of the distribution's packages, apt starts sooner.
            machine.sh("rm -rf /var/lib/apt/lists/*")
            # As on Ubuntu, apt then restarts the services whose program it has replaced.
            machine.write("/etc/needrestart/conf.d/auto.conf", "$nrconf{restart} = 'a';\n")
            machine.write(AUTHORITY_ROOT, self.authority.cert.read_text())
            machine.write("/usr/bin/editor", EDITOR)
            machine.write("/etc/nftables.conf", FIREWALL)
            machine.sh("chmod 755 /usr/bin/editor; nft -f /etc/nftables.conf")
            # Debian lets every account ping. The setting belongs to the test's network namespace.
            with machine.network:
                Path("/proc/sys/net/ipv4/ping_group_range").write_text("0 65535")
            add_operator(machine)
            self.open_firewall(machine)
            if has_shop:
                django_shop.install(machine)

        machines = self.boot(count, "debian-13")
        parallel(prepare, machines)
        for machine in machines:
            self.mocks.listen_in(machine.network)
        return machines

    def open_firewall(self, host):
        page = self.pages["before-you-start"]
        every_host = {"10.0.0.3": "10.0.0.3-10.0.0.9"}
        type_in(host, page.example("}' tcp dport 9400", every_host))
        type_in(host, page.example("}' udp dport 9400", every_host))
        type_in(host, page.example("'{ 80, 443 }'"))

    def edit(self, host, command, lines):
        """Runs a command that opens an editor, and adds the lines there."""
        host.write("/run/typed", lines)
        return type_in(host, command)

    def install_agent(self, host):
        download(host, 1)
        type_in(host, self.pages["getting-started"].example("apt install"))

    def install_script(self, host):
        host.write("/usr/local/bin/update-shop", self.pages["deploy"].example("git fetch"))
        host.sh("chmod 755 /usr/local/bin/update-shop")

    def writer_last(self):
        writer = wait_writer(self.hosts, "shop")
        return sorted(self.hosts, key=lambda host: host is writer)

    def wait_backed_up(self):
        """Returns a time whose restore has all writes so far, and none of the later ones."""

        def passed(moment):
            until = report(self.hosts[0], "backup list")["restorable"][-1]["until"]
            seconds = int(datetime.fromisoformat(until).timestamp())
            return seconds > moment and seconds

        # A restore takes the last moment that was recorded before its time.
        moment = wait(passed, time.time() + 1) + 1
        wait(passed, moment)
        return datetime.fromtimestamp(moment, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

    def wait_mirror_backed_up(self):
        """A change is published within 20 s, and the backups get it up to 30 s after that."""
        writer = wait_writer(self.hosts, "shop")
        published = time.monotonic() + 20

        def is_stored():
            log = writer.sh("journalctl -u basic-agent -o cat")
            *_, newest = re.findall(r'publishing a snapshot of the mirror snapshot="(\w+)"', log)
            is_last = time.monotonic() > published
            return is_last and f"stored with the backups snapshot={newest}" in log

        wait(is_stored)

    def wait_well(self):
        def well():
            for host in self.hosts:
                assert problems(host) == [], json.dumps(problems(host), indent=1)
                standbys = report(host, "database writer")["failover"]["standbys"]
                assert len(standbys) == len(self.hosts) - 1

        wait(well)

    def check(self, step):
        """Orders through every node. Each must then show all orders, and have code and files."""
        self.wait_well()
        for host in self.hosts:
            name = f"{step}-{host.name}"
            Client(host, PROXY).send("POST", f"/orders/{name}")
            self.orders.add(name)
        orders = sorted(self.orders)
        for host in self.hosts:
            state = Client(host, PROXY).send("GET", "/state").json()
            assert state == self.expected | {"rows": orders, "files": orders}
            assert self.expected["version"] in host.sh("cat /srv/shop/shop/release.py")
            wait(lambda host=host: host.sh("ls /srv/shop/media").split() == orders)

    def check_https(self):
        def secure_state(host):
            connection = HTTPSConnection(DOMAIN)
            with host.network:
                connection.sock = handshake(443, DOMAIN, self.authority.trust)
            return json.loads(exchange(connection, "GET", "/state")[2])

        for host in self.hosts:
            assert wait(secure_state, host)["rows"] == sorted(self.orders)
            moved = Client(host, 80).send("GET", "/state", 301, headers={"Host": DOMAIN})
            assert moved.headers["Location"] == f"https://{DOMAIN}/state"
