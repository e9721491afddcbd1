"""Debian's database servers, as their owners install and tune them."""

from dataclasses import dataclass

from harness.steps.systemd import is_active, report
from harness.support import wait
from mirror import scribe
from mirror.servers import wait_settled


@dataclass(frozen=True)
class Server:
    unit: str
    # The name that an operator types.
    command_unit: str
    commands: str
    url: str
    settings_file: str
    setting: str
    show: str
    ready: str

    def __str__(self):
        return self.unit

    def install(self, host):
        """Returns the flag that names the database."""
        host.sh(self.commands)
        return f"--database {self.url}"


MARIADB = Server(
    unit="mariadb",
    command_unit="mysql",
    commands="""mariadb-install-db --user=mysql --skip-test-db; systemctl enable --now mariadb
        mariadb -e "create database shop;
            grant all on *.* to shop@'127.0.0.1' identified by 'pw' with grant option" """,
    url="mysql://shop:pw@127.0.0.1:3306/shop",
    settings_file="/etc/mysql/mariadb.conf.d/90-shop.cnf",
    setting="[mysqld]\nwait_timeout = 600\nnet_read_timeout = {}\n",
    show="mariadb -NB -h127.0.0.1 -ushop -ppw -e 'select @@global.net_read_timeout'",
    ready="ready for connections",
)
POSTGRES = Server(
    unit="postgresql@17-main",
    command_unit="postgresql",
    commands="""pg_createcluster 17 main -- --no-sync
        systemctl daemon-reload; systemctl enable --now postgresql postgresql@17-main
        runuser -u postgres -- psql -c "create role shop superuser login password 'pw'" \\
            -c 'create database shop owner shop'""",
    url="postgres://shop:pw@127.0.0.1:5432/shop",
    settings_file="/etc/postgresql/17/main/conf.d/shop.conf",
    setting="max_files_per_process = {}\n",
    show="psql -XAt postgres://shop:pw@127.0.0.1:5432/shop -c 'show max_files_per_process'",
    ready="ready to accept",
)


def use_usual_unit(hosts, server):
    """An operator edits the settings, and uses `systemctl` and `journalctl` as before."""
    first, second = both = hosts(2)
    scribe.install(first)
    scribe.cluster(both, server.install(first))
    wait_settled(both)
    for host in both:
        wait(is_active, host, server.unit)
        assert server.ready in host.sh(f"journalctl -u {server.unit}")

    first.write(server.settings_file, server.setting.format(77))
    first.sh(f"systemctl restart {server.command_unit}")
    wait(lambda: report(first, "database status")["writer"] == first.name)
    wait_settled(both)
    assert first.sh(server.show).strip() == "77"
    first.sh(f"basic-agent handover {second.name}")
    assert second.sh(server.show).strip() == "77"
    for host in both:
        wait(is_active, host, server.unit)

    # Settings with which no server starts stop at the standby.
    second.write(server.settings_file, server.setting.format("many\nno-such-setting = 1"))
    said = second.sh("! basic-agent database restart 2>&1")
    assert f"on {first.name} did not restart" in said
    assert second.sh(server.show).strip() == "77"
    second.write(server.settings_file, server.setting.format(78))
    wait_settled(both)

    # Without the agent, nothing starts a server on the cluster's data.
    first.sh("systemctl stop basic-agent")
    assert not is_active(first, server.unit)
    assert "masked" in first.sh(f"! systemctl start {server.unit} 2>&1")
    first.sh("systemctl start basic-agent")
    wait_settled(both)
    first.sh("basic-agent uninstall --yes")
    second.sh("basic-agent uninstall --yes")
    assert "system.control" not in second.sh(f"systemctl cat {server.unit}")
    assert second.sh(server.show).strip() == "78"
