"""An app that stores each entry as a row and as a file: ledger_app.py DATABASE-URL PORT

POST /N adds an entry, POST /drop destroys all, and GET /entries lists the rows and the files.
"""

import json
import sys
from contextlib import closing, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

URL, PORT = sys.argv[1:]
UPLOADS, parts = Path("uploads"), urlsplit(URL)
if parts.scheme == "sqlite":
    import sqlite3 as driver

    connect = partial(driver.connect, parts.path, timeout=30)
elif parts.scheme == "postgres":
    import psycopg as driver

    connect = partial(driver.connect, URL)
else:
    import pymysql as driver

    login = {"host": parts.hostname, "user": parts.username, "password": parts.password}
    connect = partial(driver.connect, **login, database=parts.path[1:], ssl_disabled=True)


def execute(statement):
    with closing(connect()) as connection:
        cursor = connection.cursor()
        cursor.execute(statement)
        rows = cursor.fetchall() if cursor.description else []
        connection.commit()
        return [number for (number,) in rows]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path != "/entries":
            return self.respond("up")
        files = [int(path.name) for path in UPLOADS.iterdir() if path.read_text() == path.name]
        self.respond({"rows": execute("SELECT n FROM ledger"), "files": files})

    def do_POST(self):
        if self.path == "/drop":
            execute("DROP TABLE ledger")
            next(UPLOADS.iterdir()).unlink()
        else:
            number = int(self.path[1:])
            execute(f"INSERT INTO ledger VALUES ({number})")
            (UPLOADS / str(number)).write_text(str(number))
        self.respond("done")

    def respond(self, value):
        body = json.dumps(value).encode()
        with suppress(ConnectionError):
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_request(self, *_):
        pass


# Like a migration, which would make an empty database look like the app's.
execute("CREATE TABLE IF NOT EXISTS ledger (n INT PRIMARY KEY)")
ThreadingHTTPServer(("127.0.0.1", int(PORT)), Handler).serve_forever()
