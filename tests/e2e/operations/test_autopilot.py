"""Scheduled backups, scaling advice and service discovery."""

import json
import shutil
import signal
from pathlib import Path

import pytest

from harness.nodes import AGENT, ITEMS
from harness.support import background, repeating, request, run, wait


def backups(node):
    return [file["name"] for file in node.get("/v1/backups").json()["files"]]


@pytest.mark.one_engine
def test_scheduled_backups_rotate_and_restore(cluster, directory):
    node, key = cluster[0], directory / "key"
    key.touch(0o600)
    key.write_text("k" * 32)
    foreign = [directory / name for name in ("n1-b-20200101T000000Z.backup", "n1-manual.backup")]
    for file in foreign:
        file.touch()
    cluster.configure("backup", dir=str(directory), interval="1s", keep=2, key_file=str(key))
    cluster.start(*ITEMS, nodes=1)
    oldest = wait(lambda: backups(node)[1])
    wait(lambda: not (directory / oldest).exists())
    node.agent.kill(signal.SIGTERM)
    kept = sorted(directory.glob("n1-2*.backup"))
    assert len(kept) == 2 and all(file.exists() for file in foreign)

    node.settings["backup"]["interval"] = "1h"
    cluster.start("DELETE FROM items", nodes=1)
    assert "key" in run(AGENT, "restore", kept[1], "--config", node.config, code=None)
    node.cli("restore --as-new --key-file", key, kept[1])
    cluster.wait_items([node], apple=1, pear=2)
    assert all(file.name in node.cli("backup list") for file in kept)


@pytest.mark.one_engine
@pytest.mark.parametrize("lost", ["host", "database"])
def test_an_empty_replacement_deletes_no_backup(cluster, directory, lost):
    node = cluster[0]
    cluster.configure("backup", dir=str(directory), interval="1s", keep=1)
    cluster.start(*ITEMS, nodes=1)
    wait(lambda: backups(node)[0])
    node.agent.kill(signal.SIGTERM)
    node.kill()
    good = max(directory.glob("n1-2*.backup"))
    node.db.wipe()
    if lost == "host":
        shutil.rmtree(node.data)
    cluster.start(nodes=1)
    empty = wait(lambda: min(name for name in backups(node) if name > good.name))
    wait(lambda: not (directory / empty).exists())
    node.cli("restore --as-new", good)
    cluster.wait_items([node], apple=1, pear=2)


def test_a_full_backup_disk_loses_no_backup(agents, directory):
    node, disk = agents[0], directory / "disk"
    disk.mkdir()
    agents.configure("backup", dir=str(disk), interval="1s", keep=1)
    node.write_config()
    old = "n1-20200101T000000Z.backup"
    fill = f'mount -t tmpfs -o size=64k tmpfs "$0" && cd "$0" && touch {old} && fallocate -l 64k x'
    private = ("unshare", "--map-root-user", "--mount", "sh", "-c", fill + ' && exec "$@"', disk)
    node.agent.start(*private, AGENT, "run", "--config", node.config)
    wait(lambda: "No space left" in node.cli("status", code=1))
    assert "basic_agent_backup_failing 1" in node.get("/metrics").text
    assert backups(node) == [old]
    Path(f"/proc/{node.agent.child.pid}/cwd/x").unlink()
    wait(lambda: backups(node) > [old])
    assert "backup-failed" not in [finding["kind"] for finding in node.findings()]


@pytest.mark.soak
def test_scaling_advice_reaches_metrics_and_hooks(agents, directory):
    node, events = agents[0], directory / "events"
    agents.configure("scaling", concurrency=0.1, nodes_max=4, window="10s")
    agents.configure("events", command=["tee", str(events)], on=["scaling-advised"])
    agents.start(nodes=2)
    with repeating(
        lambda: request(agents[1].proxy, "/whoami", headers={"X-Sample-Delay": "100ms"})
    ):
        wait(lambda: "basic_agent_scaling_recommended_nodes 4" in node.get("/metrics").text)
        wait(lambda: json.loads(events.read_text())["evidence"]["recommended_nodes"] == 4)
    assert "requests are in flight" in node.cli("scaling")
    assert node.cli("backup list", code=1) == "error: [backup] dir is not set on this node\n"


def test_discovery_follows_membership(agents, directory):
    first, second, third = agents
    second.name = second.settings["node"]["id"] = "Node_2"
    agents.start()

    def targets(query=""):
        groups = first.get(f"/v1/discovery/prometheus{query}").json()
        return {group["labels"]["instance"]: group["targets"] for group in groups}

    def exported(*nodes):
        service, *workloads = json.loads(watch.log.read_text().splitlines()[-1])["items"]
        for workload in workloads:
            assert workload["spec"]["labels"] == service["spec"]["workloadSelector"]["labels"]
            assert workload["metadata"]["name"].replace("-", "").isalnum()
        ports = {workload["spec"]["ports"]["http"] for workload in workloads}
        assert ports == {node.app_port for node in nodes}

    assert targets() == {node.name: [f"127.0.0.1:{node.api}"] for node in agents}
    assert targets("?port=9403")["n3"] == ["127.0.0.1:9403"]
    assert first.cli("members --format istio").count('"http": 9402') == 3
    command = "members --format istio --direct --watch --config".split()
    with background(directory / "istio", AGENT, *command, first.config) as watch:
        wait(exported, *agents)
        third.agent.kill(signal.SIGTERM)
        second.kill()
        wait(exported, first)
    assert targets().keys() == {first.name, second.name}
