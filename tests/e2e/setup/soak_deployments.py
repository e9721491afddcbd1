"""`deploy`, `exec` and a change of a secret on hosts with systemd, after `init --detect`.

Run by `scripts/soak deploy`, as root. LIBRARIES names the directory with Django and Celery.
"""

import os
import secrets
import time
from functools import partial

import pytest

from apps.applications import Client, install_unit
from apps.groups import LIBRARIES, Django, install_site
from harness.nodes import AGENT
from harness.steps.systemd import (
    PROXY,
    detect,
    drop_in,
    init,
    install_agent,
    kill,
    set_up,
    wait_well,
)
from harness.support import SCRIPTS, parallel, repeating, wait
from mirror.servers import install_shop


class DjangoReleases(Django):
    flags = "--run-on all"
    migrate = '["/usr/bin/python3", "task.py"]'
    update = """cat >/srv/shop/website/wsgi.py <<END
import os
from django.core import wsgi
assert "$1" != "exits"
django = wsgi.get_wsgi_application()
def application(request, respond):
    if "$1" == "errors" and request["REQUEST_METHOD"] == "POST":
        respond("500 Error", [])
        return []
    extra = [("Version", "$1"), ("Key", os.environ.get("KEY", ""))]
    return django(request, lambda status, headers: respond(status, headers + extra))
END"""


class PhpReleases:
    """A script that does not parse stands for a release that exits."""

    flags, migrate = "--database none --directory /srv/files", "[]"
    update = """cat >/srv/shop/index.php <<END
<?php $([ "$1" != exits ] || echo '}')
header('Version: $1');
if (\\$_SERVER['REQUEST_METHOD'] != 'POST') exit;
if ('$1' == 'errors') http_response_code(500);
else copy('php://input', '/srv/files/' . basename(\\$_SERVER['REQUEST_URI']));
END"""
    LOCATIONS = """root /srv/shop;
index index.php;
location /files/ { root /srv; }
location / { try_files $uri /index.php; }
location ~ \\.php$ {
    include snippets/fastcgi-php.conf;
    fastcgi_pass unix:/run/php/php-fpm.sock;
}"""
    upload = Django.upload

    def install(self, machine):
        machine.sh(f"""install -d -o www-data /srv/shop /srv/files
            set -- v0; {self.update}
            chown www-data /srv/shop/index.php
            systemctl enable --now $(basename /usr/lib/systemd/system/php*-fpm.service)""")
        install_site(machine, self.LOCATIONS)


@pytest.fixture
def mounts():
    return {
        LIBRARIES: os.environ["LIBRARIES"],
        "/mnt/deploy": SCRIPTS / "deploy",
        "/usr/bin/basic-agent": AGENT,
    }


@pytest.mark.parametrize("kind", [DjangoReleases, PhpReleases], ids=["django", "php"])
def test_good_and_bad_releases_under_traffic(boot, kind):
    app, machines = kind(), boot(3)
    first, second, _ = machines
    parallel(app.install, machines)
    parallel(install_agent, machines)
    fails = '[ "$1" != bad-update ] || { echo "no such tag"; exit 1; }'
    for machine in machines:
        machine.write("/usr/local/bin/update-shop", f"#!/bin/sh -e\n{fails}\n{app.update}\n")
        machine.sh("chmod 755 /usr/local/bin/update-shop")
    wait(Client(first, 80).send, "GET", "/")
    scripts = """--set 'deploy.update=["/usr/local/bin/update-shop"]'"""
    flags = f" {app.flags} {scripts} --set 'deploy.migrate={app.migrate}'"
    token = set_up(first, init(first, 80, flags))
    for machine in machines[1:]:
        set_up(machine, f"BASIC_AGENT_JOIN_TOKEN={token} basic-agent join --detect --service --yes")
        machine.sh("rm -rf /var/lib/postgresql/*/main.saved-* /var/lib/redis/*-saved-*")
    files, failures = {}, []

    def visit(machine):
        name, text = secrets.token_hex(8), secrets.token_hex(100)
        try:
            files[app.upload(Client(machine, PROXY), name, text)] = text
        except AssertionError as error:
            failures.append(error)

    def deploy(words, code=0):
        began = time.monotonic()
        said = second.sh(f"basic-agent deploy {words} 2>&1", code=code)
        print(f"deploy {words}: {time.monotonic() - began:.1f} s\n{said}")
        return said

    def served(header):
        responses = [Client(each, PROXY).send("GET", "/") for each in machines * 3]
        return {response.headers.get(header) for response in responses}

    with repeating(*(partial(visit, machine) for machine in (first, second))):
        deploy("v1")
        deploy("'v2 $HOME %n'")
        assert served("Version") == {"v2 $HOME %n"}
        assert "no such tag" in deploy("bad-update", code=1)
        deploy("--rollback")
        assert failures == []
        for version in "exits", "errors":
            assert "v1 is back" in deploy(version, code=1)
            wait(lambda: served("Version") == {"v1"})
    for path, text in files.items():
        assert Client(first, PROXY).send("GET", path).text == text

    if kind is DjangoReleases:
        said = second.sh("basic-agent exec -- sh -c 'echo $(id -un) $PWD $DJANGO_SETTINGS_MODULE'")
        assert said == "shop /srv/shop website.settings\n"
        second.sh("(cat /etc/shop.env; echo KEY=new) | basic-agent config set agent/app.env")
        assert served("Key") == {"new"}
    wait_well(machines)


def test_code_beside_data_a_supervisors_child_and_crashes_that_systemd_hides(boot):
    """The unit's main process works in `/`, as pm2 does, and the code's directory is replicated."""
    [machine] = boot(1)
    install_agent(machine)
    app = "import http.server as h\nh.test(h.SimpleHTTPRequestHandler, port=8080, bind='127.0.0.1')"
    flaps = "import os, threading\nthreading.Timer(2, os._exit, [1]).start()\n"
    machine.sh("useradd --system shop; install -d -o shop /srv/shop /srv/dist")
    for version, text in {"v1": app, "flaps": flaps + app}.items():
        machine.write(f"/srv/dist/{version}", text + "\n")
    machine.write("/usr/local/bin/update-shop", "#!/bin/sh\ncp /srv/dist/$1 shop.py\n")
    machine.write(
        "/etc/systemd/system/shop.service",
        "[Service]\nUser=shop\nRestart=always\n"
        "ExecStart=/bin/sh -c '(cd /srv/shop; exec python3 shop.py); exit 1'\n"
        "[Install]\nWantedBy=multi-user.target\n",
    )
    machine.sh("""chmod 755 /usr/local/bin/update-shop; chmod 644 /srv/dist/*
        install -o shop -m 644 /srv/dist/v1 /srv/shop/shop.py
        systemctl enable --now shop""")
    wait(Client(machine, 8080).send, "GET", "/")
    script = """--set 'deploy.update=["/usr/local/bin/update-shop"]'"""
    data = """--database none --directory /srv/shop --set 'app.ignore=["/shop.py"]'"""
    set_up(machine, init(machine, 8080, f"{data} {script}"))
    assert machine.sh("basic-agent exec -- pwd") == "/srv/shop\n"
    machine.sh("basic-agent deploy v1")
    said = machine.sh("basic-agent deploy flaps 2>&1", code=1)
    assert "systemd" in said or "was restarted" in said, said
    machine.sh("echo '# a hotfix' >>/srv/shop/shop.py")
    assert "/srv/shop/shop.py" in machine.sh("basic-agent deploy v1 2>&1", code=1)


def test_a_unit_that_outlives_its_agent_gets_the_version_that_it_has_missed(boot):
    first, _, third = machines = boot(3)

    def install(machine):
        install_agent(machine)
        install_shop(machine)
        machine.write("/srv/update", '#!/bin/sh\necho "$1" >/srv/shop/current/VERSION\n')
        machine.sh("chmod +x /srv/update; useradd -r prices; install -d -o prices /run/prices")
        command = "sh -c 'cp VERSION /run/prices; exec sleep infinity'"
        install_unit(machine, "prices", command, "/srv/shop/current")
        drop_in(machine, "basic-agent", "Restart=no")

    parallel(install, machines)
    settings = "deploy.update=/srv/update deploy.user=root deploy.observe=1s"
    settings += " services.prices.unit=prices.service services.prices.run_on=all"
    flags = " ".join(f"--set {each}" for each in settings.split())
    token = set_up(first, init(first, 8080, f"--database none --run-on all {flags}"))
    for machine in machines[1:]:
        set_up(machine, detect(machine, "join", token=token))
    wait(third.sh, "grep v1 /run/prices/VERSION")
    kill(third, "basic-agent", "KILL")
    wait(lambda: "failed" in first.sh("basic-agent members"))
    first.sh("basic-agent deploy v2")
    third.sh("systemctl start prices basic-agent")
    wait(third.sh, "grep v2 /run/prices/VERSION")
