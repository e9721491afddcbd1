"""Tokens, roles, TLS and tenants."""

import http.client
import json
import os
import re
import sqlite3
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace

from harness.nodes import AGENT
from harness.support import TIMEOUT, Response, free_ports, run, wait

ROLES = ["read", "write", "admin"]
# Bounds on the rules that the OpenAPI document declares, stated independently of the agent.
PUBLIC = {"/healthz", "/readyz", "/v1/access/self"}
PER_TENANT = r"/v1/(data|watch|config)\b"
WRITABLE = rf"{PER_TENANT}|/v1/(sync/tasks|alerts/silences)"
SENSITIVE = r"/v1/(access/tokens|backup$|restore|sync/exported|database/(?!writer))"


@dataclass
class Client:
    port: int
    headers: dict = field(default_factory=dict)
    host: str = "127.0.0.1"
    source: str = "127.0.0.1"
    tls: ssl.SSLContext | None = None

    def header(self, name, value):
        return replace(self, headers=self.headers | {name: value})

    def using(self, token):
        return self.header("Authorization", f"Bearer {token}")

    def tenant(self, name):
        return self.header("Basic-Tenant", name)

    def create(self, name, role, **more):
        response = self("POST /v1/access/tokens", {"name": name, "role": role} | more, 201)
        return json.loads(response.text)["token"]

    @contextmanager
    def open(self, line, body=None):
        connection = http.client.HTTPConnection(self.host, self.port, TIMEOUT, (self.source, 0))
        with closing(connection):
            connection.connect()
            if self.tls:
                connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=self.host)
            headers = {"Content-Type": "application/json"} | self.headers
            connection.request(*line.split(), None if body is None else json.dumps(body), headers)
            with connection.getresponse() as response:
                yield response

    def __call__(self, line, body=None, status=200):
        with self.open(line, body) as raw:
            return Response(raw.status, raw.read().decode(), raw.headers).expect(status)

    def status(self, line, body=None):
        with self.open(line, body) as response:
            return response.status


def start(node, **api):
    node.settings["api"].update(api)
    node.start()
    wait(lambda: node.get("/readyz").expect(200))
    return Client(node.api)


def events(stream):
    return (json.loads(line[5:]) for line in stream if line.startswith(b"data:"))


def has_ended(stream):
    return stream.read1() == b""


def certificate(directory, address):
    cert, key = directory / "api.pem", directory / "api.key"
    command = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=api"
    run(*command.split(), "-addext", f"subjectAltName=IP:{address}", "-out", cert, "-keyout", key)
    return {"tls_cert": str(cert), "tls_key": str(key)}, ssl.create_default_context(cafile=cert)


def test_every_route_enforces_its_role_and_tenant(agents):
    nobody = start(agents[0], auth="always")
    nobody("GET /")
    root = nobody.using(nobody.create("root", "admin"))
    callers = {
        (role, tenant): nobody.using(root.create(f"{role}-{tenant}", role, tenant=tenant))
        for role in ROLES
        for tenant in (None, "default", "other")
    }
    paths = nobody("GET /openapi.json").json()["paths"]
    assert {"/metrics", "/v1/backup", "/v1/watch", "/v1/database/conflicts"} < paths.keys()
    paths["/v1/unclassified"] = {"get": {"x-access": {"scope": "cluster", "role": "admin"}}}
    for path, operations in paths.items():
        for method, operation in operations.items():
            # The unknown parameter and the invalid body keep permitted requests from acting.
            line = f"{method.upper()} {re.sub('{.*?}', 'x', path)}?unknown=1"
            body = None if method == "get" else "invalid"
            assert nobody.using("wrong").status(line, body) == 401, line
            assert nobody.status(line, body) == (200 if path in PUBLIC else 401), line
            if path in PUBLIC:
                continue
            scope, needed = operation["x-access"]["scope"], operation["x-access"]["role"]
            assert (scope == "tenant") == bool(re.match(PER_TENANT, path)), line
            if method != "get":
                assert needed == ("write" if re.match(WRITABLE, path) else "admin"), line
            assert needed == "admin" or not re.match(SENSITIVE, path), line
            for (role, tenant), caller in callers.items():
                in_scope = tenant is None or (scope, tenant) == ("tenant", "default")
                allowed = in_scope and ROLES.index(role) >= ROLES.index(needed)
                status = caller.tenant("default").status(line, body)
                assert status != 401 and (status != 403) == allowed, (line, role, tenant, status)
                if scope == "cluster" and tenant:
                    assert caller.status(line, body) == 403, (line, role, tenant)


def test_revocation_and_expiry_end_streams_on_other_nodes(agents):
    first, second = start(agents[0]), start(agents[1])
    first.using("meant-for-a-gateway")("GET /v1/status")
    reader = second.using(first.create("reader", "read"))
    wait(reader, "GET /v1/status")
    with (
        reader.open("GET /v1/watch") as changes,
        reader.header("Accept", "text/event-stream").open("GET /v1/events") as journal,
        second.open("GET /v1/watch?collection=notes") as unaffected,
    ):
        agents[0].cli("access revoke reader")
        for stream in (changes, journal):
            assert stream.headers["Content-Type"] == "text/event-stream"
            wait(has_ended, stream)
        first("PUT /v1/data/notes/later", {})
        assert next(events(unaffected))["key"] == "later"
    assert "Bearer" in reader("GET /v1/status", status=401).headers["WWW-Authenticate"]
    first.using("meant-for-a-gateway")("GET /v1/status", status=401)

    brief = first.using(first.create("brief", "read", expires="4s"))
    with brief.open("GET /v1/watch?collection=notes") as stream:
        assert stream.status == 200
        wait(has_ended, stream)
    brief("GET /v1/status", status=401)


def test_commands_bootstrap_use_and_audit_tokens(agents, directory):
    node = agents[0]
    nobody = start(node, auth="always")
    assert "first token" in node.cli("access create ci --role read", code=1)
    token = node.cli("access create ops --role admin").strip()
    node.kill()
    start(node)
    assert "BASIC_AGENT_TOKEN" in node.cli("access create second --role admin", code=1)
    file = directory / "token"
    file.write_text(f"\ufeff{token}\r\n")
    node.cli("weight n1 5 --by somebody-else --token-file", file)
    audit = run(AGENT, "audit", "--json", "--config", node.config, env={"BASIC_AGENT_TOKEN": token})
    newest, oldest = json.loads(audit)["items"]
    assert (newest["by"], oldest["action"]) == ("ops", "token-create")
    assert "ops: role admin" in node.cli("access whoami --token -", input=f"{token}\n")
    assert "ops" in node.cli("access list --token -", input=token)
    assert "needs a valid token" in node.cli("doctor")
    assert "running: n1" in node.cli("doctor --token -", input=token)
    refusal = node.cli("status --token", token, code=2)
    assert "process list" in refusal and token not in refusal
    node.cli("status --token -", code=2)
    node.cli("status --token-file", directory / "missing", code=2)
    for stored in [node.agent.log, *filter(os.path.isfile, node.data.rglob("*"))]:
        assert token.encode() not in stored.read_bytes()

    admin = nobody.using(token)
    admin("POST /v1/access/tokens", {"name": "ops", "role": "read"}, 409)
    for name in ("name", "role", "tenant", "expires", "unknown"):
        for value in ("", "<b>\x1b[2J", "9" * 100):
            admin("POST /v1/access/tokens", {"name": "new", "role": "read", name: value}, 400)
    admin("DELETE /v1/access/tokens/ops")
    node.cli("access create again --role admin", code=1)


def test_tenants_see_only_their_own_documents(agents, directory):
    node = agents[0]
    node.settings["collections.notes"] = {"history": 3}
    node.settings['collections."agent.t.acme-2.notes"'] = {"history": 5}
    admin = start(node)
    tenants = {
        name: admin.using(node.cli("access create --role write --tenant", name, name).strip())
        for name in ("default", "acme", "acme-2")
    }
    for name, client in tenants.items():
        client("PUT /v1/data/notes/a", "old")
        put = {"op": "put", "collection": "notes", "key": "a", "value": name}
        client("POST /v1/data:batch", {"operations": [put]})
    for name, client in tenants.items():
        assert [each["name"] for each in client("GET /v1/data").json()["items"]] == ["notes"]
        assert [each["value"] for each in client("GET /v1/data/notes").json()["items"]] == [name]
        history = client("GET /v1/data/notes/a/history").json()
        assert history["keeps"] == (5 if name == "acme-2" else 3)
        assert [each["value"] for each in history["versions"]] == [name, "old"]
        for origin, values in {"first": ["old", name], "snapshot": [name, None]}.items():
            with client.open(f"GET /v1/watch?from={origin}") as stream:
                seen = [next(events(stream)) for _ in values]
            assert [each.get("value") for each in seen] == values
            assert seen[0]["collection"] == "notes"
        client("GET /v1/data/agent.audit", status=403)

    for hidden in ("agent.state.tokens", "agent.t.acme.notes", "agent.future"):
        for path in ("data/{}", "data/{}/a", "data/{}/a/history", "watch?collection={}"):
            assert admin.status("GET /v1/" + path.format(hidden)) == 403
        admin(f"PUT /v1/data/{hidden}/a", {}, 403)
        admin("POST /v1/sync/tasks", {"data_type": hidden, "data": {"id": "a"}}, 403)
    with admin.open("GET /v1/watch?from=snapshot") as stream:
        names = list(iter(lambda: next(events(stream)).get("collection"), None))
    assert names.count("notes") == 1 and "agent.state.tokens" not in names
    admin.tenant("acme.notes")("GET /v1/data", status=400)
    admin.tenant("acme")("GET /v1/backup", status=400)
    admin.tenant("acme")(f"PUT /v1/data/{'c' * 52}/a", {}, 400)

    node.cli("backup -o", directory / "backup")
    tenants["acme"]("DELETE /v1/data/notes/a")
    node.cli("restore --as-new", directory / "backup")
    for name in tenants:
        assert json.loads(node.cli("data get notes a --tenant", name)) == name

    agents[1].settings["peer"]["seeds"] = []
    rebuilt = start(agents[1])
    agents[1].cli("restore", directory / "backup")
    assert rebuilt.tenant("acme")("GET /v1/data/notes/a").json() == "acme"
    assert rebuilt("GET /v1/access/tokens").json()["items"] == []


def test_limits_apply_to_one_tenant_on_every_node(agents):
    node = agents[0]
    admin, second = start(node), start(agents[1]).tenant("acme")
    acme = admin.tenant("acme")
    node.cli("tenant set acme --documents-max 2 --bytes-max 1KiB")
    node.cli("tenant set acme --watches-max 1")
    admin("PUT /v1/tenants/acme", {"document_max": 5}, 400)
    for key in "aab":
        acme(f"PUT /v1/data/notes/{key}", {})
    acme.header("If-None-Match", "*")("DELETE /v1/data/notes/a", status=412)
    assert "2 documents" in acme("PUT /v1/data/notes/c", {}, 403).text
    assert "1024 bytes" in acme("PATCH /v1/data/notes/a", {"text": "x" * 1024}, 403).text
    put = {"op": "put", "collection": "more", "key": "c", "value": {}}
    acme("POST /v1/data:batch", {"operations": [put]}, 403)
    assert "tenant-quota" in admin("GET /v1/status").text
    acme("DELETE /v1/data/notes/a")
    acme("POST /v1/data:batch?acks=1&timeout=60s", {"operations": [put]})
    wait(lambda: second("GET /v1/tenants/acme").json()["limits"]["watches_max"] == 1)
    second("PUT /v1/data/notes/d", {}, 403)
    assert re.search(r"acme +2 +2 +6 B", node.cli("tenant list"))

    with acme.open("GET /v1/watch"):
        assert (acme.status("GET /v1/watch"), admin.status("GET /v1/watch")) == (429, 200)
    wait(lambda: acme.status("GET /v1/watch") == 200)

    node.cli("tenant set acme --requests-per-second 1 --documents-max none")
    assert wait(acme, "GET /v1/data", None, 429).headers["Retry-After"] == "1"
    admin("PUT /v1/data/notes/a", "x" * 2000)
    wait(acme, "PUT /v1/data/notes/d", {})
    assert 'tenant_refused_total{tenant="acme",limit="quota"} 3' in admin("GET /metrics").text


def test_shared_files_follow_tenants_roles_and_quotas(agents):
    admin = start(agents[0])
    acme, default = (
        admin.using(admin.create(name, "admin", tenant=name)).header("Content-Type", "text/plain")
        for name in ("acme", "default")
    )
    acme("PUT /v1/config/web/motd?secret=true", "x" * 600, 201)
    acme.header("Origin", "https://other.test")("PUT /v1/config/web/motd", "", 403)
    default("GET /v1/config/web/motd", status=404)
    assert default("GET /v1/config").json()["files"] == []
    default("PUT /v1/config/%61gent/settings.toml", "", 403)
    admin("PUT /v1/tenants/acme", {"bytes_max": 1000})
    assert "quota-exceeded" in acme("PUT /v1/config/web/more", "x" * 600, 403).text

    reader = admin.using(admin.create("reader", "read", tenant="acme"))
    reader("GET /v1/config/web/motd?reveal=true", status=403)
    poll = reader.header("If-None-Match", reader("GET /v1/config/web/motd").headers["ETag"])
    with ThreadPoolExecutor() as pool:
        status = pool.submit(poll.status, "GET /v1/config/web/motd?wait=60s&listener=poller")
        wait(lambda: "poller" in acme("GET /v1/config/web/motd/listeners").text)
        admin("DELETE /v1/access/tokens/reader")
        assert status.result() == 401


def test_tls_host_names_and_the_probe_listener(agents, directory):
    node, probes = agents[0], Client(free_ports(), {"Host": "any.test"})
    files, trust = certificate(directory, "127.0.0.1")
    listen = f"127.0.0.1:{probes.port}"
    plain = start(node, auth="always", hosts=["*.agents.test"], probe_listen=listen, **files)
    token = plain.create("ops", "admin")
    (directory / "token").write_text(token)
    members = (
        "members --token-file",
        directory / "token",
        "--api",
        f"https://127.0.0.1:{node.api}",
    )
    assert "n1" in node.cli(*members, "--ca-file", files["tls_cert"])
    assert "--ca-file" in node.cli(*members, code=3)
    node.cli(*members, "--ca-file", files["tls_key"], code=2)

    page = replace(plain, tls=trust).using(token).header("Host", "n1.agents.test")
    page.header("Origin", "https://n1.agents.test")("PUT /v1/data/notes/a", {})
    for origin in ("https://other.test", "https://n1.agents.test:8443", "null"):
        page.header("Origin", origin)("PUT /v1/data/notes/a", {}, 403)
    page.header("Host", "n1.agents.test.other.test")("GET /v1/status", status=421)
    page.header("Content-Type", "text/plain")("POST /v1/data:batch", {}, 415)

    for path in ("/healthz", "/readyz", "/metrics"):
        probes(f"GET {path}")
    probes.using(token)("GET /v1/status", status=404)
    _, renewed = certificate(directory, "127.0.0.1")
    wait(replace(page, tls=renewed), "GET /v1/status")


def test_clients_on_other_hosts(agents, directory, request):
    """Reruns itself in a private network namespace, which has addresses that are not loopback."""
    if "ACCESS_NAMESPACE" not in os.environ:
        setup = 'ip link set lo up && ip address add 192.0.2.1/24 dev lo && exec "$@"'
        test = (sys.executable, "-m", "pytest", f"{__file__}::{request.node.name}")
        run("unshare", "-rn", "sh", "-c", setup, "sh", *test, env={"ACCESS_NAMESPACE": "1"})
        return
    node = agents[0]
    node.settings["peer"]["insecure"] = True
    node.settings["database"] = {"topology": "per-node", "url": f"sqlite:{directory}/app.db"}
    with closing(sqlite3.connect(directory / "app.db")) as database:
        database.execute("CREATE TABLE items (id INTEGER PRIMARY KEY)")
    local = start(node, listen=f"0.0.0.0:{node.api}")
    remote = replace(local, host="192.0.2.1", source="192.0.2.2")
    new = {"name": "remote", "role": "admin"}
    remote("PUT /v1/data/notes/a", {})
    remote.header("Origin", "http://192.0.2.3")("PUT /v1/data/notes/a", {}, 403)
    remote("POST /v1/access/tokens", new, 403)
    token = local.create("ops", "admin")
    for line in ("GET /v1/database/conflicts", "GET /v1/backup"):
        assert (remote.status(line), remote.using(token).status(line)) == (403, 200)
    for action in ("test", "verify", "repair"):
        line = f"POST /v1/sync/targets/absent/{action}"
        assert (remote.status(line, {}), remote.using(token).status(line, {})) == (403, 404)

    documents, shared = directory / "documents.backup", directory / "shared.backup"
    local.header("Content-Type", "text/plain")("PUT /v1/config/web/motd", "hello", 201)
    node.cli("backup --collection notes -o", documents)
    node.cli("backup --collection agent.config -o", shared)
    api = f"--api=http://{remote.host}:{node.api}"
    node.cli("restore --merge", api, documents)
    assert "needs an admin token" in node.cli("restore", api, shared, code=1)
    node.cli("restore --token -", api, shared, input=token)

    node.kill()
    node.settings["peer"]["insecure"] = False
    files, trust = certificate(directory, remote.host)
    # The default would find that this client is really root on the same host.
    start(node, auth="auto", **files)("GET /v1/status")
    assert "tls-required" in remote.using(token)("GET /v1/status", status=400).text
    remote.tls = trust
    remote("GET /v1/status", status=401)
    remote.using(token)("GET /v1/status")
