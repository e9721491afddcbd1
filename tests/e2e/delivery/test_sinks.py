"""Delivery from a collection: formats, failures, dead letters and verification."""

import base64
import json
import secrets
import signal
import threading
import time
from contextlib import closing
from urllib.parse import unquote

import pytest
from cloudevents.core.bindings.http import HTTPMessage, from_http_event
from standardwebhooks import Webhook

from harness.servers.receivers import Receiver, Relay, delete, put, put_locally, put_many, wait_sink
from harness.support import TIMEOUT, free_ports, request, wait

FAST = {"retry_interval": "20ms", "health_interval": "100ms", "interval": "50ms"}


@pytest.fixture
def receiver():
    with Receiver() as server:
        yield server


@pytest.fixture
def start(agents, receiver):
    """Starts agents with a sink for the receiver, and returns the first."""

    def start(name="user-service", nodes=1, **settings):
        sink = {"url": receiver.url, "source": "collection:users"} | FAST | settings
        agents.configure(f"sinks.{name}", **sink)
        agents.start(nodes=nodes)
        # A handover while the nodes join would repeat deliveries.
        for node in agents[:nodes]:
            wait_sink(node, name, state="active", differing_nodes=[])
        return agents[0]

    return start


def letters(node, count):
    wait(lambda: len(node.get("/v1/sync/dead-letters").json()["items"]) == count)
    return {each["key"]: each for each in json.loads(node.cli("sync dead-letters --json"))["items"]}


def wait_finding(node, code):
    wait(lambda: code in {each["code"] for each in node.get("/v1/status").json()["findings"]})


def reload(node):
    node.write_config()
    node.agent.child.send_signal(signal.SIGHUP)


def test_events_filter_roles_and_secrets(start, receiver):
    node = start(filter="role != 'guest'", roles={"admin": "system_admin"}, secret_fields=["ssn"])
    user = {"username": "ann", "role": "admin", "status": "active", "PasswordHash": "hidden"}
    user |= {"list": [{"ssn": "hidden"}], "text": '{"api_key": "hidden"}'}
    user |= {"secret_key": "hidden", "reset_token_hash": "hidden"}
    put(node, 8, role="guest")
    put(node, 9, role="guest")
    delete(node, 9)
    created = receiver.after(put, node, 1, **user)
    assert (created["event_type"], created["user_id"]) == ("user.created", 1)
    assert created["data"]["user"]["role"] == "system_admin"
    assert receiver.calls[0].headers["x-sync-task-id"] == created["task_id"]
    preview = node.cli("sync targets test user-service")
    assert f"POST {receiver.url}/api/v1/users/sync" in preview and created["task_id"] in preview
    assert receiver.after(put, node, 1, **user, phone="5")["data"]["changes"] == {"phone": "5"}

    wait_sink(node, success=2)
    node.agent.kill()
    node.start()
    data = receiver.after(wait, lambda: put(node, 1, **user | {"status": "suspended"}))["data"]
    assert (data["old_status"], data["new_status"]) == ("active", "suspended")
    assert receiver.after(put, node, 1, role="guest")["event_type"] == "user.deleted"
    receiver.after(request, node.api, "/v1/data/users/2?ttl=2s", user, method="PUT")
    receiver.wait_keys([])
    assert not any(b"hidden" in call.body for call in receiver.calls)


def test_cloudevents_and_signatures_are_accepted_by_their_libraries(start, receiver, directory):
    keys = ["whsec_" + base64.b64encode(secrets.token_bytes(32)).decode() for _ in range(2)]
    (directory / "secret").write_text("\ufeff" + "\r\n".join(keys))
    (directory / "token").write_text("t0ken\n")
    files = {f"{name}_file": str(directory / name) for name in ("secret", "token")}
    node = start("crm", fields={"city": "address.city"}, **files)
    put(node, "梁", address={"city": "深圳"}, phone="5")
    call = wait(lambda: receiver.calls[0])
    for key in keys:
        Webhook(key).verify(call.body, call.headers)
    event = from_http_event(HTTPMessage(call.headers, call.body))
    assert (event.get_type(), event.get_subject()) == ("user.created", "梁")
    assert event.get_data() == {"city": "深圳"}
    assert call.headers["authorization"] == "Bearer t0ken"
    assert "t0ken" not in node.cli("sync targets test crm")


def test_templates_keep_data_as_data(start, receiver):
    node = start(
        "crm",
        method="{{ 'DELETE' if event == 'deleted' else 'PUT' }}",
        path="/people/{{ data.username }}?name={{ data.username }}",
        headers={"X-Name": "{{ data.username }}"},
        body='{"name": {{ data.username }}, "mail": {{ data.email | tojson }} }',
    )
    name = '../a"\r\nX-Admin: 1?b#c&d={{ 1 }}\\梁'
    put(node, 1, username=name, email=name)
    call = wait(lambda: receiver.calls[0])
    path, query = call.path.split("?name=")
    assert list(map(unquote, path.split("/"))) == ["", "people", name]
    assert unquote(query) == unquote(call.headers["x-name"]) == name and "&" not in query
    assert call.json == {"name": name, "mail": name}
    delete(node, 1)
    wait(lambda: (receiver.calls[1].method, receiver.calls[1].path) == ("DELETE", call.path))
    for key, username in enumerate(("bob", "..", ""), 2):
        put(node, key, username=username)
    dead = letters(node, 3)
    assert "data.email is missing" in dead["2"]["error"]
    assert "segment" in dead["3"]["error"] and "segment" in dead["4"]["error"]


def test_bad_settings_are_refused_at_start(agents, receiver, directory):
    node = agents[0]
    for settings, cause in (
        ({"body": "{{ data"}, "syntax error"),
        ({"body": "{{ dta.id }}"}, "unknown variable dta"),
        ({"body": "{{ data.email }}", "fields": {"id": "id"}}, "data.email"),
        ({"fields": {"hash": "password_hash"}}, "secret field"),
        ({"fields": {"hash": "user_pass"}}, "secret field"),
        ({"fields": {"key": "session_key"}}, "secret field"),
        ({"filter": "role =="}, "filter"),
        ({"source": "table:users"}, "[database]"),
        ({"source": "collection:agent.keys"}, "source"),
        ({"mode": "batch", "path": "/{{ key }}"}, "batch"),
        ({"token_file": str(directory / "absent")}, "absent"),
    ):
        node.settings["sinks.user-service"] = {"url": receiver.url} | settings
        node.write_config()
        assert cause in node.cli("run", code=None)


def test_retries_respect_retry_after_and_the_rate_limit(start, receiver):
    responses = [500, (500, b"", {"Retry-After": "1"})]
    receiver.script = lambda call: responses and responses.pop(0)
    node = start(rate_limit=20)
    put(node, 1)
    wait_sink(node, success=1, retries=2, failed=0)
    assert len({call.body for call in receiver.calls}) == 1
    put_many(node, range(2, 12))
    receiver.wait_keys(range(1, 12))
    # Lower bounds, which a slow machine cannot break.
    times = [call.time - receiver.calls[1].time for call in receiver.calls]
    assert times[2] >= 1 and times[-1] >= 1.5


def test_near_realtime_sends_the_latest_state_once_per_interval(start, receiver):
    node = start(mode="near-realtime", interval="1s")
    began = time.monotonic()
    for count in range(50):
        put(node, 1, count=count)
    wait(lambda: receiver.rows["1"]["count"] == 49)
    assert len(receiver.calls) <= 2 + time.monotonic() - began


def test_receivers_that_hang_stream_or_redirect(start, receiver):
    done = threading.Event()

    def endless():
        while not done.wait(0.01):
            yield b"x" * 1000

    scripts = {
        "hangs": lambda: done.wait(TIMEOUT) and 200,
        "streams": lambda: (200, endless()),
        "redirects": lambda: (307, b"", {"Location": f"{receiver.url}/elsewhere"}),
    }
    receiver.script = lambda call: scripts[call.json["user_id"]]()
    node = start(timeout="1s", retries=0)
    put_many(node, scripts)
    dead = letters(node, 2)
    assert "did not respond" in dead["hangs"]["error"] and "307" in dead["redirects"]["error"]
    done.set()
    wait_sink(node, success=2, dead_letters=1)
    assert all(call.path != "/elsewhere" for call in receiver.calls)


def test_only_the_rejected_items_of_a_batch_become_dead_letters(start, receiver):
    receiver.script = lambda call: 400 if b'"bad-' in call.body else 200
    node = start(mode="batch", batch_size=10)
    put_many(node, [*range(27), "bad-1", "bad-2", "bad-3"])
    receiver.wait_keys(range(27))
    assert [call.path for call in receiver.calls].count("/api/v1/users/sync/batch") == 3
    dead = letters(node, 3)
    wait_finding(node, "sink-dead-letters")
    assert "400" in node.cli("sync dead-letters show", dead["bad-1"]["id"])
    put(node, "bad-1", note="newer")
    wait_sink(node, failed=4)
    receiver.script = lambda call: 200
    put(node, "bad-2", note="newer")
    node.cli("sync dead-letters drop", dead["bad-3"]["id"])
    assert list(letters(node, 1)) == ["bad-1"]
    node.cli("sync retry")
    letters(node, 0)
    receiver.wait_keys([*range(27), "bad-1", "bad-2"])
    assert receiver.rows["bad-1"]["note"] == "newer"
    assert "sink-drop" in node.get("/v1/audit").text


@pytest.mark.soak
def test_the_owner_is_killed_mid_queue(start, agents, receiver):
    receiver.script = lambda call: 503 if len(receiver.tasks) >= 50 else 200
    put_many(start(nodes=3), range(200))
    owner = wait_sink(agents[0], state="circuit-open")["owner"]
    next(node for node in agents if node.name == owner).kill()
    receiver.script = lambda call: 200
    receiver.wait_keys(range(200))
    assert len({call.json["task_id"] for call in receiver.calls}) == 200
    assert len(receiver.calls) < 250


@pytest.mark.soak
def test_both_sides_of_a_partition_deliver_and_the_winner_is_sent_last(start, agents, receiver):
    first, second, _ = agents
    with closing(Relay(first)) as one, closing(Relay(second)) as two:
        second.settings["peer"]["seeds"] = [one.address]
        start(nodes=2)
        receiver.after(put, first, 0)
        for node in (first, second):
            wait_sink(node, success=1)
        one.cut = two.cut = True
        for node in (first, second):
            wait_sink(node, owner=node.name)
            receiver.after(put_locally, node, node.name)
        # The older write arrives after the newer one.
        receiver.script = lambda call: 503 if b"older" in call.body else 200
        put_locally(first, 0, note="older")
        wait_sink(first, state="circuit-open", success=2)
        receiver.after(put_locally, second, 0, note="newer")
        wait_sink(second, success=3)
        receiver.script = lambda call: 200
        wait_sink(first, success=3)
        one.cut = two.cut = False
        wait(lambda: b"newer" in [c.body for c in receiver.calls if c.json["user_id"] == 0][-1])
        assert len(receiver.tasks) == 5
        # The statistics include both sides, and the repeat.
        wait(lambda: all(wait_sink(node)["success"] >= 6 for node in (first, second)))


@pytest.mark.soak
def test_a_target_is_down_while_the_feed_overflows_and_tombstones_expire(start, agents, receiver):
    port = free_ports()
    agents.configure("sinks.job-service", url=f"http://127.0.0.1:{port}", **FAST)
    agents.configure("replication", tombstone_age="1s")
    with Receiver(port) as before:
        node = start()
        put_many(node, [1, 2])
        before.wait_keys([1, 2])
    wait_finding(node, "sink-failing")
    put(node, 3)
    wait_sink(node, "job-service", state="circuit-open")
    delete(node, 1)
    put(node, 4)
    receiver.wait_keys([2, 3, 4])
    head = node.get("/v1/sync/stats").json()["feed"]["head"]
    for _ in range(1060):
        put_many(node, range(250), "noise")
    assert node.get("/v1/sync/stats").json()["feed"]["floor"] > head
    wait(lambda: node.get("/v1/data/users/1/history").expect(404))
    with Receiver(port) as after:
        after.wait_keys([3, 4])
        wait(lambda: after.rows["1"] is None)
        wait_sink(node, "job-service", failed=0, state="active")


def test_a_sink_added_on_one_node_is_served_there_and_reported(agents, receiver):
    agents.start(nodes=2)
    node = agents[1]
    put(node, 1, role="admin")
    sink = node.settings["sinks.user-service"] = {"url": receiver.url, "backfill": False}
    reload(node)
    wait_sink(node, state="active", owner="n2", differing_nodes=["n1"])
    wait_finding(node, "sink-settings-differ")
    put(agents[0], 2)
    receiver.wait_keys([2])
    for roles, role in ({"*": "guest"}, "guest"), ({}, "admin"), ({"*": "guest"}, "guest"):
        # A reload forgets a delivery whose response is still under way.
        wait_sink(node, success=len(receiver.tasks))
        sink["roles"] = roles
        assert receiver.after(reload, node)["data"]["changes"] == {"role": role}
    receiver.rows.clear()
    node.cli("sync targets backfill user-service")
    receiver.wait_keys([1, 2])
    assert "remove" in node.cli("sync targets forget user-service", code=1)
    del node.settings["sinks.user-service"]
    reload(node)
    assert json.loads(wait(node.cli, "sync targets forget user-service --json"))["count"] >= 3


def test_verify_and_repair(start, agents, receiver):
    agents.configure("sinks.resume-service", url=receiver.url, source="collection:resumes")
    node = start(verify_interval="300ms")
    for key in range(4):
        receiver.after(put, node, key, username=f"u{key}", email="right")
    delete(node, 3)
    wait_sink(node, success=5)
    node.cli("sync verify --target user-service")
    assert "unverifiable" in node.cli("sync verify --target resume-service", code=1)

    receiver.rows |= {"1": {"username": "u1", "email": "wrong"}, "2": None, "3": {"id": 3}}
    ratio = 'basic_agent_sink_consistency_ratio{target="user-service"} 0.25'
    wait(lambda: ratio in node.get("/metrics").text)
    wait_finding(node, "sink-inconsistent")
    for command in ("repair", "verify"):
        words = " ".join(node.cli(f"sync {command} --target user-service", code=1).split())
        assert 'user-service 1 email "right" "wrong"' in words and "3 differ" in words
    assert "repaired: 3" in node.cli("sync repair --target user-service --apply")
    node.cli("sync verify --target user-service")
    assert "sink-repair" in node.get("/v1/audit").text


@pytest.mark.soak
def test_too_many_dead_letters_stop_the_sink_and_lose_nothing(start, receiver):
    node = start(fields={"name": "name"})
    for first in range(0, 10_000, 250):
        put_many(node, range(first, first + 250))
    wait_sink(node, dead_letters=10_000)
    put(node, "good", name="ann")
    assert "dead letters" in wait_sink(node, state="blocked")["error"]
    node.cli("sync dead-letters drop --all")
    receiver.wait_keys(["good"])
