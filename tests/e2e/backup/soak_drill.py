"""Backup drills from off-site storage, and drills that are killed or run out of space."""

import os
import re
import shutil
import signal
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

from harness.engines import SERVERS, dump
from harness.nodes import ITEMS
from harness.steps.accounts import MYSQL, POSTGRES
from harness.steps.backups import outside, restorable_moment
from harness.steps.dashboard import Dashboard
from harness.steps.directories import with_uploads
from harness.steps.drills import check_standby, corrupt, drill, scratch
from harness.steps.observing import wait_status
from harness.support import MIB, SCRIPTS, run, wait


def processes_in(host, path):
    """The names of the host's processes that work in a directory, by their ids."""
    found = {}
    for pid in host.network.pids():
        with suppress(OSError):
            if os.readlink(f"/proc/{pid}/cwd").startswith(str(path)):
                found[pid] = Path(f"/proc/{pid}/comm").read_text()
    return found


@pytest.mark.engines("mariadb", "mysql")
def test_a_standby_restores_the_backup_and_its_log(managed, engine, directory, monkeypatch):
    """A server that starts deletes such files, which may be the live server's temporary tables."""
    shared = directory / "tmp"
    shared.mkdir()
    shared.chmod(0o777)
    monkeypatch.setenv("TMPDIR", str(shared))
    start = managed.start

    def start_and_use(*statements, **options):
        start(*statements, **options)
        (shared / "#sql-live").touch()

    managed.start = start_and_use
    check_standby(managed, engine, directory)
    assert (shared / "#sql-live").exists()


def test_drills_are_overdue_while_their_node_is_down(agents, directory):
    first, second, _ = agents
    second.settings["backup"] = {"dir": str(directory / "backups"), "drill_interval": "1s"}
    agents.start(nodes=2)
    wait_status(first, "the last drill passed")
    second.kill()
    wait_status(first, "warning: the backup drill is overdue")
    assert "and one is overdue" in first.cli("status", code=None).splitlines()[0]
    second.start()
    wait(lambda: "overdue" not in first.cli("status", code=None))


def test_a_drill_only_reads_the_storage_and_names_a_corrupt_object(agents, site):
    node = agents[0]
    (with_uploads(node) / "note").write_text("text")
    site.configure(agents, interval="1h")
    agents.start(nodes=1)
    wait_status(node, "old (off-site)")
    before = site.objects("chunks"), site.objects("backups")
    checked = drill(node)["checked"]
    assert checked[0] == f"backup: {site.url}/backups/{site.backups()[0]}"
    assert "files: 1 equal to their hashes" in checked
    assert (site.objects("chunks"), site.objects("backups")) == before
    chunk = min(before[0]).split("/")[-1]
    site.storage.send("PUT", f"{site.prefix}/chunks/{chunk}", "--data-binary", "x")
    assert f"{chunk} is corrupt" in drill(node, passes=False)["error"]
    site.storage.send("DELETE", f"{site.prefix}/chunks/{chunk}")
    assert f"{chunk} is missing" in drill(node, passes=False)["error"]
    assert not scratch(node).exists()


@pytest.mark.engines(*SERVERS)
def test_a_killed_agent_leaves_no_server_and_no_data(managed, engine, directory):
    host = managed[0]
    managed.configure("backup", dir=str(directory / "backups"))
    managed.start(*ITEMS, *(POSTGRES if engine == "postgres" else MYSQL), nodes=1)
    before, server = dump(host.db), host.store.server()
    checked = "\n".join(drill(host)["checked"])
    assert "server, and read 1 table" in checked and not re.search("former|readers", checked)
    assert (dump(host.db), host.store.server()) == (before, server)
    with ThreadPoolExecutor(1) as pool:
        command = pool.submit(host.cli, "backup drill", code=None)
        while not (scratch(host) / "server/data/basic-agent.pid").exists():
            assert not command.done()
        assert processes_in(host, scratch(host))
        os.kill(host.agent.child.pid, signal.SIGKILL)
    wait(lambda: processes_in(host, scratch(host)) == {})
    assert scratch(host).exists()
    host.kill()
    managed.start(nodes=1)
    wait(lambda: not scratch(host).exists())
    drill(host)


@pytest.mark.engines("postgres")
def test_an_intact_backup_that_the_server_rejects_fails_the_drill(managed, directory):
    host, store = managed[0], directory / "backups"
    function = "CREATE OR REPLACE FUNCTION is_valid() RETURNS bool LANGUAGE sql RETURN"
    constraint = "ALTER TABLE items ADD CONSTRAINT valid CHECK (is_valid())"
    managed.configure("backup", dir=str(store))
    managed.start(*ITEMS, f"{function} true", constraint, f"{function} false", nodes=1)
    error = drill(host, passes=False)["error"]
    assert 'violates check constraint "valid"' in error and "apple" not in error
    host.cli("backup verify", *store.glob("*.backup"))
    assert not scratch(host).exists() and processes_in(host, scratch(host)) == {}


def test_a_drill_leaves_free_space(agents, directory):
    node, disk = agents[0], directory / "disk"
    disk.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", disk)
    try:
        node.data = disk / "data"
        node.settings["node"]["data_dir"] = str(node.data)
        # The backup is far smaller than this file, so the estimate is too low.
        (with_uploads(node) / "large").write_bytes(b"x" * 300 * MIB)
        agents.configure("backup", dir=str(directory / "backups"))
        agents.start(nodes=1)
        assert "that disk can spare 0 B" in drill(node, passes=False)["error"]
        run("mount", "-o", "remount,size=330m", disk)
        assert "stopped before it filled the disk" in drill(node, passes=False)["error"]
        assert not scratch(node).exists()
        run("mount", "-o", "remount,size=700m", disk)
        drill(node)
    finally:
        node.kill()
        run("umount", "--lazy", disk)


def test_a_corrupt_sqlite_file_fails_the_drill(agents, directory):
    node = agents[0]
    with closing(sqlite3.connect(with_uploads(node) / "own.db")) as db:
        db.executescript("""CREATE TABLE t (a, b); CREATE INDEX i ON t (a);
            INSERT INTO t VALUES (1, 2); PRAGMA writable_schema = ON;
            UPDATE sqlite_master SET sql = 'CREATE INDEX i ON t (b)' WHERE name = 'i'""")
    agents.configure("backup", dir=str(directory / "backups"))
    agents.start(nodes=1)
    error = drill(node, passes=False)["error"]
    assert "uploads/own.db" in error and "missing from index" in error


@pytest.mark.one_engine
def test_the_dashboard_follows_the_drill(primary, directory):
    def look(name, english, chinese):
        expect(ui.card("Is my data safe?")).to_contain_text(re.compile(english))
        ui.inspect(f"{name}-en")
        ui.button("中文").click()
        expect(ui.card("数据安全吗？")).to_contain_text(chinese)
        ui.inspect(f"{name}-zh")
        ui.button("English").click()
        print(last.cli("status", code=None))

    store = directory / "backups"
    primary.configure("backup", dir=str(store), continuous=True)
    primary.start(*ITEMS)
    writer, second, last = primary.roles()
    restorable_moment(last)
    run(SCRIPTS / "dashboard", "install")
    # The browser must be in the host's network.
    with last.network, sync_playwright() as playwright:
        flags = ["--disable-gpu", "--disable-quic", "--disable-background-networking"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        size = {"width": 1360, "height": 860}
        ui = Dashboard(browser.new_page(locale="en-US", viewport=size, reduced_motion="reduce"))
        ui.open(last)
        look("drill-none", "restorable moment.*No backup has been test-restored", "尚未验证")
        name = drill(last)["node"]
        look("drill-passed", f"Passed on {name} in", f"在 {name} 上通过")
        for backup in store.glob("*.backup"):
            corrupt(backup)
        drill(last, passes=False)
        writer.kill()
        wait_status(last, "the writer last changed")
        look("drill-failed", f"Failed on {name}", f"在 {name} 上失败")
        second.kill()
        look("drill-outage", "Outage: ", "服务中断")
        ui.page.set_viewport_size({"width": 390, "height": 860})
        ui.inspect("drill-phone")


@pytest.mark.engines("mariadb")
def test_a_drill_leaves_a_table_in_another_directory_alone(managed, directory):
    host = managed[0]
    place = outside(host)
    managed.start(*ITEMS, nodes=1)
    host.db.sql(f"CREATE TABLE far (n INT PRIMARY KEY) DATA DIRECTORY '{place}'")
    host.stop()
    managed.configure("backup", dir=str(directory / "backups"))
    managed.start(nodes=1)
    wait(lambda: host.get("/v1/backups").json()["files"][0])
    host.db.sql("INSERT INTO far VALUES (1)")
    files = {path: path.stat().st_ino for path in place.rglob("*")}
    drill(host)
    assert {path: path.stat().st_ino for path in place.rglob("*")} == files
    assert host.db.column("SELECT n FROM far") == [1]


@pytest.mark.engines("mariadb", "mysql")
def test_a_drill_ignores_settings_that_name_the_live_data_directory(managed, engine, directory):
    host = managed[0]
    host.store.create(*ITEMS)
    places = ["innodb-data-home-dir", "innodb-log-group-home-dir", "innodb-undo-directory"]
    places += ["aria-log-dir-path"] if engine == "mariadb" else []
    host.settings["database"]["command"] += [f"--{name}={host.store.data_dir}" for name in places]
    managed.configure("backup", dir=str(directory / "backups"))
    managed.start(nodes=1)
    drill(host)
