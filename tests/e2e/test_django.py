"""A project from `django-admin startproject`, served by gunicorn."""

import sys
from http.cookies import SimpleCookie
from urllib.parse import urlencode

import pytest

from engines import SERVERS
from support import request, run, wait

SETTINGS = """
import os, pymysql
pymysql.install_as_MySQLdb()
INSTALLED_APPS.append("notes")
DATABASES["default"] = dict(
    ENGINE="django.db.backends.{backend}", NAME="app", USER="{user}",
    HOST="127.0.0.1", PORT=os.environ["DATABASE_PORT"],
)
"""
MODELS = """
from django.db import models
class Note(models.Model):
    text = models.TextField()
"""
FURTHER_MODELS = """
    stars = models.IntegerField(default=3, db_index=True)
class Comment(models.Model):
    note = models.ForeignKey(Note, models.CASCADE)
"""


class Project:
    def __init__(self, path, database):
        self.path = path
        (path / "notes").mkdir(parents=True)
        run(sys.executable, "-m", "django", "startproject", "website", path)
        backend = "postgresql" if database.engine == "postgres" else "mysql"
        self.append("website/settings.py", SETTINGS.format(backend=backend, user=database.admin))

    def append(self, name, text):
        with (self.path / name).open("a") as file:
            file.write(text)

    def manage(self, node, *arguments):
        env = {"DATABASE_PORT": str(node.db.port), "DJANGO_SUPERUSER_PASSWORD": "secret"}
        run(sys.executable, self.path / "manage.py", *arguments, env=env)

    def migrate(self, node, models):
        self.append("notes/models.py", models)
        self.manage(node, "makemigrations", "notes")
        self.manage(node, "migrate")

    def serve(self, node):
        node.settings["app"]["health"] = "/"
        options = f"--bind 127.0.0.1:{node.app_port} --threads 4 --no-control-socket".split()
        command = (sys.executable, "-m", "gunicorn", "--chdir", self.path, *options, "website.wsgi")
        node.app.start(*command, env={"DATABASE_PORT": str(node.db.port)})


class Admin:
    """A browser session in the admin site."""

    def __init__(self, node):
        self.cookies = SimpleCookie()
        self.send(node.proxy, "login/").expect(200)
        self.submit(node, "login/", username="admin", password="secret")

    def send(self, port, path, body=None):
        headers = {
            "Cookie": "; ".join(f"{name}={each.value}" for name, each in self.cookies.items()),
            "Content-Type": "application/x-www-form-urlencoded",
        }
        response = request(port, f"/admin/{path}", body, headers)
        for cookie in response.headers.get_all("Set-Cookie", []):
            self.cookies.load(cookie)
        # A flash message would repeat the submitted name without reading the database.
        self.cookies.pop("messages", None)
        return response

    def submit(self, node, path, **form):
        form["csrfmiddlewaretoken"] = self.cookies["csrftoken"].value
        self.send(node.proxy, path, urlencode(form, doseq=True)).expect(302)

    def sees(self, nodes, text):
        """Asks each server directly and once, so a stale database cannot go unnoticed."""
        for node in nodes:
            assert text in self.send(node.app_port, "auth/group/").expect(200).text, node.name


@pytest.mark.engines(*SERVERS)
def test_django(cluster):
    first = cluster[0]
    project = Project(cluster.directory / "project", first.db)
    project.migrate(first, MODELS)
    project.manage(first, "createsuperuser", "--noinput", "--username=admin", "--email=a@a.test")
    for node in cluster:
        project.serve(node)
    cluster.start("INSERT INTO notes_note (text) VALUES ('first')")
    for node in cluster:
        admin = Admin(node)
        admin.sees(cluster, "Log out")

    writer, *others = cluster.roles()
    permissions = writer.db.column("SELECT id FROM auth_permission")
    admin.submit(others[0], "auth/group/add/", name="editors", permissions=permissions[:4])
    admin.sees(cluster, "editors")
    group = f"auth/group/{writer.db.column('SELECT id FROM auth_group')[0]}"
    admin.submit(others[1], f"{group}/change/", name="reviewers", permissions=permissions[2:6])
    admin.sees(cluster, "reviewers")

    project.migrate(writer, FURTHER_MODELS)
    writer.db.sql("INSERT INTO notes_comment (note_id) SELECT id FROM notes_note")
    joined = "SELECT text, stars FROM notes_note n JOIN notes_comment c ON c.note_id = n.id"
    cluster.wait_rows(joined, [("first", 3)])
    project.manage(others[0], "migrate", "--check")
    cluster.wait_ready()

    writer.kill()
    writer.db.kill()
    cluster.roles()
    wait(Admin, others[0]).sees(others, "reviewers")
    admin.submit(others[0], f"{group}/delete/", post="yes")
    admin.submit(others[1], "auth/group/add/", name="survivors", permissions=permissions[:2])
    admin.sees(others, "survivors")

    writer.db.start()
    project.serve(writer)
    writer.start()
    cluster.wait_ready()
    admin.sees(cluster, "survivors")
    cluster.wait_identical()
    assert first.conflicts() == []
