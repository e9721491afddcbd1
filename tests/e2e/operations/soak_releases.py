"""Deployments that meet faults. Run by `scripts/soak deploy`, as root."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.cluster import hosts_of
from harness.steps.releases import Shop
from harness.stores import primary_store
from harness.support import wait

pytestmark = pytest.mark.engines("postgres", "sqlite")


@pytest.fixture
def shop(engine, directory):
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        yield Shop(hosts)


def test_a_failed_migration_a_host_that_is_down_and_a_rollback(shop):
    client = shop.hosts[0]
    client.cli("deploy v1")
    with shop.visitors(client):
        assert "exists already" in client.cli("deploy bad-migration", code=1)
        shop.wait_version("v1")
    assert shop.failures == []

    writer, away, other = shop.hosts.roles()
    away.kill()
    writer.wait_unreachable([away])
    wait(lambda: "failed" in writer.cli("members"))
    with shop.visitors(other):
        assert f"{away.name} is down" in writer.cli("deploy v2", code=None)
        shop.wait_version("v2", hosts=[writer, other])
        away.start()
        wait(lambda: away.get("/readyz").expect(200))
        assert shop.installed(away) == "v2"
        shop.hosts.wait_redundant()
        assert away.cli("deploy --rollback") == "v1 is deployed\n"
        shop.wait_version("v1")
    assert shop.failures == []
    assert sorted(shop.rows("migrations")) == ["v1", "v2"]
    assert set(shop.orders) <= set(shop.rows("orders"))


def test_the_nodes_return_after_the_coordinator_dies_and_a_repeat_completes(shop):
    shop.hosts[0].cli("deploy v1")
    coordinator, *others = shop.hosts.roles()
    hold = coordinator.directory / "hold-v2"
    hold.touch()
    with ThreadPoolExecutor() as pool:
        command = pool.submit(coordinator.cli, "deploy v2", code=None)
        last_step = f"updating {coordinator.name}"
        wait(lambda: last_step in others[0].cli("deploy --list"))
        assert "is running" in others[0].cli("deploy v3", code=1)
        coordinator.kill()
        command.result()
    wait(lambda: shop.history(others[0])[0]["state"] == "interrupted")
    shop.wait_version("v1", hosts=others)
    others[0].cli("deploy v2")
    hold.unlink()
    coordinator.start()
    shop.wait_version("v2")


def test_a_first_deployment_that_fails_leaves_the_old_code_serving(shop):
    client = shop.hosts[0]
    with shop.visitors(client):
        assert "stays out of rotation" in client.cli("deploy errors", code=1)
    wait(lambda: {client.read().text for _ in range(12)} == {"v1 first"})
    wait(lambda: "app-outdated" in [each["kind"] for each in client.findings()])
    client.cli("deploy v2")
    shop.wait_version("v2")
    wait(lambda: "app-outdated" not in [each["kind"] for each in client.findings()])


@pytest.mark.one_engine
def test_lasting_errors_are_reported(shop):
    client = shop.hosts[0]
    for host in shop.hosts:
        (host.directory / "shop/release.py").write_text("VERSION = 'errors'\n")
    client.cli("restart --rolling")
    with shop.visitors(client):
        wait(lambda: "app-errors" in client.cli("status"))
