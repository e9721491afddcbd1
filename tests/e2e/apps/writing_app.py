"""A service that writes wherever a request says, in one of the ways in which real apps do.

POST /WAY has the file's path as its body. The only argument is the port.
"""

import http.server
import os
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path


def directly(path):
    path.write_text("data")


def renamed(path):
    """As PHP and multer store an upload: it is complete before it gets its place."""
    staging = path.parents[1] / "tmp"
    staging.mkdir(exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=staging, delete=False) as file:
        file.write(b"data")
    os.rename(file.name, path)


def by_child(path):
    subprocess.run(["cp", "/etc/passwd", path], check=True)


def in_background(path):
    """The writer is a fork that exits at once, so nobody can ask whose it was."""
    subprocess.run(["sh", "-c", '(sleep 0.1; echo data >"$0") &', path], check=True)


def linked(path):
    """As a maildir stores a message."""
    staging = path.parents[1] / "tmp"
    staging.mkdir(exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=staging) as file:
        os.link(file.name, path)


def as_database(path):
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute("CREATE TABLE IF NOT EXISTS notes (text)")


WAYS = {
    way.__name__: way for way in (directly, renamed, by_child, in_background, linked, as_database)
}


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self):
        path = Path(os.fsdecode(self.rfile.read(int(self.headers["Content-Length"]))))
        path.parent.mkdir(parents=True, exist_ok=True)
        WAYS[self.path[1:]](path)
        self.do_GET()


if __name__ == "__main__":
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
