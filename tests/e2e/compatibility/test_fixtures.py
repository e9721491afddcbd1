"""This agent on what the release 881e706 stored (`tests/fixtures/record_features.py`)."""

import json
from contextlib import ExitStack, closing

import pytest

from harness.cluster import Cluster
from harness.networks import Namespace, require_root
from harness.servers.receivers import Receiver, put, wait_sink
from harness.steps.recorded import APPLE, assert_subset, assert_values, clock_at
from harness.support import REPOSITORY, request, run, wait

FIXTURES = REPOSITORY / "tests/fixtures/881e706"
RECORDED = json.loads((FIXTURES / "recorded.json").read_text())


def unpack(nodes, name):
    """Gives the first node a recorded data directory, and all nodes its cluster name and secret."""
    node = nodes[0]
    node.data.mkdir()
    run("tar", "-xzf", FIXTURES / f"{name}.tar.gz", "--no-same-owner", "-C", node.data)
    nodes.configure("node", cluster=name)
    nodes.configure("peer", secret_file=str(node.data / "peer.secret"))
    return node


def start(node):
    node.start()
    wait(lambda: node.get("/readyz").expect(200))
    return node


def events(receiver):
    return sorted((task["user_id"], task["event_type"]) for task in receiver.tasks.values())


@pytest.fixture
def receiver():
    with Receiver() as server:
        yield server


def test_tokens_keep_their_roles_and_tenants(agents):
    agents.configure("api", auth="always")
    node = start(unpack(agents, "features"))

    def status(token, method, path, **headers):
        headers["Authorization"] = f"Bearer {RECORDED['tokens'][token]}"
        return request(node.api, path, {} if method == "PUT" else None, headers, method).status

    assert status("admin", "GET", "/v1/access/tokens") == 200
    assert status("reader", "GET", "/v1/data/users/1") == 200
    assert status("reader", "PUT", "/v1/data/users/1") == 403
    assert status("tenant", "GET", "/v1/data/users/1") == 404
    assert status("tenant", "PUT", "/v1/data/users/1") == 200
    assert status("tenant", "GET", "/v1/data/users/1", **{"Basic-Tenant": "default"}) == 403
    assert status("expired", "GET", "/v1/data/users/1") == 401
    assert status("revoked", "GET", "/v1/data/users/1") == 401


def test_shared_files_keep_their_history_and_secrets(agents):
    node = start(unpack(agents, "features"))
    assert node.get("/v1/config/web/app.toml").expect(200).text == "# 注释\r\nport = 81\r\n"
    history = node.get("/v1/config/web/app.toml/history").json()["versions"]
    assert_subset(RECORDED["history"], history)
    assert node.cli("config get web/db.env --reveal") == "PASSWORD=hunter2\n"
    node.get("/v1/config/web/deleted.txt").expect(404)
    node.cli("config rollback web/app.toml")
    assert node.cli("config get web/app.toml") == "port = 80\n"


def test_stored_log_lines_are_found(agents):
    node = start(unpack(agents, "features"))
    lines = node.get("/v1/logs?limit=10000").json()["lines"]
    assert_subset(RECORDED["log_lines"], lines[: len(RECORDED["log_lines"])])
    errors = node.get("/v1/logs?source=web.log&level=error").json()["lines"]
    assert [line["text"] for line in errors] == ["ERROR 订单 2 failed password=***"]


def test_a_sink_resumes_with_its_ledger_dead_letters_and_statistics(agents, receiver):
    agents.configure("sinks.user-service", url=receiver.url)
    node = start(unpack(agents, "features"))
    wait_sink(node, state="active", success=3, failed=2, dead_letters=2)
    assert events(receiver) == [(4, "user.created")]
    assert_subset(RECORDED["dead_letters"], node.get("/v1/sync/dead-letters").json()["items"])

    ann = {"username": "ann", "status": "suspended", "email": "ann@example.org"}
    data = receiver.after(put, node, 1, **ann)["data"]
    assert (data["old_status"], data["changes"]) == ("active", {"status": "suspended"})
    node.cli("sync retry")
    wait_sink(node, success=6, dead_letters=0)
    assert {letter["task_id"] for letter in RECORDED["dead_letters"]} < receiver.tasks.keys()
    assert receiver.tasks["t1"]["data"]["quota"] == {"id": 7, "note": "rejected"}


@pytest.fixture
def linked(directory):
    """The primary's node and the standby's, on a network where their recorded ports are free."""
    require_root()
    with closing(Namespace()) as network, network, ExitStack() as stack:
        nodes = []
        for name, port in ("east", 9410), ("west", 9420):
            site = stack.enter_context(Cluster(directory / name))
            site.add(1)
            site.configure("peer", listen=f"127.0.0.1:{port}")
            nodes.append(unpack(site, name))
        yield nodes


def test_a_link_reconnects_and_sends_what_the_standby_lacks(linked):
    east, west = linked
    start(west)
    assert west.get("/v1/data/users/2").json() == {"username": "bob"}
    assert "standby" in request(west.api, "/v1/data/users/9", {}, method="PUT").expect(503).text
    assert west.cli("config get web/db.env --reveal") == "PASSWORD=hunter2\n"
    start(east)
    wait(lambda: west.get("/v1/data/users/3").json() == {"username": "eve"})
    wait(lambda: west.get("/v1/data/users/2").expect(404))
    assert "the clusters match" in wait(west.cli, "sync verify --link dr")
    assert "expired" in west.cli("link add -", input=RECORDED["invitation"], code=1)


def test_an_invitation_is_accepted_on_the_day_it_was_made(linked):
    clock = clock_at(RECORDED["invited_at"] + 60)
    for node in linked:
        node.start_app()
        node.write_config()
        node.agent.start(node.binary, "run", "--config", node.config, env=clock)
    for node in linked:
        wait(lambda node=node: node.get("/readyz").expect(200))
    _, west = linked
    west.cli("link add -", input=RECORDED["invitation"])
    wait(lambda: west.get("/v1/data/orders/1").json() == {"total": 5})


def wait_tags(nodes, *names):
    query = "SELECT name, tag FROM tags LEFT JOIN items ON id = item"
    nodes.wait_rows(query, [(name, "水果") for name in names], nodes[:2])


@pytest.mark.engines("sqlite", "mariadb", "postgres")
def test_a_database_resumes_with_its_outbox_and_table_sink(cluster, engine, receiver):
    first, second, _ = cluster
    first.db.load(FIXTURES / f"{engine}.sql")
    outbox = "SELECT 1 FROM _basic_agent" + (".outbox" if engine == "postgres" else "_outbox")
    assert first.db.sql(outbox)
    unpack(cluster, engine)
    sink = {"url": receiver.url, "source": "table:items", "entity": "user"}
    first.settings["sinks.user-service"] = sink
    cluster.start(nodes=2)

    cluster.wait_items(cluster[:2], apple=APPLE, pear=21, plum=5)
    wait_tags(cluster, "apple", "pear")
    assert_values(second.db)
    wait_sink(first, success=9, failed=0)
    ids = dict(first.db.sql("SELECT name, id FROM items"))
    pending = [(ids["pear"], "user.updated"), (4, "user.deleted"), (ids["plum"], "user.created")]
    assert events(receiver) == pending

    # The triggers still capture, and the recorded rows take updates from another node.
    first.add_item("kiwi", 6)
    second.db.sql("UPDATE items SET amount = 22 WHERE name = 'pear'")
    cluster.wait_items(cluster[:2], apple=APPLE, pear=22, plum=5, kiwi=6)
    wait(lambda: first.db.sql(outbox) == [])
    # Any two nodes are advised to add a witness.
    wait(lambda: all("witness" in problem["next"] for problem in first.replica()["problems"]))
    assert first.conflicts() == []


@pytest.mark.engines("sqlite", "mariadb", "postgres")
def test_a_backup_restores_its_rows_into_a_new_cluster(cluster, engine):
    first, second, _ = cluster
    cluster.start(nodes=2)
    first.cli("restore --all", FIXTURES / f"{engine}.backup")
    cluster.wait_items(cluster[:2], apple=APPLE, pear=20, lime=4)
    wait_tags(cluster, "apple", "pear", "lime")
    assert_values(second.db)
    assert first.get("/v1/data/notes/1").json() == {"text": "in the backup"}
    assert first.cli("config get web/app.toml") == "port = 80\n"
    first.add_item("kiwi", 6)
    cluster.wait_items(cluster[:2], apple=APPLE, pear=20, lime=4, kiwi=6)
