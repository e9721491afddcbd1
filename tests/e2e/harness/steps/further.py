"""A further database server on each host of a cluster whose topology is `primary`."""

import shutil
from contextlib import contextmanager, suppress
from itertools import count

from harness import engines
from harness.support import repeating, run, wait

NAME = "scores"
ROWS = "CREATE TABLE marks (id VARCHAR(32) NOT NULL PRIMARY KEY)"


def other_engine(engine):
    return "mariadb" if engine == "postgres" else "postgres"


def add_further(hosts, engine):
    """Sets `host.further`, which connects to its relay. Only the first host has data."""
    owner = "postgres" if engine == "postgres" else "mysql"
    for host in hosts:
        db = engines.create(engine, hosts.directory / f"{host.name}-{NAME}")
        host.cleanup.callback(db.close)
        host.network.confine(db, "start", "connect", "dump")
        db.directory.mkdir()
        shutil.chown(db.directory, owner, owner)
        host.further = db
        host.settings[f"databases.{NAME}"] = {
            "url": db.url,
            "data_dir": str(db.directory / "data"),
            "command": engines.server_command(engine),
        }
    db = hosts[0].further
    db.start()
    db.sql("CREATE DATABASE app", database=None)
    db.sql(ROWS)
    db.process.kill(db.shutdown_signal)
    run("chown", "-R", f"{owner}:", db.directory / "data")


def further_status(host):
    return host.get(f"/v1/databases/{NAME}").expect(200).json()


def wait_together(hosts):
    """Waits until one host is the writer of both servers, and the others are its standbys."""

    def together():
        [writer] = {host.status()["writer"] for host in hosts}
        for host in hosts:
            status = further_status(host)
            assert status["writer"] == writer, status
            assert len(status["failover"]["standbys"]) == len(hosts) - 1, status
        [writer] = [host for host in hosts if host.name == writer]
        return writer

    return wait(together)


def marks(db):
    return set(db.column("SELECT id FROM marks"))


@contextmanager
def marking(databases, acknowledged):
    """Adds rows through each connection. Yields a function that waits until all succeed."""

    def client(db, numbers):
        def insert():
            with suppress(*engines.ERRORS):
                mark = f"{db.port}-{len(acknowledged)}-{next(numbers)}"
                db.sql(f"INSERT INTO marks VALUES ('{mark}')")
                acknowledged.add(mark)
                return True
            return False

        return insert

    with repeating(*(client(db, count()) for db in databases)) as progress:
        yield progress
