"""A server that runs file and SQLite operations in a directory: `storage_app.py PORT DIRECTORY`.

The body of a POST is an operation's name and arguments in JSON. A test gets the expected result by
calling `apply` on a plain directory.
"""

import hashlib
import json
import os
import random
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Operations:
    def __init__(self, root):
        self.root = root

    def write(self, name, mode, seed, size, offset=0):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        with (self.root / name).open(mode) as file:
            file.seek(offset)
            file.write(random.Random(seed).randbytes(size))

    def replace(self, name, seed, size):
        self.write(f"{name}.part", "wb", seed, size)
        self.rename(f"{name}.part", name)

    def truncate(self, name, size):
        with (self.root / name).open("r+b") as file:
            file.truncate(size)

    def chmod(self, name, mode):
        (self.root / name).chmod(mode)

    def rename(self, name, target):
        (self.root / name).rename(self.root / target)

    def copy(self, name, target):
        shutil.copyfile(self.root / name, self.root / target)

    def delete(self, name):
        path = self.root / name
        shutil.rmtree(path) if path.is_dir() else path.unlink()

    def shell(self, script):
        subprocess.run(["sh", "-ec", script], cwd=self.root, check=True)

    def sql(self, name, *statements):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        with closing(sqlite3.connect(self.root / name, timeout=30, isolation_level=None)) as link:
            rows = [link.execute(statement).fetchall() for statement in statements][-1]
            return [] if statements[-1].startswith("PRAGMA") else rows

    def state(self, name):
        """Everything at and below a path. The agent keeps a database open, and so its log too."""
        path = self.root / name
        if path.is_symlink():
            return os.readlink(path)
        if path.is_dir():
            names = sorted(os.listdir(path))
            names = [each for each in names if not each.endswith(("-wal", "-shm", "-journal"))]
            names = [each for each in names if ".saved-" not in each and each[0] != "."]
            return {each: self.state(f"{name}/{each}") for each in names}
        if path.suffix == ".db" and path.exists():
            tables = self.sql(name, "SELECT name FROM sqlite_master WHERE type = 'table'")
            rows = [sorted(map(repr, self.sql(name, f"SELECT * FROM {t}"))) for (t,) in tables]
            check = self.sql(name, "SELECT * FROM pragma_integrity_check")
            return [check, list(map(len, rows)), hashlib.sha256(repr(rows).encode()).hexdigest()]
        content = path.read_bytes()
        return [path.stat().st_mode, len(content), hashlib.sha256(content).hexdigest()]


def apply(root, name, *arguments):
    """Returns the result or the kind of error, as it is after JSON."""
    try:
        result = getattr(Operations(root), name)(*arguments)
    except sqlite3.Error as error:
        result = repr(error)
    except OSError as error:
        result = type(error).__name__
    return json.loads(json.dumps(result))


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def do_GET(self):
        self.reply(b"")

    def do_POST(self):
        operation = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        root = Path(sys.argv[2])
        if self.path != "/late":
            self.reply(json.dumps(apply(root, *operation)).encode())
            return
        # As a page does that is streamed while it is made.
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        body = json.dumps(apply(root, *operation)).encode()
        self.wfile.write(b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body))

    def reply(self, body):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
