"""`deploy`, `exec`, a change of a secret and fingerprints. See also soak_releases.py."""

import os
import re
import shutil
import signal
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.cluster import hosts_of
from harness.steps.releases import Shop
from harness.stores import primary_store
from harness.support import REPOSITORY, holds, parallel, run, wait


@pytest.fixture
def shop(engine, directory):
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        yield Shop(hosts)


def reports_only_the_deployment(host):
    assert "being updated to v2" in host.get("/v1/members").text
    kinds = [each["kind"] for each in host.findings()]
    return "deployment-running" in kinds and "app-unhealthy" not in kinds


@pytest.mark.engines("postgres", "sqlite")
@pytest.mark.ci_engine("sqlite")
def test_a_good_release_fails_no_request_and_a_bad_one_is_taken_back(shop):
    first, second, _ = shop.hosts
    with shop.visitors(first, second):
        gates = [host.directory / "hold-v2" for host in shop.hosts]
        parallel(Path.touch, gates)
        with ThreadPoolExecutor() as pool:
            command = pool.submit(second.cli, "deploy v2")
            try:
                wait(lambda: all(map(reports_only_the_deployment, shop.hosts)))
            finally:
                parallel(Path.unlink, gates)
            assert command.result() == "v2 is deployed\n"
        shop.wait_version("v2")
        assert "no such tag" in first.cli("deploy bad-update", code=1)
        assert shop.failures == []
        for version, cause in ("exits", "exited with code 1"), ("errors", "were 5xx"):
            said = first.cli("deploy", version, code=1)
            assert cause in said and "v2 is back" in said and "restore --at" in said, said
            shop.wait_version("v2")
    assert sorted(shop.rows("migrations")) == ["errors", "exits", "v2"]
    assert set(shop.orders) <= set(shop.rows("orders"))
    states = [each["state"] for each in shop.history(second)]
    assert states == ["rolled-back"] * 3 + ["succeeded"]
    wait(lambda: "no such tag" in first.cli("logs --all --source deploy"))


@pytest.mark.soak
@pytest.mark.engines("sqlite")
def test_exec_a_new_secret_and_a_forgotten_host(shop, directory):
    writer, stale, current = shop.hosts.roles()
    command = ["exec", "--config", writer.config, "--", "sh", "-c", "echo $KEY $PWD; exit 5"]
    assert writer.run(writer.binary, *command, code=5) == f"first {writer.directory}/shop\n"
    command[2] = stale.config
    assert f"on the writer, {writer.name}" in stale.run(stale.binary, *command, code=1)
    assert "does not begin with -" in writer.run(
        writer.binary, "deploy", "--config", writer.config, "--", "-rf", code=2
    )

    file = directory / "new.env"
    file.write_text("KEY=second\n")
    with shop.visitors(stale):
        stale.cli("config set agent/app.env", file)
        shop.wait_version("v1", "second")
    assert shop.failures == []
    assert "second" not in stale.cli("config get agent/app.env")
    # The app exits with the first key, and fails its health check with the second.
    for key in "wrong", "typo":
        file.write_text(f"KEY={key}\n")
        assert "aborted" in stale.cli("config set agent/app.env --wait 60s", file, code=1)
        shop.wait_version("v1", "second")
    for host in shop.hosts:
        assert (host.directory / "shop.env").read_text() == "KEY=second\n"

    writer, stale, current = shop.hosts.roles()
    for host in writer, current:
        (host.directory / "shop/release.py").write_text("VERSION = 'v2'\n")
    # Each must have found it itself, whereas the command also lists other nodes' findings.
    for host in writer, stale:
        wait(lambda host=host: f"on {stale.name} differ" in host.get("/v1/status").text)
    assert "shop/release.py" in writer.cli("status")
    writer.cli("drain", writer.name)
    wait(lambda: shop.hosts.roles()[0] is current)


@pytest.mark.soak
@pytest.mark.engines("postgres", "sqlite")
def test_a_deployment_waits_for_a_running_job(shop):
    writer, standby, _ = shop.hosts.roles()
    hold = writer.directory / "hold-report"
    hold.touch()
    wait(writer.cli, "jobs run report")
    wait(lambda: writer.runs("report")[0]["outcome"] == "running")
    with ThreadPoolExecutor() as pool:
        command = pool.submit(standby.cli, "deploy v2")
        try:
            wait(lambda: "waiting for the job report" in str(shop.history(standby)))
            # A handover would stop the run after 3 s.
            holds(lambda: writer.runs("report")[0]["outcome"] == "running", 4)
            assert shop.installed(writer) == "v1"
        finally:
            hold.unlink()
        assert command.result() == "v2 is deployed\n"
    assert [each["outcome"] for each in standby.runs("report")] == ["succeeded"]


def app_pid(host):
    [pid] = [app["pid"] for app in host.get("/v1/apps").json()["nodes"] if app["node"] == host.name]
    return pid


@pytest.mark.soak
@pytest.mark.engines("postgres")
def test_nothing_starts_on_half_installed_code(shop):
    writer, standby, _ = shop.hosts.roles()
    gate = writer.directory / "gate"
    reported = writer.directory / "reported"
    # This node's script pauses halfway. It then fails for v3, so that v2 returns.
    (writer.directory / "update").write_text(
        "#!/bin/sh -e\n"
        "echo \"VERSION = 'half'\" >release.py\n"
        "while [ -e ../gate ]; do sleep 0.1; done\n"
        '[ "$1" != v3 ]\n'
        "echo \"VERSION = '$1'\" >release.py\n"
    )
    for version, code in ("v2", 0), ("v3", 1):
        gate.touch()
        with ThreadPoolExecutor() as pool:
            command = pool.submit(standby.cli, "deploy", version, code=code)
            try:
                wait(lambda: "half" in (writer.directory / "shop/release.py").read_text())
                writer.cli("jobs run report")
                os.kill(app_pid(writer), signal.SIGKILL)
                wait(lambda: app_pid(writer) is None)
                holds(lambda: not reported.exists() and app_pid(writer) is None, 2)
            finally:
                gate.unlink()
            command.result()
        wait(lambda: reported.read_text() == "VERSION = 'v2'\n")
        wait(lambda: writer.runs("report")[0]["outcome"] == "succeeded")
        reported.unlink()
        shop.wait_version("v2")

    # Now v2 cannot return either.
    (writer.directory / "update").write_text("#!/bin/sh\necho half >release.py; exit 1\n")
    standby.cli("deploy v4", code=1)
    writer.cli("jobs run report")
    wait(lambda: "scheduled jobs wait" in writer.cli("status", code=None))
    holds(lambda: not reported.exists(), 1)
    wait(writer.cli, "database writer", standby.name)
    wait(lambda: standby.runs("report")[0]["outcome"] == "interrupted")
    assert not reported.exists()


@pytest.mark.soak
@pytest.mark.engines("postgres")
def test_the_files_of_a_release_are_not_taken_for_the_apps_data(shop):
    writer, standby, _ = shop.hosts.roles()
    code = writer.directory / "shop"
    gate = writer.directory / "hold-v2"
    update = writer.directory / "update"
    update.write_text(update.read_text().replace("\n", "\nmkdir art; echo $1 >art/logo.png\n", 1))
    gate.touch()
    with ThreadPoolExecutor() as pool:
        command = pool.submit(standby.cli, "deploy v2")
        try:
            wait((code / "art/logo.png").exists)
            assert "art/logo.png" not in writer.cli("doctor", code=None)
        finally:
            gate.unlink()
        command.result()
    (code / "scans").mkdir()
    (code / "scans/first.png").write_text("data")
    said = writer.cli("doctor", code=None)
    assert "scans/first.png" in said and "art/logo.png" not in said, said


def test_the_manuals_update_scripts_install_any_version(directory):
    page = (REPOSITORY / "agent/docs/deploy.md").read_text()
    origin, home = directory / "origin", directory / "shop"
    git = ["git", "-C", origin, "-c", "user.name=test", "-c", "user.email=test@example.org"]
    run("git", "init", origin)
    (origin / "requirements.txt").touch()
    for version in "v1", "v2":
        for name in "shop", version:
            (origin / name).write_text(version)
        run(*git, "add", "shop", "requirements.txt")
        run(*git, "commit", "-m", version)
        run(*git, "tag", version)
        with tarfile.open(origin / f"{version}.tar.gz", "w:gz") as archive:
            archive.add(origin / "shop", "shop")
    scripts = re.findall(r"```sh\n(#!.*?)```", page, re.DOTALL)
    for text, result in zip(scripts, ["shop", "current/shop", "shop"], strict=True):
        shutil.rmtree(home, ignore_errors=True)
        if "git" in text:
            run("git", "clone", origin, home)
            # A real environment takes seconds to create, and this needs only its pip.
            os.makedirs(home / ".venv/bin")
            (home / ".venv/bin/pip").write_text(f'#!/bin/sh\nexec {sys.executable} -m pip "$@"\n')
            (home / ".venv/bin/pip").chmod(0o755)
        os.makedirs(home / "releases")
        script = directory / "update"
        text = text.replace("https://example.org/shop", f"file://{origin}")
        script.write_text(text.replace("/srv/shop", str(home)))
        script.chmod(0o755)
        for version in "v2", "v1":
            run(script, version, env={"PIP_NO_INDEX": "1"})
            assert (home / result).read_text() == version
            # The inventory would report a download that stays as the app's data.
            assert [*home.glob("*.tar.gz"), *home.glob("*.new")] == []
        run(script, "v3", code=None)
        assert (home / result).read_text() == "v1"
