"""Pauses, rollbacks, changes by hand, and who hears of a failure. See also test_releases.py."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.cluster import hosts_of
from harness.steps.releases import Shop
from harness.stores import primary_store
from harness.support import holds, parallel, wait


@pytest.fixture
def shop(engine, directory):
    settings = {
        "deploy": {"observe": "500ms"},
        "alerts": {"interval": "200ms", "for": "3s"},
    }
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        yield Shop(hosts, settings)


def kinds(host):
    return [each["kind"] for each in host.findings()]


def firing(host):
    alerts = host.get("/v1/alerts").json()["alerts"]
    return {each["kind"]: each["summary"] for each in alerts if each["state"] == "firing"}


@pytest.mark.engines("postgres", "sqlite")
@pytest.mark.soak
def test_a_pause_a_release_that_never_serves_and_two_rollbacks(shop):
    first, second, third = shop.hosts
    first.cli("deploy v1")
    assert "no deployment is paused" in first.cli("deploy --continue", code=1)
    for decision, version in ("--rollback", "v1"), ("--continue", "v2"):
        assert "v2 runs on one node" in first.cli("deploy v2 --pause")
        assert sorted(map(shop.installed, shop.hosts)) == ["v1", "v1", "v2"]
        wait(lambda: "deployment-paused" in kinds(second))
        assert "is paused" in second.cli("deploy v3", code=1)
        second.cli("deploy", decision)
        shop.wait_version(version)

    # A slow deployment alerts nobody, and neither has the operator's rollback.
    gates = [host.directory / "hold-v3" for host in shop.hosts]
    parallel(Path.touch, gates)
    before = set(firing(third))
    assert "deployment-failed" not in before
    with ThreadPoolExecutor() as pool:
        command = pool.submit(first.cli, "deploy v3")
        try:
            wait(lambda: "deployment-running" in kinds(third))
            holds(lambda: set(firing(third)) <= before, 5)
        finally:
            parallel(Path.unlink, gates)
        command.result()

    assert second.cli("deploy --rollback") == "v2 is deployed\n"
    wait(lambda: json.loads(third.cli("deploy --list --json"))["current"] == "v2")
    assert third.cli("deploy --rollback") == "v1 is deployed\n"
    assert "no earlier deployment" in third.cli("deploy --rollback", code=2)

    said = third.cli("deploy bad-migration", code=1)
    assert "    adding a column\n" in said and "restore --at" not in said, said
    wait(lambda: "bad-migration" in firing(first)["deployment-failed"])
    if first.app_runs_on_writer:
        with shop.visitors(first):
            said = third.cli("deploy hangs", code=1)
        assert "trial_timeout" in said and "v1 is back" in said, said
        assert shop.failures == []
    shop.wait_version("v1")


@pytest.mark.engines("sqlite")
def test_changes_by_hand_are_reported_and_saved_and_a_secret_can_be_taken_back(shop, directory):
    client = shop.hosts[0]
    file = directory / "new.env"
    # The health check passes with this key, and every order fails.
    file.write_text("KEY=read-only\n")
    with shop.visitors(client):
        assert "were 5xx" in client.cli("config set agent/app.env", file, code=1)
    shop.wait_version("v1")
    file.write_text("KEY=second\n")
    client.cli("config set agent/app.env", file)
    shop.wait_version("v1", "second")
    (client.directory / "shop.env").write_text("KEY=edited\n")
    # The first deployment cannot know what was changed by hand, so it saves all that it overwrites.
    for host in shop.hosts:
        (host.directory / "shop/release.py").write_text("VERSION = 'first fix'\n")
    client.cli("deploy v1")
    for host in shop.hosts:
        saved = host.directory.glob("**/before-deployment/**/*.py")
        assert [each.read_text() for each in saved] == ["VERSION = 'first fix'\n"]
        assert "app-changed-by-hand" not in kinds(host)

    for host in shop.hosts:
        (host.directory / "shop/release.py").write_text("VERSION = 'hotfix'\n")
    wait(lambda: {"app-changed-by-hand", "config-edited"} <= set(kinds(client)))
    (client.directory / "shop.env").write_text("KEY=second\n")
    said = client.cli("deploy v2", code=1)
    assert "shop/release.py" in said and "--overwrite" in said, said
    assert {shop.installed(host) for host in shop.hosts} == {"hotfix"}

    # The script fails, and the rollback overwrites the hotfix on one node.
    said = client.cli("deploy bad-update --overwrite", code=1)
    assert "the hosts may differ" in said and "back on every node" not in said, said
    [saved] = re.findall(r"saved there in (\S+)", said)
    assert [each.read_text() for each in Path(saved).rglob("*.py")] == ["VERSION = 'hotfix'\n"]
    client.cli("deploy v2 --overwrite")
    client.cli("config rollback agent/app.env")
    shop.wait_version("v2", "first")
    assert {(host.directory / "shop.env").read_text() for host in shop.hosts} == {"KEY=first\n"}


@pytest.mark.soak
@pytest.mark.engines("postgres")
def test_a_gray_release_survives_a_slow_restart_and_a_second_rollback_goes_further(shop, directory):
    client, gray, _ = shop.hosts
    file = directory / "new.env"
    for key in "one", "two":
        file.write_text(f"KEY={key}\n")
        client.cli("config set agent/app.env", file)
    file.write_text("KEY=slow\n")
    client.cli(f"config set agent/app.env --nodes {gray.name}", file)
    assert (gray.directory / "shop.env").read_text() == "KEY=slow\n"
    client.cli("config release agent/app.env --abort")
    shop.wait_version("v1", "two")
    client.cli("config rollback agent/app.env")
    assert "no earlier release" in client.cli("config rollback agent/app.env", code=1)
    shop.wait_version("v1", "one")
