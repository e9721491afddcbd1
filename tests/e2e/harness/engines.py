"""Database servers, and one interface to a database of each engine."""

import os
import re
import shutil
import signal
import sqlite3
import time
from contextlib import closing, contextmanager
from pathlib import Path

import psycopg
import pymysql
import pytest

from harness.support import SCRIPTS, TIMEOUT, Process, free_ports, run, wait

SERVERS = ("mariadb", "mysql", "postgres")
OWN_PREFIX = "_basic_agent"
VIOLATIONS = (sqlite3.IntegrityError, pymysql.IntegrityError, psycopg.IntegrityError)
# The drivers raise these for lost connections, deadlocks and lock timeouts.
INTERRUPTIONS = (pymysql.OperationalError, psycopg.OperationalError)
ERRORS = (psycopg.Error, pymysql.Error)


class Database:
    @contextmanager
    def session(self, **options):
        """Yields a function that runs a statement on one autocommit connection."""
        with closing(self.connect(**options)) as connection:

            def execute(statement):
                cursor = connection.cursor()
                cursor.execute(statement.replace("AUTO_ID", self.auto_id))
                return list(cursor.fetchall()) if cursor.description else cursor.rowcount

            yield execute

    def sql(self, *statements, **options):
        """Returns the rows or the row count of the last statement."""
        with self.session(**options) as execute:
            return [execute(statement) for statement in statements][-1]

    def write_first(self, statement):
        """Runs a statement, and returns once any further write has a later time.

        SQLite's clock counts milliseconds, and two writes within one of them have no order.
        """
        self.sql(statement)
        written = time.time_ns() // 1_000_000
        wait(lambda: time.time_ns() // 1_000_000 > written)

    def column(self, query):
        return [row[0] for row in self.sql(query)]

    def rows(self):
        """The INSERT statements for the app's tables in the engine's own dump, sorted."""
        inserts = re.findall(r"^INSERT INTO .*?\);$", self.dump(), re.MULTILINE | re.DOTALL)
        internal = re.compile(rf"INSERT INTO \W?({OWN_PREFIX}|sqlite_)")
        return sorted(insert for insert in inserts if not internal.match(insert))


class Sqlite(Database):
    auto_id = "INTEGER PRIMARY KEY AUTOINCREMENT"
    begin = "BEGIN IMMEDIATE"
    block_users = [begin]
    process = None

    def __init__(self, directory):
        self.path = directory.with_suffix(".sqlite")
        self.url = f"sqlite:{self.path}"

    def connect(self):
        connection = sqlite3.connect(self.path, timeout=TIMEOUT, isolation_level=None)
        connection.execute("PRAGMA foreign_keys = ON")
        return connection

    def wipe(self):
        for suffix in ("", "-wal", "-shm"):
            Path(f"{self.path}{suffix}").unlink(missing_ok=True)
        self.sql("PRAGMA journal_mode = WAL")

    def dump(self):
        with closing(self.connect()) as connection:
            connection.execute("BEGIN")
            return "\n".join(connection.iterdump())

    def load(self, script):
        with closing(self.connect()) as connection:
            connection.executescript("PRAGMA foreign_keys = OFF;" + script.read_text())

    def schema(self):
        return self.sql("SELECT name, sql FROM sqlite_master ORDER BY name")

    def close(self):
        pass


class Server(Database):
    """The database `app` on a server of its own."""

    begin = "BEGIN"

    def __init__(self, engine, directory, zone="+00:00"):
        self.engine = engine
        self.directory = directory
        self.zone = zone
        self.port = free_ports()
        self.url = self.url_as(self.admin)
        self.process = Process(directory.with_suffix(".log"))
        self.extra = ()

    def url_as(self, credentials):
        return f"{self.scheme}://{credentials}@127.0.0.1:{self.port}/app"

    def start(self, *extra):
        """Starts the server, or restarts it if it runs with other options."""
        if extra != self.extra:
            self.process.kill(self.shutdown_signal)
        self.extra = extra
        if not self.process.running:
            script = (SCRIPTS / "database-server", self.engine, self.directory, self.port)
            self.process.start(*script, *self.options(), *extra)
        wait(lambda: not self.process.running or self.sql("SELECT 1", database=None))
        if not self.process.running:
            pytest.fail(self.process.tail(20))

    def kill(self):
        self.process.kill(self.crash_signal)

    def close(self):
        self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)


class Mysql(Server):
    scheme = "mysql"
    admin = "root"
    account = "agent@'127.0.0.1'"
    auto_id = "BIGINT PRIMARY KEY AUTO_INCREMENT"
    block_users = ["LOCK TABLES users READ"]
    read_only = "--innodb-read-only"
    shutdown_signal = signal.SIGTERM
    crash_signal = signal.SIGKILL

    def options(self):
        return [f"--default-time-zone={self.zone}"]

    def connect(self, database="app"):
        return pymysql.connect(
            host="127.0.0.1",
            port=self.port,
            user=self.admin,
            database=database,
            autocommit=True,
            read_timeout=TIMEOUT,
            ssl_disabled=True,
        )

    def wipe(self):
        self.start()
        self.sql(
            "DROP DATABASE IF EXISTS app",
            "CREATE DATABASE app",
            f"DROP USER IF EXISTS {self.account}",
            "SET GLOBAL auto_increment_increment = 1, GLOBAL auto_increment_offset = 1",
            database=None,
        )

    def create_account(self, password, privileged):
        self.sql(
            f"CREATE USER {self.account} IDENTIFIED BY '{password}'",
            f"GRANT {'ALL ON *.*' if privileged else 'SELECT ON app.*'} TO {self.account}",
        )

    def dump(self, *options):
        tool = "mariadb-dump"
        if self.engine == "mysql":
            tool = Path(os.environ["MYSQLD"]).with_name("mysqldump")
        login = f"--no-defaults -h127.0.0.1 -P{self.port} -uroot"
        style = "--compact --single-transaction --skip-extended-insert --complete-insert --hex-blob"
        return run(tool, *login.split(), *style.split(), *options, "app")

    def load(self, script):
        login = f"--no-defaults -h127.0.0.1 -P{self.port} -uroot"
        run("mariadb", *login.split(), "-e", f"source {script}", "--abort-source-on-error", "app")

    def schema(self):
        return re.sub(r" AUTO_INCREMENT=\d+", "", self.dump("--no-data", "--routines"))


class Postgres(Server):
    scheme = "postgres"
    admin = "postgres"
    auto_id = "BIGSERIAL PRIMARY KEY"
    block_users = ["BEGIN", "LOCK TABLE users IN EXCLUSIVE MODE"]
    read_only = "--default-transaction-read-only=on"
    # SIGQUIT forces crash recovery like SIGKILL, but also ends the backends.
    shutdown_signal = signal.SIGINT
    crash_signal = signal.SIGQUIT

    def options(self):
        rules = self.directory.with_suffix(".hba")
        rules.write_text("host all postgres all trust\nhost all all all scram-sha-256\n")
        rules.chmod(0o644)
        return [f"--timezone=UTC{self.zone}", f"--hba-file={rules}"]

    def connect(self, database="app"):
        options = f"-c statement_timeout={TIMEOUT}s"
        return psycopg.connect(
            self.url, dbname=database or "postgres", autocommit=True, options=options
        )

    def wipe(self):
        self.start()
        self.sql("DROP DATABASE IF EXISTS app WITH (FORCE)", "CREATE DATABASE app", database=None)
        if self.sql("SELECT 1 FROM pg_roles WHERE rolname = 'agent'"):
            self.sql("DROP OWNED BY agent", "DROP ROLE agent")

    def create_account(self, password, privileged):
        self.sql(f"CREATE USER agent PASSWORD '{password}' {'SUPERUSER' if privileged else ''}")

    def dump(self, *options):
        return run("pg_dump", "--column-inserts", *options, self.url, env={"PGTZ": "UTC"})

    def load(self, script):
        run("psql", "-Xv", "ON_ERROR_STOP=1", "-f", script, self.url)

    def schema(self):
        # The key of \restrict is random.
        return re.sub(r"\\(un)?restrict \w+", "", self.dump("--schema-only"))


def create(engine, directory, zone="+00:00"):
    if engine == "sqlite":
        return Sqlite(directory)
    return (Postgres if engine == "postgres" else Mysql)(engine, directory, zone)


def is_deadlock(error):
    mysql_code = pymysql.constants.ER.LOCK_DEADLOCK
    return isinstance(error, psycopg.errors.DeadlockDetected) or mysql_code in error.args


def program(engine, name):
    """The path of one of an engine's programs, chosen as scripts/database-server does."""
    if engine == "mysql":
        return str(Path(os.environ["MYSQLD"]).with_name(name))
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda p: float(p.parent.name))
    path = os.pathsep.join([os.environ["PATH"], "/usr/sbin", *map(str, debian[-1:])])
    found = shutil.which(name, path=path)
    assert found, f"{name} is not installed"
    return found


def server_command(engine):
    if engine == "postgres":
        return [program(engine, "postgres"), "-k", ""]
    options = ["--no-defaults", "--character-set-server=utf8mb4", "--max-allowed-packet=256M"]
    if engine == "mysql":
        return [program(engine, "mysqld"), *options, "--mysqlx=off"]
    return [program(engine, "mariadbd"), *options]


def dump(db):
    """The schema and the rows, without the positions of sequences, which a failover may skip."""
    options = [] if db.engine == "postgres" else ["--routines"]
    if db.engine == "mysql":
        options.append("--set-gtid-purged=OFF")
    lines = re.sub(r" AUTO_INCREMENT=\d+", "", db.dump(*options)).splitlines()
    return [line for line in lines if not re.search(r"(?i)setval\(|^\\(un)?restrict", line)]
