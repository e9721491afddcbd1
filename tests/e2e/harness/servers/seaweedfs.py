"""SeaweedFS as S3-compatible storage on loopback, behind a proxy that can inject faults."""

import http.client
import json
import os
import threading
from contextlib import closing, nullcontext, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness.support import TIMEOUT, Process, free_ports, request, run, wait

ACCESS_KEY = "tester"
SECRET = "test-secret"


class SeaweedFS:
    def __init__(self, directory):
        directory.mkdir()
        self.process = Process(directory / "weed.log")
        first = free_ports(8)
        self.port = first
        self.filer = first + 2
        credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET}]
        identity = {"name": "tester", "credentials": credentials, "actions": ["Admin"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        options = [f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]
        options += ["-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-volume.max=64"]
        options += ["-s3", f"-s3.config={directory}/s3.json", "-s3.port.iceberg=0"]
        for number, part in enumerate(["s3", "filer", "volume", "master"]):
            port = first + 2 * number
            options += [f"-{part}.port={port}", f"-{part}.port.grpc={port + 1}"]
        options += [f"-{part}.localSocket={directory}/{part}.sock" for part in ("s3", "filer")]
        self.process.start(os.environ["WEED"], "server", *options)
        wait(self.send, "PUT", "")
        wait(self.send, "PUT", "ready", "--data-binary", "yes")

    def send(self, method, key, *options):
        """Signs with curl, which shares no code with the agent."""
        login = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ACCESS_KEY}:{SECRET}"]
        login += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        url = f"http://127.0.0.1:{self.port}/bucket/{key}"
        return run("curl", "-sS", "--fail-with-body", *login, "-X", method, *options, url)

    def sizes(self, folder):
        """The size of each object in a folder."""
        path = f"/buckets/bucket/{folder}/?limit=100000"
        response = request(self.filer, path, headers={"Accept": "application/json"})
        entries = [] if response.status == 404 else response.json()["Entries"] or []
        return {each["FullPath"].split("/", 3)[3]: each["FileSize"] for each in entries}

    def close(self):
        self.process.kill()


class Proxy(ThreadingHTTPServer):
    """`fault(method, path)` may return a status and S3's error code, or block.

    With `network`, it listens in that namespace.
    """

    def __init__(self, storage, tls=None, address="127.0.0.1", network=None):
        with network or nullcontext():
            super().__init__((address, free_ports()), Forward)
        self.storage = storage
        self.fault = lambda method, path: None
        self.chunks = []
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://{address}:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()


class Forward(BaseHTTPRequestHandler):
    def forward(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if fault := self.server.fault(self.command, self.path):
            status = fault[0]
            headers = []
            body = f"<Error><Code>{fault[1]}</Code><Message>injected</Message></Error>".encode()
        else:
            port = self.server.storage.port
            with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as link:
                link.request(self.command, self.path, body, dict(self.headers))
                response = link.getresponse()
                if self.command == "PUT" and "/chunks/" in self.path and response.status == 200:
                    self.server.chunks.append((self.path, len(body)))
                status = response.status
                headers = response.getheaders()
                body = response.read()
        # The agent may have been stopped.
        with suppress(ConnectionError):
            self.send_response(status)
            for name, value in headers:
                if name.lower() in ("etag", "last-modified"):
                    self.send_header(name, value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = forward

    def log_message(self, *_):
        pass
