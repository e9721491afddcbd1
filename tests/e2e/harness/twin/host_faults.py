"""Hosts that pause or lose power, and agents that cannot run."""

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

from harness.faults import send
from harness.support import parallel
from harness.together.faults import frozen, power_cut
from harness.twin.record import DETECTION, Reason
from harness.twin.scene import Injection, Scene, changed, on_each
from harness.twin.sites import SiteHost

# The seconds after which systemd's watchdog kills an agent.
WATCHDOG = 30
CONFIG = "/etc/basic-agent/basic-agent.toml"
STORE = "$(find /var/lib/basic-agent -name store.redb)"
STOP = "systemctl stop basic-agent"
START = "systemctl reset-failed; systemctl start --no-block basic-agent"


@contextmanager
def hung(host: SiteHost, kind: str) -> Iterator[list[int]]:
    pids = host.processes(kind)
    assert pids, f"{host.name} runs no {kind}"
    send(pids, signal.SIGSTOP)
    try:
        yield pids
    finally:
        # They may have been replaced.
        send(host.processes(kind), signal.SIGCONT)


def writer_paused(scene: Scene) -> Injection:
    return on_each(scene.writers, frozen)


def standbys_paused(scene: Scene) -> Injection:
    return on_each(scene.standbys, frozen)


def all_paused(scene: Scene) -> Injection:
    return on_each(scene.everyone, frozen)


@contextmanager
def writer_off(scene: Scene) -> Iterator[None]:
    with scene.exempting([scene.writer], Reason.OFF), on_each(scene.writers, power_cut):
        yield


@contextmanager
def standbys_off(scene: Scene) -> Iterator[None]:
    with scene.exempting(scene.standbys, Reason.OFF), on_each(scene.standbys, power_cut):
        # A request may wait again as soon as the first standby boots.
        with scene.exempting([scene.writer], Reason.NO_MAJORITY):
            yield


@contextmanager
def only_standbys_return(scene: Scene) -> Iterator[None]:
    """All hosts lose power. The writer stays off, and so does the twin."""
    # Otherwise the last hosts would see the first ones fail.
    for host in scene.hosts:
        host.network.unplug()
    with writer_off(scene):
        parallel(SiteHost.destroy, scene.standbys)
        parallel(SiteHost.boot, scene.standbys)
        yield


@contextmanager
def nginx_hangs_before_failover(scene: Scene) -> Iterator[None]:
    """nginx hangs on the standby that is first by name, and then the writer loses power."""
    with hung(scene.standby, "nginx"):
        time.sleep(DETECTION)
        with writer_off(scene):
            yield


@contextmanager
def undisturbed(scene: Scene) -> Iterator[None]:
    """Without a fault, the probes cause no warning in a database server's log."""
    since = f"--since=@{time.time():.0f}"
    yield
    for host in scene.hosts:
        for line in host.journal(since).splitlines():
            if "Aborted connection" in line and "user: 'basic_agent'" in line:
                scene.report.violation(f"a probe has left a warning on {host.name}: {line}")


@contextmanager
def agent_hangs(scene: Scene) -> Iterator[None]:
    writer = scene.writer
    with scene.exempting([writer], Reason.NO_AGENT, WATCHDOG + DETECTION):
        with hung(writer, "agent") as pids:
            yield
            if set(pids) & set(writer.processes("agent")):
                scene.report.violation(f"the hung agent of {writer.name} was not restarted")


def standby_database_hangs(scene: Scene) -> Injection:
    """PostgreSQL goes on serving its open connections, so only a new login shows the fault."""
    return _noticed_while_hung(scene, "database")


def standby_redis_hangs(scene: Scene) -> Injection:
    return _noticed_while_hung(scene, "redis")


@contextmanager
def _noticed_while_hung(scene: Scene, kind: str) -> Iterator[None]:
    standby = scene.standby
    with hung(standby, kind) as pids:
        yield
        still_hangs = set(pids) & set(standby.processes(kind))
        reports = [each for each in standby.findings() if each["kind"].startswith(kind)]
        if still_hangs and not any(each.get("node") == standby.name for each in reports):
            scene.report.violation(
                f"the hung {kind} of {standby.name} is neither restarted nor reported: {reports}"
            )


def agent_stopped(scene: Scene) -> Injection:
    return _without_agent(scene, scene.writer, STOP, START)


def settings_typo(scene: Scene) -> Injection:
    script = f"sed -i '1i [misspelt' {CONFIG}; ! systemctl restart basic-agent"
    return _without_agent(scene, scene.writer, script, f"sed -i 1d {CONFIG}; {START}")


def store_corrupt(scene: Scene) -> Injection:
    """The agent cannot open its store, and exits at every start."""
    script = f"""{STOP}
        cp {STORE} /var/store
        yes | dd of={STORE} bs=4096 count=1 conv=notrunc
        {START}"""
    return _without_agent(scene, scene.standby, script, f"{STOP}; cp /var/store {STORE}; {START}")


@contextmanager
def _without_agent(scene: Scene, host: SiteHost, script: str, undo: str) -> Iterator[None]:
    with scene.exempting([host], Reason.NO_AGENT), changed(host, script, undo):
        yield
        peer = scene.sites.cluster.others(host)[0]
        errors = [each for each in peer.findings() if each.get("severity") == "error"]
        if not any(each.get("node") == host.name for each in errors):
            scene.report.violation(f"{peer.name} reports no error about the agent of {host.name}")
