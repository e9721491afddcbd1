"""A scripted receiver for sinks, and a relay that partitions a cluster."""

import json
import select
import socket
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote

from harness.support import free_ports, request, wait


def put(node, key, collection="users", **fields):
    path = f"/v1/data/{collection}/{quote(str(key), safe='')}"
    assert request(node.api, path, fields, method="PUT").status < 300


def put_locally(node, key, **fields):
    """Writes a user on a node that may reach no other."""
    request(node.api, f"/v1/data/users/{key}?acks=local", fields, method="PUT").expect(200)


def put_many(node, keys, collection="users"):
    puts = [{"op": "put", "collection": collection, "key": str(key), "value": {}} for key in keys]
    assert request(node.api, "/v1/data:batch", {"operations": puts}).status < 300


def delete(node, key):
    path = f"/v1/data/users/{quote(str(key), safe='')}"
    assert request(node.api, path, method="DELETE").status < 300


def wait_sink(node, name="user-service", **expected):
    def matches():
        sink = {each["name"]: each for each in node.get("/v1/sync/targets").json()["items"]}[name]
        assert {field: sink[field] for field in expected} == expected, sink
        return sink

    return wait(matches)


@dataclass
class Call:
    method: str
    path: str
    headers: dict
    body: bytes
    time: float

    @property
    def json(self):
        return json.loads(self.body or "{}")


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def reply(self, status, body=b"", headers=()):
        with suppress(OSError):
            self.send_response(status)
            for name, value in dict(headers).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.writelines([body] if isinstance(body, bytes) else body)

    def do_GET(self):
        row = {} if self.path == "/health" else self.server.rows.get(self.path.split("/")[-1])
        self.reply(404 if row is None else 200, json.dumps({"data": row}).encode())

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        call = Call(self.command, self.path, dict(self.headers), body, time.monotonic())
        self.server.calls.append(call)
        response = self.server.script(call) or 200
        response = (response,) if isinstance(response, int) else response
        if response[0] == 200 and "sync" in call.path:
            self.server.apply(call.json.get("tasks", [call.json]))
        self.reply(*response)

    do_PUT = do_DELETE = do_POST


class Receiver(ThreadingHTTPServer):
    """`script(call)` returns a status or (status, body, headers). A task id is applied once."""

    request_queue_size = 128

    def __init__(self, port=None):
        super().__init__(("127.0.0.1", port or free_ports()), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.calls = []
        self.tasks = {}
        self.rows = {}
        self.script = lambda call: 200
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def apply(self, tasks):
        for task in tasks:
            if self.tasks.setdefault(task["task_id"], task) is task and "user" in task["data"]:
                deleted = task["event_type"] == "user.deleted"
                self.rows[str(task["user_id"])] = None if deleted else task["data"]["user"]

    def after(self, action, *arguments, **keywords):
        """Runs the action and returns the task that it causes."""
        count = len(self.tasks)
        action(*arguments, **keywords)
        return wait(lambda: list(self.tasks.values())[count])

    def wait_keys(self, keys):
        def arrived():
            assert {key for key, row in self.rows.items() if row} == set(map(str, keys))

        wait(arrived)


class Relay:
    """Forwards a node's peer port, TCP and UDP, unless `cut` is set."""

    def __init__(self, node):
        self.target = ("127.0.0.1", node.peer)
        self.cut = False
        self.closed = False
        self.tcp = socket.create_server(("127.0.0.1", free_ports()))
        self.udp = socket.socket(type=socket.SOCK_DGRAM)
        self.udp.bind(self.tcp.getsockname())
        self.address = f"127.0.0.1:{self.tcp.getsockname()[1]}"
        node.settings["peer"]["advertise"] = self.address
        self.pairs = {}
        self.sender = None
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def close(self):
        self.closed = True
        self.thread.join()
        for each in (self.tcp, self.udp, *self.pairs):
            each.close()

    def run(self):
        while not self.closed:
            for ready in select.select([self.tcp, self.udp, *self.pairs], [], [], 0.1)[0]:
                try:
                    self.forward(ready)
                except OSError:
                    if other := self.pairs.pop(ready, None):
                        self.pairs.pop(other).close()
                        other.close()

    def forward(self, ready):
        if ready is self.tcp:
            with ready.accept()[0] as accepted:
                server = socket.create_connection(self.target)
                client = accepted.dup()
            self.pairs |= {client: server, server: client}
            return
        data, sender = ready.recvfrom(65536)
        if self.cut or not data:
            raise ConnectionAbortedError
        if ready is not self.udp:
            self.pairs[ready].sendall(data)
        elif sender != self.target:
            self.sender = sender
            ready.sendto(data, self.target)
        elif self.sender:
            ready.sendto(data, self.sender)
