"""More seeds of test_differential.py, and what has broken other tools. `scripts/soak files`."""

import json
import os
import shlex
import sqlite3
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from select import select

import pytest

from apps import storage_app
from harness.cluster import hosts_of
from harness.faults.pages import inflict
from harness.faults.primary import kill_host
from harness.nodes import AGENT
from harness.steps import directories
from harness.steps.differential import TABLE, pair_of, run_seed
from harness.steps.history import SCHEMA, History
from harness.stores import Pages
from harness.support import parallel, run, wait

SEEDS = os.environ.get("DATABASE_SEEDS", "1").split(",")
pytestmark = [pytest.mark.engines("sqlite"), pytest.mark.usefixtures("engine")]


def fill(rows, size=4000):
    return f"""WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
        INSERT INTO t (body) SELECT printf('%.{size}c', 'x') FROM n"""


CHANGES = {
    "a directory becomes a link to another": [
        ("shell", "mkdir A B; echo a >A/a; cp A/a B; echo b >B/b"),
        ("shell", "rm -r A; ln -s B A"),
    ],
    "a file moves into a directory of its own name": [
        ("shell", "echo text >test"),
        ("shell", "mv test test_; mkdir test; mv test_ test/test"),
    ],
    "a directory and the link to it swap names": [
        ("shell", "mkdir -p 'My P/in'; seq 9 | split -l1 - 'My P/in/'; ln -s 'My P' P"),
        ("shell", "rm P; mv 'My P' P; ln -s P 'My P'"),
    ],
    "a file and a dangling link replace each other": [
        ("shell", "touch file; ln -s nowhere link"),
        ("shell", "rm file link; ln -s nowhere file; touch link"),
    ],
    "a database shrinks": [
        ("sql", "auto.db", "PRAGMA auto_vacuum = FULL", TABLE, fill(3000)),
        ("sql", "auto.db", fill(3000), "DELETE FROM t WHERE id > 10"),
    ],
    "large transactions with a full-text index are rolled back": [
        (
            "sql",
            "text.db",
            "CREATE TABLE t (id INTEGER PRIMARY KEY CHECK (id < 2000), body)",
            "CREATE VIRTUAL TABLE f USING fts5(body)",
            "CREATE TRIGGER i AFTER INSERT ON t BEGIN INSERT INTO f VALUES (new.body); END",
        ),
        *[
            ("sql", "text.db", "PRAGMA cache_size = 5", "SAVEPOINT a", fill(2500, 300)),
            ("sql", "text.db", fill(3)),
        ]
        * 3,
    ],
    "a large table is dropped and the database vacuumed": [
        ("sql", "large.db", "PRAGMA journal_mode = WAL", TABLE),
        ("sql", "large.db", "PRAGMA wal_autocheckpoint = 0", fill(20_000)),
        ("sql", "large.db", "DROP TABLE t", "VACUUM", TABLE, fill(1)),
    ],
}
CRASH = """import os, sqlite3, sys
link = sqlite3.connect(sys.argv[1], isolation_level=None)
for statement in sys.argv[2:]: link.execute(statement)
os._exit(0)"""


def wait_same_everywhere(pair):
    """Reads the standbys' files too, which they may notice and compare again."""
    expected = storage_app.apply(pair.plain, "state", ".")
    for host in pair.hosts:
        wait(lambda h=host: storage_app.apply(h.files, "state", ".") == expected)


@pytest.mark.parametrize("run_on", ["writer", "all"])
@pytest.mark.parametrize("seed", SEEDS)
def test_the_app_sees_a_plain_directory(directory, seed, run_on):
    with pair_of(directory, run_on) as pair:
        run_seed(pair, seed, rounds=3, steps=100)


def test_changes_of_kind_and_size_are_replicated(directory):
    with pair_of(directory, "writer") as pair:
        pair.hosts.start()
        for name, operations in CHANGES.items():
            print(name)
            for operation in operations:
                pair.run(pair.hosts[1], *operation)
            wait_same_everywhere(pair)
        pair.wait_whole()
        pair.kill_and_compare(pair.hosts.roles()[0])


def test_a_database_grows_while_another_connection_checkpoints_it(directory):
    with pair_of(directory, "writer") as pair:
        pair.hosts.start()
        pair.run(pair.hosts[0], "sql", "a.db", "PRAGMA journal_mode = WAL", TABLE)
        work = [fill(30), "PRAGMA wal_checkpoint(TRUNCATE)", "PRAGMA wal_checkpoint(PASSIVE)"]

        def repeat(number):
            for _ in range(150):
                pair.run(pair.hosts[number], "sql", "a.db", work[number])

        parallel(repeat, range(3))
        pair.kill_and_compare(pair.hosts.roles()[0])


def test_databases_change_while_the_agents_are_stopped(directory):
    with pair_of(directory, "writer") as pair:
        pair.hosts.start()
        writer, *standbys = pair.hosts.roles()
        for name in ("checkpointed.db", "torn.db", "idle.db"):
            pair.run(writer, "sql", name, TABLE, fill(200))
        pair.wait_copied()
        for host in (*standbys, writer):
            host.stop()
        torn = ["PRAGMA journal_mode = DELETE", "PRAGMA cache_size = 1", "BEGIN", "DELETE FROM t"]
        for root in (writer.files, pair.plain):
            storage_app.apply(root, "sql", "checkpointed.db", fill(300), "PRAGMA wal_checkpoint")
            run(sys.executable, "-c", CRASH, root / "torn.db", *torn, fill(500, 900))
            assert (root / "torn.db-journal").exists()
        for host in (writer, *standbys):
            host.start()
        pair.wait_whole()
        pair.run(writer, "sql", "idle.db", fill(1))
        pair.kill_and_compare(pair.hosts.roles()[0])


def test_sqlite_and_files_are_upgraded_node_by_node(directory):
    history = History()
    with hosts_of(directory, "sqlite", Pages) as hosts:
        for host in hosts:
            host.binary = Path(os.environ["RELEASED_AGENT"])
            directories.replicate(host)
        hosts.start(*SCHEMA)
        for host in hosts[:2]:
            host.stop()
            host.binary = AGENT
            host.start()
            hosts.wait_redundant()
        # Each version is the writer for the other's proxy and standby, and is then lost.
        for writer in (hosts[0], hosts[2]):
            if hosts.roles()[0] is not writer:
                hosts.hand_over(writer)
            inflict(hosts, history, None, [(kill_host, 0)])


def test_the_end_of_a_response_waits_for_a_commit_after_its_head(directory):
    with pair_of(directory, "writer") as pair:
        pair.hosts.start()
        writer, *standbys = pair.hosts.roles()
        pair.run(writer, "sql", "a.db", TABLE)
        wait(lambda: all((host.files / "a.db").exists() for host in standbys))
        commit = shlex.join([sys.executable, "-c", CRASH, "a.db", fill(1)])
        script = f"until [ -e ../go ]; do sleep 0.01; done; {commit}; touch ../done"
        with writer.network, closing(HTTPConnection("127.0.0.1", writer.proxy, timeout=60)) as link:
            link.request("POST", "/late", json.dumps(["shell", script]))
            response = link.getresponse()
            with ExitStack() as readers:
                # A standby cannot update a file that another program has open.
                for host in standbys:
                    reader = readers.enter_context(closing(sqlite3.connect(host.files / "a.db")))
                    assert reader.execute("SELECT * FROM t").fetchall() == []
                writer.files.with_name("go").touch()
                wait(writer.files.with_name("done").exists)
                assert select([link.sock], [], [], 0.3)[0] == []
            assert response.read() == b"null"
