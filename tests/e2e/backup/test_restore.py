"""What a restore of the primary topology keeps, and what `status` says about the data's safety."""

import re
import time
from contextlib import closing
from itertools import count

import pytest

from harness.engines import ERRORS, SERVERS, dump
from harness.nodes import ITEMS
from harness.steps.accounts import MYSQL, POSTGRES
from harness.steps.sites import kinds
from harness.support import repeating, wait

# These are in the way when tables are set aside.
DEPENDENT = [
    "CREATE TABLE orders (ref INT PRIMARY KEY)",
    "CREATE TABLE parts (ref INT, FOREIGN KEY (ref) REFERENCES orders (ref))",
    "CREATE VIEW totals AS SELECT COUNT(*) AS n FROM orders",
]


def definitions(db):
    if db.engine == "postgres":
        queries = [
            """SELECT to_jsonb(r) - 'oid' FROM pg_authid r
                WHERE oid >= 16384 AND rolname <> 'basic_agent_standby' ORDER BY rolname""",
            "SELECT roleid::regrole::text, member::regrole::text FROM pg_auth_members ORDER BY 1",
            "SELECT setrole::regrole::text, setconfig FROM pg_db_role_setting ORDER BY 1, 2",
            """SELECT datdba::regrole::text, datlocprovider,
                ARRAY(SELECT unnest(datacl)::text ORDER BY 1),
                shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = 'app'""",
            "SELECT 'apple' < 'Banana'",
        ]
    else:
        users = ["`it's; me`@'%'", "former@'%'"]
        queries = [f"SHOW GRANTS FOR {name}" for name in [*users, "readers"]]
        queries += [f"SHOW CREATE USER {name}" for name in users]
    with db.session() as execute:
        if db.engine == "mysql":
            execute("SET print_identified_with_as_hex = ON")
        return [execute(query) for query in queries]


@pytest.mark.soak
@pytest.mark.engines(*SERVERS)
@pytest.mark.ci_engine("postgres")
def test_a_new_cluster_gets_the_accounts_and_the_databases_settings(managed, engine):
    old, *new = managed
    with old.store.by_hand() as db:
        icu = "TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US'"
        db.sql(f"CREATE DATABASE app {icu if engine == 'postgres' else ''}", database=None)
        db.sql(*ITEMS, *(POSTGRES if engine == "postgres" else MYSQL))
    managed.start(nodes=1)
    backup, before = managed.directory / "last.backup", (definitions(old.db), dump(old.db))
    old.cli("backup --output", backup)
    old.kill()
    new[0].settings["peer"]["seeds"] = []
    new[0].store.create()
    for number, host in enumerate(new, 1):
        host.start()
        managed.wait_redundant(new[:number])
    said = new[1].cli("restore --all", backup, code=None)
    assert "accounts created" in said and "not restored" not in said, said
    managed.wait_dump(before[1], new)
    for host in new:
        assert definitions(host.own().db) == before[0]

    # A rollback does not revive a password.
    change = "PASSWORD 'q'" if engine == "postgres" else "IDENTIFIED BY 'q'"
    new[0].db.sql(f"ALTER USER former {change}")
    changed = definitions(new[0].db)
    said = new[0].cli("restore --as-new --delete-newer", backup, code=None)
    assert re.search("not restored: the password and privileges of .former", said), said
    assert definitions(new[0].db) == changed


@pytest.mark.engines(*SERVERS)
@pytest.mark.ci_engine("mariadb")
def test_each_commit_during_a_rollback_is_in_the_result_or_the_saved_copy(managed, engine):
    host, backup = managed[0], managed.directory / "noon.backup"
    trigger = "CREATE TRIGGER noted BEFORE INSERT ON orders FOR EACH ROW SET @noted = 1"
    managed.start(*DEPENDENT, *([] if engine == "postgres" else [trigger]), nodes=1)
    host.cli("backup --output", backup)
    numbers, committed = count(), set()

    def sell():
        try:
            with closing(host.db.connect()) as connection:
                for _ in range(20):
                    number = next(numbers)
                    connection.cursor().execute(f"INSERT INTO orders VALUES ({number})")
                    committed.add(number)
        except ERRORS:
            return False

    with repeating(sell, sell) as progress:
        progress()
        assert "would skip the database" in host.cli("restore", backup, code=1)
        host.cli("restore --as-new --delete-newer", backup)
        progress()
    result = set(host.db.column("SELECT ref FROM orders"))
    [saved] = host.data.glob("database/before-restore-*")
    if engine == "postgres":
        assert host.db.column("SELECT datname FROM pg_database WHERE oid >= 16384") == ["app"]
        host.db.sql("DROP VIEW totals", "DROP TABLE parts, orders")
    with host.network:
        host.db.load(saved)
    replaced = set(host.db.column("SELECT ref FROM orders"))
    assert replaced and not replaced & result and committed <= replaced | result
    assert host.db.column("SELECT n FROM totals") == [len(replaced)]


@pytest.mark.engines("mariadb", "mysql")
def test_a_restore_that_leaves_some_tables_is_reported_and_keeps_the_writer(managed):
    """The app's health check needs a table that the load never reaches."""
    for host in managed:
        host.settings["app"].update(run_on="writer", command=host.app_command)
        host.settings["app"].update(health="/table/parts", probe_interval="200ms")
    note = "ALTER TABLE orders ADD note MEDIUMTEXT"
    managed.start(*DEPENDENT, note, "INSERT INTO orders VALUES (1, REPEAT('x', 100000))")
    writer, standby, _ = managed.roles()
    backup = managed.directory / "noon.backup"
    writer.cli("backup --output", backup)
    limit = "SET GLOBAL max_allowed_packet = {}"

    writer.db.sql(limit.format(16384))
    assert "repeat the restore" in standby.cli("restore --as-new --delete-newer", backup, code=1)
    for host in managed:
        wait(lambda host=host: "restore-unfinished" in kinds(host))

    def visit():
        writer.request(writer.proxy, "/table/parts").expect(500)

    wait(lambda: visit() or "app-unhealthy" in kinds(writer))
    # An app that fails its visitors loses the role within a few seconds.
    for _ in range(50):
        visit()
        assert standby.status()["writer"] == writer.name
        time.sleep(0.1)

    writer.db.sql(limit.format(1 << 24))
    standby.cli("restore --as-new --delete-newer", backup)
    wait(lambda: standby.post("INSERT INTO parts VALUES (1)").expect(200))
    wait(lambda: "restore-unfinished" not in kinds(writer))


def test_status_reports_backups_that_have_stopped_with_their_node(agents, directory):
    first, second, third = agents
    agents.start()
    data = "data: 2 hosts may fail, but the latest writes can be lost; no backups are scheduled\n"
    wait(lambda: second.cli("status").startswith(data))
    third.kill()
    third.settings["backup"] = {"dir": str(directory / "backups")}
    third.start()
    wait(lambda: "old (in a directory)" in second.cli("status"))
    third.kill()
    wait(lambda: first.cli("remove n3"))
    wait(lambda: "warning: scheduled backups have stopped" in second.cli("status"))
    assert "backups have stopped, and the newest" in second.cli("status").splitlines()[0]
    first.kill()
    first.settings["backup"] = {"dir": str(directory / "backups")}
    first.start()
    wait(lambda: "have stopped" not in second.cli("status"))
