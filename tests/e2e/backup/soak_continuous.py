"""Restores to a time in the situations that users of other backup tools have reported."""

import random
import shutil
import sqlite3
import time
from contextlib import closing, suppress
from datetime import UTC, datetime
from itertools import count

import pytest

from harness.engines import ERRORS, SERVERS
from harness.faults.pages import BALLAST, FILL, TRUNCATE
from harness.faults.primary import freeze_agent, kill_host, wipe_host
from harness.nodes import ITEMS
from harness.steps.backups import outside, restorable_moment, restored, write
from harness.steps.directories import with_files
from harness.steps.observing import wait_status
from harness.support import repeating, wait


@pytest.fixture
def nodes(primary, directory):
    primary.configure("backup", dir=str(directory / "backups"), continuous=True)
    return primary


def add(host, name):
    """Returns a moment that has the new item."""
    write(host, f"INSERT INTO items (name, amount) VALUES ('{name}', 1)")
    return restorable_moment(host)


def names(host):
    return set(host.db.column("SELECT name FROM items")) - {"apple", "pear"}


def files_in(directory):
    return {path: path.stat().st_mtime_ns for path in directory.rglob("*")}


def test_a_rollback_can_be_repeated_and_undone(nodes):
    nodes.start(*ITEMS, nodes=1)
    host = nodes[0]
    restorable_moment(host)
    first, second = add(host, "plum"), add(host, "quince")
    host.cli("restore --yes --at", first)
    third = add(host, "cherry")
    for moment, items in [(second, "plum quince"), (third, "plum cherry"), (first, "plum")]:
        host.cli("restore --yes --at", moment)
        assert names(host) == set(items.split())


@pytest.mark.engines("mariadb", "mysql")
def test_a_corrupt_event_in_the_servers_log_fails_the_replay(nodes, directory):
    nodes.start(*ITEMS, nodes=1)
    host = nodes[0]
    before, server = restorable_moment(host), host.own()
    with freeze_agent(nodes, host, None):
        server.db.sql("INSERT INTO items (name, amount) VALUES ('plum', 1)")
        with max(host.store.data_dir.glob("basic-agent-log.0*")).open("r+b") as log:
            log.seek(log.read().rindex(b"plum"))
            log.write(b"slum")
    after = add(host, "quince")
    said = host.cli("restore --at", after, "--to", directory / "then", code=1)
    assert "the log cannot be replayed" in said
    assert "apple" in restored(host, before)


def test_moments_around_each_change_of_writer_are_restorable(nodes, engine):
    nodes.start(*ITEMS)
    first, second, _ = nodes.roles()
    restorable_moment(first)
    moments = [add(first, "item-0")]
    for successor in (second, first):
        # It is not waited for, so it may still be in the writer's memory.
        write(
            nodes.roles()[0], f"INSERT INTO items (name, amount) VALUES ('item-{len(moments)}', 1)"
        )
        moment = int(time.time()) + 2
        wait(lambda at: time.time() > at + 1, moment)
        moments.append(datetime.fromtimestamp(moment, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"))
        nodes.hand_over(successor)
        nodes.wait_redundant()
        restorable_moment(successor)
        moments.append(add(successor, f"item-{len(moments)}"))
    first.kill()
    last = nodes.roles()[0]
    restorable_moment(last)
    moments.append(add(last, f"item-{len(moments)}"))
    # Only SQLite needs a base copy after a change of writer.
    chains = list(nodes.directory.glob("backups/continuous/chains/*"))
    assert len(chains) == (4 if engine == "sqlite" else 1)
    for number, moment in enumerate(moments):
        content = restored(last, moment)
        assert [n for n in range(9) if f"item-{n}" in content] == list(range(number + 1))


@pytest.mark.engines(*SERVERS)
def test_the_log_has_each_commit_once_across_failovers_under_load(nodes):
    # Without a key, a transaction that is replayed twice would raise no error.
    nodes.start("CREATE TABLE events (n INT, text TEXT)", log_max="32MiB")
    numbers, committed = count(), set()

    def insert(host):
        number = next(numbers)
        with suppress(*ERRORS):
            host.db.sql(f"INSERT INTO events VALUES ({number}, '{'x' * 20_000}')")
            committed.add(number)

    restorable_moment(nodes[0])
    with repeating(*(lambda: insert(random.choice(nodes)) for _ in range(3))):
        for _ in range(3):
            wait(lambda least: len(committed) > least, len(committed) + 150)
            writer = nodes.roles()[0]
            with kill_host(nodes, writer, None):
                restorable_moment(nodes.roles()[0])
            nodes.wait_redundant()
    writer = nodes.roles()[0]
    query = "SELECT n FROM events ORDER BY n"
    rows, moment = writer.db.column(query), restorable_moment(writer)
    # The rollback may write more than `log_max` at once, which needs a new base copy.
    assert len(list(nodes.directory.glob("backups/continuous/chains/*"))) == 1
    writer.db.sql("DROP TABLE events")
    writer.cli("restore --yes --at", moment)
    assert writer.db.column(query) == rows and committed <= set(rows)


@pytest.mark.engines(*SERVERS)
def test_a_writer_whose_log_begins_after_the_backup_loses_no_commit(nodes):
    nodes.start(*ITEMS)
    writer, successor, _ = nodes.roles()
    add(writer, "plum")
    # The storage fails, and the successor gets the next commit only as part of a new copy.
    marker = nodes.directory / "backups/.basic-agent"
    marker.rename(marker.with_name("away"))
    write(writer, "INSERT INTO items (name, amount) VALUES ('quince', 1)")
    with wipe_host(nodes, successor, None):
        pass
    nodes.wait_redundant()
    nodes.hand_over(successor)
    writer.kill()
    marker.with_name("away").rename(marker)
    content = restored(successor, add(successor, "cherry"))
    assert all(name in content for name in ("plum", "quince", "cherry"))


@pytest.mark.engines(*SERVERS)
def test_a_crash_of_the_only_host_loses_no_commit(nodes):
    nodes.start(*ITEMS, nodes=1)
    host = nodes[0]
    add(host, "item-0")
    for number in (1, 2):
        # Once with a commit that the storage lacks, and once without.
        write(host, f"INSERT INTO items (name, amount) VALUES ('item-{number}', 1)")
        if number == 2:
            restorable_moment(host)
        host.kill()
        nodes.start(nodes=1)
        restorable_moment(host)
    content = restored(host, add(host, "item-3"))
    assert all(f"item-{number}" in content for number in range(4))


@pytest.mark.engines(*SERVERS)
def test_a_dropped_database_returns(nodes, engine):
    nodes.start(*ITEMS, nodes=1)
    host = nodes[0]
    restorable_moment(host)
    moment = add(host, "plum")
    host.db.sql("DROP DATABASE app" + " WITH (FORCE)" * (engine == "postgres"), database=None)
    host.cli("restore --yes --at", moment)
    assert names(host) == {"plum"}


@pytest.mark.engines("postgres")
def test_limits_that_were_raised_after_the_base_copy_stop_no_replay(nodes):
    nodes.start(*ITEMS, nodes=1)
    host = nodes[0]
    restorable_moment(host)
    host.stop()
    host.settings["database"]["command"] += [
        "--max_connections=320",
        "--max_prepared_transactions=9",
    ]
    nodes.start(nodes=1)
    insert = "INSERT INTO items (name, amount) VALUES ('{}', 1)".format
    host.db.sql("BEGIN", insert("plum"), "PREPARE TRANSACTION 'one'", "COMMIT PREPARED 'one'")
    host.db.sql("BEGIN", insert("quince"), "LOCK items", "PREPARE TRANSACTION 'two'")
    content = restored(host, restorable_moment(host))
    assert "plum" in content and "quince" not in content


@pytest.mark.engines("postgres")
def test_a_tablespace_stops_the_backup_and_no_replay_writes_to_it(nodes):
    nodes.start(*ITEMS, nodes=1)
    host = nodes[0]
    restorable_moment(host)
    before, place = add(host, "plum"), outside(host)
    host.db.sql(f"CREATE TABLESPACE other LOCATION '{place}'")
    host.db.sql("CREATE TABLE far (n INT) TABLESPACE other", "INSERT INTO far VALUES (1)")
    moment = datetime.fromtimestamp(int(time.time()) + 3, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    wait(lambda: datetime.now(UTC).timestamp() > datetime.fromisoformat(moment).timestamp() + 4)
    host.db.sql("UPDATE far SET n = 2", "CHECKPOINT")
    files = files_in(place)
    said = host.cli("restore --at", moment, "--to", nodes.directory / "then", code=None)
    assert files_in(place) == files
    assert "nothing was changed" in said
    assert "tablespace" in wait_status(host, "the continuous backup to")
    assert "plum" in restored(host, before)
    host.db.sql("DROP TABLE far", "DROP TABLESPACE other")
    place.rmdir()
    assert "plum" in restored(host, restorable_moment(host))


@pytest.mark.engines("mariadb")
def test_a_table_in_another_directory_is_restored_and_left_alone(nodes):
    host = nodes[0]
    create = f"CREATE TABLE {{}} (text TEXT) DATA DIRECTORY = '{outside(host)}'".format
    nodes.start(*ITEMS, nodes=1)
    host.db.sql(create("early"))
    # The next base copy has that table.
    host.stop()
    shutil.rmtree(nodes.directory / "backups/continuous", ignore_errors=True)
    nodes.start(nodes=1)
    restorable_moment(host)
    host.db.sql(create("late"), "INSERT INTO early VALUES ('plum')")
    host.db.sql("INSERT INTO late VALUES ('quince')")
    moment = restorable_moment(host)
    host.db.sql("DELETE FROM early", "DELETE FROM late")
    content = restored(host, moment)
    assert "plum" in content and "quince" in content
    assert host.db.sql("SELECT * FROM early UNION SELECT * FROM late") == []


@pytest.mark.engines("mariadb", "mysql")
def test_the_replay_ignores_settings_that_name_the_live_data_directory(nodes):
    host = nodes[0]
    host.store.create(*ITEMS)
    places = ("innodb-data-home-dir", "innodb-log-group-home-dir", "innodb-undo-directory")
    host.settings["database"]["command"] += [f"--{name}={host.store.data_dir}" for name in places]
    nodes.start(nodes=1)
    restorable_moment(host)
    assert "plum" in restored(host, add(host, "plum"))
    host.stop()
    nodes.start(nodes=1)
    assert names(host) == {"plum"}


@pytest.mark.engines("mariadb", "mysql")
def test_the_replay_needs_only_the_current_password(nodes):
    host, file = nodes[0], nodes.directory / "password"
    file.touch(0o600)
    host.settings["database"]["password_file"] = str(file)
    nodes.start(*ITEMS, nodes=1)
    restorable_moment(host)
    before = add(host, "plum")
    with host.db.session() as sql:
        for (name,) in sql("SELECT host FROM mysql.user WHERE user = 'root'"):
            sql(f"ALTER USER root@'{name}' IDENTIFIED BY 'it''s new'")
        file.write_text("it's new")
        sql("INSERT INTO items (name, amount) VALUES ('quince', 1)")
    assert "quince" in restored(host, restorable_moment(host))
    assert "plum" in restored(host, before)


@pytest.mark.engines("sqlite")
def test_checkpoints_and_a_vacuum_leave_every_moment_intact(nodes):
    nodes.start(*ITEMS, BALLAST, nodes=1)
    host, moments = nodes[0], []
    restorable_moment(host)
    for rows, *statements in [
        (128, FILL, TRUNCATE),
        (0, "DELETE FROM ballast", "VACUUM", TRUNCATE),
        (256, FILL, "VACUUM", FILL),
    ]:
        host.each(*statements)
        moments.append((restorable_moment(host), rows))
    host.stop()
    host.db.sql("DELETE FROM ballast WHERE rowid > 5", TRUNCATE)
    nodes.start(nodes=1)
    restorable_moment(host)
    moments.append((restorable_moment(host), 5))
    for moment, rows in moments:
        host.cli("restore --at", moment, "--to", nodes.directory / moment)
        with closing(sqlite3.connect(nodes.directory / moment / "database.sqlite")) as db:
            assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            assert db.execute("SELECT count(*) FROM ballast").fetchall() == [(rows,)]


@pytest.mark.engines("sqlite")
def test_a_rollback_moves_newer_files_to_the_trash(nodes):
    host = nodes[0]
    uploads = with_files(host, 0)
    host.settings["app"]["ignore"] = ["*.local"]
    (uploads / "was-directory").mkdir()
    for name in ("was-file", "was-directory/old", "kept"):
        (uploads / name).write_text("old")
    (uploads / "was-link").symlink_to("kept")
    nodes.start(*ITEMS, nodes=1)
    restorable_moment(host)
    moment, before = restorable_moment(host), set(files_in(uploads))

    shutil.rmtree(uploads / "was-directory")
    for name in ("was-file", "was-link"):
        (uploads / name).unlink()
    for name in ("was-file/a/new", "was-link/new", "was-directory", "b/c/new", "own.local"):
        (uploads / name).parent.mkdir(parents=True, exist_ok=True)
        (uploads / name).write_text("new")
    # This directory is not in the backup of that moment.
    host.stop()
    later = host.config.with_name("later")
    later.mkdir()
    (later / "file").write_text("new")
    host.settings["app"]["directories"]["later"] = str(later)
    nodes.start(nodes=1)
    restorable_moment(host)

    host.cli("restore --yes --at", moment)
    assert set(files_in(uploads)) == before | {uploads / "own.local"}
    assert (uploads / "was-link").read_text() == (uploads / "was-file").read_text() == "old"
    assert (later / "file").exists()
    assert "b/c/new" in host.cli("directories trash")
