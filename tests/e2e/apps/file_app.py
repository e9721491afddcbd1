"""A server that keeps uploads in a directory: `file_app.py PORT DIRECTORY`."""

import sys
import time
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


@cache
def open_log():
    """Each server has a log of its own, which it never closes."""
    return Path(sys.argv[2], f"log-{sys.argv[1]}").open("ab", buffering=0)


class Files(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def log_message(self, *_):
        pass

    def reply(self, status=200, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    @property
    def file(self):
        return Path(sys.argv[2], self.path.lstrip("/"))

    def do_GET(self):
        if self.path == "/health":
            self.reply()
        elif self.path == "/visit":
            # As PHP updates a session: in place, and on a GET.
            count = int(self.file.read_text()) + 1 if self.file.exists() else 1
            self.file.write_text(str(count))
            self.reply(body=str(count).encode())
        elif self.path == "/long-visit":
            # As PHP saves a session after a page that is longer than its output buffer.
            count = int(self.file.read_text()) + 1 if self.file.exists() else 1
            self.send_response(200)
            self.send_header("Transfer-Encoding", "chunked")
            self.end_headers()
            self.wfile.write(b"%x\r\n%d\r\n" % (len(str(count)), count))
            self.wfile.flush()
            time.sleep(0.1)
            self.file.write_text(str(count))
            self.wfile.write(b"0\r\n\r\n")
        elif self.file.exists():
            self.reply(body=self.file.read_bytes())
        else:
            self.reply(404)

    def do_PUT(self):
        self.file.parent.mkdir(parents=True, exist_ok=True)
        draft = self.file.with_suffix(".part")
        draft.write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        draft.rename(self.file)
        self.reply()

    def do_POST(self):
        open_log().write(self.rfile.read(int(self.headers["Content-Length"])))
        self.reply()

    def do_DELETE(self):
        self.file.unlink()
        self.reply()


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Files).serve_forever()
