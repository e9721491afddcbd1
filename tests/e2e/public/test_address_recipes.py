"""scripts/deploy/follow_address.py, against mocks of the providers' APIs.

The mocks follow hcloud-go, DigitalOcean's OpenAPI specification and cloudflare-python.
"""

import json
import sys
import threading
import time
from contextlib import ExitStack
from http.server import ThreadingHTTPServer
from itertools import count, pairwise
from urllib.parse import parse_qsl, urlsplit

import pytest

from harness.servers.receivers import Call, Handler
from harness.support import SCRIPTS, TIMEOUT, Process, free_ports, wait

COMMAND = [sys.executable, "-I", str(SCRIPTS / "deploy/follow_address.py")]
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


class Program(Process):
    def wait_said(self, text):
        wait(lambda: text in self.log.read_text())

    def error(self):
        """Waits for the program to fail, and returns its last line."""
        assert self.child.wait(TIMEOUT) == 1
        line = self.log.read_text().splitlines()[-1]
        assert line.startswith("error: "), self.tail(20)
        return line


def on(*providers):
    return pytest.mark.parametrize("provider", providers, indirect=True)


@pytest.fixture(params=[Hetzner, DigitalOcean, Cloudflare])
def provider(request):
    with request.param() as provider:
        yield provider


@pytest.fixture
def agent():
    with Agent() as agent:
        yield agent


@pytest.fixture
def start(provider, agent, tmp_path):
    """Starts the program on n2, with further variables."""
    program = Program(tmp_path / "program.log")

    def start(**variables):
        defaults = {"ADDRESS_AGENT_URL": agent.url, "ADDRESS_INTERVAL": "0.05"}
        program.start(*COMMAND, env=provider.variables() | defaults | variables)
        return program

    yield start
    program.kill()
    print(program.tail(40))
    assert TOKEN not in program.log.read_text()
    assert TOKEN not in str(agent.calls)


def test_the_address_moves_once_and_drift_is_repaired(provider, start):
    start().wait_said("the address leads to n2")
    provider.wait_nodes("n2")
    provider.wait_calls(3)
    assert provider.changes() == [provider.move]

    with provider.lock:
        provider.point_to("n3")
    provider.wait_nodes("n2")
    assert provider.changes() == [provider.move] * 2


@on(Hetzner, DigitalOcean)
def test_an_unassigned_address_is_assigned_again_after_a_failed_action(provider, start):
    provider.server = None
    provider.failing_actions = 1
    start(ADDRESS_INTERVAL="600")
    provider.wait_nodes("n2")
    assert provider.changes() == [provider.move] * 2


@pytest.mark.parametrize(
    ("provider", "fault"),
    [
        (Hetzner, (423, Hetzner.error("locked", "an action is already running"))),
        (DigitalOcean, (422, DigitalOcean.error("", "Droplet already has a pending event."))),
        (Cloudflare, (200, b"<html>")),
    ],
    indirect=["provider"],
)
def test_a_busy_or_broken_provider_is_retried_with_backoff(provider, start, fault):
    provider.faults = [fault, (502, b"<html>Bad Gateway</html>")]
    start()
    provider.wait_nodes("n2")
    assert provider.changes() == [provider.move] * 3
    times = [call.time for call in provider.calls if call.method != "GET"]
    first, second = (later - earlier for earlier, later in pairwise(times))
    assert first >= 0.25 and second >= 0.5


@on(DigitalOcean)
def test_a_rate_limit_is_waited_out(provider, start):
    limit = provider.error("too_many_requests", "API rate limit exceeded.")
    provider.faults = [(429, limit, {"Retry-After": "1"})]
    start()
    provider.wait_nodes("n2")
    _, limited, retried, *_ = provider.calls
    assert retried.time - limited.time >= 1


@on(DigitalOcean)
def test_a_pending_action_of_the_previous_writer_is_awaited_and_undone(provider, start):
    provider.point_to("n2")
    provider.pending = SERVERS["n1"]
    start(ADDRESS_INTERVAL="600").wait_said("the address leads to n2")
    assert provider.targets() == [102]
    assert [call.method for call in provider.calls[:3]] == ["GET", "GET", "POST"]


@on(Hetzner)
def test_an_outage_that_lasts_ends_the_program(provider, start):
    provider.faults = [(503, provider.error("unavailable", "try again"))] * 100
    error = start(ADDRESS_RETRY_TIMEOUT="0.5").error()
    assert "giving up" in error and "503" in error


def test_a_bad_token_ends_the_program_at_once(provider, start):
    error = start(ADDRESS_TOKEN="wrong-horse-8").error()
    assert "401; check ADDRESS_TOKEN" in error and "wrong-horse-8" not in error
    assert len(provider.calls) == 1


def test_an_unknown_address_ends_the_program_at_once(provider, start):
    assert "404; check" in start(**provider.unknown).error()
    assert len(provider.calls) == 1


@on(Hetzner)
def test_an_unknown_server_ends_the_program(provider, start):
    assert "404; check" in start(ADDRESS_NODES="n2=999").error()
    provider.wait_nodes("n1")


@on(Hetzner)
def test_a_redirect_does_not_get_the_token(provider, start):
    with Hetzner() as other:
        provider.faults = [(302, b"", {"Location": other.url})]
        assert "302" in start().error()
        assert other.calls == []


@pytest.mark.parametrize(
    ("provider", "name", "value", "expected"),
    [
        (Hetzner, "TOKEN", "", "ADDRESS_TOKEN is not set"),
        (Hetzner, "TOKEN", f"{TOKEN}\nx", "ADDRESS_TOKEN must be"),
        (Hetzner, "URL", "ftp://127.0.0.1", "ADDRESS_URL must be an https URL"),
        (Hetzner, "TARGET", "all", "needs DNS records"),
        (Hetzner, "NODES", "n1=101", "no value for this node, n2"),
        (Hetzner, "NODES", "n1=101,n2=102", "the value of n1 must be"),
        (Hetzner, "NODES", "n1=101 n2=101", "the same value"),
        (Cloudflare, "NODES", "n1=192.0.2.1,2001:db8::1 n2=192.0.2.2", "the same IP versions"),
        (Cloudflare, "NAME", "ww.example.test", "ww.example.test has no A record"),
    ],
    indirect=["provider"],
)
def test_a_wrong_setting_is_named_and_changes_nothing(provider, start, name, value, expected):
    assert expected in start(**{f"ADDRESS_{name}": value}).error()
    assert provider.changes() == []


@on(Cloudflare)
def test_the_writer_gets_the_only_a_and_aaaa_record_and_other_records_stay(provider, start):
    provider.point_to("n1", "n3")
    provider.add(type="AAAA", content="2001:db8::1")
    provider.add(type="TXT", content="text")
    provider.add(name="mail.example.test", content="192.0.2.25")
    provider.is_filtering = False
    nodes = "n1=192.0.2.1,2001:db8::1 n2=192.0.2.2,2001:DB8:0::2"
    start(ADDRESS_NODES=nodes).wait_said("the address leads to n2")
    provider.wait_calls(4)
    assert provider.targets() == ["192.0.2.2"] and not provider.was_empty
    assert provider.targets("AAAA") == ["2001:db8::2"]
    assert provider.targets("TXT") == ["text"]
    assert provider.targets(name="mail.example.test") == ["192.0.2.25"]
    assert [method for method, _, _ in provider.changes()] == ["PATCH", "DELETE", "PATCH"]


@on(Cloudflare)
def test_the_record_of_a_failed_node_is_removed_and_put_back_but_never_the_last(
    provider, agent, start
):
    provider.records["1"].update(ttl=120, proxied=True)
    start(ADDRESS_TARGET="all")
    provider.wait_nodes("n1", "n2", "n3")
    agent.states.update(n1="failed", n3="suspect")
    provider.wait_nodes("n2", "n3")
    agent.states.update(n1="catching-up", n2="draining", n3="left")
    provider.wait_nodes("n2")
    agent.states.update(n1="active", n3="active")
    provider.wait_nodes("n1", "n2", "n3")
    assert not provider.was_empty
    assert {(it["ttl"], it["proxied"]) for it in provider.find()} == {(120, True)}


def add_service(node, name, provider, **variables):
    """The variables are the same on all nodes, but for the API's port."""
    variables = provider.variables() | variables
    variables["ADDRESS_AGENT_URL"] = f"http://127.0.0.1:{node.api}"
    file = node.directory / f"{name}.env"
    file.touch(0o600)
    file.write_text("".join(f"{key}={value}\n" for key, value in variables.items()))
    node.settings[f"services.{name}"] = {"command": COMMAND, "environment_file": str(file)}


def wait_writer(nodes):
    """Waits until these nodes agree on one of them as the writer, and all three nodes vote."""

    def agreed():
        views = [node.get("/v1/writer").json() for node in nodes]
        assert all(len(view["failover"]["voters"]) == 3 for view in views), views
        [writer] = [node for node in nodes if {it["writer"] for it in views} == {node.name}]
        return writer

    return wait(agreed)


def test_the_address_follows_the_writer_when_its_host_dies(agents):
    with ExitStack() as cleanup:
        floating, records = (cleanup.enter_context(each()) for each in (Hetzner, Cloudflare))
        floating.server = None
        for node in agents:
            add_service(node, "address", floating)
            add_service(node, "records", records, ADDRESS_TARGET="all", ADDRESS_INTERVAL="0.2")
        agents.start()
        first = wait_writer(agents)
        others = agents.without(first)
        floating.wait_nodes(first.name)
        records.wait_nodes(*ADDRESSES)

        first.kill()
        second = wait_writer(others)
        floating.wait_nodes(second.name)
        records.wait_nodes(*(node.name for node in others))

        first.start()
        records.wait_nodes(*ADDRESSES)
        moves = [body["server"] for _, _, body in floating.changes()]
        assert moves == [SERVERS[first.name], SERVERS[second.name]]
        assert not records.was_empty
        assert not [node.name for node in agents if TOKEN in node.agent.log.read_text()]


@on(Hetzner)
def test_status_reports_a_bad_token(provider, agents):
    node = agents[0]
    add_service(node, "address", provider, ADDRESS_TOKEN="wrong-horse-8")
    node.start()
    wait(lambda: "service-failing" in [each["kind"] for each in node.findings()])
    status = node.cli("status", code=None)
    logs = node.cli("logs", "--source", "service:address")
    assert "is failing" in status, status
    assert "check ADDRESS_TOKEN" in logs
    assert "wrong-horse-8" not in status + logs
