"""`init --detect` and `join --detect` under a real systemd. Run by `scripts/soak detect`, as root.

APPLICATIONS names the directory into which that script downloads the applications.
"""

import os

import pytest

from apps.applications import APPLICATIONS, DOWNLOADS, USER, Client, install_unit, picture
from harness.nodes import AGENT
from harness.steps.single_server import SERVERS, Server, account_request, assert_serves, start_shop
from harness.steps.systemd import (
    PROXY,
    SHOP,
    assert_no_secret,
    detect,
    drop_in,
    init,
    install_agent,
    is_active,
    kill,
    set_up,
    wait_well,
    wait_writer,
)
from harness.support import SCRIPTS, parallel, wait


@pytest.fixture
def mounts():
    return {
        DOWNLOADS: os.environ["APPLICATIONS"],
        "/mnt/deploy": SCRIPTS / "deploy",
        "/usr/bin/basic-agent": AGENT,
    }


def form_cluster(machines, port, flags=""):
    first, *others = machines
    token = set_up(first, init(first, port, flags))
    for machine in others:
        set_up(machine, detect(machine, "join", flags, token=token))
        # `status` warns until an operator deletes a server's replaced data.
        machine.sh("rm -rf /var/lib/postgresql/*/main.saved-* /var/lib/mysql.saved-*")
    wait_well(machines)


class Records:
    """What a user has stored in an application."""

    def __init__(self, app):
        self.app, self.stored = app, {}

    def visit(self, machine, port=PROXY, checked_max=None):
        """Logs in, adds a record with an upload, and finds all records, or so many newest ones."""
        client = wait(self.log_in, machine, port)
        record = f"walrus{len(self.stored)}", picture()
        key = self.app.publish(client, *record)
        assert key not in self.stored
        self.stored[key] = record
        for key, record in [*reversed(self.stored.items())][:checked_max]:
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
    form_cluster(machines, app.port)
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
    wait(machine.sh, "test ! -e /var/lib/basic-agent.journal")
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
