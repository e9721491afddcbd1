"""Planned restarts and their undo fail no request. The twin test has them on hosts with systemd."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import cycle

import pytest

from harness.support import APPS, free_ports, holds, parallel, processes_in, repeating, wait

FILE = "agent/app.env"
FILE_TABLE = f'files."{FILE}"'
# The version `last-fails` can be installed twice in the whole cluster.
UPDATE = """#!/bin/sh -e
echo "VERSION = 'half'" >release.py
while [ -e ../hold ]; do sleep 0.1; done
if [ "$1" = last-fails ]; then
    echo >>../../updates
    [ "$(wc -l <../../updates)" -le 2 ] || { echo "no space left" >&2; exit 1; }
fi
echo "VERSION = '$1'" >release.py
"""


def server(*arguments):
    return [sys.executable, "-S", str(APPS / "restarted_app.py"), *map(str, arguments)]


@pytest.fixture
def site(agents):
    """It is not started yet. A start takes long enough for simultaneous ones to be an outage."""
    for node in agents:
        code = node.directory / "code"
        code.mkdir()
        (code / "release.py").write_text("VERSION = 'v0'\n")
        variables = code / ".env"
        variables.touch(0o600)
        variables.write_text("KEY=first\n")
        update = node.directory / "update"
        update.touch(0o755)
        update.write_text(UPDATE)
        node.settings["app"].update(
            command=server(node.app_port, 0.5),
            working_dir=str(code),
            environment_file=str(variables),
            trial_timeout="40s",
        )
        node.settings[FILE_TABLE] = {"path": str(variables), "restart": True, "observe": "200ms"}
        node.settings["deploy"] = {"update": [str(update)], "observe": "200ms"}
    return agents


@contextmanager
def no_request_fails(nodes):
    """The visitor sends POSTs, which a proxy does not repeat on another node."""
    failures = []
    entries = cycle(nodes)

    def visit():
        node = next(entries)
        response = node.post("order")
        if response.status != 200:
            failures.append(f"{time.strftime('%X')} {node.name}: {response.status} {response.text}")

    with repeating(visit):
        yield
    assert not failures, f"{len(failures)} requests failed: {failures[:3]} to {failures[-1]}"


def wait_serving(site, nodes, identity):
    def serves():
        for node in nodes:
            assert node.request(node.app_port, "/").text == identity, node.name

    wait(serves)
    site.wait_ready(nodes)


def publish(node, key, *flags):
    file = node.directory / "new.env"
    file.write_text(f"KEY={key}\n")
    return node.cli(f"config set {FILE} --wait 120s", file, *flags)


def launches(node):
    return (node.directory / "launches").read_text().splitlines()


def pids(node):
    """Of the app and the services that run on a node, by name."""
    apps = node.get("/v1/apps").json()
    own = [each for each in apps["nodes"] + apps["services"] if each["node"] == node.name]
    return {each.get("name", "app"): each["pid"] for each in own if each["pid"]}


def test_a_script_that_fails_on_the_last_node_is_rolled_back_in_turn(site):
    site.start()
    with no_request_fails(site):
        site[0].cli("deploy v1")
        output = site[0].cli("deploy last-fails", code=1)
        assert "no space left" in output and "v1 is back" in output, output
        wait_serving(site, site, "v1 first")
    started = [line for node in site for line in launches(node)]
    assert started.count("last-fails first") == 2 and "half first" not in started


@pytest.mark.soak
def test_a_shared_file_is_taken_back_in_turn(site):
    site.start(nodes=2)
    first, second = nodes = site[:2]
    with no_request_fails(nodes):
        # The rollback of a file's only version aborts it, and a later one publishes a version.
        for keys, previous in (["second"], "first"), (["third", "fourth"], "third"):
            for key in keys:
                publish(first, key)
                wait_serving(site, nodes, f"v0 {key}")
            second.cli("config rollback", FILE)
            wait_serving(site, nodes, f"v0 {previous}")


def test_an_aborted_second_version_costs_no_node_its_own_file(site):
    first, _ = nodes = site[:2]
    site.start(nodes=2)
    publish(first, "second")
    publish(first, "rejected", "--nodes", first.name)
    wait_serving(site, [first], "v0 rejected")
    first.cli("config release --abort", FILE)
    wait_serving(site, nodes, "v0 second")
    first.cli("config rollback", FILE)
    wait_serving(site, nodes, "v0 first")


def test_two_rolling_restarts_at_once_take_turns(site):
    site.start(nodes=2)
    nodes = site[:2]
    with no_request_fails(nodes):
        parallel(lambda node: node.cli("restart --rolling"), nodes)
    assert [len(launches(node)) for node in nodes] == [3, 3]


def test_the_only_node_holds_its_visitors(site):
    site.start(nodes=1)
    node = site[0]
    with no_request_fails([node]):
        node.cli("restart --force", node.name)
        node.cli("deploy v1")
    assert launches(node) == ["v0 first", "v0 first", "v1 first"]


def test_a_node_serves_once_a_service_without_a_health_check_listens(site):
    nodes = site[:2]
    for node in nodes:
        port = free_ports()
        node.settings["app"]["command"] = server(node.app_port, 0, port)
        node.settings["services.search"] = {"command": server(port, 4), "run_on": "all"}
    site.start(nodes=2)
    # The agents learn the port from the first start.
    wait(lambda: any("noted the ports" in node.agent.log.read_text() for node in nodes))
    wait(lambda: all(node.request(node.app_port, "/", "order").status == 200 for node in nodes))
    with no_request_fails(nodes):
        site[0].cli("restart --rolling")
    assert [len(launches(node)) for node in nodes] == [4, 4]


def test_a_reload_restarts_only_the_services_that_it_changes(site):
    node = site[0]
    deploy = node.settings.pop("deploy")
    for name in "kept", "changed", "removed":
        node.settings[f"services.{name}"] = {"command": ["sleep", "600"]}
    site.start(nodes=1)
    wait(lambda: pids(node).keys() == {"app", "kept", "changed", "removed"})
    before = pids(node)

    node.settings["deploy"] = deploy | {"migrate": ["touch", "../migrated"]}
    node.settings["jobs.report"] = {"command": ["true"], "schedule": "0 0 29 2 *"}
    node.settings["services.added"] = node.settings.pop("services.removed")
    node.settings["services.changed"]["command"] = ["sleep", "601"]
    node.settings["services.kept"]["health"] = f"http://127.0.0.1:{node.app_port}/"
    node.write_config()
    with no_request_fails([node]):
        assert json.loads(node.cli("reload --json"))["restart_required"] == []
        wait(lambda: pids(node).keys() == {"app", "kept", "changed", "added"})
        wait(node.cli, "jobs run report")
        wait(lambda: node.runs("report")[0]["outcome"] == "succeeded")
    assert dict(pids(node).items() & before.items()).keys() == {"app", "kept"}
    running = processes_in(node.directory / "code")
    assert {name for name, pid in before.items() if pid in running} == {"app", "kept"}
    node.cli("deploy v1")
    assert (node.directory / "migrated").exists()


def test_a_gray_release_is_aborted_without_a_failed_request(site):
    site.start(nodes=2)
    first, second = nodes = site[:2]
    publish(first, "gray", "--nodes", second.name)
    wait_serving(site, [second], "v0 gray")
    with no_request_fails(nodes):
        first.cli("config release --abort", FILE)
        wait_serving(site, nodes, "v0 first")


def test_a_handover_during_its_trial_does_not_abort_a_harmless_file(site):
    site.configure("app", run_on="writer")
    site.configure(FILE_TABLE, observe="5s")
    for node in site:
        node.start()
        wait(lambda node=node: node.get("/readyz").expect(200))
    writer, successor, _ = site
    wait(lambda: len(writer.get("/v1/writer").json()["failover"]["standbys"]) == 2)
    wait(lambda: successor.read().expect(200).node == writer.name)
    with ThreadPoolExecutor() as pool:
        command = pool.submit(publish, successor, "second")
        wait(lambda: "v0 second" in launches(writer))
        wait(successor.cli, "handover", successor.name)
        command.result()
    wait(lambda: successor.request(successor.app_port, "/").text == "v0 second")
    wait(lambda: {(node.directory / "code/.env").read_text() for node in site} == {"KEY=second\n"})
    assert "aborted" not in writer.cli("config history", FILE)


def test_nothing_starts_from_a_first_deployment_that_was_cut_off(site):
    node = site[0]
    node.settings["services.worker"] = {"command": server(free_ports(), 0)}
    site.start(nodes=1)
    wait(lambda: len(launches(node)) == 2)
    code = node.directory / "code"
    hold = node.directory / "hold"
    hold.touch()
    with ThreadPoolExecutor() as pool:
        pool.submit(node.cli, "deploy v1", code=None)
        try:
            wait(lambda: "half" in (code / "release.py").read_text())
            node.kill()
            wait(lambda: not processes_in(code))
        finally:
            hold.unlink()
        node.start()
    wait(lambda: "cut off" in node.cli("status", code=None))
    holds(lambda: len(launches(node)) == 2, 2)
    node.cli("deploy v1")
    wait(lambda: launches(node)[2:] == ["v1 first"] * 2)
    wait_serving(site, [node], "v1 first")
