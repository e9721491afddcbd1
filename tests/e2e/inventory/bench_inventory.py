"""What the inventory costs. Run by `scripts/bench inventory`, as root.

The scan is measured beside `find`, and the watcher beside a host that has no fanotify.
"""

import os
import re
import statistics
import time

import pytest

from apps.applications import install_unit
from harness.machines import Machine
from harness.nodes import AGENT
from harness.steps.systemd import SHOP, init, install_agent, set_up
from harness.support import APPS, SCRIPTS, wait

FILE_COUNT = 1_000_000
IDLE_SECONDS = 40
ROUNDS = 5
# They are another account's, so the scan must look at each.
MAKE_FILES = f"""
import os
for number in range({FILE_COUNT}):
    directory = f"/srv/other/{{number // 10000}}/{{number // 100}}"
    if number % 100 == 0:
        os.makedirs(directory)
    os.mknod(f"{{directory}}/{{number}}.png", 0o644)
"""
# Writes files of 4 KiB in so many directories for some seconds, and prints how many in a second.
LOAD = """
import os, sys, time
directories = [f"/srv/shop/cache/{it}" for it in range(int(sys.argv[1]))]
for directory in directories:
    os.makedirs(directory, exist_ok=True)
began, count = time.monotonic(), 0
while time.monotonic() < began + 4:
    count += 1
    with open(f"{directories[count % len(directories)]}/{count % 20000}", "wb") as file:
        file.write(bytes(4096))
print(count / 4)
"""
IN_THE_APPS_UNIT = "echo $$ >/sys/fs/cgroup/system.slice/shop.service/cgroup.procs"


@pytest.fixture
def mounts():
    return {"/mnt/deploy": SCRIPTS / "deploy", "/mnt/apps": APPS, "/usr/bin/basic-agent": AGENT}


def start_shop(host):
    install_agent(host)
    host.sh("useradd --system shop; install -d -o shop /srv/shop")
    install_unit(host, "shop", f"python3 /mnt/apps/writing_app.py {SHOP}", "/srv/shop")
    host.sh("systemctl start shop")
    wait(host.sh, f"curl -fsS http://127.0.0.1:{SHOP}/")


def watcher_seconds(host):
    fields = host.sh("cat /proc/$(systemctl show -P MainPID basic-agent-watch)/schedstat")
    return int(fields.split()[0]) / 1e9


def test_the_scan(boot):
    [host] = boot(1)
    start_shop(host)
    host.write("/run/make.py", MAKE_FILES)
    host.sh("python3 /run/make.py")
    began = time.monotonic()
    count = int(host.sh("find / /etc /usr /var -xdev -printf '%U\\n' | wc -l"))
    peer = time.monotonic() - began
    plan = init(host, SHOP).replace(" --yes", "")
    said = host.sh(f"BASIC_AGENT_LOG_LEVEL=debug {plan} 2>&1", code=1)
    assert "is incomplete" not in said
    [took] = re.findall(r"scanned the disks.*took=(\S+)", said)
    print(f"\nscan of {count} entries: {took}; find: {peer:.1f} s")


def test_the_watcher(boot, monkeypatch):
    [watched] = boot(1)
    monkeypatch.setattr(Machine, "has_fanotify", False)
    [plain] = boot(1)
    for host in watched, plain:
        start_shop(host)
        host.write("/run/load.py", LOAD)
        set_up(host, init(host, SHOP, "--directory="))
    wait(lambda: "are watched since" in watched.sh("basic-agent status"))
    before = watcher_seconds(watched)
    time.sleep(IDLE_SECONDS)
    share = (watcher_seconds(watched) - before) / IDLE_SECONDS
    memory = watched.sh("grep Anon /proc/$(systemctl show -P MainPID basic-agent-watch)/status")
    print(f"\nidle watcher: {share:.3%} of a core, {memory.split()[1]} KiB of its own memory")
    for directories in 1, 256:
        load = f"{IN_THE_APPS_UNIT}; python3 /run/load.py {directories}"
        before = watcher_seconds(watched)
        rounds = [[float(host.sh(load)) for host in (watched, plain)] for _ in range(ROUNDS)]
        share = (watcher_seconds(watched) - before) / (4 * ROUNDS)
        with_it, without = map(statistics.median, zip(*rounds, strict=True))
        print(
            f"{directories} directories: {with_it:.0f} files/s watched, {without:.0f} unwatched;"
            f" the watcher used {share:.1%} of a core, of {os.cpu_count()}"
        )
