"""What the app writes later is replicated, and what the team starts follows the writer."""

from harness.machines import Machine
from harness.steps.systemd import is_active, wait_writer
from harness.support import holds, wait
from mirror import scribe
from mirror.servers import STORE, findings, wait_settled

# Each file with the path that the cluster adopts for it.
WRITTEN = {
    "/data/scans/2027/01/first.txt": "/data/scans",
    "/data/tmp-orders/first.txt": "/data/tmp-orders",
    "/etc/shop/license.txt": "/etc/shop",
    "/srv/shop/state.json": "/srv/shop/state.json",
    "/var/www/book/data/site.db": "/var/www/book/data",
}
NIGHTLY = """[Service]
User=shop
ExecStart=python3 -c "import sqlite3, time; \\
    notes = sqlite3.connect('/var/www/book/data/site.db'); \\
    notes.execute('select * from notes').fetchall(); time.sleep(600)"
ExecStartPost=sh -c "until ls -l /proc/$MAINPID/fd | grep -q wal; do sleep 0.1; done"
"""
NIGHTLY_TIMER = "[Timer]\nOnCalendar=2099-01-01\n[Install]\nWantedBy=timers.target\n"


def assert_adopted(host, paths):
    assert scribe.adopted(host) == paths


def test_a_failover_keeps_the_writes_to_new_places_and_moves_a_new_service(hosts, monkeypatch):
    [first] = hosts(1)
    # The second writer is like most containers.
    with monkeypatch.context() as patch:
        patch.setattr(Machine, "has_fanotify", False)
        others = hosts(2)
    everything = [first, *others]
    scribe.install(first)
    scribe.cluster(everything)
    first.write("/etc/systemd/system/worker.service", scribe.WORKER)
    first.sh("""install -d -o shop -m 750 /data/scans /data/tmp-orders /var/www/book/data
        install -d -o shop /data/invoices /data/later /data/orders /etc/shop /var/inbox
        echo old >/data/scans/old.txt; echo deleted >/data/scans/deleted.txt
        chown shop: /srv/shop; systemctl enable --now worker""")
    first.sh(scribe.OLD_FILES)
    for host in others:
        wait(host.sh, scribe.HAS_OLD_FILES)
        wait(host.sh, "cat /data/scans/deleted.txt; systemctl is-enabled worker")
        # The job is skipped, or cancelled by the agent's first stop.
        host.sh("systemctl start worker || true")
        assert not is_active(host, "worker")
    agent = first.sh("systemctl show -P MainPID basic-agent shop worker")

    first.sh("rm /data/scans/deleted.txt")
    for file in [*WRITTEN, "/srv/shop/plugin.py"]:
        scribe.store(first, file, "first")
    scribe.change(first, "MOVE", "/srv/shop/plugins/old", "/srv/shop/plugins/disabled")
    for host in everything:
        wait(assert_adopted, host, set(WRITTEN.values()))
    for file in WRITTEN:
        wait(scribe.store, first, file, "second")
    for host in others:
        wait(host.sh, "cat /srv/shop/plugin.py /srv/shop/plugins/disabled/main.py")
    wait_settled(everything)
    assert "can lose the data" not in first.sh("basic-agent status")
    assert first.sh("systemctl show -P MainPID basic-agent shop worker") == agent

    # The last responses before the failover acknowledge the first files in their places.
    files = [
        *WRITTEN,
        "/data/scans/2028/01/new.txt",
        "/data/invoices/2028/1.txt",
        "/var/inbox/1.eml",
        "/data/orders/open.jsonl",
        "/data/imported/new.txt",
        "/srv/shop/beside-code.json",
    ]
    # Other writes in the same directory, or to the same file, must not hide the app's.
    first.sh("""install -d -o shop /data/imported; cd /data/imported; seq 300 | split -l 1
        cd /data/orders; echo old >open.jsonl; : >open.jsonl; chown shop open.jsonl""")
    for number in range(9):
        scribe.store(first, f"/srv/shop/compiled{number}.py", "code")
    # A response is marked as pending if one standby is slow. Its file must survive all the same.
    for file in files:
        scribe.store(first, file, "last")
    scribe.rearrange(first)
    first.sh("rm /srv/shop/compiled*.py")
    first.sh("echo unsent >/data/later/0.txt; sync /data/later/0.txt")
    first.destroy()
    writer = wait_writer(others, "shop")
    [standby] = set(others) - {writer}
    # On a slow machine a snapshot has caught them, and their removal would be the lost host's own.
    writer.sh("rm -f /srv/shop/compiled*.py")
    notes = scribe.notes(writer, "/var/www/book/data/site.db")
    assert (notes[0], notes[-1]) == ("first", "last")
    for host in others:
        for file in set(files) - {"/var/www/book/data/site.db"}:
            assert host.sh(f"cat {file}") == "last"
        scribe.assert_rearranged(host)
        assert host.sh("ls /data/scans").split() == ["2027", "2028", "old.txt"]
        assert host.sh("stat -c %U:%a /data/scans /data/scans/old.txt").split() == [
            "shop:750",
            "root:644",
        ]
    wait(is_active, writer, "worker")
    assert not is_active(standby, "worker")

    # The lost host has missed a path, and the operator gives another one up.
    scribe.store(writer, "/data/later/1.txt", "later")
    assert standby.sh("cat /data/later/1.txt") == "later"
    assert "/data/later" in scribe.adopted(standby)
    first.boot()
    wait(first.sh, "grep later /data/later/1.txt")
    # What it alone had there is saved and reported.
    wait(lambda: "have replaced changes" in findings(writer, "mirror-diverged"))
    assert first.sh(f"cat {STORE}/saved/*/data/later/0.txt") == "unsent\n"
    first.sh(f"rm -r {STORE}/saved/*")
    # A writer that has crashed may have had further commits.
    wait(first.sh, "rm /var/www/book/data/site.db.saved-*")
    wait_settled(everything)
    assert not is_active(first, "worker")
    writer.sh("basic-agent configure --add app.dismiss=/data/tmp-orders --yes")
    for host in everything:
        wait(lambda host=host: "/data/tmp-orders" not in scribe.adopted(host))
    scribe.store(writer, "/data/tmp-orders/local.txt", "local")
    writer.write("/etc/systemd/system/nightly.service", NIGHTLY)
    writer.write("/etc/systemd/system/nightly.timer", NIGHTLY_TIMER)
    writer.sh("systemctl enable --now nightly.timer")
    wait(writer.sh, "systemctl cat nightly | grep cron-gate")
    writer.sh("systemctl start nightly")
    assert "would lose its further commits" in writer.sh(
        f"! basic-agent handover {first.name} 2>&1"
    )
    writer.sh(f"systemctl stop nightly; basic-agent handover {first.name}")
    wait(lambda: [is_active(host, "worker") for host in (first, writer)] == [True, False])
    assert scribe.store(first, "/var/www/book/data/site.db", "back")
    assert scribe.notes(first, "/var/www/book/data/site.db") == [*notes, "back"]
    first.sh("! test -e /data/tmp-orders/local.txt")
    wait_settled(everything)

    # No path with a colon is adopted, so a failover can lose this file.
    first.sh("install -d -o shop /data/at:noon")
    scribe.store(first, "/data/at:noon/license.txt", "paid")
    wait(lambda: "can lose its last changes" in findings(first, "state-not-replicated"))
    line = f"may fail, but that can lose the data in /data/at:noon on {first.name}"
    wait(lambda: line in standby.sh("basic-agent status").splitlines()[0])
    holds(lambda: "/data/at:noon" not in scribe.adopted(first), 1)
