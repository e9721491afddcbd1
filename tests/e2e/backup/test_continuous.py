"""Continuous backup, and the restore to a time. See also soak_backup.py and soak_continuous.py."""

import itertools
import os
import re
import shutil
import subprocess

import pytest

from harness.nodes import ITEMS
from harness.steps.backups import restorable_moment, write
from harness.steps.sites import kinds
from harness.support import TIMEOUT, repeating, wait


@pytest.mark.ci_engine("mariadb")
def test_a_restore_to_a_time_spans_a_failover_and_refuses_a_broken_log(primary, directory):
    store, target = directory / "backups", directory / "then"
    primary.configure("backup", dir=str(store), continuous=True)
    uploads = {host: host.config.with_name("uploads") for host in primary}
    for host, path in uploads.items():
        path.mkdir()
        host.settings["app"]["directories"] = {"uploads": str(path)}
        (path / "private").mkdir()
        (path / "private").chmod(0o2710)
    primary.start(*ITEMS)

    def change(host, statement, text):
        write(host, statement)
        (uploads[host] / "note").write_text(text)
        return restorable_moment(host)

    old = primary.roles()[0]
    restorable_moment(old)
    first = change(old, "INSERT INTO items (name, amount) VALUES ('plum', 3)", "first")
    old.kill()
    new = primary.roles()[0]
    restorable_moment(new)
    second = change(new, "INSERT INTO items (name, amount) VALUES ('quince', 4)", "second")
    (uploads[new] / "newer").write_text("newer")
    change(new, "DROP TABLE items", "wrong")
    assert "newest restorable moment" in new.cli("status", code=None)
    assert "restore --at: any second from" in new.cli("backup list")

    new.cli("restore --at", first, "--to", target)
    dump = next(target.glob("database.*")).read_bytes()
    assert b"plum" in dump and b"quince" not in dump
    assert (target / "directories/uploads/note").read_text() == "first"
    assert (target / "directories/uploads/private").stat().st_mode & 0o7777 == 0o2710

    assert "--yes" in new.cli("restore --at", second, code=1)
    assert "zone" in new.cli("restore --yes --at", second[:-1], code=2)
    assert "outside" in new.cli("restore --yes --at 2001-01-01T00:00:00Z", code=1)
    broken = shutil.copytree(store, directory / "broken")
    pieces = list(broken.glob("continuous/log/*/0000000001-*"))
    for piece in pieces:
        piece.write_bytes(piece.read_bytes()[:-1])
    assert "is corrupt" in new.cli("restore --yes --at", second, broken, code=1)
    for piece in pieces:
        piece.unlink()
    assert "is missing" in new.cli("restore --yes --at", second, broken, code=1)
    assert (uploads[new] / "note").read_text() == "wrong"

    new.cli("restore --yes --at", second)
    query = "SELECT name FROM items ORDER BY name"
    rows = new.db.sql(query)
    assert [name for (name,) in rows] == ["apple", "pear", "plum", "quince"]
    for host in primary.without(old):
        wait(lambda at: (uploads[at] / "note").read_text() == "second", host)
        wait(lambda at: not (uploads[at] / "newer").exists(), host)


@pytest.mark.soak
@pytest.mark.ci_engine("postgres")
def test_a_rollback_outlives_its_terminal_and_a_killed_one_can_be_repeated(primary, directory):
    host = primary[0]
    note = directory / "uploads/note"
    note.parent.mkdir()
    note.write_text("then")
    host.settings["app"]["directories"] = {"uploads": str(note.parent)}
    primary.configure("backup", dir=str(directory / "backups"), continuous=True)
    primary.start(*ITEMS, nodes=1)
    moment = restorable_moment(host)
    restore = [host.binary, "restore", "--yes", "--at", moment, "--config", host.config]

    for is_killed in False, True:
        wait(write, host, "DELETE FROM items")
        note.write_text("later")
        screen, terminal = os.openpty()
        with host.network:
            command = subprocess.Popen(
                ["setsid", "--ctty", *restore], stdin=terminal, stdout=terminal, stderr=terminal
            )
        os.close(terminal)
        with open(screen) as lines:
            assert any("repeat this command if it does not finish" in line for line in lines)
            if is_killed:
                command.kill()
        command.wait(TIMEOUT)
        assert ("restore-unfinished" in kinds(host)) == is_killed
        if is_killed:
            # The agent refuses a second rollback until it has completed the first.
            wait(host.run, *restore)
        wait(lambda: len(host.db.sql("SELECT name FROM items")) == 2)
        assert note.read_text() == "then"
        assert "restore-unfinished" not in kinds(host)
    assert host.cli("restore --dismiss") == "no restore is unfinished\n"


@pytest.mark.ci_engine("postgres")
def test_a_row_that_is_committed_during_a_rollback_keeps_its_upload(primary, directory):
    host = primary[0]
    uploads = directory / "uploads"
    uploads.mkdir()
    host.settings["app"]["directories"] = {"uploads": str(uploads)}
    primary.configure("backup", dir=str(directory / "backups"), continuous=True)
    primary.start("CREATE TABLE photos (name VARCHAR(40))", nodes=1)
    moment = restorable_moment(host)
    numbers = itertools.count()

    def upload():
        name = f"photo-{next(numbers)}"
        (uploads / name).write_text(name)
        # A request waits for the database in the same way.
        wait(write, host, f"INSERT INTO photos VALUES ('{name}')")

    with repeating(upload):
        host.cli("restore --yes --at", moment)
    rows = {name for (name,) in host.db.sql("SELECT name FROM photos")}
    files = set(os.listdir(uploads))
    assert rows and rows <= files and "photo-0" not in files


@pytest.mark.soak
@pytest.mark.ci_engine("sqlite")
def test_a_moment_after_the_only_large_file_was_deleted_can_be_restored(primary, directory):
    host = primary[0]
    uploads = directory / "uploads"
    uploads.mkdir()
    host.settings["app"]["directories"] = {"uploads": str(uploads)}
    primary.configure("backup", dir=str(directory / "backups"), continuous=True)
    primary.start(*ITEMS, nodes=1)
    restorable_moment(host)
    (uploads / "video").write_bytes(os.urandom(1 << 20))
    (uploads / "note").write_text("kept")
    with_video = restorable_moment(host)
    (uploads / "video").unlink()
    without_video = restorable_moment(host)
    for name, moment, expected in (
        ("with", with_video, {"note", "video"}),
        ("without", without_video, {"note"}),
    ):
        host.cli("restore --at", moment, "--to", directory / name)
        assert {path.name for path in (directory / name).rglob("uploads/*")} == expected


@pytest.mark.soak
@pytest.mark.engines("postgres", "mariadb")
@pytest.mark.ci_engine("mariadb")
def test_only_whole_server_rolls_other_databases_back(primary, directory, engine):
    host = primary[0]
    primary.configure("backup", dir=str(directory / "backups"), continuous=True)
    primary.start(*ITEMS, nodes=1)
    host.db.sql("CREATE DATABASE blog")
    host.db.sql("CREATE TABLE posts (id INT PRIMARY KEY)", database="blog")
    host.db.sql("CREATE USER author", "CREATE USER reader")
    moment = restorable_moment(host)
    change = "PASSWORD 'q'" if engine == "postgres" else "IDENTIFIED BY 'q'"
    host.db.sql(f"ALTER USER author {change}")
    host.db.sql("INSERT INTO posts VALUES (1)", database="blog")

    def counts():
        [[items]] = host.db.sql("SELECT count(*) FROM items")
        [[posts]] = host.db.sql("SELECT count(*) FROM posts", database="blog")
        return items, posts

    def roll_back(*flags):
        said = host.cli("restore --yes --at", moment, *flags, code=None)
        assert "restored the state of" in said, said
        return said

    small = directory / "small"
    small.mkdir()
    without_space = f'mount -t tmpfs -o size=8m none {small} && TMPDIR={small} exec "$@"'
    command = [host.binary, "restore", "--at", "latest", "--to", directory / "then"]
    command = ["unshare", "--mount", "sh", "-c", without_space, "sh", *command]
    said = host.run(*command, "--config", host.config, code=1)
    assert "of free space" in said and "nothing was changed" in said
    assert not (directory / "then").exists()

    host.db.sql("DELETE FROM items")
    assert "--whole-server" in roll_back()
    assert wait(counts) == (2, 1)
    host.db.sql("DELETE FROM items")
    said = roll_back("--whole-server")
    assert "from a dump" not in said
    assert re.findall(r"not restored: the password and privileges of .(\w+)", said) == ["author"]
    assert wait(counts) == (2, 0)
