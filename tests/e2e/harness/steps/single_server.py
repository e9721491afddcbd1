"""A machine that runs sample-server and its database, before and after `init --detect`."""

from apps.applications import (
    DATABASE_PASSWORD,
    PASSWORD,
    USER,
    Client,
    install_unit,
    start_postgres,
)
from harness.steps.systemd import (
    PROXY,
    SESSION_KEY,
    SHOP,
    drop_in,
    init,
    install_agent,
    set_up,
    wait_well,
)
from harness.support import wait

SERVERS = ("postgres", "mariadb")


def start_shop(machine, engine, install=True):
    """Runs sample-server, with secrets in its command line and environment.

    Returns the units that it needs. With `install`, the machine also gets the agent's package.
    """
    account = f"shop:{DATABASE_PASSWORD}@127.0.0.1"
    servers = []
    url = "sqlite:/home/shop/shop.db"
    if engine == "postgres":
        start_postgres(machine)
        machine.sh(f"""runuser -u postgres -- psql \
            -c "CREATE ROLE shop LOGIN PASSWORD '{DATABASE_PASSWORD}'" \
            -c 'CREATE DATABASE shop OWNER shop'""")
        version = machine.sh("ls /etc/postgresql | sort -V | tail -n 1").strip()
        url = f"postgres://{account}:5432/shop"
        servers = [f"postgresql@{version}-main"]
    elif engine == "mariadb":
        machine.sh(f"""systemctl enable --now mariadb
            mariadb -e "CREATE DATABASE shop;
                GRANT ALL ON shop.* TO shop@'127.0.0.1' IDENTIFIED BY '{DATABASE_PASSWORD}'" """)
        url = f"mysql://{account}:3306/shop"
        servers = ["mariadb"]
    machine.sh("useradd --create-home shop")
    command = f"/opt/sample-server --port={SHOP} --database={url}"
    install_unit(machine, "shop", command, "/home/shop")
    drop_in(machine, "shop", f"Environment=SESSION_KEY={SESSION_KEY} DATABASE_URL={url}")
    machine.sh("systemctl start shop")
    wait(Client(machine, SHOP).send, "GET", "/health")
    account_request(machine, SHOP, "register", USER)
    if install:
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

    def __init__(self, machine, engine, install=True):
        self.machine = machine
        self.units = start_shop(machine, engine, install)
        self.init = init(machine, SHOP)
        self.before = self.state()

    def state(self):
        units = " ".join([*self.units, "postgresql", "mariadb.socket", "basic-agent"])
        show = f"systemctl show -p Id,LoadState,ActiveState,UnitFileState,DropInPaths {units}"
        return self.machine.sh(f"{show}; find /etc/basic-agent -mindepth 1", code=None)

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
