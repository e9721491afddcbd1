"""The recipes that test_recipes.py leaves out. Run by `scripts/soak recipes`.

GITEA_PREFIX names a directory with bin/gitea.
"""

import base64
import json
import os
import re
import secrets
import shlex
import shutil
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from apps.django_app import MODELS, Project
from harness.cluster import hosts_of
from harness.faults.delay import apart
from harness.faults.primary import kill_host
from harness.nodes import account
from harness.steps.recipes import (
    OFTEN,
    PASSWORD,
    Browser,
    destroyed,
    follow,
    load,
    own,
    read_recipe,
    verify,
    wait_job,
)
from harness.stores import Pages
from harness.support import BINARIES, repeating, run, wait

GITEA_SETTINGS = f"""
RUN_USER = git
WORK_PATH = /srv/gitea
[server]
HTTP_ADDR = 127.0.0.1
ROOT_URL = http://git.example.org/
OFFLINE_MODE = true
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
[session]
PROVIDER = file
[log]
LEVEL = Warn
[cron.update_checker]
ENABLED = false
[cron.deleted_branches_cleanup]
SCHEDULE = {OFTEN}
RUN_AT_START = false
NOTICE_ON_SUCCESS = true
"""


@pytest.fixture
def gitea(engine, directory):
    with hosts_of(directory, "sqlite", Pages) as hosts:
        yield hosts


@pytest.mark.engines("sqlite")
def test_gitea(gitea, directory):
    hosts, (first, second, third), uid = gitea, gitea, 61000
    accounts = directory / "passwd"
    others = re.sub(r"(?m)^git:.*\n", "", Path("/etc/passwd").read_text())
    accounts.write_text(f"{others}git:x:{uid}:65534::/srv/gitea:/bin/sh\n")
    for host in hosts:
        follow(host, "Gitea")
        host.db.path = own(host, "srv/gitea/data") / "gitea.db"
        (own(host, "srv/gitea/custom/conf") / "app.ini").write_text(GITEA_SETTINGS)
        run("chown", "-R", f"{uid}:65534", own(host, "srv/gitea"))
        program = {"/opt": own(host, "opt/gitea").parent, "/opt/gitea": os.environ["GITEA_PREFIX"]}
        host.mount({"/srv": own(host, "srv"), "/etc/passwd": accounts} | program)
    as_git = "setpriv --reuid=git --regid=65534 --clear-groups env -C /srv/gitea USER=git HOME=/srv"
    account = f"--username ann --password {PASSWORD} --email ann@example.org --admin"
    for command in ("migrate", f"admin user create {account} --must-change-password=false"):
        first.inside(*f"{as_git} /opt/gitea/bin/gitea -w /srv/gitea {command}".split())
    settings = "srv/gitea/custom/conf"
    for host in (second, third):
        shutil.copyfile(own(first, settings) / "app.ini", own(host, settings) / "app.ini")
    hosts.start()

    browser, client = Browser("git.example.org"), Browser("git.example.org")
    browser.submit(second, "/user/login", user_name="ann", password=PASSWORD).expect(303)
    client.headers["Authorization"] = (
        "Basic " + base64.b64encode(f"ann:{PASSWORD}".encode()).decode()
    )
    client.send(third, "/api/v1/user/repos", {"name": "notes"}).expect(201)
    api, work = "/api/v1/repos/ann/notes", directory / "work"

    def git(host, *words):
        url = f"http://ann:{PASSWORD}@127.0.0.1:{host.proxy}/ann/notes.git"
        identity = ["-c", "user.name=Ann", "-c", "user.email=ann@example.org"]
        with host.network:
            return run("git", "-C", work, *identity, *(url if w == "URL" else w for w in words))

    def push(host, name):
        (work / name).write_bytes(os.urandom(300_000))
        git(host, "add", name)
        git(host, "commit", "-m", name)
        git(host, "push", "URL", "main")

    def create(host, title):
        return client.send(host, f"{api}/issues", {"title": title})

    def check(host):
        browser.send(host, "/user/settings").expect(200)
        assert browser.send(host, attachment).expect(200).text == "curriculum vitae"
        assert client.send(host, f"{api}/issues/1").json()["title"] == "edited walrus"
        clone = directory / f"clone-{secrets.token_hex(4)}"
        git(host, "clone", "URL", clone)
        run("git", "-C", clone, "fsck", "--full")
        assert run("git", "-C", clone, "rev-parse", "origin/main") == git(host, "rev-parse", "main")
        wait(lambda: len(client.send(host, f"{api}/issues?q=walrus").json()) == 1)

    work.mkdir()
    git(first, "init", "--initial-branch=main")
    push(second, "one")
    create(first, "draft").expect(201)
    client.send(second, f"{api}/issues/1", {"title": "edited walrus"}, method="PATCH").expect(201)
    part = 'Content-Disposition: form-data; name="attachment"; filename="cv.txt"'
    form = f"--edge\r\n{part}\r\n\r\ncurriculum vitae\r\n--edge--\r\n"
    kind = {"Content-Type": "multipart/form-data; boundary=edge"}
    uploaded = client.send(third, f"{api}/issues/1/assets", form, kind).expect(201)
    attachment = f"/attachments/{json.loads(uploaded.text)['uuid']}"
    check(third)

    # As an older version leaves it: one migration has not run, and a table is missing.
    [version] = first.db.column("SELECT version FROM version")
    first.db.sql("UPDATE version SET version = version - 1", "DROP TABLE renamed_branch")
    hosts.wait_rows("SELECT version FROM version", [(version - 1,)])
    with load([second], create) as migrating:
        third.cli("restart --rolling")
    hosts.wait_rows("SELECT version FROM version", [(version,)])
    hosts.wait_rows("SELECT count(*) FROM renamed_branch", [(0,)])

    with load([second], create) as titles:
        push(third, "two")
        with destroyed(hosts, first, first.db.path.parent):
            wait(lambda: client.send(third, "/api/healthz").expect(200))
            check(third)
            push(third, "three")
    hosts.hand_over(first)
    check(second)
    push(second, "four")
    check(first)

    # A push that the crash interrupts must leave a repository that accepts the next one.
    def keep_pushing():
        with suppress(AssertionError):
            return push(third, secrets.token_hex(4))
        return False

    with repeating(keep_pushing), kill_host(hosts, first, None):
        wait(lambda: client.send(third, "/api/healthz").expect(200))
    hosts.wait_redundant()
    check(second)
    writer = hosts.roles()[0]
    assert {*migrating, *titles} <= set(writer.db.column("SELECT name FROM issue"))
    scheduled = writer.db.column(
        "SELECT created_unix FROM notice WHERE description LIKE '%ranches%'"
    )
    assert len(scheduled) == len(set(scheduled)) > 1
    verify(hosts)


DJANGO_VIEWS = """
from django.core.files.storage import default_storage
from django.http import HttpResponse
from django.views.decorators.csrf import csrf_exempt
from io import BytesIO
@csrf_exempt
def media(request, name):
    if request.method == "POST":
        return HttpResponse(default_storage.save(name, BytesIO(request.body)), status=201)
    return HttpResponse(default_storage.open(name))
urlpatterns.append(path("media/<name>", media))
"""


@pytest.mark.engines("postgres")
def test_django(managed, directory):
    hosts, (first, second, third) = managed, managed
    project = Project(directory / "project", first.db)
    project.append("website/settings.py", 'MEDIA_ROOT = "/srv/mysite/media"\n')
    project.append("website/urls.py", DJANGO_VIEWS)
    first.store.create()
    with first.store.by_hand(), first.network:
        project.migrate(first, MODELS)
        project.manage(first, "createsuperuser", "--noinput", "--username=ann", "--email=a@a.test")
    for host in hosts:
        python = ["env", f"DATABASE_PORT={host.db.port}", sys.executable]
        options = f"--chdir {project.path} --bind 127.0.0.1:8000 --threads 4 --no-control-socket"
        gunicorn = [*python, "-m", "gunicorn", *options.split(), "website.wsgi"]
        # This Python may be in root's home directory.
        follow(host, "Django", command=gunicorn, user="root")
        script = own(host, "srv/mysite/media").with_name("manage.py")
        script.write_text(f'#!/bin/sh\nexec {shlex.join(python)} {project.path}/manage.py "$@"\n')
        script.chmod(0o755)
        host.settings["jobs.sessions"]["schedule"] = "*/5 * * * * *"
        host.mount({"/srv": own(host, "srv")})
    hosts.start()

    browser = Browser("localhost")
    browser.send(first, "/admin/login/").expect(200)
    login = {"csrfmiddlewaretoken": browser.cookies["csrftoken"].value, "password": "secret"}
    browser.submit(second, "/admin/login/", username="ann", **login).expect(302)

    def check(among):
        for host in among:
            assert browser.send(host, "/media/cv", port=host.app_port).expect(200).text == "vitae"
            assert "Log out" in browser.send(host, "/admin/", port=host.app_port).expect(200).text

    browser.send(third, "/media/cv", "vitae").expect(201)
    check(hosts)
    with third.network:
        project.migrate(third, "    stars = models.IntegerField(default=3)\n")
    wait_job(first, "sessions")
    with destroyed(hosts, first, first.store.data_dir, own(first, "srv/mysite/media")):
        wait_job(hosts.roles()[0], "sessions")
        check([second, third])
    check(hosts)
    verify(hosts)


def jobfirst_ports():
    """The port of each unit in Basic Server's recipe, by the unit's name without its suffix."""
    recipe = read_recipe("Basic Server")
    urls = {recipe["app"]["unit"]: recipe["app"]["url"]}
    urls |= {service["unit"]: service["health"] for service in recipe["services"].values()}
    return {unit.removesuffix(".service"): urlsplit(url).port for unit, url in urls.items()}


@pytest.mark.engines("mariadb")
def test_basic_server(managed):
    hosts, (first, second, third) = managed, managed
    first.store.create()
    for host in hosts:
        server = [str(BINARIES / "sample-server"), f"--database={host.db.url}"]
        follow(host, "Basic Server", user="root")
        # These hosts have no systemd. mirror/soak_jobfirst.py runs the units.
        for unit, port in jobfirst_ports().items():
            [table] = [it for it in host.settings.values() if it.get("unit") == f"{unit}.service"]
            del table["unit"]
            table["command"] = [*server, f"--port={port}"]
        script = own(host, "srv/jobfirst/uploads").with_name("send-mail")
        script.write_text(f"#!/bin/sh\necho sent >/srv/jobfirst/uploads/{host.name}\n")
        script.chmod(0o755)
        host.mount({"/srv": own(host, "srv")})

    def wait_uploads(*names):
        for host in hosts:
            wait(lambda h=host: {*os.listdir(own(h, "srv/jobfirst/uploads"))} == {*names})

    def log_in_at_auth(host, name):
        with host.network:
            account(8207, "login", name).expect(200)

    def is_even():
        served = Counter(second.request(second.proxy, "/api/v1/users").node for _ in range(90))
        assert len(served) == 3 and max(served.values()) <= 1.1 * min(served.values()), served

    hosts.start()
    hosts.wait_redundant()
    second.request(second.proxy, "/migrate", method="POST").expect(200)
    second.register("ann").expect(200)
    log_in_at_auth(third, "ann")
    with apart(hosts, 6, 0):
        wait(is_even)
    status = third.request(third.proxy, "/api/v1/cluster/status").json()["status"]
    assert status["active_nodes"] == 3
    wait_uploads(first.name)
    with destroyed(hosts, first, first.store.data_dir, own(first, "srv/jobfirst/uploads")):
        successor, _ = hosts.roles()
        wait_job(successor, "mail")
        wait(lambda: third.register("bob").expect(200))
    wait(log_in_at_auth, first, "bob")
    assert first.db.column("SELECT category_id FROM resumes_backup ORDER BY 1") == [1, 1, 2, 3]
    wait_uploads(first.name, successor.name)
    verify(hosts)
