"""`--detect` with apps that have workers, timers, crontab lines and sibling services.

Run by `scripts/soak detect`, as root. LIBRARIES names the directory with Django and Celery.
"""

import os
import secrets
import time
import tomllib
from contextlib import suppress
from functools import partial

import pytest
import requests

from apps.applications import Client, install_unit
from apps.groups import GROUPS, LIBRARIES, install_timer
from harness.nodes import AGENT
from harness.steps.single_server import Server
from harness.steps.systemd import (
    PROXY,
    drop_in,
    init,
    install_agent,
    is_active,
    report,
    set_up,
    wait_well,
)
from harness.support import SCRIPTS, parallel, repeating, wait


@pytest.fixture
def mounts():
    return {
        LIBRARIES: os.environ["LIBRARIES"],
        "/mnt/deploy": SCRIPTS / "deploy",
        "/usr/bin/basic-agent": AGENT,
    }


def settings(machine):
    return tomllib.loads(machine.sh("cat /etc/basic-agent/basic-agent.toml"))


def placements(machine):
    return {it["unit"]: it["run_on"] for it in settings(machine).get("services", {}).values()}


class Visitors:
    """Uploads files, and remembers those that were confirmed."""

    def __init__(self, app):
        self.app, self.files = app, {}

    def visit(self, machine, port=PROXY):
        client, name, text = Client(machine, port), secrets.token_hex(8), secrets.token_hex(2000)
        path = self.app.upload(client, name, text)
        self.files[name] = path, text
        assert client.send("GET", path).text == text

    def visit_unsure(self, machine):
        with suppress(AssertionError, requests.RequestException):
            return self.visit(machine)
        return False

    def assert_all_served(self, machine):
        for path, text in self.files.values():
            assert Client(machine, PROXY).send("GET", path).text == text


def wait_run(app, machine):
    """Waits for the task's next run on a machine, which may take two minutes under cron."""
    query = "SELECT slot, host FROM runs"

    def count():
        return sum(host == machine.name for _, host in wait(app.rows, machine, query))

    before, deadline = count(), time.monotonic() + 150
    while count() == before:
        assert time.monotonic() < deadline, "the task has not run"
        time.sleep(1)


def writer_of(machines):
    def only():
        check = "basic-agent database writer --check >/dev/null 2>&1 && echo yes || true"
        [writer] = [machine for machine in machines if machine.sh(check)]
        return writer

    return wait(only)


@pytest.mark.parametrize("kind", GROUPS, ids=lambda kind: kind.__name__.lower())
def test_a_whole_app_survives_restarts_a_handover_and_the_loss_of_a_host(boot, kind):
    app, machines = kind(), boot(3)
    (first, second, third), visitors = machines, Visitors(app)
    parallel(lambda machine: machine.sh(f"hostname {machine.name}"), machines)
    parallel(app.install, machines)
    parallel(install_agent, machines)
    wait(visitors.visit, first, 80)
    wait(app.check, first, list(visitors.files))

    token = set_up(first, init(first, 80))
    for machine in second, third:
        set_up(machine, f"BASIC_AGENT_JOIN_TOKEN={token} basic-agent join --detect --service --yes")
        # `status` warns until an operator deletes a server's replaced data.
        machine.sh("cd /var/lib; rm -rf postgresql/*/main.saved-* mysql.saved-* redis/*-saved-*")
    for machine in machines:
        assert settings(machine)["node"]["id"] == machine.name
        assert placements(machine) == app.services
        assert tuple(settings(machine).get("jobs", ())) == app.jobs
    assert sorted(settings(first)["app"]["directories"]) == app.directories
    wait_well(machines)

    with repeating(*(partial(visitors.visit, machine) for machine in machines)) as progress:
        wait_run(app, first)
        third.sh("basic-agent restart --rolling")
        progress()
        successor = third if writer_of(machines) is second else second
        first.sh(f"basic-agent database writer {successor.name}")
        wait_run(app, successor)
    for unit, place in app.services.items():
        if unit.endswith(".service"):
            running = [machine for machine in machines if is_active(machine, unit)]
            assert running == (machines if place == "all" else [successor]), unit
    app.wait_for_backlog(successor)
    wait(app.check, successor, list(visitors.files))
    wait_well(machines)

    survivors = [machine for machine in machines if machine is not successor]
    with repeating(*(partial(visitors.visit_unsure, machine) for machine in survivors)):
        successor.destroy()
        wait_run(app, writer_of(survivors))
    for machine in survivors:
        visitors.assert_all_served(machine)
    slots = [slot for (slot,) in app.rows(survivors[0], "SELECT slot FROM runs")]
    assert len(slots) == len(set(slots)), sorted(slots)
    print(f"{kind.__name__}: {len(visitors.files)} uploads, {len(slots)} runs of the task")


CRONTAB = """MAILTO=""
GREETING = "good morning"
* * * * * shop { echo "$GREETING"; cat; } >/var/log/shop/mail%50\\% off
@daily shop true
61 * * * * shop true
"""


@pytest.mark.engines("postgres")
def test_a_failed_set_up_restores_every_unit_and_crontab_and_the_next_names_the_rest(boot, engine):
    server = Server(*boot(1), engine)
    machine, database = server.machine, f"{server.units[-1]}.service"
    machine.sh("""useradd --system blog; useradd --system login
        mkdir /srv/blog /srv/login; install -d -o shop /var/log/shop
        echo '@hourly true' | crontab -u shop -
        systemctl enable --now cron""")
    machine.write("/etc/cron.d/shop", CRONTAB)
    install_timer(machine, "shop-task", 30, "User=shop\nExecStart=/bin/true")
    for name in "blog", "login", "shop-worker", "shared-worker":
        install_unit(machine, name, "/bin/sleep 3600", "/" if "-" in name else f"/srv/{name}")
    drop_in(machine, "shop-worker", "User=shop", "[Unit]", f"Requires={database}")
    drop_in(machine, "shared-worker", "User=shop", "Environment=ALSO=/srv/blog/queue")
    drop_in(machine, "login", "[Unit]", f"Requires={database}")
    target = "[Unit]\nWants=shop-worker.service\n[Install]\nWantedBy=multi-user.target\n"
    machine.write("/etc/systemd/system/shop.target", target)
    machine.sh("systemctl enable shop.target")
    units = "blog login shop-worker shared-worker shop-task.timer shop.target"
    machine.sh(f"systemctl start {units}")
    state = f"""systemctl show -p Id,ActiveState,UnitFileState {units}
        cd /var/spool/cron/crontabs; cat shop /etc/cron.d/shop; stat -c '%U %G %a' shop"""
    before = machine.sh(state)

    server.block_agent("exit 1")
    said = machine.sh(server.init, code=1)
    assert machine.sh(state) == before
    server.assert_as_before()
    assert "shared-worker.service is not taken over, because it also works for blog" in said
    assert "/etc/cron.d/shop:5 is not taken over, because its schedule cannot be parsed" in said

    server.unblock_agent()
    set_up(machine, server.init)
    assert placements(machine) == {"shop-worker.service": "writer", "shop-task.timer": "writer"}
    assert sorted(settings(machine)["jobs"]) == ["cron-shop", "shop", "shop-2"]
    for unit in "blog", "login", "shop-worker", "shared-worker":
        wait(is_active, machine, unit)
    machine.sh("rm -f /var/log/shop/mail; basic-agent jobs run shop")
    wait(lambda: machine.sh("cat /var/log/shop/mail") == "good morning\n50% off\n")
    assert machine.sh("stat -c '%U %a' /var/log/shop/mail") == "shop 644\n"

    assert machine.sh("systemctl show -P UnitFileState shop.target") == "disabled\n"
    machine.sh("systemctl enable shop.target")
    wait(lambda: "shop.target is enabled" in str(report(machine, "status")["findings"]))
    machine.sh("systemctl disable shop.target")

    install_timer(machine, "later", 30, "User=shop\nExecStart=/bin/true")
    named = ["/etc/cron.d/shop", "later.timer", "shared-worker.service"]

    def has_named():
        assert sorted(it["subject"] for it in report(machine, "status")["findings"]) == named

    wait(has_named)


def start_site_under_apache(machine):
    pool = "[shop]\nuser = shop\nlisten = 127.0.0.1:9001\npm = ondemand\npm.max_children = 2\n"
    handler = '<FilesMatch "\\.php$">\nSetHandler "proxy:fcgi://127.0.0.1:9001"\n</FilesMatch>'
    site = f"<VirtualHost *:80>\nDocumentRoot /var/www/shop/public\n{handler}\n</VirtualHost>\n"
    machine.write("/var/www/shop/public/index.php", "<?php echo 'shop';")
    machine.write(f"/etc/php/{max(os.listdir('/etc/php'))}/fpm/pool.d/shop.conf", pool)
    machine.write("/etc/apache2/sites-enabled/0-shop.conf", site)
    machine.sh("""useradd --system shop; install -d -o shop /var/www/shop/public/img/of/users
        rm -f /etc/apache2/mods-enabled/*passenger* /etc/apache2/mods-enabled/php*
        a2enmod proxy_fcgi
        systemctl enable --now $(basename /usr/lib/systemd/system/php*-fpm.service) apache2""")


def test_a_site_under_apache_keeps_the_uploads_of_its_own_pool(boot):
    [machine] = boot(1)
    start_site_under_apache(machine)
    install_agent(machine)
    set_up(machine, init(machine, 80))
    app = settings(machine)["app"]
    assert app["unit"].endswith("-fpm.service") and app["user"] == "shop"
    assert "/var/www/shop/public/img/of/users" in app["directories"]
    assert Client(machine, PROXY).send("GET", "/").text == "shop"
