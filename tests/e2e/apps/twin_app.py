"""The program of the site that `twin_site.py` installs. It knows nothing of the agent.

Each kind of request uses one store, so a test can tell which store fails. A response depends only
on its request, so two installations can be compared. As in PHP-FPM or Gunicorn, the number of
workers is fixed, and the health check waits when all are busy.
"""

import json
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from zlib import crc32

import redis

DATABASE = urlsplit(os.environ["DATABASE_URL"])
UPLOADS = Path(os.environ["UPLOADS"])
SETTINGS = Path("/srv/shop/settings.ini")
RELEASE = Path("/srv/shop/release.py").read_text().strip("# \n")
# The test creates files here to change the app's behaviour.
FLAGS = Path("/mnt/flags")
WORKERS = 8
# A page needs several packets.
CATALOGUE = "<li>An article</li>" * 300

cache = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)
worker = threading.local()


def connection() -> Any:
    with suppress(Exception):
        worker.connection.cursor().execute("SELECT 1")
        return worker.connection
    driver = __import__("psycopg2" if DATABASE.scheme == "postgres" else "pymysql")
    login = {"user": DATABASE.username, "password": DATABASE.password, "database": "shop"}
    worker.connection = driver.connect(host=DATABASE.hostname, port=DATABASE.port, **login)
    return worker.connection


def execute(statement: str) -> list[Any]:
    """Returns the first column."""
    link = connection()
    cursor = link.cursor()
    cursor.execute(statement)
    values = [row[0] for row in cursor.fetchall()] if cursor.description else []
    link.commit()
    return values


def health() -> tuple[int, str]:
    """Also depends on an outside service that no page needs."""
    execute("SELECT 1")
    if (FLAGS / "outside-service-slow").exists():
        time.sleep(1.5)
    if (FLAGS / "outside-service-down").exists():
        return 503, "the outside service is down"
    return 200, "healthy"


def stored() -> dict[str, object]:
    return {
        "order": execute("SELECT id FROM orders"),
        "cart": list(map(int, cache.smembers("carts"))),
        "upload": {path.stem: crc32(path.read_bytes()) for path in UPLOADS.glob("*.jpg")},
    }


def route(method: str, path: list[str], body: bytes) -> tuple[int, str]:
    match method, path:
        case "GET" | "HEAD", ["install"]:
            return 200, "Choose the administrator's password"
        case _ if not SETTINGS.exists():
            return 302, ""
        case "GET" | "HEAD", ["health"]:
            return health()
        case _ if (FLAGS / "pages-fail").exists():
            return 500, "the licence is missing"
        case "GET" | "HEAD", [""] | ["read", _]:
            execute("SELECT MAX(id) FROM orders")
            return 200, CATALOGUE
        case "GET", ["render", milliseconds]:
            execute("SELECT MAX(id) FROM orders")
            end = time.thread_time() + int(milliseconds) / 1000
            while time.thread_time() < end and (FLAGS / "pages-are-costly").exists():
                crc32(bytes(1 << 20))
            return 200, CATALOGUE
        case "GET", ["release"]:
            return 200, RELEASE
        case "GET", ["secret"]:
            return 200, os.environ["API_KEY"]
        case "POST", ["order", number]:
            execute(f"INSERT INTO orders (id) VALUES ({int(number)})")
        case "POST", ["cart", number]:
            cache.pipeline().sadd("carts", number).lpush("tasks", number).execute()
        case "POST", ["upload", number]:
            (UPLOADS / f"{int(number)}.jpg").write_bytes(body)
        case "POST", ["video"]:
            (UPLOADS / "video.mp4").write_bytes(body)
        case "POST", ["stored"]:
            return 200, json.dumps(stored())
        case _:
            return 404, "no such page"
    return 200, f"saved {' '.join(path)}"


class Handler(BaseHTTPRequestHandler):
    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = urlsplit(self.path).path
        try:
            status, text = route(self.command, path.strip("/").split("/"), body)
        except Exception as error:
            status, text = 500, ascii(error)
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Type", "text/html")
            self.send_header("Content-Length", str(len(text)))
            self.send_header("Seen-Client", self.headers.get("X-Real-IP", "unknown"))
            if status == 302:
                self.send_header("Location", "/install")
            if status == 200 and path in ("/", "/health") and (FLAGS / "page-cache").exists():
                self.send_header("X-Accel-Expires", "600")
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(text.encode())

    do_GET = do_HEAD = do_POST = serve

    def log_message(self, *_: Any) -> None:
        pass


class PooledServer(ThreadingHTTPServer):
    request_queue_size = 1024
    pool = ThreadPoolExecutor(WORKERS)

    def process_request(self, request: Any, client: Any) -> None:
        self.pool.submit(self.process_request_thread, request, client)


def work() -> None:
    while True:
        try:
            cache.brpop("tasks", 5)
        except redis.RedisError as error:
            print("retrying after", repr(error), flush=True)
            time.sleep(1)


if sys.argv[1] == "web":
    while (FLAGS / "start-hangs").exists():
        time.sleep(0.1)
    PooledServer(("127.0.0.1", 8080), Handler).serve_forever()
elif (FLAGS / "worker-exits").exists():
    sys.exit("cannot start")
else:
    work()
