"""The CPU time and memory of an idle agent as users run it: `scripts/bench idle`.

Three hosts with systemd are set up with `--detect --service`, beside PostgreSQL, Redis, uploads, a
worker and a crontab line. With RELEASED_AGENT, that binary forms the cluster and is measured first,
and the nodes are then upgraded. BENCH_IDLE_SECONDS is the length of each measurement (60).

`-k further` measures what a further database server adds. Two clusters with MariaDB run at the same
time, and one of them also has PostgreSQL.
"""

import os
import re
import shutil
import time
from contextlib import suppress
from pathlib import Path

from harness.cluster import hosts_of
from harness.steps.further import ROWS, add_further, wait_together
from harness.steps.measuring import Usage
from harness.stores import ManagedServer
from lifecycle.steps import place_orders, servers

SECONDS = int(os.environ.get("BENCH_IDLE_SECONDS", 60))
# An agent checks more often for a while after its start.
SETTLING_SECONDS = 20


def cpu_seconds(host):
    """Of the agent's processes with their ended children, and of systemd, which they ask."""
    used = {"basic-agent": 0, "systemd": 0}
    for file in host.cgroup.rglob("cgroup.procs"):
        with suppress(FileNotFoundError):
            for pid in file.read_text().split():
                with suppress(FileNotFoundError, ProcessLookupError):
                    head, _, tail = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")
                    name = head.partition(" (")[2]
                    user, system, *children = map(int, tail.split()[11:15])
                    if name == "basic-agent":
                        used[name] += user + system + sum(children)
                    elif name == "systemd":
                        used[name] += user + system
    return {name: ticks / os.sysconf("SC_CLK_TCK") for name, ticks in used.items()}


def resident_mib(host):
    status = host.sh("cat /proc/$(systemctl show --value -p MainPID basic-agent)/status")
    return int(re.search(r"VmRSS:\s+(\d+)", status)[1]) / 1024


def measure(stack, label):
    hosts = stack.roles()
    time.sleep(SETTLING_SECONDS)
    before = [cpu_seconds(host) for host in hosts]
    time.sleep(SECONDS)
    for host, then in zip(hosts, before, strict=True):
        now = cpu_seconds(host)
        shares = [f"{name} {100 * (now[name] - then[name]) / SECONDS:.2f} %" for name in now]
        role = "writer" if host is hosts[0] else "standby"
        print(f"\n{label}, {role}: {', '.join(shares)}, {resident_mib(host):.0f} MiB resident")


def test_idle(engine, directory):
    released = os.environ.get("RELEASED_AGENT")
    with servers(directory, engine, 3) as stack:
        for host in stack.hosts if released else ():
            shutil.copy(released, host.path("/var/released"))
            host.sh("mount --bind /var/released /usr/bin/basic-agent")
        stack.form_cluster({})
        place_orders(stack.hosts[0], "a")
        if released:
            measure(stack, "released")
            for host in reversed(stack.roles()):
                host.sh("umount --lazy /usr/bin/basic-agent; systemctl restart basic-agent")
                stack.wait_well(is_upgrading=True)
        measure(stack, "current")


def test_a_further_server(directory):
    with (
        hosts_of(directory / "one", "mariadb", ManagedServer) as one,
        hosts_of(directory / "two", "mariadb", ManagedServer) as two,
    ):
        add_further(two, "postgres")
        one.start(ROWS)
        two.start(ROWS)
        assert wait_together(two) is two[0]
        time.sleep(SETTLING_SECONDS)
        before = {host: Usage.of([host.agent]) for host in (*one, *two)}
        time.sleep(SECONDS)
        # The CPU time is in microseconds.
        shares = {
            host: Usage.of([host.agent]).since(then, SECONDS * 1e6).cpu
            for host, then in before.items()
        }
        for role, plain, further in zip(("writer", "standby"), one, two, strict=False):
            print(f"\n{role}: {shares[plain]:.2%} with one server, {shares[further]:.2%} with two")
