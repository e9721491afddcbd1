"""Shared configuration: versions, validation, listeners, secrets and restores."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import pytest

from harness.support import TIMEOUT, parallel, request, wait

BASE = "/v1/config/web/"


def put(node, name, text, headers=None):
    return request(node.api, BASE + name, text.encode(), headers, "PUT")


def read(node, name):
    return node.get(BASE + name).expect(200).text


def history(node, name):
    return node.get(f"{BASE}{name}/history").json()["versions"]


def findings(node):
    return {finding["code"] for finding in node.get("/v1/status").json()["findings"]}


def wait_text(nodes, name, text):
    wait(lambda: all(read(node, name) == text for node in nodes))


def start(node):
    node.start()
    wait(lambda: node.get("/readyz").expect(200))


def test_files_are_validated_and_kept_byte_for_byte(agents):
    node = agents[0]
    start(node)
    for name, (good, bad, place) in {
        "a.json": ('// 注释\n{"城市": "北京"}', '{\n"城市": ,}', "line 2, column 7"),
        "a.yaml": (
            "# 注释\na: &a {1: .inf}\nb: {<<: *a, c: !Ref 北京}\n---\n? [x]\n: 08\n---\n",
            "a: 1\nb: c: d\n",
            "line 2, column 5",
        ),
        "a.toml": ('# 注释\n[[a]]\nb = "北京"\n', "a = 1\nb = = 2", "line 2, column 5"),
        "a.properties": ("# 注释\na=北京\\uD83D\\uDE00\n", "a=1\nb=\\uZZZZ", "line 2, column 3"),
        ".env": ('# 注释\nexport A="北\n京"\n', 'A=1\nB="open', "line 2, column 3"),
    }.items():
        good = "\ufeff" + good.replace("\n", "\r\n")
        put(node, name, good).expect(201)
        assert place in put(node, name, bad).expect(422).text
        assert read(node, name) == good

    bomb = "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 9}]\n" for n in range(9))
    assert "alias" in put(node, "a.yaml", bomb).expect(422).text
    put(node, "a.yaml", "#" * (512 * 1024 + 1)).expect(413)
    assert len(history(node, "a.yaml")) == 1
    put(node, "largest?secret=true", "\x01" * 512 * 1024).expect(201)
    put(node, "typed", "{", {"Content-Type": "application/json"}).expect(422)

    put(node, "schema.json", '{"properties": {"port": {"type": "integer"}}}').expect(201)
    put(node, "b.toml?schema=schema.json", "port = 80").expect(201)
    assert "/port" in put(node, "b.toml", 'port = "x"').expect(422).text
    local = agents.directory / "local.json"
    local.write_text("{}")
    put(node, "schema.json", json.dumps({"$ref": local.as_uri()})).expect(200)
    assert "self-contained" in put(node, "b.toml", "port = 81").expect(422).text

    for number in range(55):
        put(node, "many", str(number))
    assert len(history(node, "many")) == 50
    page = node.get("/v1/config?limit=2").json()
    assert node.get(f"/v1/config?after={page['next']}").json()["files"][0]["name"] == "a.properties"
    request(node.api, BASE + "many", headers={"Basic-Tenant": "other"}).expect(404)


def test_roles_and_quotas_apply(agents):
    node = agents[0]
    start(node)

    def token(name, *options):
        created = json.loads(node.cli("access create --json", name, *options))
        return {"Authorization": f"Bearer {created['token']}"}

    reader, writer = token("reader", "--role=read"), token("writer", "--role=write")
    put(node, "a?secret=true", "x", writer).expect(201)
    request(node.api, BASE + "a?reveal=true", headers=reader).expect(403)
    request(node.api, BASE + "a?reveal=true", headers=writer).expect(200)
    request(node.api, "/v1/config/agent/a", "x", writer, "PUT").expect(403)
    request(node.api, "/v1/tenants/small", {"bytes_max": 100}, method="PUT").expect(200)
    refused = put(node, "a", "x" * 200, token("tenant", "--role=write", "--tenant=small"))
    assert "quota-exceeded" in refused.expect(403).text


@pytest.mark.soak
def test_history_listeners_and_concurrent_edits(agents):
    n1, n2, n3 = agents
    agents.start(nodes=2)
    stale = put(n1, "a", "one\n").expect(201).headers["ETag"]
    wait_text([n2], "a", "one\n")
    source = agents.directory / "a"
    source.write_text("two\n")
    assert "-one\n+two\n" in n1.cli("config set web/a --dry-run", source)
    request(n2.api, BASE + "a?wait=10ms", headers={"If-None-Match": stale}).expect(304)

    url = f"http://127.0.0.1:{n2.api}{BASE}a/watch?listener=streamer"
    with ThreadPoolExecutor() as pool, urlopen(url, timeout=TIMEOUT) as stream:
        events = (json.loads(line[5:])["content"] for line in stream if line.startswith(b"data:"))
        assert next(events) == "one\n"
        path = BASE + "a?wait=5m&listener=poller"
        poll = pool.submit(request, n2.api, path, headers={"If-None-Match": stale})
        wait(lambda: {"poller", "streamer"} <= set(n1.cli("config listeners web/a").split()))
        assert "+two" in n1.cli("config set web/a --by ops -m second", source)
        assert poll.result().text == next(events) == "two\n"
    put(n2, "a", "lost", {"If-Match": stale}).expect(412)
    assert "-one\n+two\n" in n2.cli("config diff web/a")
    assert "-two\n+one\n" in n2.cli("config rollback web/a")
    assert n2.cli("config watch web/a --count 1").startswith("3-")

    start(n3)
    assert n3.cli("config get web/a --version 2") == "two\n"
    assert {"ops", "second"} <= set(n3.cli("config history web/a").split())
    wait(lambda: history(n1, "a") == history(n2, "a") == history(n3, "a"))
    agents.wait_ready()
    edits = parallel(lambda node: put(node, "a?base=3", node.name).status, agents)
    assert sorted(edits) == [200, 412, 412]
    releases = parallel(lambda node: put(node, "b?percent=50", node.name).status, agents)
    assert sorted(releases) == [201, 409, 409]

    # Each side edits while the other is down, which to the store is a partition.
    n2.agent.kill()
    n3.agent.kill()
    put(n1, "a", "left").expect(200)
    n1.agent.kill()
    start(n2)
    put(n2, "a", "right").expect(200)
    start(n1)
    wait(lambda: "config-conflict" in findings(n1) & findings(n2))
    flagged = [each["version"] for each in history(n1, "a") if each["conflict"]]
    assert {read(n2, f"a?version={version}") for version in flagged} == {"left", "right"}
    assert read(n1, "a") == read(n2, "a")
    put(n1, "a", "merged").expect(200)
    wait(lambda: "config-conflict" not in findings(n2))


def test_a_private_file_is_published_as_a_secret(agents, directory):
    node, source = agents[0], directory / "source"
    start(node)
    source.write_text("PW=hunter2")
    for name, mode, flags, is_shown in [
        ("private", 0o600, [], False),
        ("public", 0o644, [], True),
        ("named", 0o600, ["--secret=false"], True),
    ]:
        source.chmod(mode)
        node.cli(f"config set web/{name}.env", source, *flags)
        assert ("hunter2" in node.cli(f"config get web/{name}.env")) == is_shown, name


def test_secrets_and_history_survive_key_retirement_and_both_restores(agents):
    node, other, _ = agents
    start(node)

    def key():
        ring = json.loads((node.data / "keys.json").read_text())["ring"]
        return next(each for each in ring["keys"] if each["id"] == ring["in_use"])

    def replace_key():
        old = key()["id"]
        node.cli("keys rotate")
        node.cli("keys retire", old)
        wait(lambda: (node.data / "keys.json").read_text().count('"secret"') == 1)

    put(node, "db.env?secret=true", "PW=first").expect(201)
    put(node, "db.env", "PW=hunter2").expect(200)
    put(node, "plain", "kept").expect(201)
    for command in ("get web/db.env", "diff web/db.env", "watch web/db.env --json --count 1"):
        assert "PW" not in node.cli(f"config {command}")
    stored = b"".join(path.read_bytes() for path in node.data.rglob("*") if path.is_file())
    # "kept" and "PW=hunter" in base64.
    assert b"a2VwdA" in stored and b"UFc9aHVudGVy" not in stored and b"hunter2" not in stored
    replace_key()
    backup, secret, versions = agents.directory / "backup", key()["secret"], history(node, "db.env")
    node.cli("backup --output", backup)

    replace_key()
    put(node, "db.env", "PW=third").expect(200)
    put(node, "newer", "x").expect(201)
    node.cli("config delete web/plain")
    node.cli("restore --as-new --delete-newer", backup)
    assert node.cli("config get web/db.env --reveal") == "PW=hunter2"
    assert len(history(node, "db.env")) == 4
    assert read(node, "plain") == "kept"
    assert "newer" not in node.cli("config list")
    node.kill()

    other.settings["peer"]["seeds"] = []
    other.settings["node"]["cluster"] = "new"
    start(other)
    other.cli("restore", backup)
    assert "key-missing" in other.get(BASE + "db.env").expect(409).text
    (agents.directory / "peer.secret").write_text(secret)
    for as_new in (False, True):
        other.agent.kill()
        if as_new:
            shutil.rmtree(other.data)
        start(other)
        if as_new:
            other.cli("restore --as-new", backup)
        assert history(other, "db.env") == versions
        assert read(other, "db.env?reveal=true&version=1") == "PW=first"
        assert read(other, "plain") == "kept"
