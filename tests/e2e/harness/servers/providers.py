"""Mocks of the APIs with which hosting providers move an address.

They follow hcloud-go, DigitalOcean's OpenAPI specification and cloudflare-python.
"""

import json
import threading
import time
from http.server import ThreadingHTTPServer
from itertools import count
from urllib.parse import parse_qsl, urlsplit

from harness.servers.receivers import Call, Handler
from harness.support import free_ports, wait

TOKEN = "correct-horse-7"
NAME = "www.example.test"
ZONE = "0123456789abcdef" * 2
RESERVED_IP = "198.51.100.7"
SERVERS = {"n1": 101, "n2": 102, "n3": 103}
ADDRESSES = {"n1": "192.0.2.1", "n2": "192.0.2.2", "n3": "192.0.2.3"}


class JsonHandler(Handler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        call = Call(self.command, self.path, dict(self.headers), body, time.monotonic())
        with self.server.lock:
            status, response, *headers = self.server.respond(call)
            self.server.calls.append(call)
        encoded = response if isinstance(response, bytes) else json.dumps(response).encode()
        self.reply(status, encoded, *headers)

    do_POST = do_PATCH = do_PUT = do_DELETE = do_GET


class Mock(ThreadingHTTPServer):
    """`respond(call)` returns a status, a body and optionally headers."""

    def __init__(self):
        super().__init__(("127.0.0.1", free_ports()), JsonHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.lock = threading.Lock()
        self.calls = []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def wait_calls(self, number):
        """Waits for that many further requests."""
        total = len(self.calls) + number
        wait(lambda: len(self.calls) >= total)


class Agent(Mock):
    """The API of n2's agent."""

    def __init__(self):
        super().__init__()
        self.states = dict.fromkeys(SERVERS, "active")

    def respond(self, call):
        assert (call.method, call.path) == ("GET", "/v1/members")
        members = [{"id": node, "state": state} for node, state in self.states.items()]
        return 200, {"self": "n2", "members": members}


class Provider(Mock):
    """The address leads to n1 at first. `faults` are the responses to the next changes."""

    values = SERVERS

    def __init__(self):
        super().__init__()
        self.faults = []
        self.point_to("n1")

    def variables(self):
        return self.own_variables | {
            "ADDRESS_PROVIDER": type(self).__name__.lower(),
            "ADDRESS_URL": self.url + self.prefix,
            "ADDRESS_TOKEN": TOKEN,
            "ADDRESS_NODES": " ".join(f"{node}={value}" for node, value in self.values.items()),
        }

    def respond(self, call):
        authorization = call.headers.get("Authorization")
        if authorization != f"Bearer {TOKEN}":
            # No provider is known to quote the token, but a proxy's error page might.
            return 401, self.error("unauthorized", f"unable to authenticate {authorization}")
        if call.body and call.headers.get("Content-Type") != "application/json":
            return 400, self.error("json_error", "the body is not JSON")
        if call.method != "GET" and self.faults:
            return self.faults.pop(0)
        response = self.route(f"{call.method} {urlsplit(call.path).path}", call)
        return response or (404, self.error("not_found", "not found"))

    def changes(self):
        return [(it.method, it.path, it.json) for it in self.calls if it.method != "GET"]

    def wait_nodes(self, *nodes):
        def leads_there():
            with self.lock:
                assert sorted(self.targets()) == sorted(self.values[node] for node in nodes)

        wait(leads_there)


class FloatingAddress(Provider):
    """An assignment stays pending for one read, and fails while `failing_actions` is above 0."""

    failing_actions = 0

    def point_to(self, node):
        self.server = SERVERS[node]
        self.pending = None

    def targets(self):
        return [self.server]

    def finish(self):
        """Ends the pending assignment, and returns whether it has succeeded."""
        server, self.pending = self.pending, None
        if self.failing_actions:
            self.failing_actions -= 1
            return False
        self.server = server or self.server
        return True


class Hetzner(FloatingAddress):
    prefix = "/v1"
    own_variables = {"ADDRESS_FLOATING_IP_ID": "4711"}
    unknown = {"ADDRESS_FLOATING_IP_ID": "4712"}
    move = ("POST", "/v1/floating_ips/4711/actions/assign", {"server": 102})

    @staticmethod
    def error(code, message):
        return {"error": {"code": code, "message": message}}

    def route(self, request, call):
        if request == "GET /v1/floating_ips/4711":
            return 200, {"floating_ip": {"id": 4711, "type": "ipv4", "server": self.server}}
        if request == "POST /v1/floating_ips/4711/actions/assign":
            if call.json["server"] not in SERVERS.values():
                return None
            self.pending = call.json["server"]
            return 201, {"action": {"id": 13, "status": "running", "error": None}}
        if request == "GET /v1/actions/13":
            if self.finish():
                return 200, {"action": {"id": 13, "status": "success", "error": None}}
            failure = self.error("action_failed", "Action failed")
            return 200, {"action": {"id": 13, "status": "error", **failure}}


class DigitalOcean(FloatingAddress):
    prefix = "/v2"
    own_variables = {"ADDRESS_RESERVED_IP": RESERVED_IP}
    unknown = {"ADDRESS_RESERVED_IP": "198.51.100.8"}
    path = f"/v2/reserved_ips/{RESERVED_IP}"
    move = ("POST", f"{path}/actions", {"type": "assign", "droplet_id": 102})

    @staticmethod
    def error(code, message):
        return {"id": code, "message": message}

    def route(self, request, call):
        if request == f"GET {self.path}":
            droplet = self.server and {"id": self.server}
            reserved = {"ip": RESERVED_IP, "droplet": droplet, "locked": bool(self.pending)}
            if self.pending:
                self.finish()
            return 200, {"reserved_ip": reserved}
        if request == f"POST {self.path}/actions" and call.json["droplet_id"] in SERVERS.values():
            self.pending = call.json["droplet_id"]
            return 201, {"action": {"id": 13, "status": "in-progress", "type": "assign_ip"}}


class Cloudflare(Provider):
    prefix = "/client/v4"
    values = ADDRESSES
    own_variables = {"ADDRESS_ZONE_ID": ZONE, "ADDRESS_NAME": NAME}
    unknown = {"ADDRESS_ZONE_ID": "f" * 32}
    path = f"/client/v4/zones/{ZONE}/dns_records"
    move = ("PATCH", f"{path}/1", {"type": "A", "name": NAME, "content": "192.0.2.2"})
    is_filtering = True
    # Whether a change has ever left the name without an A record.
    was_empty = False

    @staticmethod
    def error(_, message):
        return {"success": False, "errors": [{"code": 10000, "message": message}], "result": None}

    def point_to(self, *nodes):
        self.ids = count(1)
        self.records = {}
        for node in nodes:
            self.add(content=ADDRESSES[node])

    def add(self, **fields):
        record = {"id": str(next(self.ids)), "type": "A", "name": NAME, "ttl": 60, "proxied": False}
        self.records[record["id"]] = record | fields
        return record | fields

    def find(self, kind="A", name=NAME):
        return [it for it in self.records.values() if (it["type"], it["name"]) == (kind, name)]

    def targets(self, kind="A", name=NAME):
        return [record["content"] for record in self.find(kind, name)]

    def route(self, request, call):
        record = self.records.get(request.rpartition("/")[2])
        if request == f"GET {self.path}":
            query = dict(parse_qsl(urlsplit(call.path).query))
            found = self.find(query["type"], query["name.exact"])
            result = found if self.is_filtering else list(self.records.values())
        elif request == f"POST {self.path}":
            result = self.add(**{"ttl": 1} | call.json)
        elif record and request == f"PATCH {self.path}/{record['id']}":
            record.update(call.json)
            result = record
        elif record and request == f"DELETE {self.path}/{record['id']}":
            del self.records[record["id"]]
            self.was_empty |= not self.find()
            return 200, {"result": {"id": record["id"]}}
        else:
            return None
        return 200, {"success": True, "errors": [], "messages": [], "result": result}
