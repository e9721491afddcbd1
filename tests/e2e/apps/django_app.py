"""A project from `django-admin startproject`, served by gunicorn."""

import sys
from http.cookies import SimpleCookie
from urllib.parse import urlencode

from harness.support import request, run

SETTINGS = """
import os, pymysql
pymysql.install_as_MySQLdb()
INSTALLED_APPS.append("notes")
DATABASES["default"] = dict(
    ENGINE="django.db.backends.{backend}", NAME=os.environ.get("DATABASE_NAME", "app"),
    USER="{user}", HOST="127.0.0.1", PORT=os.environ["DATABASE_PORT"],
)
"""
MODELS = """
from django.db import models
class Note(models.Model):
    text = models.TextField()
"""


def variables(database):
    name, port = ("app", database.port) if database.process else (database.path, "")
    return {"DATABASE_NAME": str(name), "DATABASE_PORT": str(port)}


class Project:
    def __init__(self, path, database):
        self.path = path
        (path / "notes").mkdir(parents=True)
        run(sys.executable, "-m", "django", "startproject", "website", path)
        backend, user = "sqlite3", ""
        if database.process:
            backend = "postgresql" if database.engine == "postgres" else "mysql"
            user = database.admin
        self.append("website/settings.py", SETTINGS.format(backend=backend, user=user))

    def append(self, name, text):
        with (self.path / name).open("a") as file:
            file.write(text)

    def manage(self, node, *arguments):
        env = variables(node.db) | {"DJANGO_SUPERUSER_PASSWORD": "secret"}
        run(sys.executable, self.path / "manage.py", *arguments, env=env)

    def migrate(self, node, models):
        self.append("notes/models.py", models)
        self.manage(node, "makemigrations", "notes")
        self.manage(node, "migrate")

    def serve(self, node, threads=4):
        node.settings["app"]["health"] = "/"
        bind = f"127.0.0.1:{node.app_port}"
        options = ("--bind", bind, "--threads", threads, "--no-control-socket")
        command = (sys.executable, "-m", "gunicorn", "--chdir", self.path, *options, "website.wsgi")
        node.app.start(*command, env=variables(node.db))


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
