"""The server's clients other than one local app: other hosts, the socket, and every node's pool."""

import os
import re
import signal
from contextlib import ExitStack, closing

import psycopg
import pymysql
import pytest

from harness.engines import ERRORS, SERVERS
from harness.nodes import ITEMS
from harness.support import wait

pytestmark = pytest.mark.engines(*SERVERS)

RULES = """local all bound peer
host all postgres 127.0.0.1/32 trust
host all shop 10.0.0.3/32 scram-sha-256
host all bound 10.0.0.0/24 trust
"""
POSTGRES_ACCOUNTS = ["CREATE USER shop PASSWORD 'secret' CONNECTION LIMIT 9", "CREATE USER bound"]
MYSQL_ACCOUNTS = [
    "CREATE USER IF NOT EXISTS root@'127.0.0.1'",
    "GRANT ALL ON *.* TO root@'127.0.0.1' WITH GRANT OPTION",
    "CREATE USER shop IDENTIFIED BY 'secret' WITH MAX_USER_CONNECTIONS 9",
    "CREATE USER bound@localhost IDENTIFIED BY 'secret', bound@'10.0.0.%'",
]


def log_in(client, host, user, password=""):
    """Connects from the network of `client` to the outer address of `host`."""
    login = {"host": host.address, "port": host.db.port, "user": user, "password": password}
    with client.network:
        if host.db.engine == "postgres":
            connection = psycopg.connect(**login, dbname="app")
        else:
            connection = pymysql.connect(**login)
    with closing(connection):
        connection.cursor().execute("SELECT 1")


@pytest.mark.ci_engine("postgres")
def test_other_hosts_keep_their_logins_and_gain_none(managed, engine, directory):
    writer, standby, client = managed
    is_postgres = engine == "postgres"
    rules = directory / "rules.hba"
    rules.write_text(RULES)
    rules.chmod(0o644)
    writer.store.create(*ITEMS, *(POSTGRES_ACCOUNTS if is_postgres else MYSQL_ACCOUNTS))
    for host, address in ((writer, "0.0.0.0"), (standby, standby.address)):
        settings = host.settings["database"]
        settings["command"] += [f"--hba-file={rules}" if is_postgres else "--skip-name-resolve"]
        settings["command"] += ["--max-connections=20"]
        settings["listen"] = [f"{address}:{host.db.port}"]
        settings["socket"] = str(host.db.directory / "relay.sock")
    managed.start(nodes=2)

    for host in (writer, standby):
        log_in(client, host, "shop", "secret")
        for user in (host.db.admin, "bound", "shop"):
            with pytest.raises(ERRORS, match="(?i)denied|pg_hba|password"):
                log_in(client, host, user)
    writer.wait_problem("[database] socket", "bound")
    writer.wait_problem("other host", ": 4" if is_postgres else "bound@10.0.0.%")
    writer.wait_problem("limits of connections", "shop")

    # Each node's app has as many connections as its own server allowed.
    with ExitStack() as stack:
        for host in (writer, standby) * 20:
            assert stack.enter_context(host.db.session())("SELECT 1") == [(1,)]

    if is_postgres:
        with pytest.raises(ERRORS, match="pg_hba"):
            log_in(writer, standby, "shop", "secret")
        rules.write_text(RULES + "host all shop 10.0.0.1/32 scram-sha-256\n")
        writer.db.sql("SELECT pg_reload_conf()")
        wait(log_in, writer, standby, "shop", "secret")
    else:
        writer.db.sql("CREATE USER local@'127.%'")
        with pytest.raises(ERRORS, match="other hosts are refused"):
            log_in(client, standby, "local")


def test_a_new_server_gets_no_administrator_without_a_password(managed, engine):
    host = managed[0]
    host.settings["peer"]["seeds"] = []
    host.start()
    host.wait_problem("would have no password", "password_file")
    assert not host.store.data_dir.exists()
    host.stop()

    password = managed.directory / "password"
    password.touch(0o600)
    password.write_text("secret\n")
    # A path in the test's own directory is too long for a socket.
    socket = managed.directory.parent / f"run/.s.PGSQL.{host.db.port}"
    host.start(password_file=str(password), socket=str(socket), peer_authentication=True)
    assert wait(host.store.shell, "SELECT 7") == "7\n"
    with pytest.raises(ERRORS, match="(?i)denied|password"):
        host.db.sql("SELECT 7")
    if engine == "postgres":
        psql = ["psql", "-XAtw", f"-h{socket.parent}", f"-p{host.db.port}", "-Upostgres"]
        assert host.run("setpriv", "--reuid=postgres", *psql, "-cSELECT 7") == "7\n"
        refusal = host.run("setpriv", "--reuid=nobody", *psql, "-cSELECT 7", code=2)
        assert "Peer authentication failed" in refusal


def test_an_administrator_without_a_password_is_reported_until_it_has_one(managed, engine):
    """The steps are those of the upgrade notes."""
    managed.start(*ITEMS, nodes=2)
    hosts = managed[:2]
    hosts[0].wait_problem("without a password as", hosts[0].db.admin)
    assert "hint: the server trusts 127.0.0.1" in hosts[0].cli("status", code=None)

    password = managed.directory / "password"
    password.touch(0o600)
    for host in reversed(hosts):
        host.stop()
        host.start(password_file=str(password))
        managed.wait_redundant(hosts)
    writer, standby = managed.roles()
    if engine == "postgres":
        writer.db.sql("ALTER ROLE postgres PASSWORD 'secret'")
        password.write_text("secret\n")
        for host in (standby, writer):
            rules = host.store.data_dir / "pg_hba.conf"
            rules.write_text(rules.read_text().replace("trust", "scram-sha-256"))
            pid = (host.store.data_dir / "postmaster.pid").read_text().split()[0]
            os.kill(int(pid), signal.SIGHUP)
    else:
        open_accounts = "SELECT CONCAT(QUOTE(user), '@', QUOTE(host)) FROM mysql.user"
        accounts = writer.db.column(f"{open_accounts} WHERE user IN ('root', '')")
        changes = ", ".join(f"{account} IDENTIFIED BY 'secret'" for account in accounts)
        writer.db.sql(f"ALTER USER {changes}")
        password.write_text("secret\n")

    managed.hand_over(standby)
    assert wait(standby.store.shell, "SELECT count(*) FROM items") == "2\n"

    def refusal(host):
        try:
            host.db.sql("SELECT 7")
        except ERRORS as error:
            return str(error).lower()
        return ""

    # PostgreSQL gets the new rules once the agent has noticed the reload.
    for host in (writer, standby):
        wait(lambda host=host: re.search("denied|password", refusal(host)) is not None)
        wait(lambda host=host: "without a password" not in str(host.replica()["problems"]))


@pytest.mark.engines("postgres")
def test_a_login_that_only_the_agents_port_opens_is_reported(managed):
    host = managed[0]
    host.settings["database"]["command"].append("--listen-addresses=")
    managed.start(*ITEMS, nodes=1)
    host.wait_problem("without a password as: postgres", "trust")


@pytest.mark.engines("postgres")
@pytest.mark.soak
def test_the_clients_of_a_standby_share_connections_and_a_stalled_one_delays_no_other(managed):
    managed.start(*ITEMS, nodes=2)
    writer, standby, _ = managed

    def to_writer():
        return len(
            standby.run("ss", "-Htn", "state", "established", "dst", writer.address).splitlines()
        )

    before, threads = to_writer(), os.cpu_count()
    with ExitStack() as stack:
        stalled = stack.enter_context(closing(standby.db.connect()))
        rows = stalled.cursor().stream(
            "SELECT n, repeat('x', 10000) FROM generate_series(1, 5000) n"
        )
        assert next(rows)[0] == 1
        blocked = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'ClientWrite'"
        wait(lambda: writer.db.column(blocked) == [1])
        for _ in range(20):
            assert stack.enter_context(standby.db.session())("SELECT 1") == [(1,)]
        # Calls between the agents come and go.
        wait(lambda: to_writer() <= before + min(threads, 21))
        assert [n for n, _ in rows] == list(range(2, 5001))
