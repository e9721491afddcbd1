"""Three apps that are more than one process, each behind nginx and installed alike on every host.

Nothing here knows about the agent. The machines find Django and Celery in /mnt/libraries.
"""

import xmlrpc.client
from urllib.parse import urlsplit

from apps.applications import DATABASE_PASSWORD, PASSWORD, SITE, USER, install_unit, start_postgres
from harness.support import wait

LIBRARIES = "/mnt/libraries"
RUNS = "CREATE TABLE runs (slot BIGINT, host VARCHAR(64))"


def enabled(target):
    return f"[Install]\nWantedBy={target}.target\n"


def install_site(machine, locations):
    """Debian's placeholder stays the default site."""
    site = f"server {{\nlisten 80;\nserver_name {SITE};\n{locations}\n}}\n"
    machine.write("/etc/nginx/sites-enabled/site", site)
    machine.sh("systemctl enable --now nginx")


def install_timer(machine, name, seconds, service):
    timer = f"[Timer]\nOnCalendar=*:*:0/{seconds}\nAccuracySec=100ms\n{enabled('timers')}"
    machine.write(f"/etc/systemd/system/{name}.timer", timer)
    machine.write(f"/etc/systemd/system/{name}.service", f"[Service]\nType=oneshot\n{service}\n")
    machine.sh(f"systemctl daemon-reload; systemctl enable --now {name}.timer")


def start_mariadb(machine, name):
    machine.sh(f"""systemctl enable --now mariadb
        mariadb -e "CREATE DATABASE {name}; USE {name}; {RUNS};
            GRANT ALL ON {name}.* TO {name}@localhost IDENTIFIED BY '{DATABASE_PASSWORD}';
            GRANT ALL ON {name}.* TO {name}@'127.0.0.1' IDENTIFIED BY '{DATABASE_PASSWORD}'" """)


def mariadb_client(name):
    return f"mariadb -NB -h 127.0.0.1 -u {name} -p{DATABASE_PASSWORD} {name} -e"


class Group:
    """`install` leaves everything running.

    The periodic task adds the number of its period and its host to the table `runs`.
    """

    # What the set-up must take over: each unit with where it runs, the jobs and the directories.
    services: dict
    jobs = ()
    directories: list
    # A command that runs the SQL in its next argument.
    client: str

    def upload(self, client, name, text):
        """Returns the path that serves the text."""
        client.send("POST", f"/files/{name}", data=text)
        return f"/files/{name}"

    def rows(self, machine, query):
        output = machine.sh(f"{self.client} '{query}'")
        return [tuple(line.replace("|", "\t").split("\t")) for line in output.splitlines()]

    def wait_for_backlog(self, machine):
        """Waits until the workers' queue is empty. It must keep shrinking."""

    def check(self, machine, names):
        """For what else must hold once these uploads were confirmed."""


class WordPress(Group):
    """Debian's package under PHP-FPM, on MariaDB, with a crontab line."""

    services, jobs, client = {}, ("wordpress",), mariadb_client("wordpress")
    directories = ["/var/lib/php/sessions", "/var/lib/wordpress/wp-content"]
    SETTINGS = f"""<?php
define('DB_PASSWORD', '{DATABASE_PASSWORD}');
define('DISABLE_WP_CRON', true);
define('AUTOMATIC_UPDATER_DISABLED', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);
"""
    LOCATIONS = """root /usr/share/wordpress;
index index.php;
location /wp-content/ { alias /var/lib/wordpress/wp-content/; }
location ~ \\.php$ {
    include snippets/fastcgi-php.conf;
    fastcgi_pass unix:/run/php/php-fpm.sock;
}"""
    TASK = """<?php require '/usr/share/wordpress/wp-load.php';
$wpdb->insert('runs', ['slot' => $argv[1], 'host' => gethostname()]);
"""
    CRONTAB = f"""HTTP_HOST={SITE}
TASK=/usr/share/wordpress/task.php
* * * * * www-data php $TASK $(($(date +\\%s) / 60)) >>/var/log/blog/task.log
"""

    def install(self, machine):
        start_mariadb(machine, "wordpress")
        machine.write("/etc/wordpress/config-default.php", self.SETTINGS)
        machine.write("/usr/share/wordpress/task.php", self.TASK)
        machine.write(
            "/run/install.php",
            f"""<?php define('WP_INSTALLING', true); define('WP_SITEURL', 'http://{SITE}');
            function wp_new_blog_notification() {{}}
            require '/usr/share/wordpress/wp-load.php';
            require ABSPATH . 'wp-admin/includes/upgrade.php';
            wp_install('Blog', '{USER}', 'ann@example.org', false, '', '{PASSWORD}');""",
        )
        machine.sh(f"""HTTP_HOST={SITE} runuser -u www-data php /run/install.php
            install -d -o www-data /var/log/blog
            systemctl enable --now $(basename /usr/lib/systemd/system/php*-fpm.service) cron""")
        machine.write("/etc/cron.d/wordpress", self.CRONTAB)
        install_site(machine, self.LOCATIONS)

    def upload(self, client, name, text):
        file = {"name": f"{name}.txt", "type": "text/plain", "bits": text.encode()}
        call = xmlrpc.client.dumps((0, USER, PASSWORD, file), "wp.uploadFile")
        [stored], _ = xmlrpc.client.loads(client.send("POST", "/xmlrpc.php", data=call).content)
        return urlsplit(stored["url"]).path


class Django(Group):
    """A git checkout under gunicorn and its socket unit, on PostgreSQL, with Celery and a timer."""

    services = {"shop-worker.service": "writer", "shop-task.timer": "writer"}
    directories = ["/srv/shop/media"]
    client = f"psql -XqAt postgres://shop:{DATABASE_PASSWORD}@127.0.0.1/shop -c"
    FILES = (
        (
            "website/settings.py",
            f"""
SECRET_KEY = "not secret"
ALLOWED_HOSTS = ["{SITE}"]
ROOT_URLCONF = "website.urls"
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
""",
        ),
        (
            "website/wsgi.py",
            "from django.core import wsgi\napplication = wsgi.get_wsgi_application()\n",
        ),
        (
            "website/tasks.py",
            """
from celery import Celery
from django.db import connection
app = Celery(broker="redis://" + "127.0.0.1")
@app.task(acks_late=True)
def scan(name):
    connection.cursor().execute("INSERT INTO scans VALUES (%s)", [name])
""",
        ),
        (
            "website/urls.py",
            """
from io import BytesIO
from django.core.files.storage import default_storage
from django.http import HttpResponse
from django.urls import path
from website.tasks import scan
def upload(request, name):
    default_storage.save(name, BytesIO(request.body))
    scan.delay(name)
    return HttpResponse()
urlpatterns = [path("", lambda request: HttpResponse()), path("upload/<name>", upload)]
""",
        ),
        (
            "task.py",
            """
import socket, time
slot = int(time.time()) // 15
from django.db import connection
connection.cursor().execute("INSERT INTO runs VALUES (%s, %s)", [slot, socket.gethostname()])
""",
        ),
        ("mails/welcome.txt", "Welcome\n"),
    )
    LOCATIONS = """location /files/ { alias /srv/shop/media/; }
location / { include proxy_params; proxy_pass http://unix:/run/shop.sock; }"""
    RUN = """User=shop
WorkingDirectory=/srv/shop
EnvironmentFile=/etc/shop.env
ExecStart=/usr/bin/python3"""

    def install(self, machine):
        start_postgres(machine)
        for name, text in self.FILES:
            machine.write(f"/srv/shop/{name}", text)
        variables = f"PYTHONPATH={LIBRARIES}\nDJANGO_SETTINGS_MODULE=website.settings\n"
        machine.write("/etc/shop.env", variables)
        needs = "[Unit]\nRequires=redis-server.service\nAfter=redis-server.service\n"
        gunicorn = f"{self.RUN} -m gunicorn --no-control-socket website.wsgi"
        # By default, systemd's SIGTERM also reaches the pool, and any restart loses a running task.
        celery = f"KillMode=mixed\n{self.RUN} -m celery -A website.tasks worker --concurrency 1"
        units = {
            "shop.socket": f"[Socket]\nListenStream=/run/shop.sock\n{enabled('sockets')}",
            "shop.service": f"[Unit]\nRequires=shop.socket\n[Service]\n{gunicorn}\n",
            "shop-worker.service": f"{needs}[Service]\n{celery}\n{enabled('multi-user')}",
        }
        for name, text in units.items():
            machine.write(f"/etc/systemd/system/{name}", text)
        machine.sh(f"""cd /srv/shop
            runuser -u postgres -- psql -c "CREATE ROLE shop LOGIN PASSWORD '{DATABASE_PASSWORD}'" \
                -c 'CREATE DATABASE shop OWNER shop'
            {self.client} '{RUNS}; CREATE TABLE scans (name TEXT)'
            git init --quiet; git add .; mkdir media
            useradd --system shop; chown -R shop: .
            systemctl enable --now redis-server shop.socket shop-worker""")
        install_timer(machine, "shop-task", 15, f"{self.RUN} task.py")
        install_site(machine, self.LOCATIONS)

    def upload(self, client, name, text):
        client.send("POST", f"/upload/{name}", data=text)
        return f"/files/{name}"

    def wait_for_backlog(self, machine):
        def queued():
            return int(machine.sh("redis-cli llen celery"))

        while backlog := queued():
            wait(lambda backlog=backlog: queued() < backlog)

    def check(self, machine, names):
        assert set(names) <= {name for (name,) in self.rows(machine, "SELECT name FROM scans")}


class JobFirst(Group):
    """The sample server on MariaDB, a second one for logins, and a service that stores uploads."""

    services = {"auth.service": "all", "resume.service": "all", "shop-task.timer": "writer"}
    directories = ["/srv/resume/files"]
    client = mariadb_client("shop")
    RESUMES = """
import http.server
class Handler(http.server.SimpleHTTPRequestHandler):
    def do_POST(self):
        with open(self.translate_path(self.path), "wb") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.end_headers()
http.server.ThreadingHTTPServer(("127.0.0.1", 7532), Handler).serve_forever()
"""
    LOCATIONS = """location /files/ { proxy_pass http://127.0.0.1:7532; }
location = /api/v1/auth/login { proxy_pass http://127.0.0.1:8207; }
location / { proxy_pass http://127.0.0.1:8080; }"""

    def install(self, machine):
        start_mariadb(machine, "shop")
        database = f"--database=mysql://shop:{DATABASE_PASSWORD}@127.0.0.1:3306/shop"
        commands = {
            "shop": f"/opt/sample-server --port=8080 {database}",
            "auth": f"/opt/sample-server --port=8207 {database}",
            "resume": "/usr/bin/python3 server.py",
        }
        machine.write("/srv/resume/server.py", self.RESUMES)
        for name, command in commands.items():
            machine.sh(f"useradd --system {name}; mkdir -p /srv/{name}")
            install_unit(machine, name, command, f"/srv/{name}")
        task = f"{self.client} \"INSERT INTO runs VALUES ($(date +%s) DIV 10, '$(uname -n)')\""
        machine.write("/srv/shop/task.sh", task)
        machine.sh("install -d -o resume /srv/resume/files; systemctl start shop auth resume")
        install_timer(machine, "shop-task", 10, "User=shop\nExecStart=/bin/sh /srv/shop/task.sh")
        install_site(machine, self.LOCATIONS)

    def upload(self, client, name, text):
        user = {"username": name, "email": f"{name}@example.org", "password": PASSWORD}
        for action in "register", "login":
            client.send("POST", f"/api/v1/auth/{action}", json=user)
        return super().upload(client, name, text)


GROUPS = (WordPress, Django, JobFirst)
