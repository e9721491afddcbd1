"""What several active hosts serve, beside one plain host: `scripts/bench scale`.

A cluster with `--run-on all` grows from one host to five. As many other hosts are wired by hand:
each serves its own visitors, and uses the first one's database and Redis over plain TCP. Nothing is
encrypted, replicated or shared between those, so they are a limit and no alternative.

Visitors enter at every host, and request 20 pages on each connection. All hosts share this
machine's CPUs, so capacity is the plain host's CPU time per request, divided by the busiest host's.

  -k php                     chooses among php and django
  BENCH_NODES                the sizes of the cluster; default 1,2,3,5
  BENCH_PAGES                only the pages whose names contain this text
"""

import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from capacity.bench_site import APPS, cpu_seconds, is_quiet, requests_in, wrk
from capacity.sites import STATIC, Site
from harness.machines import Machine
from harness.support import parallel, wait
from public.sites import join, wait_settled

SIZES = [int(size) for size in os.environ.get("BENCH_NODES", "1,2,3,5").split(",")]
# The writer's share follows its load in steps of 2 s.
SETTLING_SECONDS = 20
SECONDS = 6
VISITS = """count = 0
function request()
    count = count + 1
    wrk.headers.Connection = count % 20 == 0 and "close" or nil
    return wrk.format()
end"""


def cost(site: Site, hosts: Sequence[Machine], path: str, script: Path, seconds: int) -> float:
    """The busiest host's CPU time for each request, in seconds."""
    options = "-c6", f"-d{seconds}s", "--timeout=10s", f"--script={script}"
    before = [cpu_seconds(host) for host in hosts]
    count = sum(parallel(lambda host: requests_in(wrk(site, host, path, *options)), hosts))
    return max(cpu_seconds(host) - then for host, then in zip(hosts, before, strict=True)) / count


@pytest.mark.parametrize("app", APPS)
def test_scale(boot, directory, app):
    machines = boot(2 * max(SIZES))
    nodes, wired = machines[: max(SIZES)], machines[max(SIZES) :]
    site = Site(APPS[app](), nodes, wired)
    site.app.share_stores(wired[0])
    for host in wired[1:]:
        site.app.use_stores(host, wired[0])
    script = directory / "visits.lua"
    script.write_text(VISITS)
    wanted = os.environ.get("BENCH_PAGES", "")
    pages = {name: it for name, it in site.app.pages.items() if wanted in name and it != STATIC}

    site.hosts = nodes[:1]
    site.form_cluster("all")
    print(f"\n{app}")
    for size in SIZES:
        parallel(lambda host: join(host, nodes[0]), nodes[len(site.hosts) : size])
        site.hosts = nodes[:size]
        if size > 1:
            wait_settled(site.hosts)
        wait(is_quiet, nodes[0])
        for name, path in pages.items():
            cost(site, site.hosts, path, script, SETTLING_SECONDS if size > 1 else 1)
            cluster = cost(site, site.hosts, path, script, SECONDS)
            cost(site, wired[:size], path, script, 1)
            by_hand = cost(site, wired[:size], path, script, SECONDS)
            plain = cost(site, wired[:1], path, script, SECONDS)
            print(f"{size} hosts, {name:27} {plain / cluster:.2f}x, by hand {plain / by_hand:.2f}x")
