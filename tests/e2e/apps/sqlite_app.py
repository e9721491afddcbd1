"""An app that keeps a pool of SQLite connections open: sqlite_app.py PATH PORT [SYNCHRONOUS]

A POST to / runs its statements in one transaction, and a POST to /each runs them one by one. The
response is 409 if a constraint refused them, and 500 after any other error.
With the header `Upload`, it first saves that file, whose content is its name.
"""

import sqlite3
import sys
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import SimpleQueue

PATH, PORT, SYNCHRONOUS, *_ = *sys.argv[1:], "NORMAL"
pool = SimpleQueue()
for _ in range(4):
    opened = sqlite3.connect(PATH, timeout=30, isolation_level=None, check_same_thread=False)
    opened.execute(f"PRAGMA synchronous = {SYNCHRONOUS}")
    pool.put(opened)


def execute(statements):
    connection = pool.get()
    try:
        return 200, repr([connection.execute(each).fetchall() for each in statements][-1])
    except sqlite3.Error as error:
        connection.rollback()
        return 409 if isinstance(error, sqlite3.IntegrityError) else 500, repr(error)
    finally:
        pool.put(connection)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(200, "up")

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if len(body) == int(self.headers["Content-Length"]):
            if upload := self.headers.get("Upload"):
                Path(upload).write_text(Path(upload).name)
            statements = body.decode().split(";")
            if self.path == "/":
                statements = ["BEGIN IMMEDIATE", *statements, "COMMIT"]
            self.respond(*execute(statements))

    def respond(self, status, text):
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(text.encode())))
            self.end_headers()
            self.wfile.write(text.encode())

    def log_request(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 128


Server(("127.0.0.1", int(PORT)), Handler).serve_forever()
