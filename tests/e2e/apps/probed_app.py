"""A server with four workers and sessions: `probed_app.py PORT`. It works in the current directory.

Files there switch its faults on: `check-fails` and `check-hangs` affect only `/health`, `broken`
fails every request, `maintenance` does so with `Retry-After`, `installer` redirects every request,
and `moved` only the front page. `target-fails` fails the page that they redirect to. `start-hangs`
keeps the port closed. Each new session adds a line to `sessions`.
"""

import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

WORKERS = threading.Semaphore(4)
TARGET = "/install?step=1"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        with WORKERS:
            self.send_response(self.status())
            if "Cookie" not in self.headers:
                with Path("sessions").open("a") as sessions:
                    print(self.path, file=sessions)
                self.send_header("Set-Cookie", "session=1; Path=/")
            if Path("maintenance").exists():
                self.send_header("Retry-After", "60")
            self.send_header("Location", TARGET)
            self.send_header("Content-Length", "0")
            self.end_headers()

    def status(self):
        is_check = self.path == "/health"
        while is_check and Path("check-hangs").exists():
            time.sleep(0.05)
        if Path("installer").exists() or self.path == "/" and Path("moved").exists():
            return 302
        if Path("maintenance").exists() or self.path == TARGET and Path("target-fails").exists():
            return 503
        return 503 if Path("broken").exists() or is_check and Path("check-fails").exists() else 200


while Path("start-hangs").exists():
    time.sleep(0.05)
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
