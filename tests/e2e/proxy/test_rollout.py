"""Hot reload of the agent's settings, and traffic splits."""

import http.client
import json
import os
import signal
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness.nodes import account
from harness.support import TIMEOUT, free_ports, repeating, request, wait

# The wide margin keeps a busy machine from looking like a slow release.
QUICK = ("--step-duration", "1s", "--requests-min", 10, "--latency-margin", "5s")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        app = self.server
        app.paths.add(self.path)
        if self.path.startswith("/held"):
            app.release.wait(TIMEOUT)
        status, delay = (app.status, app.delay) if self.path == "/" else (app.health, 0)
        time.sleep(delay)
        with suppress(ConnectionError):
            self.send_response_only(status)
            self.send_header("Content-Length", "0")
            self.end_headers()


class App(ThreadingHTTPServer):
    """A server that can be made slow or faulty while its health check passes."""

    request_queue_size = 128
    status, delay, health = 200, 0, 200


@contextmanager
def serving(port):
    with App(("127.0.0.1", port), Handler) as app:
        app.paths, app.release = set(), threading.Event()
        threading.Thread(target=app.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield app
        finally:
            app.release.set()
            app.shutdown()


@pytest.fixture
def apps(agents):
    """The apps of the three nodes. n1 and n2 are blue, and n3 is green."""
    for node, color in zip(agents, ("blue", "blue", "green"), strict=True):
        node.settings["node"]["labels"] = {"color": color}
        node.start_app = lambda: None
    with ExitStack() as stack:
        yield [stack.enter_context(serving(node.app_port)) for node in agents]


def migration(node, **expected):
    found = node.get("/v1/migration").json()["migration"]
    assert found | expected == found
    return found


def findings(node, code):
    return str([each for each in node.get("/v1/status").json()["findings"] if each["code"] == code])


def reload(node):
    node.write_config()
    return json.loads(node.cli("reload --json"))


def load(*nodes, status=(200,)):
    def get(node):
        assert request(node.proxy, "/").status in status

    return repeating(*[lambda node=node: get(node) for node in nodes])


def test_reload_changes_open_connections_without_dropping_them(agents, apps):
    agents.start(nodes=1)
    node, app = agents[0], apps[0]

    def status(connection):
        response = connection.getresponse()
        response.read()
        assert not response.will_close
        return response.status

    connection = http.client.HTTPConnection("127.0.0.1", node.proxy, timeout=TIMEOUT / 2)
    with closing(connection):
        with load(node, node):
            connection.request("GET", "/held")
            wait(lambda: "/held" in app.paths)
            node.settings['routes."/held"'] = {"response_timeout": "50ms"}
            node.settings["proxy"].update(strategy="latency", workers=2)
            node.settings["app"]["health"] = "/up"
            outcome = reload(node)
            assert outcome["applied"] == ["[app] health", "[proxy] strategy", '[routes."/held"]']
            assert outcome["restart_required"] == ["[proxy] workers"]
            request(node.proxy, "/held").expect(504)
            app.release.set()
            assert status(connection) == 200
            app.release.clear()
        wait(lambda: "/up" in app.paths)
        assert "latency" in node.cli("proxy")
        assert "[proxy] workers" in findings(node, "restart-required")
        assert 'route="/held"' in node.get("/metrics").text

        del node.settings['routes."/held"']
        node.settings["proxy"]["response_timeout"] = "100ms"
        node.settings["node"]["labels"] = {"color": "red"}
        node.write_config()
        node.agent.child.send_signal(signal.SIGHUP)
        wait(lambda: "SIGHUP" in node.cli("audit"))
        connection.request("GET", "/held")
        assert status(connection) == 504
    assert '"red"' in node.get("/v1/members").text
    assert 'route="/held"' not in node.get("/metrics").text


def test_bad_file_changes_nothing(agents, apps):
    agents.start(nodes=1)
    node = agents[0]
    node.settings["proxy"]["strategy"] = "latency"
    node.write_config()
    good = node.config.read_text()
    line = good.count("\n") + 1

    def rejected(words):
        assert words in request(node.api, "/v1/settings/reload", {}).text
        assert words in findings(node, "settings-invalid")
        assert node.get("/v1/status").json()["proxy"]["strategy"] == "round-robin"
        request(node.proxy, "/").expect(200)

    for tail, words in [
        ("[log", f"agent.toml:{line}:5"),
        ("[log]\nlevle = 'debug'", "unknown key"),
        ("[routes.'/a']\nresponse_timeout = 'soon'", "soon"),
        ("#" * 2**20, "1 MiB"),
    ]:
        node.config.write_text(good + tail)
        rejected(words)
    node.config.unlink()
    rejected("no such file")
    os.mkfifo(node.config)
    rejected("could not be read within")
    node.config.unlink()
    node.config.write_text("\ufeff# 配置\n" + good, newline="\r\n")
    assert node.cli("reload") == "applied: [proxy] strategy\n"
    assert findings(node, "settings-invalid") == findings(node, "restart-required") == "[]"


def test_cluster_wide_settings(agents, apps):
    first, own, late = agents
    own.settings["proxy"]["strategy"] = "least-connections"
    agents.start(nodes=2)
    path = "/v1/config/agent/settings.toml"

    def publish(text):
        return request(first.api, path, text, method="PUT")

    def strategies(*nodes):
        return [node.get("/v1/status").json()["proxy"]["strategy"] for node in nodes]

    with load(first, own):
        publish("[proxy]\nstrategy = 'latency'").expect(201)
        publish("[proxy]\nstrategy = 'two-choices'").expect(200)
        wait(lambda: strategies(first, own) == ["two-choices", "least-connections"])
    wait(lambda: reload(own)["overridden"] == ["[proxy] strategy"])
    for text, error in [
        ("[proxy]\nstrategy = 'best'", "settings.toml:2:1"),
        ("[events]\ncommand = ['true']", "cannot be set cluster-wide"),
        (f"[proxy]\naccess_log = '{agents.directory}/log'", "cannot be set cluster-wide"),
    ]:
        assert error in publish(text).expect(422).text
    late.start()
    wait(lambda: late.get("/readyz").expect(200))
    assert strategies(late) == ["two-choices"]
    request(first.api, f"{path}/rollback", {}).expect(200)
    wait(lambda: strategies(first, late) == ["latency"] * 2)

    url = f"http://127.0.0.1:{first.app_port}"
    sink = f"[sinks.audit]\nurl = '{url}'\nsource = 'collection:c'\nhealth = '/sink'\n"
    publish(f"{sink}token_file = '{first.config}'").expect(422)
    publish(sink).expect(200)
    wait(lambda: "/sink" in apps[0].paths)

    logged = late.agent.log.read_text
    assert "TRACE" not in logged() and "DEBUG" not in logged()
    publish("[log]\nlevel = 'trace'\n[proxy]\nstrategy = 'latency'").expect(200)
    wait(lambda: late.rotation("/") and ("TRACE" in logged() or "DEBUG" in logged()))
    request(first.api, path, method="DELETE").expect(200)
    wait(lambda: strategies(first, late) == ["round-robin"] * 2)


@pytest.mark.soak
def test_bad_group_is_rolled_back(agents, apps):
    agents.start()
    first, second, _ = agents
    first.cli("migrate switch --to color=blue")
    for fault, reason in [
        ({"delay": 0.3}, "latency"),
        ({"delay": 0, "status": 500}, "errors"),
        ({"status": 200, "health": 503}, "no healthy server"),
    ]:
        with load(*agents, *agents, status=(200, 500)):
            wait(first.cli, "migrate start --to color=green")
            vars(apps[2]).update(fault)
            began = time.monotonic()
            assert reason in second.cli("migrate status --wait", code=1)
            # A failed health check first has to reach `probes_down`.
            assert time.monotonic() - began < 10 or "health" in fault
        wait(lambda: migration(second, state="aborted", percent=0, unconfirmed=[]))
        assert all("n3" not in node.rotation("/") for node in agents)
        assert reason in findings(first, "migration-rolled-back")


@pytest.mark.soak
def test_migration_from_a_plain_server_outlives_its_driver(agents, apps):
    agents.start()
    port = free_ports()
    with serving(port):
        agents[0].cli("register legacy --address", f"127.0.0.1:{port}")
        wait(agents[0].cli, "migrate switch --to legacy")
        wait(lambda: all(node.rotation("/") == {"legacy"} for node in agents))
        agents[0].cli("migrate start --to !legacy", *QUICK)
        waiting = wait(lambda: migration(agents[1], state="waiting", percent=5))
        assert "too little traffic" in waiting["message"]
        driver, *others = sorted(agents, key=lambda node: node.name != waiting["driver"])
        with load(*others, *others):
            wait(lambda: migration(driver)["percent"] > 5)
            driver.kill()
            assert others[0].cli("migrate status --wait").startswith("completed")
            assert "legacy" not in others[0].rotation("/")
            others[1].cli("migrate switch --back")
            wait(lambda: others[0].rotation("/") == {"legacy"})
        driver.start()
        wait(lambda: driver.rotation("/") == {"legacy"})


def test_blue_green_affinity_and_refusals(agents, apps):
    agents.configure("proxy", affinity="cookie")
    agents.start()
    node, other, _ = agents
    for words, error in [
        ("start --to color=gren", "no healthy server"),
        ("switch --to color=gren", "no healthy server"),
        ("start --to =", "a group is"),
        ("start --to n3 --from n3", "must differ"),
        ("start --to n3 --steps 50,5,100", "rising"),
        ("switch --to n3 --percent 101", "between 0 and 100"),
        ("switch --back", "not split"),
        ("abort", "no migration"),
    ]:
        assert error in node.cli(f"migrate {words}", code=None)
    assert node.cli("migrate status") == "traffic is not split\n"

    with load(node, other):
        node.cli("migrate switch --to color=green")
        assert node.rotation("/") == {"n3"}
        cookie = {"Cookie": request(node.proxy, "/").headers["Set-Cookie"].split(";")[0]}
        node.cli("migrate switch --back")
        assert request(node.proxy, "/", headers=cookie).node != "n3"

    node.cli("migrate start --to color=green")
    assert {request(node.proxy, "/", headers=cookie).node for _ in range(10)} == {"n3"}
    wait(lambda: migration(other, percent=5))
    assert "in progress" in other.cli("migrate start --to n1", code=1)
    other.cli("migrate promote")
    migration(other, percent=50)
    assert "basic_agent_migration_share_ratio 0.5" in other.get("/metrics").text
    assert other.cli("migrate abort --why", "回滚").startswith("aborted: 回滚")
    other.cli("migrate clear")
    agents.wait_ready()


@pytest.mark.engines("sqlite")
@pytest.mark.soak
def test_one_server_becomes_a_cluster_and_one_server_again(cluster):
    """Follows agent/docs/extras/traffic-splits.md."""
    old, *new = cluster
    cluster.start(nodes=1)
    old.register("before").expect(200)
    wait(old.cli, "migrate switch --to n1")
    for node in new:
        node.start()
    wait(lambda: all(old.replica(node)["serving"] for node in new))
    assert old.rotation() == {"n1"}
    wait(old.cli, "migrate start --to !n1", *QUICK)
    with repeating(old.rotation, old.rotation):
        old.cli("migrate status --wait")
    assert "n1" not in old.rotation()
    assert old.register("during").expect(200).node == "n1"
    assert "still receives writes" in findings(old, "split-excludes-writer")
    old.cli("handover n2")
    wait(lambda: cluster.roles()[0] is new[0])
    assert old.register("after").expect(200).node == "n2"

    old.cli("migrate switch --to n1")
    old.cli("handover n1")
    wait(lambda: cluster.roles()[0] is old)
    wait(old.cli, "database verify")
    for node in (*new, old):
        node.cli("leave")
    old.cli("database uninstall")
    for name in ("before", "during", "after"):
        account(old.app_port, "login", name).expect(200)
