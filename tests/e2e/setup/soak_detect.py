"""`init --detect` and `join --detect` under a real systemd. Run by `scripts/soak detect`, as root.

APPLICATIONS names the directory into which that script downloads the applications.
"""

import json
import os

import pytest

from apps.applications import (
    APPLICATIONS,
    DATABASE_PASSWORD,
    DOWNLOADS,
    PASSWORD,
    USER,
    Client,
    install_unit,
    picture,
    start_postgres,
)
from harness.nodes import AGENT
from harness.support import SCRIPTS, parallel, wait

PROXY, SHOP = 9402, 8080
SESSION_KEY = "troubadour-3"
SECRETS = (PASSWORD, DATABASE_PASSWORD, SESSION_KEY)
SERVERS = ("postgres", "mariadb")


@pytest.fixture
def mounts():
    return {
        DOWNLOADS: os.environ["APPLICATIONS"],
        "/mnt/deploy": SCRIPTS / "deploy",
        "/usr/bin/basic-agent": AGENT,
    }


def install_agent(machine):
    """Does what the Debian package does, without packing the binary. soak_service.py tests that."""
    machine.sh("""cd /mnt/deploy
        install -m 644 -t /usr/lib/systemd/system basic-agent.service
        install -D -m 644 -t /usr/share/basic-agent *.conf
        sh debian/postinst configure""")


def drop_in(machine, unit, *settings):
    path = f"/etc/systemd/system/{unit}.service.d/test.conf"
    machine.write(path, "\n".join(["[Service]", *settings, ""]))
    machine.sh("systemctl daemon-reload")


def detect(machine, command, flags=""):
    own = f"--id {machine.name} --advertise {machine.address}:9400"
    return f"basic-agent {command} --detect --yes --service {own} {flags}"


def init(machine, port, flags=""):
    app = f"--app http://127.0.0.1:{port} --proxy-listen 0.0.0.0:{PROXY}"
    return detect(machine, "init", f"{app} {flags}")


def assert_no_secret(text):
    assert not [secret for secret in SECRETS if secret in text], text


def set_up(machine, command):
    """Runs `init` or `join`, and returns its standard output."""
    output = machine.sh(f"{command} 2>/run/said || {{ cat /run/said >&2; exit 1; }}")
    said = machine.sh("cat /run/said")
    print(f"==> {machine.name}\n{said}")
    assert_no_secret(output + said)
    return output.strip()


def form_cluster(machines, port, flags=""):
    first, *others = machines
    token = set_up(first, init(first, port, flags))
    for machine in others:
        set_up(machine, detect(machine, f"join {token}", flags))
        # `status` warns until an operator deletes a server's replaced data.
        machine.sh("rm -rf /var/lib/postgresql/*/main.saved-* /var/lib/mysql.saved-*")
    wait_well(machines)


def report(machine, command):
    return json.loads(machine.sh(f"basic-agent {command} --json"))


def wait_well(machines):
    """Waits until no node has a finding, and all but the writer can take over."""

    def well():
        for machine in machines:
            findings = report(machine, "status")["findings"]
            assert findings == [], findings
            standbys = report(machine, "database writer")["failover"]["standbys"]
            assert len(standbys) == len(machines) - 1

    wait(well)


def is_active(machine, unit):
    return machine.sh(f"systemctl show -P ActiveState {unit}") == "active\n"


def kill(machine, unit, signal):
    """Signals only the unit's main process."""
    machine.sh(f"systemctl kill --kill-who=main --signal={signal} {unit}")


def wait_writer(machines, unit):
    """Waits until one of the machines is the writer and only that one runs the unit. Returns it."""

    def writer():
        [machine] = [machine for machine in machines if is_active(machine, unit)]
        machine.sh("basic-agent database writer --check")
        return machine

    return wait(writer)


class Records:
    """What a user has stored in an application."""

    def __init__(self, app):
        self.app, self.stored = app, {}

    def visit(self, machine, port=PROXY):
        """Logs in, adds a record with an upload, and finds all records."""
        client = wait(self.log_in, machine, port)
        record = f"walrus{len(self.stored)}", picture()
        key = self.app.publish(client, *record)
        assert key not in self.stored
        self.stored[key] = record
        for key, record in self.stored.items():
            assert self.app.read(client, key) == record

    def log_in(self, machine, port):
        client = Client(machine, port)
        self.app.log_in(client)
        return client

    def wait_stored(self, machines):
        for key in self.stored:
            self.app.wait_stored(key, machines)


@pytest.mark.parametrize("kind", APPLICATIONS, ids=lambda kind: kind.__name__.lower())
def test_an_application_survives_the_loss_of_its_server(boot, kind):
    app, machines = kind(), boot(3)
    (first, *others), records = machines, Records(app)
    parallel(app.install, machines)
    parallel(app.start, machines if app.runs_everywhere else [first])
    for path in app.settings:
        for machine in others:
            machine.write(path, first.sh(f"cat {path}"))
    app.create_account(Client(first, app.port))
    records.visit(first, app.port)
    records.wait_stored([first])

    parallel(install_agent, machines)
    form_cluster(machines, app.port, app.flags)
    for machine in machines:
        records.visit(machine)
    records.wait_stored(machines)
    wait_well(machines)

    writer = wait_writer(machines, app.unit)
    writer.destroy()
    survivors = [machine for machine in machines if machine is not writer]
    wait_writer(survivors, app.unit)
    for machine in survivors:
        records.visit(machine)


def start_shop(machine, engine):
    """Runs sample-server, with secrets in its command line and environment.

    Returns the units that it needs.
    """
    account, servers = f"shop:{DATABASE_PASSWORD}@127.0.0.1", []
    url = "sqlite:/home/shop/shop.db"
    if engine == "postgres":
        start_postgres(machine)
        machine.sh(f"""runuser -u postgres -- psql \
            -c "CREATE ROLE shop LOGIN PASSWORD '{DATABASE_PASSWORD}'" \
            -c 'CREATE DATABASE shop OWNER shop'""")
        version = machine.sh("ls /etc/postgresql | sort -V | tail -n 1").strip()
        url, servers = f"postgres://{account}:5432/shop", [f"postgresql@{version}-main"]
    elif engine == "mariadb":
        machine.sh(f"""systemctl enable --now mariadb
            mariadb -e "CREATE DATABASE shop;
                GRANT ALL ON shop.* TO shop@'127.0.0.1' IDENTIFIED BY '{DATABASE_PASSWORD}'" """)
        url, servers = f"mysql://{account}:3306/shop", ["mariadb"]
    machine.sh("useradd --create-home shop")
    command = f"/opt/sample-server --port={SHOP} --database={url}"
    install_unit(machine, "shop", command, "/home/shop")
    drop_in(machine, "shop", f"Environment=SESSION_KEY={SESSION_KEY} DATABASE_URL={url}")
    machine.sh("systemctl start shop")
    wait(Client(machine, SHOP).send, "GET", "/health")
    account_request(machine, SHOP, "register", USER)
    install_agent(machine)
    return ["shop", *servers]


def account_request(machine, port, action, name):
    user = {"username": name, "email": f"{name}@example.org", "password": PASSWORD}
    Client(machine, port).send("POST", f"/api/v1/auth/{action}", json=user)


def assert_serves(machine, port, newcomer):
    wait(account_request, machine, port, "login", USER)
    account_request(machine, port, "register", newcomer)


class Server:
    """One machine that runs sample-server, and how it was before any set-up."""

    def __init__(self, machine, engine):
        self.machine, self.units = machine, start_shop(machine, engine)
        self.init = init(machine, SHOP)
        self.before = self.state()

    def state(self):
        units = " ".join([*self.units, "postgresql", "mariadb.socket", "basic-agent"])
        show = f"systemctl show -p Id,LoadState,ActiveState,UnitFileState,DropInPaths {units}"
        return self.machine.sh(f"{show}; find /etc/basic-agent -mindepth 1")

    def block_agent(self, script):
        """Runs a script before each start of the agent, until `unblock_agent`."""
        self.machine.write("/run/block", script)
        drop_in(self.machine, "basic-agent", "ExecStartPre=+/bin/sh /run/block")
        self.before = self.state()

    def unblock_agent(self):
        self.machine.write("/run/block", "")

    def assert_as_before(self):
        assert self.state() == self.before
        assert_serves(self.machine, SHOP, "bob")

    def assert_init_succeeds(self):
        set_up(self.machine, self.init)
        wait_well([self.machine])
        assert_serves(self.machine, PROXY, "eve")


@pytest.fixture
def server(boot, engine):
    return Server(*boot(1), engine)


@pytest.mark.engines(*SERVERS)
@pytest.mark.parametrize("signal", ["INT", "TERM", "KILL"])
@pytest.mark.parametrize("moment", ["database_stops", "agent_starts"])
def test_an_interrupted_init_leaves_the_server_as_it_was(server, moment, signal):
    machine = server.machine
    server.block_agent("touch /run/blocked; while [ -s /run/block ]; do sleep 0.1; done")
    unit = "--unit=setup -p Type=oneshot -p KillMode=process -p StandardOutput=file:/run/said"
    machine.sh(f"systemd-run --no-block {unit} {server.init}")
    if moment == "database_stops":
        wait(lambda: not is_active(machine, server.units[-1]))
    else:
        wait(machine.sh, "test -e /run/blocked")
    kill(machine, "setup", signal)
    wait(machine.sh, "systemctl is-failed setup")
    said = machine.sh("cat /run/said")
    print(said)
    assert_no_secret(said)
    wait(machine.sh, "test ! -e /var/lib/basic-agent.undo")
    server.assert_as_before()
    server.unblock_agent()
    server.assert_init_succeeds()


@pytest.mark.engines(*SERVERS)
def test_a_failed_init_leaves_the_server_as_it_was(server):
    server.block_agent("touch /run/blocked; exit 1")
    assert_no_secret(server.machine.sh(server.init, code=1))
    server.machine.sh("test -e /run/blocked")
    server.assert_as_before()
    server.unblock_agent()
    server.assert_init_succeeds()


@pytest.mark.engines(*SERVERS)
def test_the_distributions_units_cannot_start_a_second_server(server, engine):
    machine, units = server.machine, server.units[1:]
    if engine == "mariadb":
        units.append("mariadb.socket")
        machine.sh("""systemctl stop shop mariadb
            systemctl enable --now mariadb.socket
            systemctl start mariadb shop""")
        wait(account_request, machine, SHOP, "login", USER)
    server.assert_init_succeeds()
    for unit in units:
        assert "masked" in machine.sh(f"systemctl start {unit}", code=1)
        assert not is_active(machine, unit)
    assert_serves(machine, PROXY, "bob")


@pytest.mark.engines(*SERVERS)
def test_an_app_may_require_the_unit_of_its_database(server):
    unit = f"{server.units[-1]}.service"
    drop_in(server.machine, "shop", "[Unit]", f"Requires={unit}", f"After={unit}")
    server.assert_init_succeeds()
    assert not is_active(server.machine, unit)


def test_an_app_that_another_unit_left_in_the_background_is_launched_by_its_command(boot):
    [machine] = boot(1)
    machine.sh("useradd --create-home shop; install -d -o shop /srv/shop")
    app = f"/opt/sample-server --port={SHOP} --database=sqlite:shop.db"
    install_unit(machine, "shop", f"sh -c 'setsid --fork {app}; exec sleep 3600'", "/srv/shop")
    machine.sh("systemctl start shop")
    wait(account_request, machine, SHOP, "register", USER)
    install_agent(machine)
    drop_in(machine, "basic-agent", "ExecStartPre=+test -e /run/allowed")
    machine.sh(init(machine, SHOP), code=1)
    assert_serves(machine, SHOP, "bob")
    machine.sh("touch /run/allowed")
    set_up(machine, init(machine, SHOP))
    assert is_active(machine, "shop")
    assert_serves(machine, PROXY, "eve")


@pytest.mark.engines(*SERVERS)
def test_no_secret_of_the_app_is_printed(server):
    machine = server.machine
    unconfirmed = machine.sh(server.init.replace(" --yes", ""), code=None)
    assert "--yes" in unconfirmed
    assert_no_secret(unconfirmed)
    server.assert_as_before()
    server.assert_init_succeeds()
    for command in ("status", "status --json", "doctor", "doctor --json", "database status"):
        assert_no_secret(machine.sh(f"basic-agent {command} 2>&1"))
    assert_no_secret(machine.sh("journalctl --no-pager --unit basic-agent"))


@pytest.mark.parametrize("signal", ["STOP", "KILL"])
def test_the_unit_stops_without_its_agent_before_a_successor_starts(boot, signal):
    machines = boot(3)
    parallel(lambda machine: start_shop(machine, "sqlite"), machines)
    for machine in machines:
        # All machines have this host's clock.
        note = "+/bin/sh -c 'date +%%s%%N >>/run/{}'".format
        drop_in(machine, "shop", f"ExecStartPre={note('starts')}", f"ExecStopPost={note('stops')}")
        # A restarted agent could keep the role.
        drop_in(machine, "basic-agent", "Restart=no")
    form_cluster(machines, SHOP)
    writer = wait_writer(machines, "shop")
    account_request(writer, PROXY, "register", "bob")
    parallel(lambda machine: machine.sh("rm -f /run/starts /run/stops"), machines)

    kill(writer, "basic-agent", signal)
    successor = wait_writer([machine for machine in machines if machine is not writer], "shop")
    assert int(writer.sh("cat /run/stops")) < int(successor.sh("head -n 1 /run/starts"))
    wait(account_request, successor, PROXY, "login", "bob")
    assert_serves(successor, PROXY, "eve")
    assert not is_active(writer, "shop")
    writer.sh("test ! -e /run/starts")
