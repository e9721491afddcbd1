"""Backups with Debian 13's database servers, which are newer than those of most tests."""

import pytest

from harness.nodes import AGENT
from harness.steps.single_server import SERVERS, Server, assert_serves
from harness.steps.systemd import PROXY
from harness.support import SCRIPTS

CLIENTS = {
    "postgres": "cd /; runuser -u postgres -- psql -XAt {} -c",
    "mariadb": "mariadb -N {} -e",
}


@pytest.fixture
def mounts():
    return {"/mnt/deploy": SCRIPTS / "deploy", "/usr/bin/basic-agent": AGENT}


@pytest.mark.parametrize("server", SERVERS)
def test_each_database_returns_under_its_own_name(boot, server):
    [machine] = boot(1, "debian-13")

    def sql(database, statement, **options):
        return machine.sh(f"{CLIENTS[server].format(database)} '{statement}'", **options)

    Server(machine, server).assert_init_succeeds()
    for balance, database in enumerate(["changed", "dropped"]):
        sql("shop", f"CREATE DATABASE {database}")
        sql(database, f"CREATE TABLE ledger AS SELECT {balance} AS balance")
    machine.sh("basic-agent backup --output /root/all.backup")
    sql("changed", "DELETE FROM ledger")
    sql("shop", "DROP DATABASE dropped")

    machine.sh("basic-agent restore /root/all.backup --as-new --delete-newer")
    assert [sql(name, "SELECT * FROM ledger") for name in ("changed", "dropped")] == ["0\n", "1\n"]
    sql("shop", "SELECT * FROM ledger", code=1)
    assert_serves(machine, PROXY, "joe")
