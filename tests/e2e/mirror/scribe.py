"""An app that writes wherever a request tells it to, and the requests for it."""

import json

from harness.steps.systemd import report, set_up
from harness.support import parallel, wait
from mirror.servers import STORAGE, setup

APP = """import http.server, os, pathlib, shutil, sqlite3, time
kept_open = []
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self, text="well"):
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())
    def do_PUT(self):
        path = pathlib.Path(self.path)
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        path.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix == ".db":
            database = sqlite3.connect(path, timeout=20, isolation_level=None)
            database.execute("create table if not exists notes (text)")
            database.execute("insert into notes values (?)", [text])
            database.close()
        elif path.suffix == ".jsonl":
            kept_open.append(path.open("a"))
            print(text, end="", file=kept_open[-1], flush=True)
        elif path.suffix == ".eml":
            draft = pathlib.Path("/var/tmp", path.name)
            draft.write_text(text)
            os.link(draft, path)
            draft.unlink()
        else:
            path.with_suffix(".part").write_text(text)
            os.replace(path.with_suffix(".part"), path)
        self.do_GET("stored")
    def do_DELETE(self):
        (shutil.rmtree if os.path.isdir(self.path) else os.unlink)(self.path)
        if self.path.endswith("/"):
            os.mkdir(self.path)
        self.do_GET("deleted")
    def do_MOVE(self):
        os.rename(self.path, self.headers["Destination"])
        self.do_GET("moved")
    def do_WAIT(self):
        pathlib.Path("/var/tmp/waiting").touch()
        while not os.path.exists(self.path):
            time.sleep(0.05)
        self.do_GET("arrived")
    def do_LINK(self):
        os.symlink(self.headers["Destination"], self.path)
        self.do_GET("linked")
http.server.ThreadingHTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
"""
UNIT = """[Service]
User=shop
WorkingDirectory=/srv/shop
ExecStart=/usr/bin/python3 /srv/shop/shop.py
[Install]
WantedBy=multi-user.target
"""
WORKER = """[Service]
User=shop
ExecStart=/usr/bin/sleep infinity
[Install]
WantedBy=multi-user.target
"""
# Each directory below /data gets one kind of change as its first.
OLD_FILES = """mkdir -p /data; cd /data
    places="purged/album moved/from renamed single linked /srv/shop/exports"
    install -d -o shop purged moved $places /srv/shop/plugins /srv/shop/plugins/old
    for place in $places /srv/shop/plugins/old; do cp /etc/passwd $place/old; done
    cp /etc/passwd /srv/shop/plugins/old/main.py
    cp /etc/passwd /srv/shop/install.flag"""
HAS_OLD_FILES = "cat /data/linked/old /srv/shop/plugins/old/main.py /srv/shop/install.flag"
READ_NOTES = """import json, sqlite3, sys
database = sqlite3.connect(sys.argv[1])
assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
print(json.dumps([text for (text,) in database.execute("select text from notes")]))
"""


def install(host):
    host.write("/srv/shop/shop.py", APP)
    host.write("/etc/systemd/system/shop.service", UNIT)
    host.sh("useradd -r shop; systemctl enable --now shop")
    wait(host.sh, "curl -fsS http://127.0.0.1:8080/")


def cluster(hosts, flags="--database none"):
    first, *others = hosts
    flags += f" --app http://127.0.0.1:8080 --set 'app.dismiss=[\"{STORAGE}\"]'"
    token = set_up(first, setup(first, flags))
    parallel(lambda host: set_up(host, setup(host, token=token)), others)


def store(host, path, text):
    """Returns whether the response says that another node has it."""
    said = host.sh(f"curl -fsSi --max-time 60 -X PUT -d {text} http://127.0.0.1:9402{path}")
    return "pending" not in said


def change(host, method, path, other=""):
    """Deletes `path`, moves it to `other`, or links it to that. Returns what `store` does."""
    request = f"-X {method} -H 'Destination: {other}' http://127.0.0.1:9402{path}"
    return "pending" not in host.sh(f"curl -fsSi --max-time 60 {request}")


def rearrange(host):
    """Changes `OLD_FILES` without writing any."""
    change(host, "DELETE", "/data/purged/album/")
    change(host, "MOVE", "/data/moved/from", "/data/moved/to")
    change(host, "MOVE", "/data/renamed/old", "/data/renamed/new")
    change(host, "LINK", "/data/linked/new", "old")
    change(host, "DELETE", "/srv/shop/install.flag")
    change(host, "DELETE", "/srv/shop/exports")
    change(host, "DELETE", "/data/single/old")


def assert_rearranged(host):
    found = host.sh("cd /data; find purged moved renamed single linked ! -type d").split()
    assert sorted(found) == ["linked/new", "linked/old", "moved/to/old", "renamed/new"], found
    host.sh("test ! -e /srv/shop/install.flag; test ! -e /srv/shop/exports/old")


def adopted(host):
    """The paths that the host replicates."""
    nodes = report(host, "directories status")["nodes"]
    # A recovered host is alone, and its node has another name.
    [own] = [it for it in nodes if it["node"] == host.name or len(nodes) == 1]
    return {directory["path"] for directory in own["directories"]}


def notes(host, path):
    host.write("/run/read_notes.py", READ_NOTES)
    return json.loads(host.sh(f"runuser -u shop -- python3 /run/read_notes.py {path}"))


def wait_sqlite_standbys(host, count):
    """Waits until the SQLite files beside a database server have that many in-sync standbys."""
    command = "database --name sqlite.files status"
    wait(lambda: len(report(host, command)["failover"]["standbys"]) == count)


def create_database(host, path, standbys):
    """Stores two notes. A closed SQLite file is replicated as a plain file until it is written."""
    directory = path.rpartition("/")[0]
    host.sh(f"install -d -o shop {directory}")
    store(host, path, "first")
    wait(lambda: directory in adopted(host))
    store(host, path, "second")
    wait_sqlite_standbys(host, standbys)
