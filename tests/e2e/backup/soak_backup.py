"""Off-site backups against SeaweedFS, and rarer restores of the primary topology."""

import json
import os
import random
import re
import shutil
import signal
import ssl
import threading
import time
from contextlib import closing, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import count
from pathlib import Path

import pytest
from playwright.sync_api import expect

from harness.caches import add_redis
from harness.cluster import hosts_of
from harness.engines import ERRORS, SERVERS, dump
from harness.launching import sqlite_app
from harness.nodes import ITEMS
from harness.servers.seaweedfs import SECRET, Proxy
from harness.steps.backups import destroy, restorable_moment, restored, start_without_tables, write
from harness.steps.directories import with_files
from harness.steps.observing import wait_status
from harness.steps.offsite import time_of
from harness.stores import Pages
from harness.support import MIB, holds, repeating, request, run, wait


def contents(directory):
    return {file.name: file.read_bytes() for file in directory.iterdir() if file.is_file()}


def put(node, key):
    assert request(node.api, f"/v1/data/notes/{key}", {"a": 1}, method="PUT").status < 300


def test_a_new_cluster_recovers_from_the_storage_and_takes_it_over(cluster, site):
    node = cluster[0]
    uploads = with_files(node, 3)
    site.configure(cluster, keep=1, retention="1s")
    cluster.start(*ITEMS, nodes=1)
    put(node, "kept")
    site.wait_fresh()
    wait_status(node, "old (off-site")
    node.agent.kill(signal.SIGTERM)
    node.kill()
    files, last = contents(uploads), site.backups()[-1]
    node.db.wipe()
    for lost in (node.data, uploads):
        shutil.rmtree(lost)
    uploads.mkdir()
    # The host may have been lost during a backup.
    site.storage.send("PUT", f"{site.prefix}/locks/lost", "--data-binary", "x")

    cluster.start(nodes=1)
    wait_status(node, "belongs to another cluster")
    assert site.backups()[-1] == last and last in node.cli("backup list", site.url)
    node.cli("restore --all", site.url)
    cluster.wait_items([node], apple=1, pear=2)
    assert contents(uploads) == files
    node.get("/v1/data/notes/kept").expect(200)
    node.cli("backup release", site.url)
    first = site.wait_fresh()
    wait(lambda: first not in site.backups())
    assert "and the directories" in node.cli("backup verify", f"{site.url}/backups/{last}")


def test_redis_returns_from_the_storage(agents, site):
    node = agents[0]
    add_redis([node])
    site.configure(agents)
    agents.start(nodes=1)
    node.redis("SET", "session", "ann")
    backup = site.wait_fresh()
    node.redis("FLUSHALL")
    node.cli("restore --all", f"{site.url}/backups/{backup}")
    assert node.redis("GET", "session") == "ann"
    node.agent.kill(signal.SIGTERM)


def test_unchanged_files_are_stored_once_and_deleted_ones_expire(agents, site):
    node = agents[0]
    uploads = with_files(node, 24)
    site.configure(agents, keep=2, retention="1s")
    agents.start(nodes=1)
    site.wait_fresh()
    before = len(site.proxy.chunks)
    (uploads / "a-first").write_bytes(random.randbytes(1000))
    site.wait_fresh()
    assert sum(size for _, size in site.proxy.chunks[before:]) < 5 * MIB
    assert sum(site.objects("chunks").values()) > 24 * MIB
    for file in uploads.glob("m1*"):
        file.unlink()
    wait(lambda: sum(site.objects("chunks").values()) < 14 * MIB)
    node.agent.kill(signal.SIGTERM)
    assert len(site.backups()) in (2, 3)
    for name in site.backups()[-2:]:
        node.cli("backup verify", f"{site.url}/backups/{name}")


def test_an_interrupted_upload_resumes(agents, site):
    node, proxy = agents[0], site.proxy
    with_files(node, 16)
    proxy.fault = lambda _, path: "/chunks/" in path and len(proxy.chunks) > 8 and (507, "Full")
    site.configure(agents)
    agents.start(nodes=1)
    wait_status(node, "the storage failed: Full")
    assert site.backups() == []
    node.kill()
    proxy.fault = lambda *_: None
    node.start()
    wait(lambda: site.backups()[0])
    assert sum(size for _, size in proxy.chunks) < 19 * MIB
    node.cli("backup verify", site.url)


def test_one_node_takes_each_backup_and_another_takes_over(agents, site):
    site.configure(agents, interval="4s", keep=100)
    agents.start()
    wait(lambda: site.backups()[3])
    times = list(map(time_of, site.backups()))
    assert len(set(times)) == len(times)

    # A node hangs while it holds the lock, just before its backup is complete.
    def stop_holder(method, path):
        if method == "PUT" and (found := re.search(r"/backups/(n\d)-", path)):
            site.proxy.fault = lambda *_: None
            stopped.append(path.split("/")[-1])
            victims.extend(node for node in agents if node.name == found[1])
            victims[0].agent.child.send_signal(signal.SIGSTOP)
            return 500, "InternalError"

    victims, stopped, site.proxy.fault = [], [], stop_holder
    wait(lambda: victims[0])
    had = site.backups()
    holds(lambda: site.backups() == had, 130)
    assert not site.wait_fresh().startswith(victims[0].name)
    # When it wakes, it must not complete a backup whose chunks may have been deleted.
    victims[0].agent.child.send_signal(signal.SIGCONT)
    wait(lambda: "renew the lock" in victims[0].agent.tail(200))
    assert stopped[0] not in site.backups()
    victims[0].cli("backup verify", site.url)


def test_faults_of_the_storage_are_reported_and_stop_no_write(agents, site):
    node, proxy, hang = agents[0], site.proxy, threading.Event()
    site.configure(agents, keep=1, retention="1s")
    agents.start(nodes=1)
    site.wait_fresh()

    def check(text):
        assert SECRET not in wait_status(node, text)
        put(node, "meanwhile")
        assert site.backups()
        proxy.fault = lambda *_: None
        site.log_in(SECRET)
        site.key.write_text("k" * 32)
        wait_status(node, "all is well")

    site.log_in("wrong")
    check("SignatureDoesNotMatch")
    site.credentials.write_text("")
    check("needs the lines aws_access_key_id")
    site.key.write_text("x" * 32)
    check("still encrypted with an earlier key")
    proxy.fault = lambda *_: (503, "SlowDown")
    check("backups are failing")
    proxy.fault = lambda _, path: "list-type" in path and (200, "ListsNothing")
    check("does not list an object that was just written")
    proxy.fault = lambda method, path: (
        method == "DELETE" and "/locks/" not in path and (403, "AccessDenied")
    )
    check("expired backups are not deleted")
    proxy.fault = lambda *_: hang.wait(120) and None
    wait_status(node, "error: scheduled backups have stopped")
    put(node, "meanwhile")
    hang.set()
    wait_status(node, "all is well")
    proxy.close()
    wait_status(node, "Connection refused")


def test_a_corrupt_object_changes_nothing_and_is_replaced(agents, site, directory):
    node = agents[0]
    uploads = with_files(node, 4)
    site.configure(agents, interval="1s", keep=1000)
    agents.start(nodes=1)
    name = site.wait_fresh()
    backup, files = f"{site.url}/backups/{name}", contents(uploads)
    node.agent.kill(signal.SIGTERM)
    node.settings["backup"]["interval"] = "1h"
    agents.start(nodes=1)
    chunks = {key: size for key, size in site.objects("chunks").items() if size > 100_000}
    for key, size in chunks.items():
        (directory / "junk").write_bytes(b"\0" * size)
        site.storage.send("PUT", key, "--upload-file", directory / "junk")
    (uploads / "m0").write_text("newer")
    assert "is corrupt; nothing was changed" in node.cli("restore --as-new", backup, code=1)
    assert "is missing" in node.cli("restore", f"{site.url}/backups/n1-20200101T000000Z", code=1)
    assert "there is no backup" in node.cli("restore", f"{site.url}/other", code=1)
    (directory / "other.key").touch(0o600)
    (directory / "other.key").write_text("x" * 32)
    wrong = ("--key-file", directory / "other.key")
    assert "another key" in node.cli("restore --as-new", site.url, *wrong, code=1)
    assert (uploads / "m0").read_text() == "newer"

    node.agent.kill(signal.SIGTERM)
    # A sample is random, so only a wrong size is certain to be noticed at once.
    for key in chunks:
        site.storage.send("PUT", key, "--data-binary", "short")
    (uploads / "m0").write_bytes(files["m0"])
    node.settings["backup"]["interval"] = "1s"
    agents.start(nodes=1)
    site.wait_fresh()
    node.cli("backup verify", site.url)


def test_https_needs_a_trusted_certificate(agents, site, directory, monkeypatch):
    node, key, certificate = agents[0], directory / "tls.key", directory / "tls.crt"
    options = "req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -addext subjectAltName=IP:127.0.0.1"
    options += " -addext basicConstraints=CA:FALSE"
    run("openssl", *options.split(), "-keyout", key, "-out", certificate)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    with closing(Proxy(site.storage, tls)) as proxy:
        site.configure(agents, endpoint=proxy.url)
        agents.start(nodes=1)
        wait_status(node, "UnknownIssuer")
        node.kill()
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        node.start()
        wait_status(node, "old (off-site")
        node.cli("backup verify", site.url)


def test_an_unreadable_backup_stops_retention_but_no_backup(agents, site):
    node = agents[0]
    site.storage.send("PUT", f"{site.prefix}/backups/n1-20200101T000000Z", "--data-binary", "x")
    site.configure(agents, keep=1, retention="1s")
    agents.start(nodes=1)
    wait_status(node, "n1-20200101T000000Z is corrupt")
    first = site.wait_fresh()
    holds(lambda: first in site.backups(), 4)
    assert "choose a backup" in node.cli("restore", site.url, code=1)
    listed = node.cli("backup list --json", site.url, code=1)
    assert json.JSONDecoder().raw_decode(listed)[0]["files"]


@pytest.mark.one_engine
def test_status_and_the_dashboard_follow_a_failover_and_an_outage(cluster, site, ui):
    def look(name, english, chinese):
        expect(ui.card("Is my data safe?")).to_contain_text(english)
        ui.inspect(f"{name}-en")
        ui.button("中文").click()
        expect(ui.card("数据安全吗？")).to_contain_text(chinese)
        ui.inspect(f"{name}-zh")
        ui.button("English").click()

    site.configure(cluster, interval="1h")
    cluster.start(*ITEMS)
    writer, second, last = cluster.roles()
    wait_status(last, "data: 1 host may fail without losing a commit; the newest backup is")
    ui.open(last)
    look("safe", "another node takes over", "异地存储")
    ui.link("Backups").click()
    expect(ui.card("Backups kept").locator("tbody tr")).to_have_count(1)
    ui.inspect("offsite")
    ui.link("Overview").click()
    writer.kill()
    wait_status(last, "may need an operator")
    wait_status(last, "the writer last changed")
    second.kill()
    wait_status(last, "data: OUTAGE: writes are refused because")
    look("outage", "Outage: writes are refused", "服务中断：写入被拒绝")


@pytest.mark.engines(*SERVERS)
def test_a_backup_of_the_release_restores(managed):
    host, backup = managed[0], managed.directory / "released.backup"
    current, host.binary = host.binary, Path(os.environ["RELEASED_AGENT"])
    managed.start(*ITEMS, "CREATE VIEW names AS SELECT name FROM items", nodes=1)
    host.cli("backup --output", backup)
    before = dump(host.db)
    host.stop()
    host.binary = current
    managed.start(nodes=2)
    host.db.sql("DELETE FROM items", "CREATE TABLE newer (id INT)")
    host.cli("restore --as-new --delete-newer", backup)
    managed.wait_dump(before, managed[:2])


@pytest.mark.engines("postgres")
def test_the_database_named_postgres_is_replaced_too(managed):
    host, backup = managed[0], managed.directory / "postgres.backup"
    for each in managed:
        each.settings["database"]["url"] = each.db.url.replace("/app", "/postgres")
    managed.start(nodes=2)
    sql, numbers, committed = partial(host.db.sql, database=None), count(), set()
    sql(*ITEMS, "CREATE TABLE orders (ref TEXT)", "ALTER DATABASE postgres SET work_mem = '7MB'")
    host.cli("backup --output", backup)
    sql("DELETE FROM items", "CREATE TABLE newer (id INT)", "ALTER DATABASE postgres RESET ALL")

    def sell():
        ref = f"order-{next(numbers)}"
        with suppress(*ERRORS):
            sql(f"INSERT INTO orders VALUES ('{ref}')")
            committed.add(ref)

    with repeating(sell, sell) as progress:
        progress()
        host.cli("restore --as-new --delete-newer", backup)
        progress()
    [saved] = host.data.glob("database/before-restore-*")
    found = re.findall(r"order-\d+", saved.read_text() + str(sql("SELECT ref FROM orders")))
    assert committed and committed <= set(found)
    assert sql("SELECT current_setting('work_mem'), to_regclass('newer')") == [("7MB", None)]
    managed.wait_redundant(managed[:2])
    assert managed.roles()[0] is host
    wait(lambda: len(managed[1].own().db.sql("SELECT * FROM items", database=None)) == 2)


@pytest.mark.engines("postgres")
def test_a_dump_that_fails_leaves_the_database_as_it_was(managed):
    host, backup = managed[0], managed.directory / "failing.backup"
    limit = "ALTER TABLE items ADD CHECK (amount < 100 OR current_database() = 'app')"
    managed.start(*ITEMS, limit, "UPDATE items SET amount = 100", nodes=1)
    host.cli("backup --output", backup)
    host.add_item("plum")
    assert "as it was" in host.cli("restore --as-new --delete-newer", backup, code=1)
    managed.wait_items([host], apple=100, pear=100, plum=0)
    assert host.db.column("SELECT datname FROM pg_database WHERE oid >= 16384") == ["app"]


@pytest.mark.engines("postgres")
def test_a_merge_that_cannot_fill_an_empty_database_fails(cluster):
    node, backup = cluster[0], cluster.directory / "failing.backup"
    node.db.sql("DROP ROLE IF EXISTS reader", "CREATE ROLE reader")
    cluster.start(*ITEMS, "GRANT SELECT ON items TO reader", nodes=1, topology="shared")
    node.cli("backup --output", backup)
    assert "would skip the database" in node.cli("restore", backup, code=1)
    destroy([node])
    node.db.sql("DROP ROLE reader")
    start_without_tables(cluster)
    assert 'role "reader" does not exist' in node.cli("restore", backup, code=1)


@pytest.mark.engines("mariadb", "mysql")
def test_a_dropped_table_returns_although_its_view_is_invalid(managed):
    host, backup = managed[0], managed.directory / "view.backup"
    view = "CREATE VIEW names AS SELECT name FROM items"
    managed.start(*ITEMS, view, "CREATE TABLE other (id INT)", nodes=1)
    host.cli("backup --output", backup)
    host.db.sql("DROP TABLE items")
    host.cli("restore --as-new --delete-newer", backup)
    assert sorted(host.db.column("SELECT name FROM names")) == ["apple", "pear"]


@pytest.mark.engines("sqlite")
def test_the_continuous_backup_outlasts_an_outage_and_expires_old_chains(cluster, site, directory):
    node = cluster[0]
    path = directory / "app.db"
    node.settings["database"] = {"topology": "primary", "url": f"sqlite:{path}"}
    node.settings["app"]["command"] = sqlite_app(path, node.app_port)
    site.configure(cluster, interval="1h", continuous=True, retention="15s")
    node.start()

    def write(statement):
        request(node.proxy, "/each", statement).expect(200)

    wait(write, "CREATE TABLE IF NOT EXISTS notes (text TEXT)")
    restorable_moment(node)
    first_chain = min(site.objects("chains"))
    site.proxy.fault = lambda method, path: (403, "AccessDenied")
    write("INSERT INTO notes VALUES ('during the outage')")
    wait_status(node, "the continuous backup to")
    site.proxy.fault = lambda method, path: None
    moment = restorable_moment(node)
    assert "any second from" in node.cli("backup list", site.url)
    node.cli("restore --at", moment, "--to", directory / "then")
    assert b"during the outage" in (directory / "then/database.sqlite").read_bytes()

    wait(lambda: first_chain not in site.objects("chains"))
    moment, other = restorable_moment(node), directory / "other.key"
    other.touch(0o600)
    other.write_text("o" * 32)
    command = ["restore --at", moment, "--to", directory / "later"]
    assert "another key" in node.cli(*command, "--key-file", other, code=1)
    node.cli(*command)
    assert b"during the outage" in (directory / "later/database.sqlite").read_bytes()


@pytest.mark.engines(*SERVERS)
def test_a_restore_to_a_time_under_load_has_the_commits_up_to_then(managed, directory):
    managed.configure("backup", dir=str(directory / "backups"), continuous=True)
    for host in managed:
        # The log then spans several files.
        host.settings["database"]["log_max"] = "64MiB"
    managed.start("CREATE TABLE events (n INT PRIMARY KEY, text TEXT)")
    numbers, times, client = count(), {}, managed[2]

    def insert():
        number, began = next(numbers), time.time()
        with suppress(*ERRORS):
            client.db.sql(f"INSERT INTO events VALUES ({number}, '{os.urandom(30_000).hex()}')")
            times[number] = began, time.time()

    restorable_moment(client)
    with repeating(insert, insert):
        wait(lambda: len(times) > 300)
        managed.hand_over(managed.roles()[1])
        restorable_moment(client)
        moment = restorable_moment(client)
    said = client.cli("restore --yes --json --at", moment)
    used, asked = (
        datetime.fromisoformat(each).timestamp() for each in (json.loads(said)["moment"], moment)
    )
    restored = {number for (number,) in client.db.sql("SELECT n FROM events")}
    assert asked - 8 <= used <= asked
    assert {n for n, (_, ended) in times.items() if ended < used} <= restored
    later = {n for n, (began, _) in times.items() if began > asked}
    assert later and not later & restored


@pytest.mark.engines("sqlite")
def test_a_restore_to_a_time_has_the_sqlite_files_of_directories(engine, directory):
    with hosts_of(directory, "sqlite", Pages) as hosts:
        host = hosts[0]
        host.store.drop_database()
        uploads = with_files(host, 1)
        host.settings["app"]["command"][2] = str(uploads / "app.db")
        host.settings["backup"] = {"dir": str(directory / "backups"), "continuous": True}
        host.start()
        wait(host.each, "CREATE TABLE IF NOT EXISTS notes (text TEXT)")
        host.each("INSERT INTO notes VALUES ('kept')")
        (uploads / "link").symlink_to("m0")
        content, moment = (uploads / "m0").read_bytes(), restorable_moment(host)
        host.each("DELETE FROM notes")
        (uploads / "m0").unlink()
        restorable_moment(host)
        host.cli("restore --yes --at", moment)
        assert "kept" in host.each("SELECT text FROM notes")
        assert (uploads / "link").read_bytes() == content


@pytest.fixture
def lone(primary, site):
    """One host with a continuous backup to the site, which is not started yet."""
    with closing(Proxy(site.storage, network=primary[0].network)) as site.proxy:
        site.configure(primary, interval="1h", continuous=True)
        yield primary[0]


def add_noise(host, engine, megabytes):
    """Commits rows that do not compress. Returns how long the slowest commit took."""
    slowest = 0
    for _ in range(megabytes):
        began = time.monotonic()
        if engine == "sqlite":
            host.each(f"INSERT INTO noise VALUES (randomblob({MIB}))")
        else:
            text = random.randbytes(MIB).hex()
            value = f"decode('{text}', 'hex')" if engine == "postgres" else f"x'{text}'"
            host.db.sql(f"INSERT INTO noise VALUES ({value})")
        slowest = max(slowest, time.monotonic() - began)
    return slowest


def noise_table(engine):
    return f"CREATE TABLE noise (content {'BYTEA' if engine == 'postgres' else 'LONGBLOB'})"


def resident_bytes(host):
    status = Path(f"/proc/{host.agent.child.pid}/status").read_text()
    return int(re.search(r"RssAnon:\s*(\d+)", status)[1]) << 10


def test_the_continuous_backup_reports_faults_of_the_storage(primary, lone, site):
    primary.start(*ITEMS, nodes=1)
    first, numbers = restorable_moment(lone), count()

    def check(fault, text):
        site.proxy.fault = lambda *_: fault
        # A warning about the retention may name the fault first.
        wait(lambda: text in wait_status(lone, "the continuous backup to"))
        write(lone, f"INSERT INTO items (name, amount) VALUES ('item {next(numbers)}', 1)")
        site.proxy.fault = lambda *_: None
        wait(lambda: "continuous backup to" not in lone.cli("status", code=None))

    check((507, "StorageFull"), "StorageFull")
    check((403, "InvalidAccessKeyId"), "InvalidAccessKeyId")
    check((503, "ServiceUnavailable"), "ServiceUnavailable")
    assert "item 2" in restored(lone, restorable_moment(lone))
    assert "item 0" not in restored(lone, first)
    site.proxy.close()
    wait_status(lone, "Connection refused")
    write(lone, "DELETE FROM items")


def test_a_hung_storage_fills_neither_memory_nor_disk(primary, lone, site, engine):
    if engine != "sqlite":
        lone.settings["database"]["log_max"] = "32MiB"
    if engine == "postgres":
        lone.settings["database"]["command"] += ["--max_wal_size=32MB", "--min_wal_size=32MB"]
    primary.start(*ITEMS, noise_table(engine), nodes=1)
    before, hang, memory = restorable_moment(lone), threading.Event(), resident_bytes(lone)
    began = time.monotonic()
    site.proxy.fault = lambda *_: hang.wait(300) and None
    assert add_noise(lone, engine, 200) < 10
    write(lone, "DROP TABLE noise")
    write(lone, "INSERT INTO items (name, amount) VALUES ('plum', 3)")
    during = datetime.fromtimestamp(int(time.time()), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    if engine != "sqlite":
        logs = "pg_wal/0*" if engine == "postgres" else "basic-agent-log.0*"

        def is_trimmed():
            lone.db.sql("CHECKPOINT" if engine == "postgres" else "DO 0")
            return sum(file.stat().st_size for file in lone.store.data_dir.glob(logs)) < 100 * MIB

        wait(is_trimmed)
    assert resident_bytes(lone) - memory < 100 * MIB
    # The finding is due after a minute, and writes go on until then.
    holds(
        lambda: write(lone, "UPDATE items SET amount = amount + 1"), began + 45 - time.monotonic()
    )
    wait_status(lone, "the continuous backup")
    hang.set()
    assert "plum" in restored(lone, restorable_moment(lone))
    # SQLite has no log to lose, so its chain goes on.
    assert len(site.objects("chains")) == (1 if engine == "sqlite" else 2)
    assert "plum" not in restored(lone, before)
    assert "a gap at that time" in lone.cli("restore --yes --at", during, code=1)
    assert len(lone.db.sql("SELECT * FROM items")) == 3


@pytest.mark.engines("mariadb")
def test_a_storage_that_hangs_during_a_base_copy_stops_no_write(primary, lone, site):
    # mariadb-backup holds its locks while it copies such a table.
    primary[0].store.create(*ITEMS, noise_table("mariadb") + " ENGINE = MyISAM")
    with lone.store.by_hand():
        add_noise(lone, "mariadb", 80)
    hang, waiting = threading.Event(), threading.Event()
    site.proxy.fault = lambda method, path: (
        method == "PUT" and "/log/" in path and (waiting.set() or hang.wait(300)) and None
    )
    primary.start(nodes=1)
    wait(waiting.is_set)
    statements = ["SET lock_wait_timeout = 10", "UPDATE items SET amount = amount + 1"]
    statements += ["INSERT INTO noise VALUES ('')", "CREATE OR REPLACE TABLE newer (id INT)"]
    holds(lambda: lone.db.sql(*statements), 15)
    hang.set()
    assert "newer" in restored(lone, restorable_moment(lone))
    assert not list(lone.store.data_dir.parent.glob("*.base-copy"))


@pytest.mark.engines("mariadb", "mysql")
def test_a_base_copy_does_not_fill_the_disk(managed, directory):
    host = managed[0]
    run("mount", "-t", "tmpfs", "-o", "size=1g", "tmpfs", host.db.directory)
    try:
        shutil.chown(host.db.directory, host.store.owner, host.store.owner)
        host.store.create(*ITEMS)
        ballast = host.db.directory / "ballast"
        run("fallocate", "-l", shutil.disk_usage(ballast.parent).free - 100 * MIB, ballast)
        managed.configure("backup", dir=str(directory / "backups"), continuous=True)
        managed.start(nodes=1)
        wait_status(host, "a base copy needs")
        host.add_item("plum")
        ballast.unlink()
        assert "plum" in restored(host, restorable_moment(host))
    finally:
        host.kill()
        run("umount", "--lazy", host.db.directory)


@pytest.mark.engines("sqlite")
@pytest.mark.parametrize("lost", ["piece", "everything"])
def test_lost_objects_are_noticed_and_replaced(primary, lone, site, lost):
    lone.settings["backup"]["interval"] = "5s"
    primary.start(*ITEMS, nodes=1)
    before = restorable_moment(lone)
    [chain] = site.objects("chains")
    pieces = sorted(site.objects(f"log/{chain.split('/')[-1]}"))
    for key in pieces[:1] if lost == "piece" else [chain, *pieces]:
        site.storage.send("DELETE", key)
    wait(lambda: lone.get("/v1/backups").json()["restorable"][0]["from"] > before)
    assert "apple" in restored(lone, restorable_moment(lone))
    assert "nothing was changed" in lone.cli("restore --yes --at", before, code=1)


@pytest.mark.engines("sqlite")
def test_retention_keeps_the_last_chain_while_no_new_one_is_stored(primary, lone, site):
    lone.settings["backup"]["retention"] = "8s"
    primary.start(*ITEMS, nodes=1)
    moment = restorable_moment(lone)
    site.proxy.fault = lambda method, path: method == "PUT" and "/log/" in path and (403, "Full")
    # After a restart, SQLite needs a new base copy.
    lone.stop()
    primary.start(nodes=1)
    wait_status(lone, "the continuous backup to")
    holds(lambda: "apple" in restored(lone, moment), 20)


@pytest.mark.engines("sqlite")
@pytest.mark.parametrize("place", ["url", "dir"])
def test_a_second_cluster_stores_no_log_in_the_same_place(primary, lone, site, place, directory):
    other = primary[1]
    other.settings["peer"]["seeds"] = []
    other.db.sql("CREATE TABLE strangers (id INT)")
    with closing(Proxy(site.storage, network=other.network)) as proxy:
        other.settings["backup"] = lone.settings["backup"] | {"endpoint": proxy.url}
        if place == "dir":
            for host in (lone, other):
                host.settings["backup"] = {"dir": str(directory / "backups"), "continuous": True}
        primary.start(*ITEMS, nodes=1)
        restorable_moment(lone)
        other.start()
        assert "another cluster" in wait_status(other, "the continuous backup to")
        other.each("INSERT INTO strangers VALUES (1)")
        content = restored(lone, restorable_moment(lone))
        assert "apple" in content and "strangers" not in content


@pytest.mark.engines("postgres")
def test_the_servers_archive_command_works(managed, directory):
    host, archive = managed[0], managed[0].db.directory / "archive"
    archive.mkdir()
    shutil.chown(archive, host.store.owner)
    command = ["--archive_mode=on", f"--archive_command=cp %p {archive}/%f"]
    host.settings["database"]["command"] += command
    managed.configure("backup", dir=str(directory / "backups"), continuous=True)
    managed.start(*ITEMS, nodes=1)
    restorable_moment(host)
    host.add_item("plum")
    [segment] = host.db.column("SELECT pg_walfile_name(pg_switch_wal())")
    wait(lambda: b"plum" in (archive / segment).read_bytes())
    moment, archived = restorable_moment(host), contents(archive)
    # The scratch server begins a timeline, which must not reach the archive.
    assert "plum" in restored(host, moment)
    assert contents(archive) == archived
