"""Installs a shop with a database, Redis, uploads, a worker, a timer and a cron job on a machine.

Nothing here knows about the agent. The shop's program is `order_app.py`.
"""

from harness.machines import Machine
from harness.support import APPS, request, wait

PORT = 8080
UPLOADS = "/var/lib/shop/uploads"
ENVIRONMENT_FILE = "/etc/shop.env"
TIMER_PERIOD = 10
CRON_PERIOD = 60
UPDATE = ["/usr/local/bin/update-shop"]
MIGRATE = ["/usr/bin/python3", "/srv/shop/shop.py", "migrate"]
# While this file exists, the update script pauses with the release half installed.
UPDATE_GATE = "/run/hold-update"
# The shop may keep a ledger in a second server, of the other engine. This is its database's name.
LEDGER = "shop"
LEDGER_ENGINES = {"postgres": "mariadb", "mariadb": "postgres"}

URLS = {
    "postgres": "postgres://shop:secret@127.0.0.1:5432/shop",
    "mariadb": "mysql://shop:secret@127.0.0.1:3306/shop",
    "sqlite": "sqlite:/var/lib/shop/shop.db",
}
CREATE_DATABASE = {
    "postgres": """
        pg_createcluster $(ls /usr/lib/postgresql | sort -V | tail -n 1) main -- --no-sync
        systemctl daemon-reload
        systemctl enable --now postgresql
        until pg_isready -q; do sleep 0.2; done
        runuser -u postgres -- psql -v ON_ERROR_STOP=1 \
            -c "CREATE ROLE shop LOGIN PASSWORD 'secret'" -c "CREATE DATABASE shop OWNER shop"
        runuser -u postgres -- psql shop -c "CREATE FUNCTION host_name() RETURNS text
            LANGUAGE sql SECURITY DEFINER RETURN rtrim(pg_read_file('/etc/hostname'), chr(10))"
    """,
    "mariadb": """
        mariadb-install-db --user=mysql --skip-test-db
        systemctl enable --now mariadb
        mariadb -e "CREATE DATABASE shop; CREATE USER shop@localhost IDENTIFIED BY 'secret';
            GRANT ALL ON shop.* TO shop@localhost"
    """,
    "sqlite": "",
}
UPDATE_SCRIPT = f"""#!/bin/sh -e
cd /srv/shop
put() {{ echo "RELEASE = \\"$2\\"" >$1.new; mv $1.new $1.py; }}
put models "$1"
sleep 1
while [ -e {UPDATE_GATE} ]; do sleep 0.1; done
put views "$1"
"""
RUN = f"""[Service]
User=shop
WorkingDirectory=/srv/shop
EnvironmentFile={ENVIRONMENT_FILE}
ExecStart=/usr/bin/python3 /srv/shop/shop.py"""
ENABLED = "Restart=on-failure\n[Install]\nWantedBy=multi-user.target\n"
TIMER = f"""[Timer]
OnCalendar=*:*:0/{TIMER_PERIOD}
AccuracySec=100ms
[Install]
WantedBy=timers.target
"""
CRON = f"* * * * * shop set -a; . {ENVIRONMENT_FILE}; python3 /srv/shop/shop.py cron\n"
FILES = {
    "/srv/shop/shop.py": (APPS / "order_app.py").read_text(),
    "/srv/shop/models.py": 'RELEASE = "v0"\n',
    "/srv/shop/views.py": 'RELEASE = "v0"\n',
    UPDATE[0]: UPDATE_SCRIPT,
    "/etc/systemd/system/shop.service": f"{RUN} web\n{ENABLED}",
    "/etc/systemd/system/shop-worker.service": f"{RUN} work\n{ENABLED}",
    "/etc/systemd/system/shop-report.service": f"{RUN} timer\nType=oneshot\n",
    "/etc/systemd/system/shop-report.timer": TIMER,
    "/etc/cron.d/shop-mail": CRON,
}


def environment(engine: str, secret: str, has_ledger: bool = False) -> str:
    variables = {"DATABASE_URL": URLS[engine]}
    variables |= {"REDIS_URL": "redis://127.0.0.1:6379/0", "UPLOADS": UPLOADS, "API_KEY": secret}
    if has_ledger:
        variables["LEDGER_URL"] = URLS[LEDGER_ENGINES[engine]]
    return "".join(f"{name}={value}\n" for name, value in variables.items())


def install(machine: Machine, engine: str, has_ledger: bool = False) -> None:
    """Leaves the shop running as one plain server, with the release v0."""
    variables = environment(engine, "first", has_ledger)
    for path, text in (FILES | {ENVIRONMENT_FILE: variables}).items():
        machine.write(path, text)
    if has_ledger:
        machine.sh(CREATE_DATABASE[LEDGER_ENGINES[engine]])
    machine.sh(f"""useradd --system shop
        install -d -o shop /var/lib/shop {UPLOADS}
        chown -R shop /srv/shop
        chmod 755 {UPDATE[0]}
        {CREATE_DATABASE[engine]}
        (set -a; . {ENVIRONMENT_FILE}; runuser -u shop -- {" ".join(MIGRATE)})
        systemctl daemon-reload
        systemctl enable --now redis-server cron shop shop-worker shop-report.timer""")
    with machine.network:
        wait(lambda: request(PORT, "/health").expect(200))
