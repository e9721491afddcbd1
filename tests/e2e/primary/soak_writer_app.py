"""Long runs of test_writer_app.py, and programs that get in the way of SQLite's replication."""

import http.client
import os
import random
import secrets
import shutil
import sqlite3
import sys
from contextlib import closing, contextmanager
from functools import partial
from itertools import pairwise

import pytest

from apps import file_app
from harness import faults
from harness.cluster import hosts_of
from harness.engines import Sqlite
from harness.faults.pages import BALLAST, inflict, kill_in_checkpoint, kill_in_vacuum
from harness.faults.primary import freeze_agent, kill_agent, kill_host, power_cut
from harness.launching import sqlite_app
from harness.nodes import ITEMS
from harness.steps import directories
from harness.steps.history import SCHEMA, History
from harness.steps.journal import Journal
from harness.stores import FencedRows, ManagedServer, Pages
from harness.support import repeating, request, wait

pytestmark = [pytest.mark.engines("sqlite"), pytest.mark.usefixtures("engine")]


@pytest.fixture
def hosts(directory):
    with hosts_of(directory, "sqlite", Pages) as hosts:
        yield hosts


@contextmanager
def wipe_host(hosts, victim, rng):
    with kill_host(hosts, victim, rng):
        shutil.rmtree(victim.data)
        for path in hosts.directory.glob(f"{victim.db.path.name}*"):
            path.unlink()
        yield


@pytest.mark.parametrize("seed", os.environ.get("DATABASE_SEEDS", "1").split(","))
def test_faults_lose_no_transaction_and_start_no_second_copy(hosts, directory, seed):
    print(f"repeat with DATABASE_SEEDS={seed}")
    rng, history, journal = random.Random(seed), History(seed, timeout=6), Journal(directory)
    for host in hosts:
        app = host.settings["app"]
        app["command"] = journal.exclusive("app", host, *app["command"])
        host.settings["jobs.worker"] = {"command": journal.exclusive("worker", host, "sleep", 3600)}
    hosts.start(*SCHEMA, BALLAST)
    anywhere = [faults.cut, freeze_agent, kill_agent, kill_host, wipe_host]
    plan = [(fault, 0) for fault in (*anywhere, kill_in_checkpoint, kill_in_vacuum, power_cut)]
    plan += [(fault, 1) for fault in rng.sample(anywhere, 3)]
    inflict(hosts, history, rng, rng.sample(plan, len(plan)))
    assert journal.lines("overlaps") == []


def test_a_program_that_keeps_a_standbys_file_open_is_reported(hosts):
    hosts.start(*ITEMS)
    writer, standby, _ = hosts
    with standby.db.session() as execute:
        execute("SELECT * FROM items")
        writer.post("UPDATE items SET amount = 5").expect(200)
        standby.wait_problem("keeps it open")
        writer.post("UPDATE items SET amount = 6").expect(200)
    hosts.wait_redundant()
    hosts.wait_items(apple=6, pear=6)
    writer.cli("database verify")


def test_a_write_to_a_standbys_file_is_saved_also_while_its_agent_is_down(hosts):
    history = History()
    hosts.start(*ITEMS, *SCHEMA)
    writer, standby, _ = hosts
    with history.clients([writer]) as progress:
        for _ in range(3):
            with kill_host(hosts, standby, None):
                progress()
            hosts.wait_redundant()
    assert standby.store.saved() == []
    with kill_host(hosts, standby, None):
        standby.add_item("stray")
        writer.post("UPDATE items SET amount = 5").expect(200)
    hosts.wait_redundant()
    hosts.wait_items(apple=5, pear=5)
    [saved] = standby.store.saved()
    standby.wait_problem(saved.name.lower())
    with closing(sqlite3.connect(saved)) as connection:
        assert ("stray",) in connection.execute("SELECT name FROM items").fetchall()
    writer.cli("database verify")


def test_the_app_cannot_leave_wal_mode(hosts):
    hosts.start(*ITEMS)
    writer = hosts[0]
    with pytest.raises(Exception, match="database is locked"):
        writer.db.sql("PRAGMA busy_timeout = 100", "PRAGMA journal_mode = DELETE")
    writer.post("UPDATE items SET amount = 5").expect(200)
    hosts.wait_items(apple=5, pear=5)


def test_a_job_that_hangs_or_outlasts_its_interval_is_reported(hosts):
    every_second = {"schedule": "* * * * * *"}
    hosts.configure("jobs.hung", command=["sleep", "3600"], timeout="1s", **every_second)
    hosts.configure("jobs.slow", command=["sleep", "1.5"], **every_second)
    hosts.configure("jobs.absent", command=["/no/such/program"], **every_second)
    hosts.start(*ITEMS)

    def reported():
        causes = {each.get("subject"): each["cause"] for each in hosts[0].findings()}
        assert "timeout" in causes["job hung"] and "outlasted" in causes["job slow"]
        assert "job absent" in causes

    wait(reported)
    runs = hosts[0].runs("slow")
    assert all(older["ended"] <= newer["started"] for newer, older in pairwise(runs))


def test_sqlite_files_in_a_directory_survive_from_their_first_transaction(hosts):
    for host in hosts:
        host.store.drop_database()
        host.files = host.config.with_name("files")
        host.files.mkdir()
        host.settings["app"]["directories"] = [str(host.files)]
        app = sqlite_app(host.files / "main.db", host.app_port)
        host.settings["app"]["command"] = list(map(str, app))
    hosts.start()
    for number in range(3):
        writer, standby, _ = hosts.roles()
        path = writer.files / f"tenant{number}.sqlite"
        standby.post(f"CREATE TABLE main{number} AS SELECT 1").expect(200)
        standby.each(f"ATTACH '{path}' AS new", "CREATE TABLE new.items AS SELECT 7", "DETACH new")
        with kill_host(hosts, writer, None):
            wait(standby.each, "SELECT 1")
            assert standby.each(f"SELECT * FROM main{number}") == "[(1,)]"
            created = Sqlite(hosts.roles()[0].files / path.name)
            assert created.path.exists() and created.sql("SELECT * FROM items") == [(7,)]
        hosts.wait_redundant()
    hosts[0].cli("directories verify")


@pytest.mark.engines("sqlite", "postgres")
def test_the_app_follows_the_writer_of_rows_or_of_a_server(engine, directory):
    journal, history = Journal(directory), History(timeout=20)
    store = FencedRows if engine == "sqlite" else ManagedServer
    with hosts_of(directory, engine, store) as hosts:
        for host in hosts:
            app = journal.exclusive("app", host, *host.app_command)
            host.settings["app"].update(run_on="writer", command=app)
        hosts.start(*SCHEMA)
        hosts.wait_redundant()
        with history.clients(hosts):
            hosts[1].cli("database writer", hosts[1].name)
            wait(lambda: len(journal.lines("app")) == 2)
        history.check_no_failure()
        with history.clients(hosts):
            for fault in (faults.cut, kill_agent):
                hosts.wait_redundant()
                writer = hosts.roles()[0]
                with fault(hosts, writer, None):
                    history.wait_acknowledged(hosts.without(writer))
        hosts.wait_redundant()
        hosts.check(history)
        assert journal.lines("overlaps") == [] and len(journal.lines("app")) == 4


def test_a_file_that_becomes_a_database_and_is_renamed_leaves_nothing_behind(hosts):
    for host in hosts:
        host.files = host.config.with_name("files")
        host.files.mkdir()
        host.settings["app"]["directories"] = [str(host.files)]
    hosts.start(*ITEMS)
    writer = hosts[0]
    draft = writer.files / "draft"
    draft.touch()
    wait(lambda: all((host.files / "draft").exists() for host in hosts))
    writer.each(f"VACUUM INTO '{draft}'")
    draft.rename(writer.files / "export.db")
    for host in hosts:
        wait(lambda h=host: (h.files / "export.db").exists() and not (h.files / "draft").exists())
    wait(writer.cli, "directories verify")


def test_an_upload_that_only_looks_like_a_database_is_reported_and_stops_nothing(hosts):
    for host in hosts:
        directories.replicate(host)
    hosts.start(*ITEMS)
    writer = hosts[0]
    apps = writer.get("/v1/apps").json()
    (writer.files / "upload").write_bytes(b"SQLite format 3\0xx\2\2" + b"x" * 5000)
    writer.wait_problem("uploads/upload", "not a database")
    assert writer.post("UPDATE items SET amount = 5").expect(200).node == writer.name
    assert writer.get("/v1/apps").json() == apps
    (writer.files / "upload").unlink()
    wait(lambda: "uploads/upload" not in str(writer.replica()["problems"]))


def serve_files(hosts):
    for host in hosts:
        host.store.drop_database()
        directories.replicate(host)
        app = [sys.executable, file_app.__file__, host.app_port, host.files]
        host.settings["app"]["command"] = list(map(str, app))


def upload(host, name, text):
    with host.network:
        return request(host.proxy, f"/{name}", text, method="PUT")


def test_acknowledged_uploads_survive_the_loss_of_the_writer_while_a_standby_is_behind(hosts):
    serve_files(hosts)
    hosts.start()
    acknowledged = set()

    def keep_uploading(host):
        name = secrets.token_hex(8)
        try:
            is_acknowledged = upload(host, name, name * 4000).status == 200
        except (OSError, http.client.HTTPException):
            return False
        if is_acknowledged:
            acknowledged.add(name)
        return is_acknowledged

    for round in range(3):
        writer, *standbys = hosts.roles()
        behind, current = standbys[:: 1 if round % 2 else -1]
        with repeating(partial(keep_uploading, current)) as progress:
            behind.kill()
            for _ in range(10):
                progress()
            writer.kill()
            shutil.rmtree(writer.files)
            behind.start()
            before = set(acknowledged)
            wait(lambda h=current: upload(h, "probe", "").expect(200))
            assert before <= set(os.listdir(hosts.roles()[0].files))
            writer.start()
            hosts.wait_redundant()
    for host in hosts:
        assert all((host.files / name).read_text() == name * 4000 for name in acknowledged)


def test_an_upload_without_a_copy_is_acknowledged_only_by_a_writer_without_standbys(hosts):
    writer, standby, witness = hosts
    serve_files([writer, standby])
    directories.confine(standby, disk="1m")
    writer.start()
    wait(lambda: writer.get("/readyz").expect(200))
    standby.start()
    witness.start_witness()
    hosts.wait_redundant([writer, standby], [witness])
    assert "Basic-Replication" not in upload(writer, "small", "fits").expect(200).headers
    large = upload(writer, "large", "x" * (2 << 20)).expect(200)
    assert large.headers["Basic-Replication"] == "pending"
    assert writer.status()["failover"]["standbys"] == []
    standby.kill()
    assert upload(writer, "alone", "text").expect(200).headers["Basic-Replication"] == "pending"
    assert writer.status()["failover"]["standbys"] == []


def test_a_node_that_cannot_be_refilled_does_not_serve(hosts):
    serve_files(hosts)
    hosts.start()
    writer, standby, _ = hosts
    upload(writer, "kept", "text").expect(200)
    with hosts.isolating(standby):
        shutil.rmtree(standby.files)
        wait(lambda: "files are missing" in str(standby.findings()))
        wait(lambda: standby.get("/readyz").expect(503))
    hosts.wait_redundant()
    assert (standby.files / "kept").read_text() == "text"
