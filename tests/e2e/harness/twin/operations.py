"""An operator's commands, each with its undo when the `with` block ends.

Where a plain server's operator would restart the app, the twin does so too.
"""

import json
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager

from apps.order_shop import environment
from harness.together.actions import Action
from harness.together.polling import RECOVERY_TIMEOUT, until
from harness.twin.app_faults import flag
from harness.twin.scene import Scene, changed

TRIAL_TIMEOUT = 10
RELEASE = "/srv/shop/release.py"
UPDATE = "/usr/local/bin/update-shop"
UPDATE_SCRIPT = f"""#!/bin/sh -e
[ ! -e "/mnt/flags/cannot-install-$1" ] || {{ echo "no space left" >&2; exit 1; }}
echo "# $1" >{RELEASE}
"""


@contextmanager
def deployment(scene: Scene) -> Iterator[None]:
    _deploy_first_version(scene)
    _run(scene, "deploy v2")
    _expect_running(scene, "release", "v2")
    yield
    _run(scene, "deploy --rollback")
    _expect_running(scene, "release", "v1")


@contextmanager
def script_fails_on_last_node(scene: Scene) -> Iterator[None]:
    """By then, only the nodes with the new version serve."""
    _deploy_first_version(scene)
    writer, *others = scene.sites.roles()
    with flag(writer, "cannot-install-v3"):
        output = _run(scene, "deploy v3", code=1)
    assert all(f"starting v3 on {host.name}" in output for host in others), output
    assert "no space left" in output and "v1 is back" in output, output
    _expect_running(scene, "release", "v1")
    yield


@contextmanager
def new_secret(scene: Scene) -> Iterator[None]:
    _run(scene, "config set agent/app.env", environment(scene.writer.engine, "second"))
    _expect_running(scene, "secret", "second")
    yield
    _run(scene, "config rollback agent/app.env")
    _expect_running(scene, "secret", "first")


@contextmanager
def settings_in_place(scene: Scene) -> Iterator[None]:
    health = f"services.{_worker(scene)}.health"
    with _nothing_restarts(scene):
        _allow_deployments(scene)
        output = _run(
            scene,
            f"configure --set deploy.migrate=/bin/true --set {health}=http://127.0.0.1:8080/health"
            " --set jobs.report.command=/bin/true --set jobs.report.schedule=@yearly"
            " --set jobs.report.user=root",
        )
        assert "nothing else restarts" in output, output
        _run(scene, "jobs run report")
        yield
        _run(scene, f"configure --unset deploy.migrate --unset {health} --unset jobs.report")


@contextmanager
def settings_with_restart(scene: Scene) -> Iterator[None]:
    def configure(flags: str) -> None:
        before = _pids(scene, "agent")
        output = _run(scene, f"configure {flags}")
        assert "that restarts the database server" in output, output
        assert not before.items() & _pids(scene, "agent").items(), "an agent has not restarted"
        _expect_first_writer(scene)

    configure("--set api.watches_max=777")
    yield
    configure("--unset api.watches_max")


@contextmanager
def other_placement(scene: Scene) -> Iterator[None]:
    settings = tomllib.loads(scene.writer.sh("cat /etc/basic-agent/basic-agent.toml"))
    before = settings["app"].get("run_on", "all")
    _run(scene, f"configure --set app.run_on={'writer' if before == 'all' else 'all'}")
    yield
    _run(scene, f"configure --set app.run_on={before}")


@contextmanager
def wrong_health_url(scene: Scene) -> Iterator[None]:
    """Only the writer runs the service, so the standbys have the change when it fails."""
    url = "http://127.0.0.1:8080/misspelt"
    with _nothing_restarts(scene):
        output = _run(scene, f"configure --set services.{_worker(scene)}.health={url}", code=1)
        assert "fails its new health check" in output, output
        for host in scene.hosts:
            assert url not in host.sh("cat /etc/basic-agent/basic-agent.toml"), host.name
        output = _run(scene, "configure --set app.health=/misspelt", code=1)
        assert "the app fails its new health check" in output, output
        yield


@contextmanager
def rolling_restart(scene: Scene) -> Iterator[None]:
    before = _pids(scene, "app", "worker")
    _run(scene, "restart --rolling")
    _expect_running(scene, "secret", "first")
    assert not before.items() & _pids(scene, "app", "worker").items(), "not all have restarted"
    yield


@contextmanager
def standbys_pass_test(scene: Scene) -> Iterator[None]:
    _run(scene, "handover --test")
    _expect_first_writer(scene)
    yield


@contextmanager
def standby_fails_test(scene: Scene) -> Iterator[None]:
    """Only a start shows this fault. An app on all nodes is running already, unlike its worker."""
    is_on_writer = scene.sites.run_on == "writer"
    test = f"handover --test {scene.standby.name}"
    _run(scene, f"configure --set app.trial_timeout={TRIAL_TIMEOUT}s")
    with flag(scene.standby, "start-hangs" if is_on_writer else "worker-exits"):
        output = _run(scene, test, code=1)
    assert ("trial_timeout" if is_on_writer else _worker(scene)) in output, output
    _expect_first_writer(scene)
    yield
    _run(scene, "configure --unset app.trial_timeout")
    _run(scene, test)


@contextmanager
def standby_lacks_program(scene: Scene) -> Iterator[None]:
    """The test finds that before it moves the writer."""
    test = f"handover --test {scene.standby.name}"
    away = changed(scene.standby, "mv /srv/shop/shop.py /srv", "mv /srv/shop.py /srv/shop")
    with _nothing_restarts(scene), away:
        output = _run(scene, test, code=1)
    assert "/srv/shop/shop.py, which is missing" in output, output
    yield
    _run(scene, test)


def _run(scene: Scene, words: str, stdin: str = "", code: int = 0) -> str:
    action = Action("other", scene.writer, words, stdin=stdin)
    action.run(scene.report)
    assert action.command
    return action.command.expect(code)


def _allow_deployments(scene: Scene) -> None:
    if not scene.writer.path(UPDATE).exists():
        for host in scene.hosts:
            host.write(UPDATE, UPDATE_SCRIPT)
            host.sh(f"chmod 755 {UPDATE}; chown shop {RELEASE}")
        _run(scene, f"configure --set deploy.update={UPDATE}")


def _deploy_first_version(scene: Scene) -> None:
    """The agent can return only to a version that it has deployed."""
    _allow_deployments(scene)
    if not json.loads(scene.writer.sh("basic-agent deploy --list --json"))["items"]:
        _run(scene, "deploy v1")
        _expect_running(scene, "release", "v1")


def _expect_running(scene: Scene, name: str, value: str) -> None:
    """Restarts the twin's app, and waits until each app of the cluster has this value."""
    scene.twin.sh("systemctl restart shop shop-worker")

    def values() -> set[str]:
        hosts = scene.hosts if scene.sites.run_on == "all" else scene.sites.roles()[:1]
        return {host.request(f"/{name}", port=8080).text for host in hosts}

    assert until(lambda: values() == {value}, RECOVERY_TIMEOUT, 1), f"the {name} is {values()}"


def _expect_first_writer(scene: Scene) -> None:
    assert scene.sites.roles()[0] is scene.writer, "the writer's role has not returned"


@contextmanager
def _nothing_restarts(scene: Scene) -> Iterator[None]:
    def state() -> dict[str, int]:
        term = scene.writer.api("/v1/database")["failover"]["term"]
        return _pids(scene, "agent", "database", "redis", "app", "worker") | {"term": term}

    before = state()
    yield
    differences = before.items() ^ state().items()
    assert not differences, f"these have changed: {sorted(differences)}"


def _pids(scene: Scene, *kinds: str) -> dict[str, int]:
    """The oldest process of each kind on each host."""
    return {
        f"{kind} on {host.name}": pid
        for host in scene.hosts
        for kind in kinds
        for pid in host.processes(kind)[:1]
    }


def _worker(scene: Scene) -> str:
    """The name that the set-up has given that service."""
    services = scene.writer.api("/v1/apps")["services"]
    return next(each["name"] for each in services if "worker" in each["name"])
