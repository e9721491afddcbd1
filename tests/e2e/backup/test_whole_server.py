"""A backup of the primary topology has every database of the server, exactly."""

import json
import shutil

import pytest

from harness.engines import SERVERS
from harness.nodes import ITEMS
from harness.steps.drills import drill
from harness.steps.sites import start_as_set_up
from harness.support import wait

LEDGER = "CREATE TABLE ledger AS SELECT 42 AS balance"
LATITUDE = "SELECT latitude + 0e0 FROM places"
PLACES = ("CREATE TABLE places (latitude FLOAT)", "INSERT INTO places VALUES (52.520008)")
HISTORY = (
    "CREATE TABLE prices (amount INT) WITH SYSTEM VERSIONING",
    "INSERT INTO prices VALUES (1)",
    "UPDATE prices SET amount = 2",
)
EVENT = "CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY DO DO 1"


@pytest.fixture
def other(engine):
    """A name that must stay text. MySQL's own dump program fails on a quote in it."""
    return "other d=b" if engine == "mysql" else "other's d=b"


def quoted(engine, name):
    return f'"{name}"' if engine == "postgres" else f"`{name}`"


def balance(host, database):
    return host.db.sql("SELECT balance FROM ledger", database=database)


@pytest.mark.engines(*SERVERS)
def test_a_restore_brings_back_the_other_databases(managed, engine, other, directory):
    host, backup = managed[0], directory / "all.backup"
    # PostgreSQL's built-in database can have tables too.
    changed = "postgres" if engine == "postgres" else "changed"
    managed.start(
        *ITEMS, f"CREATE DATABASE {quoted(engine, other)}", "CREATE DATABASE changed", nodes=1
    )
    for database in {other, changed, "changed"}:
        host.db.sql(LEDGER, "CREATE VIEW total AS SELECT balance FROM ledger", database=database)
    assert json.loads(host.cli("backup --json --output", backup))["omitted"] == []

    host.db.sql(
        f"DROP DATABASE {quoted(engine, other)}", "DELETE FROM items", "CREATE DATABASE newer"
    )
    host.db.sql(LEDGER, database="newer")
    for database in {changed, "changed"}:
        host.db.sql("UPDATE ledger SET balance = 31337", database=database)
    # The app's own database has no rows, which must not count as consent for the others.
    assert "has tables" in host.cli("restore --all", backup, code=1)
    assert balance(host, changed) == [(31337,)]

    result = json.loads(host.cli("restore --all --force --json", backup))
    for database in (other, changed, "changed", "newer"):
        assert balance(host, database) == [(42,)]
    assert host.db.sql("SELECT * FROM total", database=other) == [(42,)]
    managed.wait_items([host], apple=1, pear=2)
    saved = [result["saved"], *result.get("also_saved", [])]
    text = "".join(host.data.joinpath(path).read_text() for path in saved)
    assert text.count("31337") == len({changed, "changed"})


@pytest.mark.engines("postgres")
def test_a_database_that_cannot_be_read_fails_the_backup_and_is_a_finding(managed, directory):
    host = managed[0]
    host.settings["backup"] = {"dir": str(directory / "backups")}
    managed.start(*ITEMS, "CREATE DATABASE queue ALLOW_CONNECTIONS false", nodes=1)
    said = host.cli("backup --output", directory / "rest.backup", code=1)
    assert "not in the backup: the database queue" in said
    host.db.sql("DELETE FROM items")
    refusal = host.cli("restore --all --force", directory / "rest.backup", code=1)
    assert "lacks the database queue" in refusal and "--accept-missing-data" in refusal
    managed.wait_items([host])
    host.cli("restore --all --force --accept-missing-data", directory / "rest.backup")
    managed.wait_items([host], apple=1, pear=2)

    def causes():
        return [it["cause"] for it in host.findings() if it["kind"] == "backup-incomplete"]

    wait(lambda: causes()[0].startswith("the database queue: "))
    host.settings["app"]["dismiss"] = ["the database queue"]
    host.write_config()
    host.cli("reload")
    assert causes() == []


@pytest.mark.engines("mariadb")
def test_a_corrupt_table_in_another_database_does_not_cost_the_apps(managed, directory):
    host, backup = managed[0], directory / "rest.backup"
    table = "CREATE TABLE queue.jobs (id INT) ENGINE = MyISAM"
    managed.start(*ITEMS, "CREATE DATABASE queue", table, nodes=1)
    (host.store.data_dir / "lost+found").mkdir(0o700)
    host.cli("backup --output", backup)
    host.db.sql("FLUSH TABLES")
    (host.store.data_dir / "queue/jobs.MYI").write_bytes(b"corrupt")
    assert "not in the backup: the database queue" in host.cli("backup --force -o", backup, code=1)
    host.db.sql("DELETE FROM items")
    host.cli("restore --all --force --accept-missing-data", backup)
    managed.wait_items([host], apple=1, pear=2)


@pytest.mark.engines("mariadb", "mysql")
def test_a_standby_backs_up_and_restores_what_a_dump_would_round(managed, engine, directory):
    backup, hosts = directory / "exact.backup", managed[:2]
    history = HISTORY if engine == "mariadb" else ()
    managed.start(*ITEMS, *PLACES, *history, EVENT, nodes=2)
    writer, standby = managed.roles()
    queries = [LATITUDE, "SELECT status FROM information_schema.events"]
    queries += ["SELECT amount, row_start FROM prices FOR SYSTEM_TIME ALL ORDER BY 1"] * bool(
        history
    )
    before = list(map(writer.db.sql, queries))
    assert before[0][0][0] != 52.52
    assert json.loads(standby.cli("backup --json --output", backup))["omitted"] == []

    writer.db.sql("DROP TABLE places", "DROP TABLE IF EXISTS prices", "CREATE DATABASE newer")
    writer.db.sql(LEDGER, database="newer")
    assert "lacks its databases newer" in standby.cli("restore --all --force", backup, code=1)
    writer.db.sql("DROP DATABASE newer")
    standby.cli("restore --all --force", backup)
    assert list(map(standby.db.sql, queries)) == before
    managed.wait_redundant(hosts)
    standby.add_item("plum", 3)
    for host in hosts:
        wait(lambda host=host: len(host.own().db.sql("SELECT * FROM items")) == 3)
        assert host.own().db.sql(LATITUDE) == before[0]


@pytest.mark.engines(*SERVERS)
def test_a_drill_and_a_recovery_have_the_whole_server(managed, engine, other, directory):
    host, store, key = managed[0], directory / "backups", directory / "backup.key"
    managed.start(*ITEMS, f"CREATE DATABASE {quoted(engine, other)}", nodes=1)
    host.db.sql(LEDGER, *PLACES, "CREATE USER reader", database=other)
    host.db.sql("GRANT SELECT ON ledger TO reader", database=other)
    if engine == "postgres":
        host.db.sql(LEDGER, database="postgres")
    latitude = host.db.sql(LATITUDE, database=other)
    key.touch(0o600)
    key.write_text("k" * 32)
    host.settings["backup"] = {"dir": str(store), "key_file": str(key)}
    host.write_config()
    host.cli("reload")
    assert wait(lambda: host.get("/v1/backups").json()["files"][0])["omitted"] == []
    assert "not restored" not in str(drill(host))

    host.kill()
    host.config.unlink()
    for lost in (host.data, host.store.data_dir):
        shutil.rmtree(lost)
    own = f"--id n9 --peer-listen {host.address}:{host.peer} --data-dir {host.data}"
    host.cli(f"init {own} --key-file {key} --yes --recover", store)
    start_as_set_up(host)
    assert wait(balance, host, other) == [(42,)]
    assert host.db.sql(LATITUDE, database=other) == latitude
    host.db.sql("REVOKE SELECT ON ledger FROM reader", database=other)
