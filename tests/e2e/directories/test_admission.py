"""A new node serves only if its settings have all of the cluster's data."""

import pytest

from harness.cluster import Cluster
from harness.nodes import ITEMS
from harness.stores import Pages
from harness.support import request, wait

pytestmark = [pytest.mark.engines("sqlite"), pytest.mark.usefixtures("engine")]


def replicate_uploads(node):
    uploads = node.directory / "uploads"
    uploads.mkdir(exist_ok=True)
    node.settings["app"]["directories"] = [str(uploads)]


def refusals(node):
    findings = node.get("/v1/status").json()["findings"]
    return [each for each in findings if "takes no visitors" in each["fact"]]


def wait_refused(node, missing, observers=()):
    for observer in (node, *observers):
        wait(lambda observer=observer: missing in refusals(observer)[0]["fact"])
    wait(lambda: node.get("/readyz").expect(503))
    kinds = [each["kind"] for each in node.get("/v1/status").json()["findings"]]
    assert kinds == ["stores-missing"]
    request(node.proxy, "/health").expect(503)


def runs_app(node):
    try:
        return request(node.app_port, "/health").status == 200
    except ConnectionError:
        return False


def restart(node):
    node.stop()
    node.start()


def test_a_node_without_the_database_or_a_directory_launches_nothing(directory):
    with Cluster(directory, "sqlite", Pages) as cluster:
        first, second, new = cluster.add(3)
        for node in (first, second):
            replicate_uploads(node)
        cluster.start(*ITEMS, nodes=2)
        database = new.settings.pop("database")
        for run_on in ("all", "writer"):
            new.settings["app"]["run_on"] = run_on
            new.start()
            wait_refused(new, "[database]", [first])
            assert not runs_app(new)
            assert "n3" not in first.status()["failover"]["standbys"]
            new.stop()

        new.settings["database"] = database
        new.start()
        wait_refused(new, 'lack "uploads" in [app] directories', [first])
        first.cli("handover n3", code=1)
        cluster.wait_ready([first, second])

        replicate_uploads(new)
        restart(new)
        cluster.wait_redundant()
        assert refusals(new) == []

        # A member may lack a directory, as it does while one is removed node by node.
        del new.settings["app"]["directories"]
        restart(new)
        wait(lambda: new.get("/readyz").expect(200))
        wait(lambda: request(new.proxy, "/health").expect(200))


def test_a_node_that_has_started_alone_withdraws_once_it_meets_the_cluster(agents):
    first, new, _ = agents
    replicate_uploads(first)
    new.settings["app"]["command"] = list(map(str, new.app_command))
    new.start()
    wait(lambda: request(new.proxy, "/health").expect(200))
    first.start()
    wait_refused(new, '"uploads"')
    wait(lambda: not runs_app(new))
    wait(lambda: first.rotation() == {first.name})

    # The refusal does not end with the member that has caused it.
    first.stop()
    restart(new)
    wait_refused(new, '"uploads"')
    assert not runs_app(new)


def test_a_node_without_an_app_needs_no_data(agents):
    first, weightless, _ = agents
    replicate_uploads(first)
    agents.start(nodes=1)
    weightless.settings["app"]["weight"] = 0
    weightless.start()
    wait(lambda: weightless.get("/readyz").expect(200))
    wait(lambda: weightless.rotation() == {first.name})
    assert refusals(weightless) == []
