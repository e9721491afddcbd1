"""A cluster's life on each system with each of its servers. Run by `scripts/soak platforms`.

PACKAGES names a directory with the .deb files of this host's own servers. MYSQLD and MYSQLD_8_0
name the servers of MySQL 8.4 and 8.0, and RELEASED_AGENT the binary of the release 542483ad.
"""

import json
import os
import re
import time
from contextlib import closing
from datetime import UTC, datetime

import pytest

from apps.applications import USER
from harness.cluster import Cluster
from harness.nodes import AGENT
from harness.steps.single_server import account_request
from harness.steps.systemd import PROXY, SHOP, detect, init, install_agent, report, set_up
from harness.support import REPOSITORY, parallel, run, wait
from harness.together.hosts import MOUNTS, Host
from harness.together.stack import (
    CREDENTIALS,
    OUTSIDE,
    SAVED_COPY,
    STORAGE,
    TOLERANT,
    QuietBucket,
    settings,
    write_secret,
)
from platforms.layouts import LAYOUTS, PackagedMysql, install_shop, start_shop

# The last release whose drop-in lacks CAP_SETUID.
RELEASE = "542483ad"


class Site:
    """Three hosts of one layout. Each public method is one step, and ends with a check."""

    def __init__(self, hosts, layout):
        self.hosts = hosts
        self.layout = layout
        self.users = {USER}

    def set_up(self):
        def install(host):
            host.wait_booted()
            install_shop(host, self.layout)
            install_agent(host)

        parallel(install, self.hosts)
        first, *others = self.hosts
        start_shop(first)
        assert self.layout.users(first) == self.users
        token = set_up(first, init(first, SHOP, settings(TOLERANT)))
        # MySQL gives one clone at a time.
        for host in others:
            set_up(host, detect(host, "join", settings(TOLERANT), token=token))
        self._check("joined")
        for log in self.layout.logs:
            others[0].sh(f"grep 'ready for connections.*basic-agent.sock' {log}")

    def fail_over(self):
        lost = self._writer()
        lost.destroy()
        survivor = next(host for host in self.hosts if host is not lost)
        self._register(survivor, "survivor")
        assert self.layout.users(survivor) == self.users
        lost.boot()
        self._check("returned")

    def restore(self, bucket):
        host = self._writer()
        write_secret(host, "/run/credentials.txt", CREDENTIALS)
        storage = f"--endpoint {bucket.url} --credentials-file /run/credentials.txt"
        host.agent(f"backup setup {STORAGE} {storage}").expect()
        self._register(host, "logged")
        moment = wait(self._restorable_after, time.time() + 1) + 1
        wait(self._restorable_after, moment)
        account_request(host, PROXY, "register", "mistake")
        time_text = datetime.fromtimestamp(moment, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        host.agent(f"restore --at {time_text} --yes").expect()
        self._check("restored")

    def reinstall_package(self):
        """On the writer, as an unattended upgrade would. Nothing may restart or fail."""
        if not self.layout.packages:
            return
        host = self._writer()
        processes = [host.processes(kind)[0] for kind in ("agent", "database")]
        folder = "/var/cache/apt/archives" if host.system else "/mnt/packages"
        files = f"{folder}/{self.layout.packages}_*.deb"
        host.sh(f"DEBIAN_FRONTEND=noninteractive dpkg --force-depends --install {files}")
        assert self.layout.users(host) == self.users
        assert [host.processes(kind)[0] for kind in ("agent", "database")] == processes
        host.sh("systemctl restart basic-agent")
        self._check("reinstalled")

    def reboot(self):
        host = self._writer()
        host.shut_down()
        host.boot()
        self._check("rebooted")

    def _writer(self):
        name = self.hosts[0].api("/v1/database")["writer"]
        return next(host for host in self.hosts if host.name == name)

    def _register(self, host, name):
        wait(account_request, host, PROXY, "login", USER)
        account_request(host, PROXY, "register", name)
        self.users.add(name)

    def _restorable_after(self, moment):
        until = report(self.hosts[0], "backup list")["restorable"][-1]["until"]
        seconds = int(datetime.fromisoformat(until).timestamp())
        return seconds > moment and seconds

    def _check(self, name):
        def well():
            for host in self.hosts:
                # `status` asks for that.
                for path in set(re.findall(SAVED_COPY, json.dumps(host.findings()))):
                    host.sh(f"rm -rf {path}")
                assert host.findings() == []
                assert len(host.api("/v1/database")["failover"]["standbys"]) == 2

        wait(well)
        self._register(self.hosts[-1], name)
        for host in self.hosts:
            assert self.layout.users(host) == self.users, host.name


@pytest.fixture
def new_hosts(directory, switch):
    with Cluster(directory, network=switch) as cluster:

        def new_hosts(count, layout, mounts=MOUNTS):
            mounts = mounts | layout.mounts() | {"/mnt/packages": os.environ["PACKAGES"]}
            return [Host(node, "", mounts, layout.system) for node in cluster.add(count)]

        yield new_hosts


@pytest.fixture
def bucket(switch):
    outside = switch.attach("outside", OUTSIDE)
    with outside:
        bucket = QuietBucket(address=outside.address)
    with closing(bucket):
        yield bucket


@pytest.mark.parametrize("name", LAYOUTS)
def test_a_cluster_lives_on(name, new_hosts, bucket):
    layout = LAYOUTS[name]
    site = Site(new_hosts(3, layout), layout)
    site.set_up()
    if isinstance(layout, PackagedMysql):
        assert_apparmor_accepts_the_rules(site.hosts[0])
        zone = "echo 'SELECT @@system_time_zone' | basic-agent database shell"
        assert "CST" in site.hosts[-1].sh(zone)
    site.fail_over()
    site.restore(bucket)
    site.reinstall_package()
    site.reboot()


def assert_apparmor_accepts_the_rules(host):
    """A container cannot enforce a profile, so this only compiles it."""
    parse = "apparmor_parser --skip-kernel-load --skip-cache /etc/apparmor.d/usr.sbin.mysqld"
    assert '"/var/lib/mysql.*/**" rwk,' in host.sh(f"{parse} --preprocess")
    host.sh(parse)


def test_a_failed_set_up_gives_the_packaged_mysql_back(new_hosts):
    layout = LAYOUTS["debian-13-mysql-9"]
    [host] = new_hosts(1, layout)
    host.wait_booted()
    install_shop(host, layout)
    install_agent(host)
    start_shop(host)
    files = "cat /etc/apparmor.d/local/usr.sbin.mysqld; ls /etc/mysql"
    before = host.sh(files)
    host.write("/etc/systemd/system/basic-agent.service.d/a.conf", "[Service]\nExecStartPre=false")
    assert "the set-up is undone" in host.sh(init(host, SHOP), code=1)
    assert host.sh(files) == before
    assert host.sh("mysql -Ne 'SELECT username FROM shop.users'").split() == [USER]


def test_a_node_of_an_earlier_release_gets_the_correction_with_the_package(new_hosts, directory):
    """The release can be set up under systemd 257 only with a drop-in, which is then removed. That
    leaves a node as it is after an upgrade of its system."""
    layout = LAYOUTS["debian-13-postgres"]
    deploy = directory / "released"
    deploy.mkdir()
    export = f"git archive {RELEASE}:scripts/deploy | tar -x -C {deploy}"
    run("sh", "-ec", f"cd {REPOSITORY}; {export}")
    mounts = {
        "/mnt/deploy": deploy,
        "/mnt/released": os.environ["RELEASED_AGENT"],
        "/mnt/new/deploy": MOUNTS["/mnt/deploy"],
        "/mnt/new/basic-agent": AGENT,
    }
    [host] = new_hosts(1, layout, mounts)
    host.wait_booted()
    install_shop(host, layout)
    host.sh("install /mnt/released /usr/bin/basic-agent")
    install_agent(host)
    start_shop(host)
    workaround = "/etc/systemd/system/basic-agent.service.d/workaround.conf"
    host.write(workaround, "[Service]\nAmbientCapabilities=CAP_SETUID\n")
    set_up(host, init(host, SHOP))
    host.sh(f"rm {workaround}; systemctl daemon-reload; systemctl restart --no-block basic-agent")
    wait(host.sh, "journalctl -u basic-agent | grep 'setresuid failed'")

    host.sh("""install /mnt/new/basic-agent /usr/bin
        cd /mnt/new/deploy
        install -m 644 -t /usr/lib/systemd/system basic-agent.service
        sh debian/postinst configure 0.1.0
        systemctl stop basic-agent
        systemctl start basic-agent""")
    wait(account_request, host, PROXY, "login", USER)
