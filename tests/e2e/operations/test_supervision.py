"""The agent launches, restarts and stops the app."""

import itertools
import json
import os
import signal
import socket
from pathlib import Path

import pytest

from harness.cluster import Cluster
from harness.launching import SERVER, supervise
from harness.nodes import AGENT
from harness.steps.dev import try_dev
from harness.steps.manual import Page
from harness.support import (
    TIMEOUT,
    background,
    free_ports,
    processes_in,
    repeating,
    request,
    run,
    wait,
)

# A child that ignores SIGTERM, and a daemon that also leaves the process group.
LEFTOVERS = "(trap '' TERM; sleep 300 & setsid sleep 300 &)"


def app(node):
    return {each["node"]: each for each in node.get("/v1/apps").json()["nodes"]}[node.name]


def wait_app(node, **expected):
    def matches():
        current = app(node)
        assert current | expected == current
        return current

    return wait(matches)


def test_dev_replicates_the_database_and_resumes_with_it(directory):
    output, _ = try_dev(directory, [AGENT])
    assert all(f"n{number} | " in output for number in (1, 2, 3))
    _, users = try_dev(directory, [AGENT], user="bob")
    assert "ann" in users and "bob" in users


def test_dev_runs_the_recipe_of_basic_server_as_the_manual_prints_it(network, directory):
    page = Page("agent/docs/extras/recipes.md")
    routes = page.example("cluster-status")
    (directory / "jobfirst.toml").write_text(page.example("basic-server.service") + routes)
    (directory / "basic-server").symlink_to(SERVER)
    command = page.example("--app-ports", {"basic-agent": f"exec {AGENT}"})
    with background(directory / "dev.log", "env", "-C", directory, "sh", "-c", command) as dev:
        wait(lambda: "dashboard: " in dev.log.read_text() or not dev.running)
        assert "[app] unit" in dev.log.read_text() and "[services]" in dev.log.read_text()
        for port in 8080, 8180, 8280:
            request(port, "/health").expect(200)
        # The recipe's strategy is round-robin, and the proxy itself responds to its route.
        assert len({request(9412, "/whoami").expect(200).text for _ in range(3)}) == 3
        nodes = request(9402, "/api/v1/cluster/nodes").expect(200).json()["nodes"]
        assert sorted(nodes) == ["n1", "n2", "n3"]
        assert request(9402, "/api/v1/cluster/status").json()["status"]["nodes"].keys() == set(
            nodes
        )
        request(9402, "/api/v1/cluster/nodes", "").expect(405)
        dev.kill(signal.SIGINT)
    assert not processes_in(directory)

    dev = ("env", "-C", directory, AGENT, "dev", "--database=none")
    assert "port 8080" in run(*dev, "--app-ports=8080,8080", "--", SERVER, code=1)
    assert "cannot read none.toml" in run(*dev, "--recipe=none.toml", "--", SERVER, code=1)


def test_dev_explains_why_it_cannot_start(directory):
    port = free_ports(24)
    dev = ("env", "-C", directory, AGENT, "dev", "--database=none", "--base-port", port, "--")
    assert "not found" in run(*dev, "./missing", code=2)
    assert "not found" in run("env", "-C", directory, AGENT, "run", "--", "./missing", code=2)
    with socket.create_server(("127.0.0.1", port + 13)):
        assert f"port {port + 13}" in run(*dev, SERVER, code=1)
    output = run(*dev, "sh", "-c", "echo '{node}, 你好' $PORT; exit 7", code=1)
    assert f"n1 | n1, 你好 {port + 3}" in output and "exited with code 7" in output
    assert not processes_in(directory)


def test_killed_app_returns_and_a_crash_loop_is_reported(agents):
    node = agents[0]
    broken = node.config.with_name("broken")
    supervise(node, "[ ! -e broken ] || { echo no such table >&2; exit 3; }")
    node.settings["app"]["restarts_max"] = 3
    node.start()
    for restarts in range(3):
        os.kill(wait_app(node, state="running", restarts=restarts)["pid"], signal.SIGKILL)
    wait_app(node, state="running", restarts=3, serving=True)
    assert "only node" in node.cli("restart n1", code=1)
    broken.touch()
    assert "no such table" in node.cli("restart n1 --force", code=1)
    wait_app(node, state="crash-loop")
    status = node.cli("status", code=1)
    assert "crash loop" in status and "no such table" in status
    assert "basic_agent_app_crash_loop 1" in node.get("/metrics").text
    wait(lambda: "no such table" in node.cli("logs"))
    broken.unlink()
    assert "running" in node.cli("restart n1")
    request(node.proxy, "/whoami").expect(200)


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_no_process_outlives_the_agent(agents, how):
    node = agents[0]
    supervise(node, LEFTOVERS + """; trap '' TERM; "$@"; sleep 300""")
    node.settings["app"]["stop_timeout"] = "200ms"
    node.start()
    pid = wait_app(node, state="running")["pid"]
    first = processes_in(node.config.parent)
    assert len(first) == 4
    os.kill(pid, signal.SIGKILL)
    wait_app(node, state="running", restarts=1)
    assert not first & processes_in(node.config.parent)
    assert "killing them" in node.agent.log.read_text()
    node.agent.kill(how)
    if how == signal.SIGKILL:
        wait(lambda: not processes_in(node.config.parent))
    assert not processes_in(node.config.parent)


def test_app_waits_for_its_environment_and_its_port(agents):
    node = agents[0]
    supervise(node, "env >variables")
    node.settings["app"]["environment"] = "web/app.env"
    node.write_config()
    assert "a write token can change web/app.env" in node.cli("doctor", code=None)
    node.write_config()
    node.agent.start(AGENT, "run", env={"BASIC_AGENT_CONFIG": str(node.config)})
    assert "web/app.env" in wait_app(node, state="waiting")["error"]
    with socket.create_server(("127.0.0.1", node.app_port)):
        request(node.api, "/v1/config/web/app.env", 'GREETING="a b"\n', method="PUT").expect(201)
        assert "in use" in wait_app(node, state="backoff")["error"]
    wait_app(node, state="running")
    variables = node.config.with_name("variables").read_text()
    assert "GREETING=a b\n" in variables and "BASIC_AGENT_" not in variables


def test_as_pid_1_it_reaps_orphans_and_notifies_the_service_manager(agents, root):
    def children(pid):
        return run("pgrep", "-P", pid).split()

    senders = []

    def next_state(manager):
        """Like systemd, it hears only the agent, and not a `systemctl` that the agent runs."""
        while True:
            message, [(_, _, sender), *_], _, _ = manager.recvmsg(100, socket.CMSG_SPACE(12))
            senders.append(sender)
            # Those messages hand the listening sockets to the manager, and take them back.
            # The watchdog's heartbeat comes at any time.
            if sender == senders[0] and not message.startswith((b"FDSTORE", b"WATCHDOG=1")):
                return message

    node = agents[0]
    supervise(node)
    hook = ["sh", "-c", '(true &); touch "$0"', str(root / "hook-ran")]
    node.settings["events"] = {"command": hook, "on": ["node-started"]}
    node.write_config()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(root / "notify"))
        manager.settimeout(TIMEOUT)
        manager.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        container = "unshare --map-root-user --pid --kill-child --mount-proc".split()
        env = {"NOTIFY_SOCKET": manager.getsockname()}
        node.agent.start(*container, AGENT, "run", "--config", node.config, env=env)
        assert next_state(manager) == b"WATCHDOG_USEC=30000000"
        assert next_state(manager) == b"READY=1"
        request(node.app_port, "/health").expect(200)
        wait(Path(hook[-1]).exists)
        [init] = children(node.agent.child.pid)
        wait(lambda: len(children(init)) == 1)
        assert "hook-fails" not in node.get("/v1/status").text
        os.kill(int(init), signal.SIGTERM)
        assert next_state(manager) == b"STOPPING=1"
    assert node.agent.child.wait(TIMEOUT) == 0


@pytest.fixture
def five(directory):
    with Cluster(directory, "sqlite") as nodes:
        for node in nodes.add(5):
            supervise(node, "[ ! -e broken ] || exit 3")
        yield nodes


@pytest.mark.soak
def test_restarting_growing_and_shrinking_fail_no_request(five):
    five.start()
    first, second, third = five[:3]
    numbers, users = itertools.count(), []

    def write():
        name = f"user{next(numbers)}"
        second.register(name).expect(200)
        third.login(name).expect(200)
        users.append((name,))

    def read():
        request(third.proxy, "/api/v1/users").expect(200)

    def pids():
        return [app(node)["pid"] for node in five[:3]]

    with repeating(write, write, read) as progress:
        before = pids()
        restarted = json.loads(second.cli("restart --rolling --json"))["nodes"]
        after = [each["pid"] for each in restarted]
        assert after == pids() and not set(before) & set(after)
        assert "restart" in third.cli("audit")

        first.config.with_name("broken").touch()
        assert "not restarted: n2, n3" in second.cli("restart --rolling", code=1)
        assert pids()[1:] == after[1:]
        progress()
        first.config.with_name("broken").unlink()
        second.cli("restart n1")

        for node in five[3:]:
            node.start()
        wait(lambda: all(each["serving"] for each in map(app, five)))
        first.cli("database writer n4")
        for node in (*five[3:], first):
            progress()
            node.agent.kill(signal.SIGTERM)
    five.wait_rows("SELECT username FROM users", users, [second, third])
