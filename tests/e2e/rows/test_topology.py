"""Replicated, shared or not configured."""

import pytest

from harness.engines import SERVERS
from harness.nodes import ITEMS
from harness.support import wait

pytestmark = pytest.mark.soak


def assert_mode(node, mode):
    assert wait(node.status)["mode"] == mode
    for command in ("status", "doctor", "database status"):
        output = node.cli(command, code=None).replace(str(node.data.parent.parent), "")
        assert mode.replace("-", " ") in output.lower(), command


@pytest.mark.one_engine
def test_status_and_doctor_state_the_mode(cluster):
    node = cluster[0]
    settings = node.settings.pop("database")
    node.start()
    assert_mode(node, "not-configured")
    node.agent.kill()
    node.settings["database"] = settings
    cluster.start(*ITEMS, nodes=1)
    assert_mode(node, "replicated")
    assert node.status()["tables"] == 2


@pytest.mark.engines(*SERVERS)
@pytest.mark.one_engine
def test_shared_database(cluster):
    first, second, third = cluster
    second.db = third.db = first.db
    cluster.start(url=first.db.url, topology="shared")
    assert_mode(second, "shared")
    second.register("ann").expect(200)
    first.kill()
    wait(lambda: third.register("bob").expect(200))
    for name in ("ann", "bob"):
        second.login(name).expect(200)
    assert first.db.column("SELECT username FROM users ORDER BY id") == ["ann", "bob"]


@pytest.mark.engines(*SERVERS)
@pytest.mark.one_engine
def test_separate_servers_are_not_called_shared(cluster):
    first, second, _ = cluster
    first.db.sql(*ITEMS)
    for node in (first, second):
        node.start(topology="shared")
    second.wait_problem("is not the one that n1 uses")


@pytest.mark.engines("sqlite")
def test_a_database_that_the_app_does_not_use_is_reported(cluster, directory):
    node = cluster[0]
    node.start(url=f"sqlite:{directory}/unused.db")
    for name in ("ann", "bob", "eve"):
        wait(lambda name=name: node.register(name).expect(200))
    node.wait_problem("unused.db has no tables")


@pytest.mark.ci_engine("postgres")
def test_two_urls_of_one_database_are_detected(cluster):
    first, second, _ = cluster
    cluster.start(*ITEMS, nodes=1)
    alias = first.db.url.replace("127.0.0.1", "localhost").replace("sqlite:/", "sqlite:/./")
    second.start(url=alias)
    second.wait_problem("topology", "shared")
    assert "topology" in second.cli("doctor", code=None)
    first.add_item("plum")
    cluster.wait_ready([first])
    cluster.wait_items([first], apple=1, pear=2, plum=0)


@pytest.mark.one_engine
def test_replication_starts_once_every_member_has_a_database(cluster):
    cluster[2].db.sql(*ITEMS)
    settings = [node.settings.pop("database") for node in cluster]
    for node in cluster:
        node.start()
    wait(lambda: all(len(node.rotation()) == 3 for node in cluster))
    for node, database in zip(cluster, settings, strict=True):
        assert "items" not in str(cluster[0].db.schema())
        node.agent.kill()
        node.settings["database"] = database
        node.start()
        wait(lambda node=node: node.get("/readyz").expect(200))
    cluster.wait_items(apple=1, pear=2)
    for path in ("/v1/data", "/v1/data/agent.database", "/v1/status", "/metrics"):
        assert "apple" not in cluster[0].get(path).expect(200).text
    assert "basic_agent_database_tables 2" in cluster[0].get("/metrics").text


@pytest.mark.engines("mariadb", "mysql")
def test_plan_and_uninstall_work_without_an_agent(cluster):
    node = cluster[0]
    cluster.start(*ITEMS, nodes=1)
    node.agent.kill()
    assert "GRANT" in node.cli("database plan")
    wait(node.cli, "database uninstall")
    assert "not installed" in node.cli("database plan")


@pytest.mark.engines("postgres")
def test_a_pair_is_fenced_and_suggests_a_witness(cluster):
    cluster.start(nodes=2)
    cluster.wait_redundant(cluster[:2])
    for node in cluster[:2]:
        wait(lambda node=node: "add a witness" in node.cli("status"))
        assert "witness" in node.cli("doctor", code=None)
