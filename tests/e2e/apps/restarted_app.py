"""A server without a database that opens its port late: restarted_app.py PORT DELAY [SERVICE-PORT]

It responds with the version in `release.py` and the variable KEY, and appends both to
`../launches` when it starts. With SERVICE-PORT, a POST fails unless that port accepts.
"""

import os
import runpy
import socket
import sys
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PORT, DELAY, *SERVICE_PORTS = sys.argv[1:]
IDENTITY = f"{runpy.run_path('release.py')['VERSION']} {os.environ.get('KEY')}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(200, IDENTITY)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        try:
            for port in SERVICE_PORTS:
                socket.create_connection(("127.0.0.1", int(port))).close()
        except OSError as error:
            return self.respond(500, f"the service: {error}")
        self.respond(200, IDENTITY)

    def respond(self, status, text):
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

    def log_request(self, *_):
        pass


with open("../launches", "a") as launches:
    print(IDENTITY, file=launches)
time.sleep(float(DELAY))
ThreadingHTTPServer(("127.0.0.1", int(PORT)), Handler).serve_forever()
