"""After daily work and the loss of the first host, a cluster has what a plain server has.

Run by `scripts/soak mirror`. MIRROR_SEEDS chooses the generated apps.
"""

import os
import random
import shlex
import time

import pytest

from harness.steps.idle import check_idle_minute
from harness.steps.systemd import SHOP, set_up, wait_writer
from harness.support import parallel, wait
from inventory.generated import App
from mirror.servers import apt, files, get, setup, wait_settled

# The manual promises that the standbys have a change after this time.
PROMISED_SECONDS = 30
NOTES = {
    "/srv/notes/app/notes.py": """import os, subprocess, greeting
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path
database = {"ENGINE": "django.db.backends.mysql", "NAME": "notes", "USER": "notes"}
database |= {"HOST": os.environ["DB_HOST"], "PASSWORD": os.environ["DB_PASSWORD"]}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DATABASES={"default": database})
def page(request):
    cursor = connection.cursor()
    if "add" in request.GET:
        cursor.execute("insert into notes values ()")
    if "mail" in request.GET:
        subprocess.run(["/usr/sbin/sendmail", "support"], input=b"new password", check=True)
    cursor.execute("select count(*) from notes")
    return HttpResponse(f"v1 {greeting.TEXT} {cursor.fetchone()[0]}")
urlpatterns = [path("", page)]
application = get_wsgi_application()
""",
    "/srv/notes/venv/lib/python3.13/site-packages/greeting.py": "TEXT = 'hello'\n",
    "/etc/uwsgi/apps-enabled/notes.ini": """[uwsgi]
plugins = python3
socket = 127.0.0.1:3031
chdir = /srv/notes/app
virtualenv = /srv/notes/venv
module = notes
env = DB_CONNECTION=mysql
env = DB_HOST=127.0.0.1
env = DB_NAME=notes
env = DB_USER=notes
env = DB_PASSWORD=pw1
""",
    "/etc/nginx/sites-available/default": """server {
    listen 80;
    location / { include uwsgi_params; uwsgi_pass 127.0.0.1:3031; }
}
""",
}
DAILY_WORK = """git clone -q /srv/notes/app /run/release; cd /run/release
    sed -i s/v1/v2/ notes.py; git -c user.name=a -c user.email=a commit -qam v2
    git -C /srv/notes/app pull -q /run/release
    sed -i s/hello/welcome/ /srv/notes/venv/lib/*/site-packages/greeting.py
    sed -i '2a location /about { return 200 about; }' /etc/nginx/sites-available/default
    mkdir /var/log/nginx/notes
    echo 'access_log /var/log/nginx/notes/all.log;' >/etc/nginx/conf.d/log.conf
    systemctl reload nginx
    sed -i s/pw1/pw2/ /etc/uwsgi/apps-enabled/notes.ini
    mariadb -e "alter user notes@localhost identified by 'pw2'"; systemctl restart uwsgi"""


def install_notes(host):
    """Django under Debian's uwsgi, with MariaDB and Postfix."""
    apt(host, "install nginx uwsgi uwsgi-plugin-python3 python3-django python3-mysqldb postfix")
    host.sh("python3 -m venv --without-pip --system-site-packages /srv/notes/venv")
    for path, text in NOTES.items():
        host.write(path, text)
    host.sh("""cd /srv/notes/app; git init -q; git add .
        git -c user.name=a -c user.email=a commit -qm v1
        echo localhost >/etc/mailname; postconf myorigin=/etc/mailname
        echo 'support: root' >>/etc/aliases; newaliases
        mariadb-install-db --user=mysql --skip-test-db; systemctl enable --now mariadb postfix
        mariadb -e "create database notes; create table notes.notes (id serial primary key);
            grant all on notes.* to notes@localhost identified by 'pw1'"
        systemctl restart uwsgi nginx""")
    wait(get, host, "/?add")


def test_django_under_uwsgi_ends_like_its_twin(hosts):
    first, second, third, twin = hosts(4)
    cluster = [first, second, third]
    parallel(install_notes, [first, twin])
    token = set_up(first, setup(first, "--database mysql://127.0.0.1:3306/notes"))
    for host in second, third:
        set_up(host, setup(host, token=token))
        host.sh("! pgrep -x 'uwsgi|master'")
    wait_settled(cluster)
    check_idle_minute(cluster, "/srv/notes")

    for host in twin, first:
        host.sh(DAILY_WORK)
        wait(get, host, "/?add")
    time.sleep(PROMISED_SECONDS)
    first.destroy()
    writer = wait_writer([second, third], "uwsgi")
    for host in twin, writer:
        assert [wait(get, host, path) for path in ("/?mail", "/about")] == ["v2 welcome 2", "about"]
        wait(host.sh, "grep 'new password' /var/mail/root")
    settings = "/etc/uwsgi /etc/nginx"
    assert files(writer, settings) == files(twin, settings)


@pytest.mark.parametrize("seed", os.environ.get("MIRROR_SEEDS", "1,2").split(","))
def test_a_generated_app_loses_no_file_of_its_trees(hosts, seed):
    """Its three services are a Python package, a compiled program and a checkout."""
    first, *others = hosts(3)
    rng = random.Random(seed)
    app = App(first, rng)

    def write_in_trees():
        for service in app.services:
            for way in "directly", "renamed", "by_child":
                app.write_somewhere(service, way, is_in_program=True)

    write_in_trees()
    token = set_up(first, setup(first, f"--app http://127.0.0.1:{SHOP} --database none"))
    for host in others:
        set_up(host, setup(host, token=token))
    app.wait_serving()
    write_in_trees()
    trees = shlex.join(str(service.home) for service in app.services)
    before = files(first, trees)
    time.sleep(PROMISED_SECONDS)
    first.destroy()
    app.machine = wait_writer(others, "shop")
    app.wait_serving()
    assert not {line for line in before - files(app.machine, trees) if ".basic-agent" not in line}
