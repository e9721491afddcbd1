"""The primary topology: the agents run the engine's own replication. See also soak_primary.py."""

import json
import os
import random
import signal
from contextlib import ExitStack, closing

import pytest

from harness import engines, faults
from harness.engines import OWN_PREFIX, SERVERS, dump
from harness.faults.primary import CRASHES, inflict, lose_power
from harness.nodes import ITEMS
from harness.sql_client import deadline
from harness.steps.history import ACKNOWLEDGED, SCHEMA, History
from harness.support import parallel, run, wait

pytestmark = pytest.mark.engines(*SERVERS)

# Row replication carries little of these schemas, and none of the migrations.
COMMON = [
    "CREATE TABLE visits (page VARCHAR(20))",
    "INSERT INTO visits VALUES ('home'), ('home'), (NULL)",
    "CREATE VIEW popular AS SELECT page, COUNT(*) AS hits FROM visits GROUP BY page",
]
POSTGRES = [
    "CREATE EXTENSION hstore",
    "CREATE DOMAIN price AS NUMERIC(8, 2) CHECK (VALUE >= 0)",
    "CREATE TYPE size AS (width INT, height INT)",
    "CREATE TYPE state AS ENUM ('draft', 'sold')",
    """CREATE TABLE books (id SMALLSERIAL PRIMARY KEY, title VARCHAR(20), legacy INT, cost price,
        format size DEFAULT (13, 20), state state DEFAULT 'draft', tags hstore DEFAULT 'a=>b',
        token UUID DEFAULT gen_random_uuid(), cover OID DEFAULT lo_from_bytea(0, 'picture'))""",
    "CREATE TABLE audit (title TEXT, year INT) PARTITION BY LIST (year)",
    "CREATE TABLE audit_rest PARTITION OF audit DEFAULT",
    """CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO audit (title, year) VALUES (NEW.title, 2000); RETURN NEW; END'""",
    "CREATE TRIGGER audit AFTER INSERT ON books FOR EACH ROW EXECUTE FUNCTION audit()",
    "CREATE MATERIALIZED VIEW shelf AS SELECT COUNT(*) FROM books",
]
MYSQL = [
    """CREATE TABLE books (id SMALLINT AUTO_INCREMENT PRIMARY KEY, legacy INT, cost DECIMAL(8, 2),
        title VARCHAR(20) CHARSET latin1, place POINT DEFAULT (POINT(1, 2)), FULLTEXT (title))""",
    "CREATE TABLE audit (title TEXT, year INT) PARTITION BY HASH (year) PARTITIONS 3",
    """CREATE TRIGGER audit AFTER INSERT ON books
        FOR EACH ROW INSERT INTO audit (title, year) VALUES (NEW.title, 2000)""",
    "CREATE PROCEDURE discount() UPDATE books SET cost = cost / 2",
]
MARIADB = [
    "CREATE SEQUENCE tickets",
    "CREATE TABLE archive (line TEXT) ENGINE = MyISAM",
    "INSERT INTO archive VALUES ('not transactional')",
]
AWKWARD = {"postgres": POSTGRES, "mysql": MYSQL, "mariadb": MYSQL + MARIADB}
MIGRATION = [
    "ALTER TABLE books DROP COLUMN legacy",
    "ALTER TABLE books RENAME COLUMN cost TO amount",
    "ALTER TABLE audit ADD COLUMN note TEXT",
    "CREATE TABLE pages AS SELECT * FROM visits",
    "ALTER TABLE pages RENAME TO old_pages",
    "TRUNCATE TABLE visits",
]
RETYPE = {"postgres": "ALTER title TYPE TEXT"} | dict.fromkeys(
    ["mariadb", "mysql"], "MODIFY title TEXT CHARSET utf8mb4"
)


def book(title):
    return f"INSERT INTO books (title) VALUES ('{title}')"


@pytest.mark.ci_engine("postgres")
def test_an_awkward_database_survives_its_writer_and_becomes_plain_again(managed, engine):
    first, empty, tableless = managed
    first.store.create(*COMMON, *AWKWARD[engine], book("Émile"))
    with first.store.by_hand() as db:
        adopted = dump(db)
    empty.store.data_dir.mkdir(0o700)
    owner = first.store.data_dir.stat()
    os.chown(empty.store.data_dir, owner.st_uid, owner.st_gid)
    tableless.store.create()
    managed.start()
    status = json.loads(empty.cli("database status --json"))
    assert (status["mode"], status["writer"]) == ("primary", first.name)
    assert sorted(status["failover"]["standbys"]) == [empty.name, tableless.name]
    managed.wait_dump(adopted)

    empty.db.sql(*MIGRATION, f"ALTER TABLE books {RETYPE[engine]}", book("Ulysses"))
    assert tableless.db.sql("SELECT id FROM books ORDER BY id") == [(1,), (2,)]
    migrated = dump(first.db)
    assert "old_pages" in str(migrated) and OWN_PREFIX not in str(migrated)

    first.kill()
    successor, other = managed.roles()
    assert wait(dump, other.db) == migrated
    wait(lambda: other.post("SELECT 1").expect(200))
    other.post(book("Beloved")).expect(200)

    first.start()
    managed.wait_redundant()
    # The trigger has fired once for each book, and not again on the standbys.
    managed.wait_rows("SELECT title FROM audit", [("Beloved",), ("Ulysses",), ("Émile",)])
    final = dump(first.db)
    managed.wait_dump(final)
    first.cli("database verify")

    for host in (first, other, successor):
        host.stop()
    first.cli("database uninstall")
    # The last writer needs no `uninstall`.
    for host in (successor, first):
        with host.store.by_hand() as db:
            assert dump(db) == final, host.name
            with closing(db.connect()) as connection, deadline(connection):
                assert connection.cursor().execute(book("Walden"))


@pytest.mark.parametrize("seed", os.environ.get("DATABASE_SEEDS", "1").split(","))
@pytest.mark.soak
def test_handovers_a_partition_and_a_crash_lose_no_write(managed, engine, seed):
    print(f"repeat with DATABASE_SEEDS={seed} DATABASE_ENGINES={engine}")
    rng, history = random.Random(f"{seed} {engine}"), History(seed)
    managed.start(*SCHEMA)
    first, second, third = managed
    with history.clients(managed) as progress:
        managed.hand_over(second)
        progress()
        managed.wait_redundant()
        third.cli("drain", second.name)
        wait(lambda: managed.roles()[0] is not second)
        third.cli("undrain", second.name)
    history.check_no_failure()
    assert [host.store.saved() for host in managed] == [[], [], []]

    # The clients outwait a proxy that has no writer, so that they hear its verdict.
    history.timeout = 6
    inflict(managed, history, rng, [(faults.cut, 0), (rng.choice(CRASHES), 0)])
    assert len({each.host for each in history.having(ACKNOWLEDGED)}) == 6


@pytest.mark.ci_engine("mariadb")
def test_confirmed_commits_survive_leftover_settings_and_a_power_cut(managed, engine):
    """The standbys resume without the writer. Before, they cannot apply what they confirm."""
    is_postgres = engine == "postgres"
    leftovers = {
        "postgres": ["--recovery_min_apply_delay=1h"],
        "mariadb": ["--replicate-do-db=reports", "--rpl-semi-sync-master-enabled"],
        "mysql": ["--replicate-do-db=reports"],
    }
    for host in managed:
        host.settings["database"]["command"] += leftovers[engine]
    managed.start(*ITEMS)
    writer, *standbys = managed.roles()
    with ExitStack() as stack:
        if is_postgres:
            writer.db.sql("ALTER SYSTEM SET synchronous_standby_names = ''")
            writer.db.sql("SELECT pg_reload_conf()")
            settings = writer.store.data_dir / "postgresql.auto.conf"
            wait(lambda: "synchronous_standby_names" not in settings.read_text())
        else:
            for host in standbys:
                stack.enter_context(host.own().db.session())("FLUSH TABLES WITH READ LOCK")
        standbys[0].add_item("plum", 3)
        lose_power(managed)
    if engine == "mariadb":
        # The server does not sync this file.
        for host in standbys:
            (host.store.data_dir / "relay-log.info").write_text("5\n./deleted.000001\n4\n\n0\n0\n")
    parallel(lambda host: host.start(), standbys)
    wait(standbys[0].add_item, "fig", 4)
    assert standbys[1].store.shell("SELECT SUM(amount) FROM items") == "10\n"

    inode = writer.store.data_dir.stat().st_ino
    writer.start()
    managed.wait_redundant()
    managed.wait_items(apple=1, pear=2, plum=3, fig=4)
    assert writer.store.saved() == [] and writer.store.data_dir.stat().st_ino == inode


@pytest.mark.soak
def test_a_standby_whose_server_would_behave_differently_is_reported(managed, engine):
    is_postgres = engine == "postgres"
    first, second = managed[:2]
    # The two servers have one time zone under different names.
    zone = "--timezone=Etc/GMT" if is_postgres else "--default-time-zone=+00:00"
    first.settings["database"]["command"].append(zone)
    second.settings["database"]["command"].append(zone.split("=")[0] + "=+0:00")
    other = "--bytea-output=escape" if is_postgres else "--group-concat-max-len=77"
    second.settings["database"]["command"].append(other)
    if engine == "mysql":
        # As on MariaDB by default.
        for host in first, second:
            host.settings["database"]["command"].append("--event-scheduler=OFF")
    managed.start(*ITEMS, nodes=2)
    problem = second.wait_problem("settings differ", "'escape'" if is_postgres else "'77'")
    assert problem.count("instead of") == 1, problem
    if not is_postgres:
        first.db.sql("SET GLOBAL time_zone = '-05:30', GLOBAL event_scheduler = ON")
        second.wait_problem("'+00:00' instead of '-05:30'", "event_scheduler is 'off'")
    else:
        rules = second.store.data_dir / "pg_hba.conf"
        rules.write_text(rules.read_text() + "\nhost all reports 10.9.0.0/16 md5\n")
        second.own().db.sql("ALTER SYSTEM SET default_transaction_isolation = serializable")
        second.wait_problem("pg_hba.conf", "'serializable' instead of 'read committed'")
    assert "settings differ" not in str(first.replica()["problems"])


@pytest.mark.engines("postgres")
def test_risks_outside_the_apps_tables_are_reported(managed):
    host = managed[0]
    host.store.create(*ITEMS, "CREATE DATABASE queue")
    with host.store.by_hand() as db:
        db.sql("CREATE UNLOGGED TABLE jobs (id INT)", database="queue")
        db.sql(
            "CREATE DATABASE moved TEMPLATE template0 "
            "LOCALE_PROVIDER icu ICU_LOCALE 'en' ENCODING 'UTF8' COLLATION_VERSION '1.0'"
        )
    host.settings["database"]["command"] += ["--archive-mode=on", "--archive-command=true"]
    managed.start(nodes=1)
    host.wait_problem("unlogged tables", ": some in the database queue\n")
    host.wait_problem("can miss rows: moved\n")
    host.wait_problem("a gap in that archive")


@pytest.mark.engines("postgres")
def test_a_server_that_accepts_no_connection_is_replaced(managed):
    """The sessions go on, and so does the replication, because each has a process of its own."""
    writer, standby, _ = managed
    managed.start(*ITEMS)
    items = standby.db.sql("SELECT * FROM items ORDER BY 1")
    faults.send([writer.store.server().pid], signal.SIGSTOP)
    wait(lambda: "accepted no new connection" in writer.agent.log.read_text())
    assert wait(standby.db.sql, "SELECT * FROM items ORDER BY 1") == items


@pytest.mark.engines("mariadb")
def test_a_server_that_hangs_during_its_start_is_ended(managed):
    host = managed[0]
    host.store.create(*ITEMS)
    # The server waits for a writer of this pipe.
    pipe = host.db.directory / "init.sql"
    run("mkfifo", "--mode=644", pipe)
    host.settings["database"]["command"].append(f"--init-file={pipe}")
    host.start()
    server = wait(host.store.server)
    faults.send([server.pid], signal.SIGSTOP)
    host.stop()
    assert "was still starting and does not stop" in host.agent.log.read_text()
    assert server.pid not in host.network.pids()


@pytest.mark.engines("mariadb")
def test_a_copy_succeeds_once_the_writer_has_mariadb_backup(managed):
    writer, joiner, _ = managed
    writer.store.hide_mariadb_backup()
    managed.start(*ITEMS, "CREATE TABLE photos (rating FLOAT)", nodes=1)
    server = writer.store.server().pid
    joiner.start()
    joiner.wait_problem("install mariadb-backup")
    program = os.path.realpath(engines.program("mariadb", "mariadb-backup"))
    run("nsenter", "--mount", f"--target={server}", "umount", program)
    managed.wait_redundant([writer, joiner])
    assert writer.store.server().pid == server


@pytest.mark.soak
def test_adopt_backup_and_restore(managed, engine):
    writer, joiner, _ = managed
    pair, items = managed[:2], "SELECT name, amount FROM items"
    if engine == "mariadb":
        # This copy is a dump. The other tests use mariadb-backup.
        for host in pair:
            host.store.hide_mariadb_backup()
    joiner.store.create(*ITEMS, "UPDATE items SET name = 'quince' WHERE name = 'pear'")
    managed.start(*ITEMS, nodes=1)
    joiner.start()
    joiner.wait_state("blocked")
    joiner.wait_problem("adopt")
    joiner.get("/readyz").expect(503)
    assert joiner.store.saved() == []
    joiner.cli("database adopt")
    managed.wait_redundant(pair)
    managed.wait_items(pair, apple=1, pear=2)
    [saved] = joiner.store.saved()
    joiner.wait_problem(saved.name.lower())

    backup = managed.directory / "database.backup"
    joiner.cli("backup --output", backup)
    assert backup.stat().st_mode & 0o777 == 0o600
    before = dump(joiner.db)
    joiner.db.sql("UPDATE items SET amount = 9", "CREATE TABLE newer (id INT)")
    assert "--delete-newer" in joiner.cli("restore --as-new", backup, code=1)
    assert sorted(writer.db.sql(items)) == [("apple", 9), ("pear", 9)]
    assert "has tables" in joiner.cli("restore --all", backup, code=1)
    assert "before-restore-" in joiner.cli("restore --all --force --json", backup)
    managed.wait_dump(before, pair)

    joiner.stop()
    joiner.store.data_dir.rename(joiner.store.data_dir.with_name("replica"))
    saved.rename(joiner.store.data_dir)
    with joiner.store.by_hand() as db:
        assert sorted(db.sql(items)) == [("apple", 1), ("quince", 2)]


@pytest.mark.engines("mysql")
@pytest.mark.soak
def test_a_copy_keeps_the_hosts_persisted_settings(managed):
    first, second, _ = managed
    setting = "log_bin_trust_function_creators"
    second.store.create(f"SET PERSIST {setting} = 1")
    second.settings["database"]["auto_adopt"] = True
    managed.start(*ITEMS, nodes=2)
    managed.hand_over(second)
    assert first.db.column(f"SELECT @@{setting}") == [1]
