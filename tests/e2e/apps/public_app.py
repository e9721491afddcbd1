"""A site on SQLite with a WebSocket, a secret, a library, uploads and a second, plain TCP port.

It reads its version from /srv/shop/VERSION, and listens on loopback for HTTP. In the version
"broken" all pages fail, and in "broken-orders" one does to which no other page links.
"""

import base64
import hashlib
import json
import os
import socketserver
import sqlite3
import threading
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import shop_library

VERSION = Path("/srv/shop/VERSION").read_text().strip()
UPLOADS = Path("/srv/uploads")
BOOT_ID = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


def sql(text, *values):
    with closing(sqlite3.connect("/var/lib/shop/shop.db", timeout=10)) as link, link:
        return [row[0] for row in link.execute(text, values)]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def respond(self, status, document):
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self.path = self.path.partition("?")[0]
        if self.path != "/health" and VERSION in ("broken", f"broken-{self.path[1:]}"):
            return self.respond(500, "a bug")
        if self.path == "/host":
            return self.respond(200, BOOT_ID)
        if self.path == "/uploads":
            return self.respond(200, {file.name: file.stat().st_size for file in UPLOADS.iterdir()})
        if self.path.startswith("/events/"):
            return self.send_events(float(self.path.removeprefix("/events/")))
        if self.path == "/socket":
            return self.echo()
        if self.path == "/headers":
            headers = {name.lower(): value for name, value in self.headers.items()}
            return self.respond(200, headers)
        if self.path == "/orders":
            return self.respond(200, sql("SELECT name FROM orders"))
        try:
            Path("/etc/shop/secret").read_text()
        except OSError as error:
            return self.respond(200 if self.path == "/health" else 500, str(error))
        sql("SELECT count(*) FROM orders")
        return self.respond(200, {"shop": shop_library.NAME, "version": VERSION})

    def do_PUT(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        (UPLOADS / Path(self.path).name).write_bytes(body)
        self.respond(201, "stored")

    def do_POST(self):
        if self.path == "/socket":
            return self.echo()
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        sql("INSERT INTO orders VALUES (?)", self.path.removeprefix("/orders/"))
        self.respond(201, "stored")

    def send_events(self, silent_seconds):
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(b"data: first\n\n")
        time.sleep(silent_seconds)
        self.wfile.write(b"data: last\n\n")

    def echo(self):
        digest = hashlib.sha1((self.headers["Sec-WebSocket-Key"] + WEBSOCKET_GUID).encode())
        self.send_response(101)
        self.send_header("Upgrade", self.headers["Upgrade"])
        self.send_header("Connection", "Upgrade")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest.digest()).decode())
        self.end_headers()
        self.close_connection = True
        while data := self.rfile.read1(4096):
            self.wfile.write(data)


class Greeter(socketserver.StreamRequestHandler):
    """Speaks first, as an SSH server does, and names its machine and the client's address."""

    def handle(self):
        self.wfile.write(f"{BOOT_ID}\n{self.client_address[0]}\n".encode())


sql("PRAGMA journal_mode = wal")
sql("CREATE TABLE IF NOT EXISTS orders (name TEXT PRIMARY KEY)")
socketserver.ThreadingTCPServer.allow_reuse_address = True
greeter = socketserver.ThreadingTCPServer(("", int(os.environ["GREETER_PORT"])), Greeter)
threading.Thread(target=greeter.serve_forever, daemon=True).start()
ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer((os.environ.get("LISTEN_ADDRESS", "127.0.0.1"), 8080), Handler).serve_forever()
