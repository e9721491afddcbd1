"""`setup` on a server with stores that the agent cannot replicate. Run by `scripts/soak mirror`."""

import time

from harness.steps.systemd import drop_in, set_up, wait_writer
from harness.support import wait
from mirror.servers import findings, get, install_shop, setup, wait_settled

PORT = 7400
# A key-value service. Each line that it gets is a key to add, and it responds with all keys.
PAIRS = f"""import socketserver
data = open("/var/lib/pairs/pairs.dat", "a+")
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            data.write(line.decode().strip())
            data.seek(0)
            self.wfile.write(data.read().encode() + b"\\n")
socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(("127.0.0.1", {PORT}), Handler).serve_forever()
"""
# The app has SQLite, and needs each store for one path.
FRONT = """import http.server, os, socket, sqlite3, subprocess, urllib.parse
db = sqlite3.connect("/var/lib/front/front.db", check_same_thread=False)
db.execute("create table if not exists visits (id)")
def pairs(key):
    url = urllib.parse.urlparse(os.environ["PAIRS_URL"])
    with socket.create_connection((url.hostname, url.port)) as connection:
        connection.sendall(key.encode() + b"\\n")
        return connection.makefile("rb").readline() or 1 / 0
def scores(key):
    sql = f"update marks set keys = keys || '{key}' returning keys"
    return subprocess.check_output(["psql", "-XqAt", os.environ["SCORES_URL"], "-c", sql])
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        store, _, key = self.path[1:].partition("/")
        try:
            status, body = 200, {"pairs": pairs, "scores": scores}.get(store, str.encode)(key)
        except Exception:
            status, body = 500, b""
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
http.server.ThreadingHTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
"""
UNIT = """[Service]
User={name}
StateDirectory={name}
Environment={variables}
ExecStart=/usr/bin/python3 {program}
[Install]
WantedBy=multi-user.target
"""
SCORES = "postgres://scores:pw@127.0.0.1:5432/scores"
CONTROL = """Package: pairs
Version: 1.0
Section: database
Architecture: all
Maintainer: test
Description: test
"""
SQLITE = "sqlite:/var/lib/front/front.db"
# One of the app's programs. With arguments, it runs Python with those.
IDLE = """#!/usr/bin/python3
import signal, subprocess, sys
subprocess.call([sys.executable, *sys.argv[1:]]) if sys.argv[1:] else signal.pause()
"""
COPY = f"systemd-run --unit copy python3 -m http.server --bind 127.0.0.1 {PORT}"


def install(host):
    """No source has the package of the key-value service, so no other host could install it."""
    program = "/usr/lib/pairs/pairs.py"
    host.write("/run/package/DEBIAN/control", CONTROL)
    host.write(f"/run/package{program}", PAIRS)
    unit = UNIT.format(name="pairs", variables="", program=program)
    host.write("/run/package/usr/lib/systemd/system/pairs.service", unit)
    variables = f"PAIRS_URL=pairs://127.0.0.1:{PORT} SCORES_URL={SCORES}"
    host.write("/srv/front/front.py", FRONT)
    unit = UNIT.format(name="front", variables=variables, program="/srv/front/front.py")
    host.write("/etc/systemd/system/front.service", unit)
    host.sh(f"""dpkg-deb --build /run/package; dpkg --install /run/package.deb
        useradd -r pairs; useradd -r front; pg_createcluster 17 main -- --no-sync
        systemctl daemon-reload; systemctl enable --now postgresql postgresql@17-main pairs front
        runuser -u postgres -- psql -c "create role scores login password 'pw'" \\
            -c 'create database scores owner scores'
        psql {SCORES} -c "create table marks as select '' as keys" """)
    wait(add, host, "")


def add(host, key):
    return [get(host, f":8080/{store}/{key}").strip() for store in ("pairs", "scores")]


def start_copy(host):
    host.sh(COPY)
    wait(get, host, f":{PORT}/")


def status(host):
    return host.sh("basic-agent status || true")


def test_a_redis_server_that_the_set_up_does_not_see_in_use_is_replicated(hosts):
    first, second = cluster = hosts(2)
    install_shop(first)
    first.sh("systemctl enable --now redis-server; redis-cli set cart lamp")
    token = set_up(first, setup(first, "--app http://127.0.0.1:8080 --database none"))
    set_up(second, setup(second, token=token))
    wait_settled(cluster, "redis-redundancy")
    first.sh(f"basic-agent handover {second.name}")
    assert wait(second.sh, "redis-cli get cart | grep lamp") == "lamp\n"


def test_a_store_stays_on_its_host_and_is_never_split(hosts):
    first, second, third = cluster = hosts(3)
    install(first)
    assert add(first, "a") == ["a"] * 2
    pid = first.sh("systemctl show --value -p MainPID pairs")
    token = set_up(first, setup(first, f"--app http://127.0.0.1:8080 --id {first.name}"))
    said = first.sh("cat /run/said")
    assert f"pairs at 127.0.0.1:{PORT} stays on this host" in said
    assert "postgres at 127.0.0.1:5432 stays on this host" in said

    start_copy(second)
    assert "would split the data" in second.sh(f"! {setup(second, token=token)} 2>&1")
    second.sh("systemctl stop copy")
    for host in second, third:
        set_up(host, setup(host, f"--id {host.name}", token))
        assert "pairs.service" not in host.sh("cat /run/said")
        host.sh("test ! -e /usr/lib/pairs; test ! -e /var/lib/pairs; ! pgrep -x postgres")
    wait_settled(cluster)
    assert second.sh(f"ss -Hltn 'sport = :{PORT}'").split()[3::5] == [f"127.0.0.1:{PORT}"]
    print(status(second))
    loss = f"only {first.name} has the store pairs, and it is in no backup"
    assert loss in status(second)
    assert f"It responds at 127.0.0.1:{PORT} on every node" in status(second)

    assert loss in first.sh("basic-agent handover --test 2>&1")
    first.sh(f"basic-agent handover {second.name}")
    assert wait_writer(cluster, "front") is second
    wait(add, second, "")
    assert add(second, "b") == ["ab"] * 2
    assert first.sh("cat /var/lib/pairs/pairs.dat") == "ab"
    assert first.sh("systemctl show --value -p MainPID pairs") == pid
    assert "Nothing was changed" in second.sh("! basic-agent uninstall --yes 2>&1")
    assert loss in first.sh("! basic-agent uninstall 2>&1 </dev/null")
    assert loss in second.sh(f"! basic-agent remove {first.name} 2>&1 </dev/null")

    first.sh("systemctl stop pairs")
    wait(lambda: "the store pairs" in findings(second, "store-unreachable"))
    assert f"It does not respond at 127.0.0.1:{PORT} on {first.name}, " in status(second)
    first.sh("systemctl start pairs")

    # A copy takes the port while the agent is stopped.
    third.sh("systemctl stop basic-agent")
    start_copy(third)
    third.sh("systemctl start basic-agent")
    wait(lambda: "second copy of the store pairs" in findings(third, "port-taken"))
    assert "second copy of the store pairs" in status(second)
    third.sh("systemctl stop copy")
    wait_settled(cluster)

    idle = f"""import socket; connection = socket.create_connection(("127.0.0.1", {PORT}))
connection.sendall(b"\\n"); connection.recv(9); open("/run/connected", "w"); connection.recv(9)"""
    second.write("/run/idle.py", idle)
    second.sh("systemd-run --unit idle python3 /run/idle.py")
    wait(second.sh, "test -e /run/connected")
    first.destroy()
    began = time.monotonic()
    wait(second.sh, "systemctl is-failed idle")
    print(f"an open connection was reset {time.monotonic() - began:.1f} s after the power cut")
    curl = "curl -s -o /dev/null -w '%{http_code} %{time_total}' http://127.0.0.1:8080/pairs/c"
    code, seconds = second.sh(curl).split()
    print(f"a request that needs the store has failed after {seconds} s")
    assert code == "500" and float(seconds) < 1
    assert get(second, ":8080/other/page") == "page"

    first.boot()
    wait_settled(cluster)
    writer = wait_writer(cluster, "front")
    wait(add, writer, "")
    assert add(writer, "d") == ["abd"] * 2


def test_the_plan_leaves_no_store_to_be_split(hosts):
    """None of these servers can be taken over, and none is a service that the app calls."""
    [host] = hosts(1)
    redis = "/bin/sh -c 'redis-server --port 6390 & wait'"
    listener = "-m http.server --bind 127.0.0.1"
    addresses = "REDIS_URL=redis://127.0.0.1:6390 REPORTS_URL=postgres://me@127.0.0.1:5544/reports"
    units = {
        "queue": ("queue", "", redis),
        # These stand for the program that publishes a container's port, and for its server.
        "engine": ("root", "", f"/usr/local/bin/docker-proxy {listener} 5544"),
        "contained": ("root", "", "unshare --pid --fork /usr/local/bin/postgres infinity"),
        "meilisearch": ("front", "", f"/usr/bin/python3 /srv/front/idle.py {listener} 7700"),
        "indexer": ("front", "SEARCH_URL=http://127.0.0.1:7700", "/srv/front/idle.py"),
        "front": ("front", addresses, "/usr/bin/python3 /srv/front/front.py"),
    }
    host.write("/srv/front/front.py", FRONT)
    host.write("/srv/front/idle.py", IDLE)
    host.sh("""useradd -r front; useradd -r queue; chmod +x /srv/front/idle.py
        install /usr/bin/python3 /usr/local/bin/docker-proxy
        install /usr/bin/sleep /usr/local/bin/postgres""")

    def start(name, user, variables, command):
        unit = UNIT.format(name=user, variables=variables, program="")
        unit = unit.replace("/usr/bin/python3 \n", f"{command}\n")
        host.write(f"/etc/systemd/system/{name}.service", unit)
        host.sh(f"systemctl daemon-reload; systemctl enable {name}; systemctl restart {name}")

    def plan(flags=""):
        wait(get, host, ":8080/")
        command = setup(host, f"--app http://127.0.0.1:8080 --database {SQLITE} {flags}")
        return host.sh(f"! {command.replace('--yes', '')} 2>&1 </dev/null")

    for name, unit in units.items():
        start(name, *unit)
    for port in 5544, 7700:
        wait(get, host, f":{port}/")
    said = plan()
    print(said)
    for name, port in ("redis-server", 6390), ("postgres", 5544), ("meilisearch", 7700):
        assert f"{name} at 127.0.0.1:{port} stays on this host" in said
    assert "indexer: indexer.service" in said and "meilisearch: meilisearch.service" not in said
    assert "6390 stays" not in plan("--set redis.url=none")

    # A port without a server behind it may be a pooler's. Only a service uses the usual Redis.
    host.sh("systemctl kill --signal=KILL contained; systemctl start redis-server")
    start("front", "front", addresses.split()[1], units["front"][2])
    start("indexer", "front", "", f"/srv/front/idle.py {listener} 7701")
    drop_in(host, "indexer", "Environment=CACHE=redis://localhost/0")
    host.sh("systemctl restart indexer")
    wait(get, host, ":7701/")
    said = plan()
    assert "5544 stays" not in said and "127.0.0.1:6379, in /var/lib/redis" in said, said
    host.sh("systemctl stop indexer redis-server")

    socket = "/var/lib/queue/redis.sock"
    start("queue", "queue", "", f"redis-server --port 0 --unixsocket {socket} --unixsocketperm 777")
    wait(host.sh, f"test -S {socket}")
    connect = f"import socket; kept = socket.socket(socket.AF_UNIX); kept.connect({socket!r})\n"
    host.write("/srv/front/front.py", connect + FRONT)
    host.sh("systemctl restart front")
    assert "its data would be split among the hosts" in plan()
    assert "would be split" not in plan(f"--set app.dismiss={socket}")
