"""Live sites as their owners have set them up, and the steps that take them to a cluster."""

import json
from contextlib import contextmanager
from pathlib import Path

from apps.applications import install_unit
from harness.nodes import AGENT
from harness.steps.systemd import detect, drop_in, install_agent, report, set_up, wait_well
from harness.support import MACHINE_FINDINGS, SCRIPTS, parallel, wait
from public.internet import NAME, OTHER_NAME, Internet

SYSTEM = "debian-13-web"
MOUNTS = {
    "/mnt/deploy": SCRIPTS / "deploy",
    "/mnt/apps": Path(__file__).parents[1] / "apps",
    "/mnt/basic-agent": AGENT,
}
GREETER = 2222
LIBRARY = "/usr/lib/python3/dist-packages/shop_library.py"
UPDATE = "/usr/local/bin/update-shop"
DEPLOY = f"--set 'deploy.update=[\"{UPDATE}\"]' --set deploy.observe=1s --set deploy.user=root"
# The machines have no DNS server, so the names lead nowhere for the agent.
EXPECTED = (*MACHINE_FINDINGS, "name-leads-nowhere")

NGINX_SITE = f"""map $http_upgrade $connection_upgrade {{ default upgrade; '' close; }}
server {{
    listen 80;
    listen [::]:80;
    http2 on;
    server_name {NAME};
    location /admin {{ allow 127.0.0.1; deny all; proxy_pass http://127.0.0.1:8080; }}
    location /files/ {{ root /srv/shop; }}
    location / {{
        proxy_pass http://127.0.0.1:8080;
        include proxy_params;
        proxy_http_version 1.1;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection $connection_upgrade;
    }}
}}
server {{
    listen 80;
    server_name {OTHER_NAME};
    location / {{ return 200 "the blog over $scheme"; }}
}}
"""
# This replaces the package's welcome page, as guides to hardening advise.
NGINX_DEFAULT = """server { listen 80 default_server; return 444; }
server { listen 443 ssl default_server; ssl_reject_handshake on; }
"""
APACHE_SITE = f"""<VirtualHost *:80>
    ServerName {NAME}
    Protocols h2 http/1.1
    DocumentRoot /srv/shop
    <Directory /srv/shop>
        Require all granted
        FallbackResource /index.php
    </Directory>
    <Location /admin>
        Require local
    </Location>
</VirtualHost>
"""
APACHE_PROXY = """    ProxyPass / http://127.0.0.1:8080/ upgrade=websocket
    ProxyPreserveHost on
    RequestHeader set X-Forwarded-Proto expr=%{REQUEST_SCHEME}
"""
PHP_APP = """<?php
$database = new PDO('sqlite:/var/lib/shop/shop.db');
$database->exec('PRAGMA journal_mode = wal; CREATE TABLE IF NOT EXISTS orders (name TEXT)');
$path = $_SERVER['REQUEST_URI'];
if ($_SERVER['REQUEST_METHOD'] === 'POST') {
    $database->prepare('INSERT INTO orders VALUES (?)')->execute([basename($path)]);
    http_response_code(201);
} elseif ($path === '/orders') {
    echo json_encode($database->query('SELECT name FROM orders')->fetchAll(PDO::FETCH_COLUMN));
} elseif ($path === '/headers') {
    echo json_encode([
        'x-real-ip' => $_SERVER['REMOTE_ADDR'],
        'x-forwarded-proto' => $_SERVER['REQUEST_SCHEME'],
        'host' => $_SERVER['HTTP_HOST'],
        'port' => $_SERVER['SERVER_PORT'],
    ]);
} else {
    echo json_encode(['version' => trim(file_get_contents('/srv/shop/VERSION'))]);
}
"""


def install_common(machine, internet, user):
    machine.write(UPDATE, '#!/bin/sh\necho "$1" >/srv/shop/VERSION\n')
    machine.write("/usr/local/share/ca-certificates/pebble.crt", internet.acme_root)
    machine.sh(f"""install /mnt/basic-agent /usr/bin; chmod +x {UPDATE}; update-ca-certificates
        install -d -o {user} /var/lib/shop; mkdir -p /srv/shop/files/pictures
        echo v1 >/srv/shop/VERSION""")
    renew_now = "ExecStart=/usr/bin/certbot renew --force-renewal --no-random-sleep-on-renew"
    drop_in(machine, "certbot", "ExecStart=", renew_now)
    install_agent(machine)


def install_python_app(machine, internet):
    machine.sh("useradd --system shop")
    install_common(machine, internet, "shop")
    machine.write(LIBRARY, 'NAME = "a shop that sells everything"\n')
    machine.write("/etc/shop/secret", "troubadour\n")
    machine.sh("cp /mnt/apps/public_app.py /srv/shop/shop.py")
    install_unit(machine, "shop", "/usr/bin/python3 /srv/shop/shop.py", "/srv/shop")
    drop_in(machine, "shop", f"Environment=GREETER_PORT={GREETER}")


def certbot(machine, internet, plugin, *names):
    domains = " ".join(f"-d {name}" for name in names)
    machine.sh(f"""certbot --{plugin} -n --agree-tos -m ops@{NAME} --no-eff-email --redirect \
            --server {internet.acme_url} {domains}
        systemctl enable --now certbot.timer""")


class Nginx:
    """Only the first host has the site's file and its certificate."""

    unit = "nginx"
    has_python_app = has_certbot = True

    def install(self, machine, internet):
        install_python_app(machine, internet)
        machine.sh("systemctl enable --now nginx")

    def publish(self, machine, internet):
        machine.write("/etc/nginx/sites-available/shop", NGINX_SITE)
        machine.sh("""ln -s /etc/nginx/sites-available/shop /etc/nginx/sites-enabled
            systemctl start shop; systemctl reload nginx""")
        certbot(machine, internet, "nginx", NAME, OTHER_NAME)
        machine.write("/etc/nginx/sites-available/default", NGINX_DEFAULT)
        machine.sh("systemctl reload nginx")


class Apache:
    unit = "apache2"
    has_python_app, has_certbot = False, True

    def install(self, machine, internet):
        install_common(machine, internet, "www-data")
        machine.write("/srv/shop/index.php", PHP_APP)
        # certbot would enable these on the first host only, and `join` would then ask for them.
        machine.sh("a2enmod ssl rewrite; systemctl enable --now apache2")

    def publish(self, machine, internet):
        self.publish_site(machine, internet, APACHE_SITE)

    def publish_site(self, machine, internet, text):
        machine.write("/etc/apache2/sites-available/shop.conf", text)
        machine.sh("a2ensite shop; a2dissite 000-default; systemctl reload apache2")
        certbot(machine, internet, "apache", NAME)


class ApacheProxy(Apache):
    """Apache in front of the Python app."""

    has_python_app = True

    def install(self, machine, internet):
        install_python_app(machine, internet)
        machine.sh("""a2dismod 'php*' mpm_prefork
            a2enmod mpm_event headers http2 proxy_http ssl rewrite
            systemctl enable --now apache2""")

    def publish(self, machine, internet):
        text = APACHE_SITE.replace("</VirtualHost>", f"{APACHE_PROXY}</VirtualHost>")
        self.publish_site(machine, internet, text)
        machine.sh("systemctl start shop; systemctl restart apache2")


def caddyfile(internet, upstream, root):
    return f"""{{
    acme_ca {internet.acme_url}
    acme_ca_root {root}
    email ops@{NAME}
}}
{NAME} {{
    reverse_proxy {upstream}
}}
"""


class Caddy:
    unit = "caddy"
    has_python_app, has_certbot = True, False

    def install(self, machine, internet):
        install_python_app(machine, internet)
        machine.sh("systemctl enable --now caddy")

    def publish(self, machine, internet):
        root = "/usr/local/share/ca-certificates/pebble.crt"
        machine.write("/etc/caddy/Caddyfile", caddyfile(internet, "127.0.0.1:8080", root))
        machine.sh("systemctl start shop; systemctl restart caddy")


@contextmanager
def live_site(boot, directory, site, count):
    """Yields the internet and the hosts, of which the first serves the site."""
    machines = boot(count, SYSTEM)
    with Internet(directory, machines[0]) as internet:
        parallel(lambda machine: site.install(machine, internet), machines)
        site.publish(machines[0], internet)
        wait(internet.get, "/")
        place_order(internet, "before")
        yield internet, machines


def place_order(internet, name, host=None):
    assert internet.request(f"/orders/{name}", host, method="POST")[0] == 201


def orders(internet, host=None):
    return set(json.loads(internet.get("/orders", host)))


def join(machine, member):
    token = member.sh("basic-agent token").strip()
    return set_up(machine, detect(machine, "join", token=token))


def wait_settled(machines):
    """Two nodes rightly ask for a witness."""
    wait_well(
        machines, (*EXPECTED, *["database-redundancy"] * (len(machines) == 2)), is_public=True
    )


def writer_of(machines):
    name = report(machines[0], "database writer")["writer"]
    return next(machine for machine in machines if machine.name == name)


def web_files(machine):
    """The digests of the web servers' files, which the set-up must leave as they are."""
    trees = "/etc/nginx /etc/apache2 /etc/caddy /etc/letsencrypt/cli.ini"
    return set(machine.sh(f"find {trees} ! -type d -exec md5sum {{}} +", None).splitlines())
