"""An unchanged app's rows reach the JobFirst services; submitted tasks; the Go client."""

import json
import shlex
import time
from itertools import product
from urllib.parse import urlsplit

import pytest

from harness.nodes import account
from harness.servers.receivers import Receiver, wait_sink
from harness.support import BINARIES, REPOSITORY, SCRIPTS, Process, free_ports, request, run, wait

pytestmark = pytest.mark.soak

USERS = (
    "CREATE TABLE users (id AUTO_ID, username VARCHAR(40) NOT NULL UNIQUE, email TEXT, phone TEXT,"
    " password_hash TEXT, created_at TEXT, status VARCHAR(20) DEFAULT 'active', deleted_at TEXT,"
    " verified BOOLEAN DEFAULT FALSE)"
)
PERMISSIONS = (
    "CREATE TABLE user_permissions (user_id INT, name VARCHAR(20), PRIMARY KEY (user_id, name))"
)


@pytest.fixture
def services(directory):
    port, process = free_ports(), Process(directory / "services.log")
    process.start(BINARIES / "cluster", "services", f"127.0.0.1:{port}")
    yield port
    process.kill()


def start(cluster, topology):
    if topology == "shared":
        cluster[1].db = cluster[2].db = cluster[0].db
        cluster.configure("database", url=cluster[0].db.url)
    cluster.start(USERS, topology=topology)


def wait_owners(cluster):
    """Waits until sinks stop moving to new nodes. Overlapping owners overwrite their counters."""
    seen = {}

    def settled():
        views = [node.get("/v1/sync/targets").json()["items"] for node in cluster]
        sinks = [sink for view in views for sink in view]
        assert all(sink["state"] == "active" and not sink["differing_nodes"] for sink in sinks)
        owners = frozenset((sink["name"], sink["owner"]) for sink in sinks)
        assert len(owners) == len(views[0])
        return time.monotonic() - seen.setdefault(owners, time.monotonic()) > 2

    wait(settled)


def wait_applied(port, **counts):
    def applied():
        found = [service["applied"] for service in request(port, "/").json().values()]
        assert found == [{f"user.{event}": count for event, count in counts.items()}] * 8

    wait(applied)


@pytest.mark.engines("mariadb")
@pytest.mark.parametrize("topology", ["per-node", "shared"])
def test_every_service_applies_each_change_once(cluster, services, topology):
    first, second, third = cluster
    for name in wait(request, services, "/").json():
        cluster.configure(f"sinks.{name}", url=f"http://127.0.0.1:{services}/{name}")
    start(cluster, topology)
    wait_owners(cluster)
    second.register("ann").expect(200)
    wait_applied(services, created=1)
    assert "password" not in request(services, "/").text
    user_id = str(*wait(lambda: third.db.column("SELECT id FROM users") or False))
    request(services, "/unified-auth/api/v1/auth/user?user_id=" + user_id).expect(200)
    assert "1 keys compared, 0 differ" in third.cli("sync verify --target unified-auth")

    def wait_recorded(count):
        """Until then, a new owner could not tell an update from a creation."""
        for name, node in product(request(services, "/").json(), cluster):
            wait(lambda name=name, node=node: wait_sink(node, name)["success"] >= count)

    wait_recorded(1)
    third.db.sql("UPDATE users SET email = 'new@example.org'")
    wait_applied(services, created=1, updated=1)
    wait_recorded(2)
    first.kill()
    third.db.sql("UPDATE users SET status = 'suspended'")
    wait_applied(services, created=1, updated=1, status_changed=1)
    request(services, "/unified-auth/api/v1/auth/user?user_id=" + user_id).expect(404)
    assert "1 keys compared, 0 differ" in wait(third.cli, "sync verify --target unified-auth")
    third.db.sql("UPDATE users SET deleted_at = '2030-01-01'")
    wait_applied(services, created=1, updated=1, status_changed=1, deleted=1)


@pytest.mark.engines("mariadb")
@pytest.mark.parametrize("topology", ["per-node", pytest.param("shared", marks=pytest.mark.soak)])
def test_the_owner_of_a_table_is_killed_mid_queue(cluster, topology):
    with Receiver() as slow, Receiver() as other:
        slow.script = lambda call: 503 if len(slow.tasks) >= 20 else 200
        cluster.configure("sinks.user-service", url=slow.url, retry_interval="20ms")
        cluster.configure("sinks.job-service", url=other.url)
        start(cluster, topology)
        values = ", ".join(f"('u{number}')" for number in range(100))
        cluster[0].db.sql(f"INSERT INTO users (username) VALUES {values}")
        ids = cluster[0].db.column("SELECT id FROM users ORDER BY id")
        other.wait_keys(ids)
        name = wait_sink(cluster[0], state="circuit-open")["owner"]
        owner, survivor, _ = sorted(cluster, key=lambda node: node.name != name)
        wait(lambda: len(survivor.db.column("SELECT id FROM users")) == 100)
        owner.kill()
        delivered = int(next(iter(slow.rows)))
        survivor.db.sql(f"DELETE FROM users WHERE id = {delivered}")
        slow.script = lambda call: 200
        for receiver in (slow, other):
            receiver.wait_keys(set(ids) - {delivered})
            assert len(receiver.tasks) == 101


@pytest.mark.one_engine
def test_a_cluster_wide_sink_reads_a_table(cluster):
    node = cluster[0]
    cluster.start("CREATE TABLE user_quotas (id AUTO_ID, user_id INT, total_quota INT)", nodes=1)
    with Receiver() as receiver:
        sink = f"[sinks.ai-service-quotas]\nurl = '{receiver.url}'\nsource = 'table:user_quotas'"
        request(node.api, "/v1/config/agent/settings.toml", sink, method="PUT").expect(201)
        insert = "INSERT INTO user_quotas (user_id, total_quota) VALUES (7, 100)"
        task = receiver.after(node.db.sql, insert)
        assert (task["event_type"], task["user_id"]) == ("quota.created", 7)
        assert task["data"]["quota"]["total_quota"] == 100


@pytest.mark.ci_engine("postgres")
def test_rows_keep_their_types_and_a_rebuilt_table_loses_no_deletion(cluster):
    node, sql = cluster[0], cluster[0].db.sql
    with Receiver() as receiver:
        cluster.configure("sinks.user-service", url=receiver.url)
        cluster.configure(
            "sinks.unified-auth-permissions", url=receiver.url, source="table:user_permissions"
        )
        cluster.start(USERS, nodes=1)
        # At first the sink is blocked because the database is not ready.
        missing = "unified-auth-permissions"
        wait(lambda: "does not exist" in wait_sink(node, missing, state="blocked")["error"])
        receiver.after(sql, PERMISSIONS, "INSERT INTO user_permissions VALUES (1, 'read')")
        revoked = receiver.after(sql, "DELETE FROM user_permissions")
        assert (revoked["event_type"], revoked["user_id"]) == ("permission.deleted", 1)
        assert revoked["data"]["permission"]["name"] == "read"

        ann, bob, eve = (receiver.after(node.register, name) for name in ("ann", "bob", "eve"))
        updated = receiver.after(sql, "UPDATE users SET verified = TRUE WHERE username = 'ann'")
        assert json.dumps(updated["data"]["changes"]) == '{"verified": true}'
        deleted = receiver.after(sql, "DELETE FROM users WHERE username = 'ann'")
        assert (deleted["user_id"], deleted["username"]) == (ann["user_id"], "ann")
        assert ann["version"] < updated["version"] < deleted["version"]

        sql("ALTER TABLE users DROP COLUMN phone")
        sql(f"DELETE FROM users WHERE id = {bob['user_id']}")
        receiver.wait_keys([eve["user_id"]])


@pytest.mark.engines("mariadb", "postgres")
@pytest.mark.parametrize("first_pass", [False, True])
@pytest.mark.ci_engine("postgres")
def test_recreating_a_table_deletes_the_rows_of_an_interrupted_pass(cluster, first_pass):
    node, insert = cluster[0], "INSERT INTO users (username) VALUES ('ann'), ('bob')"

    def lose_one_response(call):
        receiver.apply([call.json])
        return 503 if call.json["username"] == "bob" else 200

    with Receiver() as receiver:
        receiver.script = lose_one_response
        cluster.configure("sinks.user-service", url=receiver.url, retry_interval="20ms")
        # Without another table that keeps its rows, the drop would count as a wipe.
        node.db.sql(PERMISSIONS, "INSERT INTO user_permissions VALUES (1, 'read')")
        if first_pass:
            cluster.start(USERS, insert, nodes=1)
        else:
            cluster.start(USERS, nodes=1)
            wait_sink(node, state="active")
            node.db.sql(insert)
        receiver.wait_keys(node.db.column("SELECT id FROM users"))
        wait_sink(node, state="circuit-open", success=1)
        node.agent.kill()
        # With another key, the old rows leave no tombstones.
        node.db.sql("DROP TABLE users", "CREATE TABLE users (username VARCHAR(40) PRIMARY KEY)")
        receiver.script = lambda call: 200
        node.start()
        receiver.wait_keys([])


def test_cluster_script_starts_the_services(directory):
    def script(*arguments, code=0):
        return run(SCRIPTS / "cluster", *arguments, "--dir", directory, code=code)

    try:
        script("up", "--services", "-n", 2, "--base-port", free_ports(30))
        env = dict(word.split("=", 1) for word in shlex.split(script("env")))
        proxy, services = (urlsplit(env[name]).port for name in ("PROXY_1", "SERVICES"))
        account(proxy, "register", "ann").expect(200)
        wait_applied(services, created=1)
    finally:
        script("down", code=None)
    with pytest.raises(ConnectionRefusedError):
        request(services, "/")


def test_service_tasks(agents):
    node = agents[0]

    def submit(task_id, status=202, **fields):
        task = {
            "task_id": task_id,
            "source_service": "billing",
            "target_service": "ai-service",
            "data_type": "user",
            "data": {"id": 1, "password": "x"},
            "sync_mode": "realtime",
            "timestamp": "2025-09-19T08:15:47.123456789+08:00",
        }
        request(node.api, "/v1/sync/tasks", task | fields).expect(status)

    def wait_status(task_id, status):
        wait(lambda: node.get(f"/v1/sync/tasks/{task_id}").json()["status"] == status)

    with Receiver() as one, Receiver() as two:
        for name, receiver in (("ai-service", one), ("ai-service-2", two)):
            agents.configure(f"sinks.{name}", url=receiver.url, interval="1h")
        agents.configure("sync", queue_max=2)
        agents.start(nodes=1)
        submit("slow", sync_mode="batch")
        node.agent.kill()
        node.start()
        wait(submit, "urgent")
        wait_status("urgent", "completed")
        assert list(one.tasks) == list(two.tasks) == ["slow", "urgent"]
        assert one.tasks["urgent"]["data"]["user"] == {"id": 1}
        assert one.calls[-1].headers["x-sync-source"] == "billing"
        submit("urgent", 200)
        submit("urgent", 409, data={"id": 2})
        for field in ("target_service", "data_type", "data", "sync_mode", "timestamp", "typo"):
            submit("bad", 400, **{field: "?"})

        two.script = lambda call: 400 if call.json["task_id"] == "old" else 503
        submit("old")
        wait_status("old", "failed")
        wait_sink(node, "ai-service-2", dead_letters=1)
        submit("new", data_type="user.deleted")
        wait_status("new", "retrying")
        submit("more", 429)
        two.script = lambda call: 200
        wait_sink(node, "ai-service-2", dead_letters=0, success=3)
        assert "superseded" in node.cli("sync task get old")
        counts = node.get("/v1/sync/stats").json()["sync_targets"]["ai-service-2"]
        assert counts == {"success": 3, "failed": 1}


def test_go_client(agents, monkeypatch):
    monkeypatch.chdir(REPOSITORY / "agent/clients/go")
    assert run("gofmt", "-l", ".") == ""
    run("go", "vet", ".")
    with Receiver() as receiver:
        agents.configure("sinks.user-service", url=receiver.url, interval="100ms")
        agents.start(nodes=2)
        urls = " ".join(f"http://127.0.0.1:{node.api}" for node in agents[:2])
        run("go", "test", "-count=1", "-vet=off", ".", env={"AGENT_URLS": urls})
        receiver.wait_keys([7])
