"""Services beside the app, and the life cycle of both. See also setup/soak_units.py."""

import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.nodes import ITEMS
from harness.steps.journal import Journal
from harness.support import (
    APPS,
    cluster_findings,
    free_ports,
    repeating,
    request,
    wait,
    wait_no_findings,
)


def slow_app(port):
    return [sys.executable, str(APPS / "slow_app.py"), str(port)]


def launch_on_writer(agents, **settings):
    for node in agents:
        app = {"command": slow_app(node.app_port), "working_dir": str(node.directory)}
        node.settings["app"].update(app, run_on="writer", **settings)


def start(agents):
    for node in agents:
        node.start()
        wait(lambda n=node: n.get("/readyz").expect(200))
    wait(lambda: len(writer_record(agents[0])["failover"]["standbys"]) == len(agents) - 1)
    wait(lambda: request(agents[0].proxy, "/").expect(200).node == agents[0].name)


def writer_record(node):
    return node.get("/v1/writer").json()


def services(node, name, field):
    listed = node.get("/v1/apps").json()["services"]
    return [each[field] for each in listed if each["name"] == name]


def wait_finding(node, kind):
    return wait(lambda: {each["kind"]: each for each in cluster_findings(node.api)}[kind])


def test_services_follow_the_writer_and_restart_with_the_app(agents, directory):
    journal, (first, second, third) = Journal(directory), agents
    launch_on_writer(agents)
    # It needs longer to stop than a lease lasts.
    worker = (
        "trap 'sleep 4; echo $1 >>finished; exit' TERM; echo $QUEUE; while sleep 0.1; do :; done"
    )
    for node in agents:
        port, home = free_ports(), node.directory / "auth"
        home.mkdir()
        (home / "worker.env").write_text("QUEUE=letters\n")
        node.settings["services.worker"] = {
            "command": journal.exclusive("worker", node, *journal.script(worker, node.name)),
            "environment_file": str(home / "worker.env"),
        }
        node.settings["services.auth"] = {
            "command": slow_app(port),
            "working_dir": str(home),
            "run_on": "all",
            "health": f"http://localhost:{port}/health",
        }
    start(agents)
    assert services(third, "worker", "phase") == ["ready", "stopped", "stopped"]
    wait(lambda: services(third, "auth", "phase") == ["ready"] * 3)
    wait(lambda: "letters" in third.cli("logs --all --source service:worker"))
    assert "worker" in third.cli("apps")
    assert "standing by" in second.cli("doctor", code=None)

    def pids():
        return [services(third, name, "pid")[0] for name in ("app", "worker", "auth")]

    with repeating(lambda: request(third.proxy, "/", "order").expect(200)):
        before = pids()
        (first.directory / "auth/worker.env").write_text("QUEUE=parcels\n")
        third.cli("restart n1")
        assert None not in pids() and not set(before) & set(pids())
        wait(lambda: "parcels" in third.cli("logs --all --source service:worker"))
        assert writer_record(third)["writer"] == first.name
        third.cli("database writer n2")
        wait(lambda: services(third, "worker", "phase") == ["stopped", "ready", "stopped"])
    assert journal.lines("finished") == ["n1", "n1"] and journal.lines("overlaps") == []
    wait_no_findings(second.api)

    (second.directory / "auth/broken").touch()
    assert "no such table" in wait_finding(second, "service-unhealthy")["evidence"]
    wait(lambda: writer_record(third)["writer"] in (first.name, third.name))


@pytest.mark.soak
def test_a_busy_app_keeps_the_writer_and_one_that_hangs_loses_it(agents):
    first, second, _ = agents
    launch_on_writer(agents, probes_down=2, busy_timeout="6s", stop_timeout="100ms")
    start(agents)

    def slowly():
        for _ in range(18):
            yield b"x" * 1000
            time.sleep(0.5)

    with ThreadPoolExecutor() as pool:
        upload = pool.submit(request, second.proxy, "/", slowly(), {"Content-Length": "18000"})
        wait(lambda: services(second, "app", "phase")[0] == "busy")
        assert upload.result().expect(200).text == "18000"
    request(second.proxy, "/delay/4.5").expect(200)
    assert request(second.proxy, "/").expect(200).node == first.name
    assert cluster_findings(first.api) == []

    os.kill(services(second, "app", "pid")[0], signal.SIGSTOP)
    with pytest.raises(TimeoutError):
        request(second.proxy, "/", timeout=3)
    wait(lambda: writer_record(second)["writer"] not in (None, first.name))
    wait(lambda: "was failing" in wait_finding(first, "app-unhealthy")["fact"])
    second.cli("restart n1")
    wait_no_findings(first.api)


def test_status_reports_a_failing_worker_and_that_no_node_has_a_weight(agents):
    node = agents[0]
    node.settings["app"]["weight"] = 0
    node.settings["services.worker"] = {"command": ["sh", "-c", "echo no broker; exit 3"]}
    node.settings["services.mail"] = {"command": ["true"], "user": "no-such-account"}
    node.start()
    wait_finding(node, "all-weights-zero")

    def failing():
        findings = {each.get("subject"): each for each in cluster_findings(node.api)}
        assert "code 3" in findings["service worker"]["cause"]
        assert "no broker" in findings["service worker"]["evidence"]
        assert "[services.mail] user" in findings["service mail"]["cause"]

    wait(failing)
    assert "basic_agent_services_failing 2" in node.get("/metrics").text
    assert "its service mail fails" in node.cli("restart n1", code=1)


@pytest.mark.soak
@pytest.mark.engines("postgres", "mariadb")
@pytest.mark.one_engine
def test_a_rolling_restart_leaves_the_database_connections_alone(managed):
    for host in managed:
        host.settings["app"]["command"] = host.app_command
    managed.start(*ITEMS)
    writer, standby, _ = managed.roles()
    with standby.network, standby.db.session() as execute:
        execute("SELECT 1")
        standby.cli("restart --rolling")
        execute("UPDATE items SET amount = 5")
    assert managed.roles()[0] is writer
    managed.wait_ready()
