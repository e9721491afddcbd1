"""Database servers as the systems install them, each with an app that uses it.

Nothing here knows about the agent.
"""

import os
from dataclasses import dataclass
from pathlib import Path

from apps.applications import DATABASE_PASSWORD, USER, Client, install_unit
from harness.machines import OWN_SYSTEM
from harness.steps.single_server import account_request
from harness.steps.systemd import SHOP, drop_in
from harness.support import wait

SMALL_MYSQL = "innodb_redo_log_capacity = 8M\nperformance_schema_max_table_instances = 200\n"
# The server takes a client of its socket for `localhost`.
CREATE_IN_MYSQL = f"""CREATE DATABASE shop;
    CREATE USER shop@localhost IDENTIFIED BY '{DATABASE_PASSWORD}';
    GRANT ALL ON shop.* TO shop@localhost;
    CREATE USER shop@'127.0.0.1' IDENTIFIED BY '{DATABASE_PASSWORD}';
    GRANT ALL ON shop.* TO shop@'127.0.0.1'"""
TARBALL_UNIT = """[Service]
User=mysql
ExecStart=/usr/local/mysql/bin/mysqld --defaults-file=/etc/my.cnf

[Install]
WantedBy=multi-user.target
"""


@dataclass
class Postgres:
    """The system's own package."""

    system: str
    url = f"postgres://shop:{DATABASE_PASSWORD}@127.0.0.1:5432/shop"
    packages = "postgresql-1?"
    # Files that the server's own settings name, and that it must go on writing.
    logs = ()

    def mounts(self):
        return {}

    def install(self, host):
        host.sh(f"""pg_createcluster $(ls /usr/lib/postgresql | sort -V | tail -n 1) main
            systemctl daemon-reload
            systemctl enable --now postgresql
            until pg_isready --quiet; do sleep 0.1; done
            runuser -u postgres -- psql -c "CREATE ROLE shop LOGIN PASSWORD '{DATABASE_PASSWORD}'" \
                -c 'CREATE DATABASE shop OWNER shop'""")

    def users(self, host):
        """The app's users, as its account reads them through the server's usual address."""
        query = f"psql -XAt {self.url} -c 'SELECT username FROM users'"
        return set(host.sh(f"runuser -u shop -- {query}").split())


@dataclass
class Mariadb:
    """The system's own package."""

    system: str
    url = f"mysql://shop:{DATABASE_PASSWORD}@127.0.0.1:3306/shop"
    packages = "mariadb-server"
    logs = ()
    client = "mariadb"
    socket = "/run/mysqld/mysqld.sock"

    def mounts(self):
        return {}

    def install(self, host):
        host.write("/etc/mysql/conf.d/small.cnf", "[mysqld]\ninnodb_log_file_size = 16M\n")
        host.sh(f"""mariadb-install-db --user=mysql --skip-test-db
            systemctl enable --now mariadb
            mariadb -e "{CREATE_IN_MYSQL}" """)

    def users(self, host):
        login = f"--no-defaults --socket={self.socket} -ushop -p{DATABASE_PASSWORD}"
        query = f"{self.client} {login} -Ne 'SELECT username FROM users' shop"
        return set(host.sh(f"runuser -u shop -- {query}").split())


class PackagedMysql(Mariadb):
    """Debian's package, with its unit, its scripts and its AppArmor profile."""

    packages = "mysql-server"
    client = "mysql"

    def install(self, host):
        host.write("/etc/mysql/conf.d/small.cnf", f"[mysqld]\n{SMALL_MYSQL}")
        zone = "[Service]\nEnvironment=TZ=CST-8\n"
        host.write("/etc/systemd/system/mysql.service.d/override.conf", zone)
        host.sh("systemctl daemon-reload")
        # On an empty directory, the package's script creates the server.
        host.sh(f"""DEBIAN_FRONTEND=noninteractive dpkg-reconfigure mysql-server
            systemctl enable --now mysql
            mysql -e "{CREATE_IN_MYSQL}" """)


class UnpackedMysql(Mariadb):
    """A MySQL of conda-forge in /usr/local/mysql. The variable names the path of its server."""

    packages = None
    client = "/usr/local/mysql/bin/mysql"

    def __init__(self, variable, socket, log):
        super().__init__(OWN_SYSTEM)
        self.variable = variable
        self.socket = socket
        self.logs = (log,)

    def mounts(self):
        return {"/usr/local/mysql": Path(os.environ[self.variable]).parent.parent}

    def install(self, host):
        [log] = self.logs
        places = f"datadir = /var/lib/mysql\nsocket = {self.socket}\nlog-error = {log}\n"
        others = "tmpdir = /var/tmp/mysql\nbind-address = 127.0.0.1\nmysqlx = OFF\n"
        host.write("/etc/my.cnf", f"[mysqld]\n{places}{others}{SMALL_MYSQL}")
        host.write("/usr/lib/systemd/system/mysqld-local.service", TARBALL_UNIT)
        host.sh(f"""rm -rf /etc/mysql /etc/init.d/mariadb
            rm -rf /usr/lib/systemd/system/mariadb* /usr/lib/systemd/system/mysql.*
            rm -f /usr/lib/systemd/system/mysqld.service
            install -d -o mysql -g mysql /var/tmp/mysql $(dirname {log} | grep -v '^/var/log$')
            install -o mysql -g mysql -m 640 /dev/null {log}
            /usr/local/mysql/bin/mysqld --defaults-file=/etc/my.cnf --user=mysql \
                --initialize-insecure
            chmod 755 /var/lib/mysql
            systemctl daemon-reload
            systemctl enable --now mysqld-local""")
        as_root = f"{self.client} --no-defaults --socket={self.socket} -uroot"
        wait(host.sh, f"{as_root} -e 'DO 1'")
        host.sh(f'{as_root} -e "{CREATE_IN_MYSQL}"')


LAYOUTS = {
    "debian-12-postgres": Postgres(OWN_SYSTEM),
    "debian-12-mariadb": Mariadb(OWN_SYSTEM),
    # MySQL's own default for the socket, as in a tarball or the BaoTa panel.
    "debian-12-mysql-8.0": UnpackedMysql("MYSQLD_8_0", "/tmp/mysql.sock", "/home/mysql/error.log"),
    # The places of the RPM packages.
    "debian-12-mysql-8.4": UnpackedMysql(
        "MYSQLD", "/var/lib/mysql/mysql.sock", "/var/log/mysqld.log"
    ),
    "debian-13-postgres": Postgres("debian-13"),
    "debian-13-mariadb": Mariadb("debian-13"),
    "debian-13-mysql-9": PackagedMysql("debian-13-mysql"),
}


def install_shop(host, layout):
    """Installs the server and sample-server. Only `start_shop` runs the app."""
    layout.install(host)
    host.sh("useradd --create-home shop")
    command = f"/opt/sample-server --port={SHOP} --database={layout.url}"
    install_unit(host, "shop", command, "/home/shop")
    drop_in(host, "shop", f"Environment=DATABASE_URL={layout.url}")


def start_shop(host):
    host.sh("systemctl start shop")
    wait(Client(host, SHOP).send, "GET", "/health")
    account_request(host, SHOP, "register", USER)
