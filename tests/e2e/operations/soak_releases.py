"""Deployments that meet faults. Run by `scripts/soak deploy`, as root."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.cluster import hosts_of
from harness.steps.releases import Shop
from harness.stores import primary_store
from harness.support import repeating, wait

pytestmark = pytest.mark.engines("mariadb", "postgres", "sqlite")
OF_A_START = {"app-outdated", "catching-up"}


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
    [held] = [host for host in shop.hosts if host.name == shop.history(client)[0]["held"][0]]
    began = time.monotonic()
    held.stop()
    print(f"the held node has stopped in {time.monotonic() - began:.1f} s")
    held.start()
    wait(lambda: {each["kind"] for each in held.findings()} & OF_A_START == {"app-outdated"})
    wait(client.cli, "deploy v2")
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


def test_a_failover_in_the_middle_ends_the_deployment_and_the_next_one_succeeds(shop):
    shop.hosts[0].cli("deploy v1")
    coordinator = shop.hosts.roles()[0]
    coordinator.cli("deploy v2 --pause")
    [updated] = [host for host in shop.hosts if shop.installed(host) == "v2"]
    updated.kill()
    wait(lambda: shop.history(coordinator)[0]["state"] == "failed")
    others = shop.hosts.without(updated)
    shop.wait_version("v1", hosts=others)
    wait(lambda: "failed" in coordinator.cli("members"))
    assert f"{updated.name} was skipped" in coordinator.cli("deploy v3")
    updated.start()
    shop.wait_version("v3")


def test_a_release_that_never_serves_only_delays_the_visitors(engine, directory):
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        shop = Shop(hosts, {"app": {"run_on": "writer"}})
        client, waits = hosts[0], []

        def visit():
            began = time.monotonic()
            shop.visit(client)
            waits.append(time.monotonic() - began)

        client.cli("deploy v1")
        with repeating(visit):
            assert "v1 is back on every node" in client.cli("deploy hangs", code=1)
        print(f"{engine}: a release that never serves: the longest wait was {max(waits):.1f} s")
        assert shop.failures == []
        shop.wait_version("v1")
