"""Adopted paths in backups and at a standby site, and SQLite files beside a database server."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.machines import Machine
from harness.steps.systemd import is_active, report, set_up, wait_writer
from harness.support import holds, wait
from mirror import scribe
from mirror.database_servers import MARIADB, POSTGRES, use_usual_unit
from mirror.servers import STORAGE, apt, findings, install_local_package, setup, wait_settled

# `setup` takes a unit of the app's user for a part of the app, so this one runs as root.
OTHER_SERVICE = scribe.WORKER.replace("User=shop\n", "")
DATABASE = "/var/www/book/data/site.db"
# More files than the agent remembers, and one that no copy gets through during a test.
ALBUM = "mkdir /data/import; cd /data/import; seq 30000 | xargs touch; truncate -s 1T endless"
# A process that exits at once may be gone before the watcher can tell whose it was.
IMPORT = """python3 -c 'import os, time
os.rename("/data/import", "/data/photos/album"); time.sleep(1)'"""
BUSY_WRITER = """import sqlite3, time
database = sqlite3.connect("/data/a:b/busy.db", isolation_level=None)
database.executescript("pragma journal_mode = wal; create table if not exists notes (text)")
for number in range(100_000):
    database.execute("insert into notes values (?)", [f"{number:2000}"])
    time.sleep(0.01)
"""
# As pm2 does, it leaves the app to a daemon that runs already.
SUPERVISOR = """#!/usr/bin/python3
import os, pathlib, subprocess, sys, time
file = pathlib.Path("/home/shop/daemon.pid")
if file.exists() and os.path.exists(f"/proc/{file.read_text()}/cwd"):
    sys.exit()
if daemon := os.fork():
    file.write_text(str(daemon))
    sys.exit()
while True:
    subprocess.run(["/usr/bin/python3", "shop.py"], cwd="/srv/shop")
    time.sleep(1)
"""
SUPERVISOR_UNIT = """[Service]
Type=forking
User=shop
PIDFile=/home/shop/daemon.pid
ExecStart=/usr/local/bin/supervisord
[Install]
WantedBy=multi-user.target
"""
WIKI = """<?php
$database = new PDO('sqlite:/var/www/wiki/wiki.db');
$database->exec("create table if not exists visits (n); insert into visits values (1)");
echo $database->query('select count(*) from visits')->fetchColumn();
"""
USERS_UNIT = """[Service]
WorkingDirectory=%h/shop
ExecStart=/usr/bin/python3 shop.py
Restart=always
[Install]
WantedBy=default.target
"""


@pytest.mark.parametrize("way", ["scheduled", "continuous", "standby-site"])
@pytest.mark.parametrize("server", [None, POSTGRES], ids=str)
def test_adopted_paths_come_back_from_the_backups(hosts, way, server):
    first, new = hosts(2)
    scribe.install(first)
    first.write("/etc/systemd/system/worker.service", OTHER_SERVICE)
    first.sh("systemctl enable --now worker")
    first.sh(f"mkdir {STORAGE}/backups; umask 077; openssl rand -hex 32 >/etc/backup.key")
    new.write("/etc/recovery.key", first.sh("cat /etc/backup.key"))
    new.sh("chmod 600 /etc/recovery.key")
    flags = f"--set backup.dir={STORAGE}/backups --set backup.key_file=/etc/backup.key"
    flags += " --set backup.continuous=true" * (way != "scheduled")
    scribe.cluster([first], f"{server.install(first) if server else '--database none'} {flags}")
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


def test_the_usual_unit_restarts_postgres_on_all_hosts_with_the_edited_settings(hosts):
    use_usual_unit(hosts, POSTGRES)


def test_an_override_of_the_vote_also_moves_the_sqlite_files_beside_a_server(hosts):
    first, second = both = hosts(2)
    scribe.install(first)
    scribe.cluster(both, MARIADB.install(first))
    scribe.create_database(first, DATABASE, 1)
    for host in both:
        host.sh("systemctl restart basic-agent")
        scribe.wait_sqlite_standbys(host, 1)
    wait_settled(both)
    writer = wait_writer(both, "shop")
    [standby] = set(both) - {writer}
    assert scribe.store(writer, DATABASE, "last")
    writer.destroy()
    wait(standby.sh, f"basic-agent database writer {standby.name} --lose-writes")
    wait(scribe.store, standby, DATABASE, "after")
    assert scribe.notes(standby, DATABASE) == ["first", "second", "last", "after"]


def test_a_first_write_is_never_acknowledged_unwatched(hosts):
    first, second, _ = everything = hosts(3)
    scribe.install(first)
    scribe.cluster(everything)
    first.sh("install -d -o shop /data/flooded /data/missed /data/later; mkdir /var/tmp/flood")
    wait_settled(everything)

    # The app's write comes after more events than the kernel queues by default.
    first.sh("systemctl kill --signal=STOP basic-agent-watch")
    first.sh("cd /var/tmp/flood; seq 20000 | xargs touch")
    with ThreadPoolExecutor(1) as pool:
        storing = pool.submit(scribe.store, first, "/data/flooded/1", "kept")
        wait(first.sh, "cat /data/flooded/1")
        first.sh("systemctl kill --signal=CONT basic-agent-watch")
        assert storing.result()
    assert second.sh("cat /data/flooded/1") == "kept"

    # The watcher hangs, and is replaced without having seen the write.
    first.sh("systemctl kill --signal=STOP basic-agent-watch")
    with pytest.raises(AssertionError, match="returned error: 50"):
        scribe.store(first, "/data/missed/1", "refused")
    assert wait(scribe.store, first, "/data/later/1", "kept")
    assert second.sh("cat /data/later/1") == "kept"

    # No further watcher can be started.
    first.sh("mv /usr/bin/systemd-run /run; systemctl kill --signal=KILL basic-agent-watch")
    line = f"can lose the data in newly written paths on {first.name}"
    wait(lambda: line in second.sh("basic-agent status").splitlines()[0])
    assert scribe.store(first, "/data/later/2", "kept")


def test_hosts_without_fanotify_keep_the_first_writes_too(hosts, monkeypatch):
    monkeypatch.setattr(Machine, "has_fanotify", False)
    first, *others = everything = hosts(3)
    scribe.install(first)
    first.sh(f"chown shop: /srv/shop; {scribe.OLD_FILES}")
    first.sh("install -d -o shop /data/scans /data/tmp-orders /data/book /data/orders /var/inbox")
    first.sh("install -d -g shop -m 775 /data/shared; echo old >/data/shared/open.jsonl")
    first.sh("chgrp shop /data/shared/open.jsonl; chmod 664 /data/shared/open.jsonl")
    scribe.cluster(everything)
    wait_settled(everything)
    wait(lambda: "can lose the data" not in first.sh("basic-agent status"))

    # An operator's page is no data, although the app's account owns it.
    first.sh("install -o shop /etc/hostname /srv/shop/about.html; install -d -o shop /data/fresh")
    wait(others[0].sh, "cat /srv/shop/about.html")
    files = [
        "/data/scans/2028/01/new.txt",
        "/data/tmp-orders/first.txt",
        "/data/orders/open.jsonl",
        "/data/fresh/page.md",
        "/var/inbox/1.eml",
        "/srv/shop/state.json",
    ]
    for file in [*files, "/data/book/site.db", "/data/shared/open.jsonl", "/srv/shop/plugin.py"]:
        scribe.store(first, file, "last")
    scribe.rearrange(first)
    assert not {"/srv/shop/about.html", "/srv/shop/plugin.py"} & scribe.adopted(first)
    first.destroy()
    writer = wait_writer(others, "shop")
    assert scribe.notes(writer, "/data/book/site.db") == ["last"]
    for host in others:
        assert [file for file in files if host.sh(f"cat {file}") != "last"] == []
        assert host.sh("cat /data/shared/open.jsonl") == "old\nlast"
        scribe.assert_rearranged(host)


def test_no_response_waits_for_an_import_by_hand(hosts):
    first, second = everything = hosts(2)
    scribe.install(first)
    scribe.cluster(everything)
    first.sh("install -d -o shop /data/photos")
    first.sh(f"basic-agent configure --add app.dismiss=/data/import --yes; {ALBUM}")
    wait_settled(everything)
    scribe.store(first, "/data/photos/old", "old")
    # The watcher must have heard the directory for some seconds.
    holds(lambda: "/data/photos" in scribe.adopted(second), 4)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(scribe.change, first, "WAIT", "/data/photos/album")
        wait(first.sh, "cat /var/tmp/waiting")
        first.sh(IMPORT)
        assert waiting.result()
    second.sh("! test -e /data/photos/album/endless")
    assert scribe.store(first, "/data/photos/new", "new")
    assert second.sh("cat /data/photos/new") == "new"


def test_a_cut_off_writer_acknowledges_no_commit_to_sqlite_beside_a_server(hosts):
    first, *others = everything = hosts(3)
    scribe.install(first)
    scribe.cluster(everything, POSTGRES.install(first))
    scribe.create_database(first, DATABASE, 2)
    wait_settled(everything)
    first.sh(
        "ip route add blackhole " + "; ip route add blackhole ".join(h.address for h in others)
    )
    with pytest.raises(AssertionError):
        scribe.store(first, DATABASE, "refused")
    writer = wait_writer(others, "shop")
    wait(scribe.store, writer, DATABASE, "after")
    first.sh("ip route flush type blackhole")
    scribe.wait_sqlite_standbys(writer, 2)
    wait(lambda: first.name in report(writer, "database writer")["failover"]["standbys"])
    writer.sh(f"basic-agent handover {first.name}")
    assert scribe.notes(first, DATABASE) == ["first", "second", "after"]


def test_a_busy_sqlite_file_that_is_not_adopted_is_copied_whole_and_reported(hosts):
    first, second = both = hosts(2)
    scribe.install(first)
    scribe.cluster(both)
    first.write("/opt/book/busy.py", BUSY_WRITER)
    first.write(
        "/etc/systemd/system/book.service",
        "[Service]\nUser=shop\nExecStart=python3 /opt/book/busy.py\n",
    )
    # No path with a colon is adopted.
    first.sh("install -d -o shop /data/a:b; systemctl start book")
    wait(lambda: "/data/a:b" in findings(first, "state-not-replicated"))
    wait(lambda: "but that can lose the data in" in second.sh("basic-agent status"))

    counts = set()
    copy = "rm -f /var/tmp/busy.db*; cp -p /data/a:b/busy.db* /var/tmp"
    while len(counts) < 3:
        wait(second.sh, f"flock /var/lib/basic-agent/mirror sh -c '{copy}'")
        counts.add(len(scribe.notes(second, "/var/tmp/busy.db")))
        wait(second.sh, "! cmp -s /data/a:b/busy.db-wal /var/tmp/busy.db-wal")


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


@pytest.mark.parametrize("keys", [0, 3])
def test_the_advice_about_a_later_redis_lets_it_survive_a_failover(hosts, keys):
    # The source is not the node that a tie would choose.
    second, third, first = everything = hosts(3)
    scribe.install(first)
    scribe.cluster([first, second, third], "--database none --set redis.url=none")
    wait_settled(everything)
    second.sh("""systemctl start redis-server; redis-cli mset a 1 b 2 c 3 d 4 e 5
        redis-cli save; systemctl stop redis-server""")
    first.sh("echo requirepass walnut >>/etc/redis/redis.conf; systemctl start redis-server")
    redis = "redis-cli -e --no-auth-warning -a walnut"
    for number in range(keys):
        first.sh(f"{redis} set cart{number} full")
    advice = "configure --add-database 127.0.0.1:6379"
    wait(lambda: advice in findings(first, "state-not-replicated"))
    wait(third.sh, "grep walnut /etc/redis/redis.conf")
    wait(second.sh, "grep walnut /etc/redis/redis.conf")
    print(first.sh(f"basic-agent {advice} --yes 2>&1"))
    assert "has that Redis already" in first.sh(f"basic-agent {advice} --yes 2>&1")
    first.sh(f"{redis} set last order")
    second.sh("test -s /var/lib/redis.saved-*/dump.rdb")
    wait_settled(everything)

    first.destroy()
    writer = wait_writer([second, third], "shop")
    found = wait(writer.sh, f"{redis} keys '*'").split()
    assert sorted(found) == [*(f"cart{number}" for number in range(keys)), "last"]


def test_a_packages_service_that_is_enabled_later_moves_with_its_sqlite_file(hosts):
    first, second = both = hosts(2)
    scribe.install(first)
    scribe.cluster(both)
    wait_settled(both)
    # At port 80 it would be the site's own web server.
    first.write("/etc/apache2/ports.conf", "Listen 127.0.0.1:8081\n")
    apt(first, "-o Dpkg::Options::=--force-confold install apache2 libapache2-mod-php php-sqlite3")
    first.write("/var/www/html/index.php", WIKI)
    first.sh("""rm /var/www/html/index.html; install -d -o www-data /var/www/wiki
        systemctl enable apache2; systemctl restart apache2""")
    visit = "curl -fsS http://127.0.0.1:8081/"
    wait(lambda: first.sh(visit) and "/var/www/wiki" in scribe.adopted(second))
    wait(second.sh, "systemctl cat apache2 | grep basic-agent-writer")
    assert not is_active(second, "apache2")
    count = int(first.sh(visit))
    first.sh(f"basic-agent handover {second.name}")
    assert int(wait(second.sh, visit)) == count + 1
    wait(lambda: not is_active(first, "apache2"))


def test_a_deployment_keeps_the_changes_that_were_made_just_before(hosts):
    first, second = both = hosts(2)
    scribe.install(first)
    first.write("/srv/shop/.env", "KEY=first\n")
    scribe.cluster(both, "--database none --set 'deploy.update=[\"true\"]' --set deploy.observe=1s")
    wait_settled(both)
    first.sh("echo KEY=second >/srv/shop/.env; useradd ann; basic-agent deploy v2")
    wait_settled(both)
    for host in first, second:
        host.sh("grep second /srv/shop/.env; id ann")


def test_a_standby_completes_a_package_that_was_left_half_installed(hosts):
    first, second = both = hosts(2)
    scribe.install(first)
    apt(first, "update")
    install_local_package(first, "tool")
    scribe.cluster(both)
    wait_settled(both)
    second.sh("""systemctl stop basic-agent
        sed -i '/^Package: tool$/,/^Status/s/ installed$/ half-configured/' /var/lib/dpkg/status
        dpkg --list tool | grep ^iF; systemctl start basic-agent""")
    wait(second.sh, "dpkg --list tool | grep ^ii")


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


def test_a_stray_daemon_of_the_apps_supervisor_does_not_block_a_handover(hosts):
    first, second = both = hosts(2)
    first.write("/srv/shop/shop.py", scribe.APP)
    first.write("/usr/local/bin/supervisord", SUPERVISOR)
    first.write("/etc/systemd/system/supervisor.service", SUPERVISOR_UNIT)
    first.sh("""useradd -m shop; chmod +x /usr/local/bin/supervisord
        systemctl enable --now supervisor""")
    wait(first.sh, "curl -fsS http://127.0.0.1:8080/")
    scribe.cluster(both)
    wait_settled(both)

    second.sh("runuser -u shop -- setsid /usr/local/bin/supervisord </dev/null >/dev/null 2>&1")
    stray = second.sh("cat /home/shop/daemon.pid")
    first.sh(f"basic-agent handover {second.name}")
    assert wait_writer(both, "supervisor") == second
    second.sh(f"! test -e /proc/{stray}/cwd")
    assert second.sh("curl -fsS http://127.0.0.1:9402/") == "well"

    # A standby ends one by itself.
    first.sh("runuser -u shop -- setsid /usr/local/bin/supervisord </dev/null >/dev/null 2>&1")
    wait(first.sh, "! pgrep -u shop")


def test_an_app_under_a_users_own_systemd_moves_and_stays_off_a_standby(hosts):
    first, second = both = hosts(2)
    second.sh("useradd -m operator1")
    # These hosts have no logind, which would set this variable and start the unit.
    variable = "[Service]\nEnvironment=XDG_RUNTIME_DIR=/run/user/%i\n"
    first.write("/run/systemd/system/user@.service.d/test.conf", variable)
    first.write("/home/shop/shop/shop.py", scribe.APP)
    first.write("/home/shop/.config/systemd/user/shop.service", USERS_UNIT)
    as_user = "runuser -u shop -- env XDG_RUNTIME_DIR=/run/user/$(id -u shop) systemctl --user"
    first.sh("""useradd shop; chown -R shop: /home/shop
        systemctl daemon-reload; systemctl start user@$(id -u shop)""")
    wait(first.sh, f"{as_user} enable --now shop")
    wait(first.sh, "curl -fsS http://127.0.0.1:8080/")
    scribe.cluster(both)
    assert first.sh("id -u shop") != second.sh("id -u shop")
    wait(scribe.store, first, "/home/shop/notes/note.txt", "kept")
    wait_settled(both)

    first.sh(f"basic-agent handover {second.name}")
    wait(second.sh, f"{as_user} is-active shop")
    wait(scribe.store, first, "/home/shop/notes/other.txt", "new")
    assert second.sh("cat /home/shop/notes/note.txt") == "kept"
    # A boot and a login start this unit.
    first.sh("systemctl start user@$(id -u shop); ! pgrep -u shop")
    wait_settled(both)

    for host in first, second:
        host.sh("basic-agent uninstall --yes")
    wait(second.sh, "curl -fsS http://127.0.0.1:8080/")
    first.sh("systemctl start user@$(id -u shop); ! pgrep -u shop")


def test_a_cron_command_of_a_sqlite_files_owner_does_not_outlast_the_writer(hosts):
    first, second = both = hosts(2)
    scribe.install(first)
    report_line = f"* * * * * shop test -e {DATABASE} && flock -n /tmp/report sleep 600\n"
    first.write("/etc/cron.d/shop", report_line)
    first.sh("systemctl start cron")
    scribe.cluster(both)
    assert "[jobs" not in first.sh("cat /etc/basic-agent/basic-agent.toml")
    first.sh("install -d -o shop /var/www/book/data")
    scribe.store(first, DATABASE, "first")
    wait(lambda: "/var/www/book/data" in scribe.adopted(first))
    wait(scribe.store, first, DATABASE, "second")
    wait(first.sh, "pgrep -u shop -x sleep")
    assert DATABASE in first.sh(f"basic-agent handover {second.name} 2>&1", code=1)
    first.sh("pgrep -u shop -x sleep; systemctl stop basic-agent; ! pgrep -u shop -x sleep")
    wait(scribe.store, second, DATABASE, "third")


def test_sqlite_beside_a_server_is_replicated_again_after_a_second_set_up(hosts):
    first, second = both = hosts(2)
    scribe.install(first)
    flags = POSTGRES.install(first)
    scribe.cluster(both, flags)
    scribe.create_database(first, DATABASE, 1)
    for host in second, first:
        host.sh("basic-agent uninstall --yes")
    wait(first.sh, f"curl -fsS -X PUT -d plain http://127.0.0.1:8080{DATABASE}")
    scribe.cluster(both, flags)
    scribe.wait_sqlite_standbys(first, 1)
    assert scribe.store(first, DATABASE, "again")
    first.sh(f"basic-agent handover {second.name}")
    assert scribe.notes(second, DATABASE) == ["first", "second", "plain", "again"]
