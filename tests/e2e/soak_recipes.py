"""The recipes of the manual, with their settings read from it. Run by `scripts/soak recipes`.

Each host has its own network without a route out, and its own files at the recipes' paths.
GITEA_PREFIX names a directory with bin/gitea. WordPress is Debian's.
"""

import base64
import http.client
import json
import os
import re
import secrets
import shlex
import shutil
import sys
import tomllib
from contextlib import contextmanager, suppress
from functools import partial
from http.cookies import SimpleCookie
from pathlib import Path
from urllib.parse import urlencode, urlsplit

import pytest

from managed import kill_host
from support import BINARIES, SCRIPTS, repeating, request, run, wait
from test_django import MODELS, Project
from writer_app import writer_hosts

MANUAL = SCRIPTS.parent / "agent/docs/recipes.md"
PASSWORD, OFTEN = "correct-horse-1", "*/2 * * * * *"


def follow(host, title, **replacements):
    """Applies a recipe, except for the ports and the test's own database server."""
    block = re.search(rf"^## {title}\n.*?```toml\n(.*?)```", MANUAL.read_text(), re.M | re.S)
    recipe = tomllib.loads(block[1])
    host.settings["app"] = {"probes_down": 5} | recipe["app"] | replacements
    host.app_port = urlsplit(recipe["app"]["url"]).port
    for key, value in recipe["database"].items():
        if host.db.process is None or key not in ("url", "password_file", "data_dir"):
            host.settings["database"][key] = value
    for name, job in recipe.get("jobs", {}).items():
        host.settings[f"jobs.{name}"] = job | {"schedule": OFTEN}
    for path, route in recipe.get("routes", {}).items():
        host.settings[f'routes."{path}"'] = route


def furnish(host, mounts):
    """Gives a host's agent its own files. `host.inside` runs a command that sees them too."""
    binds = [shlex.join(["mount", "--bind", str(own), path]) for path, own in mounts.items()]
    prefix = ["unshare", "--mount", "sh", "-c", " && ".join([*binds, 'exec "$@"']), "sh"]
    host.inside = host.network(partial(run, *prefix))
    launcher = host.config.with_name("launch")
    launcher.write_text(f'#!/bin/sh\nexec {shlex.join([*prefix, str(host.binary)])} "$@"\n')
    launcher.chmod(0o755)
    host.binary = launcher


def own(host, name):
    path = host.config.parent / name
    path.mkdir(parents=True, exist_ok=True)
    return path


def empty(directory):
    run("find", directory, "-mindepth", "1", "-delete")


@contextmanager
def destroyed(hosts, victim, *directories):
    """Kills a host and erases its data. Afterwards it rejoins, with no command."""
    victim.kill()
    shutil.rmtree(victim.data)
    for directory in directories:
        empty(directory)
    yield
    victim.start()
    hosts.wait_redundant()


@contextmanager
def load(hosts, create):
    """Calls `create(host, title)` for each host. Yields the titles that it confirmed."""
    confirmed = []

    def step(host):
        title = secrets.token_hex(8)
        try:
            response = create(host, title)
        except (OSError, http.client.HTTPException):
            return False
        if response.status == 201:
            confirmed.append(title)
        return response.status == 201

    with repeating(*(partial(step, host) for host in hosts)):
        yield confirmed


def wait_job(host, name):
    """Waits until the job has succeeded on this host, and checks that no due time ran twice."""

    def succeeded():
        [job] = [job for job in host.get("/v1/jobs").json()["jobs"] if job["name"] == name]
        assert (host.name, "succeeded") in [(r["node"], r["outcome"]) for r in job["runs"][:2]], job
        return [each["due"] for each in job["runs"]]

    due = wait(succeeded)
    assert len(due) == len(set(due))


def verify(hosts):
    wait(hosts[0].cli, "database verify")
    wait(hosts[0].cli, "directories verify")


class Browser:
    def __init__(self, site):
        self.cookies, self.headers = SimpleCookie(), {"Host": site}

    def send(self, host, path, body=None, headers=None, port=None, **options):
        cookie = "; ".join(f"{name}={each.coded_value}" for name, each in self.cookies.items())
        headers = self.headers | {"Cookie": cookie} | (headers or {})
        with host.network:
            response = request(port or host.proxy, path, body, headers, **options)
        for each in response.headers.get_all("Set-Cookie", []):
            self.cookies.load(each)
        return response

    def submit(self, host, path, **form):
        kind = {"Content-Type": "application/x-www-form-urlencoded"}
        return self.send(host, path, urlencode(form), kind)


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
NOTICE_ON_SUCCESS = true
"""


@pytest.fixture
def gitea(engine, directory):
    with writer_hosts(directory) as hosts:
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
        furnish(host, {"/srv": own(host, "srv"), "/etc/passwd": accounts} | program)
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
    assert set(titles) <= set(writer.db.column("SELECT name FROM issue"))
    scheduled = writer.db.column(
        "SELECT created_unix FROM notice WHERE description LIKE '%ranches%'"
    )
    assert len(scheduled) == len(set(scheduled)) > 1
    verify(hosts)


WORDPRESS_SETTINGS = f"""<?php
define('DB_PASSWORD', '{PASSWORD}');
define('DISABLE_WP_CRON', true);
define('AUTOMATIC_UPDATER_DISABLED', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);
"""
# It stands for Apache's `Alias /wp-content`.
ROUTER = """<?php
if (!str_starts_with($_SERVER['REQUEST_URI'], '/wp-content/uploads/')) return false;
if (!@readfile('/var/lib/wordpress' . $_SERVER['REQUEST_URI'])) http_response_code(404);
"""
PLUGIN = """<?php
add_filter('pre_wp_mail', '__return_true');
add_action('remind', fn($title) => wp_insert_post(['post_title' => $title]));
"""


@pytest.mark.engines("mariadb")
def test_wordpress(managed, directory):
    hosts, (first, second, third), site = managed, managed, "blog.example.org"
    content, etc = "/var/lib/wordpress/wp-content", directory / "etc"
    etc.mkdir()
    (etc / "config-default.php").write_text(WORDPRESS_SETTINGS)
    (etc / "router.php").write_text(ROUTER)
    server = "env PHP_CLI_SERVER_WORKERS=3 php -q -S 127.0.0.1:8080 -t /usr/share/wordpress"
    for host in hosts:
        follow(host, "WordPress", command=[*server.split(), "/etc/wordpress/router.php"])
        run("cp", "-a", content, own(host, "wordpress"))
        own(host, "run/mysqld")
        mounts = {"/etc/wordpress": etc, "/var/lib/wordpress": own(host, "wordpress")}
        furnish(host, mounts | {"/run": own(host, "run")})
    (own(first, "wordpress/wp-content/mu-plugins") / "test.php").write_text(PLUGIN)

    def php(host, code, before=""):
        code = f"{before} require '/usr/share/wordpress/wp-load.php'; {code}"
        return host.inside("env", f"HTTP_HOST={site}", "php", "-r", code)

    first.create(
        "CREATE DATABASE wordpress",
        f"GRANT ALL ON wordpress.* TO wordpress@localhost IDENTIFIED BY '{PASSWORD}'",
    )
    with first.by_hand(f"--socket={own(first, 'run/mysqld')}/mysqld.sock"):
        install = f"wp_install('Blog', 'ann', 'ann@example.org', false, '', '{PASSWORD}');"
        constants = f"define('WP_INSTALLING', true); define('WP_SITEURL', 'http://{site}');"
        php(first, f"require ABSPATH . 'wp-admin/includes/upgrade.php'; {install}", constants)
    run("chown", "-R", "-h", "www-data:", own(first, "wordpress/wp-content"))
    for host in hosts:
        url = host.settings["database"]["url"]
        host.settings["database"]["url"] = url.replace("/app", "/wordpress")
    hosts.start()

    browser, files = Browser(site), {}
    browser.submit(second, "/wp-login.php", log="ann", pwd=PASSWORD).expect(302)
    nonce = browser.send(third, "/wp-admin/admin-ajax.php?action=rest-nonce").expect(200)
    browser.headers["X-WP-Nonce"], api = nonce.text, "/?rest_route=/wp/v2"

    def create(host, title):
        return browser.send(host, f"{api}/posts", {"title": title, "status": "publish"})

    def upload(host, name):
        headers = {"Content-Type": "text/plain", "Content-Disposition": f"inline; filename={name}"}
        text = secrets.token_hex(50_000)
        uploaded = browser.send(host, f"{api}/media", text, headers).expect(201)
        files[urlsplit(json.loads(uploaded.text)["source_url"]).path] = text

    def check(among):
        """Asks each server directly and once, so that a stale node cannot go unnoticed."""
        for host in among:
            get = partial(browser.send, host, port=host.app_port)
            for path, text in files.items():
                assert get(path).expect(200).text == text
            get("/wp-admin/profile.php").expect(200)
            assert "edited walrus" in get("/?s=walrus").expect(200).text

    def titles():
        return third.db.column("SELECT post_title FROM wordpress.wp_posts")

    def schedule(title):
        php(third, f"wp_schedule_single_event(time(), 'remind', ['{title}']);")
        wait(lambda: title in titles())

    post = json.loads(create(first, "draft").expect(201).text)["id"]
    browser.send(second, f"{api}/posts/{post}", {"title": "edited walrus"}).expect(200)
    for host in hosts:
        upload(host, f"{host.name}.txt")
        check(hosts)
    schedule("before")
    php(second, "$wpdb->query('ALTER TABLE wp_posts ADD stars INT') or exit(1);")

    with load([second], create) as confirmed:
        upload(first, "last.txt")
        with destroyed(hosts, first, first.data_dir, own(first, "wordpress/wp-content")):
            successor, _ = hosts.roles()
            wait(lambda: create(third, "resumed").expect(201))
            upload(third, "meanwhile.txt")
            check([second, third])
            schedule("after")
            wait_job(successor, "cron")
    check(hosts)
    upload(first, "back.txt")
    check(hosts)
    assert set(confirmed) <= set(titles())
    assert titles().count("before") == titles().count("after") == 1
    assert first.own().db.sql("SELECT stars FROM wordpress.wp_posts")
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
    first.create()
    with first.by_hand(), first.network:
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
        furnish(host, {"/srv": own(host, "srv")})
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
    with destroyed(hosts, first, first.data_dir, own(first, "srv/mysite/media")):
        wait_job(hosts.roles()[0], "sessions")
        check([second, third])
    check(hosts)
    verify(hosts)


@pytest.mark.engines("mariadb")
def test_basic_server(hosts):
    first, second, third = hosts
    for host in hosts:
        server = [str(BINARIES / "sample-server"), "--port=8080", f"--database={host.db.url}"]
        follow(host, "Basic Server", command=server)
        script = own(host, "srv/jobfirst/uploads").with_name("send-mail")
        script.write_text(f"#!/bin/sh\necho sent >/srv/jobfirst/uploads/{host.name}\n")
        script.chmod(0o755)
        furnish(host, {"/srv": own(host, "srv")})
        host.network.confine(host, "register", "login")

    def wait_uploads(*names):
        for host in hosts:
            wait(lambda h=host: {*os.listdir(own(h, "srv/jobfirst/uploads"))} == {*names})

    hosts.start()
    hosts.wait_redundant()
    second.register("ann").expect(200)
    third.login("ann").expect(200)
    wait_uploads(first.name)
    with destroyed(hosts, first, own(first, "srv/jobfirst/uploads")):
        first.db.wipe()
        successor, _ = hosts.roles()
        wait_job(successor, "mail")
        third.register("bob").expect(200)
    first.login("bob").expect(200)
    wait_uploads(first.name, successor.name)
    verify(hosts)
