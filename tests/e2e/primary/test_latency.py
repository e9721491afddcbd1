"""Which node serves a page with `primary`, with and without latency. See also bench_latency.py."""

import json
import re
from collections import Counter

import pytest

from harness.cluster import Cluster
from harness.engines import SERVERS
from harness.faults.delay import apart
from harness.nodes import Node
from harness.support import wait

ROUND_TRIP_MS = 10


def pages(entry: Node, count: int) -> Counter[str]:
    """How many pages of 20 queries each node serves."""
    return Counter(entry.post(*["SELECT 1"] * 20).expect(200).node for _ in range(count))


def wait_even(entry: Node) -> None:
    wait(lambda: entry.get("/v1/proxy").json()["prefer"] == "none")
    wait(lambda: sorted(pages(entry, 6).values()) == [2, 2, 2])


def wait_preferred(entry: Node, writer: Node) -> None:
    wait(lambda: pages(entry, 12) == {writer.name: 12})


def round_trip_check(host: Node) -> dict[str, str]:
    checks = json.loads(host.cli("doctor --json", code=None))["checks"]
    return next(check for check in checks if check["name"] == "round trip")


@pytest.mark.soak
@pytest.mark.engines(*SERVERS)
@pytest.mark.one_engine
def test_a_distant_writer_is_preferred_unless_a_strategy_is_set(managed: Cluster) -> None:
    managed.start()
    writer, entry, successor = managed.roles()
    wait_even(entry)
    with apart(managed, ROUND_TRIP_MS):
        wait_preferred(entry, writer)
        assert "preferring the writer" in entry.cli("proxy")
        check = round_trip_check(entry)
        fact = re.match(rf"([\d.]+) ms between {entry.name} and the writer n1", check["fact"])
        assert check["verdict"] == "ok" and fact and float(fact[1]) >= ROUND_TRIP_MS, check

        managed.hand_over(successor)
        wait_preferred(entry, successor)

        entry.cli("strategy round-robin")
        wait_even(entry)
        assert round_trip_check(entry)["verdict"] == "warning"
        entry.cli("strategy default")
        wait(lambda: entry.get("/v1/proxy").json()["prefer"] == "writer")

        entry.settings["proxy"]["strategy"] = "round-robin"
        entry.write_config()
        entry.cli("reload")
        wait_even(entry)
