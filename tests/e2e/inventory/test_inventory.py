"""Compares the inventory with what apps have really written, on a host with systemd."""

import json
import os
import random
import re
import shlex
import tomllib
from pathlib import PurePath

import pytest

from apps.applications import install_unit
from apps.writing_app import WAYS
from harness.machines import Machine
from harness.nodes import AGENT
from harness.steps.systemd import SHOP, init, install_agent, report, set_up
from harness.support import APPS, SCRIPTS, wait
from inventory.generated import App

SEEDS = os.environ.get("INVENTORY_SEEDS", "1").split(",")


@pytest.fixture
def mounts():
    return {"/mnt/deploy": SCRIPTS / "deploy", "/mnt/apps": APPS, "/usr/bin/basic-agent": AGENT}


@pytest.fixture
def host(boot):
    [host] = boot(1)
    install_agent(host)
    return host


def inspection(host):
    return json.loads(host.sh("curl -fsS http://127.0.0.1:9401/v1/inspection"))


def places(host, *classes):
    return [PurePath(it["place"]) for it in inspection(host)["inventory"] if it["class"] in classes]


def is_in(file, directories):
    return any(file.is_relative_to(it) for it in directories)


def findings(host, kind):
    found = report(host, "status")["findings"]
    return {it["subject"]: it for it in found if it["kind"] == kind}


def follow(host, finding, number):
    """Runs one of the commands in a finding's advice."""
    command = re.findall("`sudo (.*?)`", finding["next"])[number]
    host.sh(f"{command} --yes")


def set_up_shop(host, replicated, update):
    """Clusters an app that has its own account. `update` is the command of its update script."""
    host.sh("""useradd --system shop
        install -d -o shop /srv/shop/app /srv/shop/uploads /var/local/shop
        install -o shop /mnt/apps/writing_app.py /srv/shop/app/server.py""")
    install_unit(host, "shop", f"python3 /srv/shop/app/server.py {SHOP}", "/srv/shop/app")
    host.sh("systemctl start shop")
    wait(host.sh, f"curl -fsS http://127.0.0.1:{SHOP}/")
    host.write("/usr/local/bin/update", f"#!/bin/sh\n{update}\n")
    host.sh("chmod +x /usr/local/bin/update")
    flags = f"--directory {replicated} --set deploy.update=/usr/local/bin/update"
    set_up(host, init(host, SHOP, f"{flags} --set deploy.observe=1s"))


@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_written_is_missing_and_no_code_is_replicated(host, seed):
    rng = random.Random(seed)
    app = App(host, rng)
    # Root's old files cannot be told from the system's, and the plan says so.
    for service in [it for it in app.services if it.account != "root"] * 2:
        app.write_somewhere(service, rng.choice(["directly", "renamed", "by_child"]))
    app.restart()
    set_up(host, init(host, SHOP, "--database none"))
    said = host.sh("cat /run/said")
    assert "the app runs as root" in said
    shown = [PurePath(it) for it in re.findall(r"^  (?:directory|open) +(/.*?)  \(", said, re.M)]
    assert [file for file in app.written if not is_in(file, shown)] == []

    app.wait_serving()
    wait(lambda: inspection(host)["watched_since"] is not None)
    for service in app.services:
        for way in WAYS:
            app.write_somewhere(service, way, is_in_program=rng.random() < 0.3)
        for harmless in (f"/tmp/{service.name}", service.home / "cache/a", service.home / "a.log"):
            app.write(service, "directly", harmless)
    # The agent's unit has a /tmp of its own.
    upload = PurePath("/var/tmp/uploads/a.pdf")
    app.write(app.services[0], "directly", upload)
    app.written[upload] = app.services[0]
    host.sh("""mkdir /var/lib/others /data/roots; install -d -o daemon /data/others
        echo >/var/lib/others/a; echo >/data/roots/a
        runuser -u daemon -- touch /data/others/a""")

    def assert_complete():
        known = places(host, "replicated", "open")
        assert [file for file in app.written if not is_in(file, known)] == []

    wait(assert_complete)
    open_places = places(host, "open")
    assert [it for it in open_places if not any(is_in(file, [it]) for file in app.written)] == []

    def assert_reported():
        """The finding about a SQLite database names the file, and stands for its directory."""
        subjects = [*map(PurePath, findings(host, "state-not-replicated"))]
        current = places(host, "open")
        assert [it for it in current if not any(is_in(own, [it]) for own in subjects)] == []
        assert [it for it in subjects if it not in current] == []

    wait(assert_reported)

    settings = tomllib.loads(host.sh("cat /etc/basic-agent/basic-agent.toml"))["app"]
    replicated = places(host, "replicated")
    ignored = [top / it[1:] for top in replicated for it in settings.get("ignore", [])]
    advised = replicated + open_places
    assert [it for it in app.code() if is_in(it, advised) and not is_in(it, ignored)] == []
    assert findings(host, "code-replicated") == {}


def test_a_late_watcher_does_not_take_the_files_of_several_updates_for_the_apps(host):
    set_up_shop(host, "/srv/shop/uploads", "echo >/srv/shop/app/$1.txt")
    wait(lambda: inspection(host)["watched_since"] is not None)
    wait(lambda: "the disks were scanned" in inspection(host)["basis"])
    # On a busy host too, a process may have exited before the watcher reads its write.
    host.sh("systemctl kill --signal=STOP basic-agent-watch")
    host.sh("basic-agent deploy v1 && basic-agent deploy v2")
    host.sh("runuser -u shop -- touch /var/local/shop/a.pdf")
    host.sh("systemctl kill --signal=CONT basic-agent-watch")
    # The watcher reports in order, so the updates' writes have been judged by then.
    wait(lambda: PurePath("/var/local/shop") in places(host, "open"))
    assert places(host, "open") == [PurePath("/var/local/shop")]
    assert host.sh("stat -c %U /srv/shop/app/v?.txt") == "shop\nshop\n"


@pytest.mark.soak
def test_the_advice_about_open_places_and_replicated_code_works(host):
    set_up_shop(host, "/srv/shop", "echo $1 >/srv/shop/uploads/logo.svg")
    code = wait(lambda: findings(host, "code-replicated")["code:/srv/shop"])
    assert "server.py is run by the app" in code["evidence"]
    follow(host, code, 1)
    wait(lambda: "the writes of shop.service" in host.sh("basic-agent status"))
    wait(lambda: findings(host, "code-replicated") == {})

    # A watcher that dies is replaced, and the gap is not passed off as watched.
    since = inspection(host)["watched_since"]
    host.sh("systemctl kill --signal=KILL basic-agent-watch")
    wait(lambda: inspection(host)["watched_since"] not in (None, since))
    directories = kept, dropped = "/var/local/shop/scans", "/var/local/shop/it's, spare"
    for directory in directories:
        file = shlex.quote(f"{directory}/a.pdf")
        host.sh(f"curl -fsS --data-raw {file} http://127.0.0.1:{SHOP}/directly")
    wait(lambda: {*findings(host, "state-not-replicated")} == {*directories})
    backup = "rm -f /run/a.backup; basic-agent backup --output /run/a.backup 2>&1"
    wait(lambda: f"not in the backup: {kept} on n1" in host.sh(backup))
    found = findings(host, "state-not-replicated")
    follow(host, found[kept], 0)
    follow(host, found[dropped], 1)
    wait(lambda: PurePath(dropped) in places(host, "dismissed"))
    assert PurePath(kept) in places(host, "replicated")
    assert findings(host, "state-not-replicated") == {}
    wait(lambda: kept not in host.sh(backup))

    assert "has written /srv/shop/uploads/logo.svg" in host.sh("basic-agent deploy v2 2>&1")
    wait(lambda: "a deployment" in findings(host, "code-replicated")["code:/srv/shop"]["fact"])
    host.sh("basic-agent uninstall --yes")
    wait(lambda: "basic-agent" not in host.sh("systemctl list-units --type=service"))


@pytest.mark.soak
def test_without_fanotify_the_scan_is_repeated_and_status_says_so(monkeypatch, boot):
    monkeypatch.setattr(Machine, "has_fanotify", False)
    [host] = boot(1)
    install_agent(host)
    app = App(host, random.Random(0))
    set_up(host, init(host, SHOP, "--database none"))
    app.wait_serving()
    wait(lambda: "refuses fanotify" in inspection(host)["basis"])
    assert "weaker evidence" in host.sh("basic-agent status")
    files = [PurePath(f"/data/{it.name}/scans/a.pdf") for it in app.services]
    for service, file in zip(app.services, files, strict=True):
        host.sh(f"install -d -o {service.user} {file.parent}")
        app.write(service, "directly", file)
    wait(lambda: places(host, "open") == sorted(file.parent for file in files))
