"""The README's first block and the manual's path and tasks, as written, on a cluster of Debian 13.

An example that is added to one of these pages fails the test until a step runs it, or `NOT_RUN`
gives the reason.
"""

import threading
from contextlib import ExitStack, closing
from http.server import ThreadingHTTPServer

import pytest

from apps import django_shop
from harness.servers.authority import Authority
from harness.servers.bucket import Bucket
from harness.servers.providers import Hetzner
from harness.servers.receivers import Receiver
from harness.steps.idle import check_idle_minute
from harness.steps.packages import pack
from manual import first_day, later
from manual.team import Team

# The address of the storage and of the certificate authority.
OUTSIDE = 254
NO_NAME = "the hosts have no DNS; the site is checked at each host's own address"
OUTPUT = "it is output"
NO_APT = "the hosts have no package lists; mirror/soak_setup.py runs `setup` on empty hosts"
NOT_RUN = {
    "README": {
        "git clone": "the suite runs in a clone",
        "scripts/package": "a release build takes too long; soak_package.py runs the script",
        "basic-agent setup": NO_APT,
    },
    "getting-started": {"basic-agent setup": NO_APT},
    "replace-host": {"basic-agent setup": NO_APT},
    "restore": {"basic-agent setup": NO_APT},
    "deploy": {
        "release.tar.gz": "the shop is in git; test_releases.py runs this script",
        "shop.new": "the shop is in git; test_releases.py runs this script",
    },
    "backup-directory": {
        "openssl rand": "the cluster has a bucket; test_backup.py runs this command",
        'dir = "/mnt/backups"': "the cluster has a bucket; test_backup.py uses these settings",
    },
    "https": {
        "set_real_ip_from": "the shop has no nginx; test_domains.py uses these lines",
        "fastcgi_param": "the shop has no nginx; test_domains.py uses these lines",
        "proxy_set_header": "the shop has no nginx; test_domains.py uses these lines",
    },
    "before-you-start": {
        "ufw": "the hosts have nftables",
        "tcp dport { 80, 443 }": "the test adds the same rules with the commands above these lines",
    },
    "address": {
        "60-floating-ip": "only the provider can route a floating address",
        "ifup": "only the provider can route a floating address",
        "netplan apply": "only the provider can route a floating address",
        "=digitalocean": "test_address_recipes.py runs the program with these variables",
        "=cloudflare": "test_address_recipes.py runs the program with these variables",
        "dismiss=dns": NO_NAME,
        "dig ": NO_NAME,
        "curl ": NO_NAME,
    },
    "reference/address-reference": {
        "sudoedit": "the test runs the same command from address.md",
        "--copy": "soak_configure.py copies a file",
    },
    "failover": {
        "only n2": "the test of every standby includes n2",
        "is the writer\n": OUTPUT,
    },
    "alerts": {
        "format = ": "test_alerts.py sends each format, and test_examples.py checks these tables",
    },
    "reference/alerts-reference": {
        "[alert_rules": "test_alerts.py uses such rules, and test_examples.py checks these tables",
    },
    "uninstall": {"To do:": OUTPUT, "curl ": NO_NAME},
}


class Mocks(ExitStack):
    """A provider's API and a chat robot. The agent's programs use plain HTTP only on loopback."""

    def __init__(self):
        super().__init__()
        self.provider = self.enter_context(Hetzner())
        self.receiver = self.enter_context(Receiver())
        self.receiver.script = lambda call: (200, b'{"errcode": 0}')

    def listen_in(self, network):
        """Gives each mock the same port on another host's loopback interface."""
        for mock in self.provider, self.receiver:

            def handle(request, address, _, mock=mock):
                return mock.RequestHandlerClass(request, address, mock)

            with network:
                server = self.enter_context(ThreadingHTTPServer(mock.server_address, handle))
            threading.Thread(target=server.serve_forever, daemon=True).start()
            self.callback(server.shutdown)


@pytest.fixture
def mocks():
    with Mocks() as mocks:
        yield mocks


@pytest.fixture
def mounts(directory):
    pack(directory / "packages", 1, 2)
    return django_shop.publish(directory) | {"/mnt/packages": directory / "packages"}


@pytest.fixture
def outside(switch):
    return switch.attach("outside", OUTSIDE)


@pytest.fixture
def bucket(outside):
    with outside:
        bucket = Bucket(address=outside.address)
    with closing(bucket):
        yield bucket


@pytest.fixture
def authority(outside, directory):
    with Authority(directory, [], outside.address) as authority:
        authority.http = 80
        with outside:
            authority.start()
        outside.confine(authority, "point")
        yield authority


@pytest.mark.alone
@pytest.mark.engines("postgres")
@pytest.mark.usefixtures("engine")
def test_a_team_follows_the_manual(boot, bucket, authority, mocks):
    team = Team(boot, bucket, authority, mocks)
    for name, reasons in NOT_RUN.items():
        for words in reasons:
            team.pages[name].skip(words)

    first_day.set_up(team)
    later.troubleshoot(team)
    first_day.follow_the_writer(team)
    first_day.fail_over(team)
    first_day.deploy(team)
    first_day.back_up(team)
    first_day.set_up_alerts(team)
    team.wait_well()
    team.wait_mirror_backed_up()
    check_idle_minute(team.hosts, "/srv/shop")
    later.roll_back(team)
    first_day.add_https(team)
    later.change_address(team)
    later.replace_host(team)
    later.upgrade(team)
    team.check_https()
    later.recover(team)
    later.leave(team)

    unused = {page.path: page.unused for page in team.pages.values() if page.unused}
    assert not unused, "run these examples, or add them to NOT_RUN"
