"""The shop of the manual's examples: a Django project in git, under gunicorn, on PostgreSQL.

Nothing here knows about the agent. An order is a row and a file.
"""

import importlib.util
import os
from pathlib import Path

from apps.applications import DATABASE_PASSWORD, install_unit, start_postgres
from harness.support import run

PORT = 8080
ENVIRONMENT = "DJANGO_SETTINGS_MODULE=shop.settings\nPAYMENT_KEY={}\n"
# Each release's change of the schema, and the column with the orders' names after it.
RELEASES = {
    "v41": ("CREATE TABLE orders (name TEXT PRIMARY KEY)", "name"),
    "v42": ("ALTER TABLE orders ADD note TEXT", "name"),
    "v43": ("ALTER TABLE orders RENAME name TO title", "title"),
}
MANAGE = """#!/srv/shop/.venv/bin/python
from django.core.management import execute_from_command_line
execute_from_command_line()
"""
SETTINGS = f"""SECRET_KEY = "not secret"
ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "shop"]
ROOT_URLCONF = "shop.urls"
MEDIA_ROOT = "/srv/shop/media"
DATABASES = {{
    "default": {{
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "shop",
        "USER": "shop",
        "PASSWORD": "{DATABASE_PASSWORD}",
        "HOST": "127.0.0.1",
    }}
}}
"""
URLS = """import os
from pathlib import Path
from django.conf import settings
from django.db import connection
from django.http import HttpResponse, JsonResponse
from django.urls import path
from shop.release import COLUMN, VERSION

def column(query):
    with connection.cursor() as cursor:
        cursor.execute(query)
        return sorted(value for (value,) in cursor.fetchall())

def state(request):
    files = Path(settings.MEDIA_ROOT).iterdir()
    return JsonResponse({
        "version": VERSION,
        "key": os.environ["PAYMENT_KEY"],
        "migrations": column("SELECT name FROM django_migrations WHERE app = 'shop'"),
        "admins": column("SELECT username FROM auth_user WHERE is_superuser"),
        "rows": column(f"SELECT {COLUMN} FROM orders"),
        "files": sorted(file.name for file in files if file.read_text() == file.name),
    })

def order(request, name):
    file = Path(settings.MEDIA_ROOT, name)
    if request.method == "DELETE":
        connection.cursor().execute(f"DELETE FROM orders WHERE {COLUMN} = %s", [name])
        file.unlink()
    else:
        connection.cursor().execute(f"INSERT INTO orders ({COLUMN}) VALUES (%s)", [name])
        file.write_text(name)
    return HttpResponse()

urlpatterns = [
    path("", lambda request: HttpResponse()), path("state", state), path("orders/<name>", order)
]
"""
MIGRATION = """from django.db import migrations
class Migration(migrations.Migration):
    dependencies = {!r}
    operations = [migrations.RunSQL({!r})]
"""
FILES = {
    ".gitignore": ".venv\nmedia\n__pycache__\n",
    "requirements.txt": "Django\ngunicorn\npsycopg\n",
    "manage.py": MANAGE,
    "shop/__init__.py": "",
    "shop/migrations/__init__.py": "",
    "shop/settings.py": SETTINGS,
    "shop/urls.py": URLS,
    "shop/wsgi.py": "from django.core import wsgi\napplication = wsgi.get_wsgi_application()\n",
}


def publish(directory):
    """Makes a repository with a tag for each release. Returns the mounts that `install` needs."""
    source = directory / "shop"
    git = ("git", "-C", source, "-c", "user.name=test", "-c", "user.email=test@example.org")
    (source / "shop/migrations").mkdir(parents=True)
    run(*git, "init")
    for name, text in FILES.items():
        (source / name).write_text(text)
    (source / "manage.py").chmod(0o755)
    previous = []
    for version, (change, column) in RELEASES.items():
        (source / "shop/release.py").write_text(f"VERSION = {version!r}\nCOLUMN = {column!r}\n")
        (source / f"shop/migrations/{version}.py").write_text(MIGRATION.format(previous, change))
        previous = [("shop", version)]
        run(*git, "add", ".")
        run(*git, "commit", "--message", version)
        run(*git, "tag", version)
    run(*git, "bundle", "create", directory / "shop.bundle", "--all")
    return {
        "/mnt/shop.bundle": directory / "shop.bundle",
        "/mnt/libraries": os.environ["PYTHONPATH"],
        "/mnt/installer/pip": Path(importlib.util.find_spec("pip").origin).parent,
    }


def install(machine):
    """Installs the first release and an empty database server, and does not start the app.

    The machines have no package index, so the virtual environment refers to the suite's libraries.
    """
    start_postgres(machine)
    machine.write("/etc/pip.conf", "[global]\nno-index = yes\ndisable-pip-version-check = yes\n")
    machine.write("/etc/shop.env", ENVIRONMENT.format("old"))
    machine.sh("""git clone --quiet --config advice.detachedHead=false --branch v41 \
            /mnt/shop.bundle /srv/shop
        cd /srv/shop
        mkdir media
        python3 -m venv --without-pip .venv
        printf '%s\\n' /mnt/libraries /mnt/installer >$(echo .venv/lib/*/site-packages)/suite.pth
        printf '#!/bin/sh\\nexec /srv/shop/.venv/bin/python -m pip "$@"\\n' >.venv/bin/pip
        chmod 755 .venv/bin/pip
        useradd --system shop
        chown -R shop: .""")
    gunicorn = f"/srv/shop/.venv/bin/python -m gunicorn --no-control-socket -b 127.0.0.1:{PORT}"
    install_unit(
        machine, "shop", f"{gunicorn} shop.wsgi\nEnvironmentFile=/etc/shop.env", "/srv/shop"
    )


def start(machine):
    """Creates the database, and runs the app."""
    machine.sh(f"""cd /srv/shop
        runuser -u postgres -- psql -c "CREATE ROLE shop LOGIN PASSWORD '{DATABASE_PASSWORD}'" \
            -c 'CREATE DATABASE shop OWNER shop'
        runuser -u shop -- env $(cat /etc/shop.env) ./manage.py migrate
        systemctl start shop""")
