"""Counts with strace what the agents and their helpers do in a minute without visitors."""

import re
import signal
import time
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path

from harness.support import Process, wait

SECONDS = 60
PROGRAMS_MAX = 2
# An agent reads its signals every 10 s, so only then does it know of the operator's last change.
SIGNAL_SECONDS = 12
# A scan that such a change has asked for first waits for the pause after the previous one.
SETTLE_MAX = 300


def agent_processes(machine):
    """The agent and its helpers, which run the same binary."""
    for file in machine.cgroup.rglob("cgroup.procs"):
        with suppress(FileNotFoundError):
            for pid in file.read_text().split():
                with suppress(FileNotFoundError, ProcessLookupError):
                    if Path(f"/proc/{pid}/exe").readlink().name == "basic-agent":
                        yield pid


def trace(machines):
    """Returns each machine's log of system calls."""
    tracers = [Process(machine.container.log.with_name("idle.strace")) for machine in machines]
    options = ["-f", "-y", "-z", "--signal=none", "--trace=execve,execveat,getdents64,fdatasync"]
    with ExitStack() as running:
        for machine, tracer in zip(machines, tracers, strict=True):
            pids = [f"--attach={pid}" for pid in agent_processes(machine)]
            tracer.start("strace", *options, *pids)
            running.callback(tracer.kill, signal.SIGINT)
        wait(lambda: all("attached" in tracer.log.read_text() for tracer in tracers))
        time.sleep(SECONDS)
        assert all(tracer.running for tracer in tracers)
    return [tracer.log.read_text() for tracer in tracers]


def excesses(machine, log, app):
    """What the log has that an idle agent must not do. `app` is the directory of the app."""
    programs = re.findall(r"execve(?:at)?\((.*?\])", log)
    if len(programs) > PROGRAMS_MAX:
        yield f"it started {Counter(programs)}"

    # A single directory, such as that of the database's log, may be listed. A walk descends.
    listed = {Path(path) for path in re.findall(r"getdents64\(\d+<(.*?)>", log)}
    scanned = {path for path in listed if path == Path("/proc") or path.is_relative_to(app)}
    scanned |= {path for path in listed if len(listed.intersection(path.parents[:2])) == 2}
    if scanned:
        yield f"it scanned {sorted(map(str, scanned))[:20]}"

    # A probe syncs a file without a name once a second.
    syncs = Counter(re.findall(r"fdatasync\(\d+<([^>]*?)(?: \(deleted\)>|>\(deleted\))", log))
    probes = [Path(file) for file, count in syncs.items() if count > SECONDS / 4]
    disks = [machine.sh(f"stat --format=%d {probe.parent}") for probe in probes]
    if not probes or len(set(disks)) < len(probes) or max(syncs.values()) > SECONDS * 1.5:
        yield f"it does not have one probe per disk: {syncs}"


def is_settled(machine):
    return "app_inspection_settled 1" in machine.sh("curl -fsS http://127.0.0.1:9401/metrics")


def wait_until_settled(machines):
    """Waits until the agents have inspected all that the operator has changed."""
    began = last_work = time.monotonic()
    while time.monotonic() - last_work < SIGNAL_SECONDS:
        if busy := [machine.name for machine in machines if not is_settled(machine)]:
            last_work = time.monotonic()
            assert last_work - began < SETTLE_MAX, f"{busy} keep inspecting their apps"
        time.sleep(2)
    print(f"the inspections have settled after {last_work - began:.0f} s")


def check_idle_minute(machines, app):
    wait_until_settled(machines)
    found = [
        f"{machine.name}: {excess}"
        for machine, log in zip(machines, trace(machines), strict=True)
        for excess in excesses(machine, log, app)
    ]
    assert not found, "\n".join(found)
