"""A team changes its Compose project in a running cluster. Run by `scripts/soak containers`."""

import re
from dataclasses import replace

import pytest

from containers.docker import DATA, docker_hosts
from containers.hosts import APP, PROXY
from containers.projects import PROJECTS
from containers.steps import INIT, set_up, start_alone, wait_settled
from harness.support import holds, parallel, wait

SHOP = PROJECTS["shop"]
MIGRATE = """
import os, psycopg2
with psycopg2.connect(os.environ["DATABASE_URL"]) as link:
    link.cursor().execute(open("/migration.sql").read())
"""
# The image's directory gives a new volume its owner.
IMAGE = "FROM localhost/python\nRUN install -d -o 1000 -g 1000 /uploads\nCOPY release.py /\n"
TEAM_FILE = """
services:
  web:
    build: .
    user: 1000:1000
    volumes: ["./notes.txt:/notes.txt"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  worker: {build: ., image: localhost/team, user: "1000:1000", command: sleep 999, init: true}
  migrate:
    image: localhost/shop:1
    command: python3 /migrate.py
    environment: {DATABASE_URL: "postgres://shop:${PASSWORD}@db/shop"}
    volumes: ["./migrate.py:/migrate.py:ro", "./migration.sql:/migration.sql:ro"]
    depends_on: {db: {condition: service_healthy}}
  db:
    healthcheck: {test: pg_isready -h 127.0.0.1 -U shop, interval: 1s, retries: 100}
"""
TEAM = replace(
    SHOP,
    files={
        "app.py": SHOP.files["app.py"],
        "compose.yaml": SHOP.files["compose.yaml"]
        .replace("${PASSWORD}@redis", "${REDIS}@redis")
        .replace('REDIS_PASSWORD: "${PASSWORD}"', 'REDIS_PASSWORD: "${REDIS}"')
        .replace("web: {<<: *app,", "web: {<<: *app, image: localhost/team,"),
        "compose.override.yaml": TEAM_FILE,
        "Dockerfile": IMAGE,
        "release.py": "1",
        "migrate.py": MIGRATE,
        "migration.sql": "select 1",
        "notes.txt": "",
    },
    variables="PASSWORD=secret\nREDIS=first\n",
    build="docker build --quiet --tag localhost/team shop",
)


@pytest.fixture
def boot(directory):
    with docker_hosts(directory) as boot:
        yield boot


def wait_finding(host, text):
    wait(lambda: text in str(host.findings()))


def restart_agent(host):
    host.stop_agent()
    host.start_agent()


def test_daily_changes_work_or_are_reported(boot):
    hosts = first, second, third = boot(3)
    set_up(hosts, TEAM)
    assert third.sh(f"stat -c %u:%g {DATA}/volumes/shop_uploads/_data") == "1000:1000\n"

    # Every host has the new code, and only one has built it.
    for host in hosts:
        host.write("shop/release.py", "2")
    first.sh(TEAM.build)
    wait_finding(first, "/image/web")
    for host in (second, third):
        host.sh(TEAM.build)
    wait_settled(hosts, TEAM)

    for host in hosts:
        host.write("shop/migration.sql", "create table if not exists added (id int)")
    first.compose("up -d --force-recreate")
    assert first.compose("exec -T db psql -U shop -Atc 'select count(*) from added'") == "0\n"
    assert wait_settled(hosts, TEAM) is first

    for host in hosts:
        variables = host.path("shop/.env")
        variables.write_text(variables.read_text().replace("REDIS=first", "REDIS=second"))
        host.compose("up -d", code=None)
    wait_finding(first, "restart the agents")
    parallel(restart_agent, hosts)
    writer = wait(wait_settled, hosts, TEAM)
    assert "old" in writer.request(PROXY, "/all").json()["keys"]

    writer.compose("exec -T -u 0 web sh -c 'echo a >/notes.txt'")
    wait_finding(writer, "notes.txt")
    standby = next(it for it in hosts if it is not writer)
    added = TEAM_FILE.replace('"./notes.txt:', '"files:/files", "./notes.txt:')
    standby.write("shop/compose.override.yaml", added + "volumes: {files: {}}\n")
    wait_finding(standby, "the volume files of the service web")


def test_the_app_does_not_start_after_a_failed_migration(boot):
    [host] = boot(1)
    start_alone(host, TEAM)
    host.sh(INIT)
    host.start_agent()
    wait(lambda: host.running() == TEAM.servers | TEAM.services)
    host.write("shop/migration.sql", "select missing")
    assert "didn't complete" in host.compose("up -d --force-recreate", code=1)
    wait_finding(host, "the service migrate has failed")
    # A command of Compose can fail while the agent is creating the worker's container.
    wait(lambda: host.sh("pgrep -cf '[r]eap .*--engine'") == "1\n")
    assert "web" not in host.running()
    host.write("shop/migration.sql", "select 1")
    host.compose("up -d")
    wait(lambda: host.request(PROXY, "/all").expect(200))


def test_a_deployment_goes_behind_the_web_server_and_migrates(boot):
    """The front is a copy of Python under the name of a web server, in an image of any name."""
    [host] = boot(1)
    forward = "import socket as s, _thread as t\nlistener = s.create_server(('', 80))\n"
    forward += """def copy(a, b):
        while data := a.recv(9999): b.sendall(data)
        b.shutdown(s.SHUT_WR)
    \nwhile True:
        a, _ = listener.accept()
        try: b = s.create_connection(('web', 8000))
        except OSError: a.close(); continue
        t.start_new_thread(copy, (a, b)); t.start_new_thread(copy, (b, a))"""
    front = """
  front:
    image: localhost/python
    stop_signal: SIGKILL
    command: sh -c 'cp /usr/bin/python3 /usr/bin/nginx; exec nginx /forward.py'
    volumes: ["./forward.py:/forward.py:ro"]
    ports: ["8080:80"]
    depends_on: [web]
"""
    files = TEAM.files | {
        "compose.yaml": SHOP.files["compose.yaml"].replace(', ports: ["8080:8000"]', ""),
        "compose.override.yaml": TEAM_FILE.replace("    build: .\n    user: 1000:1000\n", "")
        + front,
        "forward.py": forward,
    }
    start_alone(host, replace(TEAM, files=files))
    assert "the command of migrate" in host.sh(f"{INIT} 2>&1")
    # No registry has these images, so the app and the commands start only if the agent never pulls.
    own = files["compose.override.yaml"]
    eager = re.sub(r"(\n  (?:web|migrate):\n)", r"\1    pull_policy: always\n", own)
    host.write("shop/compose.override.yaml", eager)
    host.start_agent()
    wait(lambda: host.request(PROXY, "/all").expect(200))
    assert host.sh("basic-agent exec -- printenv VERSION") == "1\n"
    host.sh("basic-agent exec -- sh -c 'exit 3'", code=3)

    host.write("shop/migration.sql", "select missing")
    assert "exited with code 1" in host.sh("basic-agent deploy 2 2>&1", code=1)
    wait(lambda: host.sh("basic-agent exec -- printenv VERSION") == "1\n")
    assert wait(lambda: host.request(PROXY, "/version").expect(200)).json() == "1"

    host.write("shop/migration.sql", "create table added (id int)")
    host.sh("basic-agent deploy 2")
    assert host.request(PROXY, "/version").json() == "2"
    assert host.compose("exec -T db psql -U shop -Atc 'select count(*) from added'") == "0\n"
    wait(lambda: host.sh("docker ps --all --quiet --filter label=basic-agent.command") == "")


def test_what_stays_on_one_host_is_reported_and_an_old_log_of_redis_is_not_loaded(boot):
    [host] = boot(1)
    override = """services:
      web: {volumes: [".:/code"]}
      db: {volumes: ["./tuning.conf:/etc/tuning.conf:ro"]}"""
    files = SHOP.files | {"compose.override.yaml": override, "tuning.conf": ""}
    start_alone(host, replace(SHOP, files=files))
    redis = "exec -T redis redis-cli --no-auth-warning -a secret"
    host.compose(f"{redis} config set appendonly yes")
    wait(lambda: "aof_rewrite_in_progress:0" in host.compose(f"{redis} info persistence"))
    host.compose(f"{redis} config set appendonly no")
    host.request(APP, "/new", "").expect(200)
    host.sh(INIT)
    host.start_agent()
    keys = wait(lambda: host.request(PROXY, "/all").expect(200)).json()["keys"]
    assert sorted(keys) == ["new", "old"]

    host.compose("exec -T web sh -c 'mkdir /code/pictures; echo >/code/pictures/a.png'")
    wait_finding(host, "shop/pictures")
    host.compose("restart web")
    host.write("shop/tuning.conf", "work_mem = 8MB")
    wait_finding(host, "restart the agents")
    holds(lambda: "shop/pictures" in str(host.findings()), 25)
    refusal = host.sh("basic-agent config check --directory all=/srv/shop", code=None)
    assert "not that of the Compose project" in refusal


def test_a_project_returns_to_one_server(boot):
    [host] = boot(1)
    start_alone(host, SHOP)
    host.sh(INIT)
    host.start_agent()
    wait(lambda: host.request(PROXY, "/health").expect(200))
    host.request(PROXY, "/new", "").expect(200)
    assert "new" in host.compose("run -T --rm db psql -h db -U shop -c 'table orders'")
    host.compose("exec -T redis cp /data/dump.rdb /tmp", code=1)
    host.stop_agent()

    host.sh("basic-agent database uninstall")
    host.compose("up -d")
    assert "outside the agent's care" in host.sh("basic-agent run", code=1)
    host.sh("basic-agent kill-containers basic-agent.toml")
    stored = wait(lambda: host.request(APP, "/all").expect(200)).json()
    assert [sorted(names) for names in stored.values()] == [["new", "old"]] * 3
