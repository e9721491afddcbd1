"""A made-up JobFirst as its owner has it before the first Chinese page, and its visitors."""

import itertools
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException

from harness.steps.manual import give
from harness.support import APPS, request, wait
from mirror.servers import apt

PROGRAM = (APPS / "jobfirst_app.py").read_text()
GO_SERVICES = "unified-auth", "user-service", "resume-service", "company-service", "job-service"
GO_PROGRAMS = "basic-server", *GO_SERVICES
RESUMES = "/srv/resumes"
AI_SOURCE = "/var/tmp/ai"
AI_MAIN = "ai-service.py"
FRONT_PAGE = "JobFirst's front end"
STORES = "DB_HOST=127.0.0.1\nDB_PASSWORD=pw\nREDIS_HOST=127.0.0.1\n"
ENVIRONMENT = f"SERVER_PORT=8080\n{STORES}"
POSTGRES_URL = "postgres://ai:pw@127.0.0.1:5432/ai"
SITE = """server {
    listen 80;
    root /var/www/jobfirst;
    location /api/ { proxy_pass http://127.0.0.1:8080; }
    location /health { proxy_pass http://127.0.0.1:8080; }
}
"""


def install_servers(host):
    """The databases, Redis and nginx run. The programs' files wait for their units."""
    apt(host, "install nginx python3-mysqldb")
    host.write("/etc/nginx/sites-available/default", SITE)
    host.write("/var/www/jobfirst/index.html", FRONT_PAGE)
    host.write(f"{AI_SOURCE}/{AI_MAIN}", PROGRAM)
    host.write(f"{AI_SOURCE}/.env", f"{STORES}POSTGRES_URL={POSTGRES_URL}\n")
    host.write(f"{AI_SOURCE}/requirements.txt", "")
    host.write("/etc/pip.conf", "[global]\nno-index = true\ndisable-pip-version-check = true\n")
    give(host, ".env", ENVIRONMENT)
    give(host, "jobfirst-core-config.yaml", "DB_HOST: 127.0.0.1\nDB_PASSWORD: pw\n")
    host.sh(f"""ln -sf /usr/share/zoneinfo/Asia/Shanghai /etc/localtime
        mkdir {RESUMES}
        pg_createcluster 17 main -- --no-sync
        mariadb-install-db --user=mysql --skip-test-db
        systemctl daemon-reload
        systemctl enable --now mariadb postgresql postgresql@17-main redis-server
        systemctl restart nginx
        mariadb -e "create database jobfirst;
            create table jobfirst.marks (program char(20), id char(20), primary key (program, id));
            grant all on jobfirst.* to jobfirst@'127.0.0.1' identified by 'pw'"
        runuser -u postgres -- psql -c "create role ai login password 'pw'" \\
            -c 'create database ai owner ai'
        psql {POSTGRES_URL} -c 'create extension citext' \\
            -c 'create table marks (id citext primary key)'""")


def build(host, release):
    """Leaves the Go programs in the operator's home directory, as `go build` does."""
    for name in GO_PROGRAMS:
        give(host, name, PROGRAM.replace("unreleased", release))


def copy_driver(host):
    """Does what pip would do for the AI service, if the host had an index of packages."""
    library = host.sh("echo /srv/jobfirst/ai-service/venv/lib/*/site-packages").strip()
    host.sh(f"cp -r /usr/lib/python3/dist-packages/MySQLdb {library}")


@dataclass(frozen=True)
class Mark:
    """An acknowledged write."""

    id: str
    host: str
    began: float
    # The release, the greeting and the time zone of each program that took part.
    programs: dict


class Visitors:
    """Each added host gets a visitor from outside, who writes every 2 s through nginx."""

    def __init__(self, network):
        self.network = network
        self.marks = []
        self._numbers = itertools.count(1)
        self._closed = threading.Event()
        self._threads = []

    def add(self, *hosts):
        for host in hosts:
            self._threads.append(threading.Thread(target=self._visit, args=[host]))
            self._threads[-1].start()

    def close(self):
        self._closed.set()
        for thread in self._threads:
            thread.join()

    def request(self, host, path, body=None, timeout=30):
        with self.network:
            return request(80, path, body, timeout=timeout, address=host.address)

    def new_id(self):
        return f"m{next(self._numbers)}"

    def since(self, moment):
        return [mark for mark in self.marks if mark.began > moment]

    def wait_served(self, hosts):
        """Waits until each host has acknowledged a new write."""
        now = time.monotonic()
        wait(lambda: {mark.host for mark in self.since(now)} >= {host.name for host in hosts})

    def wait_releases(self, *releases):
        """Waits until each of these releases has served a new visitor."""
        now = time.monotonic()

        def served():
            return {mark.programs["basic-server"]["release"] for mark in self.since(now)}

        wait(lambda: served() == set(releases))

    def assert_nothing_lost(self, host):
        acknowledged = {mark.id for mark in self.marks}
        stores = wait(lambda: self.request(host, "/api/v1/marks").expect(200).json())
        assert acknowledged and stores.keys() >= {"MySQL, basic-server", "PostgreSQL", "Redis"}
        lost = {store: sorted(acknowledged - set(marks)) for store, marks in stores.items()}
        assert not any(lost.values()), lost
        print(f"all {len(acknowledged)} acknowledged writes are in {len(stores)} stores")

    def _visit(self, host):
        while not self._closed.wait(2):
            with suppress(OSError, HTTPException):
                mark, began = self.new_id(), time.monotonic()
                response = self.request(host, f"/api/v1/marks/{mark}", "", timeout=5)
                if response.status == 200:
                    self.marks.append(Mark(mark, host.name, began, response.json()))
