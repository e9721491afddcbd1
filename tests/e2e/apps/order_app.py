"""The program of the shop that `order_shop.py` installs. It knows nothing of the agent.

    shop.py web      POST /orders/ID stores a file, a row and a Redis key, and then queues a task
    shop.py work     takes the tasks, each at least once
    shop.py timer    a periodic run of 2 s; `cron` is the same, but takes 5 s
    shop.py migrate

With LEDGER_URL, each order also gets an entry in that second database server.

Every process sends the test a heartbeat twice a second. That goes by UDP to an address outside the
cluster, so that no fault of the cluster can hide a process.
"""

import json
import os
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, urlsplit

ROLE = sys.argv[1]
STARTED = time.time()
HOST = socket.gethostname()
DATABASE = urlsplit(os.environ["DATABASE_URL"])
LEDGER = urlsplit(os.environ["LEDGER_URL"]) if "LEDGER_URL" in os.environ else None
UPLOADS = Path(os.environ["UPLOADS"])
OBSERVER = ("10.0.0.254", 7000)
# The update script replaces one file after the other, so they differ in a half-installed release.
RELEASE = [Path(f"/srv/shop/{part}.py").read_text().split('"')[1] for part in ("models", "views")]
TABLES = [
    "orders (id VARCHAR(40) PRIMARY KEY, host VARCHAR(9))",
    "done (id VARCHAR(40), had_file INT)",
    "runs (job VARCHAR(9), host VARCHAR(9), started VARCHAR(30))",
    "migrations (name VARCHAR(40))",
]
# The name of the host whose database runs a statement.
SERVER = {"postgres": "host_name()", "mysql": "@@hostname", "sqlite": f"'{HOST}'"}
pools: dict[SplitResult, list[Any]] = {url: [] for url in (DATABASE, LEDGER) if url}


def send_heartbeat(role: str = ROLE) -> None:
    message = {"role": role, "host": HOST, "started": STARTED, "seen": time.time()}
    release = {"release": RELEASE, "secret": os.environ["API_KEY"]}
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as link:
        link.sendto(json.dumps(message | release).encode(), OBSERVER)


def keep_sending_heartbeats() -> None:
    while True:
        time.sleep(0.5)
        send_heartbeat()


def connect(url: SplitResult) -> Any:
    """Only the driver in use is imported, because a process starts for each periodic run."""
    if url.scheme == "sqlite":
        import sqlite3

        return sqlite3.connect(url.path, timeout=10, check_same_thread=False)
    driver = __import__("psycopg2" if url.scheme == "postgres" else "pymysql")
    login = {"user": url.username, "password": url.password, "database": url.path[1:]}
    return driver.connect(host=url.hostname, port=url.port, **login)


def working_connection(url: SplitResult) -> Any:
    with suppress(Exception):
        connection = pools[url].pop()
        connection.cursor().execute("SELECT 1")
        return connection
    return connect(url)


def transaction(*statements: str, url: SplitResult = DATABASE) -> list[Any]:
    """Returns the rows of the last statement."""
    connection = working_connection(url)
    cursor = connection.cursor()
    for statement in statements:
        cursor.execute(statement)
    rows = list(cursor.fetchall()) if cursor.description else []
    connection.commit()
    pools[url].append(connection)
    return rows


def column(query: str, url: SplitResult = DATABASE) -> list[str]:
    return [row[0] for row in transaction(query, url=url)]


def open_redis() -> Any:
    return __import__("redis").Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


def has_file(order: str) -> bool:
    with suppress(FileNotFoundError):
        return (UPLOADS / f"{order}.txt").read_text() == order * 200
    return False


def uploaded() -> set[str]:
    return {name.removesuffix(".txt") for name in os.listdir(UPLOADS)}


def ordered() -> list[str]:
    return column("SELECT id FROM orders WHERE id NOT LIKE '-%'")


def place(order: str, body: bytes) -> dict[str, object]:
    """The position is the number of orders that the transaction saw, including its own."""
    (UPLOADS / f"{order}.txt").write_bytes(body)
    [(position, server)] = transaction(
        f"INSERT INTO orders (id, host) VALUES ('{order}', '{HOST}')",
        f"SELECT COUNT(*), {SERVER[DATABASE.scheme]} FROM orders",
    )
    commits = {"position": position, "server": server}
    if LEDGER:
        [(commits["ledger_position"], commits["ledger_server"])] = transaction(
            f"INSERT INTO entries VALUES ('{order}')",
            f"SELECT COUNT(*), {SERVER[LEDGER.scheme]} FROM entries",
            url=LEDGER,
        )
    cache.set(f"order:{order}", order)
    cache.lpush("tasks", order)
    return commits


def everything() -> dict[str, list[str]]:
    """Reads in the order in which a task moves, so that none is missed on its way."""
    return {
        "queued": cache.lrange("tasks", 0, -1) + cache.lrange("taken", 0, -1),
        "task": column("SELECT id FROM done"),
        "early": column("SELECT id FROM done WHERE had_file = 0"),
        "row": ordered(),
        "key": [key.removeprefix("order:") for key in cache.keys("order:*")],
        "file": list(filter(has_file, uploaded())),
    } | ({"entry": column("SELECT id FROM entries", LEDGER)} if LEDGER else {})


def lose(part: str, order: str) -> None:
    """Lets a test show that its checks can fail. A lost row still counts for the positions."""
    match part:
        case "row":
            transaction(f"UPDATE orders SET id = '-{order}' WHERE id = '{order}'")
        case "task":
            transaction(f"DELETE FROM done WHERE id = '{order}'")
        case "key":
            cache.delete(f"order:{order}")
        case "file":
            (UPLOADS / f"{order}.txt").unlink()


def route(method: str, path: list[str], body: bytes) -> tuple[int, object]:
    match method, path:
        case "POST", ["orders", order]:
            return 201, place(order, body)
        case "GET", ["orders", order]:
            has_row = bool(column(f"SELECT id FROM orders WHERE id = '{order}'"))
            has_key = cache.get(f"order:{order}") == order
            parts = {"row": has_row, "key": has_key, "file": has_file(order)}
            if LEDGER:
                parts["entry"] = bool(column(f"SELECT 1 FROM entries WHERE id = '{order}'", LEDGER))
            return 200, parts
        case "GET", ["dangling"]:
            return 200, sorted(set(ordered()) - uploaded())
        case "GET", ["everything"]:
            return 200, everything()
        case "POST", ["slow", seconds]:
            send_heartbeat("slow")
            time.sleep(float(seconds))
            return 200, HOST
        case "DELETE", [part, order]:
            lose(part, order)
            return 200, "deleted"
        case "GET", [""] | ["health"]:
            return 200, RELEASE[0]
    return 404, "no such page"


class Handler(BaseHTTPRequestHandler):
    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        try:
            status, result = route(self.command, self.path.strip("/").split("/"), body)
        except Exception as error:
            status, result = 500, repr(error)
            print("ERROR", self.command, self.path, result, flush=True)
        text = json.dumps(result).encode()
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)

    do_GET = do_POST = do_DELETE = serve

    def log_message(self, *_: Any) -> None:
        pass


def tasks() -> Iterator[str]:
    """A task stays in `taken` until it is done, so an interrupted one is repeated."""
    while True:
        if order := cache.lindex("taken", 0) or cache.blmove("tasks", "taken", 5, "RIGHT", "LEFT"):
            yield order
            cache.lrem("taken", 1, order)


def work() -> None:
    while True:
        try:
            for order in tasks():
                transaction(f"INSERT INTO done VALUES ('{order}', {int(has_file(order))})")
        except Exception as error:
            print("retrying after", repr(error), flush=True)
            time.sleep(1)


def migrate() -> None:
    """A patch needs no database, so its deployment goes on even on a host that is cut off."""
    if not RELEASE[0].startswith("patch"):
        creations = [f"CREATE TABLE IF NOT EXISTS {table}" for table in TABLES]
        transaction(*creations, f"INSERT INTO migrations VALUES ('{RELEASE[0]}')")
        if LEDGER:
            entries = "entries (id VARCHAR(40) PRIMARY KEY)"
            transaction(f"CREATE TABLE IF NOT EXISTS {entries}", url=LEDGER)


send_heartbeat()
threading.Thread(target=keep_sending_heartbeats, daemon=True).start()
if ROLE == "web":
    if RELEASE[0].startswith("broken"):
        sys.exit("this release cannot start")
    cache = open_redis()
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
elif ROLE == "work":
    cache = open_redis()
    work()
elif ROLE == "migrate":
    migrate()
else:
    transaction(f"INSERT INTO runs VALUES ('{ROLE}', '{HOST}', '{STARTED}')")
    time.sleep(2 if ROLE == "timer" else 5)
    send_heartbeat()
