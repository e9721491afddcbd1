"""Records hosts that were set up with `--service`. `test_fixtures_services.py` reads the result.

As root, with the release's binaries in BASIC_CLUSTER_BINARIES:
`RECORDING=$PWD/tests/fixtures/COMMIT/services scripts/test-e2e compatibility/record_services.py`

Unlike the recorders in `tests/fixtures`, this one needs the harness's machines with systemd, and
runs on the real clock. All secrets are throwaways.

- `SERVER-NODE.tar.gz` has the files that the site and the agent have written on a host.
- `SERVER.json` has the files that they have deleted, and what a test must find again.
- `ENGINE.journal` is only the journal of a host with a database server, whose data is too large.
"""

import json
import os
import shutil
from pathlib import Path

import pytest

from compatibility.services import (
    CRONTAB,
    DATABASE_DISK,
    JOURNAL,
    MIRRORED_FILE,
    REPORT_SCRIPT,
    SCANS,
    api,
    digests,
    inventory,
    mount_database_disk,
    snapshots,
    visit,
)
from harness.steps.systemd import detect, set_up
from harness.support import wait
from lifecycle.steps import servers
from public.sites import (
    DEPLOY,
    LIBRARY,
    MOUNTS,
    Apache,
    Caddy,
    Nginx,
    join,
    live_site,
    wait_settled,
)

# `uninstall` must restore these.
EDITED = ["/etc/nginx", "/etc/apache2", "/etc/caddy", "/etc/letsencrypt/cli.ini", CRONTAB]
ARCHIVED = [
    *EDITED,
    *("/etc/basic-agent", "/etc/letsencrypt", "/etc/needrestart", "/etc/shop", "/etc/systemd"),
    *("/var/lib/basic-agent", "/var/lib/caddy", "/srv", "/usr/local"),
    *(DATABASE_DISK, JOURNAL, LIBRARY, SCANS),
]


@pytest.fixture
def mounts():
    return MOUNTS


@pytest.fixture
def output():
    path = Path(os.environ["RECORDING"])
    path.mkdir(parents=True, exist_ok=True)
    return path


def change_times(machine):
    listing = machine.sh(f"find {' '.join(ARCHIVED)} ! -type s -printf '%p\\t%C@\\n' || true")
    return dict(line.split("\t") for line in listing.splitlines())


def archive(machine, at_boot, file):
    """Packs what has changed since the boot, and returns what an archive cannot hold."""
    now = change_times(machine)
    changed = sorted(path for path in now if now[path] != at_boot.get(path))
    machine.write("/run/changed", "\n".join(changed))
    # This format keeps the nanoseconds of a modification time.
    machine.sh("tar -czf /run/host.tar.gz --format=posix --no-recursion -T /run/changed")
    shutil.copyfile(f"/proc/{machine.init()}/root/run/host.tar.gz", file)
    return {
        "deleted": sorted(at_boot.keys() - now.keys()),
        "inodes": {"shop.db": int(machine.sh(f"stat -c %i {DATABASE_DISK}/shop.db"))},
    }


def operate(first, second):
    """A deployment, a passed and a failed proof, an unreplicated path, and a missed change."""
    join(second, first)
    wait_settled([first, second])
    first.sh("basic-agent deploy v2")
    wait(first.sh, f"basic-agent handover {second.name}")
    first.sh("basic-agent handover --test")
    wait(first.sh, f"basic-agent handover {first.name}")
    second.sh("chmod 600 /etc/shop/secret")
    first.sh("basic-agent handover --test", code=1)
    second.sh("chmod 644 /etc/shop/secret")

    # The process stays for a while, so that the watcher can find its account.
    first.sh(f"""install -d -o shop {SCANS}
        runuser -u shop -- sh -c 'echo scan >{SCANS}/a.pdf; sleep 2'""")
    wait(first.sh, f"grep {SCANS} /var/lib/basic-agent/basic-agent-data/written-files.json")
    scans = wait(lambda: inventory(first)[SCANS])
    # No later scan can now attribute the file to the app.
    first.sh(f"chown -R root: {SCANS}")
    proofs = api(first, "/v1/writer/proofs")["items"]
    assert [(bool(each["at"]), bool(each["causes"])) for each in proofs] == [
        (True, False),
        (True, True),
    ]

    second.sh("systemctl stop basic-agent")
    first.write(REPORT_SCRIPT, "#!/bin/sh\necho the report\n")
    job = f"--set jobs.report.schedule=@yearly --set jobs.report.command={REPORT_SCRIPT}"
    job += " --set jobs.report.user=root"
    said = first.sh(f"chmod 750 {REPORT_SCRIPT}; basic-agent configure {job} 2>&1")
    assert "follows when it returns" in said
    return {"proofs": proofs, "scans": scans}


def listing(boot, at_boot):
    """Like `boot`, and notes the change times of each host's files in `at_boot`."""

    def boot_and_list(*arguments):
        for machine in boot(*arguments):
            at_boot[machine] = change_times(machine)
            mount_database_disk(machine)
        return list(at_boot)

    return boot_and_list


def test_record_a_site_with_passthrough_and_the_mirror(boot, directory, output):
    at_boot = {}
    with live_site(listing(boot, at_boot), directory, Nginx(), 2) as (_, machines):
        first, second = machines
        recorded = {"visit": visit(first), "originals": digests(first, ["/etc/nginx"])}
        set_up(first, detect(first, "init", "--public=passthrough --mirror"))
        join(second, first)
        wait_settled(machines)
        for text in "first", "second":
            first.write(MIRRORED_FILE, text)
            first.sh("basic-agent mirror --yes")
            wait(second.sh, f"grep {text} {MIRRORED_FILE}")
        recorded["snapshots"] = snapshots(first)
        for machine in second, first:
            machine.sh("systemctl stop basic-agent")
        recorded["hosts"] = {
            machine.name: archive(machine, times, output / f"mirror-{machine.name}.tar.gz")
            for machine, times in at_boot.items()
        }
    (output / "mirror.json").write_text(json.dumps(recorded, indent=1) + "\n")


@pytest.mark.parametrize(
    ("site", "count"),
    [(Nginx(), 2), (Apache(), 1), (Caddy(), 1)],
    ids=["nginx", "apache2", "caddy"],
)
def test_record_a_public_site(boot, directory, output, site, count):
    at_boot = {}
    with live_site(listing(boot, at_boot), directory, site, count) as (_, machines):
        first = machines[0]
        if site.has_python_app:
            first.write(CRONTAB, "0 3 29 2 * shop cd /srv/shop && python3 shop.py tidy\n")
            first.sh("systemctl start cron")
        before = digests(first, EDITED)
        recorded = {"visit": visit(first)}
        set_up(first, detect(first, "init", f"--public {DEPLOY}"))
        assert wait(visit, first) == recorded["visit"]
        if count > 1:
            recorded |= operate(*machines)
        first.sh("systemctl stop basic-agent")
        edited = {path for path, _ in before.items() ^ digests(first, EDITED).items()}
        recorded["originals"] = {path: before.get(path) for path in sorted(edited)}
        recorded["hosts"] = {
            machine.name: archive(machine, times, output / f"{site.unit}-{machine.name}.tar.gz")
            for machine, times in at_boot.items()
        }
    (output / f"{site.unit}.json").write_text(json.dumps(recorded, indent=1) + "\n")


@pytest.mark.engines("postgres", "mariadb")
def test_record_the_journal_of_a_database_server(engine, directory, output):
    with servers(directory, engine, 1) as stack:
        stack.form_cluster({})
        journal = stack.hosts[0].sh(f"cat {JOURNAL}")
    assert "mask-units" in journal
    (output / f"{engine}.journal").write_text(journal)
