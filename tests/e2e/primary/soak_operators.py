"""What operators, tools and hardware do to the servers of the primary topology.

`scripts/soak primary` runs this.
"""

import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psycopg
import pymysql
import pytest

from harness import faults
from harness.cluster import Cluster
from harness.engines import ERRORS, SERVERS, program
from harness.faults.primary import freeze_agent, hang_disk, lose_power
from harness.nodes import ITEMS
from harness.sql_client import deadline
from harness.support import TIMEOUT, Process, holds, parallel, request, run, wait

pytestmark = pytest.mark.engines(*SERVERS)
postgres_only = pytest.mark.engines("postgres")
mysql_family = pytest.mark.engines("mariadb", "mysql")


def wait_writes(host, amount):
    wait(host.db.sql, f"UPDATE items SET amount = {amount}")


def wait_no_problem(managed):
    managed.wait_redundant()

    def has_none():
        for node in managed[0].status()["nodes"]:
            # The tests' administrator has no password.
            others = [each for each in node["problems"] if "trusts 127" not in each["message"]]
            assert others == []

    wait(has_none)


def depose(managed):
    """Makes the writer's log go on beyond its successor's start, and returns that host."""
    writer, other, _ = managed.roles()
    own = writer.own().db
    with closing(own.connect()) as connection, ThreadPoolExecutor(1) as pool:
        with freeze_agent(managed, writer, None):
            wait(lambda: other.status()["writer"] != writer.name)
            wait_writes(other, 5)
            insert = "INSERT INTO items (name, amount) VALUES ('unacknowledged', 0)"
            commit = pool.submit(connection.cursor().execute, insert)
            holds(lambda: not commit.done(), 1)
            writer.kill()
    writer.start()
    return writer


def offer_tls(managed):
    pem = managed.directory / "server.pem"
    options = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost"]
    run("openssl", *options, "-keyout", pem, "-out", pem)
    shutil.chown(pem, managed[0].store.owner)
    pem.chmod(0o600)
    options = [f"--ssl-cert={pem}", f"--ssl-key={pem}"]
    if managed.engine == "postgres":
        options = ["--ssl=on", f"--ssl_cert_file={pem}", f"--ssl_key_file={pem}"]
    for host in managed:
        host.settings["database"]["command"] += options


def connect(host, tls):
    with host.network:
        if host.db.engine == "postgres":
            mode = "require" if tls else "disable"
            return psycopg.connect(host.db.url, autocommit=True, sslmode=mode)
        connection = pymysql.connect(
            host="127.0.0.1",
            port=host.db.port,
            user="root",
            database="app",
            autocommit=True,
            read_timeout=TIMEOUT,
            **({"ssl": {"check_hostname": False}} if tls else {"ssl_disabled": True}),
        )
    cursor = connection.cursor()
    cursor.execute("SHOW STATUS LIKE 'Ssl_cipher'")
    assert bool(cursor.fetchone()[1]) == bool(tls)
    return connection


# Failover


def test_a_writer_whose_disk_hangs_is_replaced(managed):
    managed.start(*ITEMS)
    writer, other, _ = managed.roles()
    # The checkpoint of this document falls due before the hang is noticed.
    with writer.network:
        request(writer.api, "/v1/data/notes/last", {"text": "new"}, method="PUT").expect(200)
    with hang_disk(managed, writer, None):
        wait(lambda: other.status()["writer"] != writer.name)
        wait_writes(other, 5)
        writer.wait_problem("no sync")
    wait_no_problem(managed)
    managed.wait_items(apple=5, pear=5)


@postgres_only
def test_ending_the_agents_sessions_changes_no_writer(managed):
    managed.start(*ITEMS)
    writer = managed.roles()[0]
    term = writer.status()["failover"]["term"]
    others = "backend_type = 'client backend' AND pid <> pg_backend_pid()"
    for _ in range(10):
        writer.db.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}")
        holds(lambda: writer.status()["failover"]["term"] == term, 0.3)


def test_a_pause_keeps_a_failed_writer(managed):
    managed.start(*ITEMS)
    writer, other, _ = managed.roles()
    assert "at most a day" in other.cli("database pause --for 2days", code=2)
    other.cli("database pause")
    for host in managed:
        host.wait_problem("paused")
    writer.kill()
    holds(lambda: other.status()["writer"] == writer.name, 6)
    other.cli("database resume")
    wait_writes(other, 5)


def test_a_deposed_writer_returns_without_an_operator(managed, engine):
    managed.start(*ITEMS)
    inode = managed.roles()[0].store.data_dir.stat().st_ino
    deposed = depose(managed)
    wait_no_problem(managed)
    managed.wait_items(apple=5, pear=5)
    wait(lambda: not deposed.store.data_dir.with_suffix(".diverged").exists())
    if engine == "postgres":
        assert deposed.store.data_dir.stat().st_ino == inode
        saved = deposed.store.data_dir.with_suffix(".diverged-log").iterdir()
        assert any(b"unacknowledged" in file.read_bytes() for file in saved)
    managed.hand_over(deposed)
    assert deposed.db.column("SELECT COUNT(*) FROM items") == [2]


def test_after_an_override_the_old_writers_data_stays(managed):
    managed.start(*ITEMS, nodes=2)
    writer, standby = managed.roles()
    standby.kill()
    writer.add_item("plum")
    writer.kill()
    standby.start()
    wait(standby.cli, "database writer --lose-writes", standby.name)
    wait_writes(standby, 5)
    writer.start()
    managed.wait_redundant(managed[:2])
    holds(lambda: len(writer.store.saved()) == 1, 3)


def test_the_agent_ends_its_own_frozen_server(managed):
    managed.start(*ITEMS, nodes=1)
    host = managed[0]
    faults.freeze([host.store.server().pid])
    host.agent.child.kill()
    host.agent.child.wait(TIMEOUT)
    host.start()
    wait_writes(host, 5)


def test_a_standby_with_changes_of_its_own_gets_a_new_copy(managed, engine):
    managed.start(*ITEMS)
    writer, standby, _ = managed.roles()
    with suppress(*ERRORS):
        if engine == "postgres":
            standby.own().db.sql("SELECT pg_promote(false)")
        else:
            standby.own().db.sql("INSERT INTO items (name, amount) VALUES ('errant', 0)")
    wait(lambda: len(standby.store.saved()) == 1)
    wait_writes(writer, 5)
    managed.wait_redundant()
    managed.wait_items(apple=5, pear=5)


# PostgreSQL


@postgres_only
def test_standbys_that_cannot_open_elect_a_writer(managed):
    """A standby opens only once the log lists all subtransactions, and it lists at most 64."""
    managed.start(*ITEMS, "CREATE TABLE imported (n INT)")
    writer, *others = managed.roles()
    with writer.db.session() as importing:
        importing("BEGIN")
        for number in range(100):
            importing(f"SAVEPOINT s; INSERT INTO imported VALUES ({number})")
        writer.db.sql("CHECKPOINT")
        writer.add_item("plum", 3)
        managed.wait_items(others, apple=1, pear=2, plum=3)
        for host in others:
            host.own().db.sql("CHECKPOINT")
        lose_power(managed)
    parallel(lambda host: host.start(), others)
    wait(others[0].add_item, "fig", 4)
    writer.start()
    managed.wait_redundant()
    managed.wait_items(apple=1, pear=2, plum=3, fig=4)


@postgres_only
def test_a_cancelled_commit_stays_invisible(managed):
    managed.start(*ITEMS)
    writer = managed.roles()[0]
    insert = "INSERT INTO items VALUES (9, 'plum', 0) ON CONFLICT DO NOTHING"
    with (
        closing(writer.db.connect()) as first,
        closing(writer.db.connect()) as second,
        ThreadPoolExecutor(2) as pool,
        writer.own().db.session() as observe,
        deadline(second),
        managed.isolating(writer),
    ):
        commit = pool.submit(first.execute, insert)
        while not observe("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"):
            assert not commit.done()
        pool.submit(writer.network(first.cancel_safe), timeout=10)
        with pytest.raises(psycopg.OperationalError):
            second.execute(insert)


@contextmanager
def hang_standbys(managed, writer):
    first, second = managed.without(writer)
    with hang_disk(managed, first, None), hang_disk(managed, second, None):
        for host in (first, second):
            status = [Path(f"/proc/{pid}/status") for pid in host.network.pids()]
            wait(lambda files=status: all("TracerPid:\t0" not in it.read_text() for it in files))
        yield


@postgres_only
@pytest.mark.parametrize("fault", [Cluster.isolating, hang_standbys])
def test_a_commit_that_a_signal_cancels_is_not_acknowledged(managed, fault):
    managed.start(*ITEMS)
    writer = managed.roles()[0]
    with (
        closing(writer.db.connect()) as connection,
        ThreadPoolExecutor(1) as pool,
        writer.own().db.session() as observe,
        deadline(connection),
    ):
        # Without the warning, the response looks like any other, as it does with TLS.
        connection.execute("SET client_min_messages = error")
        with fault(managed, writer):
            commit = pool.submit(connection.execute, "INSERT INTO items VALUES (9, 'plum', 0)")
            while not observe("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"):
                assert not commit.done()
            faults.send([connection.info.backend_pid], signal.SIGINT)
            holds(lambda: not commit.done(), 0.5)


# It cancels a session's wait as soon as that begins, and returns once it sees the commit.
CANCEL = {
    "postgres": """CREATE PROCEDURE cancel(victim INT) LANGUAGE plpgsql AS $$ BEGIN
        WHILE NOT EXISTS (SELECT FROM pg_stat_get_activity(victim) WHERE wait_event = 'SyncRep')
        LOOP PERFORM pg_stat_clear_snapshot(); END LOOP;
        PERFORM pg_cancel_backend(victim);
        WHILE NOT EXISTS (SELECT FROM items WHERE id = 9) LOOP PERFORM pg_sleep(0.001); END LOOP;
        END $$""",
    "mysql": """CREATE PROCEDURE cancel(victim INT) BEGIN
        WHILE NOT EXISTS (SELECT 1 FROM information_schema.processlist
            WHERE id = victim AND state LIKE '%semi-sync ACK%') DO DO 0; END WHILE;
        KILL QUERY victim;
        REPEAT DO SLEEP(0.001); SELECT COUNT(*) INTO @seen FROM items WHERE id = 9;
        UNTIL @seen END REPEAT;
        END""",
}


@pytest.mark.parametrize("tls", [0, 1])
def test_a_commit_that_is_cancelled_at_once_is_not_acknowledged(managed, tls):
    cancel_at_once(managed, tls)


@postgres_only
@pytest.mark.parametrize("setting", ["logging_collector=on", "log_min_messages=error"])
def test_no_log_setting_hides_a_cancelled_commit(managed, setting):
    for host in managed:
        host.settings["database"]["command"].append(f"--{setting}")
    cancel_at_once(managed, tls=1)


def cancel_at_once(managed, tls):
    engine = managed.engine
    is_postgres = engine == "postgres"
    offer_tls(managed)
    managed.start(*ITEMS, CANCEL["postgres" if is_postgres else "mysql"])
    writer, other, _ = managed.roles()
    with (
        closing(connect(writer, tls)) as victim,
        closing(connect(writer, tls)) as canceller,
        writer.own().db.session() as observe,
        ThreadPoolExecutor(1) as pool,
        deadline(victim),
        deadline(canceller),
    ):
        if is_postgres:
            victim.execute("SET client_min_messages = error")
            # Otherwise the first reads of the catalogs prune them, which writes to the log.
            victim.execute("VACUUM")
        session = victim.info.backend_pid if is_postgres else victim.thread_id()
        # Whatever the start has left to check is done by then.
        holds(lambda: victim.cursor().execute("UPDATE items SET amount = amount + 1"), 2)
        holds(lambda: victim.cursor().execute("SELECT 1"), 0.2)
        seen = pool.submit(canceller.cursor().execute, f"CALL cancel({session})")
        with managed.isolating(writer), ThreadPoolExecutor(1) as second:
            # The standbys owe no confirmation, so their silence begins only with the commit.
            victim.cursor().execute("SELECT 1")
            insert = "INSERT INTO items VALUES (9, 'plum', 0)"
            commit = second.submit(victim.cursor().execute, insert)
            if engine == "mysql":
                # MySQL goes on waiting.
                sleeping = "SELECT 1 FROM information_schema.processlist WHERE state = 'User sleep'"
                wait(lambda: bool(observe(sleeping)))
                holds(lambda: not observe("SELECT 1 FROM items WHERE id = 9"), 0.5)
            else:
                wait(lambda: bool(observe("SELECT 1 FROM items WHERE id = 9")))
            for outcome in (commit, seen):
                with pytest.raises(ERRORS):
                    outcome.result()
            wait_writes(other, 5)
    managed.wait_redundant()
    managed.wait_items(apple=5, pear=5)


@postgres_only
def test_standbys_use_the_administrator_if_their_account_cannot_be_created(managed):
    managed[0].store.create(*ITEMS)
    with managed[0].store.by_hand() as db:
        db.sql("ALTER FUNCTION pg_ls_dir(text, bool, bool) RENAME TO gone", database="postgres")
    managed.start()
    wait_writes(managed[0], 5)
    users = "SELECT usename FROM pg_stat_replication WHERE state = 'streaming'"
    assert managed[0].db.column(users) == ["postgres"] * 2


@postgres_only
def test_a_rewind_that_is_interrupted_with_its_files_emptied_needs_no_operator(managed):
    managed[0].store.create(*ITEMS)
    managed.start()
    managed.wait_redundant()
    writer, other, _ = managed.roles()
    with closing(writer.own().db.connect()) as own, managed.isolating(writer):
        own.execute("SET synchronous_commit = local; INSERT INTO items VALUES (9, 'plum', 0)")
        wait_writes(other, 5)
        # pg_rewind fetches this table between emptying the agent's file and filling it.
        other.db.sql("CREATE TABLE big AS SELECT generate_series(1, 1000000) AS id")
    member, end = writer.store.data_dir / "basic-agent.json", time.monotonic() + TIMEOUT
    while member.stat().st_size > 0:
        assert time.monotonic() < end, "no rewind has emptied the file"
        time.sleep(0.002)
    writer.agent.kill()
    assert member.stat().st_size == 0
    writer.start()
    managed.wait_redundant()
    managed.wait_items(apple=5, pear=5)


@postgres_only
def test_standbys_copies_and_rewinds_use_the_agents_account(managed):
    first = managed[0]
    first.store.create(*ITEMS, "CREATE ROLE reports LOGIN")
    # The administrator may not replicate, and nobody else may log in.
    (first.store.data_dir / "pg_hba.conf").write_text("host all postgres all trust\n")
    managed.start()
    users = "SELECT usename FROM pg_stat_replication WHERE state = 'streaming'"
    wait(lambda: first.db.column(users) == ["basic_agent_standby"] * 2)

    first.db.sql("ALTER ROLE basic_agent_standby NOLOGIN PASSWORD 'other'")
    first.db.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
    wait_writes(first, 4)
    managed.wait_redundant()

    writer, other, _ = managed.roles()
    with closing(writer.own().db.connect()) as own, managed.isolating(writer):
        own.execute("SET synchronous_commit = local; INSERT INTO items VALUES (9, 'plum', 0)")
        wait_writes(other, 5)
    managed.wait_redundant()
    managed.wait_items(apple=5, pear=5)
    assert "the database was rewound" in writer.agent.log.read_text()

    # The user's rules still apply, from the next reload on.
    writer = managed.roles()[0]
    log_in = writer.network(lambda: psycopg.connect(writer.db.url_as("reports")).close())

    def is_refused():
        with pytest.raises(psycopg.OperationalError, match="pg_hba.conf"):
            log_in()

    # The agent's own reload, for the standby that has returned, would apply the change too.
    in_sync = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
    wait(lambda: writer.db.column(in_sync) == [2])
    holds(is_refused, 2)
    (writer.store.data_dir / "readers").write_text("reports\n")
    (writer.store.data_dir / "pg_hba.conf").write_text("host all postgres,@readers all trust\n")
    holds(is_refused, 2)
    writer.db.sql("SELECT pg_reload_conf()")
    wait(log_in)
    (writer.store.data_dir / "pg_hba.conf").write_text("host all postgres all trust\n")
    writer.db.sql("SELECT pg_reload_conf()")
    wait(
        lambda: (
            "pg_hba.conf" in writer.run("psql", writer.db.url_as("reports"), "-c", "", code=None)
        )
    )


@postgres_only
def test_a_new_password_a_reused_process_id_and_a_log_on_another_disk(managed):
    first, second, _ = managed
    first.store.create(*ITEMS, "CREATE ROLE agent SUPERUSER LOGIN PASSWORD 'first'")
    rules, secret = first.store.data_dir / "pg_hba.conf", managed.directory / "password"
    rules.write_text("host all,replication agent all scram-sha-256\n" + rules.read_text())
    secret.touch(0o600)
    secret.write_text("first")
    managed.start(url=first.db.url_as("agent"), password_file=str(secret))
    first.db.sql("ALTER ROLE agent PASSWORD 'se:co\\nd'")
    secret.write_text("se:co\\nd")
    first.db.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
    wait_writes(first, 5)
    managed.wait_items(apple=5, pear=5)

    second.kill()
    other = Process(managed.directory / "other.log")
    other.start("setpriv", "--reuid=postgres", "sleep", TIMEOUT)
    lock, disk = second.store.data_dir / "postmaster.pid", second.db.directory / "disk"
    lock.write_text(f"{other.child.pid}\n" + lock.read_text().partition("\n")[2])
    (second.store.data_dir / "pg_wal").rename(disk)
    (second.store.data_dir / "pg_wal").symlink_to(disk)
    second.start()
    managed.wait_redundant()
    other.kill()
    second.cli("database adopt")
    assert (second.store.data_dir / "pg_wal").resolve().parent == disk


@postgres_only
def test_a_handover_leaves_a_slow_archive_and_a_slot_behind(managed):
    for host in managed:
        host.settings["database"]["command"] += ["--archive_mode=on", "--archive_command=sleep 20"]
    managed.start(*ITEMS, log_max="64MiB")
    writer, successor, _ = managed.roles()
    writer.db.sql("SELECT pg_create_physical_replication_slot('forgotten', true)")
    writer.db.sql("UPDATE items SET amount = 5", "SELECT pg_switch_wal()")
    successor.cli("database writer", successor.name)
    assert writer.run("pgrep", "--full", "^sleep 20", code=None), "it has waited for the archive"
    wait(lambda: writer.own().db.column("SHOW max_slot_wal_keep_size") == ["64MB"])
    assert successor.db.column("SHOW max_slot_wal_keep_size") == ["-1"]


# MariaDB and MySQL


@mysql_family
def test_a_standby_with_a_backlog_is_reported_and_skipped(managed):
    managed.start(*ITEMS)
    writer, locked, other = managed.roles()
    with ThreadPoolExecutor(1) as pool, locked.own().db.session() as backup:
        backup("FLUSH TABLES WITH READ LOCK")
        wait_writes(writer, 5)
        locked.wait_problem("not yet applied")
        refusal = pool.submit(writer.cli, "database writer", locked.name, code=1)
        holds(lambda: writer.db.sql("SELECT 1") == [(1,)] and not refusal.done(), 3)
        assert "was not changed" in refusal.result()
        writer.kill()
        wait_writes(other, 6)
        assert other.status()["writer"] == other.name


@mysql_family
def test_a_writer_that_dies_within_a_large_transaction_is_replaced(managed):
    rows = ", ".join(f"({number})" for number in range(1500))
    tables = ["CREATE TABLE s (id INT PRIMARY KEY)", "CREATE TABLE t (id INT PRIMARY KEY, b BLOB)"]
    managed.start(*ITEMS, *tables, f"INSERT INTO s VALUES {rows}")
    writer, standby, _ = managed.roles()

    def received():
        files = standby.store.data_dir.glob("basic-agent-relay.0*")
        return sum(file.stat().st_size for file in files)

    with ThreadPoolExecutor(1) as pool:
        insert = pool.submit(writer.db.sql, "INSERT INTO t SELECT id, REPEAT('x', 40000) FROM s")
        while received() < 2_000_000:
            assert not insert.done()
            time.sleep(0.002)
        writer.kill()
    began = time.monotonic()
    wait(standby.db.sql, "UPDATE items SET amount = 5")
    # MySQL's own wait for the rest of the transaction lasts a minute.
    assert time.monotonic() - began < 20
    assert standby.db.column("SELECT COUNT(*) FROM t") in ([0], [1500])


@mysql_family
def test_commits_survive_a_reset_of_the_log(managed, engine):
    managed.start(*ITEMS)
    writer, successor, _ = managed.roles()
    # A former standby remembers the position at which it was promoted.
    for amount in range(10):
        wait_writes(writer, amount)
    managed.hand_over(successor)
    managed.wait_redundant()
    if engine == "mariadb":
        # It refuses while a standby reads the log.
        readers = "SELECT id FROM information_schema.processlist WHERE command = 'Binlog Dump'"
        with managed.isolating(successor), successor.own().db.session() as execute:
            for (reader,) in execute(readers):
                execute(f"KILL {reader}")
            while execute(readers):
                time.sleep(0.01)
            execute("RESET MASTER")
    else:
        successor.db.sql("RESET BINARY LOGS AND GTIDS")
    wait_writes(successor, 50)
    managed.wait_items(apple=50, pear=50)
    managed.wait_redundant()
    managed.roles()[0].kill()
    survivor = next(host for host in managed if host.agent.running)
    assert wait(survivor.db.column, "SELECT amount FROM items") == [50, 50]


@mysql_family
def test_settings_that_are_changed_at_run_time_are_restored(managed, engine):
    managed.start(*ITEMS)
    writer, standby, _ = managed.roles()
    source = "master" if engine == "mariadb" else "source"
    names = ["sync_binlog", f"rpl_semi_sync_{source}_enabled"]
    for name in names:
        writer.db.sql(f"SET GLOBAL {name} = 0")
        wait(lambda name=name: writer.db.column(f"SELECT @@{name}") == [1])
    account = "SELECT COUNT(*) FROM mysql.user WHERE user = 'basic_agent_standby'"
    writer.db.sql("DROP USER basic_agent_standby@'127.0.0.1'")
    managed.wait_rows(account, [(1,)])
    standby.own().db.sql("STOP REPLICA SQL_THREAD")
    wait_writes(writer, 5)
    managed.wait_items(apple=5, pear=5)


@pytest.mark.engines("mariadb")
def test_a_crash_within_a_myisam_statement_leaves_no_difference(managed):
    managed.start(
        *ITEMS,
        "CREATE TABLE old (n INT) ENGINE = MyISAM",
        "INSERT INTO old SELECT 1 FROM seq_1_to_100",
    )
    writer, other, _ = managed.roles()
    with ThreadPoolExecutor(1) as pool:
        update = pool.submit(writer.db.sql, "UPDATE old SET n = SLEEP(0.1)")
        holds(lambda: not update.done(), 2)
        writer.kill()
    wait_writes(other, 5)
    writer.start()
    wait_no_problem(managed)
    managed.wait_rows("SELECT SUM(n) FROM old", [(100,)])


@mysql_family
@pytest.mark.parametrize("tls", [0, 1])
def test_an_outside_replica_confirms_no_commit(managed, engine, tls):
    offer_tls(managed)
    account = "outside@'127.0.0.1'"
    create = f"CREATE USER {account} REQUIRE {'SSL' if tls else 'NONE'}"
    managed.start(*ITEMS, create, f"GRANT REPLICATION SLAVE ON *.* TO {account}")
    writer = managed.roles()[0]
    directory, replica = writer.db.directory / "replica", Process(managed.directory / "replica.log")
    options = ["--no-defaults", "--user=root", f"--datadir={directory}"]
    if engine == "mariadb":
        server, source, status = program(engine, "mariadbd"), "MASTER", "SHOW MASTER STATUS"
        writer.run("mariadb-install-db", *options, "--auth-root-authentication-method=normal")
        options += ["--rpl-semi-sync-slave-enabled"]
    else:
        server, source, status = program(engine, "mysqld"), "SOURCE", "SHOW BINARY LOG STATUS"
        writer.run(server, *options, "--initialize-insecure")
        options += ["--plugin-load=semisync_replica.so", "--rpl-semi-sync-replica-enabled"]
        options += ["--gtid-mode=ON", "--enforce-gtid-consistency", "--mysqlx=OFF"]
    options += [f"--socket={directory}.sock", "--skip-networking", "--server-id=77"]
    options += ["--relay-log=relay"]
    client = ["mariadb", "--no-defaults", f"-S{directory}.sock", "-Ne"]
    [(file, offset, *_)] = writer.db.sql(status)
    follow = f"""CHANGE {"MASTER" if engine == "mariadb" else "REPLICATION SOURCE"} TO
        X_HOST = '127.0.0.1', X_PORT = {writer.db.port}, X_USER = 'outside',
        X_SSL = {tls}, X_SSL_VERIFY_SERVER_CERT = 0, X_LOG_FILE = '{file}', X_LOG_POS = {offset}"""
    with writer.network:
        replica.start(server, *options)
    try:
        wait(writer.run, *client, follow.replace("X_", f"{source}_"))
        clients = "SHOW STATUS LIKE 'Rpl_semi_sync_%_clients'"
        # The server's own port, so that no response is held back.
        with writer.own().db.session() as own, ThreadPoolExecutor(1) as pool:
            writer.run(*client, "START REPLICA IO_THREAD")
            wait(lambda: own(clients)[0][1] == "3")
            with managed.isolating(writer):
                commit = pool.submit(own, "UPDATE items SET amount = 5")
                events = "SHOW RELAYLOG EVENTS IN 'relay.000002'"
                wait(lambda: "Update_rows" in writer.run(*client, events))
                holds(lambda: not commit.done(), 0.5)
    finally:
        replica.kill()
        shutil.rmtree(directory)


@pytest.mark.engines("mariadb")
def test_an_encrypted_server_is_copied(managed):
    keys = managed[0].db.directory / "keys"
    keys.write_text(f"1;{'5a' * 32}\n")
    options = ["--plugin-load-add=file_key_management", f"--file-key-management-filename={keys}"]
    options += ["--innodb-encrypt-tables=ON", "--innodb-encrypt-log=ON", "--encrypt-binlog=ON"]
    for host in managed:
        host.settings["database"]["command"] += options
    managed.start(*ITEMS, nodes=2)
    managed.wait_items(managed[:2], apple=1, pear=2)


@pytest.mark.engines("mysql")
def test_an_imported_server(managed):
    """Older plugins, a long password, a login through the socket, and a dump with GTIDs."""
    password, account = "x" * 44, "agent@'127.0.0.1'"
    first, second = pair = managed[:2]
    for host in pair:
        host.settings["database"]["socket"] = str(host.db.directory / "relay.sock")
    managed.start(
        "INSTALL PLUGIN rpl_semi_sync_master SONAME 'semisync_master.so'",
        f"CREATE USER {account} IDENTIFIED BY '{password}', shop@localhost IDENTIFIED BY 'secret'",
        f"GRANT ALL ON *.* TO {account} WITH GRANT OPTION",
        nodes=2,
        url=first.db.url_as(f"agent:{password}"),
    )
    client = [program("mysql", "mysql"), "--no-defaults", "-ushop", "-NeSELECT 7"]
    client.append(f"-S{second.settings['database']['socket']}")
    assert "Access denied" in second.run(*client, env={"MYSQL_PWD": "wrong"}, code=1)
    assert second.run(*client, env={"MYSQL_PWD": "secret"}) == "7\n"

    with first.db.session() as load:
        load("SET sql_log_bin = 0")
        load("SET GLOBAL gtid_purged = '+11111111-2222-3333-4444-555555555555:1-500'")
        second.wait_problem("sql_log_bin")
        for statement in ITEMS:
            load(statement)
    managed.wait_redundant(pair)
    managed.wait_items(pair, apple=1, pear=2)


@mysql_family
def test_a_server_that_was_killed_during_its_shutdown_starts_again(managed):
    """It had marked its binary log as closed, and InnoDB had not yet written a commit."""
    managed.start(*ITEMS)
    writer, other, _ = managed.roles()
    waiting = "SELECT id FROM information_schema.processlist WHERE state LIKE '%semi-sync ACK%'"
    own = writer.own().db
    with ThreadPoolExecutor(1) as pool, own.session() as execute, managed.isolating(writer):
        pool.submit(execute, "INSERT INTO items (name) VALUES ('plum')")
        wait(lambda: own.column(waiting)[0])
        writer.kill()
    with max(writer.store.data_dir.glob("basic-agent-log.0*")).open("r+b") as log:
        log.seek(21)
        log.write(b"\0")
    wait_writes(other, 7)
    writer.start()
    managed.wait_redundant()
    managed.wait_rows("SELECT amount FROM items WHERE name = 'pear'", [(7,)])
