"""An app that behaves as its release says: released_app.py DATABASE-URL PORT [migrate]

The release is `release.py` in the working directory. A POST stores its body, and a GET returns the
version and the variable KEY. The version's name says what is wrong with it.
"""

import os
import runpy
import sys
import time
from contextlib import closing, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

URL, PORT, *COMMAND = sys.argv[1:]
VERSION, KEY = runpy.run_path("release.py")["VERSION"], os.environ.get("KEY")
if URL.startswith("sqlite"):
    import sqlite3

    connect = partial(sqlite3.connect, urlsplit(URL).path, timeout=30)
elif URL.startswith("mysql"):
    import pymysql

    parts = urlsplit(URL)
    login = {"user": parts.username, "password": parts.password or "", "database": parts.path[1:]}
    connect = partial(pymysql.connect, host=parts.hostname, port=parts.port or 3306, **login)
else:
    import psycopg

    connect = partial(psycopg.connect, URL)


def execute(statement):
    with closing(connect()) as connection:
        connection.cursor().execute(statement)
        connection.commit()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        fails = KEY == "typo" or VERSION == "errors" and self.path != "/health"
        self.respond(500 if fails else 200)

    def do_POST(self):
        name = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if VERSION == "errors" or KEY == "read-only":
            return self.respond(500)
        execute(f"INSERT INTO orders (name) VALUES ('{name}')")
        self.respond(200)

    def respond(self, status):
        text = f"{VERSION} {KEY}".encode()
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)

    def log_request(self, *_):
        pass


if COMMAND and VERSION == "bad-migration":
    print("adding a column", flush=True)
    sys.exit("the column exists already")
elif COMMAND:
    execute(f"INSERT INTO migrations (version) VALUES ('{VERSION}')")
elif VERSION == "exits" or KEY == "wrong":
    sys.exit("cannot start")
else:
    time.sleep(3600 if VERSION == "hangs" else 5 if KEY == "slow" else 0)
    ThreadingHTTPServer(("127.0.0.1", int(PORT)), Handler).serve_forever()
