"""What a cluster costs a site, beside one plain host with the same site: `scripts/bench site`.

Three hosts with systemd form a cluster with `--detect --service --public`.
wrk requests each page over HTTPS, in turn from the plain host, the writer and a standby.

Latency is one client's median. All hosts share this machine's CPUs, so capacity is derived from
the CPU time per request with 16 clients: the plain host's, divided by that of the writer's host.
At the end, 1,000 users stay connected and pause between their pages. No request may fail.

  -k php                     chooses among php and django
  BENCH_ROUNDS               the measurements of which the median counts; default 3
  BENCH_PAGES                only the pages whose names contain this text; `users` is only the users
"""

import os
import re
import statistics
import time
from pathlib import Path
from typing import NamedTuple

import pytest

from capacity.sites import Django, PhpWithWordPress, Site
from harness.machines import Machine
from harness.steps.measuring import ROUNDS
from harness.steps.systemd import report
from harness.support import run, wait
from public.internet import NAME

APPS = {"php": PhpWithWordPress, "django": Django}
CLIENTS = 16
MILLISECONDS = {"us": 1e-3, "ms": 1, "s": 1e3}
QUIET_CORES = 0.12
USERS = 1000
# Django serves fewer pages a second than 1,000 users ask for, also without the agent.
PAUSES = {"php": 5, "django": 30}


class Cost(NamedTuple):
    """Milliseconds for each request."""

    latency: float
    # Of the host that runs the app, and of the host at which the request arrives.
    serving_cpu: float
    entry_cpu: float


def cpu_seconds(host: Machine) -> float:
    return int((host.cgroup / "cpu.stat").read_text().split()[1]) / 1e6


def is_quiet(host: Machine) -> bool:
    """The agent scans its host after the set-up, which would count as the requests' CPU time."""
    before = cpu_seconds(host)
    time.sleep(3)
    return cpu_seconds(host) - before < 3 * QUIET_CORES


def wrk(site: Site, host: Machine, path: str, *options: object) -> str:
    with site.outside:
        said = run("wrk", "-t1", "-H", f"Host: {NAME}", *options, f"https://{host.address}{path}")
    assert "Non-2xx" not in said and "Socket errors" not in said, f"{host.name}{path}: {said}"
    return said


def requests_in(said: str) -> int:
    return int(re.search(r"(\d+) requests in", said)[1])


def percentile(said: str, share: int) -> float:
    number, unit = re.search(rf" {share}%\s+([\d.]+)(\w+)", said).groups()
    return float(number) * MILLISECONDS[unit]


def cost(site: Site, serving: Machine, entry: Machine, path: str) -> Cost:
    latency = percentile(wrk(site, entry, path, "-c1", "-d1s", "--latency"), 50)
    before = cpu_seconds(serving), cpu_seconds(entry)
    count = requests_in(wrk(site, entry, path, f"-c{CLIENTS}", "-d3s", "--timeout=10s"))
    used = cpu_seconds(serving) - before[0], cpu_seconds(entry) - before[1]
    # The app still serves the requests that wrk has abandoned, which would delay the next client.
    site.visit(entry, path, path)
    return Cost(latency, *(1e3 * seconds / count for seconds in used))


def compare(site: Site, plain: Machine, title: str, path: str) -> None:
    writer, standby, _ = site.hosts
    ways = (plain, plain), (writer, writer), (writer, standby)
    for _, entry in ways:
        site.visit(entry, *[path] * 5)
    rounds = [[cost(site, *way, path) for way in ways] for _ in range(ROUNDS)]
    alone = Cost(*map(statistics.median, zip(*(row[0] for row in rounds), strict=True)))
    line = f"{title:27} plain {alone.latency:6.2f} ms, CPU {alone.serving_cpu:6.3f} ms"
    for column, name in (1, "writer"), (2, "standby"):
        latency = statistics.median(row[column].latency / row[0].latency for row in rounds)
        capacity = statistics.median(row[0].serving_cpu / row[column].serving_cpu for row in rounds)
        line += f" | {name}: latency {latency:.2f}x, capacity {capacity:.2f}x"
    print(f"{line}, its own CPU {statistics.median(row[2].entry_cpu for row in rounds):.3f} ms")


def serve_users(site: Site, hosts: dict[str, Machine], pause: int, directory: Path) -> None:
    script = directory / "pause.lua"
    script.write_text(f"""function delay() return math.random(0, {2000 * pause}) end
        function done(_, latency) print(" 95% " .. latency:percentile(95) .. "us") end""")
    options = f"-c{USERS}", "-d20s", "--timeout=20s", "--latency", f"--script={script}"
    for name, host in hosts.items():
        said = wrk(site, host, site.app.pages["3 queries"], *options)
        print(f"{USERS} users, {name}: {requests_in(said)} requests, none failed, ", end="")
        print(f"p95 {percentile(said, 95):.1f} ms, p99 {percentile(said, 99):.1f} ms")


@pytest.mark.parametrize("app", APPS)
def test_site(boot, directory, app):
    *hosts, plain = boot(4)
    site = Site(APPS[app](), hosts, [plain])
    site.form_cluster()
    wait(is_quiet, hosts[0])
    print(f"\n{app}")
    for title, path in site.app.pages.items():
        if os.environ.get("BENCH_PAGES", "") in title:
            compare(site, plain, title, path)
    if os.environ.get("BENCH_PAGES", "users") == "users":
        roles = {"plain host": plain, "writer": hosts[0], "standby": hosts[1]}
        serve_users(site, roles, PAUSES[app], directory)
    assert report(hosts[0], "database writer")["writer"] == hosts[0].name
