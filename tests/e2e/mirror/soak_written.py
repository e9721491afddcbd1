"""Adopted paths in backups and at a standby site, and SQLite files beside a database server."""

import pytest

from harness.steps.systemd import is_active, set_up
from harness.support import wait
from mirror import scribe
from mirror.servers import STORAGE, apt, findings, setup, wait_settled

# `setup` takes a unit of the app's user for a part of the app, so this one runs as root.
OTHER_SERVICE = scribe.WORKER.replace("User=shop\n", "")
DATABASE = "/var/www/book/data/site.db"
BUSY_WRITER = """import sqlite3, time
database = sqlite3.connect("/var/lib/book/busy.db", isolation_level=None)
database.executescript("pragma journal_mode = wal; create table if not exists notes (text)")
for number in range(100_000):
    database.execute("insert into notes values (?)", [f"{number:2000}"])
    time.sleep(0.01)
"""


@pytest.mark.parametrize("way", ["scheduled", "continuous", "standby-site"])
def test_adopted_paths_come_back_from_the_backups(hosts, way):
    first, new = hosts(2)
    scribe.install(first)
    first.write("/etc/systemd/system/worker.service", OTHER_SERVICE)
    first.sh("systemctl enable --now worker")
    first.sh(f"mkdir {STORAGE}/backups; umask 077; openssl rand -hex 32 >/etc/backup.key")
    new.write("/etc/recovery.key", first.sh("cat /etc/backup.key"))
    new.sh("chmod 600 /etc/recovery.key")
    flags = f"--set backup.dir={STORAGE}/backups --set backup.key_file=/etc/backup.key"
    flags += " --set backup.continuous=true" * (way != "scheduled")
    scribe.cluster([first], f"--database none {flags}")
    wait(first.sh, f"ls {STORAGE}/backups/*.backup")
    wait(first.sh, f"ls {STORAGE}/backups/*/mirror/*")
    recover = f"--recover {STORAGE}/backups --key-file /etc/recovery.key"
    if way == "standby-site":
        set_up(new, setup(new, f"{recover} --follow"))
    backups = first.sh(f"ls {STORAGE}/backups/*.backup")

    first.sh("""install -d -o shop /data/scans /var/www/book/data
        echo old >/data/scans/old.txt; echo v2 >/srv/shop/VERSION""")
    for file in "/data/scans/1.txt", DATABASE:
        scribe.store(first, file, "first")
    wait(lambda: scribe.adopted(first) == {"/data/scans", "/var/www/book/data"})
    # The newest snapshot no longer has the adopted paths.
    snapshots = first.sh(f"ls {STORAGE}/backups/*/mirror/*")
    first.sh("echo v3 >/srv/shop/VERSION")
    wait(lambda: first.sh(f"ls {STORAGE}/backups/*/mirror/*") != snapshots)
    if way == "scheduled":
        wait(lambda: first.sh(f"ls {STORAGE}/backups/*.backup") != backups)
        expected = ["first"]
    else:
        for file in "/data/scans/1.txt", DATABASE:
            scribe.store(first, file, "last")
        first.sh("systemctl stop basic-agent")
        expected = ["first", "last"]
    first.destroy()

    if way == "standby-site":
        new.sh("basic-agent backup promote")
    else:
        set_up(new, setup(new, recover))
    wait(scribe.store, new, DATABASE, "recovered")
    assert scribe.notes(new, DATABASE) == [*expected, "recovered"]
    assert new.sh("cat /data/scans/old.txt /data/scans/1.txt").split() == ["old", expected[-1]]
    assert new.sh("stat -c %U /data/scans /data/scans/1.txt").split() == ["shop", "shop"]
    wait(is_active, new, "worker")
    assert scribe.adopted(new) == {"/data/scans", "/var/www/book/data"}


def test_sqlite_beside_a_database_server_is_copied_whole_and_reported(hosts):
    first, second = both = hosts(2)
    scribe.install(first)
    first.sh("""pg_createcluster 17 main -- --no-sync
        systemctl daemon-reload; systemctl enable --now postgresql postgresql@17-main
        runuser -u postgres -- psql -c "create role shop superuser login password 'pw'" \\
            -c 'create database shop owner shop'""")
    scribe.cluster(both, "--database postgres://shop:pw@127.0.0.1:5432/shop")
    first.write("/opt/book/busy.py", BUSY_WRITER)
    first.write(
        "/etc/systemd/system/book.service",
        "[Service]\nUser=shop\nExecStart=python3 /opt/book/busy.py\n",
    )
    first.sh("install -d -o shop /var/www/book/data /var/lib/book; systemctl start book")

    # The directory is adopted for a plain file, and goes back to the mirror with its database.
    scribe.store(first, "/var/www/book/data/1.txt", "first")
    wait(lambda: scribe.adopted(second) == {"/var/www/book/data"})
    scribe.store(first, DATABASE, "first")
    wait(lambda: scribe.adopted(second) == set())
    for name in "/var/www/book/data", "/var/lib/book":
        wait(lambda name=name: name in findings(first, "state-not-replicated"))
    assert "but that can lose the data in" in second.sh("basic-agent status")

    counts = set()
    copy = "rm -f /var/tmp/busy.db*; cp -p /var/lib/book/busy.db* /var/tmp"
    while len(counts) < 3:
        wait(second.sh, f"flock /var/lib/basic-agent/mirror sh -c '{copy}'")
        counts.add(len(scribe.notes(second, "/var/tmp/busy.db")))
        wait(second.sh, "! cmp -s /var/lib/book/busy.db-wal /var/tmp/busy.db-wal")

    first.sh("systemctl stop book")
    scribe.store(first, DATABASE, "last")
    first.sh(f"basic-agent handover {second.name}")
    assert scribe.notes(second, DATABASE) == ["first", "last"]


def test_a_later_redis_is_reported_and_a_service_outlives_the_agent(hosts):
    [first] = hosts(1)
    scribe.install(first)
    first.write("/etc/systemd/system/worker.service", OTHER_SERVICE)
    first.sh("systemctl enable --now worker")
    scribe.cluster([first], "--database none --set redis.url=none")
    wait(first.sh, "systemctl cat worker | grep basic-agent-writer")
    apt(first, "install redis-server")
    first.sh("systemctl start redis-server")
    wait(lambda: "127.0.0.1:6379" in findings(first, "state-not-replicated"))
    first.sh("basic-agent configure --add app.dismiss=127.0.0.1:6379 --yes")
    wait_settled([first])

    first.sh("systemctl restart basic-agent")
    wait(is_active, first, "worker")
    first.sh("basic-agent uninstall --yes")
    wait(is_active, first, "worker")
    first.sh("! systemctl cat worker | grep basic-agent")


def test_an_app_with_a_dynamic_user_and_a_credential_moves_with_its_state(hosts):
    first, second = both = hosts(2)
    first.write("/srv/shop/shop.py", scribe.APP)
    dynamic = "DynamicUser=yes\nStateDirectory=shop\nLoadCredential=key:/etc/shop.key"
    first.write("/etc/systemd/system/shop.service", scribe.UNIT.replace("User=shop", dynamic))
    first.sh("install -m 600 /etc/hostname /etc/shop.key; systemctl enable --now shop")
    wait(first.sh, "curl -fsS -X PUT -d old http://127.0.0.1:8080/var/lib/shop/old.txt")
    scribe.cluster(both)
    wait(scribe.store, first, "/var/lib/shop/new.txt", "new")
    wait_settled(both)
    first.sh(f"basic-agent handover {second.name}")
    wait(scribe.store, second, "/var/lib/shop/old.txt", "replaced")
    assert second.sh("cat /var/lib/shop/new.txt") == "new"
    wait(first.sh, "grep replaced /var/lib/shop/old.txt")
    wait_settled(both)
