"""Two sites behind nginx with TLS, and the steps that take them to a cluster.

Their apps connect to the database anew for each request, as PHP and Django do by default.
"""

import os
import ssl
import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from http.client import HTTPException, HTTPSConnection

from apps.applications import DATABASE_PASSWORD, PASSWORD, install_unit, start_postgres
from harness.machines import Machine
from harness.networks import Port
from harness.steps.systemd import detect, install_agent, set_up
from harness.support import TIMEOUT, parallel, repeating, wait
from public.internet import HOST_NUMBER, NAME
from public.sites import join, wait_settled

STATIC = "/style.css"
SERVER = f"""server {{
    listen 80;
    listen 443 ssl;
    server_name {NAME};
    ssl_certificate /etc/ssl/shop.crt;
    ssl_certificate_key /etc/ssl/private/shop.key;
    root /srv/shop;
    %s
}}
"""
PHP_PAGE = """<?php
$env = parse_ini_file('/srv/shop/.env');
$db = new mysqli($env['DB_HOST'], $env['DB_USERNAME'], $env['DB_PASSWORD'], $env['DB_DATABASE']);
$work = $_GET['work'] ?? 'redis';
if ($work == 'session') {
    session_id('visitor' . rand(1, 200));
    session_start();
    $_SESSION['seen'] = microtime();
} elseif ($work == 'redis') {
    $cache = new Redis();
    $cache->connect($env['REDIS_HOST']);
    for ($key = 0; $key < 30; $key++) $cache->get("item$key");
    $cache->setex('seen' . rand(1, 200), 60, microtime());
} elseif ($work == 'insert') {
    $db->query('insert into orders (item) values (1)');
}
for ($id = 1; $id <= ($work == 'queries' ? 30 : 3); $id++) {
    echo $db->query("select name from items where id = $id")->fetch_row()[0];
}
// This stands for a framework's own work.
for ($round = 0, $text = ''; $round < 10000; $round++) $text = md5($text);
echo str_repeat($text, 600);
"""
PHP_SETTINGS = f"""DB_CONNECTION=mysql
DB_HOST=localhost
DB_USERNAME=shop
DB_PASSWORD={DATABASE_PASSWORD}
DB_DATABASE=shop
REDIS_HOST=127.0.0.1
"""
OPEN_MARIADB = "[mysqld]\nbind-address = 0.0.0.0\nskip-name-resolve\n"
WORDPRESS_SETTINGS = f"""<?php
define('DB_NAME', 'shop');
define('DB_USER', 'shop');
define('DB_PASSWORD', '{DATABASE_PASSWORD}');
define('DB_HOST', 'localhost');
define('WP_HOME', 'https://{NAME}/blog');
define('WP_SITEURL', WP_HOME);
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';
defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
"""
WORDPRESS_INSTALLER = f"""<?php
define('WP_INSTALLING', true);
function wp_new_blog_notification() {{}}
require '/srv/shop/blog/wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';
wp_install('Blog', 'ann', 'ann@example.org', false, '', '{PASSWORD}');
"""
DJANGO_APP = f"""from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

DATABASE = {{"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "NAME": "shop"}}
settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={{"default": DATABASE | {{"USER": "shop", "PASSWORD": "{DATABASE_PASSWORD}"}}}},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    ROOT_URLCONF="shop",
    SECRET_KEY="not secret",
)
application = get_wsgi_application()
from django.contrib.auth.models import Permission, User

def page(request, queries=3):
    names = [Permission.objects.get(pk=1 + number % 9).name for number in range(queries)]
    return HttpResponse(" ".join(names).ljust(20_000))

def insert(request):
    import uuid
    User.objects.create(username=uuid.uuid4().hex)
    return page(request)

urlpatterns = [path("", page), path("queries/<int:queries>", page), path("insert", insert)]
"""


class Php:
    """PHP-FPM with MariaDB at its socket, Redis, session files and uploads."""

    pages = {
        "static file": STATIC,
        "3 queries": "/index.php?work=few",
        "30 queries": "/index.php?work=queries",
        "30 Redis reads and a write": "/index.php?work=redis",
        "changed session file": "/index.php?work=session",
        "one insert": "/index.php?work=insert",
    }

    def __init__(self) -> None:
        self.unit = f"php{max(os.listdir('/etc/php'))}-fpm"
        self.locations = f"""index index.php;
    location ~ \\.php$ {{
        include snippets/fastcgi-php.conf;
        fastcgi_pass unix:/run/php/{self.unit}.sock;
    }}"""

    def install(self, host: Machine) -> None:
        host.write("/srv/shop/index.php", PHP_PAGE)
        host.write("/srv/shop/.env", PHP_SETTINGS)
        host.sh(f"""install -d -o www-data /srv/shop/uploads
            systemctl enable --now mariadb redis-server {self.unit}""")

    def fill(self, host: Machine) -> None:
        host.sh(f"""install -o www-data /srv/shop{STATIC} /srv/shop/uploads/old.jpg
            mariadb -e "create database shop; use shop;
                grant all on shop.* to shop@localhost identified by '{DATABASE_PASSWORD}';
                create table items (id int primary key, name text);
                insert into items select seq, md5(seq) from seq_1_to_100;
                create table orders (id int auto_increment primary key, item int)" """)

    def share_stores(self, host: Machine) -> None:
        host.write("/etc/mysql/mariadb.conf.d/99-open.cnf", OPEN_MARIADB)
        host.sh(f"""mariadb -e "grant all on shop.* to shop@'%' identified by '{DATABASE_PASSWORD}'"
            printf 'bind 0.0.0.0\\nprotected-mode no\\n' >>/etc/redis/redis.conf
            systemctl restart mariadb redis-server""")

    def use_stores(self, host: Machine, other: Machine) -> None:
        files = "$(find /srv/shop -name .env -o -name wp-config.php)"
        host.sh(f"""sed -Ei '/_HOST/s/localhost|127.0.0.1/{other.address}/' {files}
            systemctl stop mariadb redis-server; systemctl restart {self.unit}""")


class PhpWithWordPress(Php):
    pages = Php.pages | {"WordPress's front page": "/blog/"}

    def install(self, host: Machine) -> None:
        super().install(host)
        host.sh("cp -rL /usr/share/wordpress /srv/shop/blog")
        host.write("/srv/shop/blog/wp-config.php", WORDPRESS_SETTINGS)

    def fill(self, host: Machine) -> None:
        super().fill(host)
        host.write("/run/install.php", WORDPRESS_INSTALLER)
        host.sh("runuser -u www-data php /run/install.php")


class Django:
    """gunicorn with PostgreSQL on loopback."""

    pages = {"3 queries": "/", "30 queries": "/queries/30", "one insert": "/insert"}
    locations = f"""location = {STATIC} {{}}
    location / {{ proxy_pass http://127.0.0.1:8080; include proxy_params; }}"""

    def install(self, host: Machine) -> None:
        start_postgres(host)
        host.write("/srv/shop/shop.py", DJANGO_APP)
        host.sh("""useradd --system shop; python3 -m venv --without-pip /srv/shop/.venv
            echo /mnt/libraries >$(echo /srv/shop/.venv/lib/*/site-packages)/suite.pth""")
        gunicorn = "/srv/shop/.venv/bin/python -m gunicorn --no-control-socket --workers 4"
        install_unit(host, "shop", f"{gunicorn} -b 127.0.0.1:8080 shop", "/srv/shop")

    def fill(self, host: Machine) -> None:
        migrate = "import shop, django.core.management as it; it.call_command('migrate')"
        host.sh(f"""cd /srv/shop
            runuser -u postgres -- psql -c "create role shop login password '{DATABASE_PASSWORD}'" \
                -c 'create database shop owner shop'
            runuser -u shop -- .venv/bin/python -c "{migrate}"
            systemctl start shop""")

    def share_stores(self, host: Machine) -> None:
        host.sh("""cd /etc/postgresql/*/main; echo "listen_addresses = '*'" >>postgresql.conf
            echo host shop shop 10.0.0.0/24 scram-sha-256 >>pg_hba.conf
            systemctl restart 'postgresql@*' """)

    def use_stores(self, host: Machine, other: Machine) -> None:
        address = f'"{other.address}", "OPTIONS": {{"sslmode": "disable"}}'
        host.sh(f"""sed -i 's/"127.0.0.1"/{address}/' /srv/shop/shop.py
            systemctl stop 'postgresql@*'; systemctl restart shop""")


class Site:
    """The hosts of a future cluster, of which the first has the site, and some plain hosts."""

    def __init__(
        self, app: Php | Django, hosts: Sequence[Machine], plain: Sequence[Machine] = ()
    ) -> None:
        self.app = app
        self.hosts = list(hosts)
        self.serving = [hosts[0], *plain]
        self.outside: Port = hosts[0].network.switch.attach("internet", HOST_NUMBER)
        parallel(self._install, [*hosts, *plain])

    def _install(self, host: Machine) -> None:
        self.app.install(host)
        host.sh(f"""seq 9999 | head -c 20000 >/srv/shop{STATIC}; cd /etc/nginx
            sed -i 's/worker_connections .*/worker_connections 8192;/' nginx.conf
            echo 'worker_rlimit_nofile 20000;' >>nginx.conf""")
        if host in self.hosts:
            host.sh("install /mnt/basic-agent /usr/bin")
            install_agent(host)
        if host in self.serving:
            host.write("/etc/nginx/sites-enabled/shop", SERVER % self.app.locations)
            host.sh(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                -days 90 -subj /CN={NAME} -addext subjectAltName=DNS:{NAME} \
                -keyout /etc/ssl/private/shop.key -out /etc/ssl/shop.crt""")
            self.app.fill(host)
        host.sh("systemctl enable --now nginx")

    def form_cluster(self, run_on: str = "writer") -> None:
        first, *others = self.hosts
        paths = self.app.pages.values()
        wait(self.visit, first, *paths)
        flags = f"--app http://127.0.0.1 --run-on {run_on} --public"
        # The set-up finds the stores that the app uses meanwhile.
        with repeating(partial(self._visit_if_open, first, *paths)):
            set_up(first, detect(first, "init", flags))
        parallel(lambda host: join(host, first), others)
        if others:
            wait_settled(self.hosts)

    def visit(self, host: Machine, *paths: str) -> list[float]:
        """Requests the paths in turn on one connection. Returns when each response had arrived."""
        times = []
        unchecked = ssl.create_default_context()
        unchecked.check_hostname, unchecked.verify_mode = False, ssl.CERT_NONE
        connection = HTTPSConnection(host.address, timeout=TIMEOUT, context=unchecked)
        with self.outside, closing(connection):
            for path in paths:
                connection.request("GET", path, headers={"Host": NAME})
                response = connection.getresponse()
                body = response.read()
                assert response.status == 200 and len(body) > 10_000, f"{path}: {body[:300]!r}"
                times.append(time.time())
        return times

    def _visit_if_open(self, host: Machine, *paths: str) -> bool:
        """The site is down for a moment while the agent takes over its servers."""
        try:
            self.visit(host, *paths)
        except (AssertionError, OSError, HTTPException):
            return False
        return True
