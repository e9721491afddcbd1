"""The agents' memory with 10,000 idle connections. Run by `scripts/bench passthrough`, as root.

Each connection has had one response. IDLE_CONNECTIONS sets another number, for a machine whose
limit of open files is too low: an agent needs two for each connection, and some in reserve.
"""

import os
import resource
from contextlib import ExitStack, closing

import pytest

from passthrough.fronts import SIMPLE_NGINX
from passthrough.visitors import CDN, OFFICE, STRANGER, Request, exchange

CONNECTIONS = int(os.environ.get("IDLE_CONNECTIONS", 10_000))
SOURCES = (STRANGER, OFFICE, CDN)


def resident_mib(host):
    return int(host.sh("ps -o rss= -p $(systemctl show -P MainPID basic-agent)")) / 1024


@pytest.mark.parametrize("entry", ["writer", "standby"])
def test_idle_connections(site_behind, entry):
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    site = site_behind(SIMPLE_NGINX, 2)
    hosts = dict(zip(["writer", "standby"], site.hosts, strict=True))
    site.first.sh(f"""cd /etc/nginx
        sed -i 's/worker_connections .*/worker_connections {2 * CONNECTIONS};/' nginx.conf
        echo 'worker_rlimit_nofile {2 * CONNECTIONS};' >>nginx.conf
        echo 'keepalive_timeout 1h;' >conf.d/idle.conf
        systemctl restart nginx""")
    site.form_cluster()
    before = {role: resident_mib(host) for role, host in hosts.items()}
    with ExitStack() as stack:
        for number in range(CONNECTIONS):
            request = Request("/files/pictures", 80, SOURCES[number % len(SOURCES)])
            connection = stack.enter_context(closing(site.visitors.open(hosts[entry], request)))
            try:
                assert exchange(connection, request).status == 301
            except OSError as error:
                pytest.fail(f"after {number} connections: {error!r}")
        for role, host in hosts.items():
            sizes = f"{before[role]:.0f} to {resident_mib(host):.0f} MiB"
            print(f"{CONNECTIONS} connections at the {entry}: the {role} grows from {sizes}")
