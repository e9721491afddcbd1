"""A server with one worker: `slow_app.py PORT`. It works in the current directory.

For its first seconds it responds with 502, as a web server does whose upstream is not up yet.
`/delay/SECONDS` keeps the worker busy, and the file `broken` makes every request fail.
"""

import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

READY = time.monotonic() + 1.5


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status = 200
        if time.monotonic() < READY:
            status = 502
        elif Path("broken").exists():
            print("no such table", flush=True)
            status = 500
        elif self.path.startswith("/delay/"):
            time.sleep(float(self.path.removeprefix("/delay/")))
        text = str(len(body)).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    do_POST = do_GET


class Server(HTTPServer):
    request_queue_size = 128


Server(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
