"""Installs a site with nginx, a database server, Redis, uploads and a worker on a machine.

Nothing here knows about the agent. The layout is that of `order_shop.py`, and the program is
`twin_app.py`.
"""

from apps.order_shop import (
    CREATE_DATABASE,
    ENABLED,
    ENVIRONMENT_FILE,
    PORT,
    RUN,
    UPLOADS,
    URLS,
    environment,
)
from harness.machines import Machine
from harness.support import APPS, request, wait

NAME = "shop.test"
FLAGS = "/mnt/flags"
SETTINGS = "/srv/shop/settings.ini"
STATIC_FILE = "/static/style.css"
PAGE_CACHE = "/var/lib/nginx/pages"
# Each reads statements from its standard input, and fails at the first error.
SQL_CLIENTS = {
    "postgres": f"psql -Xq -v ON_ERROR_STOP=1 {URLS['postgres']}",
    "mariadb": "mariadb --skip-reconnect -h 127.0.0.1 -u shop -psecret shop",
}
# nginx caches only the responses for which the app asks it to.
NGINX_SITE = f"""proxy_cache_path {PAGE_CACHE} keys_zone=pages:1m;
server {{
    listen 80;
    server_name {NAME};
    client_max_body_size 50m;
    location /static/ {{
        root /srv/shop;
    }}
    location / {{
        include proxy_params;
        proxy_cache pages;
        proxy_pass http://127.0.0.1:{PORT};
    }}
}}
"""
FILES = {
    "/srv/shop/shop.py": (APPS / "twin_app.py").read_text(),
    "/srv/shop/release.py": "# v0\n",
    SETTINGS: "installed = yes\n",
    f"/srv/shop{STATIC_FILE}": "body { color: black }\n",
    "/etc/nginx/sites-enabled/shop": NGINX_SITE,
    "/etc/systemd/system/shop.service": f"{RUN} web\nLimitNOFILE=4096\n{ENABLED}",
    "/etc/systemd/system/shop-worker.service": f"{RUN} work\n{ENABLED}",
}


def install(machine: Machine, engine: str) -> None:
    """Leaves the site running as one plain server."""
    for path, text in (FILES | {ENVIRONMENT_FILE: environment(engine, "first")}).items():
        machine.write(path, text)
    # nginx derives two headers from the time of a static file. Its default limits would refuse a
    # part of an overload's crowd.
    machine.sh(f"""useradd --system shop
        install -d -o shop /var/lib/shop {UPLOADS}
        touch -d 2020-01-01 /srv/shop{STATIC_FILE}
        rm -f /etc/nginx/sites-enabled/default
        sed -i '1i worker_rlimit_nofile 8192;' /etc/nginx/nginx.conf
        sed -i 's/worker_connections .*/worker_connections 4096;/' /etc/nginx/nginx.conf
        {CREATE_DATABASE[engine]}
        echo 'CREATE TABLE orders (id INT PRIMARY KEY)' | {SQL_CLIENTS[engine]}
        systemctl daemon-reload
        systemctl enable --now redis-server nginx shop shop-worker""")
    with machine.network:
        wait(lambda: request(80, "/").expect(200))
