"""The Debian package under a real systemd. `scripts/soak service` runs this, as root."""

import http.client
import itertools
import json
import time
from contextlib import closing, suppress

import pytest

from harness.support import TIMEOUT, parallel, repeating, wait

INSTALL = "apt-get install -y /opt/basic-agent.deb"
DROP_INS = "/etc/systemd/system/basic-agent.service.d"
SHOW_SECRET = "cat /var/lib/basic-agent/basic-agent-data/peer.secret"
FLOATING = "10.0.0.100"
KEEPALIVED = f"""$INTERFACE=eth0
$ADDRESS={FLOATING}/24
$ROUTER_ID=94
include /usr/share/basic-agent/keepalived.conf
"""
# Below /home, and with characters that unit files treat specially.
HOME = "/home/shop/100% live"
SQLITE = f"sqlite:{HOME}/shop.db"
SERVERS = {
    "postgres": {
        "url": "postgres://agent:secret@127.0.0.1:5432/app",
        "unit": "postgresql@$(ls /etc/postgresql)-main",
        "data": "$(echo /var/lib/postgresql/*/main)",
        "create": """runuser -u postgres -- psql -c 'CREATE DATABASE app' \
            -c "CREATE ROLE agent SUPERUSER LOGIN PASSWORD 'secret'" """,
    },
    "mariadb": {
        "url": "mysql://agent:secret@127.0.0.1:3306/app",
        "unit": "mariadb",
        "data": "/var/lib/mysql",
        "create": """mariadb -e "CREATE DATABASE app; GRANT ALL ON *.* TO agent@'127.0.0.1'
            IDENTIFIED BY 'secret' WITH GRANT OPTION" """,
    },
}


@pytest.fixture
def mounts(deb):
    return {"/opt/basic-agent.deb": deb}


@pytest.fixture
def account(switch):
    """Registers or logs in from a host outside the cluster, and returns the status."""

    @switch.attach("client", 200)
    def account(address, action, name, timeout=TIMEOUT):
        user = {"username": name, "email": f"{name}@example.org", "password": "secret"}
        with closing(http.client.HTTPConnection(address, timeout=timeout)) as connection:
            headers = {"Content-Type": "application/json"}
            connection.request("POST", f"/api/v1/auth/{action}", json.dumps(user), headers)
            return connection.getresponse().status

    return account


def start_app(machine, url):
    """Runs sample-server under its own unit and user."""
    machine.sh(f"""useradd --create-home shop
        install -d -m 700 -o shop -g shop '{HOME}'
        systemd-run --unit=shop --uid=shop -p Restart=always -p StartLimitIntervalSec=0 \
            /opt/sample-server --port=8080 --database='{url}'""")


def register_locally(machine, name):
    user = json.dumps({"username": name, "email": f"{name}@example.org", "password": "secret"})
    wait(machine.sh, f"curl -f --json '{user}' 127.0.0.1:8080/api/v1/auth/register")


def set_up(machines, flags):
    """Installs the package, and makes the machines a cluster around the first one's data."""
    parallel(lambda machine: machine.sh(INSTALL), machines)
    command = "basic-agent init"
    for machine in machines:
        own = f"--id {machine.name} --advertise {machine.address}:9400 --proxy-listen 0.0.0.0:80"
        output = machine.sh(f"{command} --service {own} {flags}")
        if machine is machines[0]:
            command = f"echo {output.strip()} | basic-agent join -"


def database(machine):
    return json.loads(machine.sh("basic-agent database status --json"))


def wait_redundant(machines):
    wait(lambda: all(len(database(each)["failover"]["standbys"]) == 2 for each in machines))


@pytest.fixture
def shop(boot):
    """A server with a user and an upload, and two more hosts, as one cluster."""
    machines = first, *_ = boot(3)
    for machine in machines:
        start_app(machine, SQLITE)
    register_locally(first, "ann")
    first.sh(f"cd '{HOME}'; runuser -u shop -- sh -c 'mkdir uploads; echo cat >uploads/ann.png'")
    set_up(machines, f"--database '{SQLITE}' --topology per-node --directory '{HOME}/uploads'")
    wait_redundant(machines)
    return machines


def test_one_server_becomes_three_nodes_without_editing_a_file(shop, account):
    for machine in shop:
        assert account(machine.address, "login", "ann") == 200
        assert account(machine.address, "register", machine.name) == 200
        assert machine.sh(f"cat '{HOME}/uploads/ann.png'") == "cat\n"
        assert machine.sh("systemctl is-enabled basic-agent") == "enabled\n"
        wait(lambda machine=machine: "all is well" in machine.sh("basic-agent status"))
        assert "/etc/basic-agent/basic-agent.toml" in machine.sh("basic-agent doctor")
        assert machine.sh(f"find '{HOME}' ! -user shop") == ""
        machine.sh("runuser -u shop -- test -w /etc/basic-agent/basic-agent.toml", code=1)
    # After a reboot, the agent may open the database before the app.
    last = shop[-1]
    last.sh("systemctl stop basic-agent shop; systemctl start basic-agent")
    last.sh(f"systemd-run --uid=shop /opt/sample-server --port=8080 --database='{SQLITE}'")
    register_locally(last, "bob")
    wait(lambda: account(shop[0].address, "login", "bob") == 200)


@pytest.mark.parametrize("fault", ["host", "agent"])
def test_the_floating_address_follows_a_ready_node(shop, account, fault):
    def holders():
        running = (machine for machine in shop if machine.container.running)
        return [machine for machine in running if FLOATING in machine.sh("ip address")]

    def register():
        with suppress(OSError, http.client.HTTPException):
            name = f"user{next(numbers)}"
            if account(FLOATING, "register", name, timeout=1) == 200:
                acknowledged[name] = time.monotonic()
                return True
        return False

    for machine in shop:
        machine.write("/etc/keepalived/keepalived.conf", KEEPALIVED)
        machine.sh("systemctl start keepalived")
    wait(lambda: len(holders()) == 1 and account(FLOATING, "login", "ann", timeout=1) == 200)
    # The worst case: the address and the writer fail together.
    [holder], numbers, acknowledged = holders(), itertools.count(), {}
    holder.sh(f"basic-agent database writer {holder.name}")
    wait_redundant(shop)
    with repeating(register):
        assert holders() == [holder]
        holder.destroy() if fault == "host" else holder.sh("systemctl stop basic-agent")
    assert len(holders()) == 1 and holders() != [holder]
    gap = max(after - before for before, after in itertools.pairwise(acknowledged.values()))
    print(f"floating address: losing its {fault} interrupted writes for {gap:.1f} s")
    assert {account(FLOATING, "login", name) for name in acknowledged} == {200}


@pytest.mark.engines(*SERVERS)
def test_the_primary_topology_takes_over_the_systems_server(boot, account, engine):
    machines, server = boot(3), SERVERS[engine]
    first, second, third = machines
    parallel(lambda machine: machine.sh(f"systemctl start {server['unit']}"), machines)
    first.sh(server["create"])
    for machine in machines:
        start_app(machine, server["url"])
        machine.sh("install -d -o shop -g shop /srv/uploads")
    register_locally(first, "ann")
    first.sh("runuser -u shop touch /srv/uploads/ann.png")
    flags = f"--topology primary --database {server['url']} --database-dir {server['data']}"
    flags += " --directory /srv/uploads"
    first.sh(INSTALL)
    assert "another database server" in first.sh(f"basic-agent init --service {flags}", code=1)
    parallel(lambda machine: machine.sh(f"systemctl mask --now {server['unit']}"), machines)
    set_up(machines, flags)
    wait_redundant(machines)
    wait(lambda: account(third.address, "register", "bob") == 200)
    assert third.sh("stat -c %U /srv/uploads /srv/uploads/ann.png") == "shop\nshop\n"
    second.sh("systemctl restart basic-agent")
    wait_redundant(machines)
    first.destroy()
    for name in ("ann", "bob"):
        wait(lambda name=name: account(second.address, "login", name) == 200)


def test_the_unit_alone_takes_the_manuals_drop_ins(boot):
    [machine] = boot(1)
    machine.sh(INSTALL)
    for flags, cause in [
        ("--database sqlite:/tmp/shop.db --topology per-node", "private /tmp"),
        ("--database none --directory /srv/missing/uploads", "/srv/missing/uploads"),
        ("--database none --directory /srv/uploads", "would belong to root"),
    ]:
        assert cause in machine.sh(f"basic-agent init --service {flags}", code=1)
    assert "root" in machine.sh("runuser -u nobody -- basic-agent init --service", code=1)
    assert machine.sh("find /etc/basic-agent /var/lib/basic-agent -mindepth 1") == ""

    init = "basic-agent init --service --app http://127.0.0.1:80 --database none"
    machine.sh(f"systemctl start nginx; {init}")
    secret = machine.sh(SHOW_SECRET)
    machine.sh(f"{init} --app-health / --force")
    assert machine.sh(SHOW_SECRET) == secret
    assert machine.sh("systemctl show -P User basic-agent") == "basic-agent\n"
    machine.sh("install -d -o basic-agent /home/notes")
    machine.write(f"{DROP_INS}/override.conf", "[Service]\nReadWritePaths=/home/notes\n")
    machine.sh("""cd /etc/basic-agent
        cat >>basic-agent.toml <<END
[files."web/note.txt"]
path = "/home/notes/note.txt"
[files."web/site.conf"]
path = "/etc/nginx/conf.d/site.conf"
check = ["nginx", "-t"]
signal = "HUP"
pid_file = "/run/nginx.pid"
END
        systemctl daemon-reload; systemctl restart basic-agent
        echo hello >/srv/note; basic-agent config set web/note.txt /srv/note""")
    assert machine.sh("cat /home/notes/note.txt") == "hello\n"

    machine.write("/srv/site", "server { listen 81; return 200 delivered; }")
    machine.sh(f"""install -m 644 -t {DROP_INS} /usr/share/basic-agent/nginx.conf
        systemctl daemon-reload; systemctl restart basic-agent nginx
        basic-agent config set web/site.conf /srv/site""")
    assert wait(machine.sh, "curl -f 127.0.0.1:81") == "delivered"
