"""A PostgreSQL commit that is told not to wait for a standby is held until one has it."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import psycopg
import pytest

from harness.nodes import ITEMS
from harness.support import run, wait

pytestmark = pytest.mark.engines("postgres")

# With `off`, the server sends the standbys nothing until its log writer runs, so their silence
# cannot reveal the commit.
SETTINGS = ["--wal_writer_delay=10s", "--autovacuum=off"]
ROUTINE = """CREATE FUNCTION hurry() RETURNS text LANGUAGE sql
    AS $$ SELECT set_config('synchronous_commit', 'off', true) $$"""


def start(managed, *statements):
    pem = managed.directory / "server.pem"
    request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=db"
    run(*request.split(), "-keyout", pem, "-out", pem)
    shutil.chown(pem, "postgres")
    pem.chmod(0o600)
    tls = ["--ssl=on", f"--ssl_cert_file={pem}", f"--ssl_key_file={pem}"]
    for host in managed:
        host.settings["database"]["command"] += [*tls, *SETTINGS]
    managed.start(*ITEMS, *statements)
    return managed.roles()


def connect(host, user="postgres", sslmode="disable", **options):
    with host.network:
        url = host.db.url_as(user)
        return closing(psycopg.connect(url, autocommit=True, sslmode=sslmode, **options))


def insert(name):
    return f"INSERT INTO items (name) VALUES ('{name}')"


def assert_waits(writer, connection, statement):
    """A standby must have flushed the log up to each commit by the time that it returns."""
    confirmed = "SELECT max(flush_lsn) > '{}' FROM pg_stat_replication"
    with writer.own().db.session() as own:
        for _ in range(5):
            [(before,)] = own("SELECT pg_current_wal_insert_lsn()")
            connection.execute(statement)
            assert own(confirmed.format(before)) == [(True,)], statement
            connection.execute("DELETE FROM items WHERE id > 2")


def test_a_weakened_commit_returns_only_once_a_standby_has_it(managed):
    writer, standby, other = start(managed, "CREATE ROLE shop LOGIN SUPERUSER")
    for host, sslmode in [(writer, "disable"), (standby, "require")]:
        with connect(host, sslmode=sslmode) as session:
            session.execute("SET synchronous_commit = off")
            assert_waits(writer, session, insert("plum"))
    with connect(writer, options="-c synchronous_commit=off") as session:
        assert_waits(writer, session, insert("plum"))

    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        admin = stack.enter_context(connect(writer, sslmode="require"))
        admin.execute("ALTER ROLE shop SET synchronous_commit = off")
        session = stack.enter_context(connect(writer, "shop"))
        admin.execute("ALTER ROLE shop RESET synchronous_commit")
        assert_waits(writer, session, insert("plum"))
        session.execute(insert("kept"))
        with managed.isolating(writer):
            commit = pool.submit(session.execute, insert("unconfirmed"))
            with pytest.raises(psycopg.OperationalError):
                commit.result()
            names = wait(other.db.column, "SELECT name FROM items ORDER BY name")
            assert names == ["apple", "kept", "pear"]


def test_a_routine_cannot_weaken_a_commit(managed):
    writer, *_ = start(managed, ROUTINE)
    with connect(writer) as session:
        assert_waits(writer, session, f"SELECT hurry(); {insert('plum')}")
