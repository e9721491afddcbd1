"""An app whose page counts its views in SQLite, also for a GET: counter_app.py PATH PORT

/page adds one to the count, and every path responds with it.
"""

import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PATH, PORT = sys.argv[1:]
database = sqlite3.connect(PATH, timeout=30, isolation_level=None)
database.executescript("""
    CREATE TABLE IF NOT EXISTS pages (name TEXT PRIMARY KEY, views INTEGER);
    INSERT OR IGNORE INTO pages VALUES ('page', 0)""")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with closing(sqlite3.connect(PATH, timeout=30, isolation_level=None)) as connection:
            if self.path == "/page":
                connection.execute("UPDATE pages SET views = views + 1")
            [(views,)] = connection.execute("SELECT views FROM pages")
        self.send_response(200)
        self.send_header("Content-Length", str(len(str(views))))
        self.end_headers()
        self.wfile.write(str(views).encode())

    do_POST = do_GET

    def log_request(self, *_):
        pass


ThreadingHTTPServer(("127.0.0.1", int(PORT)), Handler).serve_forever()
