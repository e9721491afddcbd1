"""The primary topology at length, and with bad input. `scripts/soak primary` runs this.

For PostgreSQL, OTHER_POSTGRES names a server binary of another major version.
"""

import hashlib
import json
import os
import random
import re
import secrets
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import psycopg
import pymysql
import pytest

from apps.django_app import Admin, Project
from harness import faults
from harness.engines import ERRORS, OWN_PREFIX, SERVERS, dump, program
from harness.faults.primary import FAULTS, freeze_server, inflict, kill_host, kill_server
from harness.nodes import ITEMS
from harness.servers.receivers import Receiver
from harness.sql_client import SqlClient, deadline
from harness.steps.history import SCHEMA, History
from harness.steps.observing import wait_refusal
from harness.support import MIB, TIMEOUT, Process, free_ports, holds, run, wait

pytestmark = pytest.mark.engines(*SERVERS)
postgres_only = pytest.mark.engines("postgres")
mysql_family = pytest.mark.engines("mariadb", "mysql")
NAMES = "SELECT name FROM items ORDER BY name"


def add_ballast(db, mebibytes):
    """Writes rows that do not compress."""
    kind = "BYTEA" if db.engine == "postgres" else "LONGBLOB"
    db.sql(f"CREATE TABLE IF NOT EXISTS ballast (id AUTO_ID, content {kind})")
    with closing(db.connect()) as connection:
        for _ in range(mebibytes):
            with deadline(connection):
                insert = "INSERT INTO ballast (content) VALUES (%s)"
                connection.cursor().execute(insert, [os.urandom(MIB)])


def fingerprint(directory):
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def assert_intact(host, names=("apple", "pear")):
    if host.agent.running:
        host.stop()
    assert host.store.saved() == []
    with host.store.by_hand() as db:
        assert db.column(NAMES) == list(names)


def term(host):
    return host.status()["failover"]["term"]


# Faults


@pytest.mark.parametrize("seed", os.environ.get("DATABASE_SEEDS", "1").split(","))
def test_acknowledged_writes_survive_faults(managed, engine, seed):
    print(f"repeat with DATABASE_SEEDS={seed} DATABASE_ENGINES={engine}")
    rng = random.Random(f"{seed} {engine}")
    plan = [(fault, rng.choice([0, 0, 0, 1, 2])) for fault in rng.sample(FAULTS, len(FAULTS))]
    managed.start(*SCHEMA)
    inflict(managed, History(seed, timeout=6), rng, plan)
    managed[0].cli("database verify")


@pytest.mark.engines("mariadb", "mysql")
def test_a_writer_that_hangs_in_its_binary_log_is_replaced(managed, directory):
    """The stuck commit is in the writer's position, so its standbys seem to lag."""
    managed.start(*SCHEMA)
    managed.wait_redundant()
    writer, *others = managed.roles()
    history, calls = History(1, timeout=6), "fsync,fdatasync"
    hang = ["strace", "-f", "-qq", f"--trace={calls}", f"--inject={calls}:delay_enter=300s"]
    log = max(writer.store.data_dir.glob("basic-agent-log.0*"))
    targets = {
        "server": [f"--attach={writer.store.server().pid}", f"--trace-path={log}"],
        "agent": [f"--attach={writer.agent.child.pid}"],
    }
    with history.clients(managed.clients()), ExitStack() as tracers:
        for name, options in targets.items():
            tracer = Process(directory / f"strace-{name}.log")
            tracer.start(*hang, *options)
            tracers.callback(tracer.kill)
        wait(lambda: others[0].status()["writer"] in [host.name for host in others])
        history.wait_acknowledged(managed.clients(others))
    managed.wait_redundant()
    managed.check(history)


def test_a_cancelled_commit_is_not_acknowledged(managed, engine):
    managed.start(*ITEMS)
    writer, other, _ = managed.roles()
    waiting, cancel = {
        "postgres": (
            "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query ~ 'plum'",
            "SELECT pg_cancel_backend({})",
        )
    }.get(
        engine,
        (
            "SELECT id FROM information_schema.processlist"
            " WHERE state LIKE '%semi-sync ACK%' AND info LIKE 'INSERT%'",
            "KILL QUERY {}",
        ),
    )
    with (
        writer.own().db.session() as observe,
        writer.db.session() as administer,
        closing(writer.db.connect()) as connection,
        ThreadPoolExecutor(1) as pool,
        deadline(connection),
        managed.isolating(writer),
    ):
        commit = pool.submit(connection.cursor().execute, "INSERT INTO items VALUES (9, 'plum', 0)")
        session = wait(lambda: observe(waiting)[0][0])
        # The agent may have closed this connection already.
        with suppress(*ERRORS):
            administer(cancel.format(session))
        with pytest.raises(ERRORS):
            commit.result()
        wait(lambda: other.post("UPDATE items SET amount = 5").expect(200))
    managed.wait_redundant()
    managed.wait_items(apple=5, pear=5)


def test_a_handover_waits_for_an_open_transaction(managed):
    managed.start(*ITEMS)
    writer, successor, other = managed.roles()
    with ThreadPoolExecutor(1) as pool, other.db.session() as brief, other.db.session() as endless:
        for execute, name in ((brief, "apple"), (endless, "pear")):
            execute("BEGIN")
            execute(f"UPDATE items SET amount = 7 WHERE name = '{name}'")
        handover = pool.submit(managed.hand_over, successor)
        holds(lambda: brief("SELECT 1") == [(1,)], 2)
        brief("COMMIT")
        # A new connection waits for the successor, and so outlives the handover.
        with other.db.session() as late:
            handover.result()
            assert late("INSERT INTO items (name, amount) VALUES ('plum', 3)") == 1
        with pytest.raises(ERRORS):
            endless("COMMIT")
    managed.wait_redundant()
    managed.wait_items(apple=7, pear=2, plum=3)
    assert writer.store.saved() == []


def test_a_rolling_restart_and_a_full_shutdown_need_no_copy(managed):
    managed.start(*SCHEMA)
    history, inodes = History(), [host.store.data_dir.stat().st_ino for host in managed]
    for host in managed.roles():
        with history.clients(managed.without(host)) as progress:
            host.stop()
            progress()
            host.start()
            managed.wait_redundant()
    for host in managed:
        host.stop()
    for host in managed:
        host.start()
    managed.wait_redundant()
    assert history.increment(managed[0])
    managed.check(history)
    assert [host.store.data_dir.stat().st_ino for host in managed] == inodes
    history.check_no_failure()


def test_a_pair_with_a_witness_survives_its_writer(managed):
    managed.start(*SCHEMA, nodes=2)
    history, (writer, standby, witness) = History(timeout=6), managed
    witness.start_witness()
    managed.wait_redundant(managed[:2], [witness])
    with history.clients(managed.clients(managed[:2])):
        writer.kill()
        history.wait_acknowledged(managed.clients([standby]))
        writer.start()
    managed.wait_redundant(managed[:2], [witness])
    managed.check(history, managed[:2])


@pytest.mark.parametrize("fault", [kill_host, faults.cut], ids=["kill", "cut"])
def test_a_pair_survives_its_standby_under_concurrent_writes(managed, fault):
    managed.start(*SCHEMA, nodes=2)
    history, (writer, standby) = History(), managed.roles()
    clients = [SqlClient(writer) for _ in range(6)]
    for number, client in enumerate(clients):
        client.name += str(number)
    with history.clients(clients):
        with fault(managed, standby, None):
            history.wait_acknowledged(clients)
            assert writer.status()["failover"]["standbys"] == []
        managed.wait_redundant(managed[:2])
    managed.check(history, managed[:2])


@postgres_only
def test_the_writer_allows_more_connections_than_its_standbys(managed):
    """PostgreSQL stops a standby whose limit is below the one in the log."""
    for host, limit in zip(managed, (150, 100, 50), strict=True):
        host.settings["database"]["command"].append(f"--max-connections={limit}")
    managed.start(*ITEMS)
    for amount, successor in enumerate([managed[2], managed[0]]):
        managed.hand_over(successor)
        managed.wait_redundant()
        successor.db.sql(f"UPDATE items SET amount = {amount}")
        managed.wait_items(apple=amount, pear=amount)


# Applications and tools

MODELS = """
from django.db import models
class Note(models.Model):
"""
VERSIONS = [
    ["text = models.CharField(max_length=20)", "stars = models.IntegerField(default=3)"]
    + ["legacy = models.IntegerField(null=True)"],
    ["text = models.CharField(max_length=20)", "stars = models.IntegerField(default=3)"],
    ["text = models.TextField()", "stars = models.FloatField(default=3)"],
]
RENAME = """
from django.db import migrations
class Migration(migrations.Migration):
    dependencies = [("notes", "0003_step")]
    operations = [
        migrations.RenameField("Note", "text", "body"),
        migrations.RenameModel("Note", "Memo"),
    ]
"""


def test_django_migrates_from_any_node_and_fails_over(managed):
    first, second, third = managed
    project = Project(managed.directory / "project", first.db)

    def migrate(host, fields):
        (project.path / "notes/models.py").write_text(
            MODELS + "".join(f"    {f}\n" for f in fields)
        )
        with host.network:
            project.manage(host, "makemigrations", "notes", "--name=step")
            project.manage(host, "migrate")

    def serve(host):
        with host.network:
            project.serve(host)

    first.store.create()
    with first.store.by_hand() as db, first.network:
        migrate(first, VERSIONS[0])
        project.manage(
            first, "createsuperuser", "--noinput", "--username=admin", "--email=a@a.test"
        )
        db.sql("INSERT INTO notes_note (text, stars) VALUES ('first', 4)")
    for host in managed:
        serve(host)
    managed.start()
    migrate(second, VERSIONS[1])
    migrate(third, VERSIONS[2])
    project.append("notes/migrations/0004_rename.py", RENAME)
    with second.network:
        project.manage(second, "migrate")
        admin = Admin(second)
        admin.submit(second, "auth/group/add/", name="editors")

    first.kill()
    managed.roles()
    with third.network:
        wait(Admin, third)
        admin.submit(third, "auth/group/add/", name="survivors")
        admin.sees([third], "editors")
        project.manage(third, "migrate", "--check")
    serve(first)
    first.start()
    managed.wait_redundant()
    with first.network:
        admin.sees([first], "survivors")
    managed.wait_rows("SELECT * FROM notes_memo", [(1, "first", 4.0)])
    managed.wait_dump(dump(first.db))


def test_load_generators_and_a_reload_work_through_a_standby(managed, engine):
    managed.start(*ITEMS)
    host = managed.roles()[1]
    db, script = host.db, managed.directory / "dump.sql"
    if engine == "postgres":
        host.run("pgbench", "-i", db.url)
        assert "processed: 400/400" in host.run("pgbench", "-c4", "-t100", "-Mprepared", db.url)
        managed.wait_rows("SELECT COUNT(*) FROM pgbench_history", [(400,)])
    driver = "pgsql" if engine == "postgres" else "mysql"
    login = {"host": "127.0.0.1", "port": db.port, "user": db.admin, "db": "app"}
    sysbench = ["sysbench", "oltp_read_write", f"--db-driver={driver}", "--table-size=5000"]
    sysbench += [f"--{driver}-{key}={value}" for key, value in login.items()]
    host.run(*sysbench, "prepare")
    report = host.run(*sysbench, "--threads=2", "--events=200", "--time=0", "run")
    assert re.search(r"transactions: +200 ", report), report

    before = dump(db)
    if engine == "postgres":
        script.write_text(host.run("pg_dump", db.url))
        reload = ["psql", "-XqvON_ERROR_STOP=1", "-f", script, db.url]
    else:
        mysql = engine == "mysql"
        tool = program(engine, "mysqldump" if mysql else "mariadb-dump")
        options = ["--no-defaults", "-h127.0.0.1", f"-P{db.port}", "-uroot", "app"]
        script.write_text(host.run(tool, *options, *["--set-gtid-purged=OFF"] * mysql))
        reload = [program(engine, engine), *options, "-e", f"source {script}"]
    db.sql("DROP DATABASE app", "CREATE DATABASE app", database=None)
    assert "items" not in str(dump(db))
    host.run(*reload)
    assert sorted(dump(db)) == sorted(before)
    managed.wait_dump(dump(db))
    host.cli("database verify")


def test_notifications_cancellation_and_a_large_value_pass_the_relay(managed, engine):
    postgres = engine == "postgres"
    managed.start(f"CREATE TABLE large (content {'TEXT' if postgres else 'LONGTEXT'})")
    _, host, other = managed.roles()
    first_term = term(host)
    with closing(host.db.connect()) as connection, ThreadPoolExecutor(1) as pool:
        cursor = connection.cursor()
        if postgres:
            cursor.execute("LISTEN news")
            other.db.sql("NOTIFY news, 'hello'")
            [notification] = connection.notifies(timeout=TIMEOUT, stop_after=1)
            assert notification.payload == "hello"
            query = pool.submit(cursor.execute, "SELECT pg_sleep(50)")
            sleeping = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
            wait(lambda: other.db.column(sleeping)[0])
            with host.network:
                connection.cancel_safe()
            with pytest.raises(psycopg.errors.QueryCanceled, match="user request"):
                query.result()
        else:
            cursor.execute("INSERT INTO large VALUES ('row')")
            query = pool.submit(cursor.execute, "DELETE FROM large WHERE SLEEP(50) = 0")
            sleeping = "SELECT id FROM information_schema.processlist WHERE state = 'User sleep'"
            other.db.sql(f"KILL QUERY {wait(lambda: other.db.column(sleeping)[0])}")
            with pytest.raises(pymysql.OperationalError, match="interrupted"):
                query.result()
            assert cursor.execute("DELETE FROM large") == 1

        value = secrets.token_hex(50_000_000)
        cursor.execute("INSERT INTO large VALUES (%s)", [value])
    digest = hashlib.md5(value.encode()).hexdigest()
    assert (
        hashlib.md5(other.db.column("SELECT content FROM large")[0].encode()).hexdigest() == digest
    )
    managed.wait_rows("SELECT MD5(content) FROM large", [(digest,)])
    assert term(host) == first_term


@mysql_family
@pytest.mark.parametrize("copy", ["physical", "dump"])
def test_accounts_routines_and_events_follow_the_writer(managed, engine, copy):
    if copy == "dump":
        if engine == "mysql":
            pytest.skip("MySQL always copies with its clone plugin")
        for host in managed:
            host.store.hide_mariadb_backup()

    def account(name):
        user = f"{name}@'127.0.0.1'"
        return f"CREATE USER {user} IDENTIFIED BY 'secret'", f"GRANT ALL ON app.* TO {user}"

    def event(name, state):
        insert = f"INSERT INTO ticks (event, server) VALUES ('{name}', @@server_id)"
        return f"CREATE EVENT {name} ON SCHEDULE EVERY 1 SECOND {state} DO {insert}"

    def wait_ticks(writer):
        """Waits for three ticks of the enabled events, and checks that only the writer ticks."""
        [server] = writer.db.column("SELECT @@server_id")
        writer.db.sql("DELETE FROM ticks")
        counts = "SELECT event FROM ticks GROUP BY event HAVING COUNT(*) >= 3"
        wait(lambda: {"early", "late"} <= set(writer.db.column(counts)))
        running = [host for host in managed if host.agent.running]
        ticks = "SELECT DISTINCT event, server FROM ticks"
        managed.wait_rows(ticks, [("early", server), ("late", server)], running)

    for host in managed:
        host.settings["database"]["command"].append("--event-scheduler=ON")
    first, second, _ = managed
    first.store.create(
        "CREATE TABLE ticks (id AUTO_ID, event VARCHAR(20), server BIGINT)",
        "CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
        *account("ann"),
        event("early", "ENABLE"),
        event("early_off", "DISABLE"),
        event("switched_off", "ENABLE"),
    )
    managed.start()
    second.db.sql(*account("bob"), event("late", "ENABLE"), event("late_off", "DISABLE"))
    second.db.sql("ALTER EVENT switched_off DISABLE")
    wait_ticks(first)
    first.kill()
    successor, other = managed.roles()
    wait(other.db.sql, "SELECT 1")
    wait_ticks(successor)
    for name in ("ann", "bob"):
        client = [program(engine, engine), "--no-defaults", "-h127.0.0.1", f"-P{other.db.port}"]
        assert (
            other.run(*client, f"-u{name}", "-psecret", "app", "-Ne", "SELECT twice(21)") == "42\n"
        )
    first.start()
    managed.wait_redundant()
    managed.hand_over(first)
    wait_ticks(first)


@pytest.mark.engines("mysql")
def test_a_copy_with_myisam_tables_is_refused(managed):
    """MySQL's clone plugin copies such tables empty."""
    first, second, _ = managed
    managed.start("CREATE TABLE old (n INT) ENGINE = MyISAM", "INSERT INTO old VALUES (7)", nodes=1)
    second.start()
    wait_refusal(second, "InnoDB", "app.old")
    first.db.sql("ALTER TABLE old ENGINE = InnoDB")
    managed.wait_redundant(managed[:2])
    managed.wait_rows("SELECT n FROM old", [(7,)], managed[:2])


def test_a_sink_captures_only_its_table(managed):
    port = free_ports()
    with ExitStack() as stack:
        receivers = []
        for host in managed:
            with host.network:
                receivers.append(stack.enter_context(Receiver(port)))

        def wait_delivered(name):
            wait(lambda: any(name.encode() in c.body for each in receivers for c in each.calls))

        managed.configure("sinks.shop", url=receivers[0].url, source="table:items")
        managed.start(*ITEMS, "CREATE TABLE others (id INT PRIMARY KEY)")
        writer, standby, _ = managed.roles()
        wait_delivered("apple")
        standby.add_item("plum")
        wait_delivered("plum")
        tables = "SELECT DISTINCT event_object_table FROM information_schema.triggers"
        assert standby.db.column(f"{tables} WHERE trigger_schema <> 'sys'") == ["items"]
        standby.add_item("fig")
        writer.kill()
        managed.roles()
        wait(standby.db.sql, "SELECT 1")
        standby.add_item("lime")
        wait_delivered("fig")
        wait_delivered("lime")


def test_plan_doctor_verify_and_links(managed, engine):
    managed.start(*ITEMS, nodes=2)
    writer, standby = managed.roles()
    assert str(standby.store.data_dir) in standby.cli("database plan")
    assert "replicated by the engine" in standby.cli("doctor", code=None)
    refusal = standby.cli("link invite dr --database", code=1)
    assert "primary" in refusal or "per-node" in refusal
    standby.cli("database verify")
    if engine == "postgres":
        # A standby accepts no writes, so the difference is made in the table's file.
        [path] = writer.db.column("SELECT pg_relation_filepath('items')")
        # The log that the standby replays at its start must hold no image of the page.
        writer.db.sql("VACUUM FREEZE items", "CHECKPOINT", "CREATE TABLE later (n INT)")
        managed.wait_rows("SELECT n FROM later", [], [standby])
        standby.stop()
        file = standby.store.data_dir / path
        assert b"apple" in file.read_bytes()
        if writer.db.column("SHOW data_checksums") == ["on"]:
            run(program(engine, "pg_checksums"), "--disable", standby.store.data_dir)
        file.write_bytes(file.read_bytes().replace(b"apple", b"rotte"))
        standby.start()
        managed.wait_redundant(managed[:2])
    else:
        unlock = ["SET GLOBAL super_read_only = 0"] * (engine == "mysql")
        rot = "UPDATE items SET name = 'rotte' WHERE id = 1"
        standby.own().db.sql(*unlock, "SET sql_log_bin = 0", rot)
    assert standby.own().db.column(NAMES) == ["pear", "rotte"]
    report = writer.cli("database verify", code=1)
    assert "items" in report and standby.name in report


# Installations


def test_the_relay_listens_on_a_socket(managed, engine):
    for host in managed:
        name = f".s.PGSQL.{host.db.port}" if engine == "postgres" else "mysqld.sock"
        host.settings["database"]["socket"] = str(host.db.directory / name)
    managed.start(*ITEMS, nodes=2)
    standby = managed[1]
    for name in ("plum", "fig"):
        insert = f"INSERT INTO items (name, amount) VALUES ('{name}', 0)"
        if engine == "postgres":
            client = [
                "psql",
                "-X",
                f"-h{standby.db.directory}",
                f"-p{standby.db.port}",
                "-c",
                insert,
            ]
        else:
            socket = standby.settings["database"]["socket"]
            client = [program(engine, engine), "--no-defaults", f"-S{socket}", "-e", insert]
        user = f"{'-U' if engine == 'postgres' else '-u'}{standby.db.admin}"
        standby.run("setpriv", "--reuid=nobody", *client, user, "app")
        # The socket's file outlives the agent.
        standby.kill()
        standby.start()
        managed.wait_redundant(managed[:2])
    managed.wait_items(managed[:2], apple=1, pear=2, plum=0, fig=0)


def install_like_debian(host, password):
    """`pg_createcluster`, in an /etc/postgresql and a /run/postgresql that only the agent sees."""
    version = max(os.listdir("/usr/lib/postgresql"), key=float)
    etc, sockets = (host.db.directory / name for name in ("etc", "run"))
    host.store.data_dir = host.db.directory / version / "main"
    for directory in (etc, sockets, host.store.data_dir.parent):
        directory.mkdir()
        shutil.chown(directory, "postgres", "postgres")
    secret = host.db.directory / "password"
    secret.write_text(password)
    options = ["-d", host.store.data_dir, "-p", host.db.port, "-l", host.db.directory / "log"]
    command = ["pg_createcluster", version, "main", *options, "--", f"--pwfile={secret}"]
    host.run(*command, env={"PG_CLUSTER_CONF_ROOT": str(etc)})
    assert not (host.store.data_dir / "postgresql.conf").exists()
    host.mount({"/etc/postgresql": etc, "/run/postgresql": sockets})
    host.db.url = f"postgres://postgres:{password}@127.0.0.1:{host.db.port}/postgres"
    host.settings["database"].update(url=host.db.url, data_dir=str(host.store.data_dir))
    del host.settings["database"]["command"]
    return etc


@postgres_only
def test_debians_postgresql_layout(managed):
    configurations = [install_like_debian(host, "secret") for host in managed]
    before = list(map(fingerprint, configurations))
    managed.start()
    first, second, _ = managed
    second.post(*(each.replace("AUTO_ID", second.db.auto_id) for each in ITEMS)).expect(200)
    first.kill()
    wait(lambda: second.post("UPDATE items SET amount = 5").expect(200))
    first.start()
    managed.wait_redundant()
    total = "SELECT SUM(amount) FROM items"
    for host, etc in zip(managed, configurations, strict=True):
        [(file,)] = host.own().db.sql("SHOW ident_file", database=None)
        assert Path(file).is_relative_to(etc)
        wait(lambda host=host: host.own().db.sql(total, database=None) == [(10,)])
    assert list(map(fingerprint, configurations)) == before


@pytest.mark.engines("mariadb")
def test_debians_mariadb_configuration_and_an_account_with_a_password(managed):
    account = "admin@'127.0.0.1'"
    for host in managed:
        sockets = host.db.directory / "run"
        (sockets / "mysqld").mkdir(parents=True)
        shutil.chown(sockets / "mysqld", "mysql", "mysql")
        host.mount({"/run": sockets})
        host.settings["database"]["url"] = host.db.url_as("admin:p%40ss'w%22rd")
        del host.settings["database"]["command"]
    managed.start(
        *ITEMS,
        f"CREATE USER {account} IDENTIFIED BY 'p@ss''w\"rd'",
        f"GRANT ALL ON *.* TO {account} WITH GRANT OPTION",
    )
    first, second, _ = managed
    first.kill()
    wait(lambda: second.post("UPDATE items SET amount = 5").expect(200))
    first.start()
    managed.wait_redundant()
    managed.wait_items(apple=5, pear=5)


def test_moving_from_per_node(managed):
    primary = [host.settings["database"] for host in managed]
    for host in managed:
        host.settings["database"] = {"topology": "per-node", "url": host.db.url}
        host.db.wipe()
    managed[0].db.sql(*ITEMS)
    managed.start()
    writer, *others = managed.roles()
    others[0].post("INSERT INTO items (name, amount) VALUES ('plum', 3)").expect(200)
    for host in (*others, writer):
        host.stop()
    for host, settings in zip(managed, primary, strict=True):
        wait(host.cli, "database uninstall")
        host.store.stop_by_hand()
        host.settings["database"] = settings
    writer.start()
    managed.wait_ready([writer])
    for host in others:
        host.start()
        host.wait_state("blocked")
        host.cli("database adopt")
    managed.wait_redundant()
    assert OWN_PREFIX not in str(dump(writer.db))
    writer.kill()
    wait(lambda: others[0].post("UPDATE items SET amount = 0").expect(200))
    for name in ("fig", "lime"):
        others[1].add_item(name)
    managed.wait_items(others, apple=0, pear=0, plum=0, fig=0, lime=0)
    fig, lime = others[0].db.column(
        "SELECT id FROM items WHERE name IN ('fig', 'lime') ORDER BY id"
    )
    assert lime == fig + 1


def test_of_seeded_servers_that_start_together_one_keeps_its_data(managed):
    for host in managed:
        host.store.create(*ITEMS, f"INSERT INTO items (name, amount) VALUES ('{host.name}', 0)")
    for host in managed:
        host.start(auto_adopt=True)
    managed.wait_redundant()
    [kept] = managed[0].db.column("SELECT name FROM items WHERE amount = 0")
    assert [len(host.store.saved()) for host in managed] == [host.name != kept for host in managed]

    # The other nodes have served, so they do not give way again.
    [source] = [host for host in managed if host.name == kept]
    source.cli("database adopt --as-source")
    for host in managed.without(source):
        host.wait_state("blocked")
        holds(lambda host=host: host.replica()["state"] == "blocked", 1)
        assert len(host.store.saved()) == 1


def test_adopt_as_source(managed):
    source = managed[2]
    source.store.create(*ITEMS, "UPDATE items SET name = 'quince' WHERE name = 'pear'")
    managed.start(*ITEMS, nodes=2)
    source.start()
    source.wait_state("blocked")
    source.cli("database adopt --as-source")
    for host in managed[:2]:
        host.wait_state("blocked")
        host.cli("database adopt")
    managed.wait_redundant()
    managed.wait_items(apple=1, quince=2)
    assert len(managed[0].store.saved()) == 1


def test_a_directory_that_was_started_by_hand_is_not_trusted(managed, engine):
    managed.start(*ITEMS, nodes=2)
    pair = writer, standby = managed.roles()
    for host in (standby, writer):
        host.stop()
    with writer.store.by_hand():
        writer.add_item("plum")
    writer.start()
    managed.wait_ready([writer])
    standby.start()
    wait(lambda: standby.replica()["state"] in ("ready", "blocked"))
    if standby.replica()["state"] == "blocked":
        standby.cli("database adopt")
    managed.wait_redundant(pair)
    managed.wait_items(pair, apple=1, pear=2, plum=0)

    # This time the cluster has gone on without it.
    writer.stop()
    wait(lambda: standby.post("UPDATE items SET amount = 5").expect(200))
    if engine == "postgres":
        # Otherwise the server starts as a read-only standby, which changes nothing.
        writer.cli("database uninstall")
    with writer.store.by_hand():
        writer.add_item("fig")
    writer.start()
    writer.wait_state("blocked")
    writer.cli("database adopt")
    managed.wait_redundant(pair)
    managed.wait_items(pair, apple=5, pear=5, plum=5)


def test_a_backup_restores_a_new_cluster(managed):
    old, *new = managed
    managed.start(*ITEMS, "CREATE VIEW names AS SELECT name FROM items", nodes=1)
    backup, before = managed.directory / "database.backup", dump(old.db)
    old.cli("backup --output", backup)
    old.kill()
    new[0].settings["peer"]["seeds"] = []
    new[0].store.create()
    for count, host in enumerate(new, 1):
        host.start()
        managed.wait_redundant(new[:count])
    new[1].cli("restore --as-new", backup)
    managed.wait_dump(before, new)


# Bad input


@pytest.mark.parametrize("port", ["same_port", "other_port"])
def test_the_systems_service_still_runs(managed, port):
    host = managed[0]
    host.store.create(*ITEMS)
    if port == "other_port":
        host.settings["database"]["url"] = host.db.url.replace(str(host.db.port), str(free_ports()))
    with host.store.by_hand():
        host.start()
        wait_refusal(host, "stop|disable", "in use|running|runs")
        host.add_item("plum")
        if host.agent.running:
            host.stop()
        assert host.db.process.running
    assert_intact(host, ["apple", "pear", "plum"])


def test_a_missing_server_binary(managed):
    host = managed[0]
    host.store.create(*ITEMS)
    before, command = fingerprint(host.store.data_dir), host.settings["database"]["command"]
    command[0] = str(managed.directory / "absent" / Path(command[0]).name)
    host.start()
    wait_refusal(host, "/absent/", "command|install")
    assert fingerprint(host.store.data_dir) == before


@postgres_only
def test_different_major_versions(managed):
    first, second, third = managed
    third.store.create(*ITEMS)
    before = fingerprint(third.store.data_dir)
    managed.start(*ITEMS, nodes=1)
    versions = []
    for binary in (program("postgres", "postgres"), os.environ["OTHER_POSTGRES"]):
        versions.append(re.search(r"\) (\d+)", run(binary, "--version"))[1])
    assert len(set(versions)) == 2
    # One joiner has no data. The other's does not suit its own server.
    for host in (second, third):
        host.settings["database"]["command"][0] = os.environ["OTHER_POSTGRES"]
        host.start()
        wait_refusal(host, "version", *(rf"\b{each}\b" for each in versions))
    assert fingerprint(third.store.data_dir) == before
    first.post("DELETE FROM items").expect(200)


@pytest.mark.engines("mysql")
def test_mariadb_does_not_join_mysql(managed):
    first, second, _ = managed
    managed.start(*ITEMS, nodes=1)
    second.settings["database"]["command"] = [program("mariadb", "mariadbd"), "--no-defaults"]
    second.start()
    wait_refusal(second, "mariadb", "mysql")
    first.post("DELETE FROM items").expect(200)


@pytest.mark.parametrize("role", ["founder", "joiner"])
def test_a_wrong_password_is_reported(managed, engine, role):
    first, second, _ = managed
    first.store.create(*ITEMS)
    with first.store.by_hand() as db:
        db.create_account("secret", privileged=True)
    if engine == "postgres":
        rules = first.store.data_dir / "pg_hba.conf"
        strict = [f"host {each} agent all scram-sha-256\n" for each in ("all", "replication")]
        rules.write_text("".join(strict) + rules.read_text())
    if role == "joiner":
        managed.start(nodes=1)
    host = first if role == "founder" else second
    host.start(url=host.db.url_as("agent:hunter2"))
    wait_refusal(host, "password")
    assert "hunter2" not in host.agent.log.read_text()
    if host.agent.running:
        assert "hunter2" not in host.get("/v1/database").text
    assert_intact(first)


@postgres_only
def test_peer_authentication(managed):
    host = managed[0]
    install_like_debian(host, "secret")
    sockets = host.db.directory / "run"
    host.start(url=f"host={sockets} port={host.db.port} user=postgres dbname=postgres")
    wait_refusal(host, "socket|peer", "TCP|127.0.0.1|loopback")
    host.kill()
    host.start(url=host.db.url.replace(":secret", ""))
    wait_refusal(host, "password")
    host.kill()
    host.start(url=host.db.url, socket=str(sockets / f".s.PGSQL.{host.db.port}"))
    managed.wait_ready([host])
    # The relay must not lend its own identity, or the owner's, to a client.
    for user in ("postgres", "nobody"):
        psql = ["setpriv", f"--reuid={user}", "psql", "-XAtw", f"-h{sockets}", f"-p{host.db.port}"]
        psql += ["-Upostgres", "-cSELECT 7"]
        assert "no password supplied" in host.run(*psql, code=2)
        assert host.run(*psql, env={"PGPASSWORD": "secret"}) == "7\n"


def test_a_data_directory_of_another_cluster(managed):
    first, member, stranger = managed
    stranger.settings["peer"]["seeds"] = []
    stranger.store.create(*ITEMS, "UPDATE items SET name = 'quince' WHERE name = 'pear'")
    stranger.start()
    managed.wait_ready([stranger])
    stranger.stop()
    managed.start(*ITEMS, nodes=2)
    member.stop()
    shutil.rmtree(member.store.data_dir)
    stranger.store.data_dir.rename(member.store.data_dir)
    member.start()
    member.wait_state("blocked")
    wait_refusal(member, "adopt")
    assert first.db.column(NAMES) == ["apple", "pear"]
    assert_intact(member, ["apple", "quince"])


@pytest.mark.parametrize("owner", ["nobody", "root"])
def test_a_data_directory_with_the_wrong_owner(managed, engine, owner):
    if owner == "root" and engine != "postgres":
        pytest.skip("only PostgreSQL refuses to run as root")
    host = managed[0]
    host.store.create(*ITEMS)
    shutil.chown(host.store.data_dir, owner)
    host.start()
    wait_refusal(host, "own|belongs")
    host.kill()
    shutil.chown(host.store.data_dir, host.store.owner)
    assert_intact(host)


@pytest.mark.parametrize("role", [0, 1], ids=["writer", "standby"])
def test_a_full_disk_is_reported(managed, role, request):
    victim = managed[role]
    disk, filler = victim.db.directory, victim.db.directory / "filler"
    run("mount", "-t", "tmpfs", "-o", "size=1500m,mode=755", "tmpfs", disk)
    request.addfinalizer(lambda: run("umount", "--lazy", disk))
    shutil.chown(disk, victim.store.owner, victim.store.owner)
    managed.start(*SCHEMA)
    history, healthy = History(timeout=6), managed.without(victim)

    def reported():
        problems = str(victim.replica()["problems"]).replace(str(managed.directory), "")
        if re.search("space|full", problems):
            return True
        # The server first uses up the files that it has allocated.
        add_ballast(healthy[0].db, 2)
        return False

    with history.clients(managed.clients(healthy)):
        run("fallocate", "--length", shutil.disk_usage(disk).free - 64 * MIB, filler)
        with pytest.raises(OSError, match="No space"), filler.open("ab", buffering=0) as file:
            for _ in range(100_000):
                file.write(bytes(4096))
        wait(reported)
        wait(add_ballast, healthy[0].db, 40)
        history.wait_acknowledged(managed.clients(healthy))
        filler.unlink()
    # MySQL and MariaDB repeat a write to a full disk only after 60 s.
    retried = time.monotonic() + 60
    while victim.replica()["state"] != "ready" and time.monotonic() < retried:
        time.sleep(0.2)
    managed.wait_redundant()
    managed.check(history)
    victim.cli("database verify")


@pytest.mark.parametrize("victim", ["joiner", "writer"])
def test_an_interrupted_copy_starts_again(managed, victim):
    writer, joiner, _ = managed
    joiner.store.create(*ITEMS, "UPDATE items SET name = 'quince' WHERE name = 'pear'")
    managed.start(*ITEMS, nodes=1)
    add_ballast(writer.db, 60)
    joiner.start()
    joiner.wait_state("blocked")

    def received():
        [link] = json.loads(joiner.run("ip", "-json", "-stats", "link", "show", "eth0"))
        return link["stats64"]["rx"]["bytes"]

    writer.run(*"tc qdisc add dev eth0 root tbf rate 40mbit burst 256k latency 50ms".split())
    # The command waits for the copy.
    command = Process(managed.directory / "adopt.log")
    with joiner.network:
        command.start(joiner.binary, "database", "adopt", "--config", joiner.config)
    wait(lambda: received() > 10 * MIB)
    assert joiner.replica()["state"] == "copying"
    joiner.get("/readyz").expect(503)
    host = joiner if victim == "joiner" else writer
    host.kill()
    writer.run(*"tc qdisc del dev eth0 root".split())
    host.start()
    wait(lambda: joiner.replica()["state"] in ("ready", "blocked"))
    # The agent need not remember the consent.
    if joiner.replica()["state"] == "blocked":
        joiner.cli("database adopt")
    managed.wait_redundant(managed[:2])
    managed.wait_rows("SELECT SUM(LENGTH(content)) FROM ballast", [(60 * MIB,)], managed[:2])
    assert not joiner.store.data_dir.with_name("data.copy").exists()
    joiner.stop()
    [saved] = joiner.store.saved()
    shutil.rmtree(joiner.store.data_dir)
    saved.rename(joiner.store.data_dir)
    assert_intact(joiner, ["apple", "quince"])


def test_a_standby_is_away_for_longer_than_the_log_is_kept(managed, engine):
    managed.start(*ITEMS, log_max="32MiB")
    writer, _, absent = managed.roles()
    absent.kill()
    inode = absent.store.data_dir.stat().st_ino
    add_ballast(writer.db, 200)

    def bounded():
        if engine == "postgres":
            # Files beyond the current one are recycled, and hold no log.
            old = "name <= pg_walfile_name(pg_current_wal_lsn())"
            sizes = writer.db.sql(
                "CHECKPOINT", f"SELECT name, size FROM pg_ls_waldir() WHERE {old}"
            )
        else:
            sizes = writer.db.sql("SHOW BINARY LOGS")
        assert sum(row[1] for row in sizes) <= 80 * MIB, sizes

    wait(bounded)
    absent.start()
    managed.wait_redundant()
    managed.wait_rows("SELECT SUM(LENGTH(content)) FROM ballast", [(200 * MIB,)])
    assert absent.store.data_dir.stat().st_ino != inode


def test_a_hung_server_is_reported_and_writes_resume(managed):
    managed.start(*ITEMS)
    writer, other, _ = managed.roles()
    with freeze_server(managed, writer, None):
        print(writer.wait_problem("respon"))
        wait(lambda: other.post("UPDATE items SET amount = 5").expect(200))
    managed.wait_redundant()
    managed.wait_items(apple=5, pear=5)


def test_a_server_that_crashes_in_a_loop(managed, engine):
    first, other, _ = managed
    first.store.create(*ITEMS)
    file = first.store.data_dir / "postgresql.conf"
    if engine != "postgres":
        file = first.db.directory / "my.cnf"
        file.write_text("[mysqld]\n")
        first.settings["database"]["command"][1] = f"--defaults-file={file}"
    managed.start()
    valid = file.read_text()
    file.write_text(f"{valid}\nmisspelled_setting = 1\n")
    with kill_server(managed, first, None):
        print(first.wait_problem("misspelled_setting"))
        wait(lambda: other.post("UPDATE items SET amount = 5").expect(200))
    file.write_text(valid)
    managed.wait_redundant()
    managed.wait_items(apple=5, pear=5)


def test_more_connections_than_the_server_allows(managed):
    """The agents triple the limit."""
    for host in managed:
        host.settings["database"]["command"].append("--max-connections=9")
    managed.start(*ITEMS)
    writer, standby, _ = managed.roles()
    first_term, sessions = term(writer), []
    with ExitStack() as stack:
        with pytest.raises(ERRORS, match="(?i)too many"):
            for _ in range(30):
                sessions.append(stack.enter_context(standby.db.session()))
        # A full server is not a failed one.
        holds(lambda: sessions[0]("UPDATE items SET amount = amount + 1") == 2, 8)
        assert term(writer) == first_term
        print(writer.wait_problem("connections"))
    managed.wait_redundant()
    standby.post("UPDATE items SET amount = 5").expect(200)
    managed.wait_items(apple=5, pear=5)
