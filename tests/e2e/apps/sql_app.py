"""An app that runs the statements of a POST in one transaction: sql_app.py DATABASE-URL PORT

It responds with 409 if a constraint refused them, and with 500 after any other error.
With the header `Pause`, it waits that many seconds before it connects, and again afterwards.
With the header `Upload`, it first saves that file, whose content is its name.
GET /table/NAME succeeds only if that table can be read.
"""

import sys
import time
from contextlib import closing, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

URL, PORT = sys.argv[1:]
parts = urlsplit(URL)
if parts.scheme == "sqlite":
    import sqlite3 as driver

    connect = partial(driver.connect, parts.path, timeout=30, isolation_level="IMMEDIATE")
elif parts.scheme == "postgres":
    import psycopg as driver

    connect = partial(driver.connect, URL)
else:
    import pymysql as driver

    login = {"host": parts.hostname, "port": parts.port, "user": parts.username}
    connect = partial(driver.connect, **login, database=parts.path[1:], ssl_disabled=True)


def transact(statements, pause):
    try:
        time.sleep(pause)
        with closing(connect()) as connection:
            time.sleep(pause)
            cursor = connection.cursor()
            for statement in statements:
                cursor.execute(statement)
            connection.commit()
    except driver.Error as error:
        return 409 if isinstance(error, driver.IntegrityError) else 500, repr(error)
    return 200, "committed"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        table = self.path.partition("/table/")[2]
        self.respond(*(transact([f"SELECT 1 FROM {table}"], 0) if table else (200, "up")))

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        # A proxy that dies in mid-request must not get half a transaction committed.
        if len(body) == int(self.headers["Content-Length"]):
            if upload := self.headers.get("Upload"):
                Path(upload).write_text(Path(upload).name)
            pause = float(self.headers.get("Pause", 0))
            self.respond(*transact(body.decode().split(";"), pause))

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
