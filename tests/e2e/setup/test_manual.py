"""The README's first block and the manual's six steps, as written, on a cluster of Debian 13.

An example that is added to one of these pages fails the test until a step runs it, or `NOT_RUN`
gives the reason.
"""

import json
import re
import shutil
import time
from contextlib import closing
from datetime import UTC, datetime
from http.client import HTTPSConnection

import pytest

from apps import django_shop
from apps.applications import PASSWORD, Client
from harness.nodes import AGENT
from harness.servers.authority import Authority, exchange, handshake
from harness.servers.bucket import Bucket
from harness.steps.manual import OPERATOR, Page, add_operator, give, type_in
from harness.steps.systemd import PROXY, report, wait_writer
from harness.support import MACHINE_FINDINGS, SCRIPTS, parallel, run, wait

CONFIG = "/etc/basic-agent/basic-agent.toml"
AUTHORITY_ROOT = "/etc/authority.pem"
DOMAIN = "www.example.test"
# The address of the storage and of the certificate authority.
OUTSIDE = 254
NOT_RUN = {
    "README": {
        "git clone": "the suite runs in a clone",
        "scripts/package": "a release build takes too long; soak_package.py runs the script",
    },
    "deploy": {
        "release.tar.gz": "the shop is in git; test_releases.py runs this script",
        "shop.new": "the shop is in git; test_releases.py runs this script",
    },
    "backup": {
        "openssl rand": "the cluster has a bucket; test_backup.py runs this command",
        'dir = "/mnt/backups"': "the cluster has a bucket; test_backup.py uses these settings",
    },
    "https": {
        "set_real_ip_from": "the shop has no nginx; test_domains.py uses these lines",
        "fastcgi_param": "the shop has no nginx; test_domains.py uses these lines",
        "proxy_set_header": "the shop has no nginx; test_domains.py uses these lines",
    },
}


def pack(directory, version):
    """A Debian package with the real one's units and scripts, and the binary under test.

    scripts/package needs cargo-deb, which takes minutes to compile.
    """
    tree = directory / "package"
    deploy = SCRIPTS / "deploy"
    shutil.copytree(deploy / "debian", tree / "DEBIAN")
    run("chmod", "-R", "755", tree)
    (tree / "DEBIAN/control").write_text(
        f"Package: basic-agent\nVersion: {version}\nArchitecture: all\n"
        "Maintainer: Basic Agent contributors\nDescription: the binary under test\n"
    )
    run("install", "-D", AGENT, tree / "usr/bin/basic-agent")
    install = ("install", "-D", "-m", "644", "-t")
    run(*install, tree / "usr/lib/systemd/system", deploy / "basic-agent.service")
    run(*install, tree / "usr/share/basic-agent", *deploy.glob("*.conf"))
    run("dpkg-deb", "-Znone", "--build", tree, directory / f"packages/basic-agent_{version}.deb")
    shutil.rmtree(tree)


@pytest.fixture
def mounts(directory):
    (directory / "packages").mkdir()
    for version in 1, 2:
        pack(directory, version)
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


def download(machine, version, folder="."):
    """Leaves only this version of the package in a folder of the operator."""
    machine.sh(f"""cd /home/{OPERATOR}; mkdir -p {folder}; rm -f {folder}/*.deb
        ln -s /mnt/packages/basic-agent_{version}.deb {folder}""")


def problems(machine):
    findings = report(machine, "status")["findings"]
    return [each for each in findings if each["code"] not in MACHINE_FINDINGS]


def last_token(text):
    return re.findall(r"\bba1\S+", text)[-1]


class Team:
    """Each public method follows one page, or one section."""

    def __init__(self, boot, bucket, authority):
        self.boot = boot
        self.bucket = bucket
        self.authority = authority
        self.pages = {"README": Page("README.md", blocks=1)}
        for name in "getting-started deploy backup https replace-host rolling-upgrade".split():
            self.pages[name] = Page(f"agent/docs/{name}.md")
        self.hosts = []
        # What the shop must show, apart from the orders.
        self.expected = {"version": "v41", "migrations": ["v41"], "key": "old", "admins": []}
        self.orders = set()
        self.recovery_key = None

    def set_up(self):
        readme = self.pages["README"]
        page = self.pages["getting-started"]
        self.hosts = first, second, third = self._new_hosts(3)
        download(first, 1, "target/dist")
        type_in(first, readme.example("apt install"))
        parallel(self._install_agent, [second, third])
        django_shop.start(first)
        wait(Client(first, django_shop.PORT).send, "POST", "/orders/single")
        self.orders.add("single")

        init = page.example("basic-agent init", {"10.0.0.1": first.address})
        assert readme.example("basic-agent init", {"10.0.0.1": first.address}) == init
        token = {"TOKEN": last_token(type_in(first, init))}
        type_in(second, readme.example("basic-agent join", token))
        type_in(third, page.example("basic-agent join", token))
        self._check("clustered")
        wait(type_in, first, readme.example("basic-agent status"))
        wait(type_in, second, page.example("basic-agent status"))
        said = type_in(third, page.example("database status"))
        assert all(host.name in said for host in self.hosts)

    def deploy(self):
        page = self.pages["deploy"]
        first, second, third = self.hosts
        for host in self.hosts:
            self._install_script(host)
            host.write("/run/settings", page.example("[deploy]"))
            host.sh(f"cat /run/settings >>{CONFIG}")
        self._restart(page.mentioned("sudo systemctl restart basic-agent"))
        type_in(first, page.example("deploy v42", {"v42": "v41"}))
        type_in(second, page.example("deploy v42"))
        self.expected |= {"version": "v42", "migrations": ["v41", "v42"]}
        self._check("deployed")
        said = type_in(third, page.mentioned("basic-agent logs --all --source deploy"))
        assert "Applying shop.v42" in said

        replies = {"Username": "admin", "Email": "", "Password:": PASSWORD, "(again):": PASSWORD}
        type_in(third, page.example("createsuperuser"), replies)
        self.expected["admins"] = ["admin"]

        type_in(first, page.example("maintenance on"))
        for host in self.hosts:
            Client(host, PROXY).send("GET", "/state", 503)
        type_in(first, page.example("deploy v43"))
        type_in(first, page.example("maintenance off"))
        self.expected |= {"version": "v43", "migrations": ["v41", "v42", "v43"]}

        give(second, "new.env", django_shop.ENVIRONMENT.format("new"))
        type_in(second, page.example("config set"))
        self.expected["key"] = "new"
        self._check("renamed")

    def back_up(self):
        page = self.pages["backup"]
        host = self.hosts[1]
        credentials = page.example("aws_access_key_id", {"= ID": "= first", "SECRET": "secret"})
        give(host, "storage.credentials", credentials)
        endpoint = {"--region": f"--endpoint {self.bucket.url} --region"}
        type_in(host, page.example("backup setup", endpoint))
        self.recovery_key = host.sh(f"cat /home/{OPERATOR}/recovery.key")
        self._check("backed-up")

    def roll_back(self):
        page = self.pages["backup"]
        host = self.hosts[1]
        moment = self._wait_backed_up()
        Client(host, PROXY).send("DELETE", "/orders/single")
        Client(host, PROXY).send("POST", "/orders/mistake")
        type_in(host, page.example("backup list"))

        type_in(host, page.example("--to ./then", {"2026-03-01T14:30:00Z": moment}))
        then = f"/home/{OPERATOR}/then"
        dump = host.sh(f"cat {then}/database.*").splitlines()
        rows = {line.split("\t")[0] for line in dump}
        files = set(host.sh(f"find {then} -type f -printf '%f\\n'").split())
        for names in rows, files:
            assert names & {*self.orders, "mistake"} == self.orders
        assert "mistake" in Client(host, PROXY).send("GET", "/state").json()["rows"]

        type_in(host, page.example("10m ago", {"10m ago": moment}))
        # `status` warns of the replaced data until the operator deletes it.
        wait(lambda: "main.saved-" in json.dumps(problems(host)))
        wait(lambda: len(report(host, "database writer")["failover"]["standbys"]) == 2)
        for each in self.hosts:
            type_in(each, "sudo sh -c 'rm -rf /var/lib/postgresql/*/main.saved-*'")
        self._check("rolled-back")

    def add_https(self):
        page = self.pages["https"]
        private = {
            page.mentioned("acme_directory"): self.authority.url,
            page.mentioned("acme_ca_file"): AUTHORITY_ROOT,
        }
        settings = "".join(f"\\n{key} = {json.dumps(value)}" for key, value in private.items())
        for host in self.hosts:
            host.sh(f"sed -i 's|^\\[proxy]$|&{settings}|' {CONFIG}; grep acme_directory {CONFIG}")
        self._restart("sudo systemctl restart basic-agent")
        self.authority.point(DOMAIN, self.hosts[-1].address)
        type_in(self.hosts[0], page.example("certificates add", {"www.example.org": DOMAIN}))
        assert DOMAIN in type_in(self.hosts[-1], page.mentioned("basic-agent certificates"))
        self.check_https()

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

    def replace_host(self):
        page = self.pages["replace-host"]
        [new] = self._new_hosts(1)
        lost = wait_writer(self.hosts, "shop")
        lost.destroy()
        self.hosts.remove(lost)
        survivor = self.hosts[0]
        wait_writer(self.hosts, "shop")
        type_in(survivor, page.mentioned("basic-agent database writer"))
        type_in(survivor, page.example("remove", {"n2": lost.name}))
        token = last_token(type_in(survivor, page.example("basic-agent token")))
        self._install_agent(new)
        self._install_script(new)
        type_in(new, page.example("join", {"n2": lost.name, "TOKEN": token}))
        self.hosts.append(new)
        self._check("replaced")
        assert f"{lost.name} in cluster" in type_in(new, page.mentioned("basic-agent status"))

    def upgrade(self):
        page = self.pages["rolling-upgrade"]
        type_in(self.hosts[0], page.mentioned("basic-agent backup"))
        type_in(self.hosts[0], "basic-agent backup verify *.backup")
        running = "readlink /proc/$(systemctl show -P MainPID basic-agent)/exe"
        for host in self._writer_last():
            download(host, 2)
            type_in(host, page.example("apt install"))
            assert host.sh(running) == "/usr/bin/basic-agent (deleted)\n"
            type_in(host, page.example("systemctl restart"))
            assert host.sh(running) == "/usr/bin/basic-agent\n"
            wait(type_in, host, page.example("/readyz"))
            self._wait_well()
            wait(type_in, host, page.example("basic-agent status"))
        self._check("upgraded")

    def recover(self):
        self._wait_backed_up()
        for host in self.hosts:
            host.destroy()
        self.hosts = [host] = self._new_hosts(1)
        self._install_agent(host)
        self._install_script(host)
        give(host, "recovery.key", self.recovery_key)
        type_in(host, self.pages["backup"].example("--recover", {"10.0.0.1": host.address}))
        self._check("recovered")

    def _new_hosts(self, count):
        def prepare(machine):
            machine.sh(f"hostname {machine.name}; hostname >/etc/hostname")
            # Without the lists of the distribution's packages, apt starts sooner.
            machine.sh("rm -rf /var/lib/apt/lists/*")
            # As on Ubuntu, apt then restarts the services whose program it has replaced.
            machine.write("/etc/needrestart/conf.d/auto.conf", "$nrconf{restart} = 'a';\n")
            machine.write(AUTHORITY_ROOT, self.authority.cert.read_text())
            add_operator(machine)
            django_shop.install(machine)

        machines = self.boot(count, "debian-13")
        parallel(prepare, machines)
        return machines

    def _install_agent(self, host):
        download(host, 1)
        type_in(host, self.pages["getting-started"].example("apt install"))

    def _install_script(self, host):
        host.write("/usr/local/bin/update-shop", self.pages["deploy"].example("git fetch"))
        host.sh("chmod 755 /usr/local/bin/update-shop")

    def _writer_last(self):
        writer = wait_writer(self.hosts, "shop")
        return sorted(self.hosts, key=lambda host: host is writer)

    def _restart(self, command):
        for host in self._writer_last():
            type_in(host, command)
        self._wait_well()

    def _wait_backed_up(self):
        """Returns a time whose restore has all writes so far, and none of the later ones."""

        def passed(moment):
            until = report(self.hosts[0], "backup list")["restorable"][-1]["until"]
            seconds = int(datetime.fromisoformat(until).timestamp())
            return seconds > moment and seconds

        # A restore takes the last moment that was recorded before its time.
        moment = wait(passed, time.time() + 1) + 1
        wait(passed, moment)
        return datetime.fromtimestamp(moment, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

    def _wait_well(self):
        def well():
            for host in self.hosts:
                assert problems(host) == [], json.dumps(problems(host), indent=1)
                standbys = report(host, "database writer")["failover"]["standbys"]
                assert len(standbys) == len(self.hosts) - 1

        wait(well)

    def _check(self, step):
        """Orders through every node. Each must then show all orders, and have code and files."""
        self._wait_well()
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


@pytest.mark.alone
@pytest.mark.engines("postgres")
@pytest.mark.usefixtures("engine")
def test_a_team_follows_the_manual(boot, bucket, authority):
    team = Team(boot, bucket, authority)
    for name, reasons in NOT_RUN.items():
        for words in reasons:
            team.pages[name].example(words)

    team.set_up()
    team.deploy()
    team.back_up()
    team.roll_back()
    team.add_https()
    team.replace_host()
    team.upgrade()
    team.check_https()
    team.recover()

    unused = {page.path: page.unused for page in team.pages.values() if page.unused}
    assert not unused, "run these examples, or add them to NOT_RUN"
