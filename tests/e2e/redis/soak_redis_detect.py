"""`--detect` and `--recover` with Debian's Redis and systemd. Run by `scripts/soak redis`."""

import pytest

from apps.applications import DATABASE_PASSWORD, install_unit
from harness.nodes import AGENT
from harness.steps.systemd import (
    assert_no_secret,
    detect,
    drop_in,
    init,
    install_agent,
    is_active,
    report,
    set_up,
    wait_writer,
)
from harness.support import SCRIPTS, parallel, run, wait

PORT, CONFIG = 8080, "/etc/basic-agent/basic-agent.toml"
SOCKET, BACKUPS = "/run/redis/redis-server.sock", "/srv/backups"
APP = f"""
import http.server, socket, sqlite3

database = sqlite3.connect("shop.db")
database.execute("CREATE TABLE IF NOT EXISTS items (id INTEGER PRIMARY KEY)")
tcp, unix = socket.create_connection(("127.0.0.1", 6379)), socket.socket(socket.AF_UNIX)
unix.connect("{SOCKET}")
http.server.HTTPServer(("127.0.0.1", {PORT}), http.server.SimpleHTTPRequestHandler).serve_forever()
"""


@pytest.fixture
def mounts():
    return {"/mnt/deploy": SCRIPTS / "deploy", "/usr/bin/basic-agent": AGENT}


def install(machine):
    """The package's configuration, with a password and a socket, and without snapshots."""
    machine.write("/opt/shop.py", APP)
    settings = (
        f'requirepass "{DATABASE_PASSWORD}"\nunixsocket {SOCKET}\nunixsocketperm 777\nsave ""'
    )
    machine.sh(f"""echo '{settings}' >>/etc/redis/redis.conf
        rm -rf /var/lib/redis/*; systemctl enable --now redis-server
        useradd --system shop; install -d -o shop /srv/shop; mkdir {BACKUPS}""")
    install_unit(machine, "shop", "/usr/bin/python3 /opt/shop.py", "/srv/shop")
    install_agent(machine)


def redis(machine, command):
    return machine.sh(f"REDISCLI_AUTH={DATABASE_PASSWORD} redis-cli -e {command}").strip()


def test_the_packages_redis_is_taken_over_joined_and_recovered(boot):
    first, second, third, last = machines = boot(4)
    parallel(install, machines)
    first.sh("systemctl start shop; umask 077; openssl rand -hex 32 >/etc/backup.key")
    wait(first.sh, f"ss -ltn | grep -q :{PORT}")
    redis(first, "SET session alice")
    settings = f"dir={BACKUPS} key_file=/etc/backup.key interval=5s continuous=true"
    command = init(first, PORT, " ".join(f"--set backup.{it}" for it in settings.split()))

    drop_in(first, "basic-agent", "ExecStartPre=+test -e /run/allowed")
    assert "mask redis-server.service" in first.sh(command, code=1)
    assert is_active(first, "redis-server") and redis(first, "GET session") == "alice"
    redis(first, "SET unsaved 1")
    wait(first.sh, f"touch /run/allowed; ss -ltn | grep -q :{PORT}")
    token = set_up(first, command)

    redis(second, "SET session mallory")
    third.sh(f"REDISCLI_AUTH={DATABASE_PASSWORD} redis-cli CONFIG SET requirepass other")
    assert "WRONGPASS" in third.sh(detect(third, "join", token=token), code=1)
    third.sh("systemctl stop redis-server")
    cluster = [first, second, third]
    for machine in (second, third):
        set_up(machine, detect(machine, "join", token=token))
    second.sh("grep -q mallory /var/lib/redis/basic-agent-saved-*")
    for machine in cluster:
        machine.sh("systemctl start redis", code=1)
        assert "masked" in machine.sh("systemctl start redis-server", code=1)
        assert redis(machine, f"-s {SOCKET} MGET session unsaved").split() == ["alice", "1"]
        machine.sh("pgrep -u redis redis-server")
        assert_no_secret(machine.sh(f"cat {CONFIG}; basic-agent doctor", code=None))
    wait(lambda: "in-sync standbys: n2, n3" in first.sh("basic-agent status || true"))

    # The scratch server and the checker work in the service's sandbox.
    first.sh("basic-agent backup --output /run/backup")
    redis(second, "SET session bob")
    first.sh("basic-agent restore --as-new --delete-newer /run/backup")
    assert redis(first, "GET session") == "alice"
    redis(second, "SET order 7")
    taken = lambda: report(first, "backup list")["last_success"]  # noqa: E731
    for _ in range(2):
        wait(lambda before=taken(): taken() != before)  # noqa: B008
    assert "redis-check-rdb has read" in wait(first.sh, "basic-agent backup drill")
    last.write("/root.key", first.sh(f"basic-agent backup recovery-key --config {CONFIG}"))
    first.sh("systemctl stop basic-agent")
    run("cp", "-a", f"/proc/{first.init()}/root{BACKUPS}", f"/proc/{last.init()}/root/srv/")
    wait_writer([second, third], "shop")
    assert wait(redis, third, "GET order") == "7"
    for machine in cluster:
        machine.destroy()

    redis(last, "SET stale 1")
    own = f"--id {last.name} --advertise {last.address}:9400"
    set_up(last, f"basic-agent init --recover {BACKUPS} --key-file /root.key --service --yes {own}")
    assert "Redis: 3 keys restored" in last.sh("cat /run/said")
    assert sorted(redis(last, "KEYS '*'").split()) == ["order", "session", "unsaved"]
    last.sh("grep -q stale /var/lib/redis.before-recovery-*/dump.rdb")
