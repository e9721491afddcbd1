"""1,000 users of a site behind nginx, before and after `init --public`.

Run by `scripts/bench public`, as root.
The app is sample-server on PostgreSQL, and one of the two pages reads the database. The users are
h2load's connections with TLS. "Flat out" they ask again at once, and "paced" once a second.
"""

import re
import statistics
from collections import Counter

import pytest

from harness.steps.single_server import start_shop
from harness.steps.systemd import detect, set_up
from harness.support import run, wait
from public.internet import NAME, Internet
from public.sites import MOUNTS, SYSTEM, certbot, install_common, wait_settled

USERS = 1000
SECONDS = 10
ROUNDS = 3
PATH = "/api/v1/users"
LOADS = {
    "database, flat out": (PATH,),
    "database, paced": (PATH, "--rps=1"),
    "no database, flat out": ("/whoami",),
    "no database, paced": ("/whoami", "--rps=1"),
}
SITE = f"""upstream app {{ server 127.0.0.1:8080; keepalive 256; }}
server {{
    listen 80;
    http2 on;
    server_name {NAME};
    access_log off;
    location / {{
        proxy_pass http://app;
        include proxy_params;
        proxy_http_version 1.1;
        proxy_set_header Connection "";
    }}
}}
"""


@pytest.fixture
def mounts():
    return MOUNTS


def load(internet, log, path, *options):
    """Returns the requests a second, the 99th percentile in ms, and the number of failures."""
    log.unlink(missing_ok=True)
    with internet.network:
        said = run(
            *("h2load", f"--clients={USERS}", f"--duration={SECONDS}", "--warm-up-time=5"),
            *(f"--connect-to={internet.first.address}:443", f"--log-file={log}", *options),
            f"https://{NAME}{path}",
        )
    rows = [line.split() for line in log.read_text().splitlines()]
    times = [int(row[2]) / 1000 for row in rows if row[1] == "200"]
    errors = int(re.search(r"(\d+) errored", said)[1])
    p99 = statistics.quantiles(times, n=100)[98]
    return len(times) / SECONDS, p99, len(rows) - len(times) + errors


def cpu_seconds(machine):
    """By the names of the programs that are running."""
    seconds = Counter()
    for line in machine.sh("ps -eo cputimes=,comm=").splitlines():
        used, name = line.split(maxsplit=1)
        seconds[name] += int(used)
    return seconds


def measure(title, machine, internet, log):
    for manner, arguments in LOADS.items():
        before = cpu_seconds(machine)
        rounds = [load(internet, log, *arguments) for _ in range(ROUNDS)]
        rates, p99s, failures = zip(*rounds, strict=True)
        rate, p99 = statistics.median(rates), statistics.median(p99s)
        print(f"{title}, {manner}: {rate:.0f} requests/s, p99 {p99:.0f} ms, {sum(failures)} failed")
        print(f"  CPU seconds: {dict((cpu_seconds(machine) - before).most_common(4))}")


def test_a_thousand_users(boot, directory):
    [machine] = boot(1, SYSTEM)
    with Internet(directory, machine) as internet:
        start_shop(machine, "postgres", install=False)
        install_common(machine, internet, "shop")
        machine.write("/etc/nginx/sites-enabled/shop", SITE)
        machine.sh("""cd /etc/nginx
            sed -i 's/worker_connections .*/worker_connections 8192;/' nginx.conf
            echo 'worker_rlimit_nofile 20000;' >>nginx.conf
            systemctl enable --now nginx""")
        certbot(machine, internet, "nginx", NAME)
        wait(internet.get, PATH)
        measure("without the agent", machine, internet, directory / "requests.log")
        set_up(machine, detect(machine, "init", "--public"))
        wait_settled([machine])
        measure("with the agent", machine, internet, directory / "requests.log")
